//! The program. Its code is in the crates `lictor-*`, one in each folder of `src`; `docs/architecture.md` shows their order.

#[cfg(feature = "jemalloc")]
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

fn main() -> std::process::ExitCode {
    lictor_cli::main()
}
