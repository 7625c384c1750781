//! The tag with which a permanent host says what its silence means.

use std::{collections::BTreeMap, time::Duration};

use lictor_catalog::Text;

/// The state of a host that is expected until an operator removes it. Other members never forget that it has failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Presence {
    Running,
    /// It has had no contact with a leader for some time. A client agent announces that only if the servers have one.
    CutOff,
    /// Its agent is stopping, and has [`RESTART_TIME`] to return.
    Restarting,
}

/// Time for which an agent may be silent after it has announced a restart. It has failed after that.
pub const RESTART_TIME: Duration = Duration::from_secs(15);

impl Presence {
    pub const TAG: &str = "lictor_host";

    /// Returns `None` if the member is not a permanent host.
    pub fn of(tags: &BTreeMap<Text, Text>) -> Option<Presence> {
        let value = tags.get(Presence::TAG)?;
        let known =
            [Presence::CutOff, Presence::Restarting].into_iter().find(|state| *state.as_str() == **value);
        Some(known.unwrap_or(Presence::Running))
    }

    /// Returns the value of the tag. All have the same length, so that each fits beside the other tags.
    pub fn as_str(self) -> &'static str {
        match self {
            Presence::Running => "running",
            Presence::CutOff => "cut-off",
            Presence::Restarting => "restart",
        }
    }
}
