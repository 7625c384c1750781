//! Copies tables from the primary datacenter while this server leads another one. Their declarations say which tables
//! and records these are. Tables with different names are copied independently, so that an error stops only one of them.
//!
//! A request waits in the primary datacenter until something changes there, so that nothing is sent without a change.
//! The response contains the changed objects, and the IDs of all others.

use std::{
    collections::HashMap,
    sync::{Arc, Mutex},
    time::Duration,
};

use futures_util::future::join_all;
use tokio::{
    sync::watch,
    time::{Instant, sleep},
};
use tokio_util::sync::CancellationToken;

use super::{
    term::Term,
    tokens::{now, try_propose},
};
use crate::{
    datacenters::{datacenter::Datacenter, known::Datacenters},
    problems::Code,
    replica::RETENTION_TIME,
    requests::own_request::OwnRequest,
    tokens::{agent::AgentTokens, purpose::TokenPurpose},
};
use lictor_catalog::{
    ACLS, ANONYMOUS, Answer, AnyRecord, Catalog, Command, Export, RecordKey, Row, Subscribe, Table, Text,
    Topic, Watcher,
};
use lictor_io::{backoff::Backoff, mutex::lock, supervisor::Job};
use lictor_raft::encoded::{decode_export, row_bytes};

/// Copies tables of the primary datacenter. Clones share the status, which is that of the ACLs.
#[derive(Clone)]
pub struct FromPrimary {
    /// Name of the tables. [`FromPrimary::copy_other_tables`] creates a copy of this value for each other name.
    name: &'static str,
    source: Text,
    /// Whether to copy the global tokens, too. Otherwise, only the anonymous one is copied.
    with_tokens: bool,
    datacenters: Arc<Datacenters>,
    tokens: AgentTokens,
    status: Arc<Mutex<AclReplicationStatus>>,
    intentions: watch::Sender<CopyState>,
}

/// Whether this datacenter has the intentions and the other config entries of the primary one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CopyState {
    /// No response has arrived during this leadership, or the last one is not written yet.
    Pending,
    Current,
    /// The primary datacenter has rejected the token since the last copy.
    Forbidden,
    /// The last attempt has failed for another reason.
    Failed,
}

/// State of the replication. All times are in nanoseconds since 1970.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AclReplicationStatus {
    /// Whether this server leads and copies the ACLs.
    pub is_running: bool,
    /// Name of the primary datacenter.
    pub source: Text,
    pub with_tokens: bool,
    /// Indexes in the primary datacenter up to which policies, roles and tokens were copied.
    pub indexes: [u64; 3],
    pub last_success: Option<u64>,
    pub last_error: Option<(u64, String)>,
}

/// What was copied since the last restart of the replication.
#[derive(Default)]
struct Progress {
    /// Index in the primary datacenter. 0 if everything must be requested.
    index: u64,
    /// All objects in the primary datacenter, with the index there of their last change.
    objects: HashMap<RecordKey, u64>,
    /// Whether the last response lacked the tokens, because of the rights of the replication token.
    lacks_tokens: bool,
}

/// How long a request waits for a change.
const WAIT: Duration = Duration::from_secs(60);
/// Average time between two requests while objects change. [`BURST`] requests may follow each other at once.
const INTERVAL: Duration = Duration::from_secs(1);
const BURST: u32 = 5;
/// Pauses after errors.
const RETRY: Backoff = Backoff::doubling(Duration::from_secs(1), Duration::from_secs(15));
/// Maximum size of a response in bytes.
const RESPONSE_BYTES_MAX: usize = 256 << 20;
/// Size in bytes of encoded objects at which a command is complete.
const ROWS_BYTES_MAX: usize = 256 << 10;
/// Maximum number of deletions in a command.
const DELETED_MAX: usize = 1024;

impl FromPrimary {
    pub fn new(
        source: Text,
        with_tokens: bool,
        datacenters: Arc<Datacenters>,
        tokens: AgentTokens,
    ) -> FromPrimary {
        let status = AclReplicationStatus { source: source.clone(), with_tokens, ..Default::default() };
        FromPrimary {
            name: ACLS,
            source,
            with_tokens,
            datacenters,
            tokens,
            status: Arc::new(Mutex::new(status)),
            intentions: watch::Sender::new(CopyState::Pending),
        }
    }

    pub fn status(&self) -> AclReplicationStatus {
        lock(&self.status).clone()
    }

    fn copy_state(&self) -> CopyState {
        *self.intentions.borrow()
    }

    /// Forgets the state of an earlier leadership, and returns the changes of the state.
    pub fn reset_copy_state(&self) -> watch::Receiver<CopyState> {
        self.intentions.send_replace(CopyState::Pending);
        self.intentions.subscribe()
    }

    /// Copies all changes of the ACLs until `ended` is cancelled.
    pub async fn run(self, term: Term, ended: CancellationToken) {
        let (source, with_tokens) = (self.source.clone(), self.with_tokens);
        *lock(&self.status) =
            AclReplicationStatus { is_running: true, source, with_tokens, ..Default::default() };
        ended.run_until_cancelled(self.copy_changes(&term)).await;
        lock(&self.status).is_running = false;
    }

    /// Copies all changes of the other tables, which belong to the service mesh. Never returns.
    pub async fn copy_other_tables(self, term: &Term) {
        let names = Export::names().into_iter().filter(|name| *name != ACLS);
        let all: Vec<_> =
            names.map(|name| FromPrimary { name, status: Arc::default(), ..self.clone() }).collect();
        join_all(all.iter().map(|tables| tables.copy_changes(term))).await;
    }

    async fn copy_changes(&self, term: &Term) {
        let (mut copied, mut failures) = (Progress::default(), 0);
        let mut next = Instant::now();
        let job =
            term.job(if self.name == ACLS { Code::AclsNotCopied } else { Code::ConfigEntriesNotCopied });
        let mut token_changes = self.tokens.subscribe();
        let mut restores = Watcher::new(term, vec![Topic::Everything]);
        loop {
            let early = next.saturating_duration_since(Instant::now());
            sleep(early.saturating_sub(INTERVAL * BURST)).await;
            next = next.max(Instant::now()) + INTERVAL;
            let outcome = tokio::select! {
                outcome = self.copy_next(term, &mut copied, &job) => outcome,
                _ = restores.changed() => {
                    copied = Progress::default();
                    continue;
                }
                // The new token may have other rights. `self.tokens` owns the sender, so this cannot fail.
                _ = token_changes.changed() => {
                    copied = Progress::default();
                    continue;
                }
            };
            let Err(error) = outcome else {
                failures = 0;
                if !copied.lacks_tokens {
                    job.succeeded();
                }
                continue;
            };
            self.report(&error, &job);
            if self.name != ACLS && self.copy_state() == CopyState::Forbidden {
                job.failed(format!("the primary datacenter rejects acl.tokens.replication: {error}"));
                // Services of the mesh use outdated intentions.
                if term.catalog().ca_roots().is_some() {
                    job.escalate();
                }
            }
            copied = Progress::default();
            let wait = RETRY.pause(failures);
            failures += 1;
            tokio::select! {
                () = sleep(wait) => {}
                _ = token_changes.changed() => {}
            }
        }
    }

    /// Waits for a change in the primary datacenter, and writes it to the catalog.
    async fn copy_next(&self, term: &Term, copied: &mut Progress, job: &Job) -> Result<(), String> {
        let version = term.oldest_known_command_version();
        let Some(export) = self.request(copied.index, version, job).await? else {
            self.set_copy_state(CopyState::Current);
            lock(&self.status).last_success = Some(now());
            return Ok(());
        };
        self.set_copy_state(CopyState::Pending);
        if !export.is_complete(&copied.objects) {
            // Objects have changed without a higher index, because the catalog there was restored from an archive.
            *copied = Progress::default();
            return Ok(());
        }
        if awaits_restore(&export, &term.catalog(), now()) {
            let minutes = RETENTION_TIME.as_secs() / 60;
            return Err(format!(
                "it has lost its data: restore a snapshot there, or the copies here are deleted {minutes} minutes after its start"
            ));
        }
        write(term, self.name, &export).await?;
        self.set_copy_state(CopyState::Current);
        // A request with index 0 does not wait, but most tables may stay empty forever.
        let index = export.index().max((self.name != ACLS).into());
        let lacks_tokens = !export.tokens_denied.is_empty();
        *copied = Progress { index, objects: export.keys.into_iter().collect(), lacks_tokens };
        let has_tokens = self.with_tokens && !lacks_tokens;
        let [policies, roles, tokens] = export.indexes.try_into().unwrap_or([0; 3]);
        let mut status = lock(&self.status);
        status.indexes = [policies, roles, if has_tokens { tokens } else { 0 }];
        status.last_success = Some(now());
        drop(status);
        if lacks_tokens {
            self.report(&format!("the tokens are missing: {}", export.tokens_denied), job);
        }
        Ok(())
    }

    /// Requests all changes since an index. Waits if there are none, and returns `None` if that takes too long.
    async fn request(&self, since: u64, version: u32, job: &Job) -> Result<Option<Export>, String> {
        let datacenter = self.datacenter(job).await;
        let secret = self.tokens.get(TokenPurpose::Replication);
        let uri = match self.name {
            ACLS if self.with_tokens => format!("/v1/internal/acl/export?version={version}&tokens"),
            ACLS => format!("/v1/internal/acl/export?version={version}"),
            name => format!("/v1/internal/export/{name}?"),
        };
        let request = OwnRequest::new(uri, &secret).waiting(since, WAIT).limited_to(RESPONSE_BYTES_MAX);
        let error = match request.send_to_datacenter(&datacenter).await {
            Ok(response) => {
                let export = decode_export(self.name, &response.body);
                return export.map_err(|error| format!("the response is malformed: {error}"));
            }
            Err(error) => error,
        };
        if error.status == 403 {
            self.set_copy_state(CopyState::Forbidden);
        }
        Err(match error.status.as_u16() {
            status if error.is_response && secret.0.is_empty() && (self.name == ACLS || status == 403) => {
                format!("acl.tokens.replication is not set: {error}")
            }
            _ => error.text,
        })
    }

    /// Returns the primary datacenter as soon as it can be reached.
    async fn datacenter(&self, job: &Job) -> Arc<Datacenter> {
        let mut changes = self.datacenters.changes();
        loop {
            match self.datacenters.get(&self.source) {
                Ok(datacenter) => return datacenter,
                Err(error) => self.report(&error.to_string(), job),
            }
            // `self.datacenters` owns the sender, so this cannot fail.
            drop(changes.changed().await);
        }
    }

    /// Logs an error if it is a new one, and adds it to the status.
    fn report(&self, error: &str, job: &Job) {
        job.failed(error);
        let text =
            format!("failed to copy the {} of the primary datacenter {}: {error}", self.name, self.source);
        let mut status = lock(&self.status);
        // The first join of another datacenter reports its own failures.
        if status.last_error.as_ref().is_none_or(|(_, last)| *last != text) && !self.datacenters.is_joining()
        {
            tracing::warn!("{text}");
        }
        status.last_error = Some((now(), text));
        if self.copy_state() != CopyState::Forbidden {
            self.set_copy_state(CopyState::Failed);
        }
    }

    /// Records the state, if these tables contain the intentions.
    fn set_copy_state(&self, state: CopyState) {
        if Export::tables(self.name).any(|table| table.table == Table::Intentions) {
            self.intentions.send_replace(state);
        }
    }
}

/// Returns whether the primary datacenter has recently restarted without its data. Copying its empty tables would delete the
/// tokens of the agents, and local tokens would lose their policies for good.
///
/// A new datacenter creates its anonymous token first, so the age of that token shows when the ACLs were created.
fn awaits_restore(export: &Export, catalog: &Catalog, now: u64) -> bool {
    let created_at = export.records.iter().find_map(|record| match record {
        AnyRecord::AclTokens(token) if token.accessor == ANONYMOUS => Some(token.created_at),
        _ => None,
    });
    let Some((created_at, copy)) = created_at.zip(catalog.token(ANONYMOUS)) else { return false };
    // Copied tokens count as a bootstrap at index 1. A higher index means that the ACLs here have another origin.
    let has_only_copies = catalog.acl_reset_index().is_none_or(|index| index == 1);
    let is_new = created_at > copy.created_at;
    let is_recent = Duration::from_nanos(now.abs_diff(created_at)) < RETENTION_TIME;
    let deletes_copies = || !export.difference(ACLS, catalog).0.is_empty();
    has_only_copies && is_new && is_recent && deletes_copies()
}

/// Writes what differs from the tables with this name in several commands, so that each log entry stays small.
async fn write(term: &Term, name: &str, export: &Export) -> Result<(), String> {
    let (deleted, records) = export.difference(name, &term.catalog());
    for command in commands(name, deleted, records) {
        // After an error, the next attempt begins with the newest deletions, which need no disk space.
        match try_propose(term, &command).await.map_err(|error| error.to_string())? {
            Ok(applied) if applied.answer == Answer::NotDone => {
                return Err("an object refers to one that is missing here".into());
            }
            Ok(_) => {}
            Err(refusal) => return Err(refusal.to_string()),
        }
    }
    Ok(())
}

fn commands(name: &str, deleted: Vec<RecordKey>, records: Vec<AnyRecord>) -> Vec<Command> {
    let mut batches: Vec<_> = batches(records).collect();
    // Config entries that were written together are copied together, unless they are very large.
    if name != ACLS && batches.len() == 1 && deleted.len() <= DELETED_MAX {
        return vec![Command::copy(name, deleted, batches.remove(0))];
    }
    // A token must never lose a rule that denies something before it has the new one. So records to which tokens may
    // refer are deleted last. The same holds for an intention that another one replaces.
    let (first, others): (Vec<_>, Vec<_>) =
        deleted.into_iter().partition(|key| key.table().table == Table::AclTokens);
    let delete = |deleted: &[RecordKey]| Command::copy(name, deleted.into(), Vec::new());
    let writes = batches.into_iter().map(|records| Command::copy(name, Vec::new(), records));
    first
        .chunks(DELETED_MAX)
        .map(delete)
        .chain(writes)
        .chain(others.chunks(DELETED_MAX).map(delete))
        .collect()
}

/// Divides objects into batches of about [`ROWS_BYTES_MAX`].
fn batches(rows: Vec<AnyRecord>) -> impl Iterator<Item = Vec<AnyRecord>> {
    let mut rows = rows.into_iter().peekable();
    std::iter::from_fn(move || {
        rows.peek()?;
        let (mut batch, mut bytes) = (Vec::new(), 0);
        while bytes < ROWS_BYTES_MAX
            && let Some(row) = rows.next()
        {
            bytes += row_bytes(&Row::from(row.clone()));
            batch.push(row);
        }
        Some(batch)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use lictor_catalog::Policy;

    #[test]
    fn large_objects_are_written_in_several_commands() {
        let rules = " ".repeat(ROWS_BYTES_MAX * 3 / 4).as_str().into();
        let policy = AnyRecord::AclPolicies(Arc::new(Policy { rules, ..Policy::default() }));
        let sizes = |count| batches(vec![policy.clone(); count]).map(|rows| rows.len()).collect::<Vec<_>>();
        assert_eq!(sizes(0), [0; 0]);
        assert_eq!(sizes(5), [2, 2, 1]);
    }
}
