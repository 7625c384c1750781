//! Ends each tier of the tests with the number of tests that were skipped, and with the command that installs what they need.

#[path = "support/skipped.rs"]
mod skipped;

use std::{collections::BTreeSet, fs};

fn main() {
    let lines = fs::read_to_string(skipped::file()).unwrap_or_default();
    let _is_gone = fs::remove_file(skipped::file());
    let tests: BTreeSet<&str> = lines.lines().collect();
    match tests.len() {
        0 => println!("No test was skipped."),
        count => println!(
            "{count} tests were skipped, as a whole or in part; the lines with SKIPPED above say why. To install what they need, run this as root:\n  .ci/install && .ci/build-release\nTests with network namespaces or mounts also run only as root."
        ),
    }
}
