//! Asks the other servers for their reports, and acts on the [`Survey`]. The leader does so to compare the clocks. Other
//! servers do so only while they have no leader, or many proxies.

use std::{sync::Arc, time::Duration};

use futures_util::future::join_all;
use tokio::time::{Instant, sleep, timeout};

use super::quorum::Voters;
use super::{
    Server,
    survey::{PROXIES_KEPT, Survey, Surveyed},
};
use crate::leader::Term;
use crate::{
    leader::unix_secs,
    server_member::{has_grpc_port, server_members},
};
use lictor_catalog::{Text, fold_key};
use lictor_io::{clock, mutex::lock};
use lictor_rpc::Report;

/// Pause between two surveys.
const INTERVAL: Duration = Duration::from_secs(2);
/// Time limit for a report. A server that takes longer counts as silent.
const REPORT_WAIT: Duration = Duration::from_secs(2);
/// Time without a leader from which a server may be cut off. An election is much shorter.
const LEADER_WAIT: Duration = Duration::from_secs(4);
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
        lock(&self.wrong_clocks).iter().map(problem).collect()
    }

    pub(super) async fn compare_with_others(self: Arc<Self>) {
        let (streams, mut led_at) = (self.proxy_streams(), Instant::now());
        loop {
            sleep(INTERVAL).await;
            if self.raft.leader().is_some() {
                led_at = Instant::now();
            }
            let is_lost = led_at.elapsed() >= LEADER_WAIT;
            let is_needed = is_lost || self.raft.is_leader() || streams.count() > PROXIES_KEPT;
            let start = Instant::now();
            let start_secs = clock::utc().timestamp();
            let survey = if is_needed { self.survey().await } else { Survey(Vec::new()) };
            if survey.agrees_on(start_secs) {
                self.duties.date.set(start_secs, start);
            }
            *lock(&self.wrong_clocks) =
                if self.raft.is_leader() { survey.wrong_clocks() } else { Vec::new() };
            *lock(&self.external_checks.differing) =
                survey.other_external_checks(self.external_checks.digest());
            let has_leader = self.raft.leader().is_some();
            streams.departures().set_cut_off(is_lost && !has_leader && survey.may_have_leader());
            if has_leader {
                streams.ask_to_move(survey.excess(streams.count()).min(MOVES_MAX), Instant::now());
            }
        }
    }

    /// Returns whether this server leads, and the clocks of a majority agree with a current reading of its own.
    pub fn confirms_date(&self, unix_secs: i64) -> bool {
        Term::current(&self.raft)
            .is_some_and(|term| term.with_date(self.duties.date.clone()).confirms(unix_secs))
    }

    /// Asks the voters whether they are alive. Gossip would notice a failure only after some seconds.
    pub async fn voters(&self) -> Voters {
        let Survey(servers) = self.survey().await;
        let members = self.members.borrow().clone();
        // That version sends no report.
        let is_old = |name: &Text| {
            let member = members.get(&fold_key(name));
            member
                .is_some_and(|member| member.status.is_present() && member.tag_or_empty("lictor") == "0.1.0")
        };
        let voters = servers.iter().filter(|server| server.votes);
        Voters(
            voters
                .map(|server| (server.name.clone(), server.report.is_some() || is_old(&server.name)))
                .collect(),
        )
    }

    pub(super) async fn survey(&self) -> Survey {
        let members = server_members(&self.members.borrow(), &self.identity.datacenter);
        let (own, start) = (self.report(), Instant::now());
        let ask = |lictor_raft::Server { id, peer, votes }| {
            let address = members.get(&peer.node_id).map_or(peer.address, |member| member.address);
            async move {
                if id == self.raft.id() {
                    return Surveyed { name: peer.name, votes, report: Some(own) };
                }
                let report = timeout(REPORT_WAIT, self.rpc.report(address)).await.ok().and_then(Result::ok);
                // This process may have been suspended since the start.
                let earlier = |secs: i64| secs.saturating_sub_unsigned(start.elapsed().as_secs());
                let report = report.map(|it| Report { unix_secs: it.unix_secs.map(earlier), ..it });
                Surveyed { name: peer.name, votes, report }
            }
        };
        Survey(join_all(self.raft.servers().into_iter().map(ask).collect::<Vec<_>>()).await)
    }
}
