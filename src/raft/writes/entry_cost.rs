//! Decides which log entries the thread that sends heartbeats may handle itself. For small entries, waking another thread
//! costs more CPU time than the work.

use openraft::{Entry, EntryPayload};

use crate::Types;
use lictor_catalog::{Command, KvVerb, Op, SessionWrite, msgpack::count_bytes};

/// Entries above this size are encoded, copied, sent, applied and freed on another thread.
pub(crate) const INLINE_BYTES_MAX: usize = 32 << 10;

/// Returns the size of the commands in these entries, but stops counting above `bytes_max`.
pub(crate) fn command_bytes(entries: &[Entry<Types>], bytes_max: usize) -> usize {
    entries.iter().fold(0, |bytes, entry| match &entry.payload {
        EntryPayload::Normal(commands) => bytes + count_bytes(commands, bytes_max.saturating_sub(bytes)),
        EntryPayload::Blank | EntryPayload::Membership(_) => bytes,
    })
}

/// Returns whether each command changes only single keys, or creates a session. Other commands can be small and still
/// change many records.
pub(crate) fn changes_only_single_records(entries: &[Entry<Types>]) -> bool {
    let is_single = |command: &Command| match command.without_rights() {
        Command::Kv(write) => write.verb != KvVerb::DeleteTree,
        Command::Txn(ops) => ops.iter().all(|op| matches!(op, Op::Kv(op) if !op.verb.ends_with("-tree"))),
        Command::Session(SessionWrite::Create(_)) => true,
        _ => false,
    };
    entries.iter().all(|entry| match &entry.payload {
        EntryPayload::Normal(commands) => commands.iter().all(is_single),
        EntryPayload::Blank | EntryPayload::Membership(_) => false,
    })
}
