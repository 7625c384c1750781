//! State that the tasks of an agent share.

use std::{
    net::{IpAddr, SocketAddr},
    path::PathBuf,
    sync::{Arc, Mutex, OnceLock, Weak},
    time::Instant,
};

use arc_swap::ArcSwap;
use chrono::{DateTime, Utc};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::{
    backup::Backups,
    dns::zones::Zones,
    gossip::{membership::Membership, wan::Wan},
    host::config_files::ConfigFiles,
    host::{interfaces, presence::Departure, resolv_conf::HostRecursors},
    resources::{ReadConfig, TestWatches},
};
use lictor_admission::host::{
    HostCredentials,
    validity::{Objection, RefusedCopy},
};
use lictor_admission::services::records::{ROTATION_WAIT, Records};
use lictor_api::{audit::AuditLog, http};
use lictor_catalog::Rotation;
use lictor_check as check;
use lictor_cluster::Cluster;
use lictor_config::{ServiceFiles, agent::Reloadable};
use lictor_dns as dns;
use lictor_io::{
    clock,
    mutex::lock,
    net::tls::{self, Loaded, Tls},
    supervisor::Job,
    telemetry::{Monitor, Telemetry},
};
use lictor_local::{Cause, Registrations};
use lictor_mesh::{Mesh, xds::Xds};
use lictor_rpc as rpc;
use lictor_sources::kubernetes;

/// The parts of a running agent that its tasks share.
pub struct Shared {
    pub this: Weak<Shared>,
    pub cluster: Arc<Cluster>,
    pub registrations: Arc<Registrations>,
    /// `None` on a client agent.
    pub health_history: Option<Arc<crate::history::ServerHistory>>,
    /// `None` on a client agent.
    pub names: Option<Arc<crate::names::ServerNames>>,
    /// The last rotation that has waited for a certificate of `lictor cert`, and the start of that wait.
    pub certificate_wait: Mutex<Option<(u64, Instant)>>,
    pub containers: lictor_sources::containers::Reports,
    pub mesh: Arc<Mesh>,
    pub xds: Arc<Xds>,
    pub membership: Arc<Membership>,
    /// Membership in the pool of all datacenters. `None` on a client agent, and if this gossip is disabled.
    pub wan: Option<Arc<Wan>>,
    pub settings: LiveSettings,
    pub addresses: Addresses,
    pub tls: Arc<Tls>,
    /// The key and the secrets of this host. `None` unless it was invited.
    pub credentials: Option<Arc<HostCredentials>>,
    pub metrics: Metrics,
    pub audit: Arc<AuditLog>,
    /// Cancelled once the servers can know the token of this agent. The first server of `lictor init` has to store it.
    pub token_stored: CancellationToken,
    /// Cancelled when a client asks this agent to leave.
    pub leave_requested: CancellationToken,
    /// Cancelled once the agent reads the requests of clients.
    pub serves: CancellationToken,
    /// Whether the agent has started without its address. It is started again when that arrives.
    pub lacks_address: bool,
    pub departure: Departure,
    /// Why the servers do not let this agent go on.
    pub objection: watch::Sender<Option<Objection>>,
    /// The results of the reloads.
    pub reloads: Job,
    /// `None` if the agent stores nothing.
    pub data_dir: Option<PathBuf>,
    pub read_config: ReadConfig,
    /// The warnings of the last call of `read_config`.
    pub reload_warnings: OnceLock<watch::Receiver<Vec<String>>>,
    /// Unset if the process runs no watches for this agent.
    pub watch_tester: OnceLock<TestWatches>,
    /// Unset if the configuration is not from files.
    pub config_files: OnceLock<ConfigFiles>,
}

/// Published metrics, and the counters of modules that run as tasks.
pub struct Metrics {
    pub telemetry: Telemetry,
    pub monitor: Monitor,
    pub dns: Arc<dns::Counters>,
    pub checks: Arc<check::Counters>,
    pub http: Arc<http::Counters>,
    /// Counters of requests from other agents. `None` on a client agent.
    pub rpc_server: Option<Arc<rpc::Counters>>,
    /// Time at which the agent started.
    pub start: DateTime<Utc>,
}

/// Settings of the listeners. A reload replaces them while the listeners run.
pub struct LiveSettings {
    pub dns: Arc<ArcSwap<dns::Settings>>,
    pub host_recursors: Arc<HostRecursors>,
    pub zones: Arc<Zones>,
    pub http: Arc<ArcSwap<http::Settings>>,
    pub rpc_limits: Arc<ArcSwap<rpc::Limits>>,
    pub service_files: ArcSwap<ServiceFiles>,
    pub kubernetes: watch::Sender<kubernetes::Clusters>,
    /// What this server has noted about the services of these clusters while it leads.
    pub kubernetes_notes: kubernetes::Notes,
    pub backups: Arc<Backups>,
}

/// Local addresses of the listeners.
pub struct Addresses {
    pub dns: Vec<SocketAddr>,
    pub dns_tls: Vec<SocketAddr>,
    pub http: Vec<SocketAddr>,
    pub http_sockets: Vec<PathBuf>,
    pub https: Vec<SocketAddr>,
    pub grpc: Vec<SocketAddr>,
    pub grpc_sockets: Vec<PathBuf>,
    pub grpc_tls: Vec<SocketAddr>,
    pub gossip: IpAddr,
    pub rpc: IpAddr,
}

impl LiveSettings {
    pub fn new(reloadable: &Reloadable, dns_addrs: &[SocketAddr]) -> LiveSettings {
        let dns = Arc::new(ArcSwap::from_pointee(with_interfaces(reloadable.dns.clone())));
        let is_invited = reloadable.tls.auto_encrypt.is_invited;
        let settings = LiveSettings {
            host_recursors: Arc::new(HostRecursors::new(dns_addrs.to_vec(), dns.clone(), is_invited)),
            dns,
            service_files: ArcSwap::from_pointee(reloadable.service_files.clone()),
            zones: Arc::default(),
            http: Arc::new(ArcSwap::from_pointee(reloadable.http.clone())),
            rpc_limits: Arc::new(ArcSwap::from_pointee(reloadable.rpc_limits.clone())),
            kubernetes: watch::Sender::new(reloadable.kubernetes.clone()),
            kubernetes_notes: kubernetes::Notes::default(),
            backups: Arc::new(Backups::new(reloadable.backup.clone())),
        };
        settings.zones.read(&settings.dns);
        settings
    }

    pub async fn replace(&self, dns: dns::Settings, http: http::Settings, rpc_limits: rpc::Limits) {
        self.host_recursors.publish(with_interfaces(dns));
        self.http.store(Arc::new(http));
        self.rpc_limits.store(Arc::new(rpc_limits));
        self.zones.read_in_background(self.dns.clone()).await;
    }
}

/// Adds the networks of this host's interfaces to the settings.
fn with_interfaces(mut settings: dns::Settings) -> dns::Settings {
    interfaces::add_to(&mut settings);
    settings
}

impl lictor_admission::Settings for Shared {
    fn domain(&self) -> String {
        self.settings.dns.load().domain.clone()
    }

    fn archive_bytes_max(&self) -> u64 {
        self.settings.http.load().limits.archive_bytes_max
    }

    fn has_former_leaf(&self, rotation: &Rotation) -> bool {
        let directory = self.tls.current().settings().service_certificates.clone();
        // The leader waits for a server without a limit, but a failing renewal must not keep leaked secrets valid.
        let may_wait = || {
            let mut wait = lock(&self.certificate_wait);
            wait.take_if(|(number, _)| *number != rotation.number);
            clock::now() < wait.get_or_insert((rotation.number, clock::now())).1 + ROTATION_WAIT
        };
        self.mesh.has_former_leaf(rotation)
            || directory.is_some_and(|directory| Records::read(&directory).has_former_leaf(rotation))
                && may_wait()
    }
}

impl Shared {
    /// Returns the parts that admit hosts and renew the certificate of this agent.
    pub fn admission_context(self: &Arc<Self>) -> Arc<lictor_admission::Context> {
        Arc::new(lictor_admission::Context {
            cluster: self.cluster.clone(),
            tls: self.tls.clone(),
            pool: self.membership.pool.clone(),
            wan_pool: self.wan.as_ref().map(|wan| wan.pool.clone()),
            data_dir: self.data_dir.clone(),
            settings: self.clone(),
            credentials: self.credentials.clone(),
        })
    }

    /// Returns what this invited server must remember if Raft has stopped, because another server has the same data.
    pub fn refusal_by_raft(&self) -> Option<RefusedCopy> {
        let raft = self.cluster.raft().filter(|_| self.tls.current().settings().auto_encrypt.is_invited)?;
        Some(RefusedCopy { original: raft.duplicate_server()?.ip(), servers: raft.peers() })
    }

    /// Reads the configuration again and applies it. If it has any error, nothing changes.
    pub async fn reload(&self, cause: Cause) -> Result<(), String> {
        let files = self.config_files.get().map(|files| (files, files.states()));
        let result = self.try_reload(cause).await;
        if let Some((files, states)) = files.filter(|_| result.is_ok()) {
            files.set_loaded(states);
        }
        match &result {
            Ok(()) => self.reloads.succeeded(),
            Err(error) => self.reloads.failed(self.locate(error).await),
        }
        self.reloads.escalate();
        let (status, text) = match &result {
            Ok(()) => ("passing", "the configuration was reloaded".into()),
            Err(error) => ("critical", format!("the configuration was not reloaded: {error}")),
        };
        self.membership.history.add([http::AgentEvent { status, ..http::AgentEvent::new("reload", text) }]);
        result
    }

    /// Returns the place of a reload's error, and the changed files if it is in none of them. The rest of the error is
    /// left out, because it can have values of the configuration, and every token may read problems.
    async fn locate(&self, error: &str) -> String {
        /// Maximum number of files that the problem names.
        const NAMED_MAX: usize = 5;
        let place = error.split(": ").next().unwrap_or_default();
        let Some(files) = self.config_files.get() else { return place.into() };
        let mut changed = files.changed().await;
        if changed.is_empty() || changed.iter().any(|path| place.starts_with(path) || path.ends_with(place)) {
            return place.into();
        }
        changed.truncate(NAMED_MAX);
        format!("after a change of {}: {place}", changed.join(", "))
    }

    async fn try_reload(&self, cause: Cause) -> Result<(), String> {
        let (reloadable, apply_process_settings) = (self.read_config)()?;
        let Reloadable {
            dns,
            http,
            rpc_limits,
            tls,
            node_meta,
            services,
            service_files,
            checks,
            local,
            telemetry,
            tokens,
            kubernetes,
            audit,
            backup,
            external_checks,
        } = reloadable;
        let audit = self.audit.prepare(audit)?;
        tls::reload_system_authorities()
            .map_err(|error| format!("cannot read the authorities of the system: {error}"))?;
        let tls = tls::Settings { auto_encrypt: self.tls.current().settings().auto_encrypt.clone(), ..tls };
        let tls =
            Loaded::load(&tls).map_err(|error| format!("Failed reloading tls configuration: {error}"))?;
        // The tokens come first, because new registrations are written at once.
        let former_tokens = self.cluster.tokens().subscribe().borrow().clone();
        self.cluster.tokens().configure(tokens).await;
        if let Err(error) = self.registrations.reload(services, checks, local, &node_meta, cause).await {
            self.cluster.tokens().configure(former_tokens).await;
            return Err(error.to_string());
        }
        self.settings.service_files.store(Arc::new(service_files));
        apply_process_settings()?;
        self.registrations.set_locality(&dns.locality);
        self.tls.replace(tls);
        self.audit.configure(audit);
        self.settings.replace(dns, http, rpc_limits).await;
        if *self.settings.kubernetes.borrow() != kubernetes {
            self.settings.kubernetes.send_replace(kubernetes);
        }
        self.settings.backups.settings.send_replace(backup);
        if let Some(server) = self.cluster.server() {
            server.external_checks().configure(external_checks);
        }
        self.metrics.telemetry.set_filter(telemetry.filter);
        tracing::info!("configuration reloaded");
        Ok(())
    }

    /// Leaves the datacenter: transfers leadership, leaves the gossip pools, and waits until the other agents know.
    /// Returns `false` if they do not know in time; they then detect a failure instead.
    pub async fn leave_datacenter(&self) -> bool {
        if let Some(server) = self.cluster.server() {
            server.transfer_leadership().await;
        }
        let wan = async {
            if let Some(wan) = &self.wan {
                wan.leave().await;
            }
        };
        let (left, ()) = tokio::join!(self.membership.leave(), wan);
        if let Some(server) = self.cluster.server() {
            // The other servers do not respond to a host that `lictor remove` has taken out.
            let removed =
                self.credentials.as_ref().map(|credentials| credentials.removed.clone()).unwrap_or_default();
            removed.run_until_cancelled(server.wait_for_removal()).await;
        }
        left
    }
}
