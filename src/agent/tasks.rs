//! Starts the tasks of an agent.

use std::{net::SocketAddr, sync::Arc};

use arc_swap::ArcSwap;
use futures_util::future::BoxFuture;
use tokio::task::{JoinHandle, JoinSet};
use tokio_util::sync::{CancellationToken, DropGuard};

use super::{
    backup,
    dns::{
        datacenters, failed_hosts, failover_replicas, forward, freshness, rights, start, transfers, zones,
    },
    gossip::{blocked_packets, health_reports, membership, no_leader, overload, shortage, unreachable, wan},
    history,
    host::{certificates, interfaces, presence, resolver},
    http::metrics,
    names::Reporter,
    rpc::{audit::AuditedHandler, handler::RpcHandler},
    shared::Shared,
};
use lictor_admission::{Admissions, SEED_FILE, SNAPSHOT_FILE, restore::ORIGINAL_FILE, services::served};
use lictor_api::{audit::Prepared, grpc::GrpcServer, http};
use lictor_cluster::{Identity, problems};
use lictor_config::agent::PoolSettings;
use lictor_dns as dns;
use lictor_gossip::EndReason;
use lictor_io::{
    task::{SpawnBoxed, spawn, spawn_until},
    telemetry::{self, send_statsd},
};
use lictor_raft as raft;
use lictor_rpc as rpc;
use lictor_sources::{containers, kubernetes};

impl Shared {
    /// Starts a task that uses the token of this agent. It waits until that is stored, so that it logs no false refusal.
    pub(super) fn spawn_with_token(
        &self,
        task: BoxFuture<'static, ()>,
        tasks: &mut JoinSet<()>,
        stop: &CancellationToken,
    ) {
        let (stored, stop) = (self.token_stored.clone(), stop.clone());
        tasks.spawn_boxed(async move {
            stop.run_until_cancelled(stored.cancelled()).await;
            task.await;
        });
    }

    /// Starts a task that reads the requests of clients, once the agent can answer them.
    fn spawn_listener(
        &self,
        tasks: &mut JoinSet<()>,
        stop: &CancellationToken,
        listener: impl Future<Output = ()> + Send + 'static,
    ) {
        let serves = stop.clone().run_until_cancelled_owned(self.serves.clone().cancelled_owned());
        tasks.spawn_boxed(async move {
            if serves.await.is_some() {
                listener.await;
            }
        });
    }

    /// Starts the tasks that prepare a permanent host for a restart, and announce that this agent is cut off.
    pub(super) fn stay_present(self: &Arc<Self>, tasks: &mut JoinSet<()>, stop: &CancellationToken) {
        if let Some(data_dir) = self.data_dir.as_ref().filter(|_| self.departure.is_configured) {
            tasks.spawn_boxed(self.registrations.remember_checks(data_dir, stop.clone()));
        }
        spawn_until(tasks, stop, presence::announce(self.clone()));
    }

    /// Starts the tasks that follow the LAN pool and the WAN pool.
    pub(super) fn run_pools(
        &self,
        (pool, task): (PoolSettings, JoinHandle<EndReason>),
        (wan_pool, wan_task): (PoolSettings, Option<JoinHandle<EndReason>>),
        tasks: &mut JoinSet<()>,
        stop: &CancellationToken,
    ) {
        let Shared { cluster, registrations, membership, settings, .. } = self;
        let (lan, local, http) = (membership.clone(), registrations.clone(), settings.http.clone());
        let gossip = membership::run_gossip(lan, cluster.clone(), local, http, pool, task, stop.clone());
        tasks.spawn_boxed(gossip);
        if let (Some(wan), Some(task)) = (self.wan.clone(), wan_task) {
            let failed = membership.join_failed.clone();
            tasks.spawn_boxed(wan::run(wan, cluster.clone(), wan_pool, failed, task, stop.clone()));
        }
    }

    /// Starts the tasks that notice blocked packets, report health by gossip, and record the history.
    pub(super) fn watch_pools(&self, tasks: &mut JoinSet<()>, stop: &CancellationToken) {
        let Shared { cluster, registrations, membership, .. } = self;
        for pool in [&membership.pool].into_iter().chain(self.wan.as_ref().map(|wan| &wan.pool)) {
            spawn_until(tasks, stop, blocked_packets::watch(pool.clone(), cluster.supervisor().clone()));
        }
        let (pool, data_dir) = (membership.pool.clone(), self.data_dir.clone());
        spawn_until(
            tasks,
            stop,
            health_reports::run(cluster.clone(), registrations.clone(), pool, data_dir, self.lacks_address),
        );
        if cluster.identity().server {
            spawn_until(
                tasks,
                stop,
                no_leader::announce(cluster.clone(), registrations.clone(), membership.pool.clone()),
            );
            spawn_until(tasks, stop, unreachable::watch(cluster.clone(), membership.pool.clone()));
        }
        let record = history::record(membership.history.clone(), cluster.clone(), registrations.clone());
        spawn_until(tasks, stop, record);
    }

    /// Starts the task that writes the history of health on a server.
    pub(super) fn record_health(
        &self,
        free_bytes_min: u64,
        tasks: &mut JoinSet<()>,
        stop: &CancellationToken,
    ) {
        if let Some(history) = self.health_history.clone() {
            let (data_dir, supervisor) = (self.data_dir.clone(), self.cluster.supervisor());
            tasks.spawn_boxed(history.record(data_dir, free_bytes_min, supervisor, stop.clone()));
        }
    }

    /// Starts the tasks that report the problems of this agent to the servers.
    pub(super) fn report_problems(self: &Arc<Self>, tasks: &mut JoinSet<()>, stop: &CancellationToken) {
        self.cluster.supervisor().include(self.membership.pool.supervisor());
        self.wan.iter().for_each(|wan| self.cluster.supervisor().include(wan.pool.supervisor()));
        let own = self.clone();
        let of_mesh = move || own.mesh.problems(&own.cluster.identity().node_name, &own.registrations);
        let own = self.clone();
        let further = move || [of_mesh(), own.notes_of_containers()].concat();
        spawn_until(tasks, stop, lictor_cluster::probe_datacenters(self.cluster.clone()));
        spawn_until(tasks, stop, problems::report(self.cluster.clone(), further));
        if let Some(counters) = self.metrics.rpc_server.clone() {
            let pool = self.membership.pool.clone();
            spawn_until(tasks, stop, overload::announce(self.cluster.clone(), pool, counters));
        }
        spawn_until(tasks, stop, shortage::announce(self.cluster.clone(), self.membership.pool.clone()));
    }

    /// Starts the tasks that watch the names in use. `queries` is `None` on a light host.
    pub(super) fn watch_names(
        &self,
        queries: Option<Arc<dns::HttpsQueries>>,
        tasks: &mut JoinSet<()>,
        stop: &CancellationToken,
    ) {
        let reporter = Reporter {
            cluster: self.cluster.clone(),
            registrations: self.registrations.clone(),
            counters: self.metrics.dns.clone(),
            settings: self.settings.dns.clone(),
            server: self.names.clone(),
        };
        spawn_until(tasks, stop, reporter.run(queries.is_none()));
        if let (Some(names), Some(queries)) = (self.names.clone(), queries) {
            names.start(queries, tasks, stop);
        }
    }

    /// Starts the tasks that keep the zone files, the certificates, the networks and the recursors of this host current.
    pub(super) fn watch_host(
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
        if let Some(directory) = self.tls.current().settings().service_certificates.clone() {
            let registrations = self.registrations.clone();
            spawn_until(
                tasks,
                stop,
                served::watch(directory, self.cluster.clone(), move || registrations.services()),
            );
        }
        spawn_until(tasks, stop, interfaces::watch(dns.clone(), self.cluster.supervisor().clone()));
        spawn_until(tasks, stop, self.settings.host_recursors.clone().watch(supervisor.clone()));
    }

    /// Starts the tasks that register the containers of this host, and on a server the services of Kubernetes.
    pub(super) fn follow_sources(
        &self,
        engine: Option<containers::Settings>,
        tasks: &mut JoinSet<()>,
        stop: &CancellationToken,
    ) {
        if let Some(settings) = engine {
            spawn_until(
                tasks,
                stop,
                containers::follow(
                    settings,
                    self.cluster.clone(),
                    self.registrations.clone(),
                    self.containers.clone(),
                ),
            );
        }
        if self.cluster.raft().is_some() {
            spawn_until(
                tasks,
                stop,
                kubernetes::follow(
                    self.settings.kubernetes.subscribe(),
                    self.cluster.clone(),
                    self.settings.kubernetes_notes.clone(),
                ),
            );
        }
    }

    /// Starts the tasks that make and upload the backups of a server.
    pub(super) fn make_backups(
        &self,
        free_bytes_min: u64,
        tasks: &mut JoinSet<()>,
        stop: &CancellationToken,
    ) {
        let Some(server) = self.cluster.server().cloned() else { return };
        let (backups, cluster) = (self.settings.backups.clone(), self.cluster.clone());
        tasks.spawn_boxed(backup::run_uploads(backups.clone(), cluster.supervisor().clone(), stop.clone()));
        let seed_file = self.data_dir.as_ref().map(|folder| folder.join(SEED_FILE));
        let has_file = |name| self.data_dir.as_ref().is_some_and(|folder| folder.join(name).exists());
        // A trial has no original, and must not upload its backups.
        let is_restoring = has_file(SNAPSHOT_FILE) && has_file(ORIGINAL_FILE);
        if is_restoring
            && backups.settings.borrow().as_ref().is_some_and(|settings| settings.upload.is_none())
        {
            tracing::warn!(
                "the backups of this restored server stay on its host, because a snapshot has no configuration; set lictor.backup.upload again"
            );
        }
        let undo = backup::Undo {
            backups: backups.clone(),
            cluster: cluster.clone(),
            free_bytes_min,
            seed_file: seed_file.clone(),
        };
        spawn_until(tasks, stop, undo.start(&server));
        let http = self.settings.http.clone();
        let numbers = Arc::new(backup::Numbers::open(&server, cluster.members(), self.data_dir.as_deref()));
        spawn_until(tasks, stop, backup::announce_oldest(backups.clone(), self.membership.pool.clone()));
        spawn_until(tasks, stop, numbers.clone().run(backups.clone(), self.membership.pool.clone()));
        spawn_until(
            tasks,
            stop,
            backup::Schedule { backups, numbers, cluster, server, free_bytes_min, http, seed_file }.run(),
        );
    }

    /// Starts the tasks that end each interval of the metrics and send it to statsd servers.
    pub(super) fn send_metrics(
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
    pub(super) fn start_audit_log(&self, file: Prepared) -> (JoinHandle<()>, DropGuard) {
        self.audit.configure(file);
        let stop = CancellationToken::new();
        (spawn(self.audit.clone().run(self.cluster.supervisor().clone(), stop.clone())), stop.drop_guard())
    }

    /// Starts to answer DNS queries. Returns the handlers for queries that other agents forward, and for those over
    /// HTTPS.
    pub(super) fn serve_dns(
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
        if let Some(server) = self.cluster.server() {
            spawn_until(tasks, stop, freshness::follow(server.clone(), freshness.clone()));
        }
        if let Some(replica) = self.cluster.replica() {
            let (state, settings) = (replica.state(), self.settings.dns.clone());
            spawn_until(tasks, stop, freshness::follow_replica(state, settings, freshness.clone()));
        }
        let has_acls = self.cluster.acls().is_some();
        if has_acls && !self.addresses.dns.is_empty() {
            spawn_until(tasks, stop, rights::watch(self.cluster.clone()));
        }
        let (catalog, token_catalogs) = match self.cluster.server().filter(|_| has_acls) {
            Some(server) => {
                let permitted = raft::publish::Published::default();
                self.spawn_with_token(
                    server.clone().publish_permitted(permitted.clone(), stop.clone()),
                    tasks,
                    stop,
                );
                (permitted, Some(Arc::new(forward::TokenCatalogs { server: server.clone() }) as _))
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
        let pool = self.membership.pool.clone();
        spawn_until(tasks, stop, failed_hosts::publish(cluster, local, pool, published.clone()));
        if !is_server && self.departure.is_configured {
            spawn_until(tasks, stop, failover_replicas::keep(self.cluster.clone(), published.clone()));
        }
        let datacenters = published.datacenters.clone();
        let settings = self.settings.dns.clone();
        spawn_until(tasks, stop, datacenters::publish(self.cluster.clone(), settings, datacenters));
        let forwarder = Arc::new(forward::DatacenterForward { cluster: self.cluster.clone() });
        let server = match is_server {
            true => server.with_datacenter_forwarder(forwarder.clone()),
            false => server.with_forwarder(Arc::new(forward::DnsForward { cluster: self.cluster.clone() })),
        };
        let handler = dns::ForwardHandler::new(published.clone(), forwarder);
        spawn_until(
            tasks,
            stop,
            start::open_when_ready(
                self.cluster.clone(),
                published.clone(),
                self.lacks_address,
                self.serves.clone(),
            ),
        );
        let supervisor = self.cluster.supervisor();
        let host = self.settings.host_recursors.clone();
        spawn_until(tasks, stop, resolver::watch_programs(host, published.clone(), supervisor.clone()));
        let (https_queries, served) = server.start(published, stop.clone());
        let https_queries = Arc::new(https_queries);
        spawn_until(tasks, stop, resolver::watch_recursors(https_queries.clone(), supervisor.clone()));
        self.spawn_listener(tasks, stop, async move {
            if let Err(error) = served.await {
                tracing::error!(%error, "the DNS server failed");
            }
        });
        (handler, https_queries)
    }

    /// Starts to answer HTTP requests and gRPC calls, and on a server also requests of other agents.
    pub(super) fn serve_api(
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
        let api =
            api.with_sidecar_key(self.credentials.as_ref().map(|credentials| credentials.sidecar_key()));
        let api = Arc::new(api.with_mesh(self.mesh.clone(), self.xds.clone()).with_audit(self.audit.clone()));
        if self.cluster.is_mesh_enabled() {
            tasks.spawn_boxed(api.clone().follow_mesh());
            let (registrations, tokens) = (self.registrations.clone(), self.cluster.tokens().clone());
            spawn_until(tasks, stop, self.mesh.clone().prefetch(registrations, tokens));
        }
        if let (Some(rpc), Some(server), Some(names)) =
            (rpc, self.cluster.server().cloned(), self.names.clone())
        {
            let (http, cluster) = (http.forward_handler(api.clone()), self.cluster.clone());
            let hosts = Admissions::new(self.admission_context(), server.clone());
            let (dns, audit) = (dns_handler, self.audit.clone());
            let inner = Arc::new(RpcHandler { cluster, server, http, dns, hosts, names, audit });
            let handler = Arc::new(AuditedHandler { inner, peer: None });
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
        self.spawn_listener(tasks, stop, async move {
            if let Err(error) = http.run(api).await {
                tracing::error!(%error, "the HTTP server failed");
            }
        });
    }
}
