//! Finds faults of this agent and of the servers that no health check shows. `lictor status`, the web page and the
//! metric `lictor.problems` report them.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use tokio::time::Instant;

use super::{Code, Kind, overload, texts};
use crate::{
    datacenters,
    handle::state::Cluster,
    leader::{Fault, LostServer},
    node::data_dir,
    server::reports::{REPORT_INTERVAL, shorten},
};
use lictor_catalog::{Catalog, Check, RESTORED_SERF_HEALTH, Subscribe, Text};
use lictor_check::HINDERED_MAX;
use lictor_io::{
    driver::Driver,
    mutex::lock,
    shortage::{Episode, REMEMBERED_FOR},
    supervisor::Failure,
    telemetry::Metric,
};
use lictor_rpc::{Problem, ProblemReport, ProblemRow, StaleReason};

pub use crate::datacenters::problems::follows_from_lost_primary;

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
/// Time for which a refused export of the ACLs is reported. The other datacenter repeats its request within 15 s.
const REFUSAL_AGE_MAX: Duration = Duration::from_secs(45);
/// Time after a backlog for which its largest writer is named.
const WRITER_AGE_MAX: Duration = Duration::from_secs(20);

/// Returns the problems of this agent that the others learn from its reports.
fn shared(cluster: &Cluster) -> Vec<Problem> {
    let (node, tls) = (&cluster.identity.node_name, cluster.rpc.connector().tls.as_ref());
    let mut problems: Vec<_> =
        cluster.supervisor.failures().iter().filter_map(|it| of_failure(it, node)).collect();
    problems.extend(cluster.datacenters.failures().iter().filter_map(|failure| of_failure(failure, node)));
    problems.extend(datacenters::problems::ignored_setting(cluster));
    problems.extend(cluster.shortage.current().map(|episode| of_shortage(&episode, node)));
    if tls.is_some_and(|tls| tls.has_expired_certificate()) {
        problems.push(Problem::new(Code::CertificateExpired, node));
    }
    if let Some(reason) = tls.and_then(|tls| tls.enrollment_problem()) {
        let text = match tls.is_some_and(|tls| tls.is_invited()) {
            true => format!("this agent cannot get or renew its certificate: {reason}"),
            false => format!("auto_encrypt cannot get or renew the certificate of this agent: {reason}"),
        };
        problems.push(Problem::with_text(Code::AgentCertificateNotRenewed, node, text));
    }
    let https_end = || tls.and_then(|tls| chrono::DateTime::from_timestamp(tls.https_end_secs()?, 0));
    if let Some(tls) = tls
        && let Some(reason) = tls.https_problem()
        && (https_end().is_some() || tls.enrollment_problem().is_none())
    {
        let end =
            https_end().map(|end| format!("; the current one is valid until {end}")).unwrap_or_default();
        let text = format!("this agent cannot get or renew its certificate for HTTPS: {reason}{end}");
        problems.push(Problem::with_text(Code::HttpsCertificateNotRenewed, node, text));
    }
    if tls.is_some_and(|tls| tls.is_clock_behind()) {
        problems.push(Problem::new(Code::ClockBehind, node));
    }
    if lock(&cluster.export_refused_at).is_some_and(|at| at.elapsed() < REFUSAL_AGE_MAX) {
        problems.push(Problem::new(Code::AclsNotExported, node));
    }
    let stall = cluster.raft().and_then(|raft| raft.stall());
    let is_overloaded = || of_overloaded_servers(cluster).iter().any(|problem| problem.node == *node);
    let stall = stall.filter(|stall| !stall.is_slowness() || !is_overloaded());
    problems.extend(stall.map(|stall| Problem::with_text(Code::ServerStalled, node, stall.to_string())));
    if let Some(leader) = cluster.raft().and_then(|raft| raft.refused_leader()) {
        let text = format!(
            "this server refuses the leader at {leader}, which its voters have not elected, because their logs have diverged"
        );
        problems.push(Problem::with_summary(Code::ServerLogDiverged, node, text));
    }
    let vote = cluster.server().and_then(|server| server.unwanted_vote());
    problems.extend(vote.map(|text| Problem::with_text(Code::ReadReplicaVotes, node, text)));
    if let Some(replica) = cluster.replica() {
        let (state, bytes_max) = (*replica.state().borrow(), replica.bytes_max());
        if !state.is_unusable && state.bytes >= bytes_max / 100 * NEAR_LIMIT_PERCENT {
            let text = format!(
                "the replica of the catalog uses more than {NEAR_LIMIT_PERCENT} % of lictor.replica.bytes_max, which is {bytes_max}"
            );
            problems.push(Problem::with_summary(Code::ReplicaNearLimit, node, text));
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
        problems.push(Problem::new(Code::ClientDiskFull, node));
    }
    for node in cluster.foreign_servers() {
        problems.push(Problem::new(Code::ForeignServer, &node));
    }
    problems.extend(of_overloaded_servers(cluster));
    problems.extend(of_cut_off_hosts(cluster));
    let ignored = lock(&cluster.ignored_keys).join(", ");
    if !ignored.is_empty() {
        let text =
            format!("these settings do not secure this agent, because of -ignore-security-key: {ignored}");
        problems.push(Problem::with_text(Code::SecurityKeysIgnored, node, text));
    }
    problems.extend(datacenters::problems::of_leader(cluster, || shared_and_reported(cluster)));
    problems.extend(own_lag(cluster));
    problems.extend(lags_of_other_datacenters(cluster));
    problems
}

/// Returns the problems of this agent. On the leader, it adds those of the other servers and of the datacenter.
pub fn known(cluster: &Cluster) -> Vec<Problem> {
    let mut problems = own(cluster);
    let Some(server) = cluster.server().filter(|server| server.raft().is_leader()) else { return problems };
    if !of_overloaded_servers(cluster).is_empty() {
        let backlog = server.raft().last_backlog().filter(|backlog| backlog.at.elapsed() < WRITER_AGE_MAX);
        problems
            .extend(shorten(&backlog.and_then(|backlog| backlog.largest_writer).map(overload::of_writer)));
    }
    let health = server.health();
    for other in server.raft().servers().into_iter().filter(|other| other.id != server.raft().id()) {
        let (health, node) = (health.get(&other.id), &other.peer.name);
        if health.is_some_and(|health| health.has_expired_certificate) {
            problems.push(Problem::new(Code::CertificateExpired, node));
        }
        let fault = health.map_or(Some(Fault::Silent), |health| health.fault);
        problems.extend(fault.map(|fault| of_server(node, fault)));
    }
    problems.extend(server.lost_servers().iter().map(of_lost_server));
    problems.extend(server.absent_hosts());
    problems.extend(server.role_problems());
    problems.extend(
        server
            .clock_problems()
            .into_iter()
            .map(|(node, text)| Problem::with_text(Code::ClockDiffers, &node, text)),
    );
    problems.extend(server.authority_error().map(|reason| {
        let text = format!("the authority of the service mesh cannot get or renew its certificate: {reason}");
        Problem::with_text(Code::MeshCaNotRenewed, &Text::default(), text)
    }));
    let doubted = server.unconfirmed().len();
    if doubted > 0 {
        let text = format!(
            "the leader doubts that members have failed, so the catalog still has {doubted} of them as healthy"
        );
        problems.push(Problem::with_summary(Code::MassFailure, &Text::default(), text));
    }
    problems.extend(of_awaited_agents(&server.raft().catalog()));
    problems.extend(server.external_checks().problems(&server.raft().catalog(), &cluster.identity.node_name));
    add_reported(cluster, &mut problems);
    add_announced_shortages(cluster, &mut problems);
    problems
}

fn of_overloaded_servers(cluster: &Cluster) -> Vec<Problem> {
    cluster.server_view.get().values().filter_map(|server| overload::of_server(server)).collect()
}

/// Adds the members that have [`SHORTAGE_TAG`], and whose report has not arrived.
fn add_announced_shortages(cluster: &Cluster, problems: &mut Vec<Problem>) {
    let shortages = problems.iter().filter(|problem| Kind::OutOfResources.has(problem));
    let reported = BTreeSet::from_iter(shortages.map(|problem| &problem.node));
    let members = cluster.members().borrow().clone();
    let announcing = members.values().filter(|it| it.status.is_present() && it.tag(SHORTAGE_TAG).is_some());
    let unreported = announcing.filter(|member| !reported.contains(&member.name));
    let added = Vec::from_iter(unreported.map(|member| Problem::new(Code::OutOfDescriptors, &member.name)));
    problems.extend(shorten(&added));
}

/// Returns the problems of the first hosts that cannot write the health of their instances. They cannot report that
/// to a server themselves.
fn of_cut_off_hosts(cluster: &Cluster) -> Vec<Problem> {
    let problems =
        Vec::from_iter(lock(&cluster.cut_off_hosts).iter().map(|node| Problem::new(Code::HostCutOff, node)));
    shorten(&problems)
}

/// Returns the problem that nodes from a snapshot of Consul have no agent yet. It names the first of them.
fn of_awaited_agents(catalog: &Catalog) -> Option<Problem> {
    let is_restored = |check: &Arc<Check>| *check.id == *RESTORED_SERF_HEALTH;
    let mut awaited = catalog.nodes().filter(|entry| entry.checks().iter().any(is_restored));
    let (first, others) = (awaited.next()?, awaited.count());
    let nodes = if others == 0 { "this node".into() } else { format!("this node and {others} more") };
    let text = format!(
        "no agent has joined for {nodes} from the snapshot of Consul, so their health is only current while `lictor import -follow` runs"
    );
    Some(Problem::with_summary(Code::AgentAwaited, &first.node().name, text))
}

/// Adds what other agents have reported, if this is a server.
fn add_reported(cluster: &Cluster, problems: &mut Vec<Problem>) {
    for problem in cluster.server().map(|server| server.reported_problems()).unwrap_or_default() {
        let is_own = problem.node == cluster.identity.node_name && !Kind::HostCopied.has(&problem);
        if !is_own && !problems.iter().any(|known| known.is_same(&problem)) {
            problems.push(problem);
        }
    }
}

/// Returns the shared problems of this agent. A server adds those that other agents have reported.
fn shared_and_reported(cluster: &Cluster) -> Vec<Problem> {
    let mut problems = shared(cluster);
    add_reported(cluster, &mut problems);
    problems
}

/// Returns the problems because of which a response for the catalog may be wrong. `service` is that of the name, if it
/// has one, and `copied` are the nodes of its copied instances. A server also knows the problems of other agents.
pub fn affecting(cluster: &Cluster, service: &str, copied: &[&str]) -> Vec<Problem> {
    let node = &cluster.identity.node_name;
    let mut problems = shared_and_reported(cluster);
    problems.retain(|problem| match Kind::named(&problem.kind) {
        Some(Kind::RegistrationBlocked) => {
            !service.is_empty() && problem.service.eq_ignore_ascii_case(service)
        }
        Some(Kind::WorkFails) if problem.code == Code::ServiceListensElsewhere.row().name => {
            problem.service.eq_ignore_ascii_case(service)
        }
        Some(Kind::SourceLags) => copied.iter().any(|node| node.eq_ignore_ascii_case(&problem.node)),
        Some(Kind::DnsTokenInvalid | Kind::ReplicaUnusable) => problem.node == *node,
        _ => false,
    });
    problems
}

/// Reports the problems of this agent to a server, so that `lictor status` shows them on every host. `further` returns
/// those that only other crates know. Never returns.
pub async fn report(cluster: Arc<Cluster>, further: impl Fn() -> Vec<Problem>) {
    let (node, node_id) = (cluster.identity.node_name.clone(), cluster.identity.node_id);
    let (mut sent, mut due) = (Vec::new(), Instant::now());
    let driver = Driver::new(&cluster.supervisor, "reporting problems to a server").every(CHECK_INTERVAL);
    let round = async move || {
        cluster.shortage.test_descriptors();
        let problems = shorten(shared(&cluster).iter().chain(&further()));
        if problems == sent && (problems.is_empty() || Instant::now() < due) {
            return;
        }
        let report = ProblemReport { node: node.clone(), node_id, problems: problems.clone() };
        // A server forgets a report that is not repeated.
        let _is_accepted = match cluster.server() {
            Some(server) => server.receive_problems(report).is_ok(),
            None => cluster.rpc.problems(&report).await.is_ok(),
        };
        (sent, due) = (problems, Instant::now() + REPORT_INTERVAL);
    };
    driver.run(round).await
}

pub(crate) fn metrics(cluster: &Cluster) -> Vec<Metric> {
    let problems = known(cluster);
    // The mesh publishes the remaining kind, because it adds the certificates of services.
    let kinds =
        Kind::ALL.iter().filter(|kind| kind.row().is_counted && **kind != Kind::CertificateNotRenewed);
    kinds.map(|kind| metric(*kind, &problems)).collect()
}

/// Returns the number of the problems of one kind.
pub fn metric(kind: Kind, problems: &[Problem]) -> Metric {
    let help = "Problems of this agent, by kind. The leader also counts those of the other servers and of the datacenter.";
    let count = problems.iter().filter(|problem| kind.has(problem)).count();
    Metric::gauge("lictor.problems", help, count as f64).with("kind", kind.row().name)
}

/// Describes how the catalog of this server, or the replica of this client agent, lags. `None` if it is current.
fn own_lag(cluster: &Cluster) -> Option<Problem> {
    // The leader reports the failures that it has not written.
    let reason = cluster.staleness().reason().filter(|reason| reason.may_lack_writes())?;
    if cluster.server().is_some() {
        let age = cluster.contact().age;
        return (age > CATALOG_AGE_MAX).then(|| lag(cluster, "the catalog of this server", age, reason));
    }
    Some(match cluster.catalog_age() {
        Some(age) => lag(cluster, "the replica of the catalog", age, reason),
        None => Problem::new(Code::ReplicaMissing, &cluster.identity.node_name),
    })
}

fn lags_of_other_datacenters(cluster: &Cluster) -> impl Iterator<Item = Problem> {
    cluster.datacenters.by_distance().into_iter().filter_map(|datacenter| {
        let state = *datacenter.replica()?.state().borrow();
        let age = state.lacks_failures_since.or(state.confirmed)?.elapsed();
        let lags = age > REPLICA_AGE_MAX && !state.is_unusable;
        let reason = state.staleness(Instant::now()).reason().unwrap_or(StaleReason::FailuresNotWritten);
        lags.then(|| lag(cluster, &texts::other_replica(datacenter.name()), age, reason))
    })
}

fn of_failure(Failure { code, since, cause }: &Failure, own: &Text) -> Option<Problem> {
    let code = Code::named(code.0)?;
    let ProblemRow { summary, advice, .. } = code.row();
    let what = format!("{summary} (since {})", since.format("%F %T UTC"));
    let node = if cause.node.is_empty() { own.clone() } else { cause.node.as_str().into() };
    Some(Problem {
        service: cause.service.as_str().into(),
        full_text: format!("{what}: {}; {advice}", cause.text),
        ..Problem::with_summary(code, &node, what)
    })
}

fn of_shortage(Episode { since, cause, .. }: &Episode, node: &Text) -> Problem {
    let text = format!(
        "this agent has run out of file descriptors, memory or processes in the last {} s (since {}): {cause}; it may accept no connections, and checks that it cannot run keep their status for at most {} min",
        REMEMBERED_FOR.as_secs(),
        since.format("%F %T UTC"),
        HINDERED_MAX.as_secs() / 60,
    );
    Problem::with_summary(Code::OutOfResources, node, text)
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
    Problem { full_text, ..Problem::with_text(Code::ServerLost, &lost.name, text("NODE_ID")) }
}

fn of_server(node: &Text, fault: Fault) -> Problem {
    let code = match fault {
        Fault::DiskFull => Code::ServerDiskFull,
        Fault::Lags => Code::ServerLogLags,
        Fault::Silent => Code::ServerSilent,
        Fault::NotInGossip => Code::ServerNotInGossip,
        Fault::Joining => Code::ServerJoining,
        Fault::NoContact => Code::HeartbeatsLate,
    };
    Problem::new(code, node)
}

fn lag(cluster: &Cluster, what: &str, age: Duration, reason: StaleReason) -> Problem {
    let secs = age.as_secs().max(1);
    let text =
        format!("{what} lags: it may lack the changes of the last {secs} s, because {}", reason.text());
    Problem::with_text(Code::CatalogLags, &cluster.identity.node_name, text)
}
