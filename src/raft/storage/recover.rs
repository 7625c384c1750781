//! Recovers a datacenter after most of its servers are lost: a stopped server becomes the only voter.

use std::{collections::BTreeMap, path::PathBuf};

use futures_util::future::BoxFuture;
use openraft::{
    CommittedLeaderId, Entry, EntryPayload, LogId, Membership, RaftLogReader, Vote,
    storage::{RaftLogStorage, RaftLogStorageExt, RaftStateMachine},
};

use super::open::Storage;
use crate::{Peer, ServerId, peer::VersionedPeer, publish::Published};
use lictor_catalog::{Catalog, Command, Indexes, Restore, Row, msgpack::bytes_of};
use lictor_io::{clock, random};

/// The data of a stopped server.
pub struct Recovery {
    storage: Storage,
    /// The catalog after the last entry in the log, also if it was not committed.
    pub catalog: Catalog,
    /// Term and index of the last entry in the log.
    pub last: (u64, u64),
    /// The servers in the Raft configuration.
    pub servers: Vec<Peer>,
}

impl Recovery {
    /// Reads the folder `raft` of a data directory. The caller must have locked the data directory.
    ///
    /// # Errors
    /// If the files cannot be read or are damaged, or if the server has no data.
    pub fn open(folder: PathBuf) -> BoxFuture<'static, Result<Recovery, String>> {
        Box::pin(async move {
            let storage = Storage::open(folder, 0)?;
            let published = Published::default();
            let mut state_machine = storage.state_machine(published.clone(), Default::default()).await?;
            let Some(last) = storage.log.last() else {
                return Err(format!("{} contains no data of a datacenter", storage.folder.display()));
            };
            let (applied, _) = state_machine.applied_state().await.map_err(|error| error.to_string())?;
            let start = applied.map_or(0, |applied| applied.index + 1);
            let mut log = storage.log.clone();
            let entries =
                log.try_get_log_entries(start..=last.index).await.map_err(|error| error.to_string())?;
            state_machine.apply(entries).await.map_err(|error| error.to_string())?;
            let (_, membership) = state_machine.applied_state().await.map_err(|error| error.to_string())?;
            let servers = membership.membership().nodes().map(|(_, stored)| stored.peer.clone()).collect();
            let catalog = published.load_full().as_deref().cloned().unwrap_or_default();
            Ok(Recovery { storage, catalog, last: (last.leader_id.term, last.index), servers })
        })
    }

    /// Adds entries to the log that make this server the only voter. It leads after its next start.
    ///
    /// Other servers may have confirmed writes that this one lacks. So the index of the catalog is raised above theirs:
    /// clients that have seen a higher index, and replicas on client agents, then notice that the catalog was replaced.
    /// The DNS zone gets a new serial for the same reason.
    ///
    /// # Errors
    /// If the log cannot be written.
    pub fn make_only_voter(self, own: Peer) -> BoxFuture<'static, Result<(), String>> {
        Box::pin(async move {
            let mut log = self.storage.log.clone();
            let id: ServerId = log.id();
            let vote = log.read_vote().await.map_err(|error| error.to_string())?.unwrap_or_default();
            let (last_term, last_index) = self.last;
            // The term is new, so that no entry of another server can have the same position.
            let term = vote.leader_id.term.max(last_term) + 1;
            log.save_vote(&Vote::new(term, id)).await.map_err(|error| error.to_string())?;
            let peers = BTreeMap::from([(id, VersionedPeer::from(own))]);
            let voters = Membership::new(vec![[id].into()], peers);
            let zone = self.catalog.zone_restart(clock::utc().timestamp().unsigned_abs());
            let commands = raised_index(&self.catalog).chain(zone.into_iter().map(Command::Zone));
            let commands = commands.map(|command| EntryPayload::Normal(vec![command]));
            let leader = CommittedLeaderId::new(term, id);
            for (payload, index) in
                [EntryPayload::Membership(voters)].into_iter().chain(commands).zip(last_index + 1..)
            {
                let entry = Entry { log_id: LogId::new(leader, index), payload };
                log.blocking_append([entry]).await.map_err(|error| error.to_string())?;
            }
            log.close().await;
            Ok(())
        })
    }
}

/// Number that a recovery adds to the index of the catalog. It must be larger than the number of writes that this
/// server lacks.
pub const INDEX_GAP: u64 = 1 << 32;
/// Size of the rows in a log entry.
const ENTRY_BYTES: usize = 1 << 20;

/// Returns commands that replace the catalog by itself, with a higher index.
fn raised_index(catalog: &Catalog) -> impl Iterator<Item = Command> {
    let id = random::id();
    let mut rows = catalog
        .without_restore()
        .rows()
        .map(|row| match row {
            Row::Indexes(indexes) => Row::Indexes(Indexes { index: indexes.index + INDEX_GAP, ..indexes }),
            other => other,
        })
        .collect::<Vec<Row>>()
        .into_iter();
    let count = rows.len() as u64;
    let parts = std::iter::from_fn(move || {
        let (mut part, mut bytes) = (Vec::new(), 0);
        while bytes < ENTRY_BYTES
            && let Some(row) = rows.next()
        {
            bytes += bytes_of(&row);
            part.push(row);
        }
        (!part.is_empty()).then(|| Restore::Rows { id, rows: part.into() })
    });
    let end = Restore::End { id, rows: count };
    [Restore::Begin { id }].into_iter().chain(parts).chain([end]).map(Command::Restore)
}
