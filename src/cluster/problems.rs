//! Finds faults of this agent and of the servers that no health check shows. `lictor status`, the web page and the
//! metric `lictor.problems` report them.

use std::time::Duration;

use tokio::time::Instant;

use super::{
    leader::{CopyState, Fault},
    state::Cluster,
};
use lictor_catalog::Text;
use lictor_io::{mutex::lock, telemetry::Metric};

/// A fault that needs the attention of an operator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Problem {
    /// One of [`KINDS`], or [`NOT_RENEWED`].
    pub kind: &'static str,
    /// The agent that has the fault. Empty if it concerns the datacenter.
    pub node: Text,
    /// What is wrong. It names no node, because a client may lack the right to read its name.
    pub text: String,
}

const CERTIFICATE: &str = "certificate_expired";
const DISK: &str = "disk_full";
const FOREIGN: &str = "foreign_server";
const MASS_FAILURE: &str = "mass_failure";
/// A certificate of the service mesh is not renewed in time. Agents count their leaves in the same metric.
pub const NOT_RENEWED: &str = "certificate_not_renewed";
const REPLICA: &str = "replica_lags";
const SERVER: &str = "server_unhealthy";
const SECURITY: &str = "security_ignored";
const KINDS: [&str; 7] = [CERTIFICATE, DISK, FOREIGN, MASS_FAILURE, REPLICA, SECURITY, SERVER];

/// Age from which the catalog of a server lags. Each heartbeat confirms it.
const CATALOG_AGE_MAX: Duration = Duration::from_secs(10);
/// Age from which the replica of another datacenter lags. Its servers confirm it at least every 10 s.
const REPLICA_AGE_MAX: Duration = Duration::from_secs(25);

/// Returns the problems of this agent. It needs no other agent for this.
pub fn own(cluster: &Cluster) -> Vec<Problem> {
    let node = &cluster.identity.node_name;
    let mut problems = Vec::new();
    if cluster.rpc.connector().tls.as_ref().is_some_and(|tls| tls.has_expired_certificate()) {
        problems.push(Problem::of_certificate(node));
    }
    if let Some(reason) = cluster.rpc.connector().tls.as_ref().and_then(|tls| tls.enrollment_problem()) {
        let text = format!("auto_encrypt cannot get or renew the certificate of this agent: {reason}");
        problems.push(Problem { kind: NOT_RENEWED, node: node.clone(), text });
    }
    if cluster.raft().is_some_and(|raft| raft.is_disk_full()) {
        problems.push(Problem::of_server(node, Fault::DiskFull));
    }
    for node in cluster.foreign_servers() {
        let text = "this server has the catalog of another datacenter with the same name; stop it and delete its data directory, or run `lictor force-leave` for the servers that it replaces";
        problems.push(Problem { kind: FOREIGN, node, text: text.into() });
    }
    let ignored = lock(&cluster.ignored_keys).join(", ");
    if !ignored.is_empty() {
        let text =
            format!("these settings do not secure this agent, because of -ignore-security-key: {ignored}");
        problems.push(Problem { kind: SECURITY, node: node.clone(), text });
    }
    let lags = own_lag(cluster).into_iter().chain(lags_of_other_datacenters(cluster));
    problems.extend(lags.map(|text| Problem { kind: REPLICA, node: node.clone(), text }));
    problems
}

/// Returns the problems of this agent. On the leader, it adds those of the other servers and of the datacenter.
pub fn known(cluster: &Cluster) -> Vec<Problem> {
    let mut problems = own(cluster);
    let Some(server) = cluster.server().filter(|server| server.raft().is_leader()) else { return problems };
    let health = server.health();
    for other in server.raft().servers().into_iter().filter(|other| other.id != server.raft().id()) {
        let (health, node) = (health.get(&other.id), &other.peer.name);
        if health.is_some_and(|health| health.has_expired_certificate) {
            problems.push(Problem::of_certificate(node));
        }
        let fault = health.map_or(Some(Fault::Silent), |health| health.fault);
        problems.extend(fault.map(|fault| Problem::of_server(node, fault)));
    }
    problems.extend(server.authority_error().map(|reason| {
        let text = format!("the authority of the service mesh cannot get or renew its certificate: {reason}");
        Problem { kind: NOT_RENEWED, node: Text::default(), text }
    }));
    let cause = match server.copy_of_entries() {
        Some(CopyState::Forbidden) => Some("the primary datacenter rejects acl.tokens.replication"),
        Some(CopyState::Failed) => {
            Some("the leader cannot copy from the primary datacenter (its log says why)")
        }
        Some(CopyState::Pending | CopyState::Current) | None => None,
    };
    problems.extend(cause.map(|cause| {
        let text = format!("{cause}, so intentions and config entries may be outdated");
        Problem { kind: REPLICA, node: Text::default(), text }
    }));
    let doubted = server.unconfirmed().len();
    if doubted > 0 {
        let text = format!(
            "the leader doubts that members have failed, and DNS still returns {doubted} of them; see `lictor operator confirm-failed -list`"
        );
        problems.push(Problem { kind: MASS_FAILURE, node: Text::default(), text });
    }
    problems
}

pub(super) fn metrics(cluster: &Cluster) -> [Metric; KINDS.len()] {
    let problems = known(cluster);
    KINDS.map(|kind| metric(kind, &problems))
}

/// Returns the number of the problems of one kind.
pub fn metric(kind: &'static str, problems: &[Problem]) -> Metric {
    let help = "Problems of this agent, by kind. The leader also counts those of the other servers and of the datacenter.";
    let count = problems.iter().filter(|problem| problem.kind == kind).count();
    Metric::gauge("lictor.problems", help, count as f64).with("kind", kind)
}

/// Describes how the catalog of this server, or the replica of this client agent, lags. `None` if it is current.
fn own_lag(cluster: &Cluster) -> Option<String> {
    let Some(client) = cluster.client() else {
        let age = cluster.contact().age;
        return (age > CATALOG_AGE_MAX).then(|| lag("the catalog of this server", age));
    };
    if client.connected_until().is_some_and(|until| until > Instant::now()) {
        return None;
    }
    let state = *client.replica().state().borrow();
    Some(match state.age().filter(|_| !state.is_unusable) {
        Some(age) => lag("the replica of the catalog", age),
        None => {
            "this client agent has no replica of the catalog and reaches no server; `lictor info` says why"
                .into()
        }
    })
}

fn lags_of_other_datacenters(cluster: &Cluster) -> impl Iterator<Item = String> {
    cluster.datacenters.by_distance().into_iter().filter_map(|datacenter| {
        let state = *datacenter.replica()?.state().borrow();
        let age = state.age().filter(|age| *age > REPLICA_AGE_MAX && !state.is_unusable)?;
        Some(lag(&format!("the replica of the datacenter {}", datacenter.name()), age))
    })
}

impl Problem {
    fn of_certificate(node: &Text) -> Problem {
        let text = "a TLS certificate has expired, so new connections fail; see `lictor tls cert renew`";
        Problem { kind: CERTIFICATE, node: node.clone(), text: text.into() }
    }

    fn of_server(node: &Text, fault: Fault) -> Problem {
        let (kind, text) = match fault {
            Fault::DiskFull => (DISK, "the disk of this server is almost full, so it rejects writes"),
            Fault::Lags => (REPLICA, "the log of this server lags behind that of the leader"),
            Fault::Silent => (SERVER, "this server does not respond to the leader"),
            Fault::NotInGossip => (SERVER, "this server responds to the leader, but not to gossip"),
            Fault::NoContact => (SERVER, "the heartbeats of the leader reach this server late or not at all"),
        };
        Problem { kind, node: node.clone(), text: text.into() }
    }
}

fn lag(what: &str, age: Duration) -> String {
    format!("{what} lags: it may lack the changes of the last {} s", age.as_secs().max(1))
}
