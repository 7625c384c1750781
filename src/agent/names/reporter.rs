//! Collects the lookups and the removed instances of this agent, and reports them to a server.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use arc_swap::ArcSwap;

use super::{
    asked::Asked,
    server::ServerNames,
    sharing::pages,
    times::{ROUND, Secs, Stopwatch},
};
use lictor_catalog::Text;
use lictor_cluster::Cluster;
use lictor_dns::{Counters, ServiceNames, Settings};
use lictor_io::{
    clock,
    driver::{Driver, Run},
    pace::SLOW,
};
use lictor_local::Registrations;
use lictor_rpc::{CallError, HostNames, NameReport, TimerRemoval};

/// Longest time between two reports of a host whose clients look names up. It grows from 10 s at 400 members to this.
const INTERVAL_MAX: Duration = Duration::from_secs(120);
/// The interval grows with the datacenter, so that its servers get about this many reports in a second.
const REPORTS_PER_SEC: usize = 40;
/// Time for which the servers remember a removed instance from a file, beyond two intervals of its agent.
const LEASE_SECS: Secs = 60;

pub struct Reporter {
    pub cluster: Arc<Cluster>,
    pub registrations: Arc<Registrations>,
    pub counters: Arc<Counters>,
    pub settings: Arc<ArcSwap<Settings>>,
    /// `None` on a client agent.
    pub server: Option<Arc<ServerNames>>,
}

#[derive(Default)]
struct State {
    asked: Asked,
    /// The services with removed instances in the last round.
    removed: Vec<Text>,
    /// The services with removed instances that a server may know.
    reported: Vec<Text>,
    due: Secs,
}

impl Reporter {
    /// Never returns. A light host of the benchmark has longer rounds with its own timer, because thousands share a process.
    pub async fn run(self, is_light: bool) {
        let driver = Driver::new(self.cluster.supervisor(), "reporting the names in use");
        let stopwatch = Stopwatch::start();
        let mut state = State::default();
        let work = async move || {
            self.round(&mut state, stopwatch.now()).await;
            if is_light { Run::Again(SLOW) } else { Run::Done }
        };
        let driver = if is_light { driver } else { driver.every(ROUND) };
        driver.run(work).await
    }

    async fn round(&self, state: &mut State, now: Secs) {
        // Collect the news.
        let lookups = self.counters.lookups().next_round(state.asked.ids());
        let names = ServiceNames::new(&self.settings.load(), self.cluster.published().load_full());
        state.asked.add_round(lookups, |wire| names.parse(wire), now);
        let interval = Duration::from_secs((self.cluster.member_count() / REPORTS_PER_SEC) as u64);
        let interval = interval.clamp(SLOW, INTERVAL_MAX).as_secs() as Secs;
        let mut removals = self.removals(interval);

        // Report an outage early. All hosts may notice it together, so each waits for a random time.
        if std::mem::take(&mut state.asked.is_urgent) || !removals.keys().eq(&state.removed) {
            state.due = state.due.min(now + fastrand::i64(0..interval / 10));
            state.removed = removals.keys().cloned().collect();
        }
        if now < state.due {
            return;
        }
        state.due = now + fastrand::i64(interval * 3 / 4..=interval);
        if self.server.is_none() && !self.has_server() {
            return;
        }

        // Withdraw the removals that have ended, and send the report.
        for service in &state.reported {
            removals.entry(service.clone()).or_insert_with(|| self.withdrawal(service));
        }
        let uses = state.asked.unreported(&self.cluster.identity().node_name, now);
        match self.send(NameReport { uses, removals: removals.into_values().collect() }).await {
            Ok(()) => {
                state.asked.mark_reported();
                state.reported.clone_from(&state.removed);
            }
            Err(error) => tracing::debug!(%error, "failed to report the names in use to a server"),
        }
    }

    /// Returns whether this client agent is connected to a server. It must not dial them during an outage.
    fn has_server(&self) -> bool {
        let until = self.cluster.client().and_then(|client| client.connected_until());
        until.is_some_and(|until| until.into_std() > clock::now())
    }

    /// Returns one removal for each service.
    fn removals(&self, interval: Secs) -> BTreeMap<Text, TimerRemoval> {
        let mut removals = BTreeMap::new();
        for expired in self.registrations.expired() {
            let left =
                expired.until.map(|until| until.saturating_duration_since(clock::now()).as_secs() as u32);
            let removal =
                removals.entry(expired.service).or_insert_with_key(|service| self.withdrawal(service));
            removal.is_from_file |= left.is_none();
            removal.valid_secs = removal.valid_secs.max(left.unwrap_or((2 * interval + LEASE_SECS) as u32));
        }
        removals
    }

    fn withdrawal(&self, service: &Text) -> TimerRemoval {
        let node = self.cluster.identity().node_name.clone();
        TimerRemoval { service: service.clone(), node, is_from_file: false, valid_secs: 0 }
    }

    async fn send(&self, report: NameReport) -> Result<(), CallError> {
        for report in pages(report) {
            match &self.server {
                Some(server) => server.store(report),
                None => {
                    let node = self.cluster.identity().node_name.clone();
                    let token = self.cluster.tokens().own();
                    self.cluster.rpc().report_names(HostNames { node, token, report }).await?;
                }
            }
        }
        Ok(())
    }
}
