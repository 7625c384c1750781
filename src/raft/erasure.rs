//! Notices the commands that erase much data, and keeps the catalog from just before them.

use lictor_catalog::{Blob, Catalog, Changes, Command, KvVerb, Op, Restore, Topic};

/// A restore or a large deletion that has been applied.
pub struct Erasure {
    pub kind: ErasureKind,
    /// Hash of the deleted prefix, or of the shortest key that a transaction deletes.
    pub prefix: u32,
    /// The catalog just before the command.
    pub before: Catalog,
    /// Index of the catalog after the command. It is the same on all servers.
    pub index: u64,
    /// Term of the log entry with the command.
    pub term: u64,
    pub log_index: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ErasureKind {
    Restore,
    /// A recursive deletion with an empty prefix.
    AllKeys,
    /// Another deletion.
    ManyKeys {
        /// Hash of the depth of the prefix, and of the letters at its start, which usually name a program.
        area: u32,
        /// The number of keys, rounded down to a power of 4.
        size: usize,
    },
}

/// Receives each erasure while its log entry is applied, so it must not wait.
pub type ErasureHandler = Box<dyn Fn(Erasure) + Send + Sync>;

/// Number of keys that one request must delete, so that the servers save the catalog from before it.
const MANY_KEYS: usize = 10;

/// The state before a command that may erase much data.
pub(crate) struct Candidate {
    /// `None` for a restore.
    prefix: Option<Blob>,
    before: Catalog,
    is_recursive: bool,
    is_transaction: bool,
}

impl Candidate {
    /// Returns `None` if the command cannot erase much data.
    pub fn new(catalog: &Catalog, command: &Command) -> Option<Candidate> {
        let (prefix, is_recursive) = match command {
            Command::Permitted { command, .. } => return Candidate::new(catalog, command),
            Command::Restore(Restore::Begin { .. } | Restore::Rows { .. } | Restore::GiveUp) => return None,
            Command::Restore(_) => (None, false),
            Command::Kv(write) if write.verb == KvVerb::DeleteTree => (Some(write.key.clone()), true),
            Command::Txn(ops) => {
                let deletions = ops.iter().filter_map(|op| match op {
                    Op::Kv(op) if op.verb.starts_with("delete") => Some(op),
                    _ => None,
                });
                let is_recursive = deletions.clone().any(|op| &*op.verb == "delete-tree");
                (Some(deletions.min_by_key(|op| op.key.len())?.key.clone()), is_recursive)
            }
            _ => return None,
        };
        let is_transaction = matches!(command, Command::Txn(_));
        Some(Candidate { prefix, before: catalog.without_restore(), is_recursive, is_transaction })
    }

    /// Returns the erasure, if the applied command has turned out to be one.
    pub fn confirm(self, after: &Catalog, changes: &Changes, term: u64, log_index: u64) -> Option<Erasure> {
        let kind = match self.prefix.as_deref() {
            None => (after.index() > self.before.index()).then_some(ErasureKind::Restore)?,
            Some(prefix) => {
                let deleted = self.count_deleted(after, changes);
                let has_all_keys = prefix.is_empty() || self.is_recursive && after.entry_count() == 0;
                let deleted_min = if has_all_keys { 1 } else { MANY_KEYS };
                (deleted >= deleted_min).then(|| kind_of(prefix, deleted))?
            }
        };
        let prefix = crc32fast::hash(self.prefix.as_deref().unwrap_or_default());
        Some(Erasure { kind, prefix, before: self.before, index: after.index(), term, log_index })
    }

    /// Returns how many keys are gone.
    fn count_deleted(&self, after: &Catalog, changes: &Changes) -> usize {
        if !self.is_transaction {
            return self.before.entry_count().saturating_sub(after.entry_count());
        }
        // A transaction may also add keys.
        let is_gone = |topic: &&Topic| matches!(topic, Topic::Kv(key) if after.entry(key).is_none());
        changes.topics.iter().filter(is_gone).count()
    }
}

fn kind_of(prefix: &[u8], deleted: usize) -> ErasureKind {
    if prefix.is_empty() {
        return ErasureKind::AllKeys;
    }
    let letters = prefix.split(|byte| !byte.is_ascii_alphabetic()).next().unwrap_or_default();
    // A program empties folders within its own one, and an operator deletes that as a whole.
    let depth = prefix.split(|byte| *byte == b'/').filter(|segment| !segment.is_empty()).count();
    let area = crc32fast::hash(letters).wrapping_add(depth.saturating_sub(1) as u32);
    ErasureKind::ManyKeys { area, size: 4_usize.pow(deleted.max(1).ilog(4)) }
}
