//! Finds faults of this agent and of the servers that no health check shows. `lictor status`, the web page and the
//! metric `lictor.problems` report them.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use tokio::time::Instant;

use super::{
    data_dir,
    leader::{Fault, LostServer, external::report as external},
    server::reports::{HOST_COPIED, REPORT_INTERVAL, shorten},
    state::Cluster,
};
use lictor_catalog::{Catalog, Check, RESTORED_SERF_HEALTH, Subscribe, Text};
use lictor_check::HINDERED_MAX;
use lictor_io::{
    clock::next_round,
    mutex::lock,
    shortage::{Episode, REMEMBERED_FOR},
    supervisor::{Failure, Kind},
    telemetry::Metric,
};
use lictor_rpc::{Problem, ProblemReport};

const AWAITED: &str = "agent_awaited";
const BACKUP: &str = "backup_overdue";
const UPLOAD: &str = "backup_not_uploaded";
const CERTIFICATE: &str = "certificate_expired";
const CLOCK: &str = "clock_differs";
const CUT_OFF: &str = "host_cut_off";
const DISK: &str = "disk_full";
const DATACENTER: &str = "datacenter_unreachable";
const FOREIGN: &str = "foreign_server";
const MASS_FAILURE: &str = "mass_failure";
/// A certificate of the service mesh is not renewed in time. Agents count their leaves in the same metric.
pub const NOT_RENEWED: &str = "certificate_not_renewed";
const REPLICA: &str = "replica_lags";
const RESOURCES: &str = "out_of_resources";
const SERVER: &str = "server_unhealthy";
const SECURITY: &str = "security_ignored";
const BLOCKED: &str = "registration_blocked";
const DNS_TOKEN: &str = "dns_token_invalid";
const NEAR_LIMIT: &str = "replica_near_limit";
const NOT_SAVED: &str = "not_saved";
const UNUSABLE: &str = "replica_unusable";
const SOURCE: &str = "source_lags";
const VOTES: &str = "read_replica_votes";
const OTHER: &str = "work_fails";
const KINDS: &[&str] = &[
    AWAITED,
    BACKUP,
    BLOCKED,
    CERTIFICATE,
    external::DELAYED,
    external::DISPUTED,
    external::REFUSED,
    CLOCK,
    DATACENTER,
    CUT_OFF,
    DISK,
    DNS_TOKEN,
    FOREIGN,
    HOST_COPIED,
    MASS_FAILURE,
    NEAR_LIMIT,
    NOT_SAVED,
    OTHER,
    REPLICA,
    RESOURCES,
    SECURITY,
    SERVER,
    SOURCE,
    UNUSABLE,
    UPLOAD,
    VOTES,
];

/// Name of the tag that a member has while it lacks file descriptors. Gossip still works, because its socket is open.
pub const SHORTAGE_TAG: &str = "lictor_no_fd";

/// Share of `lictor.replica.bytes_max` from which the size of a replica is worth a note.
const NEAR_LIMIT_PERCENT: u64 = 80;
/// Interval at which an agent looks for changes of its problems. It sends nothing while it has none.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// Age from which the catalog of a server lags. Each heartbeat confirms it.
const CATALOG_AGE_MAX: Duration = Duration::from_secs(10);
/// Age from which the replica of another datacenter lags. Its servers confirm it at least every 10 s.
const REPLICA_AGE_MAX: Duration = Duration::from_secs(25);

/// Returns the problems of this agent that the others learn from its reports.
fn shared(cluster: &Cluster) -> Vec<Problem> {
    let (node, tls) = (&cluster.identity.node_name, cluster.rpc.connector().tls.as_ref());
    let mut problems: Vec<_> = cluster.supervisor.failures().iter().map(|it| of_failure(it, node)).collect();
    problems.extend(cluster.datacenters.failures().iter().map(|failure| of_failure(failure, node)));
    problems.extend(cluster.shortage.current().map(|episode| of_shortage(&episode, node)));
    if tls.is_some_and(|tls| tls.has_expired_certificate()) {
        problems.push(of_certificate(node));
    }
    if let Some(reason) = tls.and_then(|tls| tls.enrollment_problem()) {
        let text = match tls.is_some_and(|tls| tls.is_invited()) {
            true => format!("this agent cannot get or renew its certificate: {reason}"),
            false => format!("auto_encrypt cannot get or renew the certificate of this agent: {reason}"),
        };
        problems.push(Problem::new(NOT_RENEWED, node, text));
    } else if let Some(reason) = tls.and_then(|tls| tls.https_problem()) {
        let text = format!("this agent cannot get or renew its certificate for HTTPS: {reason}");
        problems.push(Problem::new(NOT_RENEWED, node, text));
    }
    let stall = cluster.raft().and_then(|raft| raft.stall());
    problems.extend(stall.map(|stall| Problem::new(SERVER, node, stall.to_string())));
    let vote = cluster.server().and_then(|server| server.unwanted_vote());
    problems.extend(vote.map(|text| Problem::new(VOTES, node, text)));
    if let Some(replica) = cluster.replica() {
        let (state, bytes_max) = (*replica.state().borrow(), replica.bytes_max());
        if !state.is_unusable && state.bytes >= bytes_max / 100 * NEAR_LIMIT_PERCENT {
            let text = format!(
                "the replica of the catalog uses more than {NEAR_LIMIT_PERCENT} % of lictor.replica.bytes_max, which is {bytes_max}; raise it in time"
            );
            problems.push(Problem::new(NEAR_LIMIT, node, text));
        }
    }
    problems
}

/// Returns the problems of this agent. It needs no other agent for this.
pub fn own(cluster: &Cluster) -> Vec<Problem> {
    let (node, mut problems) = (&cluster.identity.node_name, shared(cluster));
    if cluster.raft().is_some_and(|raft| raft.is_disk_full()) {
        problems.push(of_server(node, Fault::DiskFull));
    }
    if cluster.client().is_some() && cluster.data_dir.as_deref().is_some_and(data_dir::is_full) {
        let text = "the disk of this client agent is full, so it refuses registrations; free some space in its data directory";
        problems.push(Problem::new(DISK, node, text));
    }
    for node in cluster.foreign_servers() {
        let text = "this server has the catalog of another datacenter with the same name; stop it and delete its data directory, or run `lictor force-leave` for the servers that it replaces";
        problems.push(Problem::new(FOREIGN, &node, text));
    }
    problems.extend(of_cut_off_hosts(cluster));
    let ignored = lock(&cluster.ignored_keys).join(", ");
    if !ignored.is_empty() {
        let text =
            format!("these settings do not secure this agent, because of -ignore-security-key: {ignored}");
        problems.push(Problem::new(SECURITY, node, text));
    }
    let connector = cluster.rpc.connector();
    if cluster.identity.server
        && !connector.local_address.is_loopback()
        && connector.tls.as_ref().is_some_and(|tls| tls.accepts_plain())
    {
        let port = cluster.identity.server_port;
        let text = format!(
            "port {port} accepts other hosts without TLS, so they can change the catalog; set verify_incoming in tls.internal_rpc"
        );
        problems.push(Problem::new(SECURITY, node, text));
    }
    let lags = own_lag(cluster).into_iter().chain(lags_of_other_datacenters(cluster));
    problems.extend(lags.map(|text| Problem::new(REPLICA, node, text)));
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
            problems.push(of_certificate(node));
        }
        let fault = health.map_or(Some(Fault::Silent), |health| health.fault);
        problems.extend(fault.map(|fault| of_server(node, fault)));
    }
    problems.extend(server.lost_servers().iter().map(of_lost_server));
    problems.extend(server.clock_problems().into_iter().map(|(node, text)| Problem::new(CLOCK, &node, text)));
    problems.extend(server.authority_error().map(|reason| {
        let text = format!("the authority of the service mesh cannot get or renew its certificate: {reason}");
        Problem::new(NOT_RENEWED, &Text::default(), text)
    }));
    let doubted = server.unconfirmed().len();
    if doubted > 0 {
        let text = format!(
            "the leader doubts that members have failed, and DNS still returns {doubted} of them; see `lictor operator confirm-failed -list`"
        );
        problems.push(Problem::new(MASS_FAILURE, &Text::default(), text));
    }
    problems.extend(of_awaited_agents(&server.raft().catalog()));
    problems.extend(server.external_checks().problems(&server.raft().catalog(), &cluster.identity.node_name));
    add_reported(cluster, &mut problems);
    add_announced_shortages(cluster, &mut problems);
    problems
}

/// Adds the members that have [`SHORTAGE_TAG`], and whose report has not arrived.
fn add_announced_shortages(cluster: &Cluster, problems: &mut Vec<Problem>) {
    let text = "this agent has no free file descriptors, so it cannot connect to a server, and its checks do not run; raise its limits, such as LimitNOFILE, or stop what uses them up";
    let reported = BTreeSet::from_iter(problems.iter().filter(|it| it.kind == RESOURCES).map(|it| &it.node));
    let members = cluster.members().borrow().clone();
    let announcing = members.values().filter(|it| it.status.is_present() && it.tag(SHORTAGE_TAG).is_some());
    let unreported = announcing.filter(|member| !reported.contains(&member.name));
    let added = Vec::from_iter(unreported.map(|member| Problem::new(RESOURCES, &member.name, text)));
    problems.extend(shorten(&added));
}

/// Returns the problems of the first hosts that cannot write the health of their instances. They cannot report that
/// to a server themselves.
fn of_cut_off_hosts(cluster: &Cluster) -> Vec<Problem> {
    let text = "this host has no contact with the leader, so the catalog lacks the health of its instances; DNS leaves out those that it reports as failed by gossip; check port 8300 between it and the servers";
    let problems =
        Vec::from_iter(lock(&cluster.cut_off_hosts).iter().map(|node| Problem::new(CUT_OFF, node, text)));
    shorten(&problems)
}

/// Returns the problem that nodes from a snapshot of Consul have no agent yet. It names the first of them.
fn of_awaited_agents(catalog: &Catalog) -> Option<Problem> {
    let is_restored = |check: &Arc<Check>| *check.id == *RESTORED_SERF_HEALTH;
    let mut awaited = catalog.nodes().filter(|entry| entry.checks().iter().any(is_restored));
    let (first, others) = (awaited.next()?, awaited.count());
    let nodes = if others == 0 { "this node".into() } else { format!("this node and {others} more") };
    let text = format!(
        "no agent has joined for {nodes} from the snapshot of Consul, so their health is only current while `lictor import -follow` runs; start lictor there, or deregister them"
    );
    Some(Problem::new(AWAITED, &first.node().name, text))
}

/// Adds what other agents have reported, if this is a server.
fn add_reported(cluster: &Cluster, problems: &mut Vec<Problem>) {
    for problem in cluster.server().map(|server| server.reported_problems()).unwrap_or_default() {
        let is_own = problem.node == cluster.identity.node_name && problem.kind != HOST_COPIED;
        if !is_own && !problems.contains(&problem) {
            problems.push(problem);
        }
    }
}

/// Returns the problems because of which a response for the catalog may be wrong. `service` is that of the name, if it
/// has one, and `copied` are the nodes of its copied instances. A server also knows the problems of other agents.
pub fn affecting(cluster: &Cluster, service: &str, copied: &[&str]) -> Vec<Problem> {
    let (node, mut problems) = (&cluster.identity.node_name, shared(cluster));
    add_reported(cluster, &mut problems);
    problems.retain(|problem| match &*problem.kind {
        BLOCKED => !service.is_empty() && problem.service.eq_ignore_ascii_case(service),
        SOURCE => copied.iter().any(|node| node.eq_ignore_ascii_case(&problem.node)),
        DNS_TOKEN | UNUSABLE => problem.node == *node,
        _ => false,
    });
    problems
}

/// Reports the problems of this agent to a server, so that `lictor status` shows them on every host. `further` returns
/// those that only other crates know. Never returns.
pub async fn report(cluster: Arc<Cluster>, further: impl Fn() -> Vec<Problem>) {
    let (node, node_id) = (cluster.identity.node_name.clone(), cluster.identity.node_id);
    let (mut sent, mut due) = (Vec::new(), Instant::now());
    loop {
        next_round(CHECK_INTERVAL).await;
        cluster.shortage.test_descriptors();
        let problems = shorten(shared(&cluster).iter().chain(&further()));
        if problems == sent && (problems.is_empty() || Instant::now() < due) {
            continue;
        }
        let report = ProblemReport { node: node.clone(), node_id, problems: problems.clone() };
        // A server forgets a report that is not repeated, and one of an older version accepts none.
        let _is_accepted = match cluster.server() {
            Some(server) => server.receive_problems(report).is_ok(),
            None => cluster.rpc.problems(&report).await.is_ok(),
        };
        (sent, due) = (problems, Instant::now() + REPORT_INTERVAL);
    }
}

pub(super) fn metrics(cluster: &Cluster) -> Vec<Metric> {
    let problems = known(cluster);
    KINDS.iter().map(|kind| metric(kind, &problems)).collect()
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

fn of_failure(Failure { work, since, cause }: &Failure, own: &Text) -> Problem {
    let kind = match work.kind {
        Kind::RegistrationBlocked => BLOCKED,
        Kind::DnsTokenInvalid => DNS_TOKEN,
        Kind::ReplicaUnusable => UNUSABLE,
        Kind::ReplicaLags => REPLICA,
        Kind::DatacenterUnreachable => DATACENTER,
        Kind::SourceLags => SOURCE,
        Kind::NotSaved => NOT_SAVED,
        Kind::ServerUnhealthy => SERVER,
        Kind::BackupOverdue => BACKUP,
        Kind::BackupNotUploaded => UPLOAD,
        Kind::SecurityIgnored => SECURITY,
        Kind::Other => OTHER,
    };
    let what = format!("{} (since {})", work.failure, since.format("%F %T UTC"));
    let node = if cause.node.is_empty() { own.clone() } else { cause.node.as_str().into() };
    Problem {
        service: cause.service.as_str().into(),
        full_text: format!("{what}: {}; {}", cause.text, work.advice),
        ..Problem::new(kind, &node, format!("{what}; {}", work.advice))
    }
}

fn of_shortage(Episode { since, cause, .. }: &Episode, node: &Text) -> Problem {
    let text = format!(
        "this agent has run out of file descriptors, memory or processes in the last {} s (since {}): {cause}; it may accept no connections, and checks that it cannot run keep their status for at most {} min; raise its limits, such as LimitNOFILE, or stop what uses them up",
        REMEMBERED_FOR.as_secs(),
        since.format("%F %T UTC"),
        HINDERED_MAX.as_secs() / 60,
    );
    Problem::new(RESOURCES, node, text)
}

fn of_lost_server(lost: &LostServer) -> Problem {
    let role = if lost.is_read_replica { "read replica" } else { "server" };
    let text = |id: &str| {
        format!(
            "this {role} has failed and is no longer a Raft peer; start it, add another {role}, or remove it with `lictor operator raft remove-peer -id={id}`"
        )
    };
    // Only a client that may read the node sees a text with its name.
    let full_text = format!("{} if {} will not return", text(&lost.node_id.to_string()), lost.name);
    Problem { full_text, ..Problem::new(SERVER, &lost.name, text("NODE_ID")) }
}

fn of_certificate(node: &Text) -> Problem {
    let text = "a TLS certificate has expired, so new connections fail; see `lictor tls cert renew`";
    Problem::new(CERTIFICATE, node, text)
}

fn of_server(node: &Text, fault: Fault) -> Problem {
    let (kind, text) = match fault {
        Fault::DiskFull => (DISK, "the disk of this server is almost full, so it rejects writes"),
        Fault::Lags => (REPLICA, "the log of this server lags behind that of the leader"),
        Fault::Silent => (
            SERVER,
            "this server does not respond to the leader; start it, or remove it with `lictor operator raft remove-peer`",
        ),
        Fault::NotInGossip => (SERVER, "this server responds to the leader, but not to gossip"),
        Fault::Joining => (
            SERVER,
            "this server is joining, and has no catalog and no vote yet; if this lasts, read its log",
        ),
        Fault::NoContact => (SERVER, "the heartbeats of the leader reach this server late or not at all"),
    };
    Problem::new(kind, node, text)
}

fn lag(what: &str, age: Duration) -> String {
    format!("{what} lags: it may lack the changes of the last {} s", age.as_secs().max(1))
}
