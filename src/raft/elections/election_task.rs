//! Runs elections: sends the messages that [`Election`](super::election::Election) asks for, and publishes which server
//! leads.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures_util::stream::{FuturesUnordered, StreamExt};
use openraft::{LogId, ServerState, Vote};
use tokio::{
    sync::watch,
    time::{Instant, sleep, sleep_until, timeout},
};
use tokio_util::sync::CancellationToken;

use super::{
    election::{Action, PreVote, Status, Voters},
    progress::{Observation, Obstacle, SLOW_SYNC},
    resignation::yield_to,
    slow_election::SlowElection,
    trial,
};
use crate::{
    Leadership, Peer, ServerId, Types,
    counters::Counters,
    freshness::Freshness,
    messaging::{
        messages::{Receiver, Request, Response, padding},
        network::Network,
        voter_calls::Electorate,
    },
    peer::VersionedPeer,
    storage::{disk_space::FreeSpace, log::Log},
};
use lictor_io::{health_timers::LEADER_TRIAL_WAIT, net::has_free_descriptor};
use lictor_rpc::{Lane, LaneError, Pending};

type ServerMetrics = openraft::metrics::RaftServerMetrics<ServerId, VersionedPeer>;

/// Sends heartbeats and takes part in elections.
#[derive(Clone)]
pub struct ElectionTask {
    pub network: Network,
    pub consensus: openraft::Raft<Types>,
    pub log: Log,
    pub space: FreeSpace,
    pub leadership: watch::Sender<Leadership>,
    pub freshness: Freshness,
    pub counters: Arc<Counters>,
}

impl ElectionTask {
    /// Runs until `shutdown` is cancelled. Then this server does not lead any more.
    pub async fn run(self, shutdown: CancellationToken) {
        let mut metrics = self.consensus.server_metrics();
        let mut has_changed = true;
        // One task runs all calls, because each heartbeat in a task of its own would wake another thread.
        let mut calls: FuturesUnordered<Pending<()>> = FuturesUnordered::new();
        loop {
            let now = Instant::now();
            if std::mem::take(&mut has_changed) {
                let status = status(&metrics.borrow_and_update());
                let term = status.leads_in;
                let begins_to_lead = self.network.election().update(status, now);
                if let Some(term) = term.filter(|_| begins_to_lead) {
                    calls.push(Box::pin(self.clone().wait_for_first_entry(term)));
                }
            }
            let (actions, due) = {
                let mut election = self.network.election();
                (election.next(now), election.due(now))
            };
            for action in actions {
                let peers = peers(&metrics.borrow());
                calls.push(Box::pin(self.clone().run_action(action, peers)));
            }
            self.publish(&metrics.borrow(), now);
            // Without a due time, only one of the other events can change anything.
            let due = due.unwrap_or(now + IDLE_WAIT);
            tokio::select! {
                () = shutdown.cancelled() => break,
                () = sleep_until(due) => {}
                () = self.network.wait_for_election_change() => {}
                Some(()) = calls.next() => {}
                changed = metrics.changed() => match changed {
                    Ok(()) => has_changed = true,
                    Err(_) => break,
                },
            }
        }
        self.leadership.send_replace(Leadership::None);
    }

    fn publish(&self, metrics: &ServerMetrics, now: Instant) {
        let election = self.network.election();
        let leadership = match (election.leads_in(), election.leader(now)) {
            (Some(term), _) => Leadership::Leads { term },
            (None, Some((leader, term))) => match metrics.membership_config.membership().get_node(&leader) {
                Some(VersionedPeer { peer, .. }) => {
                    Leadership::Follows { term, node_id: peer.node_id, address: peer.address }
                }
                None => Leadership::None,
            },
            (None, None) => Leadership::None,
        };
        drop(election);
        let former = *self.leadership.borrow();
        if former != leadership {
            // Receivers of the new leadership read the freshness.
            self.freshness.leadership_changed(former, leadership);
            self.leadership.send_replace(leadership);
        }
    }

    /// Waits until this server has applied the first entry of its term. Its catalog then contains all confirmed writes.
    async fn wait_for_first_entry(self, term: u64) {
        let mut metrics = self.consensus.data_metrics();
        let is_applied = |metrics: &openraft::metrics::RaftDataMetrics<ServerId>| {
            metrics.last_applied.is_some_and(|applied| applied.leader_id.term >= term)
        };
        if metrics.wait_for(is_applied).await.is_ok() {
            self.network.election().first_entry_applied(term);
        }
    }

    async fn run_action(self, action: Action, peers: BTreeMap<ServerId, Peer>) {
        let call = |server: ServerId, wait: Duration, request: Request| {
            let (network, peer) = (self.network.clone(), peers.get(&server).cloned());
            async move {
                let peer = peer.ok_or(LaneError::Unreachable("the server was removed".into()))?;
                let response = timeout(wait, network.send(server, &peer, Lane::Control, request)).await;
                response.unwrap_or_else(|_| Err(LaneError::Unreachable(format!("no response in {wait:?}"))))
            }
        };
        let timing = *self.network.election().timing();
        match action {
            Action::Heartbeat(server, term) => {
                let vote = Vote::new_committed(term, self.network.id());
                let applied = self.consensus.data_metrics().borrow().last_applied;
                let applied = applied.filter(|applied| applied.leader_id.term >= term);
                let committed = applied.map(Into::into);
                let applied = applied.map(|applied| applied.index);
                // Read this before the call, because later confirmations could overtake the response.
                let confirmed = self.network.confirmed_by(server, vote);
                let trial_millis = self.successor_trial(term).map(|limit| limit.as_millis() as u64);
                let heartbeat = Request::Heartbeat { vote: vote.into(), applied, committed, trial_millis };
                match call(server, timing.lost, heartbeat).await {
                    Ok(Response::Done(receiver)) => {
                        let lease = Duration::from_millis(receiver.lease_millis);
                        self.network.answered(server, Some(lease));
                        self.judge_progress(term, &receiver);
                        let last = receiver.last.map(LogId::from);
                        if let Some(confirmed) = confirmed.filter(|confirmed| last < Some(*confirmed)) {
                            let report = Request::LogIsIncomplete { confirmed: confirmed.into() };
                            drop(call(server, timing.lost, report).await);
                        }
                    }
                    Ok(Response::HigherVote(higher)) => {
                        let is_new = self.network.election().replaced(term);
                        self.network.answered(server, None);
                        if is_new {
                            self.network.election_changed();
                            // If this fails, Raft has stopped.
                            drop(yield_to(&self.consensus, self.network.id(), higher.into()).await);
                        }
                    }
                    // The server is writing to its disk. Callers that wait for a lease would only ask it again at once.
                    Ok(_) => self.network.election().answered(server, None),
                    Err(_) => self.network.election().not_answered(server),
                }
                self.record_contact(server);
            }
            Action::Ping(server) => {
                let mut response = call(server, timing.lost, Request::Ping).await;
                // Only a refused connection shows that the process has ended. The system may close its connections a
                // moment earlier than its port.
                for millis in [0, 5, 20] {
                    if !matches!(response, Err(LaneError::Broken(_))) {
                        break;
                    }
                    sleep(Duration::from_millis(millis)).await;
                    response = call(server, timing.lost, Request::Ping).await;
                }
                match response {
                    Ok(_) => self.network.answered(server, None),
                    Err(error) => {
                        let mut election = self.network.election();
                        election.not_answered(server);
                        if error == LaneError::Refused {
                            election.server_refused(server, Instant::now());
                        }
                    }
                }
                self.record_contact(server);
            }
            Action::AskForVote { is_strict: true, .. } if !has_free_descriptor() => {}
            Action::AskForVote { server, is_strict } => {
                let last = self.log.last().map(Into::into);
                let padding = padding(if is_strict { PRE_VOTE_BYTES } else { 0 });
                let response = call(server, timing.pre_vote_wait(), Request::PreVote { last, padding }).await;
                if let Ok(Response::PreVoteGranted { lease_left_millis, is_disk_slow }) = response {
                    if is_disk_slow {
                        self.network.election().supporter_is_slow();
                    }
                    let answer = PreVote::Granted { lease_left: Duration::from_millis(lease_left_millis) };
                    self.network.election().pre_vote_answered(server, answer, Instant::now());
                }
            }
            Action::TestDisk => {
                let start = Instant::now();
                let took = self.log.test_write().await.map_or(Duration::MAX, |()| start.elapsed());
                self.network.election().disk_tested(took, Instant::now());
            }
            // If this fails, Raft has stopped.
            Action::Elect { is_slow: false } => drop(self.consensus.trigger().elect().await),
            Action::Elect { is_slow: true } => {
                let ElectionTask { network, consensus, log, .. } = &self;
                Box::pin(SlowElection { network, consensus, log, electorate: &self.electorate() }.run())
                    .await;
            }
            Action::CheckProgress(term) => self.check_progress(term).await,
            Action::Trial(limit) => {
                let has_passed = self.trial(limit).await.is_ok();
                self.network.election().standby.trial_ended(has_passed, Instant::now());
            }
        }
    }

    /// Records the contact with a voter when a heartbeat or ping has ended. At another time, the value would include the
    /// pause between heartbeats, which is as long as the usual threshold of alerts.
    fn record_contact(&self, server: ServerId) {
        if let Some(time) = self.network.election().time_since_answer(server, Instant::now()) {
            self.counters.last_contact.record_time(time);
        }
    }

    /// Looks for signs that this leader cannot commit, and runs a trial if there are any.
    async fn check_progress(&self, term: u64) {
        let start = Instant::now();
        let applied = self.consensus.data_metrics().borrow().last_applied.map(|applied| applied.index);
        let seen = Observation {
            last: self.log.last().map(|last| last.index),
            applied,
            is_next_committed: self.has_majority_after(applied, term),
            writing_for: self.log.activity().writing_for(),
            is_disk_slow: self.log.activity().is_slower_than(SLOW_SYNC),
            lacks_descriptors: !has_free_descriptor(),
        };
        let needs_trial =
            self.network.election().progress(term).is_some_and(|progress| progress.needs_trial(seen, start));
        let result = if needs_trial { self.trial(LEADER_TRIAL_WAIT).await } else { Ok(()) };
        if let Some(progress) = self.network.election().progress(term) {
            let now = Instant::now();
            progress.check_ended(result, start, now);
            self.freshness.set_stuck(progress.is_stuck(now), now);
        }
    }

    /// Returns whether a majority has confirmed an entry after this log index.
    fn has_majority_after(&self, index: Option<u64>, term: u64) -> bool {
        let own = self.network.id();
        let Electorate { voters, peers } = self.electorate();
        let confirmed = |server| self.network.confirmed_by(server, Vote::new_committed(term, own));
        let has_entry =
            |server: &ServerId| *server == own || confirmed(*server).map(|last| last.index) > index;
        voters.is_majority(&Vec::from_iter(peers.into_keys().filter(has_entry)))
    }

    async fn trial(&self, limit: Duration) -> Result<(), Obstacle> {
        Box::pin(trial::run(&self.network, &self.log, &self.space, &self.electorate(), limit)).await
    }

    /// Returns the time limit of the trial for which a heartbeat of this term asks, if this leader should be replaced.
    fn successor_trial(&self, term: u64) -> Option<Duration> {
        let disk_hangs = self.log.activity().hangs();
        self.network.election().progress(term)?.successor_trial(disk_hangs, Instant::now())
    }

    /// Handles what the response to a heartbeat says about the progress of this leader.
    fn judge_progress(&self, term: u64, receiver: &Receiver) {
        let mut election = self.network.election();
        if receiver.doubts_leader
            && let Some(progress) = election.progress(term)
        {
            progress.doubted();
        }
        if receiver.has_passed_trial
            && let Some(reason) = election.step_aside(term, Instant::now())
        {
            drop(election);
            tracing::warn!(%reason, "this server cannot commit, so it lets the others elect another leader");
        }
    }

    fn electorate(&self) -> Electorate {
        let metrics = self.consensus.server_metrics();
        let metrics = metrics.borrow();
        Electorate { voters: status(&metrics).voters, peers: peers(&metrics) }
    }
}

/// Size of the padding of a strict pre-vote. It fills an Ethernet frame.
const PRE_VOTE_BYTES: usize = 1_500;
/// The task wakes at least this often.
const IDLE_WAIT: Duration = Duration::from_secs(3600);

fn status(metrics: &ServerMetrics) -> Status {
    let membership = metrics.membership_config.membership();
    let (vote, leads) = (metrics.vote, metrics.state == ServerState::Leader);
    Status {
        voters: Voters(membership.get_joint_config().clone()),
        learners: membership.learner_ids().collect(),
        leads_in: leads.then_some(vote.leader_id.term),
        leader: vote.committed.then_some((vote.leader_id.node_id, vote.leader_id.term)),
    }
}

fn peers(metrics: &ServerMetrics) -> BTreeMap<ServerId, Peer> {
    metrics.membership_config.membership().nodes().map(|(id, stored)| (*id, stored.peer.clone())).collect()
}
