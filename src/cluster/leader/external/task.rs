//! Runs the probes that the [`Schedule`] starts, lets other servers repeat those that fail, and writes the results.

use std::{
    collections::BTreeSet,
    net::SocketAddr,
    sync::{Arc, Mutex},
    time::Duration,
};

use futures_util::{FutureExt, future::join_all};
use tokio::{
    sync::{RwLock, RwLockReadGuard, Semaphore, watch},
    task::JoinSet,
    time::{sleep, timeout},
};

use super::{
    prober::{ExternalHost, Prober, Surroundings},
    removals::{Removals, cause_of_removal},
    repetition::{has_definitions, keep_results},
    schedule::{Faults, Probe, Schedule},
    selection::{ESM_LOCK, is_left_to_esm},
    watched::{Finding, Second},
};
use crate::{leader::term::Term, time::clock::now};
use lictor_catalog::{Check, Command, Subscribe, Table, Text, Topic, Watcher, fold, wait_until};
use lictor_check::{ExternalSettings, ProbeResult, is_sensitive};
use lictor_gossip::Members;
use lictor_io::{
    mutex::lock,
    pace::{RAPID, poll},
    task::SpawnBoxed,
};
use lictor_raft::{ProposeError, Raft};
use lictor_rpc::{self as rpc, ProbeRequest, ProbeResponse};

/// The part that a server has in the checks of hosts without an agent.
pub struct ExternalChecks {
    raft: Raft,
    rpc: rpc::Client,
    prober: Prober,
    /// Limits the requests to other servers.
    second_probes: Semaphore,
    /// Registrations share it, and results are written alone. Otherwise a registration could restore the status before a result.
    turn: RwLock<()>,
    faults: Mutex<Faults>,
    /// The block in the file of this server.
    configured: Mutex<ExternalSettings>,
    /// The voters whose block differs from it.
    pub(crate) differing: Mutex<Vec<Text>>,
    pub(super) removals: Mutex<Removals>,
}

/// Pause between two rounds, in which results are written and probes start.
const TICK: Duration = Duration::from_millis(50);
/// Maximum number of probes for hosts without an agent that start in a second. Further ones wait.
const PROBES_PER_SEC: usize = 4000;
/// Maximum number of probes that other servers repeat at the same time. Further ones wait.
const SECOND_PROBES_MAX: usize = 4096;
/// Time that another server gets for its response, besides the timeout of the check.
const RESPONSE_WAIT: Duration = Duration::from_secs(3);
/// Maximum number of results that are written at the same time.
const WRITES_MAX: usize = 256;
/// Longest time that a registration waits for the write of results. After it, the registration is rejected.
const TURN_WAIT: Duration = Duration::from_secs(10);

impl ExternalChecks {
    pub(crate) fn new(
        raft: Raft,
        rpc: rpc::Client,
        datacenter: Text,
        members: watch::Receiver<Members>,
    ) -> ExternalChecks {
        ExternalChecks {
            raft,
            rpc,
            prober: Prober::new(datacenter, members),
            second_probes: Semaphore::new(SECOND_PROBES_MAX),
            turn: RwLock::default(),
            faults: Mutex::default(),
            configured: Mutex::default(),
            differing: Mutex::default(),
            removals: Mutex::default(),
        }
    }

    /// Describes the agent of this server. Call this before [`ExternalChecks::configure`].
    pub fn set_host(&self, host: ExternalHost) {
        self.prober.set_host(host);
    }

    /// Replaces the settings. If they differ, the leader runs all checks again.
    pub fn configure(&self, settings: ExternalSettings) {
        *lock(&self.configured) = settings;
        self.follow_policy();
    }

    /// Returns whether the file of this server wins over the stored policy.
    pub fn has_own_networks(&self) -> bool {
        !lock(&self.configured).networks.is_empty()
    }

    /// Returns a number that is the same on servers whose files allow the same.
    pub(crate) fn digest(&self) -> u32 {
        let ExternalSettings { networks, further_methods, shows_bodies, allows_agent_ports } =
            lock(&self.configured).clone();
        let words = BTreeSet::from_iter(networks.iter().map(ToString::to_string).chain(further_methods));
        crc32fast::hash(
            format!("{} {shows_bodies} {allows_agent_ports}", Vec::from_iter(words).join(" ")).as_bytes(),
        )
    }

    /// Gives the prober the settings of the file, with the stored networks if that has none.
    fn follow_policy(&self) {
        let configured = lock(&self.configured);
        let mut settings = configured.clone();
        if settings.networks.is_empty() {
            let policy = self.raft.catalog().external_policy();
            settings.networks.extend(policy.networks.iter().filter(|network| !is_sensitive(**network)));
        }
        self.prober.configure(settings);
    }

    /// Returns whether `DeregisterCriticalServiceAfter` applies to a check.
    pub(super) fn may_remove(&self, check: &Check) -> bool {
        let catalog = self.raft.catalog();
        let policy = catalog.dns_policy(fold(&check.service_name).as_bytes());
        (self.has_own_networks() || catalog.external_policy().removes_critical)
            && policy.is_none_or(|policy| !policy.allows_failing)
    }

    /// Repeats a probe that has failed at the leader, if the settings of this server allow it.
    pub async fn repeat(&self, request: &ProbeRequest) -> ProbeResponse {
        self.follow_policy();
        self.prober.repeat(request).await
    }

    pub(super) fn is_on(&self) -> bool {
        self.has_own_networks() || !self.raft.catalog().external_policy().networks.is_empty()
    }

    pub(super) fn faults(&self) -> Faults {
        lock(&self.faults).clone()
    }

    /// Prepares a command of a client, so that it keeps the status of the checks that this leader runs. The caller holds
    /// the result until the command is applied.
    ///
    /// # Errors
    /// If this server does not lead, or its writes are stuck.
    pub(crate) async fn keep_results(
        &self,
        command: &mut Command,
    ) -> Result<Option<RwLockReadGuard<'_, ()>>, ProposeError> {
        if !has_definitions(command) || !self.is_on() {
            return Ok(None);
        }
        let wait = async {
            // A new leader may not have applied the last results of the former one yet.
            poll(RAPID, || self.raft.may_read() || !self.raft.is_leader()).await;
            if !self.raft.may_read() {
                return Err(ProposeError::NoLeader);
            }
            Ok(self.turn.read().await)
        };
        let turn = timeout(TURN_WAIT, wait).await.map_err(|_| ProposeError::Overloaded)??;
        keep_results(command, &self.raft.catalog());
        Ok(Some(turn))
    }

    /// Runs the checks during one leadership. Never returns.
    pub(crate) async fn run(self: Arc<Self>, term: Term) {
        let mut settings = self.prober.subscribe();
        let mut policy = Watcher::new(&term, vec![Table::ExternalPolicy.topic(), Topic::Everything]);
        loop {
            *lock(&self.faults) = Faults::default();
            self.follow_policy();
            let is_on = !settings.borrow_and_update().networks.is_empty();
            tokio::select! {
                biased;
                _ = settings.changed() => {}
                _ = policy.changed() => {}
                () = self.run_checks(&term), if is_on => {}
            }
        }
    }

    /// Waits until consul-esm does not hold its lock. Then runs the checks until it does, or until the catalog is replaced.
    async fn run_checks(self: &Arc<Self>, term: &Term) {
        let esm_lock = vec![Topic::Kv(ESM_LOCK.into())];
        wait_until(term, esm_lock, |catalog| (!is_left_to_esm(&catalog)).then_some(())).await;
        let mut replaced = Watcher::new(term, vec![Topic::Everything]);
        let mut schedule = Schedule::new(now(), fastrand::Rng::new());
        let mut probes = JoinSet::new();
        let mut index = None;
        loop {
            // Follow the catalog.
            let changed = term.subscribe(vec![Topic::Checks, Topic::Nodes]);
            let catalog = term.catalog();
            if replaced.changed().now_or_never().is_some() || is_left_to_esm(&catalog) {
                return;
            }
            let former = index.replace(catalog.index());
            if former != index {
                let rows = former.and_then(|former| self.raft.recent_changes().lock().since(former));
                schedule.follow(&catalog, rows, now());
            }
            drop(catalog);

            // Collect the results, and start the next probes.
            let mut commands = Vec::new();
            while commands.len() < WRITES_MAX
                && let Some(ended) = probes.try_join_next()
            {
                let (number, finding) = ended.expect("a probe does not panic");
                commands.extend(schedule.record(number, finding, now()));
            }
            self.start_probes(&mut schedule, &mut probes);
            *lock(&self.faults) = schedule.faults(now());

            if !commands.is_empty() {
                let _turn = self.turn.write().await;
                // The term reports writes that keep failing, and the next result of a check repeats its write.
                join_all(commands.into_iter().map(|command| self.write(term, command))).await;
            }
            if schedule.is_empty() {
                probes = JoinSet::new();
                changed.await;
            }
            sleep(TICK).await;
        }
    }

    async fn write(&self, term: &Term, command: Command) {
        let cause = cause_of_removal(&command);
        if let (Ok(Ok(_)), Some(check)) = (term.propose(command).await, cause) {
            tracing::warn!(
                node = &*check.node,
                instance = &*check.service_id,
                "removed an instance because of DeregisterCriticalServiceAfter"
            );
            lock(&self.removals).add(check, now());
        }
    }

    fn start_probes(self: &Arc<Self>, schedule: &mut Schedule, probes: &mut JoinSet<(u64, Finding)>) {
        let of_round = PROBES_PER_SEC * TICK.as_millis() as usize / 1000;
        let room = self.prober.capacity.saturating_sub(probes.len()).min(of_round);
        let mut surroundings = None;
        for probe in std::iter::from_fn(|| schedule.next_probe(now())).take(room) {
            let surroundings = surroundings.get_or_insert_with(|| self.prober.surroundings()).clone();
            let this = self.clone();
            probes.spawn_boxed(async move {
                let own = this.prober.run(&probe.definition, &surroundings).await;
                let second =
                    if probe.needs_second(&own) { this.ask_others(&probe).await } else { Second::NotAsked };
                (probe.number, Finding { own, second, may_remove: this.may_remove(&probe.check) })
            });
        }
    }

    /// Asks the other servers in turn, until one of them has repeated a probe.
    async fn ask_others(&self, probe: &Probe) -> Second {
        let _permit = self.second_probes.acquire().await;
        let request = ProbeRequest { definition: probe.check.definition.clone().unwrap_or_default() };
        let time_limit = probe.definition.timeout + RESPONSE_WAIT;
        for address in self.other_servers(&self.prober.surroundings(), probe.check.created) {
            if let Ok(ProbeResponse { status: Some(status), output }) =
                self.rpc.probe(address, &request, time_limit).await
            {
                return Second::Found(ProbeResult { status, output });
            }
        }
        Second::Unavailable
    }

    /// Returns the other servers, with the living ones first. Each check has its own fixed order, so that they share the
    /// work, and so that a status does not alternate if they disagree.
    fn other_servers(&self, surroundings: &Surroundings, shift: u64) -> Vec<SocketAddr> {
        let others = self.raft.servers().into_iter().filter(|server| server.id != self.raft.id());
        let locate = |server: lictor_raft::Server| match surroundings.servers.get(&server.peer.node_id) {
            Some(member) => (member.status.is_present(), member.address),
            None => (false, server.peer.address),
        };
        let mut others: Vec<(bool, SocketAddr)> = others.map(locate).collect();
        let first = shift.checked_rem(others.len() as u64).unwrap_or(0);
        others.rotate_left(first as usize);
        others.sort_by_key(|(is_present, _)| !is_present);
        others.into_iter().map(|(_, address)| address).collect()
    }
}
