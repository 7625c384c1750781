//! Connects to a server again and again, and decides what happens to the replica after each fault.

use std::time::Duration;

use tokio::time::{sleep, timeout};
use uuid::Uuid;

use super::{
    Replica, position,
    receive::Fault,
    retry::{RETRY, Retry},
};
use crate::{problems::Code, replica::retention::Retention};
use lictor_catalog::{COMMAND_VERSION, Secret};
use lictor_io::{backoff::Backoff, mutex::lock, supervisor::Supervisor};
use lictor_rpc::{CallError, ReplicaRequest};

/// Pauses until this agent asks again whether the catalog has become small enough. They grow only while it has no
/// replica, because each attempt then transfers much more than the changes.
const TOO_LARGE_RETRY: Backoff = Backoff::doubling(Duration::from_secs(30), Duration::from_secs(3600));
/// Pause after a server has sent a replica that this agent cannot use.
const UNUSABLE_PAUSE: Duration = Duration::from_secs(40);
/// Number of consecutive rejections after which the token is considered invalid. A server may receive a new token later
/// than others.
const REJECTIONS_MAX: u32 = 3;
/// Pause until a rejected token is sent again.
const REJECTED_PAUSE: Duration = Duration::from_secs(10);
/// The same pause while a former replica is in use, because a restore makes the token valid again.
const RESTORE_PAUSE: Duration = Duration::from_secs(2);

impl Replica {
    pub(super) async fn follow(&self, supervisor: &Supervisor) {
        let (mut retry, datacenter) = (Retry::default(), &*self.0.settings.datacenter);
        let applies = supervisor.job(Code::ReplicaRowInvalid);
        let fits = supervisor.job(Code::ReplicaTooLarge);
        let has_token = self.0.token.job(supervisor);
        let receives = supervisor.job(Code::ReplicaNotReceived);
        retry.jobs = vec![applies.clone(), fits.clone(), has_token.clone(), receives.clone()];
        loop {
            let (token, (known, scope)) = (self.0.token.get(), {
                let data = self.data();
                (position(&data.received), data.scope)
            });
            // After a rejection, the own token and its substitute take turns.
            let substitute = (retry.rejections % 2 == 1).then(|| self.0.token.substitute(&token, datacenter));
            let request = ReplicaRequest {
                datacenter: self.0.settings.datacenter.clone(),
                // After an invalid batch, a complete copy may help.
                known: known.filter(|_| !retry.needs_complete_copy),
                scope,
                token: substitute.flatten().unwrap_or_else(|| token.clone()),
                compares_digests: true,
                version: COMMAND_VERSION,
                wants_coordinates: self.0.node_cache.is_some(),
                ..ReplicaRequest::default()
            };
            let fault = match retry.connect(&self.0.rpc, request).await {
                Ok(connected) => match self.receive(connected, &token, &mut retry).await {
                    // Connect to the newly selected server, or with the new token.
                    Ok(()) => continue,
                    Err(fault) => fault,
                },
                Err(error @ CallError::Forbidden(_)) => Fault::Rejected(error, None),
                Err(error) => Fault::Disconnected(error),
            };
            let fault = match fault {
                // The host is still admitted, so the replica stays in use as during an outage.
                Fault::Rejected(error, _) if self.0.token.is_in_rotation(&token) => {
                    Fault::Disconnected(error)
                }
                other => other,
            };
            self.0.state.send_modify(|state| state.server = None);
            let interruption =
                if let Fault::Disconnected(error) = &fault { Some(error.clone()) } else { None };
            // The lag of an existing replica, and other datacenters, have problems of their own.
            let lacks_own = self.0.node_cache.is_some() && self.0.state.borrow().is_unusable;
            receives.report(&interruption.as_ref().filter(|_| lacks_own).map_or(Ok(()), Err));
            *lock(&self.0.interruption) = interruption;
            if matches!(fault, Fault::Invalid(_) | Fault::TooLarge(_)) {
                has_token.succeeded();
            }
            match fault {
                Fault::Disconnected(error) => {
                    self.use_own_registrations();
                    retry.pause(&self.0.rpc, &self.0.settings.datacenter, &error).await;
                }
                Fault::Rejected(error, datacenter_id) => {
                    retry.rejections += 1;
                    // The replica may be dropped, and the open streams would continue it.
                    retry.silent = None;
                    retry.dials = Default::default();
                    // Another datacenter may reject the token, and still answer forwarded queries.
                    if self.0.node_cache.is_some() {
                        has_token.failed(self.0.token.cause(&error));
                    }
                    match retry.rejections {
                        ..REJECTIONS_MAX => sleep(RETRY.first).await,
                        rejections => {
                            self.reject(&token, &error, datacenter_id, rejections - REJECTIONS_MAX).await
                        }
                    }
                    if self.0.token.get() != token {
                        retry.rejections = 0;
                    }
                }
                Fault::Invalid(error) if !retry.needs_complete_copy => {
                    tracing::warn!(
                        datacenter,
                        error,
                        "cannot use changes of the catalog: requesting a complete copy"
                    );
                    retry.needs_complete_copy = true;
                }
                Fault::Invalid(error) => {
                    tracing::error!(
                        datacenter,
                        error,
                        "cannot use the replica of the catalog from a server: DNS queries are forwarded"
                    );
                    applies.failed(format!("datacenter {datacenter}: {error}"));
                    self.set_unusable(UNUSABLE_PAUSE).await;
                }
                Fault::TooLarge(bytes) => {
                    let setting = if self.0.node_cache.is_some() { "bytes_max" } else { "others_bytes_max" };
                    let bytes_max = self.bytes_max();
                    fits.failed(format!(
                        "datacenter {datacenter} needs at least {bytes} bytes, and lictor.replica.{setting} is {bytes_max}"
                    ));
                    if retry.too_large == 0 {
                        tracing::warn!(
                            datacenter,
                            bytes,
                            bytes_max,
                            "the catalog is larger than lictor.replica.{setting}: this agent forwards DNS queries to servers"
                        );
                    }
                    // The last replica answers if no server responds. A stored one may be from a higher limit.
                    if self.data().memory() > bytes_max {
                        self.data().retention = Retention::default();
                        self.drop_received(None);
                    }
                    let has_replica = position(&self.data().received).is_some();
                    let pause = TOO_LARGE_RETRY.pause(if has_replica { 0 } else { retry.too_large });
                    retry.too_large = retry.too_large.saturating_add(1);
                    self.set_unusable(pause).await;
                }
            }
        }
    }

    /// Drops the replica, because the servers do not accept the token any more, and waits until it can be tried again.
    /// `datacenter_id` is that of the servers. `retries` counts how often this was done before.
    async fn reject(&self, token: &Secret, error: &CallError, datacenter_id: Option<Uuid>, retries: u32) {
        if retries == 0 {
            let datacenter = &*self.0.settings.datacenter;
            match self.0.node_cache {
                Some(_) => self.0.token.warn_of_rejection(error),
                None => {
                    tracing::info!(datacenter, %error, "the servers reject the request for a replica of another datacenter with the token for DNS of this agent: queries for that datacenter are forwarded")
                }
            }
            self.drop_received(datacenter_id);
            self.remove_file().await;
        }
        let pause = if self.data().retention.expiry().is_some() { RESTORE_PAUSE } else { REJECTED_PAUSE };
        let pause = pause.max(self.0.rpc.retry_pause(retries));
        drop(timeout(pause, self.0.token.changed(token)).await);
    }

    async fn set_unusable(&self, pause: Duration) {
        self.0.state.send_modify(|state| state.is_unusable = true);
        sleep(pause.mul_f64(0.75 + fastrand::f64() / 2.0)).await;
    }
}
