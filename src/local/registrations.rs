//! The registrations of this agent, as the HTTP API and a reload change them. A change is saved first, then applied,
//! and then written to the catalog. If that last write fails, it is retried later, and the client still gets a
//! success.

use std::{
    collections::BTreeMap,
    net::IpAddr,
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use arc_swap::{ArcSwap, ArcSwapOption};
use futures_util::future::BoxFuture;
use tokio::{sync::watch, task::JoinHandle};
use tokio_util::sync::CancellationToken;

use super::{
    causes::Cause,
    persistence::{self, Queue, Store, StoreHandle},
    refusals::Refusal,
    registry::{
        Local,
        change::{Change, Owner},
    },
    state::{ChangeError, LocalState, Settings},
};
use lictor_catalog::{
    Check, Health, Key, Locality, Map, Node, NodeEntry, Secret, Service, Status, Text, fold,
};
use lictor_check::{Definition, Runner, ServiceDefinition};
use lictor_cluster::{COMPATIBLE_VERSION, Cluster, Identity, now};
use lictor_io::telemetry::{Counter, Metric};

pub struct Registrations {
    pub(super) cluster: Arc<Cluster>,
    pub(super) state: Arc<LocalState>,
    /// Saves registrations. `None` without a data directory.
    pub(super) store: Option<StoreHandle>,
    node_meta: ArcSwap<Map<Text>>,
    locality: ArcSwapOption<Locality>,
    /// Configured addresses of the node by their tags. They replace those that follow from its identity.
    tagged_addresses: ArcSwap<Vec<(&'static str, IpAddr)>>,
    /// Number of local changes that have been written to the catalog, or whose write has failed.
    pub(super) synced_changes: watch::Sender<u64>,
    /// Index of the catalog after the last write of this agent that replicas show.
    pub(super) written_index: AtomicU64,
    /// Whether the last comparison with the catalog has reached no server with a leader.
    pub(super) was_cut_off: AtomicBool,
    /// Number of commands that anti-entropy sent.
    pub(super) sync_writes: Counter,
    /// Number of commands that anti-entropy sent and that failed.
    pub(super) sync_failures: Counter,
}

/// The files of the registrations, before the thread that owns them is started.
pub struct StorageThread(Store, Queue);

/// Time for which a deployment waits after a write, so that all agents have it and clients have used their last answer.
pub const SPREAD_TIME: Duration = Duration::from_secs(1);

impl Registrations {
    /// Reads the saved registrations in `data_dir` and adds them to those from configuration files. Checks run after
    /// [`Registrations::start`].
    ///
    /// # Errors
    /// Returns an error if a directory cannot be created or listed.
    pub fn open(
        cluster: Arc<Cluster>,
        mut local: Local,
        data_dir: Option<&Path>,
        runner: Runner,
        settings: Settings,
    ) -> Result<(Arc<Registrations>, Option<StorageThread>), String> {
        let store = data_dir.map(|path| Store::open(path, &mut local)).transpose()?;
        let (store_handle, queue) = persistence::queue();
        let registrations = Registrations {
            cluster,
            state: Arc::new(LocalState::new(local, runner, settings)),
            store: store.is_some().then_some(store_handle),
            node_meta: ArcSwap::default(),
            locality: ArcSwapOption::default(),
            tagged_addresses: ArcSwap::default(),
            synced_changes: watch::channel(0).0,
            written_index: AtomicU64::default(),
            was_cut_off: AtomicBool::default(),
            sync_writes: Counter::default(),
            sync_failures: Counter::default(),
        };
        Ok((Arc::new(registrations), store.map(|store| StorageThread(store, queue))))
    }

    /// Starts all checks, and the thread that owns the files.
    pub fn start(&self, storage: Option<StorageThread>) -> Option<JoinHandle<()>> {
        self.state.start_checks(storage.as_ref().map_or(&BTreeMap::new(), |storage| &storage.0.resumed));
        storage.map(|StorageThread(store, queue)| {
            store.start(queue, self.state.clone(), self.cluster.supervisor())
        })
    }

    /// Saves the status of the checks for the next start, until `stop`.
    pub fn remember_checks(&self, data_dir: &Path, stop: CancellationToken) -> BoxFuture<'static, ()> {
        Box::pin(super::recent::save(self.state.clone(), data_dir.into(), stop))
    }

    /// Takes all instances out of DNS until the agent starts again.
    pub fn begin_shutdown(&self, cause: Cause) {
        self.state.begin_shutdown(cause);
    }

    /// Runs the probes of an instance, or with an empty ID those of the node, and returns a check that fails. Its status
    /// may still be that from before the program was stopped.
    pub async fn find_failing_probe(&self, instance: &str) -> Option<Key> {
        let results = {
            let state = self.state.lock();
            let checks = state.local.checks_of(&fold(instance).into()).into_iter();
            let checks = checks
                .filter(|id| !state.local.check(id).is_some_and(|check| state.local.selects_role(check)));
            Vec::from_iter(checks.filter_map(|id| Some((state.runner.try_probe(&id)?, id))))
        };
        for (result, id) in results {
            if matches!(result.await, Ok(Status::Critical) | Err(_)) {
                return Some(id);
            }
        }
        None
    }

    pub fn is_shutting_down(&self) -> bool {
        self.state.lock().local.is_shutting_down()
    }

    /// Returns whether this is the first agent since the boot of a permanent host.
    pub fn has_booted(&self) -> bool {
        self.state.lock().local.has_booted()
    }

    /// Stops all checks, and waits until all changes so far are saved.
    pub async fn stop(&self, storage_thread: Option<JoinHandle<()>>) {
        let stopped = self.state.lock().runner.stop();
        stopped.await;
        if let (Some(store), Some(thread)) = (&self.store, storage_thread) {
            store.stop(thread).await;
        }
    }

    /// Applies new settings. `node_meta` is the metadata of the node from the configuration.
    pub fn set(&self, settings: Settings, node_meta: &[(String, String)], cause: Cause) {
        let every_agent = [
            ("consul-network-segment", ""),
            (lictor_cluster::node::agent_node::VERSION_META, COMPATIBLE_VERSION),
            ("lictor-version", env!("CARGO_PKG_VERSION")),
        ];
        let configured = node_meta.iter().map(|(key, value)| (&**key, &**value));
        let all = every_agent.into_iter().chain(configured);
        let meta: Arc<Map<Text>> =
            Arc::new(all.map(|(key, value)| (Text::from(key), Text::from(value))).collect());
        {
            // A comparison holds this lock, so it sees the metadata together with its cause.
            let mut state = self.state.lock();
            if self.node_meta.swap(meta.clone()) != meta {
                state.causes.node_changed(cause);
            }
        }
        self.state.set(settings);
        // An operator may have corrected the rights of tokens.
        self.state.lock().local.refusals.repeat_all(now());
        // The metadata of the node may have changed.
        self.state.changes.send_modify(|count| *count += 1);
    }

    /// Sets the region and the zone of the node.
    pub fn set_locality(&self, locality: &Locality) {
        self.locality.store((!locality.is_empty()).then(|| Arc::new(locality.clone())));
        self.state.changes.send_modify(|count| *count += 1);
    }

    /// Sets further addresses of the node, by tags such as `lan_ipv6`.
    pub fn advertise(&self, tagged: Vec<(&'static str, IpAddr)>) {
        self.tagged_addresses.store(Arc::new(tagged));
    }

    /// Returns the record with which this agent registers its node.
    pub fn node(&self) -> Node {
        let Identity { node_name, node_id, datacenter, advertise, advertise_wan, .. } =
            self.cluster.identity();
        let family = |address: &IpAddr| if address.is_ipv4() { "ipv4" } else { "ipv6" };
        let mut tagged = BTreeMap::from([
            ("lan".to_string(), advertise),
            (format!("lan_{}", family(advertise)), advertise),
            ("wan".to_string(), advertise_wan),
            (format!("wan_{}", family(advertise_wan)), advertise_wan),
        ]);
        let configured = self.tagged_addresses.load();
        tagged.extend(configured.iter().map(|(tag, address)| (tag.to_string(), address)));
        Node {
            id: Some(*node_id),
            name: node_name.clone(),
            address: advertise.to_string().into(),
            datacenter: datacenter.clone(),
            tagged_addresses: Some(
                tagged.into_iter().map(|(key, ip)| (key, Text::from(ip.to_string()))).collect(),
            ),
            meta: Some(Map::clone(&self.node_meta.load())),
            locality: self.locality.load_full(),
            ..Node::default()
        }
    }

    /// Returns the registered services, sorted by ID. Their indexes have no meaning.
    pub fn services(&self) -> Vec<Arc<Service>> {
        self.state.lock().local.services().map(|(_, service)| service.clone()).collect()
    }

    /// Returns the proxies and native services of the mesh, each with the token of its registration.
    pub fn mesh_services(&self) -> Vec<(Arc<Service>, Secret)> {
        let (state, tokens) = (self.state.lock(), self.cluster.tokens());
        let services = state.local.services().filter(|(_, service)| service.mesh_name().is_some());
        services
            .filter_map(|(id, it)| Some((it.clone(), state.local.token_of_service(id, tokens)?.secret)))
            .collect()
    }

    /// Returns the registered service with this ID.
    pub fn service(&self, id: &str) -> Option<Arc<Service>> {
        self.state.lock().local.service(id).cloned()
    }

    /// Returns the name of the registered service with this ID.
    pub fn service_name(&self, id: &str) -> Option<Text> {
        self.state.lock().local.service(id).map(|service| service.name.clone())
    }

    /// Returns the registered checks, sorted by ID. Their indexes have no meaning.
    pub fn checks(&self) -> Vec<Arc<Check>> {
        let node = &self.cluster.identity().node_name;
        let named = |check: &Arc<Check>| Arc::new(Check { node: node.clone(), ..Check::clone(check) });
        self.state.lock().local.checks().map(|(_, check)| named(check)).collect()
    }

    /// See [`Local::instance_states`].
    pub fn instance_states(&self) -> Vec<(Arc<Service>, crate::Source, crate::InstanceState)> {
        self.state.lock().local.instance_states()
    }

    /// See [`Local::health`].
    pub fn health(&self, stored: Option<&NodeEntry>) -> BTreeMap<Key, Health> {
        self.state.lock().local.health(stored)
    }

    /// Returns a number that grows with each change of a service, a check, or its status.
    pub fn change_count(&self) -> u64 {
        *self.state.changes.borrow()
    }

    /// Returns whether the last comparison with the catalog has reached no server with a leader.
    pub fn was_cut_off(&self) -> bool {
        self.was_cut_off.load(Ordering::Relaxed)
    }

    /// Returns the number of checks for which `is_counted` returns `true`.
    pub fn count_checks(&self, is_counted: impl Fn(&Definition) -> bool) -> usize {
        let state = self.state.lock();
        let definitions = state.local.checks().filter_map(|(id, _)| state.local.definition(id));
        definitions.filter(|definition| is_counted(definition)).count()
    }

    /// Returns a receiver that is notified after each change to services and checks.
    pub fn changes(&self) -> watch::Receiver<u64> {
        self.state.registration_changes.subscribe()
    }

    /// Returns the metadata of this agent's node.
    pub fn node_meta(&self) -> Arc<Map<Text>> {
        self.node_meta.load_full()
    }

    /// Returns how many receivers of [`Registrations::changes`] exist.
    pub fn watchers(&self) -> usize {
        self.state.registration_changes.receiver_count()
    }

    /// Returns an error if a client may not register this check, because it runs a program.
    pub fn may_run(&self, check: &Definition) -> Result<(), ChangeError> {
        self.state.may_run(check)
    }

    /// Returns the owners of what a change writes or replaces.
    pub fn owners(&self, change: &Change) -> Vec<Owner> {
        self.state.lock().local.owners(change)
    }

    /// Returns the owner of a registered check.
    pub fn owner_of_check(&self, id: &str) -> Option<Owner> {
        self.state.lock().local.owner_of_check(id)
    }

    /// Applies a change, and returns once it has been written to the catalog, or that write has failed.
    pub async fn change(&self, change: Change, cause: Cause) -> Result<(), ChangeError> {
        self.apply(change, cause).await?;
        self.wait_for_sync().await;
        Ok(())
    }

    /// Changes the instances of containers at once, also while the disk is full or slow. `change` returns whether it has changed any.
    pub fn change_containers(&self, change: impl FnOnce(&mut Local) -> bool) {
        for id in self.state.apply_unsaved(change) {
            self.store.iter().for_each(|store| store.save_service_later(id.clone()));
        }
    }

    /// Returns why a restart would lose a change that is in effect, such as maintenance mode on a full disk.
    pub fn unsaved(&self) -> Option<String> {
        lictor_io::mutex::lock(&self.state.unsaved).clone()
    }

    /// Saves a change if there is a data directory, then applies it. The catalog is updated later.
    async fn apply(&self, change: Change, cause: Cause) -> Result<(), ChangeError> {
        match &self.store {
            Some(store) => store.change(change, cause).await,
            None => Ok(self.state.apply(change, cause)?),
        }
    }

    /// Replaces all definitions from configuration files, and applies new settings. If the definitions cannot be saved,
    /// nothing changes.
    pub fn reload<'a>(
        &'a self,
        services: Vec<ServiceDefinition>,
        checks: Vec<Definition>,
        settings: Settings,
        node_meta: &'a [(String, String)],
        cause: Cause,
    ) -> BoxFuture<'a, Result<(), ChangeError>> {
        Box::pin(async move {
            self.apply(Change::Reload { services, checks }, cause).await?;
            self.set(settings, node_meta, cause);
            Ok(())
        })
    }

    /// Requests a change without waiting for its result.
    pub(super) fn change_later(&self, change: Change) {
        match &self.store {
            Some(store) => store.change_later(change),
            None => drop(self.state.apply(change, Cause::default())),
        }
    }

    /// Sets the status and output of a check that has a TTL. Other checks cannot be set. If `owner` is given, the check
    /// must still belong to it.
    pub async fn update_check(
        &self,
        id: &str,
        status: Status,
        output: &str,
        owner: Option<&Owner>,
        cause: Cause,
    ) -> Result<(), ChangeError> {
        self.state.store_report(id, status, output, owner, cause)?;
        if let Some(store) = &self.store {
            store.save_ttl_status(fold(id).into()).await;
        }
        self.wait_for_sync().await;
        Ok(())
    }

    /// Waits until all changes so far have been written to the catalog, or their write has failed. On a client agent,
    /// also waits for a short time until its replica shows them.
    pub async fn wait_for_sync(&self) {
        let (change_count, mut synced) = (*self.state.changes.borrow(), self.synced_changes.subscribe());
        // `self` owns the sender, so this cannot fail.
        drop(synced.wait_for(|synced| *synced >= change_count).await);
        if let Some(client) = self.cluster.client() {
            client.wait_for_replica(self.written_index.load(Ordering::SeqCst)).await;
        }
    }

    /// Repeats all refused writes with the current tokens, and waits for their results. It ends early if no server
    /// responds.
    pub async fn repeat_refused(&self) {
        let start = now();
        self.state.lock().local.refusals.repeat_all(start);
        let count_due = || self.state.lock().local.refusals.count_due(start);
        let (mut due, mut former) = (count_due(), usize::MAX);
        // Each comparison repeats only some of them.
        while 0 < due && due < former {
            self.state.changes.send_modify(|count| *count += 1);
            self.wait_for_sync().await;
            (due, former) = (count_due(), due);
        }
    }

    /// Returns the writes to the catalog that the servers refuse, because their tokens lack permissions: what is written,
    /// and the token with the error.
    pub fn refusals(&self) -> Vec<(Text, Text)> {
        let state = self.state.lock();
        let describe = |refusal: &Refusal| {
            (refusal.subject().into(), format!("{}: {}", refusal.token, refusal.error).into())
        };
        state.local.refusals.iter().map(describe).collect()
    }

    /// Returns why the servers refuse to register a service of this agent: the token, and the right that it lacks.
    /// `None` if they do not.
    pub fn refusal_of(&self, service_id: &str) -> Option<String> {
        let state = self.state.lock();
        // Without its node, a service cannot be registered either.
        let concerns = |refusal: &&Refusal| {
            let id = refusal.service.eq_ignore_ascii_case(service_id);
            refusal.check.is_empty() && !refusal.is_removal && (id || refusal.service.is_empty())
        };
        state
            .local
            .refusals
            .iter()
            .find(concerns)
            .map(|refusal| format!("{}: {}", refusal.token, refusal.error))
    }

    pub fn metrics(&self) -> [Metric; 3] {
        [
            Metric::gauge(
                "lictor.agent.blocked_registrations",
                "Registrations of this agent that the servers refuse, because their tokens lack permissions.",
                self.state.lock().local.refusals.iter().len() as f64,
            ),
            Metric::count(
                "lictor.agent.sync_writes",
                "Commands with which this agent updated its registrations in the catalog.",
                self.sync_writes.get(),
            ),
            Metric::count(
                "lictor.agent.sync_failures",
                "Commands of lictor.agent.sync_writes that failed or were rejected.",
                self.sync_failures.get(),
            ),
        ]
    }
}
