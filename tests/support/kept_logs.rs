//! Keeps the logs of the agents of a failed test.

use std::{fs, io::Write, thread};

use super::repository;

/// Number of lines of each log that go into the output of the test, which may be all that remains of a run in CI.
const PRINTED_LINES: usize = 120;

/// Prints the end of a log, and appends all of it to a file with the name of the test.
pub fn keep_log(source: &str, log: &str) {
    let folder = repository().join("target/failed-tests");
    let path =
        folder.join(format!("{}.log", thread::current().name().unwrap_or("unnamed").replace("::", "-")));
    let written = fs::create_dir_all(&folder)
        .and_then(|()| fs::OpenOptions::new().create(true).append(true).open(&path))
        .and_then(|mut file| writeln!(file, "== {source}\n{log}"));
    let place = written.map_or_else(|error| error.to_string(), |()| path.display().to_string());
    let lines = Vec::from_iter(log.lines());
    println!(
        "== log of {source} ({place})\n{}",
        lines[lines.len().saturating_sub(PRINTED_LINES)..].join("\n")
    );
}
