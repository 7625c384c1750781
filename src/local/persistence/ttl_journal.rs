//! Journal with the last status of each TTL check, and the time at which it expires.
//!
//! A status is appended before the client gets its response, so it survives a crash of this process. It is
//! synced within a second, so a power failure can lose only the last second.

use std::{collections::BTreeMap, path::Path};

use serde::{Deserialize, Serialize};

use super::registrations::quarantine;
use lictor_catalog::{Key, Status, Text};
use lictor_io::{
    atomic_file,
    journal::{self, Journal},
};

/// Last status that a client reported for a TTL check; one line of the journal.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct TtlState {
    /// ID of the check, in lower case.
    pub check: Key,
    /// Expiry time in seconds since 1970, by the system clock, which continues while the agent is stopped. It
    /// is used only when an agent starts. 0 means that the check was removed.
    pub expires: u64,
    pub output: Text,
    pub status: Status,
}

/// States by the ID of their check.
pub type TtlStates = BTreeMap<Key, TtlState>;

pub struct TtlJournal {
    journal: Journal,
    states: TtlStates,
}

pub const JOURNAL: &str = "checks/state/journal";
const FIRST_LINE: &str = "lictor states 1";

impl TtlJournal {
    /// Reads the journal. A damaged file is moved to quarantine, and its valid lines are used.
    pub fn open(data_dir: &Path) -> TtlJournal {
        let path = data_dir.join(JOURNAL);
        let mut states = TtlStates::new();
        let found = atomic_file::read(&path).and_then(|bytes| match bytes {
            Some(bytes) => read(&bytes, &mut states),
            None => Ok(()),
        });
        if let Err(reason) = found {
            quarantine(data_dir, &path, &reason);
        }
        TtlJournal { journal: Journal::new(path, FIRST_LINE), states }
    }

    pub fn states(&self) -> &TtlStates {
        &self.states
    }

    /// Removes the states for which `is_valid` returns `false`.
    pub fn retain(&mut self, is_valid: impl Fn(&Key, &TtlState) -> bool) {
        self.states.retain(|id, state| is_valid(id, state));
    }

    /// Appends states. The states in memory change even if the write fails.
    ///
    /// # Errors
    /// If the file cannot be written.
    pub fn append(&mut self, updates: Vec<TtlState>) -> Result<(), String> {
        let lines: String = updates.iter().map(journal::line).collect();
        updates.into_iter().for_each(|state| apply(&mut self.states, state));
        self.journal.append(&lines, || encode(&self.states))
    }

    /// Returns when all states are durable. Repeats a write that failed.
    ///
    /// # Errors
    /// If the file cannot be written or synced.
    pub fn sync(&mut self) -> Result<(), String> {
        self.append(Vec::new())?;
        self.journal.sync()
    }
}

/// Encodes all lines of a journal with these states.
pub fn encode(states: &TtlStates) -> String {
    states.values().map(journal::line).collect()
}

/// Decodes a journal and adds its valid states to `states`.
///
/// # Errors
/// Returns the reason if the file has another format or a damaged line.
pub fn read(bytes: &[u8], states: &mut TtlStates) -> Result<(), String> {
    let (lines, damaged) = journal::read(bytes, FIRST_LINE)
        .map_err(|found| format!("its first line is {found:?}, expected {FIRST_LINE:?}"))?;
    lines.into_iter().for_each(|state| apply(states, state));
    match damaged {
        0 => Ok(()),
        _ => Err(format!("its checksum is wrong in {damaged} of the lines; the others are used")),
    }
}

fn apply(states: &mut TtlStates, state: TtlState) {
    match state.expires {
        0 => drop(states.remove(&state.check)),
        _ => drop(states.insert(state.check.clone(), state)),
    }
}
