//! Runs real agents from real configuration in simulated time, while networks, disks, clocks and hosts fail.
//! `README.md` shows how to write a scenario, and how to run more seeds.

#[macro_use]
mod runner;
mod certificates;
mod exceptions;
mod explore;
mod grpc_client;
mod invited;
mod network;
mod simulator;
mod site;
mod support;

// The tests with real processes use these, too.
#[path = "../faults/api.rs"]
mod api;
#[allow(dead_code, reason = "its tests run with the faults of real processes")]
#[path = "../faults/history.rs"]
mod history;
#[path = "../faults/world.rs"]
mod world;
#[allow(dead_code, reason = "its test runs with the faults of real processes")]
#[path = "../faults/writes.rs"]
mod writes;

mod random;
mod recorded;
mod scenarios;

fn main() -> std::process::ExitCode {
    runner::main(
        &[&[random::SCENARIOS, random::rejections::SCENARIOS, exceptions::SCENARIOS], scenarios::ALL]
            .concat()
            .concat(),
    )
}
