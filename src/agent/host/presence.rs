//! How a permanent host announces a restart and a shutdown. It stays in the catalog during both.
//!
//! | Event | Its instances | Its sessions |
//! |---|---|---|
//! | the agent restarts | stay | stay |
//! | the host begins to shut down | leave DNS | stay |
//! | the agent stops during that shutdown | stay out | end |

use std::{sync::Arc, time::Duration};

use tokio::time::{Instant, sleep, sleep_until, timeout};
use tokio_util::sync::CancellationToken;

use crate::{gossip::health_reports::is_cut_off, shared::Shared};
use lictor_catalog::fold;
use lictor_gossip::{Member, Presence};
use lictor_io::clock::next_round;
use lictor_local::{Cause, SPREAD_TIME};

/// How far a host is on its way down.
#[derive(Default)]
pub struct Departure {
    /// Whether the configuration is that of a permanent host.
    pub is_configured: bool,
    /// Cancelled once the agent has announced a restart.
    pub restarts: CancellationToken,
    /// Cancelled once the catalog has the shutdown of this host.
    pub is_withdrawn: CancellationToken,
}

const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// Time without a leader after which a server announces that it is cut off.
const CUT_OFF_TIME: Duration = Duration::from_secs(30);
/// Time for which a client agent must lack a leader that gossip shows, before it announces that it is cut off.
const CLIENT_CUT_OFF_TIME: Duration = Duration::from_secs(40);
/// Further time for each member, because a large fleet needs longer to connect again after an outage.
const CUT_OFF_TIME_PER_MEMBER: Duration = Duration::from_millis(25);
/// Time in which gossip sends a changed tag to several members, which pass it on.
const SEND_TIME: Duration = Duration::from_millis(300);
/// Longest time by which a shutdown waits for its instances to leave DNS. The programs stop after that in any case.
const WITHDRAWAL_TIME: Duration = Duration::from_millis(4500);
/// Pause between two questions whether the catalog has the shutdown.
const ASK_PAUSE: Duration = Duration::from_millis(50);

impl Shared {
    /// Returns whether this host is expected until an operator removes it. Only the servers know whether a client agent
    /// is ephemeral.
    pub fn is_permanent(&self) -> bool {
        let is_ephemeral = self.credentials.as_ref().and_then(|credentials| credentials.is_ephemeral());
        self.departure.is_configured && (self.cluster.identity().server || is_ephemeral == Some(false))
    }

    /// Takes the instances of a permanent host out of DNS, and waits until clients no longer get them.
    pub async fn withdraw(&self, cause: Cause) {
        let deadline = Instant::now() + WITHDRAWAL_TIME;
        tracing::info!("this host shuts down, so its instances leave DNS");
        self.registrations.begin_shutdown(cause);
        let is_written = async {
            while !self.cluster.has_own_shutdown().await {
                sleep(ASK_PAUSE).await;
            }
        };
        if timeout(WITHDRAWAL_TIME, is_written).await.is_err() {
            return tracing::warn!(
                "no server has confirmed the shutdown, so other agents learn of it by gossip"
            );
        }
        self.departure.is_withdrawn.cancel();

        let ttls = self.settings.dns.load().service_ttl.clone();
        let ttl =
            self.registrations.services().iter().map(|service| ttls.for_service(&fold(&service.name))).max();
        sleep_until(
            deadline.min(Instant::now() + SPREAD_TIME + ttl.unwrap_or_default().min(WITHDRAWAL_TIME)),
        )
        .await;
    }

    /// Announces why the agent of a permanent host stops.
    pub async fn announce_stop(&self) {
        if !self.registrations.is_shutting_down() {
            tracing::info!("announcing a restart: the services and sessions of this host stay");
            self.departure.restarts.cancel();
            self.set_presence(Presence::Restarting).await;
            sleep(SEND_TIME).await;
        } else if self.departure.is_withdrawn.is_cancelled() && self.cluster.client().is_some() {
            // The leader then ends the sessions, but keeps the node. A server would lose its vote by leaving.
            self.membership.leave().await;
        }
    }

    async fn set_presence(&self, presence: Presence) {
        let _is_set =
            self.membership.pool.set_tag(Presence::TAG.into(), Some(presence.as_str().into())).await;
    }
}

/// Announces whether this agent is cut off from the servers, until it restarts.
pub async fn announce(shared: Arc<Shared>) {
    let mut cut_off_since = Instant::now();
    let mut announced = None;
    let mut has_cut_off_tag = false;
    let follow = async {
        loop {
            let cluster = &shared.cluster;
            let is_server = cluster.identity().server;
            let is_cut_off = is_cut_off(cluster, &shared.registrations);
            // An outage of the servers must change no record of a client agent, because every member verifies each change.
            let is_outage = || !is_server && !cluster.has_leader_in_gossip();
            if !is_cut_off || is_outage() {
                cut_off_since = Instant::now();
            }
            let wait = match is_server {
                true => CUT_OFF_TIME,
                false => CLIENT_CUT_OFF_TIME + CUT_OFF_TIME_PER_MEMBER * cluster.member_count() as u32,
            };
            let stays_cut_off = is_cut_off && (has_cut_off_tag || announced == Some(Presence::CutOff));
            let presence = if stays_cut_off || cut_off_since.elapsed() >= wait {
                Presence::CutOff
            } else {
                Presence::Running
            };
            if shared.is_permanent() && announced.replace(presence) != Some(presence) {
                shared.set_presence(presence).await;
            }
            // If a health report leaves no space for the tag, the next round tries again.
            let needs_tag = presence == Presence::CutOff && !shared.is_permanent();
            let set_tag =
                || shared.membership.pool.set_tag(Member::CUT_OFF_TAG.into(), needs_tag.then(|| "1".into()));
            if needs_tag != has_cut_off_tag && set_tag().await == Ok(Ok(())) {
                has_cut_off_tag = needs_tag;
            }
            next_round(CHECK_INTERVAL).await;
        }
    };
    shared.departure.restarts.run_until_cancelled(follow).await;
}
