//! Receives the batches of one server, checks them, and adds them to the replica.

use std::{
    mem::replace,
    net::SocketAddr,
    panic::{AssertUnwindSafe, catch_unwind},
    time::Duration,
};

use bytes::Bytes;
use futures_util::FutureExt;
use tokio::time::{Instant, timeout};
use uuid::Uuid;

use super::{
    MEMORY_FACTOR, Replica, ReplicaData, ReplicaState, SERVER_TIMEOUT, memory_of,
    reception::{Reception, WaitFacts, WaitFailure, judge},
    retry::{Connected, Retry},
};
use crate::{
    replica::{choice::Followed, coordinates},
    staleness::Staleness,
};
use lictor_catalog::{Catalog, Digester, ReplicaRow, ReplicaUpdate, Secret, Topic};
use lictor_io::{
    health_timers::{REPLICA_LAG_MAX, REPLICA_REPORT_INTERVAL},
    task::spawn_blocking,
};
use lictor_rpc::{CallError, ReplicaEnd, unpack_rows};

const DIFFERS: &str = "the replica differs from the catalog of the servers, for example because their data directory was replaced";
/// Larger batches are processed outside the runtime's worker threads. This is their size after compression.
const INLINE_BYTES_MAX: usize = 8 << 10;

/// Why this agent stopped receiving changes from a server.
pub(super) enum Fault {
    Disconnected(CallError),
    /// The servers do not accept the token. They may have sent the ID of their datacenter.
    Rejected(CallError, Option<Uuid>),
    /// The rows do not fit, or cannot be decoded.
    Invalid(String),
    TooLarge(u64),
}

impl Replica {
    /// Receives changes until the token of this agent is another one, or until it must follow another server.
    pub(super) async fn receive(
        &self,
        Connected { mut stream, is_resumed }: Connected,
        token: &Secret,
        retry: &mut Retry,
    ) -> Result<(), Fault> {
        let (mut parts, mut bytes) = (Vec::new(), 0);
        let (server, since, mut silence_max) = (stream.server(), Instant::now(), SERVER_TIMEOUT);
        let preferred = self.0.rpc.preferred_server();
        if is_resumed {
            retry.search.resumed(since);
        } else {
            retry.search.connected(server, &self.0.rpc);
        }
        let mut has_received = is_resumed;
        let mut has_backlog = is_resumed;
        loop {
            // Wait for the next part.
            let mut is_between_batches = has_received && parts.is_empty();
            let was_drained = has_backlog && is_between_batches && stream.ready().now_or_never().is_none();
            let next = async {
                stream.ready().await?;
                is_between_batches = false;
                stream.next().await
            };
            let part = tokio::select! {
                part = timeout(silence_max, next) => part.unwrap_or(Err(CallError::TimedOut)),
                () = self.0.token.changed(token) => return Ok(()),
            };
            let reception = judge(&WaitFacts {
                failure: part.as_ref().err().map(|error| match error {
                    CallError::TimedOut => WaitFailure::TimedOut,
                    CallError::Forbidden(_) => WaitFailure::Forbidden,
                    _ => WaitFailure::Other,
                }),
                is_between_batches,
                backlog_for: has_backlog.then(|| since.elapsed()),
                was_drained,
            });
            has_backlog = reception == Reception::Backlog;
            let part = match part {
                Ok(part) => part,
                Err(error) => {
                    retry.search.leave(server, &self.0.rpc);
                    if reception == Reception::Rejection {
                        return Err(Fault::Rejected(
                            error,
                            stream.datacenter_id().filter(|_| self.is_direct()),
                        ));
                    }
                    self.blame(server);
                    if reception == Reception::Silence {
                        retry.silent = Some((stream, token.clone()));
                    }
                    return Err(Fault::Disconnected(error));
                }
            };

            // Collect the parts of a batch.
            if part.rows.is_empty() && part.end.is_none() {
                // The server has nothing to send yet.
                continue;
            }
            bytes += part.rows.len();
            self.check_size(bytes as u64)?;
            parts.push(part.rows);
            let Some(mut end) = part.end else { continue };

            // Apply the batch.
            if let Some(datacenters) = end.datacenters.take() {
                self.0.datacenters.send_replace(Some(datacenters));
            }
            let confirmed = Instant::now().checked_sub(Duration::from_millis(end.age_millis));
            let confirmed = confirmed.filter(|_| !has_backlog);
            let is_filtered = !end.scope.services.is_nil();
            let report_interval = Duration::from_millis(end.report_millis).min(SERVER_TIMEOUT);
            silence_max = REPLICA_REPORT_INTERVAL + REPLICA_LAG_MAX;
            let is_first = !replace(&mut has_received, true);
            let is_lagging = end.is_lagging;
            let reason_of_server = end.stale_reason;
            // In its own datacenter, this agent learns of failures by gossip.
            let lacks_failures = end.lacks_failures && self.0.node_cache.is_none();
            let size = std::mem::take(&mut bytes) + end.coordinates.len();
            let (is_small, generation) =
                (size <= INLINE_BYTES_MAX && end.digest.is_none(), self.generation());
            let (replica, parts, token) = (self.clone(), std::mem::take(&mut parts), token.clone());
            let merge = move || survive(|| replica.merge(&end, part.is_complete, is_first, &parts, token));
            if is_small {
                merge()?;
            } else {
                let merged = spawn_blocking(merge).await;
                merged.unwrap_or_else(|error| Err(Fault::Invalid(error.to_string())))?;
            }

            // Publish the new state, and decide whether to stay with this server.
            retry.succeeded(&self.0.settings.datacenter);
            let memory = self.data().memory();
            let is_replaced = self.generation() != generation;
            self.0.state.send_modify(|state| {
                let complete_at = state.lacks_failures_since.or(state.confirmed).unwrap_or(since);
                *state = ReplicaState {
                    server: Some(server),
                    confirmed: if is_replaced { confirmed } else { confirmed.max(state.confirmed) },
                    is_unusable: false,
                    is_filtered,
                    bytes: memory,
                    report_interval,
                    lacks_failures_since: lacks_failures.then_some(complete_at),
                    awaits_failures: lacks_failures && state.staleness(Instant::now()) != Staleness::Current,
                    reason_of_server,
                }
            });
            if is_lagging {
                self.use_own_registrations();
            }
            let followed = Followed { server, since, preferred, is_lagging, is_direct: self.is_direct() };
            if retry.search.must_leave(followed, &self.0.rpc, Instant::now()) {
                if is_lagging {
                    tracing::debug!(%server, "a server may lack changes of the catalog: following another one");
                    self.blame(server);
                }
                return Ok(());
            }
        }
    }

    /// Sends other requests to another server, too. The servers of a client agent are not to blame for the replica of
    /// another datacenter.
    fn blame(&self, server: SocketAddr) {
        if self.is_direct() {
            self.0.rpc.server_failed(server);
        }
    }

    fn check_size(&self, memory: u64) -> Result<(), Fault> {
        if memory > self.0.settings.bytes_max { Err(Fault::TooLarge(memory)) } else { Ok(()) }
    }

    /// Adds received rows to the replica, and publishes it. The first batch of a connection has all coordinates.
    fn merge(
        &self,
        end: &ReplicaEnd,
        is_complete: bool,
        is_first: bool,
        parts: &[Bytes],
        token: Secret,
    ) -> Result<(), Fault> {
        let (end, parts) = match self.data().discards_rows {
            true => (&ReplicaEnd { digest: None, coordinates: Default::default(), ..end.clone() }, &[][..]),
            false => (end, parts),
        };
        // Only the task that receives changes replaces the received rows.
        let before = if is_complete { Catalog::default() } else { self.data().received.clone() };
        let mut merging =
            if is_complete { ReplicaUpdate::for_complete_copy() } else { ReplicaUpdate::new(before.clone()) };
        let (mut changed, mut rows, mut bytes) = (Vec::new(), 0, 0);
        for part in parts {
            let (more, length) = unpack_rows(part).map_err(Fault::Invalid)?;
            (rows, bytes) = (rows + more.len() as u64, bytes + length as u64);
            self.check_size(bytes * MEMORY_FACTOR)?;
            if !is_complete {
                changed.extend(more.iter().map(ReplicaRow::key));
            }
            merging.add(more).map_err(|mismatch| Fault::Invalid(mismatch.to_string()))?;
        }
        let merged = merging.finish(end.datacenter_id, &end.indexes);
        let (catalog, changes) = merged.map_err(|mismatch| Fault::Invalid(mismatch.to_string()))?;
        if is_complete {
            // Frees the nodes of the replica that is replaced.
            *self.digester() = Digester::default();
        }
        let digest = || self.digester().digest(&catalog);
        if catalog.is_behind(&before) || end.digest.is_some_and(|expected| expected != digest()) {
            return Err(Fault::Invalid(DIFFERS.into()));
        }
        let is_replaced = is_complete || end.indexes.index < before.index();
        let known = if is_first { Default::default() } else { self.data().coordinates.clone() };
        let coordinates = coordinates::apply(known, &end.coordinates).map_err(Fault::Invalid)?;
        let mut copy = self.data();
        let arrived = if is_complete { (rows, bytes) } else { (copy.rows + rows, copy.bytes + bytes) };
        self.check_size(memory_of(&catalog, arrived))?;
        (copy.rows, copy.bytes) = arrived;
        let is_missing = !end.scope.services.is_nil() && self.0.node_cache.is_some();
        if copy.missing_rights.must_log(&token, is_missing) {
            self.0.token.warn_of_missing_rights();
        }
        let ReplicaData { retention, received, .. } = &mut *copy;
        let expiry = retention.expiry();
        retention.update(received, &catalog, (!is_complete).then_some(&*changed), Instant::now());
        if retention.expiry() > expiry {
            self.former_kept();
        }
        copy.journal.fit_to(&catalog);
        (copy.received, copy.coordinates, copy.token, copy.scope) = (catalog, coordinates, token, end.scope);
        let index = end.indexes.index;
        copy.generation += u64::from(is_replaced);
        match is_replaced {
            true => copy.journal.restart(index),
            false => copy.journal.add_rows(index, [changed, changes.rows].concat()),
        }
        if copy.registrations_index.is_some_and(|written| written <= index) {
            (copy.has_own_changes, copy.registrations_index) = (false, None);
        }
        self.publish(&mut copy, if is_replaced { vec![Topic::Everything] } else { changes.topics });
        Ok(())
    }
}

/// Turns a panic into a fault. One row reaches all agents within seconds, so it must not stop them. A merge works on a
/// copy, so the last replica stays whole.
fn survive(merge: impl FnOnce() -> Result<(), Fault>) -> Result<(), Fault> {
    catch_unwind(AssertUnwindSafe(merge)).unwrap_or_else(|panic| {
        let text =
            panic.downcast_ref::<String>().map(|text| &**text).or(panic.downcast_ref::<&str>().copied());
        Err(Fault::Invalid(format!("internal error: {}", text.unwrap_or("panic"))))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn panic_while_rows_are_applied_is_a_fault() {
        let fault = survive(|| panic!("row {}", 7));
        assert!(matches!(fault, Err(Fault::Invalid(text)) if text == "internal error: row 7"));
    }
}
