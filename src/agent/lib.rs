//! Starts, connects, reloads and stops the parts of an agent: the servers for DNS, HTTP and RPC, the connection to the
//! datacenter ([`lictor_cluster`]), the registrations ([`lictor_local`]), and the membership in the gossip pool.

#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "unit tests use the system"))]

pub mod backup;
mod dns;
mod gossip;
mod history;
pub mod host;
mod http;
mod names;
mod open;
mod resources;
mod rpc;
mod shared;
pub mod sockets;
mod tasks;

use std::{
    mem::take,
    net::SocketAddr,
    sync::{Arc, OnceLock},
    time::Duration,
};

use tokio::{
    sync::{mpsc, watch},
    task::{JoinHandle, JoinSet},
};
use tokio_util::sync::{CancellationToken, DropGuard};

use gossip::{membership, wan};
use host::presence::Departure;
use lictor_admission::host::{HostCredentials, Joins, validity::Objection};
use lictor_api::audit::AuditLog;
use lictor_catalog::Subscribe;
use lictor_check::Runner;
use lictor_cluster::{ClusterTasks, Identity, node::data_dir::DataDir, problems::Code};
use lictor_config::agent::Settings;
use lictor_io::{
    clock,
    supervisor::Supervisor,
    task::{SpawnBoxed, spawn_until},
    telemetry::Telemetry,
};
use lictor_local::{Cause, Local, Registrations};
use lictor_mesh::{Mesh, xds::Xds};
use open::{STOP_LIMIT, configure_cluster, open_cluster, read_seed, secure_rpc};
use shared::{LiveSettings, Metrics, Shared};
use sockets::{bind::Listeners, grpc_ports};

pub use resources::{ReadConfig, Resources, TestWatches};
pub use sockets::activation::{Activation, Configured};

/// A running agent.
pub struct Agent {
    shared: Arc<Shared>,
    tasks: JoinSet<()>,
    /// The tasks that answer DNS queries. During a restart, they stop after the other tasks.
    dns_tasks: JoinSet<()>,
    stop_dns: CancellationToken,
    /// Thread that saves the registrations. `None` without a data directory.
    storage_thread: Option<JoinHandle<()>>,
    cluster_tasks: ClusterTasks,
    /// The task that writes the audit log. It stops after the other tasks, whose requests still get their lines.
    audit_task: (JoinHandle<()>, DropGuard),
    stop: CancellationToken,
    /// Keeps the lock on the data directory until the agent has stopped.
    _data_dir: Option<DataDir>,
}

/// Maximum number of check results that wait to be processed. Further ones delay their checks.
const CHECK_RESULTS_MAX: usize = 1024;
/// How long a started agent waits for a leader before it counts as ready.
const READY_TIMEOUT: Duration = Duration::from_secs(10);

impl Agent {
    /// Binds all sockets, starts all tasks, and returns. From then on the agent answers all requests that need no
    /// leader. Until there is one, DNS responses come from the stored catalog, which counts as stale.
    ///
    /// # Errors
    /// Returns what could not be bound or started. No task keeps running then.
    pub async fn start(
        identity: Arc<Identity>,
        settings: Settings,
        resources: Resources,
        read_config: ReadConfig,
    ) -> Result<Agent, String> {
        Agent::start_with(identity, settings, resources, read_config, None).await
    }

    /// Starts a light host of `benches/fleet`: a client agent with only the tasks that talk to the servers.
    pub async fn start_light(
        identity: Arc<Identity>,
        settings: Settings,
        resources: Resources,
        start_pool: &membership::StartPool,
    ) -> Result<Agent, String> {
        let read_config: ReadConfig = Box::new(|| Err("a light host cannot reload".into()));
        Agent::start_with(identity, settings, resources, read_config, Some(start_pool)).await
    }

    async fn start_with(
        identity: Arc<Identity>,
        mut settings: Settings,
        resources: Resources,
        read_config: ReadConfig,
        light_pool: Option<&membership::StartPool>,
    ) -> Result<Agent, String> {
        let is_full = light_pool.is_none();
        // Queries may be waiting in inherited sockets, and an invited agent is the name server of its host.
        let serves = CancellationToken::new();
        if resources.activation.dns.udp.is_empty() && !settings.reloadable.tls.auto_encrypt.is_invited {
            serves.cancel();
        }
        let mut listeners = Listeners::bind(&identity, &settings, resources.activation, &resources.tls)?;
        let audit = Arc::<AuditLog>::default();
        let audit_file = audit.prepare(settings.reloadable.audit.take())?;
        grpc_ports::bind_optional(&mut listeners.grpc, &settings, &identity);
        let agent_tls = secure_rpc(&identity, &mut settings, &resources.tls, &listeners.grpc);
        let stop = CancellationToken::new();
        // Stops the tasks that were already started if a later step fails.
        let stop_on_error = stop.clone().drop_guard();
        let data_dir = resources.data_dir.as_ref().map(DataDir::path);
        if !settings.https_addrs.is_empty() && resources.tls.current().settings().https.verify_incoming {
            tracing::info!(
                "HTTPS requires client certificates; tls {{ https {{ verify_incoming = false }} }} admits browsers without one"
            );
        }
        let state_dir = data_dir.filter(|_| !settings.in_memory);
        let (identity, seed) = read_seed(identity, &mut settings, state_dir)?;
        let credentials = HostCredentials::open(&identity, &resources.tls, state_dir)?;
        if let Some(credentials) = &credentials {
            for pool in [&mut settings.pool, &mut settings.wan_pool] {
                pool.joining
                    .addresses
                    .retain(|join| !join.ip().is_some_and(|ip| credentials.has_abandoned(ip)));
            }
        }
        let start_pool = light_pool.unwrap_or(&lictor_gossip::Pool::start);
        let (membership, pool_task) = membership::start(
            identity.clone(),
            &settings,
            state_dir,
            credentials.as_deref(),
            start_pool,
            stop.clone(),
        )?;
        let (cluster, cluster_tasks) = open_cluster(&identity, &mut settings, &membership, state_dir).await?;
        if let Some(replica) = cluster.replica().filter(|_| !is_full) {
            replica.discard_rows();
        }
        configure_cluster(&cluster, &mut settings, data_dir).await;
        credentials.iter().for_each(|credentials| credentials.apply_tokens(cluster.tokens()));
        let datacenter_id = cluster.raft().and_then(|raft| raft.catalog().datacenter_id());
        let (wan, wan_task) = wan::start(
            identity.clone(),
            &settings,
            state_dir,
            datacenter_id,
            credentials.as_deref(),
            stop.clone(),
        )?
        .unzip();
        let addresses = listeners.addresses(&settings);
        if let Some(checks) = cluster.server().map(|server| server.external_checks()) {
            checks.set_host(host::listeners::describe(&identity, &addresses, settings.checks));
            checks.configure(settings.reloadable.external_checks.clone());
        }
        let Settings { mut reloadable, pool, wan_pool, .. } = settings;
        let (results, results_queue) = mpsc::channel(CHECK_RESULTS_MAX);
        let runner =
            Runner::new(settings.checks, results, identity.node_name.clone(), cluster.alias_targets());
        runner.set_tls(resources.tls.clone());
        runner.set_shortage(cluster.shortage().clone());
        let metrics = Metrics {
            telemetry: Telemetry::new(&reloadable.telemetry, &identity.node_name),
            monitor: resources.monitor,
            dns: Arc::default(),
            checks: runner.counters().clone(),
            http: listeners.http.counters().clone(),
            rpc_server: listeners.rpc.as_ref().map(|server| server.counters().clone()),
            start: clock::utc(),
        };
        let mut local = Local::default();
        if settings.containers.is_some() {
            local.await_containers();
        }
        let is_permanent = settings.is_permanent
            && credentials.as_ref().is_some_and(|credentials| credentials.is_ephemeral() != Some(true));
        if let Some(data_dir) = state_dir.filter(|_| is_permanent) {
            local.set_past(lictor_local::read_past(data_dir));
        }
        local.set_sidecar_ports(settings.sidecar_ports.clone());
        local.reload(take(&mut reloadable.services), take(&mut reloadable.checks));
        if settings.lacks_address {
            local.withdraw_all();
        }
        let (registrations, storage_files) = Registrations::open(
            cluster.clone(),
            local,
            data_dir.filter(|_| is_full),
            runner,
            reloadable.local,
        )?;
        registrations.advertise(settings.tagged_addresses);
        registrations.set_locality(&reloadable.dns.locality);
        let mesh = Arc::new(Mesh::open(&cluster, state_dir, stop.clone()));
        let live_settings = LiveSettings::new(&reloadable, &addresses.dns);
        let shared = Arc::new_cyclic(|this| Shared {
            this: this.clone(),
            certificate_wait: Default::default(),
            names: cluster
                .server()
                .map(|_| names::ServerNames::new(cluster.clone(), live_settings.dns.clone())),
            settings: live_settings,
            addresses,
            xds: Arc::new(Xds::new(cluster.clone(), registrations.clone(), mesh.clone(), stop.clone())),
            mesh,
            objection: watch::Sender::new(None),
            reloads: cluster.supervisor().job(Code::ReloadFailed),
            health_history: cluster.raft().cloned().map(history::ServerHistory::new),
            cluster,
            registrations,
            containers: Default::default(),
            membership,
            wan,
            tls: resources.tls,
            credentials,
            metrics,
            audit,
            token_stored: CancellationToken::new(),
            leave_requested: CancellationToken::new(),
            serves,
            lacks_address: settings.lacks_address,
            departure: Departure { is_configured: is_permanent, ..Departure::default() },
            data_dir: state_dir.map(Into::into),
            read_config,
            reload_warnings: OnceLock::new(),
            watch_tester: OnceLock::new(),
            config_files: OnceLock::new(),
        });
        let mut tasks = JoinSet::new();
        if let (Some(datacenters), Some(_)) = (shared.cluster.datacenters(), &shared.wan) {
            datacenters.set_joining(true);
        }
        // DNS needs the stored replica before it reads its first query, because the servers may be down.
        if let Some(replica) = shared.cluster.replica() {
            replica.use_stored();
        }
        let mut dns_tasks = JoinSet::new();
        let stop_dns = CancellationToken::new();
        let dns_handlers = is_full.then(|| shared.serve_dns(listeners.dns, &mut dns_tasks, &stop_dns));
        shared.record_health(settings.free_bytes_min, &mut tasks, &stop);
        shared.cluster.start(&mut tasks, &stop);
        shared.registrations.set(reloadable.local, &reloadable.node_meta, Cause::default());
        let storage_thread = shared.registrations.start(storage_files);
        let Shared { registrations, membership, .. } = &*shared;
        tasks.spawn_boxed(lictor_local::process_check_results(
            registrations.clone(),
            results_queue,
            stop.clone(),
        ));
        let sync = lictor_local::run(registrations.clone(), membership.leave_started.clone(), stop.clone());
        shared.spawn_with_token(sync, &mut tasks, &stop);
        if settings.watches_listeners && is_full {
            spawn_until(&mut tasks, &stop, lictor_local::watch_listeners(registrations.clone()));
        }
        shared.stay_present(&mut tasks, &stop);
        spawn_until(&mut tasks, &stop, host::validity::follow(shared.clone()));
        let joins = Joins { lan: pool.joining.addresses.clone(), wan: wan_pool.joining.addresses.clone() };
        shared.run_pools((pool, pool_task), (wan_pool, wan_task), &mut tasks, &stop);
        if is_full {
            shared.watch_pools(&mut tasks, &stop);
        }
        shared.report_problems(&mut tasks, &stop);
        shared.watch_names(dns_handlers.as_ref().map(|(_, queries)| queries.clone()), &mut tasks, &stop);
        if is_full {
            shared.watch_host(&identity, &agent_tls, &mut tasks, &stop);
        }
        shared.follow_sources(settings.containers, &mut tasks, &stop);
        shared.make_backups(settings.free_bytes_min, &mut tasks, &stop);
        let admission = shared.admission_context();
        lictor_admission::start(&admission, seed, joins, shared.token_stored.clone(), &mut tasks, &stop);
        if is_full {
            shared.send_metrics(reloadable.telemetry, &mut tasks, &stop);
        }
        let audit_task = shared.start_audit_log(audit_file);
        let rpc = listeners.rpc.map(|server| server.with_tls(agent_tls));
        if let Some((dns_handler, https_dns)) = dns_handlers {
            shared.serve_api(
                (listeners.http, listeners.grpc),
                rpc,
                dns_handler,
                https_dns,
                &mut tasks,
                &stop,
            );
        }
        stop_on_error.disarm();
        Ok(Agent {
            shared,
            tasks,
            dns_tasks,
            stop_dns,
            storage_thread,
            cluster_tasks,
            audit_task,
            stop,
            _data_dir: resources.data_dir,
        })
    }

    /// Reads the configuration again and applies it. If it has any error, nothing changes.
    ///
    /// # Errors
    /// Returns all errors, one per line.
    pub async fn reload(&self) -> Result<(), String> {
        self.shared.reload(Cause::default()).await
    }

    /// Sets where the warnings of the last reload are found, so that the client that has requested it can show them.
    pub fn set_reload_warnings(&self, warnings: watch::Receiver<Vec<String>>) {
        self.shared.reload_warnings.get_or_init(|| warnings);
    }

    /// Sets the function that serves `/v1/agent/watches/test`.
    pub fn set_watch_tester(&self, tester: TestWatches) {
        self.shared.watch_tester.get_or_init(|| tester);
    }

    /// Returns the tokens, the members and the catalog of this agent, for its watches.
    pub fn cluster(&self) -> &Arc<lictor_cluster::Cluster> {
        &self.shared.cluster
    }

    /// Returns a future that sets or removes a gossip tag of this agent, as soon as the other tags leave enough space.
    pub fn set_gossip_tag(
        &self,
        name: &'static str,
        value: Option<String>,
    ) -> impl Future<Output = ()> + use<> {
        let pool = self.shared.membership.pool.clone();
        async move {
            while let Ok(Err(_)) = pool.set_tag(name.into(), value.as_deref().map(Into::into)).await {
                tokio::time::sleep(lictor_io::pace::SLOW).await;
            }
        }
    }

    /// Sets where the configuration files are, and their state at the start, so that the agent can name those that need a reload.
    pub fn set_config_files(&self, flags: lictor_config::Flags, loaded: lictor_io::file_watch::FileStates) {
        self.shared.config_files.get_or_init(|| host::config_files::ConfigFiles::new(flags, loaded));
    }

    /// Returns a token that is cancelled when a client asks over HTTP that this agent leaves.
    pub fn leave_requested(&self) -> CancellationToken {
        self.shared.leave_requested.clone()
    }

    /// Returns a future that ends when the servers object to this invited agent. It must be stopped then.
    pub fn objection(&self) -> impl Future<Output = Objection> + use<> {
        let mut objection = self.shared.objection.subscribe();
        async move {
            let found = objection.wait_for(Option::is_some).await.ok().and_then(|found| found.clone());
            match found {
                Some(objection) => objection,
                None => std::future::pending().await,
            }
        }
    }

    /// Returns the counters of DNS, so that a benchmark can add lookups to a light host.
    pub fn dns_counters(&self) -> Arc<lictor_dns::Counters> {
        self.shared.metrics.dns.clone()
    }

    /// Returns the supervisor, with which the process reports further problems of this agent.
    pub fn supervisor(&self) -> &Supervisor {
        self.shared.cluster.supervisor()
    }

    /// Returns a future that ends once the agent can answer all requests. A server needs a leader for that. Without
    /// one, the future ends after 10 seconds, because there may be no leader before further servers are started.
    pub fn ready(&self) -> impl Future<Output = ()> + use<> {
        let mut ready = self.shared.cluster.ready();
        let serves = self.shared.serves.clone();
        // Without its address, the agent finds no leader, and the unit of a tunnel may wait until the agent is ready.
        let time_limit = if self.shared.lacks_address { Duration::ZERO } else { READY_TIMEOUT };
        async move {
            drop(tokio::time::timeout(time_limit, ready.wait_for(|ready| *ready)).await);
            serves.cancelled().await;
        }
    }

    /// Returns the addresses on which the HTTP API listens.
    pub fn http_addrs(&self) -> &[SocketAddr] {
        &self.shared.addresses.http
    }

    /// Leaves the datacenter, see [`Shared::leave_datacenter`].
    pub async fn leave(&self) -> bool {
        self.shared.leave_datacenter().await
    }

    /// Returns whether this host stays in the catalog until an operator removes it.
    pub fn is_permanent(&self) -> bool {
        self.shared.is_permanent()
    }

    /// Announces that the agent of this permanent host restarts, or stops with its host.
    pub async fn announce_stop(&self) {
        self.shared.announce_stop().await;
    }

    /// Returns when a task has ended unexpectedly. The agent should stop then.
    pub async fn failed(&mut self) {
        let storage_thread = async {
            match &mut self.storage_thread {
                Some(storage_thread) => storage_thread.await,
                None => std::future::pending().await,
            }
        };
        let ended = tokio::select! {
            ended = self.tasks.join_next() => ended,
            Some(ended) = self.dns_tasks.join_next() => Some(ended),
            ended = storage_thread => {
                self.storage_thread = None;
                Some(ended)
            }
            () = self.shared.membership.join_failed.cancelled() => return,
            reason = self.shared.cluster.failed() => {
                if let Some(copy) = self.shared.refusal_by_raft() {
                    self.shared.objection.send_replace(Some(Objection::Copy(copy)));
                    return std::future::pending().await;
                }
                if self.shared.cluster.raft().is_some_and(|raft| raft.has_diverged()) {
                    tracing::warn!(reason, "this server must start again with the data of the leader");
                } else {
                    tracing::error!(reason, "Raft has stopped: this agent stops, too");
                }
                return;
            }
        };
        match ended {
            Some(Err(error)) => tracing::error!(%error, "a task of the agent panicked: the agent stops"),
            Some(Ok(())) => tracing::error!("a task of the agent ended unexpectedly: the agent stops"),
            None => tracing::error!("all tasks of the agent have ended: the agent stops"),
        }
    }

    /// Returns whether this server has failed only because it must start again with the data of its leader.
    pub fn must_start_again(&self) -> bool {
        self.shared.cluster.raft().is_some_and(|raft| raft.has_diverged())
    }

    /// Stops all parts in order: first the listeners, then the checks, then the files, and finally Raft or
    /// RPC. A leader first transfers its leadership.
    ///
    /// After an announced restart, DNS stops just before Raft. A slow client or disk can delay the earlier steps for longer
    /// than a resolver waits for the next agent.
    pub async fn stop(mut self) {
        let server = self.shared.cluster.server();
        if let Some(server) = server {
            server.transfer_leadership().await;
        }
        if !self.shared.departure.restarts.is_cancelled() {
            self.stop_dns.cancel();
        }
        stop_tasks(&mut self.tasks, &self.stop).await;
        let (audit_task, stops_audit) = self.audit_task;
        drop(stops_audit);
        if tokio::time::timeout(STOP_LIMIT, audit_task).await.is_err() {
            tracing::warn!("the last lines of the audit log were not written in time");
        }
        self.shared.registrations.stop(self.storage_thread).await;
        stop_tasks(&mut self.dns_tasks, &self.stop_dns).await;
        if tokio::time::timeout(STOP_LIMIT, self.cluster_tasks.stop()).await.is_err() {
            tracing::warn!("Raft or RPC did not stop in time");
        }
        if let Some(server) = server
            && tokio::time::timeout(STOP_LIMIT, server.finish_snapshots()).await.is_err()
        {
            tracing::warn!("a snapshot was still being saved or restored when the agent stopped");
        }
    }
}

/// Cancels the token of these tasks, and waits until they have ended.
async fn stop_tasks(tasks: &mut JoinSet<()>, stop: &CancellationToken) {
    stop.cancel();
    let all = async { while tasks.join_next().await.is_some() {} };
    if tokio::time::timeout(STOP_LIMIT, all).await.is_err() {
        tracing::warn!("some tasks of the agent did not stop in time");
    }
}

#[cfg(test)]
mod tests;
