//! Restores a snapshot: either as a whole, or only the part that operators have written.
//!
//! The rows arrive in several commands, and become visible only with the last one. So each log entry stays
//! small, and all servers switch at the same index even if some of them restart in between.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::write::Write;
use crate::{
    Catalog, Changes, Refusal, TABLES, Topic,
    copies::rows::{Mismatch, Row},
};

/// A step of a restore.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Restore {
    /// Starts a restore. Rows received for an earlier one are discarded.
    Begin { id: Uuid },
    /// Adds rows to the restore.
    Rows { id: Uuid, rows: Arc<[Row]> },
    /// Replaces the catalog by the received rows. `rows` is their expected number.
    End { id: Uuid, rows: u64 },
    /// Cancels the restore, and discards its rows.
    GiveUp,
    /// Applies the received rows according to a rule. `rows` is their expected number.
    EndWith { id: Uuid, rows: u64, rule: RestoreRule },
}

/// What a restore takes from the snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RestoreRule {
    /// Only what operators wrote, as one ordinary write. Members, sessions and locks stay, and so do the records that a secondary
    /// datacenter has copied from the primary one.
    Written { is_secondary: bool },
    /// Everything, as with [`Restore::End`]. In addition, a lock that loses its holder gets a lock delay.
    Whole,
}

impl RestoreRule {
    /// The command version that introduced the rules.
    pub const VERSION: u32 = 10;
}

/// The rows that were received so far.
#[derive(Clone, Debug)]
pub(crate) struct Staging {
    pub id: Uuid,
    pub pieces: Vec<Arc<[Row]>>,
}

impl Catalog {
    /// Returns the ID of the restore that is in progress.
    pub fn restoring(&self) -> Option<Uuid> {
        self.staging.as_ref().map(|staging| staging.id)
    }

    /// Returns the rows that an unfinished restore has received.
    pub(crate) fn staged_rows(&self) -> impl Iterator<Item = &Row> {
        self.staging.iter().flat_map(|staging| &staging.pieces).flat_map(|piece| piece.iter())
    }

    /// Returns the catalog without the rows of an unfinished restore, as needed for an archive.
    pub fn without_restore(&self) -> Catalog {
        Catalog { staging: None, ..self.clone() }
    }

    /// Returns a snapshot whose restore leaves all objects of access control as they are when its last step is applied.
    pub fn without_acls(&self) -> Catalog {
        Catalog { acls: Default::default(), ..self.clone() }
    }

    /// Returns the catalog that a restore would produce. Without a rule, it ends with [`Restore::End`].
    pub fn after_restore(&self, snapshot: Catalog, rule: Option<RestoreRule>) -> Result<Catalog, Refusal> {
        let mut after = self.without_restore();
        after.apply_snapshot(snapshot, rule)?;
        Ok(after)
    }

    /// Applies a step. Only the last step raises the index: above the old catalog's, and to at least the new
    /// catalog's.
    pub(crate) fn restore(&mut self, restore: Restore) -> (Result<(), Refusal>, Changes) {
        match self.run_restore_step(restore) {
            Ok(changes) => (Ok(()), changes),
            Err(refusal) => (Err(refusal), self.changes_with(vec![])),
        }
    }

    fn changes_with(&self, topics: Vec<Topic>) -> Changes {
        Changes { index: self.index, topics, ..Changes::default() }
    }

    fn run_restore_step(&mut self, restore: Restore) -> Result<Changes, Refusal> {
        let topics = match restore {
            Restore::Begin { id } => {
                self.staging = Some(Arc::new(Staging { id, pieces: Vec::new() }));
                vec![Topic::Restoring]
            }
            Restore::Rows { id, rows } => {
                self.staging_of(id)?.pieces.push(rows);
                vec![]
            }
            Restore::End { id, rows } => return self.end_restore(id, rows, None),
            Restore::EndWith { id, rows, rule } => return self.end_restore(id, rows, Some(rule)),
            Restore::GiveUp if self.staging.take().is_some() => vec![Topic::Restoring],
            Restore::GiveUp => vec![],
        };
        Ok(self.changes_with(topics))
    }

    fn staging_of(&mut self, id: Uuid) -> Result<&mut Staging, Refusal> {
        let staging = self.staging.as_mut().filter(|staging| staging.id == id);
        staging.map(Arc::make_mut).ok_or(Refusal::OtherRestore)
    }

    /// Applies the received rows. They are discarded even if they are rejected.
    fn end_restore(&mut self, id: Uuid, rows: u64, rule: Option<RestoreRule>) -> Result<Changes, Refusal> {
        let pieces = std::mem::take(&mut self.staging_of(id)?.pieces);
        self.staging = None;
        let arrived = pieces.iter().map(|piece| piece.len() as u64).sum();
        if arrived != rows {
            return Err(Refusal::RowsMissing { rows, arrived });
        }
        let all = pieces.iter().flat_map(|piece| piece.iter().cloned()).map(Ok::<Row, Mismatch>);
        let snapshot = Catalog::from_rows(all).map_err(|fault| Refusal::NoCatalog(fault.to_string()))?;
        drop(pieces);
        self.apply_snapshot(snapshot, rule)
    }

    fn apply_snapshot(&mut self, snapshot: Catalog, rule: Option<RestoreRule>) -> Result<Changes, Refusal> {
        let mut restored = snapshot.with_identity_of(self)?;
        match rule {
            Some(RestoreRule::Written { is_secondary }) => {
                return Ok(self.bring_back(&restored, is_secondary));
            }
            Some(RestoreRule::Whole) => {
                let mut write = Write::new(&mut restored);
                write.delay_lost_locks(self);
                write.finish();
            }
            None => {}
        }
        *self = Catalog { restore_index: restored.index, ..restored };
        Ok(self.changes_with(vec![Topic::Everything]))
    }

    /// Returns this snapshot with the parts of `current` that no restore undoes: the datacenter ID, the hosts, the rotations and
    /// the serial of the zone.
    fn with_identity_of(mut self, current: &Catalog) -> Result<Catalog, Refusal> {
        self.keep_federation(current);
        self.keep_config_entries(current)?;
        let has_tokens = self.acl_reset_index().is_some() && !self.has_replaced_secrets(current);
        self.keep_hosts(current);
        let index = self.index.max(current.index + 1);
        self.restore_ca(current, index);
        // Secondary DNS servers would ignore the lower serial of the archive.
        self.zone_versions = current.zone_versions.clone();
        // An archive without tokens must not remove the existing ones, because any client could then bootstrap the ACLs
        // again. An archive from before a rotation must not bring any secret back.
        if !has_tokens {
            self.acls = current.acls.clone();
        }
        Ok(Catalog { index, datacenter_id: current.datacenter_id, staging: None, ..self })
    }

    /// Writes what differs from the snapshot. No index falls, so replicas and blocking queries see an ordinary change.
    fn bring_back(&mut self, snapshot: &Catalog, is_secondary: bool) -> Changes {
        let mut write = Write::new(self);
        write.bring_nodes_back(snapshot);
        write.bring_keys_back(snapshot);
        for table in TABLES {
            write.bring_table_back(table, snapshot, is_secondary);
        }
        write.update_virtual_addresses();
        write.notify(Topic::Restoring);
        let changes = write.finish();
        self.restore_index = changes.index;
        changes
    }
}
