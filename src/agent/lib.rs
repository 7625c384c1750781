//! Starts, connects, reloads and stops the parts of an agent: the servers for DNS, HTTP and RPC, the connection to the
//! datacenter ([`lictor_cluster`]), the registrations ([`lictor_cluster::local`]), and the membership in the gossip pool.

#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "unit tests use the system"))]

mod auto_encrypt;
pub mod backup;
mod certificates;
pub mod config;
pub mod consul_dir;
mod data_dir;
mod datacenters;
mod debug_config;
mod events;
mod failed_hosts;
mod forward;
mod freshness;
mod gossip_metrics;
mod grpc_ports;
mod health_reports;
mod history;
mod host;
mod http_api;
mod interfaces;
pub mod invited;
mod join;
mod join_command;
mod join_provider;
mod keyring;
mod listeners;
mod members;
mod membership;
mod metrics;
pub mod port_conflict;
pub mod resolv_conf;
mod rpc_audit;
mod rpc_handler;
mod settings;
mod shared;
mod socket_activation;
mod stats;
mod transfers;
mod wan;
mod zones;

use std::{
    mem::take,
    net::SocketAddr,
    path::Path,
    sync::{Arc, OnceLock},
    time::Duration,
};

use arc_swap::ArcSwap;
use tokio::{
    sync::{mpsc, watch},
    task::{JoinHandle, JoinSet},
};
use tokio_util::sync::{CancellationToken, DropGuard};

use lictor_api::{
    audit::{AuditLog, Prepared},
    grpc::GrpcServer,
    http,
};
use lictor_catalog::Subscribe;
use lictor_check::Runner;
use lictor_cluster::{
    Cluster, ClusterTasks, Identity, MeshSettings, ServerSettings, Suspicion,
    local::{self, Local, Registrations},
    problems,
};
use lictor_dns as dns;
use lictor_gossip::EndReason;
use lictor_io::{
    clock,
    net::tls::Tls,
    task::{SpawnBoxed, spawn, spawn_until},
    telemetry::{self, Telemetry, send_statsd},
};
use lictor_mesh::{Mesh, xds::Xds};
use lictor_raft::{self as raft, rpc};
use lictor_sources::{containers, kubernetes};
use membership::Membership;
use shared::{Addresses, LiveSettings, Metrics, Shared};

pub use data_dir::DataDir;
pub use join::{JoinAddress, JoinSettings, ParseJoinAddressError};
pub use settings::{IgnoredSecurity, PoolSettings, ReadConfig, Reloadable, Resources, Settings};
pub use socket_activation::{Activation, Configured};

/// A running agent.
pub struct Agent {
    shared: Arc<Shared>,
    tasks: JoinSet<()>,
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
/// Timeout for each step of the shutdown.
const STOP_LIMIT: Duration = Duration::from_secs(10);
/// Sizes of the Raft log in bytes at which a snapshot replaces it: the first for a log on disk, the second
/// for one in memory.
const LOG_BYTES_MAX: [usize; 2] = [16 << 20, 1 << 20];

/// Error with which a server stops if it ignores the block `acl` and its catalog has tokens.
const TOKENS_REFUSED: &str = "the catalog has access tokens, but -ignore-security-key disables access control on this server: it stops, so that it does not serve the catalog to every client; remove the flag";

/// How long a server collects network coordinates before it writes them together.
const COORDINATE_INTERVAL: Duration = Duration::from_secs(5);

impl Agent {
    /// Binds all sockets, starts all tasks, and returns. From then on the agent answers all requests that need no
    /// leader. Until there is one, DNS responses come from the stored catalog, which counts as stale.
    ///
    /// # Errors
    /// Returns what could not be bound or started. No task keeps running then.
    pub async fn start(
        identity: Arc<Identity>,
        mut settings: Settings,
        resources: Resources,
        read_config: ReadConfig,
    ) -> Result<Agent, String> {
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
                "HTTPS requires client certificates; tls.https.verify_incoming = false admits browsers without one"
            );
        }
        let state_dir = data_dir.filter(|_| !settings.in_memory);
        let (identity, seed) = read_seed(identity, &mut settings, state_dir)?;
        let (membership, pool_task) =
            membership::start(identity.clone(), &settings, state_dir, stop.clone())?;
        let (cluster, cluster_tasks) = open_cluster(&identity, &mut settings, &membership, state_dir).await?;
        configure_cluster(&cluster, &mut settings, data_dir).await;
        let datacenter_id = cluster.raft().and_then(|raft| raft.catalog().datacenter_id());
        let (wan, wan_task) =
            wan::start(identity.clone(), &settings, state_dir, datacenter_id, stop.clone())?.unzip();
        let addresses = listeners.addresses(&settings);
        let Settings { mut reloadable, pool, wan_pool, .. } = settings;
        let (results, results_queue) = mpsc::channel(CHECK_RESULTS_MAX);
        let runner =
            Runner::new(settings.checks, results, identity.node_name.clone(), cluster.alias_targets());
        runner.set_tls(resources.tls.clone());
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
        local.set_sidecar_ports(settings.sidecar_ports.clone());
        local.reload(take(&mut reloadable.services), take(&mut reloadable.checks));
        let (registrations, storage_files) =
            Registrations::open(cluster.clone(), local, data_dir, runner, reloadable.local)?;
        registrations.advertise(settings.tagged_addresses);
        registrations.set_locality(&reloadable.dns.locality);
        let mesh = Arc::new(Mesh::open(&cluster, state_dir, stop.clone()));
        let shared = Arc::new(Shared {
            settings: LiveSettings::new(&reloadable, &addresses.dns),
            addresses,
            xds: Arc::new(Xds::new(cluster.clone(), registrations.clone(), mesh.clone(), stop.clone())),
            mesh,
            cluster,
            registrations,
            membership,
            wan,
            tls: resources.tls,
            metrics,
            audit,
            leave_requested: CancellationToken::new(),
            data_dir: state_dir.map(Into::into),
            read_config,
            reload_warnings: OnceLock::new(),
        });
        let mut tasks = JoinSet::new();
        if let (Some(datacenters), Some(_)) = (shared.cluster.datacenters(), &shared.wan) {
            datacenters.set_joining(true);
        }
        let (dns_handler, https_dns) = shared.serve_dns(listeners.dns, &mut tasks, &stop);
        shared.cluster.start(&mut tasks, &stop);
        shared.registrations.set(reloadable.local, &reloadable.node_meta);
        let storage_thread = shared.registrations.start(storage_files);
        let Shared { registrations, membership, .. } = &*shared;
        tasks.spawn_boxed(local::process_check_results(registrations.clone(), results_queue, stop.clone()));
        tasks.spawn_boxed(local::run(registrations.clone(), membership.leave_started.clone(), stop.clone()));
        shared.run_pools((pool, pool_task), (wan_pool, wan_task), &agent_tls, &mut tasks, &stop);
        shared.report_problems(&mut tasks, &stop);
        shared.watch_host(&identity, &agent_tls, &mut tasks, &stop);
        shared.follow_sources(settings.containers, &mut tasks, &stop);
        shared.make_backups(settings.free_bytes_min, &mut tasks, &stop);
        invited::start(&shared, seed, &mut tasks, &stop);
        shared.send_metrics(reloadable.telemetry, &mut tasks, &stop);
        let audit_task = shared.start_audit_log(audit_file);
        let rpc = listeners.rpc.map(|server| server.with_tls(agent_tls));
        shared.serve_api((listeners.http, listeners.grpc), rpc, dns_handler, https_dns, &mut tasks, &stop);
        stop_on_error.disarm();
        Ok(Agent {
            shared,
            tasks,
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
        self.shared.reload().await
    }

    /// Sets where the warnings of the last reload are found, so that the client that has requested it can show them.
    pub fn set_reload_warnings(&self, warnings: watch::Receiver<Vec<String>>) {
        self.shared.reload_warnings.get_or_init(|| warnings);
    }

    /// Returns a token that is cancelled when a client asks over HTTP that this agent leaves.
    pub fn leave_requested(&self) -> CancellationToken {
        self.shared.leave_requested.clone()
    }

    /// Returns a future that ends once the agent can answer all requests. A server needs a leader for that. Without
    /// one, the future ends after 10 seconds, because there may be no leader before further servers are started.
    pub fn ready(&self) -> impl Future<Output = ()> + use<> {
        let mut ready = self.shared.cluster.ready();
        async move {
            let _timeout = tokio::time::timeout(READY_TIMEOUT, ready.wait_for(|ready| *ready)).await;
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

    /// Returns when a task has ended unexpectedly. The agent should stop then.
    pub async fn failed(&mut self) {
        let storage_thread = async {
            match &mut self.storage_thread {
                Some(storage_thread) => storage_thread.await,
                None => std::future::pending().await,
            }
        };
        let gate = self.shared.cluster.raft().map(|raft| raft.waiters().token_gate.refused.clone());
        let tokens_refused = gate.unwrap_or_default();
        let ended = tokio::select! {
            () = tokens_refused.cancelled() => {
                tracing::error!("{TOKENS_REFUSED}");
                return;
            }
            ended = self.tasks.join_next() => ended,
            ended = storage_thread => {
                self.storage_thread = None;
                Some(ended)
            }
            () = self.shared.membership.join_failed.cancelled() => return,
            reason = self.shared.cluster.failed() => {
                tracing::error!(reason, "Raft has stopped: this agent stops, too");
                return;
            }
        };
        match ended {
            Some(Err(error)) => tracing::error!(%error, "a task of the agent panicked: the agent stops"),
            Some(Ok(())) => tracing::error!("a task of the agent ended unexpectedly: the agent stops"),
            None => tracing::error!("all tasks of the agent have ended: the agent stops"),
        }
    }

    /// Stops all parts in order: first DNS and HTTP, then the checks, then the files, and finally Raft or
    /// RPC. A leader first transfers its leadership.
    pub async fn stop(mut self) {
        let server = self.shared.cluster.server();
        if let Some(server) = server {
            server.transfer_leadership().await;
        }
        self.stop.cancel();
        let all = async { while self.tasks.join_next().await.is_some() {} };
        if tokio::time::timeout(STOP_LIMIT, all).await.is_err() {
            tracing::warn!("some tasks of the agent did not stop in time");
        }
        let (audit_task, stops_audit) = self.audit_task;
        drop(stops_audit);
        if tokio::time::timeout(STOP_LIMIT, audit_task).await.is_err() {
            tracing::warn!("the last lines of the audit log were not written in time");
        }
        self.shared.registrations.stop(self.storage_thread).await;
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

/// The bound sockets of an agent. No connection is accepted yet.
struct Listeners {
    dns: dns::Server,
    http: http::Server,
    grpc: GrpcServer,
    /// Listener for requests of other agents. `None` on a client agent.
    rpc: Option<rpc::Server>,
}

impl Listeners {
    fn bind(
        identity: &Identity,
        settings: &Settings,
        activation: Activation,
        tls: &Arc<Tls>,
    ) -> Result<Self, String> {
        let rpc_addr = identity.server.then_some((settings.rpc.local_address, identity.server_port).into());
        let dns_addrs = activation.dns_addrs(&settings.dns_addrs);
        let http_addrs = activation.http_addrs(&settings.http_addrs);
        let https_addrs = activation.https_addrs(&settings.https_addrs);
        let listeners = dns::Listeners::new(&dns_addrs).map_err(|dns::DuplicateAddress(addr)| {
            format!(
                "the DNS address {addr} is both configured and passed by socket activation, as two sockets"
            )
        })?;
        for (addr, wildcard) in &listeners.covered {
            tracing::warn!("ignoring the DNS address {addr}, because {wildcard} includes it");
        }
        let transports = dns::TransportSettings::new(&settings.reloadable.dns);
        let dns = dns::Server::bind_with_sockets(&listeners.addrs, activation.dns, &transports)
            .and_then(|server| server.with_tls(&settings.dns_tls_addrs, tls.clone()));
        let grpc_addrs = if settings.is_grpc_tls_default { &[] } else { &settings.grpc_tls_addrs[..] };
        let http = http::Server::bind_with_inherited(&http_addrs, activation.http)
            .and_then(|server| server.with_https(&https_addrs, activation.https, tls.clone()))
            .and_then(|server| Ok((server, GrpcServer::bind(grpc_addrs, tls.clone())?)))
            .map_err(|error| format!("{error}{}", port_conflict::explain(&error.source, "TCP", error.addr)));
        let dns = dns.map_err(|error| {
            format!("{error}{}", port_conflict::explain(&error.source, error.protocol, error.addr))
        })?;
        let (http, grpc) = http?;
        Ok(Listeners {
            dns,
            grpc,
            http: http.with_unix_sockets(&settings.http_sockets).map_err(|error| error.to_string())?,
            rpc: rpc_addr.map(rpc::Server::bind).transpose().map_err(|error| {
                format!("{error}{}", port_conflict::explain(&error.source, "TCP", error.address))
            })?,
        })
    }

    fn addresses(&self, settings: &Settings) -> Addresses {
        Addresses {
            dns: self.dns.addrs().to_vec(),
            dns_tls: self.dns.tls_addrs().to_vec(),
            http: self.http.addrs().to_vec(),
            http_sockets: settings.http_sockets.iter().map(|socket| socket.path.clone()).collect(),
            https: self.http.https_addrs().to_vec(),
            grpc: self.grpc.plain_addrs().to_vec(),
            grpc_sockets: settings.grpc_sockets.iter().map(|socket| socket.path.clone()).collect(),
            grpc_tls: self.grpc.tls_addrs().to_vec(),
            gossip: settings.pool.bind,
            rpc: settings.rpc.local_address,
        }
    }
}

impl Shared {
    /// Starts the tasks that follow the LAN pool and the WAN pool, report health by gossip, and record the history.
    fn run_pools(
        &self,
        (pool, task): (PoolSettings, JoinHandle<EndReason>),
        (wan_pool, wan_task): (PoolSettings, Option<JoinHandle<EndReason>>),
        tls: &rpc::AgentTls,
        tasks: &mut JoinSet<()>,
        stop: &CancellationToken,
    ) {
        let Shared { cluster, registrations, membership, settings, .. } = self;
        let (lan, local, http) = (membership.clone(), registrations.clone(), settings.http.clone());
        let gossip = membership::run_gossip(lan, cluster.clone(), local, http, pool, task, stop.clone());
        tasks.spawn_boxed(gossip);
        if let (Some(wan), Some(task)) = (self.wan.clone(), wan_task) {
            let (tls, failed) = (tls.clone(), membership.join_failed.clone());
            tasks.spawn_boxed(wan::run(wan, cluster.clone(), wan_pool, tls, failed, task, stop.clone()));
        }
        let (pool, data_dir) = (membership.pool.clone(), self.data_dir.clone());
        spawn_until(tasks, stop, health_reports::run(cluster.clone(), registrations.clone(), pool, data_dir));
        let record = history::record(membership.history.clone(), cluster.clone(), registrations.clone());
        spawn_until(tasks, stop, record);
    }

    /// Starts the task that reports the problems of this agent to the servers.
    fn report_problems(self: &Arc<Self>, tasks: &mut JoinSet<()>, stop: &CancellationToken) {
        self.cluster.supervisor().include(self.membership.pool.supervisor());
        let own = self.clone();
        let of_mesh = move || own.mesh.problems(&own.cluster.identity().node_name, &own.registrations);
        spawn_until(tasks, stop, problems::report(self.cluster.clone(), of_mesh));
    }

    /// Starts the tasks that keep the zone files, the certificates, the networks and the recursors of this host current.
    fn watch_host(
        &self,
        identity: &Arc<Identity>,
        tls: &rpc::AgentTls,
        tasks: &mut JoinSet<()>,
        stop: &CancellationToken,
    ) {
        let (dns, supervisor) = (&self.settings.dns, self.cluster.supervisor());
        spawn_until(tasks, stop, zones::watch(self.settings.zones.clone(), dns.clone(), supervisor.clone()));
        let server_tls = identity.server.then(|| tls.clone());
        spawn_until(tasks, stop, certificates::watch(self.tls.clone(), server_tls, supervisor.clone()));
        auto_encrypt::start(self, identity, tasks, stop);
        spawn_until(tasks, stop, interfaces::watch(dns.clone()));
        spawn_until(tasks, stop, self.settings.host_recursors.clone().watch(supervisor.clone()));
    }

    /// Starts the tasks that register the containers of this host, and on a server the services of Kubernetes.
    fn follow_sources(
        &self,
        engine: Option<containers::Settings>,
        tasks: &mut JoinSet<()>,
        stop: &CancellationToken,
    ) {
        if let Some(settings) = engine {
            spawn_until(
                tasks,
                stop,
                containers::follow(settings, self.cluster.clone(), self.registrations.clone()),
            );
        }
        if self.cluster.raft().is_some() {
            spawn_until(
                tasks,
                stop,
                kubernetes::follow(self.settings.kubernetes.subscribe(), self.cluster.clone()),
            );
        }
    }

    /// Starts the tasks that make and upload the backups of a server.
    fn make_backups(&self, free_bytes_min: u64, tasks: &mut JoinSet<()>, stop: &CancellationToken) {
        let Some(server) = self.cluster.server().cloned() else { return };
        let (backups, cluster) = (self.settings.backups.clone(), self.cluster.clone());
        tasks.spawn_boxed(backup::run_uploads(backups.clone(), cluster.supervisor().clone(), stop.clone()));
        let seed_file = self.data_dir.as_ref().map(|folder| folder.join(invited::SEED_FILE));
        spawn_until(
            tasks,
            stop,
            backup::Schedule { backups, cluster, server, free_bytes_min, seed_file }.run(),
        );
    }

    /// Starts the tasks that end each interval of the metrics and send it to statsd servers.
    fn send_metrics(
        self: &Arc<Self>,
        to: telemetry::Settings,
        tasks: &mut JoinSet<()>,
        stop: &CancellationToken,
    ) {
        spawn_until(tasks, stop, metrics::close_intervals(self.clone()));
        if let Some(address) = to.statsd {
            tasks.spawn_boxed(send_statsd(address, self.metrics.telemetry.follow(), stop.clone()));
        }
        if let Some(server) = to.dogstatsd {
            let node = to.with_node.then(|| self.cluster.identity().node_name.to_string());
            tasks.spawn_boxed(server.send(node, self.metrics.telemetry.follow(), stop.clone()));
        }
    }

    /// Starts the task that writes the audit log. It ends when the guard is dropped.
    fn start_audit_log(&self, file: Prepared) -> (JoinHandle<()>, DropGuard) {
        self.audit.configure(file);
        let stop = CancellationToken::new();
        (spawn(self.audit.clone().run(self.cluster.supervisor().clone(), stop.clone())), stop.drop_guard())
    }

    /// Starts to answer DNS queries. Returns the handlers for queries that other agents forward, and for those over
    /// HTTPS.
    fn serve_dns(
        &self,
        server: dns::Server,
        tasks: &mut JoinSet<()>,
        stop: &CancellationToken,
    ) -> (dns::ForwardHandler, Arc<dns::HttpsQueries>) {
        let is_server = self.cluster.raft().is_some();
        let (state, unknown_datacenters) = match is_server {
            true => (dns::CatalogState::Incomplete, dns::UnknownDatacenters::Possible),
            false => (dns::CatalogState::Forwarded, dns::UnknownDatacenters::Forwarded),
        };
        let freshness = Arc::new(dns::Freshness::new(state));
        if let Some(raft) = self.cluster.raft() {
            spawn_until(tasks, stop, freshness::follow(raft.clone(), freshness.clone()));
        }
        if let Some(replica) = self.cluster.replica() {
            let (state, settings) = (replica.state(), self.settings.dns.clone());
            spawn_until(tasks, stop, freshness::follow_replica(state, settings, freshness.clone()));
        }
        let has_acls = self.cluster.acls().is_some();
        let (catalog, token_catalogs) = match self.cluster.server().filter(|_| has_acls) {
            Some(server) => {
                let permitted = raft::publish::Published::default();
                tasks.spawn_boxed(server.clone().publish_permitted(permitted.clone(), stop.clone()));
                let (server, tokens) = (server.clone(), self.cluster.tokens().clone());
                (permitted, Some(Arc::new(forward::TokenCatalogs { server, tokens }) as _))
            }
            // The replica of a client agent has only what its token may read.
            None => (self.cluster.published(), None),
        };
        let published = dns::Published {
            catalog,
            settings: self.settings.dns.clone(),
            zones: self.settings.zones.published.clone(),
            freshness,
            datacenters: Arc::new(ArcSwap::from_pointee(dns::Datacenters::new([], unknown_datacenters))),
            counters: self.metrics.dns.clone(),
            rights: if has_acls { dns::Rights::OwnToken } else { dns::Rights::Unlimited },
            token_catalogs,
            failed_hosts: Arc::default(),
            primary: Arc::new(dns::Primary::new(self.cluster.published())),
        };
        if let Some(own) = self.cluster.server() {
            let marker = transfers::Marker {
                cluster: self.cluster.clone(),
                server: own.clone(),
                settings: self.settings.dns.clone(),
                primary: published.primary.clone(),
                listeners: self.addresses.dns.iter().map(SocketAddr::ip).collect(),
                is_durable: self.data_dir.is_some(),
                former_zone_expiry: Default::default(),
                secondary_serial: Default::default(),
            };
            spawn_until(tasks, stop, marker.run());
        }
        let (cluster, local) = (self.cluster.clone(), self.registrations.clone());
        spawn_until(tasks, stop, failed_hosts::publish(cluster, local, published.clone()));
        let datacenters = published.datacenters.clone();
        let settings = self.settings.dns.clone();
        spawn_until(tasks, stop, datacenters::publish(self.cluster.clone(), settings, datacenters));
        let forwarder = Arc::new(forward::DatacenterForward { cluster: self.cluster.clone() });
        let server = match is_server {
            true => server.with_datacenter_forwarder(forwarder.clone()),
            false => server.with_forwarder(Arc::new(forward::DnsForward { cluster: self.cluster.clone() })),
        };
        let handler = dns::ForwardHandler::new(published.clone(), forwarder);
        let (https_queries, served) = server.start(published, stop.clone());
        tasks.spawn_boxed(async move {
            if let Err(error) = served.await {
                tracing::error!(%error, "the DNS server failed");
            }
        });
        (handler, Arc::new(https_queries))
    }

    /// Starts to answer HTTP requests and gRPC calls, and on a server also requests of other agents.
    fn serve_api(
        self: &Arc<Self>,
        (http, grpc): (http::Server, GrpcServer),
        rpc: Option<rpc::Server>,
        dns_handler: dns::ForwardHandler,
        https_dns: Arc<dns::HttpsQueries>,
        tasks: &mut JoinSet<()>,
        stop: &CancellationToken,
    ) {
        let api = http::Api::new(
            self.cluster.clone(),
            self.registrations.clone(),
            self.clone(),
            https_dns,
            self.settings.http.clone(),
            stop.clone(),
        );
        let api = Arc::new(api.with_mesh(self.mesh.clone(), self.xds.clone()).with_audit(self.audit.clone()));
        if self.cluster.is_mesh_enabled() {
            tasks.spawn_boxed(api.clone().follow_mesh());
            let (registrations, tokens) = (self.registrations.clone(), self.cluster.tokens().clone());
            spawn_until(tasks, stop, self.mesh.clone().prefetch(registrations, tokens));
        }
        if let (Some(rpc), Some(server)) = (rpc, self.cluster.server().cloned()) {
            let (http, cluster) = (http.forward_handler(api.clone()), self.cluster.clone());
            let hosts = invited::Admissions::new(self.clone(), server.clone());
            let (dns, audit) = (dns_handler, self.audit.clone());
            let inner = Arc::new(rpc_handler::RpcHandler { cluster, server, http, dns, hosts, audit });
            let handler = Arc::new(rpc_audit::AuditedHandler { inner, peer: None });
            let (limits, stop) = (self.settings.rpc_limits.clone(), stop.clone());
            tasks.spawn_boxed(async move {
                if let Err(error) = rpc.run(handler, limits, stop).await {
                    tracing::error!(%error, "the RPC server failed: requests of other agents are not answered");
                }
            });
        }
        let grpc = grpc.with_api(api.clone(), &http).run(stop.clone());
        tasks.spawn_boxed(async move {
            if let Err(error) = grpc.await {
                tracing::error!(%error, "the server for gRPC failed");
            }
        });
        tasks.spawn_boxed(async move {
            if let Err(error) = http.run(api).await {
                tracing::error!(%error, "the HTTP server failed");
            }
        });
    }
}

/// Adds TLS to the settings of RPC. A server also gets the gossip tags with which it announces TLS, gRPC and access
/// control.
fn secure_rpc(
    identity: &Identity,
    settings: &mut Settings,
    tls: &Arc<Tls>,
    grpc: &GrpcServer,
) -> rpc::AgentTls {
    let agent_tls = rpc::AgentTls::new(tls.clone(), &settings.reloadable.dns.domain, &identity.datacenter);
    settings.rpc.tls = Some(agent_tls.clone());
    if identity.server {
        let use_tls = agent_tls.has_authorities().then(|| ("use_tls".into(), "1".into()));
        let ports = [("grpc_port", grpc.plain_addrs()), ("grpc_tls_port", grpc.tls_addrs())];
        let grpc_port = ports
            .into_iter()
            .filter_map(|(tag, addrs)| Some((tag.into(), addrs.first()?.port().to_string().into())));
        let acls = settings.acls.as_ref().map(|_| ("acls".into(), "1".into()));
        settings.pool.server_tags = use_tls.into_iter().chain(grpc_port).chain(acls).collect();
        settings.wan_pool.server_tags = settings.pool.server_tags.clone();
    }
    if identity.server && agent_tls.accepts_plain() {
        warn_of_plain_rpc((settings.rpc.local_address, identity.server_port).into(), settings.acls.is_some());
    }
    agent_tls
}

/// Lets the first server of `lictor init` create its datacenter, with the first management token.
fn read_seed(
    identity: Arc<Identity>,
    settings: &mut Settings,
    state_dir: Option<&Path>,
) -> Result<(Arc<Identity>, Option<invited::Seed>), String> {
    let state_dir = state_dir.filter(|_| identity.server && settings.reloadable.tls.auto_encrypt.is_invited);
    let Some(seed) = state_dir.map(invited::Seed::read).transpose()?.flatten() else {
        return Ok((identity, None));
    };
    if let Some(acls) = &mut settings.acls {
        acls.initial_management = seed.management.clone();
    }
    Ok((Identity { bootstrap_expect: 1, ..Identity::clone(&identity) }.into(), Some(seed)))
}

/// Opens Raft on a server, or the connection to the servers on a client agent.
///
/// # Errors
/// If the stored state cannot be used, or if it has tokens although this server ignores access control.
async fn open_cluster(
    identity: &Arc<Identity>,
    settings: &mut Settings,
    membership: &Membership,
    state_dir: Option<&Path>,
) -> Result<(Arc<Cluster>, ClusterTasks), String> {
    let timing = &settings.pool.timing;
    let server = identity.server.then(|| ServerSettings {
        pool: Some(membership.pool.clone()),
        raft: raft::Settings {
            peer: raft::Peer {
                node_id: identity.node_id,
                name: identity.node_name.clone(),
                address: (identity.advertise, identity.server_port).into(),
            },
            timing: raft::Timing::new(settings.raft_multiplier),
            log_bytes_max: LOG_BYTES_MAX[usize::from(state_dir.is_none())],
            folder: state_dir.map(|folder| folder.join("raft")),
            free_bytes_min: settings.free_bytes_min,
        },
        mass_failure: settings.mass_failure,
        suspicion: Suspicion { multiplier: timing.suspicion_mult, probe_interval: timing.probe_interval },
        coordinate_interval: COORDINATE_INTERVAL,
    });
    let (members, rpc, acls) = (membership.pool.members(), settings.rpc.clone(), settings.acls.take());
    let replicas = settings.replicas.clone();
    let (cluster, cluster_tasks) =
        Cluster::open(identity.clone(), members, rpc, replicas, state_dir, acls, server).await?;
    cluster.set_ignored_keys(take(&mut settings.ignored_security.keys));
    if let Some(raft) = cluster.raft().filter(|_| settings.ignored_security.lacks_acls) {
        let gate = &raft.waiters().token_gate;
        gate.close(|| raft.catalog());
        if gate.refused.is_cancelled() {
            let _timeout = tokio::time::timeout(STOP_LIMIT, cluster_tasks.stop()).await;
            return Err(TOKENS_REFUSED.into());
        }
    }
    cluster.admission().follow(membership.pool.admitted());
    Ok((cluster, cluster_tasks))
}

/// Passes the settings of the mesh and of autopilot to the cluster, and loads the tokens of this agent.
async fn configure_cluster(cluster: &Cluster, settings: &mut Settings, data_dir: Option<&Path>) {
    let Reloadable { dns, tls, tokens, .. } = &mut settings.reloadable;
    let (domain, signs_agents) = (dns.domain.as_str().into(), tls.auto_encrypt.allows);
    cluster.configure_mesh(MeshSettings { domain, signs_agents, ..settings.mesh.clone() });
    if let Some(server) = cluster.server() {
        settings.autopilot.take().into_iter().for_each(|autopilot| server.configure_autopilot(autopilot));
        server.set_joining(!settings.pool.joining.addresses.is_empty());
    }
    let token_file = data_dir.filter(|_| settings.saves_tokens).map(|folder| folder.join("acl-tokens.json"));
    cluster.tokens().open(take(tokens), token_file).await;
}

/// Warns if other hosts can use the RPC port of this server without TLS. `acls` says whether access control is enabled.
fn warn_of_plain_rpc(listener: SocketAddr, acls: bool) {
    let port = listener.port();
    let advice = "set verify_incoming in tls.internal_rpc, or protect the port with a firewall";
    if acls {
        tracing::warn!(
            port,
            "this server accepts requests of other agents without TLS: every host that reaches this port can take part in Raft, and read and change everything in spite of access control; {advice}"
        );
    } else if let Some(address) = interfaces::public_address(listener.ip()) {
        tracing::warn!(
            port,
            "this server accepts requests without TLS at the public address {address}: every host that reaches this port can change the catalog; {advice}"
        );
    } else if !listener.ip().is_loopback() {
        tracing::warn!(
            port,
            "this server accepts other hosts without TLS: every host that reaches this port can change the catalog; {advice}"
        );
    }
}

#[cfg(test)]
mod tests;
