//! Writes and reads the kind of a note. Servers send notes as texts, so their start says what they are about.

use std::fmt::Display;

use lictor_cluster::is_external_note;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum NoteKind {
    /// A problem of an agent affects the name.
    Problem,
    /// Script checks of the instances run in the sandbox of systemd.
    Sandbox,
    /// The servers do not run a check of a host without an agent, or may remove its instance.
    ExternalCheck,
    /// The note holds only for the agent that has written it.
    Local,
}

const PROBLEM: &str = "problem of ";
const SANDBOX: &str = "script checks (";

pub(super) fn of_problem(agent: &str, text: &str) -> String {
    format!("{PROBLEM}{agent}: {text}")
}

pub(super) fn of_sandbox(checks: &str, sandbox: impl Display) -> String {
    format!("{SANDBOX}{checks}) run in {sandbox}")
}

impl NoteKind {
    pub(super) fn of(note: &str) -> NoteKind {
        if note.starts_with(PROBLEM) {
            NoteKind::Problem
        } else if note.starts_with(SANDBOX) {
            NoteKind::Sandbox
        } else if is_external_note(note) {
            NoteKind::ExternalCheck
        } else {
            NoteKind::Local
        }
    }
}
