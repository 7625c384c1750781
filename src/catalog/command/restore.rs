//! Replaces the whole catalog by another one, for example from an archive.
//!
//! The rows arrive in several commands, and become visible only with the last one. So each log entry stays
//! small, and all servers switch at the same index even if some of them restart in between.

use std::{mem::take, sync::Arc};

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::{
    Catalog, Changes, Refusal, Topic,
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

    /// Applies a step. Only the last step raises the index: above the old catalog's, and to at least the new
    /// catalog's.
    pub(crate) fn restore(&mut self, restore: Restore) -> (Result<(), Refusal>, Changes) {
        let topics = self.run_restore_step(restore);
        let changes =
            Changes { index: self.index, topics: topics.clone().unwrap_or_default(), ..Changes::default() };
        (topics.map(drop), changes)
    }

    fn run_restore_step(&mut self, restore: Restore) -> Result<Vec<Topic>, Refusal> {
        Ok(match restore {
            Restore::Begin { id } => {
                self.staging = Some(Arc::new(Staging { id, pieces: Vec::new() }));
                vec![Topic::Restoring]
            }
            Restore::Rows { id, rows } => {
                self.staging_of(id)?.pieces.push(rows);
                vec![]
            }
            Restore::End { id, rows } => {
                self.staging_of(id)?;
                self.replace(rows)?;
                vec![Topic::Everything]
            }
            Restore::GiveUp if self.staging.take().is_some() => vec![Topic::Restoring],
            Restore::GiveUp => vec![],
        })
    }

    fn staging_of(&mut self, id: Uuid) -> Result<&mut Staging, Refusal> {
        let staging = self.staging.as_mut().filter(|staging| staging.id == id);
        staging.map(Arc::make_mut).ok_or(Refusal::OtherRestore)
    }

    /// Replaces the catalog by the received rows. The rows are discarded even if they are rejected. The
    /// datacenter keeps its ID, because the rows may come from another datacenter.
    fn replace(&mut self, rows: u64) -> Result<(), Refusal> {
        let pieces = self.staging.take().map(Arc::unwrap_or_clone).map(|staging| staging.pieces);
        let pieces = pieces.unwrap_or_default();
        let arrived = pieces.iter().map(|piece| piece.len() as u64).sum();
        if arrived != rows {
            return Err(Refusal::RowsMissing { rows, arrived });
        }
        let all = pieces.iter().flat_map(|piece| piece.iter().cloned()).map(Ok::<Row, Mismatch>);
        let mut restored = Catalog::from_rows(all).map_err(|fault| Refusal::NoCatalog(fault.to_string()))?;
        restored.keep_config_entries(self)?;
        let has_tokens = restored.acl_reset_index().is_some() && !restored.has_replaced_secrets(self);
        restored.keep_hosts(self);
        let (index, datacenter_id) = (restored.index.max(self.index + 1), self.datacenter_id);
        restored.restore_ca(self, index);
        // Secondary DNS servers would ignore the lower serial of the archive.
        restored.zone_versions = self.zone_versions.take();
        // An archive without tokens must not remove the existing ones, because any client could then bootstrap the ACLs
        // again. An archive from before a rotation must not bring any secret back.
        let acls = if has_tokens { restored.acls.clone() } else { take(&mut self.acls) };
        *self = Catalog { index, datacenter_id, staging: None, acls, restore_index: index, ..restored };
        Ok(())
    }
}
