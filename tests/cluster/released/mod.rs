//! Tests beside agents of the released version, which `.ci/build-release` builds. They are not part of the gate.

mod secrets;
mod versions;

use crate::support::{load::check_rolling_restart, released_program};

/// Runs servers of both versions together.
#[test]
fn rolling_upgrade_from_the_release_loses_no_write_and_no_name() {
    let Some(previous) = released_program() else { return };
    check_rolling_restart(&previous);
}
