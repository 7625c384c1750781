//! Obtains and renews the certificate of a client agent (`auto_encrypt`). On a server, it updates the roots with which
//! the certificates of client agents are verified.

use std::{
    net::{Ipv4Addr, Ipv6Addr},
    path::PathBuf,
    sync::Arc,
    time::Duration,
};

use rustls::{
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject},
    sign::CertifiedKey,
};
use tokio::{
    task::JoinSet,
    time::{sleep, timeout},
};
use tokio_util::sync::CancellationToken;

use crate::context::Context;
use lictor_catalog::{Subscribe, Table, Watcher};
use lictor_cluster::{
    Cluster, Identity,
    pki::{CertificateInfo, SpiffeId, create_request},
};
use lictor_io::{
    atomic_file,
    backoff::Backoff,
    clock,
    net::tls::{MeshAgents, Tls, provider},
    task::{spawn_blocking, spawn_until},
};
use lictor_raft::Raft;
use lictor_rpc::{CallError, EnrollRequest};

/// Keeps the certificate of a client agent valid.
struct Enrollment {
    cluster: Arc<Cluster>,
    identity: Arc<Identity>,
    tls: Arc<Tls>,
    /// Where the certificate is stored with its key. `None` if the agent stores nothing.
    file: Option<PathBuf>,
}

/// A certificate of this agent.
pub struct Own {
    pub key: Arc<CertifiedKey>,
    pub info: CertificateInfo,
}

const RETRY: Backoff =
    Backoff::doubling(Duration::from_millis(250), Duration::from_secs(30)).with_jitter(0.5, 1.0);
/// Time limit for each server. A server holds the request for 7 s while it has no leader.
const SERVER_WAIT: Duration = Duration::from_secs(10);
/// Least time for which a new certificate is kept, even if a server rejects it. That server may lack a new root.
const KEEP_MIN: Duration = Duration::from_secs(10);
/// Pause before the wall clock is believed, if a new certificate already disagrees with it. A host with a wrong clock
/// would request one certificate after the other.
const WRONG_CLOCK_PAUSE: Duration = Duration::from_secs(5 * 60);
/// Interval at which the wall clock is compared with the validity of the certificate.
const CLOCK_INTERVAL: Duration = Duration::from_secs(5);

/// Starts the task that the settings of this agent need, if any.
pub fn start(context: &Context, tasks: &mut JoinSet<()>, stop: &CancellationToken) {
    let (cluster, identity, tls) =
        (context.cluster.clone(), Arc::new(context.cluster.identity().clone()), context.tls.clone());
    let settings = tls.current().settings().auto_encrypt.clone();
    match cluster.raft().cloned() {
        Some(raft) if settings.allows => spawn_until(tasks, stop, follow_roots(raft, identity, tls)),
        None if settings.requests => {
            let file = context.data_dir.as_ref().map(|folder| folder.join("auto-encrypt.pem"));
            spawn_until(tasks, stop, Enrollment { cluster, identity, tls, file }.run());
        }
        _ => {}
    }
}

impl Enrollment {
    /// Loads the stored certificate, and replaces it when it is due or a server rejects it.
    async fn run(self) {
        let mut current = self.load().await;
        let mut kept = Duration::ZERO;
        loop {
            if let Some((info, due)) = current {
                let rejected = async {
                    sleep(kept).await;
                    self.tls.rejected.notified().await;
                };
                tokio::select! {
                    () = sleep(due.max(kept)) => {}
                    () = outdated_by_clock(&info) => {}
                    () = rejected => tracing::warn!(
                        "auto_encrypt: a server rejects the certificate of this agent; requesting a new one"
                    ),
                }
            }
            let info = self.replace().await;
            // The certificate is new, whatever the clock of this host says.
            let due = time_until_renewal(&info, info.not_before, fastrand::f64());
            (current, kept) = (Some((info, due)), KEEP_MIN);
        }
    }

    /// Uses the stored certificate if it was requested with the current settings. Returns it with the time until its
    /// renewal.
    async fn load(&self) -> Option<(CertificateInfo, Duration)> {
        let file = self.file.clone()?;
        let stored = spawn_blocking(move || atomic_file::read(&file)).await.ok()?.ok()??;
        let own = Own::parse(str::from_utf8(&stored).ok()?.strip_prefix(&self.heading())?).ok()?;
        self.tls.change_automatic(|automatic| automatic.own = Some(own.key));
        let due = time_until_renewal(&own.info, clock::utc().timestamp(), fastrand::f64());
        Some((own.info, due))
    }

    /// Requests a certificate until a server signs one, and uses it from then on.
    async fn replace(&self) -> CertificateInfo {
        let (mut servers, mut tokens) = (self.cluster.server_changes(), self.cluster.tokens().subscribe());
        let (mut retries, mut logged) = (0, CallError::NoServers.to_string());
        let (own, pem) = loop {
            let problem = match self.request().await.and_then(|pem| Ok((Own::parse(&pem)?, pem))) {
                Ok(signed) => break signed,
                Err(problem) => problem,
            };
            if problem != logged {
                tracing::warn!(
                    error = problem,
                    "auto_encrypt: no server has signed the certificate of this agent"
                );
                logged.clone_from(&problem);
            }
            self.tls.change_automatic(|automatic| automatic.problem = Some(problem));
            tokio::select! {
                () = sleep(RETRY.random_pause(retries, fastrand::f64())) => retries = retries.saturating_add(1),
                Ok(()) = servers.changed() => retries = 0,
                Ok(()) = tokens.changed() => retries = 0,
            }
        };
        self.tls.change_automatic(|automatic| (automatic.own, automatic.problem) = (Some(own.key), None));
        self.cluster.servers_changed();
        if let Some(file) = self.file.clone() {
            let text = self.heading() + &pem;
            if let Ok(Err(error)) = spawn_blocking(move || atomic_file::write(&file, text.as_bytes())).await {
                tracing::warn!(error, "auto_encrypt: cannot store the certificate; a restart needs a server");
            }
        }
        tracing::info!(serial = own.info.serial, "auto_encrypt: received a certificate");
        own.info
    }

    /// Asks each server once. Returns a new key with its certificate and intermediates, as PEM.
    async fn request(&self) -> Result<String, String> {
        let settings = self.tls.current().settings().auto_encrypt.clone();
        // The server fills in its trust domain.
        let id = agent_id("unknown.consul", &self.identity.datacenter, &self.identity.node_name);
        let dns_names = [vec!["localhost".into()], settings.dns_names].concat();
        let addresses =
            [vec![Ipv4Addr::LOCALHOST.into(), Ipv6Addr::LOCALHOST.into()], settings.addresses].concat();
        let created = create_request(&id, &dns_names, &addresses)?;
        let request = EnrollRequest { csr: created.request, token: self.cluster.tokens().own() };
        let (rpc, mut tried, mut problems) = (self.cluster.rpc(), Vec::new(), Vec::new());
        while let Some(server) = rpc.server_except(&tried) {
            match timeout(SERVER_WAIT, request.send(rpc.connector(), server)).await {
                Ok(Ok(chain)) => return Ok(created.key + &chain),
                Ok(Err(problem)) => problems.push(problem),
                Err(_) => problems.push(format!("the server {server} did not respond in time")),
            }
            tried.push(server);
        }
        problems.sort();
        problems.dedup();
        Err(if problems.is_empty() { CallError::NoServers.to_string() } else { problems.join("; ") })
    }

    /// Returns the first line of the file. It has everything that determines the names in the certificate.
    fn heading(&self) -> String {
        let (current, Identity { node_name, datacenter, .. }) = (self.tls.current(), &*self.identity);
        let settings = &current.settings().auto_encrypt;
        format!("# {node_name:?} {datacenter:?} {:?} {:?}\n", settings.dns_names, settings.addresses)
    }
}

impl Own {
    pub fn parse(pem: &str) -> Result<Own, String> {
        let invalid = |error: &dyn std::error::Error| format!("the certificate is invalid: {error}");
        let chain: Result<_, _> = CertificateDer::pem_slice_iter(pem.as_bytes()).collect();
        let chain = chain.map_err(|error| invalid(&error))?;
        let key = PrivateKeyDer::from_pem_slice(pem.as_bytes()).map_err(|error| invalid(&error))?;
        let key = CertifiedKey::from_der(chain, key, &provider()).map_err(|error| invalid(&error))?;
        let info = CertificateInfo::from_der(key.end_entity_cert().map_err(|error| invalid(&error))?)?;
        Ok(Own { key: Arc::new(key), info })
    }
}

/// Returns the time until 60 to 90 % of a certificate's life have passed. `random` is between 0 and 1.
fn time_until_renewal(info: &CertificateInfo, now_secs: i64, random: f64) -> Duration {
    let used_secs = (info.not_after - info.not_before) as f64 * (0.6 + 0.3 * random);
    Duration::try_from_secs_f64(used_secs.round() - (now_secs - info.not_before) as f64).unwrap_or_default()
}

/// Returns when the wall clock says that a certificate is not valid yet, or that its renewal is overdue.
async fn outdated_by_clock(info: &CertificateInfo) {
    let is_outdated = || {
        let now_secs = clock::utc().timestamp();
        now_secs < info.not_before || time_until_renewal(info, now_secs, 1.0).is_zero()
    };
    if is_outdated() {
        sleep(WRONG_CLOCK_PAUSE).await;
    }
    while !is_outdated() {
        sleep(CLOCK_INTERVAL).await;
    }
}

fn agent_id(trust_domain: &str, datacenter: &str, node: &str) -> SpiffeId {
    SpiffeId::Agent { trust_domain: trust_domain.into(), datacenter: datacenter.into(), node: node.into() }
}

/// Makes a server accept the client agents of its datacenter that have a certificate from one of the current roots.
async fn follow_roots(raft: Raft, identity: Arc<Identity>, tls: Arc<Tls>) {
    let mut watcher = Watcher::new(&raft, vec![Table::CaRoots.topic()]);
    loop {
        let agents = raft.catalog().ca_roots().and_then(|roots| {
            let prefix = agent_id(&roots.trust_domain, &identity.datacenter, "").to_string();
            let pems = roots.roots.iter().map(|root| root.root_cert.as_bytes());
            MeshAgents::new(prefix, pems.filter_map(|pem| CertificateDer::from_pem_slice(pem).ok()))
        });
        tls.change_automatic(|automatic| automatic.agents = agents);
        watcher.changed().await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn certificate_is_renewed_between_60_and_90_percent_of_its_life() {
        let certificate = rcgen::generate_simple_self_signed([]).unwrap().cert;
        let info = CertificateInfo {
            not_before: 5000,
            not_after: 6000,
            ..CertificateInfo::from_der(certificate.der()).unwrap()
        };
        for (now_secs, random, expected) in
            [(5000, 0.0, 600), (5000, 1.0, 900), (5700, 0.5, 50), (5700, 0.0, 0), (9000, 1.0, 0)]
        {
            assert_eq!(
                time_until_renewal(&info, now_secs, random).as_secs(),
                expected,
                "{now_secs} {random}"
            );
        }
    }
}
