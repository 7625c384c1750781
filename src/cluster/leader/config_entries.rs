//! Gives the catalog its config entries. In the primary datacenter, each new leader writes those of its configuration
//! that are missing. Other datacenters copy all entries from there.

use std::sync::Arc;

use tokio_util::sync::CancellationToken;

use super::{from_primary::FromPrimary, term::Term, tokens::propose};
use lictor_catalog::{
    Answer, Command, Refusal, Subscribe, Text,
    config_entry::{ConfigEntry, EntryChange, EntryWrite},
};

#[derive(Clone)]
pub enum EntriesTask {
    Bootstrap { datacenter: Text, entries: Arc<[ConfigEntry]> },
    Copy(FromPrimary),
}

impl EntriesTask {
    /// Runs during one leadership. It cancels `has_entries` once the entries of the configuration are written.
    pub async fn run(self, term: Term, has_entries: CancellationToken) {
        match self {
            EntriesTask::Bootstrap { datacenter, entries } => {
                write_missing(&term, &datacenter, &entries).await;
                has_entries.cancel();
            }
            EntriesTask::Copy(from_primary) => from_primary.copy_other_tables(&term).await,
        }
    }
}

/// Writes the missing entries as one set. If the set is invalid, it writes as many as possible one by one, because one
/// of them may restrict access.
async fn write_missing(term: &Term, datacenter: &Text, entries: &[ConfigEntry]) {
    let is_missing = |entry: &&ConfigEntry| term.catalog().config_entry(entry.kind(), &entry.name).is_none();
    let mut missing: Vec<&ConfigEntry> = entries.iter().filter(is_missing).collect();
    while !missing.is_empty() && write(term, datacenter, &missing).await != Ok(Answer::Done) {
        let mut refused = Vec::new();
        for &entry in &missing {
            refused.extend(write(term, datacenter, &[entry]).await.err().map(|refusal| (entry, refusal)));
        }
        if refused.len() == missing.len() {
            for (entry, refusal) in refused {
                let (kind, name) = (entry.kind(), &entry.name);
                tracing::error!(%kind, ?name, %refusal, "cannot write an entry of config_entries.bootstrap");
            }
            return;
        }
        missing = refused.into_iter().map(|(entry, _)| entry).collect();
    }
}

/// Writes entries together. The answer is [`Answer::NotDone`] if a client has written one of them in the meantime.
async fn write(term: &Term, datacenter: &Text, entries: &[&ConfigEntry]) -> Result<Answer, Refusal> {
    let change =
        |entry: &&ConfigEntry| EntryChange { cas: Some(0), ..EntryChange::put(ConfigEntry::clone(entry)) };
    let write = EntryWrite { datacenter: datacenter.clone(), changes: entries.iter().map(change).collect() };
    Ok(propose(term, Command::ConfigEntries(write)).await?.answer)
}
