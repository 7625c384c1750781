//! The list of the tests that were skipped, which all test programs of one `cargo test` share.

use std::{env, os::unix::process::parent_id, path::PathBuf};

/// Returns the file that has a line with the name of each skipped test.
pub fn file() -> PathBuf {
    // Cargo is the parent of all test programs.
    env::temp_dir().join(format!("lictor-skipped-{}", parent_id()))
}
