//! Notices the commands that erase much data, and keeps the catalog from just before them.

use lictor_catalog::{Catalog, Changes, Command, KvVerb, Op, Restore, Topic};

/// A restore or a large deletion that has been applied.
pub struct Erasure {
    pub kind: ErasureKind,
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
    /// Another deletion. `area` is a hash of the letters at the start of its keys, which usually name a program.
    ManyKeys {
        area: u32,
    },
}

/// Receives each erasure while its log entry is applied, so it must not wait.
pub type ErasureHandler = Box<dyn Fn(Erasure) + Send + Sync>;

/// Number of keys that one request must delete, so that the servers save the catalog from before it.
const MANY_KEYS: usize = 10;

/// The state before a command that may erase much data.
pub(crate) struct Candidate {
    kind: ErasureKind,
    before: Catalog,
    is_recursive: bool,
    is_transaction: bool,
}

impl Candidate {
    /// Returns `None` if the command cannot erase much data.
    pub fn new(catalog: &Catalog, command: &Command) -> Option<Candidate> {
        let (kind, is_recursive) = match command {
            Command::Permitted { command, .. } => return Candidate::new(catalog, command),
            Command::Restore(Restore::Begin { .. } | Restore::Rows { .. } | Restore::GiveUp) => return None,
            Command::Restore(_) => (ErasureKind::Restore, false),
            Command::Kv(write) if write.verb == KvVerb::DeleteTree => (kind_of(&write.key), true),
            Command::Txn(ops) => {
                let deletions = ops.iter().filter_map(|op| match op {
                    Op::Kv(op) if op.verb.starts_with("delete") => Some(op),
                    _ => None,
                });
                let is_recursive = deletions.clone().any(|op| &*op.verb == "delete-tree");
                (kind_of(&deletions.min_by_key(|op| op.key.len())?.key), is_recursive)
            }
            _ => return None,
        };
        let is_transaction = matches!(command, Command::Txn(_));
        Some(Candidate { kind, before: catalog.without_restore(), is_recursive, is_transaction })
    }

    /// Returns the erasure, if the applied command has turned out to be one.
    pub fn confirm(self, after: &Catalog, changes: &Changes, term: u64, log_index: u64) -> Option<Erasure> {
        let has_all_keys = self.is_recursive && after.entry_count() == 0;
        let is_erasure = match self.kind {
            ErasureKind::Restore => after.index() > self.before.index(),
            ErasureKind::ManyKeys { .. } if !has_all_keys => self.has_deleted(MANY_KEYS, after, changes),
            ErasureKind::ManyKeys { .. } | ErasureKind::AllKeys => self.has_deleted(1, after, changes),
        };
        let index = after.index();
        is_erasure.then_some(Erasure { kind: self.kind, before: self.before, index, term, log_index })
    }

    /// Returns whether at least `count` keys are gone.
    fn has_deleted(&self, count: usize, after: &Catalog, changes: &Changes) -> bool {
        if !self.is_transaction {
            return self.before.entry_count() >= after.entry_count() + count;
        }
        // A transaction may also add keys.
        let is_gone = |topic: &&Topic| matches!(topic, Topic::Kv(key) if after.entry(key).is_none());
        changes.topics.iter().filter(is_gone).take(count).count() == count
    }
}

fn kind_of(prefix: &[u8]) -> ErasureKind {
    if prefix.is_empty() {
        return ErasureKind::AllKeys;
    }
    let letters = prefix.split(|byte| !byte.is_ascii_alphabetic()).next().unwrap_or_default();
    ErasureKind::ManyKeys { area: crc32fast::hash(letters) }
}
