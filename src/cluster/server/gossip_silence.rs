//! Notices that no member responds to the gossip of this server, for example because a firewall blocks its port.
//!
//! A leader without gossip still commits, but cannot detect failed hosts. So it hands over to a server whose gossip works.
//! Until then, the catalog counts as stale on all servers, and so do its replicas.

use std::{
    collections::BTreeSet,
    sync::{Arc, Mutex},
    time::Duration,
};

use futures_util::future::join_all;
use tokio::time::Instant;

use super::{Server, poll::POLL_INTERVAL, survey_task::LEADER_WAIT};
use crate::{leader::Term, problems::Code};
use lictor_catalog::fold_key;
use lictor_gossip::{PingOutcome, Pool, Presence, Status};
use lictor_io::{driver::Driver, health_timers::GOSSIP_SILENCE_MAX, mutex::lock};

/// How long this server and the leader have had no response to their gossip, as of the last check.
#[derive(Default)]
pub(super) struct GossipSilence {
    own: Mutex<Duration>,
    /// It keeps its value during an election.
    of_leader: Mutex<Duration>,
}

/// Silence after which a server pings other members. Failed probes prove little, because their targets may be dead.
const PING_AFTER: Duration = Duration::from_secs(3);
/// Maximum number of members besides the voters that are pinged.
const PINGED_MEMBERS_MAX: usize = 8;

impl GossipSilence {
    pub fn own(&self) -> Duration {
        *lock(&self.own)
    }
}

impl Server {
    /// Returns whether the catalog may lack failures of hosts, because the leader has no gossip.
    pub(super) fn has_leader_without_gossip(&self) -> bool {
        *lock(&self.gossip_silence.of_leader) >= GOSSIP_SILENCE_MAX
    }

    pub(super) async fn watch_gossip(self: Arc<Self>) {
        let Some(pool) = self.duties.voters.pool.clone() else { return };
        let driver = Driver::new(&self.supervisor, "watching the gossip").every(POLL_INTERVAL);
        let job = self.supervisor.job(Code::LeaderWithoutGossip);
        let mut acks = 0;
        let mut heard_at = Instant::now();
        let mut led_at = Instant::now();
        let check = async move || {
            if self.raft.leader().is_some() {
                led_at = Instant::now();
            }
            let before = std::mem::replace(&mut acks, pool.counters().acks.get());
            // Silence does not count without a leader, because the other voters may really be dead.
            let is_outage = led_at.elapsed() >= LEADER_WAIT;
            let is_silent = acks == before
                && !is_outage
                && (heard_at.elapsed() < PING_AFTER || self.reaches_nobody(&pool).await);
            if !is_silent {
                heard_at = Instant::now();
            }
            *lock(&self.gossip_silence.own) = heard_at.elapsed();
            self.follow_silence_of_leader();
            match Term::current(&self.raft).filter(|_| self.has_leader_without_gossip()) {
                Some(term) => {
                    job.failed(format!("no member responds on port {}", pool.local().port()));
                    job.escalate();
                    self.duties.member_sync.hand_over(&term);
                }
                None => job.succeeded(),
            }
        };
        driver.run(check).await
    }

    /// Pings the other voters and some living members. Returns true if at least one was pinged and none has responded.
    /// For the only voter, a refusal counts as a response: stale answers would leave out the programs of crashed agents.
    async fn reaches_nobody(&self, pool: &Pool) -> bool {
        let members = self.members.borrow().clone();
        let voters =
            self.raft.servers().into_iter().filter(|server| server.votes && server.id != self.raft.id());
        let mut pinged = BTreeSet::from_iter(voters.map(|voter| fold_key(&voter.peer.name)));
        let is_only_voter = pinged.is_empty();
        let own = fold_key(&self.identity.node_name);
        let running = members.iter().filter(|(key, member)| {
            **key != own
                && member.status == Status::Alive
                && Presence::of(&member.tags) != Some(Presence::Restarting)
        });
        pinged.extend(fastrand::choose_multiple(running.map(|(key, _)| key.clone()), PINGED_MEMBERS_MAX));
        let outcomes = join_all(pinged.into_iter().map(|member| pool.ping(member))).await;
        let is_reached =
            |outcome: &PingOutcome| outcome.responds() || is_only_voter && *outcome == PingOutcome::Refused;
        !outcomes.is_empty() && !outcomes.iter().any(is_reached)
    }

    fn follow_silence_of_leader(&self) {
        let described = self.router.leader().and_then(|leader| self.duties.voters.poll.last(leader));
        let of_leader = match self.raft.is_leader() {
            true => Some(self.gossip_silence.own()),
            false => described.map(|leader| Duration::from_millis(leader.gossip_silence_millis)),
        };
        if let Some(silence) = of_leader {
            *lock(&self.gossip_silence.of_leader) = silence;
            self.feed.set_age_min(if silence >= GOSSIP_SILENCE_MAX { silence } else { Duration::ZERO });
        }
    }
}
