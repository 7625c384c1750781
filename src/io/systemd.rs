//! What a process needs to know when systemd runs it: whether its output goes to the journal, and whether it has a sandbox.

use std::io;

use nix::sys::stat::fstat;
use tracing::Level;

use crate::{
    host::{self, Output},
    telemetry::severity,
};

/// The gossip tag of an agent that runs in the sandbox.
pub const SANDBOX_TAG: &str = "sandbox";
/// What the sandbox does to the programs that an agent starts, and how to loosen it.
pub const SANDBOX: &str = "the sandbox of lictor.service, which by default has its own /tmp, hides /home, makes other files read-only, and stops sudo, ping and Node.js; to loosen it, add lines of examples/systemd/programs.conf (with the package, in /usr/share/doc/lictor) with `sudo systemctl edit lictor`";

/// Returns whether this process belongs to `lictor.service`.
pub fn is_in_sandbox() -> bool {
    host::system_file("/proc/self/cgroup").lines().any(|group| group.ends_with("/lictor.service"))
}

/// Adds to the error of a program that the sandbox may be its cause.
pub fn mention_sandbox(error: String) -> String {
    if is_in_sandbox() { format!("{error}; it runs in {SANDBOX}") } else { error }
}

/// Returns whether a stream goes to the journal. Child processes inherit the variable, so it must name this very stream.
pub fn is_journal(stream: Output) -> bool {
    let Some(journal) = host::variable("JOURNAL_STREAM") else { return false };
    let found = match stream {
        Output::Standard => fstat(io::stdout()),
        Output::Error => fstat(io::stderr()),
    };
    found.is_ok_and(|found| journal == format!("{}:{}", found.st_dev, found.st_ino))
}

/// Starts each line with the prefix from which the journal takes its priority; see sd-daemon(3).
pub fn with_priority(level: Level, text: &str) -> String {
    text.split_inclusive('\n').map(|line| format!("<{}>{line}", severity(level))).collect()
}
