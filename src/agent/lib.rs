//! Starts, connects, reloads and stops the parts of an agent: the servers for DNS, HTTP and RPC, the connection to the
//! datacenter ([`lictor_cluster`]), the registrations ([`lictor_cluster::local`]), and the membership in the gossip pool.

mod auto_encrypt;
mod certificates;
pub mod config;
mod data_dir;
mod datacenters;
mod debug_config;
mod events;
mod failed_hosts;
mod forward;
mod freshness;
mod gossip_metrics;
mod grpc_ports;
mod history;
mod host;
mod http_api;
mod interfaces;
mod join;
mod join_command;
mod keyring;
mod members;
mod membership;
mod metrics;
pub mod port_conflict;
mod rpc_handler;
mod settings;
mod shared;
mod socket_activation;
mod stats;
mod transfers;
mod wan;
mod zones;

use std::{mem::take, net::SocketAddr, sync::Arc, time::Duration};

use arc_swap::ArcSwap;
use chrono::Utc;
use tokio::{
    sync::mpsc,
    task::{JoinHandle, JoinSet},
};
use tokio_util::sync::CancellationToken;

use lictor_api::{grpc::GrpcServer, http};
use lictor_catalog::Subscribe;
use lictor_check::Runner;
use lictor_cluster::{
    Cluster, ClusterTasks, Identity, MeshSettings, ServerSettings, Suspicion,
    local::{self, Local, Registrations},
};
use lictor_dns as dns;
use lictor_io::{
    net::tls::Tls,
    task::{SpawnBoxed, spawn_until},
    telemetry::{Telemetry, send_statsd},
};
use lictor_mesh::{Mesh, xds::Xds};
use lictor_raft::{self as raft, rpc};
use shared::{Addresses, LiveSettings, Metrics, Shared};

pub use data_dir::DataDir;
pub use join::{JoinAddress, JoinSettings, ParseJoinAddressError};
pub use membership::PoolSettings;
pub use settings::{IgnoredSecurity, ReadConfig, Reloadable, Resources, Settings};
pub use socket_activation::{Activation, Configured};

/// A running agent.
pub struct Agent {
    shared: Arc<Shared>,
    tasks: JoinSet<()>,
    /// Thread that saves the registrations. `None` without a data directory.
    storage_thread: Option<JoinHandle<()>>,
    cluster_tasks: ClusterTasks,
    services: CancellationToken,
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
        settings: Settings,
        resources: Resources,
        read_config: ReadConfig,
    ) -> Result<Agent, String> {
        let mut listeners = Listeners::bind(
            &settings.reloadable.dns,
            resources.activation,
            &settings,
            &resources.tls,
            identity.server.then_some((settings.rpc.local_address, identity.server_port).into()),
        )?;
        grpc_ports::bind_optional(&mut listeners.grpc, &settings, &identity);
        let Settings { mut reloadable, mut rpc, mut pool, mut wan_pool, encryption, .. } = settings;
        let agent_tls =
            rpc::AgentTls::new(resources.tls.clone(), &reloadable.dns.domain, &identity.datacenter);
        rpc.tls = Some(agent_tls.clone());
        if identity.server {
            let use_tls = agent_tls.has_authorities().then(|| ("use_tls".into(), "1".into()));
            let grpc =
                [("grpc_port", listeners.grpc.plain_addrs()), ("grpc_tls_port", listeners.grpc.tls_addrs())];
            let grpc_port = grpc
                .into_iter()
                .filter_map(|(tag, addrs)| Some((tag.into(), addrs.first()?.port().to_string().into())));
            let acls = settings.acls.as_ref().map(|_| ("acls".into(), "1".into()));
            pool.server_tags = use_tls.into_iter().chain(grpc_port).chain(acls).collect();
            wan_pool.server_tags = pool.server_tags.clone();
        }
        if identity.server && agent_tls.accepts_plain() {
            warn_of_plain_rpc((rpc.local_address, identity.server_port).into(), settings.acls.is_some());
        }
        let services = CancellationToken::new();
        // Stops the tasks that were already started if a later step fails.
        let stop_on_error = services.clone().drop_guard();
        let data_dir = resources.data_dir.as_ref().map(DataDir::path);
        if !settings.https_addrs.is_empty() && resources.tls.current().settings().https.verify_incoming {
            tracing::info!(
                "HTTPS requires client certificates; tls.https.verify_incoming = false admits browsers without one"
            );
        }
        let state_dir = data_dir.filter(|_| !settings.in_memory);
        let (membership, pool_task) = membership::start(
            identity.clone(),
            &pool,
            reloadable.http.coordinates,
            encryption.clone(),
            state_dir,
            services.clone(),
        )?;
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
            suspicion: Suspicion {
                multiplier: pool.timing.suspicion_mult,
                probe_interval: pool.timing.probe_interval,
            },
            coordinate_interval: COORDINATE_INTERVAL,
        });
        let rpc_address = rpc.local_address;
        let members = membership.pool.members();
        let opened = Cluster::open(
            identity.clone(),
            members,
            rpc,
            settings.replicas,
            state_dir,
            settings.acls,
            server,
        )
        .await?;
        let (cluster, cluster_tasks) = opened;
        cluster.set_ignored_keys(settings.ignored_security.keys);
        if let Some(raft) = cluster.raft().filter(|_| settings.ignored_security.lacks_acls) {
            let gate = &raft.waiters().token_gate;
            gate.close(|| raft.catalog());
            if gate.refused.is_cancelled() {
                let _timeout = tokio::time::timeout(STOP_LIMIT, cluster_tasks.stop()).await;
                return Err(TOKENS_REFUSED.into());
            }
        }
        cluster.admission().follow(membership.pool.admitted());
        let (domain, signs_agents) =
            (reloadable.dns.domain.as_str().into(), reloadable.tls.auto_encrypt.allows);
        cluster.configure_mesh(MeshSettings { domain, signs_agents, ..settings.mesh });
        if let Some(server) = cluster.server() {
            settings.autopilot.into_iter().for_each(|autopilot| server.configure_autopilot(autopilot));
            server.set_joining(!pool.joining.addresses.is_empty());
        }
        let token_file =
            data_dir.filter(|_| settings.saves_tokens).map(|folder| folder.join("acl-tokens.json"));
        cluster.tokens().open(take(&mut reloadable.tokens), token_file).await;
        let wan = wan::start(
            identity.clone(),
            &wan_pool,
            reloadable.http.coordinates,
            &encryption,
            state_dir,
            cluster.raft().and_then(|raft| raft.catalog().datacenter_id()),
            services.clone(),
        )?;
        let (wan, wan_task) = wan.unzip();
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
            start: Utc::now(),
        };
        let mut local = Local::default();
        local.set_sidecar_ports(settings.sidecar_ports.clone());
        local.reload(take(&mut reloadable.services), take(&mut reloadable.checks));
        let (registrations, storage_files) =
            Registrations::open(cluster.clone(), local, data_dir, runner, reloadable.local)?;
        registrations.advertise(settings.tagged_addresses);
        registrations.set_locality(&reloadable.dns.locality);
        let mesh = Arc::new(Mesh::open(&cluster, state_dir, services.clone()));
        let shared = Arc::new(Shared {
            settings: LiveSettings::new(&reloadable),
            addresses: Addresses {
                dns: listeners.dns.addrs().to_vec(),
                http: listeners.http.addrs().to_vec(),
                https: listeners.http.https_addrs().to_vec(),
                grpc: listeners.grpc.plain_addrs().to_vec(),
                grpc_sockets: settings.grpc_sockets.into_iter().map(|socket| socket.path).collect(),
                grpc_tls: listeners.grpc.tls_addrs().to_vec(),
                gossip: pool.bind,
                rpc: rpc_address,
            },
            xds: Arc::new(Xds::new(cluster.clone(), registrations.clone(), mesh.clone(), services.clone())),
            mesh,
            cluster,
            registrations,
            membership,
            wan,
            tls: resources.tls,
            metrics,
            leave_requested: CancellationToken::new(),
            data_dir: state_dir.map(Into::into),
            read_config,
        });
        let mut tasks = JoinSet::new();
        if let (Some(datacenters), Some(_)) = (shared.cluster.datacenters(), &shared.wan) {
            datacenters.set_joining(true);
        }
        let (dns_handler, https_dns) = shared.serve_dns(listeners.dns, &mut tasks, &services);
        shared.cluster.start(&mut tasks, &services);
        shared.registrations.set(reloadable.local, &reloadable.node_meta);
        let storage_thread = shared.registrations.start(storage_files);
        let Shared { cluster, registrations, membership, settings, .. } = &*shared;
        tasks.spawn_boxed(local::process_check_results(
            registrations.clone(),
            results_queue,
            services.clone(),
        ));
        tasks.spawn_boxed(local::run(
            registrations.clone(),
            membership.leave_started.clone(),
            services.clone(),
        ));
        tasks.spawn_boxed(membership::run_gossip(
            membership.clone(),
            cluster.clone(),
            registrations.clone(),
            settings.http.clone(),
            pool,
            pool_task,
            services.clone(),
        ));
        if let (Some(wan), Some(task)) = (&shared.wan, wan_task) {
            tasks.spawn_boxed(wan::run(
                wan.clone(),
                cluster.clone(),
                wan_pool,
                agent_tls.clone(),
                membership.join_failed.clone(),
                task,
                services.clone(),
            ));
        }
        let record = history::record(membership.history.clone(), cluster.clone(), registrations.clone());
        spawn_until(&mut tasks, &services, record);
        spawn_until(&mut tasks, &services, zones::watch(settings.zones.clone(), settings.dns.clone()));
        let own_certificate = identity.server.then(|| agent_tls.clone());
        spawn_until(&mut tasks, &services, certificates::watch(shared.tls.clone(), own_certificate));
        auto_encrypt::start(&shared, &identity, &mut tasks, &services);
        spawn_until(&mut tasks, &services, interfaces::watch(settings.dns.clone()));
        spawn_until(&mut tasks, &services, metrics::close_intervals(shared.clone()));
        if let Some(address) = reloadable.telemetry.statsd {
            let intervals = shared.metrics.telemetry.follow();
            tasks.spawn_boxed(send_statsd(address, intervals, services.clone()));
        }
        if let Some(server) = reloadable.telemetry.dogstatsd {
            let node = reloadable.telemetry.with_node.then(|| identity.node_name.to_string());
            tasks.spawn_boxed(server.send(node, shared.metrics.telemetry.follow(), services.clone()));
        }
        let rpc_listener = listeners.rpc.map(|server| server.with_tls(agent_tls));
        shared.serve_api(
            (listeners.http, listeners.grpc),
            rpc_listener,
            dns_handler,
            https_dns,
            &mut tasks,
            &services,
        );
        stop_on_error.disarm();
        Ok(Agent { shared, tasks, storage_thread, cluster_tasks, services, _data_dir: resources.data_dir })
    }

    /// Reads the configuration again and applies it. If it has any error, nothing changes.
    ///
    /// # Errors
    /// Returns all errors, one per line.
    pub async fn reload(&self) -> Result<(), String> {
        self.shared.reload().await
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
        self.services.cancel();
        let all = async { while self.tasks.join_next().await.is_some() {} };
        if tokio::time::timeout(STOP_LIMIT, all).await.is_err() {
            tracing::warn!("some tasks of the agent did not stop in time");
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
        settings: &dns::Settings,
        activation: Activation,
        addresses: &Settings,
        tls: &Arc<Tls>,
        rpc_addr: Option<SocketAddr>,
    ) -> Result<Listeners, String> {
        let dns_addrs = activation.dns_addrs(&addresses.dns_addrs);
        let http_addrs = activation.http_addrs(&addresses.http_addrs);
        let https_addrs = activation.https_addrs(&addresses.https_addrs);
        let listeners = dns::Listeners::new(&dns_addrs).map_err(|dns::DuplicateAddress(addr)| {
            format!(
                "the DNS address {addr} is both configured and passed by socket activation, as two sockets"
            )
        })?;
        for (addr, wildcard) in &listeners.covered {
            tracing::warn!("ignoring the DNS address {addr}, because {wildcard} includes it");
        }
        let transports = dns::TransportSettings::new(settings);
        let dns = dns::Server::bind_with_sockets(&listeners.addrs, activation.dns, &transports)
            .and_then(|server| server.with_tls(&addresses.dns_tls_addrs, tls.clone()));
        let grpc_addrs = if addresses.is_grpc_tls_default { &[] } else { &addresses.grpc_tls_addrs[..] };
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
            http: http.with_unix_sockets(&addresses.http_sockets).map_err(|error| error.to_string())?,
            rpc: rpc_addr.map(rpc::Server::bind).transpose().map_err(|error| {
                format!("{error}{}", port_conflict::explain(&error.source, "TCP", error.address))
            })?,
        })
    }
}

impl Shared {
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
            };
            spawn_until(tasks, stop, marker.run());
        }
        let members = self.cluster.members();
        spawn_until(tasks, stop, failed_hosts::publish(members, published.failed_hosts.clone()));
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
        let api = Arc::new(api.with_mesh(self.mesh.clone(), self.xds.clone()));
        if self.cluster.is_mesh_enabled() {
            tasks.spawn_boxed(api.clone().follow_mesh());
            let (registrations, tokens) = (self.registrations.clone(), self.cluster.tokens().clone());
            spawn_until(tasks, stop, self.mesh.clone().prefetch(registrations, tokens));
        }
        if let (Some(rpc), Some(server)) = (rpc, self.cluster.server().cloned()) {
            let (http, cluster) = (http.forward_handler(api.clone()), self.cluster.clone());
            let handler = Arc::new(rpc_handler::RpcHandler { cluster, server, http, dns: dns_handler });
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
    }
}

#[cfg(test)]
mod tests;
