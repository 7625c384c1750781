//! Acts on the [`Survey`] of the other servers. The leader has their responses from its management of the voters. A follower asks
//! its leader. A server asks all others only while it has no leader, or many proxies to share.

use std::{net::SocketAddr, sync::Arc, time::Duration};

use futures_util::future::join_all;
use tokio::time::{Instant, timeout};

use super::{
    Server,
    poll::POLL_INTERVAL,
    quorum::Voter,
    reports::Reporter,
    survey::{PROXIES_KEPT, Survey, Surveyed},
};
use crate::{
    leader::{Term, VotersTask, unix_secs},
    servers::member::{has_grpc_port, server_members},
};
use lictor_catalog::{Text, fold_key};
use lictor_io::{clock, driver::Driver, mutex::lock};
use lictor_rpc::Report;

/// Time limit for a report. A server that takes longer counts as silent.
const REPORT_WAIT: Duration = Duration::from_secs(2);
/// Time without a leader from which a server may be cut off. An election is much shorter.
pub(super) const LEADER_WAIT: Duration = Duration::from_secs(4);
/// Maximum number of proxies that are asked to move after one survey. Each needs a new leaf at its next server.
const MOVES_MAX: usize = 20;

impl Server {
    /// Returns what other servers compare with their own state.
    pub fn report(&self) -> Report {
        let own = self.members.borrow().get(&fold_key(&self.identity.node_name)).cloned();
        Report {
            unix_secs: Some(unix_secs()),
            has_leader: self.raft.leader().is_some(),
            proxies: own.filter(|member| has_grpc_port(member)).map(|_| self.proxy_streams().count()),
            external_checks: Some(self.external_checks.digest()),
        }
    }

    /// Returns the servers whose clock differs from the others, each with the text of its problem. It is empty unless
    /// this server leads.
    pub fn clock_problems(&self) -> Vec<(Text, String)> {
        let problem = |(name, secs): &(Text, i64)| {
            let amount = match secs.unsigned_abs().saturating_add(30) / 60 {
                minutes @ ..120 => format!("{minutes} min"),
                minutes => format!("{} h", (minutes + 30) / 60),
            };
            let direction = if *secs > 0 { "ahead of" } else { "behind" };
            let text = format!(
                "the clock of this server is {amount} {direction} those of the other servers, so certificates and tokens begin and end at wrong times; synchronize the clocks, for example with NTP"
            );
            (name.clone(), text)
        };
        self.survey().wrong_clocks().iter().filter(|_| self.raft.is_leader()).map(problem).collect()
    }

    pub(super) async fn compare_with_others(self: Arc<Self>) {
        let driver = Driver::new(&self.supervisor, "comparing the servers").every(POLL_INTERVAL);
        let mut led_at = Instant::now();
        let mut logged = None;
        let compare = async move || {
            if self.raft.leader().is_some() {
                led_at = Instant::now();
            }
            self.warn_of_unwanted_vote(&mut logged);
            self.compare(led_at.elapsed() >= LEADER_WAIT).await;
        };
        driver.run(compare).await
    }

    async fn compare(&self, is_lost: bool) {
        let streams = self.proxy_streams();
        let survey = if is_lost || streams.count() > PROXIES_KEPT {
            self.poll_all().await
        } else if self.raft.is_leader() {
            self.survey()
        } else {
            join_all(self.router.leader().map(|leader| self.poll(leader))).await;
            Survey(Vec::new())
        };
        let now_secs = clock::utc().timestamp();
        if survey.agrees_on(now_secs) {
            self.duties.date.set(now_secs, Instant::now());
        }
        *lock(&self.external_checks.differing) = survey.other_external_checks(self.external_checks.digest());
        let has_leader = self.raft.leader().is_some();
        streams.departures().set_cut_off(is_lost && !has_leader && survey.may_have_leader());
        if has_leader {
            streams.ask_to_move(survey.excess(streams.count()).min(MOVES_MAX), Instant::now());
        }
    }

    /// Returns whether this server leads, and the clocks of a majority agree with a current reading of its own.
    pub fn confirms_date(&self, unix_secs: i64) -> bool {
        Term::current(&self.raft)
            .is_some_and(|term| term.with_date(self.duties.date.clone()).confirms(unix_secs))
    }

    /// Asks the voters whether they are alive. `going` is the name of the server that would go.
    pub async fn voters(&self, going: &str) -> Vec<Voter> {
        let voters = self.poll_all().await.0.into_iter().filter(|server| server.votes);
        let voter = |server: Surveyed| Voter {
            is_going: server.name.eq_ignore_ascii_case(going),
            responds: server.report.is_some(),
        };
        voters.map(voter).collect()
    }

    /// Asks all other servers now.
    pub(super) async fn poll_all(&self) -> Survey {
        let others = self.current_peers().into_iter().filter(|server| server.id != self.raft.id());
        join_all(Vec::from_iter(others.map(|server| self.poll(server.peer.address)))).await;
        self.survey()
    }

    async fn poll(&self, server: SocketAddr) {
        let VotersTask { poll, reports, .. } = &self.duties.voters;
        match timeout(REPORT_WAIT, poll.ask(&self.rpc, server)).await {
            Ok(Ok(leader)) if self.router.leader() == Some(server) => {
                lock(reports).put(Reporter::Server(leader.node_id), leader.problems, crate::now());
            }
            Ok(Ok(_)) => {}
            Ok(Err(_)) | Err(_) => poll.forget(server),
        }
    }

    /// Returns the last responses of the servers.
    fn survey(&self) -> Survey {
        let own_id = self.raft.datacenter_id();
        let surveyed = |lictor_raft::Server { id, peer, votes }| {
            let last = self.duties.voters.poll.last(peer.address);
            let last = last.filter(|last| last.datacenter_id.zip(own_id).is_none_or(|(id, own)| id == own));
            let report = last.map(|last| last.report);
            Surveyed {
                name: peer.name,
                votes,
                report: if id == self.raft.id() { Some(self.report()) } else { report },
            }
        };
        Survey(self.current_peers().into_iter().map(surveyed).collect())
    }

    /// Returns the Raft configuration, with the addresses that gossip knows.
    pub fn current_peers(&self) -> Vec<lictor_raft::Server> {
        let members = server_members(&self.server_view.get(), &self.identity.datacenter);
        let mut servers = self.raft.servers();
        for lictor_raft::Server { peer, .. } in &mut servers {
            peer.address = members.get(&peer.node_id).map_or(peer.address, |member| member.address);
        }
        servers
    }
}
