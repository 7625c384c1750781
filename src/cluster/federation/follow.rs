//! Sends the outbox of a secondary datacenter to the primary one, and stores the copies in the responses.

use std::{sync::Arc, time::Duration};

use tokio::time::{Instant, sleep};

use super::{
    link::{Link, LinkError, now},
    messages::{Action, COPY_TIMEOUT, Follow, Outcome, Response},
};
use crate::problems::Code;
use lictor_catalog::{
    Subscribe, Subscription, Table, Topic,
    federation::{CopyStep, DataVersion, FederationWrite, GlobalData, PrimaryRole},
    msgpack, wait_until,
};
use lictor_io::{
    backoff::Backoff,
    driver::{Driver, Run},
    mutex::lock,
    pace::{MODERATE, QUICK, SLOW},
    supervisor::Job,
};

/// Average time between two requests while data changes.
const INTERVAL: Duration = MODERATE;
/// Number of requests that may follow each other at once.
const BURST: u32 = 10;
const RETRIES: Backoff = Backoff::doubling(QUICK, SLOW);
/// Number of failed attempts that are normal during a move or an election, and are not logged.
const QUIET_FAILURES: u32 = 3;
/// Size in bytes at which a command with a part of a copy is complete.
const COMMAND_BYTES: usize = 256 << 10;

/// What a leader remembers from one request to the next.
struct Follower {
    link: Arc<Link>,
    role: PrimaryRole,
    job: Job,
    /// Ends when a restore replaces the catalog.
    restored: Subscription,
    /// The last version that has arrived.
    known: Option<DataVersion>,
    failures: u32,
    /// The time of the next request, if there were no bursts.
    next: Instant,
}

impl Follower {
    async fn run_round(&mut self) -> Run {
        let link = &self.link;
        sleep(self.next.saturating_duration_since(Instant::now()).saturating_sub(INTERVAL * BURST)).await;
        self.next = self.next.max(Instant::now()) + INTERVAL;
        let result = tokio::select! {
            result = link.exchange(&self.role, self.known.take()) => result,
            _ = &mut self.restored => {
                self.restored = link.raft.subscribe(vec![Topic::Everything]);
                return Run::Again(Duration::ZERO);
            }
        };
        match result {
            Ok(version) => {
                self.known = version;
                if lock(&link.progress).error.is_none() {
                    self.failures = 0;
                    self.job.succeeded();
                }
                Run::Again(Duration::ZERO)
            }
            Err(error) => {
                // Until the first copy, the primary datacenter may offer no link, and `FromPrimary` reports faults.
                if link.raft.catalog().manages_own_hosts() || self.role.epoch > 0 {
                    self.job.failed(&error);
                    link.record_failure(&error, self.failures == QUIET_FAILURES);
                }
                let pause = RETRIES.pause(self.failures);
                self.failures = self.failures.saturating_add(1);
                Run::Again(pause)
            }
        }
    }
}

impl Link {
    /// Follows the holder of this role. Never returns.
    pub(super) async fn follow(self: Arc<Self>, role: PrimaryRole) {
        let link = self.clone();
        let primary = role.name.clone();
        let driver = Driver::new(&self.supervisor, "copying from the primary datacenter").on(move || {
            let link = link.clone();
            let primary = primary.clone();
            async move { link.clients.changed(&primary).await }
        });
        lock(&self.progress).status.is_running = true;
        let mut follower = Follower {
            role,
            job: self.supervisor.job(Code::AclsNotCopied),
            restored: self.raft.subscribe(vec![Topic::Everything]),
            known: None,
            failures: 0,
            next: Instant::now(),
            link: self,
        };
        driver.run(async move || follower.run_round().await).await
    }

    /// Sends one request, and stores its result. `known` and the result are the last version that has arrived.
    async fn exchange(
        &self,
        role: &PrimaryRole,
        known: Option<DataVersion>,
    ) -> Result<Option<DataVersion>, LinkError> {
        let follow = self.next_request(known);
        let rows = follow.changes.rows.clone();
        let needed = follow.needed;
        if follow.seen.is_some() && (known.is_none() || !rows.is_empty()) {
            lock(&self.progress).asked_at.get_or_insert_with(Instant::now);
        }
        let new_changes = wait_until(&self.raft, vec![Table::Outbox.topic()], |catalog| {
            catalog.outbox().get_min().map(drop)
        });
        let confirmation = wait_until(&self.raft, vec![Table::Federation.topic()], |catalog| {
            (catalog.federation()?.needed != needed).then_some(())
        });
        let Response { greeting, outcome } = tokio::select! {
            response = self.send(&role.name, Action::Follow(follow.into()), COPY_TIMEOUT) => response?,
            () = new_changes, if rows.is_empty() => return Ok(known),
            () = confirmation => return Ok(None),
            () = self.clients.changed(&role.name) => return Ok(None),
        };
        lock(&self.progress).asked_at = None;

        match outcome {
            Outcome::NeedsAllHosts { version, key_changed_at } => {
                self.write(FederationWrite::Resend { version, key_changed_at }).await.map(|()| None)
            }
            Outcome::Merged { version, has_needed, data } => {
                if !rows.is_empty() {
                    self.write(FederationWrite::Acknowledge { rows, version }).await?;
                }
                if let Some(data) = &data {
                    // With `lictor rejoin`, an operator has already chosen the data of these servers.
                    let is_chosen =
                        self.raft.catalog().primary_id().is_some_and(|former| self.has_abandoned(former));
                    if is_chosen && !has_needed {
                        return self.write(FederationWrite::AcceptOlderData).await.map(|()| None);
                    }
                    self.store(role, data, has_needed).await?;
                }
                self.record_success(data.as_deref());
                Ok(data.map(|data| data.version).or(known))
            }
            Outcome::Copy(data) if greeting.role.name == self.identity.datacenter => {
                self.store(role, &data, true).await?;
                self.set_role(greeting.role).await.map(|()| None)
            }
            other => Err(LinkError::unexpected(&role.name, other)),
        }
    }

    fn next_request(&self, known: Option<DataVersion>) -> Follow {
        let catalog = self.raft.catalog();
        let federation = catalog.federation().cloned().unwrap_or_default();
        let changes = catalog.unsent_changes();
        // Hosts may change faster than they are sent, which must not hold up revocations.
        let has_more = known.is_none() && changes.rows.len() < catalog.outbox().len();
        Follow {
            seen: catalog.manages_own_hosts().then_some(federation.seen),
            needed: federation.needed,
            known: known.filter(|_| !federation.is_waiting || federation.needed != federation.seen),
            changes,
            has_more,
        }
    }

    /// Stores a copy while the role is this one. A large copy takes several commands, so that each log entry stays small.
    pub(super) async fn store(
        &self,
        role: &PrimaryRole,
        data: &GlobalData,
        has_needed: bool,
    ) -> Result<(), LinkError> {
        self.create_record().await?;
        let lost = self.save_own_data(data).await?;
        let steps = data.steps(&self.raft.catalog(), has_needed);
        let mut remaining = lost.map(CopyStep::Lost).into_iter().chain(steps).peekable();
        while remaining.peek().is_some() {
            let mut steps = Vec::new();
            let mut bytes = 0;
            while let Some(step) = remaining.next_if(|_| bytes < COMMAND_BYTES) {
                bytes += msgpack::bytes_of(&step);
                steps.push(step);
            }
            self.write(FederationWrite::Store { role: role.clone(), steps }).await?;
        }
        Ok(())
    }

    fn record_success(&self, data: Option<&GlobalData>) {
        let mut progress = lock(&self.progress);
        progress.error = None;
        progress.status.last_success = Some(now());
        if let Some(data) = data {
            progress.status.indexes = data.acls.indexes;
        }
    }

    fn record_failure(&self, error: &LinkError, is_logged: bool) {
        let text = format!("failed to copy from the primary datacenter: {error}");
        if is_logged {
            tracing::warn!("{text}");
        }
        let mut progress = lock(&self.progress);
        progress.error = Some(error.to_string());
        progress.status.last_error = Some((now(), text));
    }
}
