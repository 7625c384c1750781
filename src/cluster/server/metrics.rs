//! Metrics of the catalog and of Raft.

use std::{sync::Mutex, time::Duration};

use crate::pki::CertificateInfo;
use lictor_catalog::{Catalog, Command, ListRange, OWN_ENCODINGS_VERSION, Status, TABLES, View};
use lictor_io::{
    mutex::lock,
    telemetry::{Metric, ReadSummary, Summary},
};
use lictor_raft::{ProposeError, Raft};

/// Durations of writes in nanoseconds, by the type of the command.
#[derive(Default)]
pub struct WriteDurations {
    register: Summary,
    deregister: Summary,
    kv: Summary,
    session: Summary,
    txn: Summary,
    query: Summary,
    acl: Summary,
}

/// Numbers of rows in the catalog.
#[derive(Clone, Copy, Default)]
pub struct RowCounts {
    index: u64,
    nodes: usize,
    services: usize,
    instances: usize,
    keys: usize,
    /// Numbers of passing, warning and critical checks.
    checks: [usize; 3],
    /// Number of records in each declared table.
    records: [usize; TABLES.len()],
}

/// Maximum number of services with metrics of their own. Beyond it, services with failing instances come first, and
/// `lictor.service.omitted` counts the others.
const SERVICES_MAX: usize = 2000;

/// Counts the rows of the catalog again only when it has changed.
#[derive(Default)]
pub struct RowCounter(Mutex<RowCounts>);

impl RowCounter {
    pub fn count(&self, catalog: &Catalog) -> RowCounts {
        let mut row_counts = lock(&self.0);
        if row_counts.index != catalog.index() {
            *row_counts = RowCounts::of(catalog);
        }
        *row_counts
    }
}

impl WriteDurations {
    pub fn of(&self, command: &Command) -> Option<&Summary> {
        Some(match command {
            Command::Register(_) => &self.register,
            Command::Deregister { .. } => &self.deregister,
            Command::Kv(_) => &self.kv,
            Command::Session(_) => &self.session,
            Command::Txn(_) => &self.txn,
            Command::Query(_) => &self.query,
            Command::Acl(_) => &self.acl,
            Command::Permitted { command, .. } => return self.of(command),
            _ => return None,
        })
    }

    pub fn metrics(&self, read: ReadSummary) -> impl Iterator<Item = Metric> {
        let all = [
            ("consul.catalog.register", "Duration of registrations in the catalog, in ms.", &self.register),
            (
                "consul.catalog.deregister",
                "Duration of deregistrations in the catalog, in ms.",
                &self.deregister,
            ),
            ("consul.kvs.apply", "Duration of writes of keys, in ms.", &self.kv),
            ("consul.session.apply", "Duration of writes of sessions, in ms.", &self.session),
            ("consul.txn.apply", "Duration of transactions, in ms.", &self.txn),
            ("consul.prepared-query.apply", "Duration of writes of prepared queries, in ms.", &self.query),
            (
                "consul.acl.apply",
                "Duration of writes of tokens, policies and other ACL objects, in ms.",
                &self.acl,
            ),
        ];
        all.into_iter().map(move |(name, help, summary)| Metric::time(name, help, read(summary)))
    }
}

impl RowCounts {
    fn of(catalog: &Catalog) -> Self {
        let mut row_counts = RowCounts {
            index: catalog.index(),
            nodes: catalog.node_count(),
            services: catalog.service_count(),
            keys: catalog.entry_count(),
            records: std::array::from_fn(|at| (TABLES[at].len)(catalog)),
            ..RowCounts::default()
        };
        for entry in catalog.nodes() {
            row_counts.instances += entry.instances().count();
            for check in entry.all_checks() {
                match check.status {
                    Status::Passing => row_counts.checks[0] += 1,
                    Status::Warning => row_counts.checks[1] += 1,
                    Status::Critical => row_counts.checks[2] += 1,
                    Status::Other(_) => {}
                }
            }
        }
        row_counts
    }

    pub fn metrics(&self, datacenter: &str) -> Vec<Metric> {
        let gauge =
            |name, help, value: usize| Metric::gauge(name, help, value as f64).with("datacenter", datacenter);
        let mut metrics = vec![
            gauge("consul.state.nodes", "Nodes in the catalog.", self.nodes),
            gauge("consul.state.services", "Service names in the catalog.", self.services),
            gauge("consul.state.service_instances", "Service instances in the catalog.", self.instances),
            gauge("consul.state.kv_entries", "Keys in the catalog.", self.keys),
        ];
        for (status, count) in ["passing", "warning", "critical"].into_iter().zip(self.checks) {
            let help = "Checks in the catalog, by status.";
            metrics.push(Metric::gauge("lictor.catalog.checks", help, count as f64).with("status", status));
        }
        for (table, count) in
            TABLES.iter().zip(self.records).filter(|(table, _)| table.version > OWN_ENCODINGS_VERSION)
        {
            let metric =
                Metric::gauge("lictor.catalog.records", "Records in the catalog, by table.", count as f64);
            metrics.push(metric.with("table", table.id));
        }
        metrics.push(Metric::gauge("lictor.catalog.index", "Index of the catalog.", self.index as f64));
        metrics
    }
}

pub fn raft(raft: &Raft, read: ReadSummary) -> Vec<Metric> {
    let (stats, counters, waiters) = (raft.stats(), raft.counters(), raft.waiters());
    let commands = read(&counters.entry_commands);
    let (is_leader, peers) = (f64::from(u8::from(raft.is_leader())), raft.peers().len());
    let mut metrics = vec![
        Metric::gauge("consul.server.isLeader", "1 if this server is the leader, else 0.", is_leader),
        Metric::count("consul.raft.apply", "Committed commands.", commands.sum as u64),
        Metric::time(
            "consul.raft.commitTime",
            "Time from submitting a log entry until it is applied, in ms.",
            read(&counters.commit),
        ),
        Metric::gauge("consul.raft.peers", "Servers that vote in Raft.", peers as f64),
        Metric::gauge("consul.raft.last_index", "Index of the last log entry.", stats.last.0 as f64),
        Metric::gauge(
            "consul.raft.applied_index",
            "Index of the last applied log entry.",
            stats.applied_index as f64,
        ),
        Metric::summary("lictor.raft.entry_commands", "Number of commands in each log entry.", commands),
        Metric::time(
            "lictor.raft.sync",
            "Time to write and sync one transaction of the log, in ms.",
            read(&counters.sync),
        ),
        Metric::gauge("lictor.raft.log_bytes", "Size of the Raft log in bytes.", stats.log_bytes as f64),
        Metric::count("lictor.raft.snapshots", "Snapshots that were written.", counters.snapshots.get()),
        Metric::gauge(
            "lictor.watch.waiting",
            "Blocking queries and other subscribers that wait for a change.",
            waiters.waiting() as f64,
        ),
        Metric::count("lictor.watch.woken", "Subscribers that were woken by a change.", waiters.woken()),
    ];
    for error in ProposeError::ALL {
        let help = "Writes that failed, or whose result is unknown, by reason.";
        let refused = counters.refused(error).get();
        metrics.push(Metric::count("lictor.raft.refused", help, refused).with("reason", error.label()));
    }
    raft.sample();
    metrics.extend(elections(raft, read));
    metrics.extend(capacity(raft, read));
    metrics
}

/// Returns the metrics that show an unstable leadership.
fn elections(raft: &Raft, read: ReadSummary) -> [Metric; 3] {
    let counts = raft.election_counts();
    [
        Metric::count(
            "consul.raft.state.candidate",
            "Attempts of this server to be elected.",
            counts.attempts,
        ),
        Metric::count("consul.raft.state.leader", "Elections that this server has won.", counts.won),
        Metric::time(
            "consul.raft.leader.lastContact",
            "Age of the last heartbeat that a voter has answered, at the end of each heartbeat to it, in ms.",
            read(&raft.counters().last_contact),
        ),
    ]
}

/// Returns the metrics that show whether this server keeps up with the writes.
fn capacity(raft: &Raft, read: ReadSummary) -> Vec<Metric> {
    let counters = raft.counters();
    let mut metrics = vec![
        Metric::summary(
            "consul.raft.thread.main.saturation",
            "Share of the time in which the thread of Raft is busy, from 0 to 1.",
            read(&counters.thread_saturation).per(1e6),
        ),
        Metric::summary(
            "consul.raft.thread.fsm.saturation",
            "Share of the time in which log entries are applied, from 0 to 1.",
            read(&counters.apply_saturation).per(1e6),
        ),
        Metric::time(
            "consul.raft.rpc.installSnapshot",
            "Time to receive and load a snapshot of the leader, in ms.",
            read(&counters.install_snapshot),
        ),
        Metric::time(
            "consul.raft.boltdb.storeLogs",
            "Time to write and sync a batch of log entries, in ms.",
            read(&counters.appends.time),
        ),
        Metric::summary(
            "consul.raft.boltdb.logsPerBatch",
            "Number of log entries in each batch that is written to disk.",
            read(&counters.appends.entries),
        ),
        Metric::summary(
            "consul.raft.boltdb.writeCapacity",
            "Log entries of each batch, divided by the seconds that the disk took for it.",
            read(&counters.appends.entries_per_sec),
        ),
    ];
    let millis = |time: Duration| time.as_secs_f64() * 1e3;
    if let Some(took) = counters.last_restore() {
        let help = "Time to load the last snapshot, at the start or from the leader, in ms.";
        metrics.push(Metric::gauge("consul.raft.fsm.lastRestoreDuration", help, millis(took)));
    }
    if raft.is_leader() {
        let help =
            "Age of the first entry in the log of the leader, in ms. It is at most the time since the start.";
        metrics.push(Metric::gauge("consul.raft.leader.oldestLogAge", help, millis(raft.oldest_entry_age())));
    }
    metrics
}

/// Returns the times until the certificates of the mesh's authority expire, if it exists. `now_secs` counts from 1970.
pub fn authority(catalog: &Catalog, now_secs: i64) -> Vec<Metric> {
    let Some(root) = catalog.ca_roots().and_then(|roots| roots.active()) else { return Vec::new() };
    let signer_end = match catalog.ca_state().and_then(|state| state.intermediate.as_ref()) {
        Some(intermediate) => {
            CertificateInfo::parse(&intermediate.certificate).ok().map(|info| info.not_after)
        }
        None => Some(root.not_after),
    };
    let expiry = |name, help, end: i64| Metric::gauge(name, help, end.saturating_sub(now_secs) as f64);
    let help = "Time until the active root of the service mesh expires, in seconds.";
    let mut metrics = vec![expiry("consul.mesh.active-root-ca.expiry", help, root.not_after)];
    let help = "Time until the certificate that signs the leaves of this datacenter expires, in seconds.";
    metrics.extend(signer_end.map(|end| expiry("consul.mesh.active-signing-ca.expiry", help, end)));
    metrics
}

/// Returns the numbers of healthy and failing instances of each service that the caller may read.
pub fn services(view: &View, datacenter: &str) -> Vec<Metric> {
    let listed = view.overview().services(ListRange { limit: SERVICES_MAX, ..ListRange::default() });
    let (mut services, omitted) = (listed.items, listed.total.saturating_sub(SERVICES_MAX));
    services.sort_unstable_by_key(|(service, _)| service.key());
    let help = "Services left out of lictor_service_instances, because there are too many. Those with failing \
                instances are left out last.";
    let mut metrics = vec![Metric::gauge("lictor.service.omitted", help, omitted as f64)];
    for (service, counts) in services {
        let healthy = counts.total() - counts.critical;
        for (status, count) in [("healthy", healthy), ("failing", counts.critical)] {
            let help = "Instances of each service. Failing ones have a critical check.";
            let metric = Metric::gauge("lictor.service.instances", help, count as f64);
            let metric = metric.with("datacenter", datacenter).with("service", &**service.name());
            metrics.push(metric.with("status", status));
        }
    }
    metrics
}

/// Returns the metric for the number of members whose failure is not confirmed.
pub fn unconfirmed(members: usize) -> Metric {
    let help = "Members that failed together with many others and are not confirmed as failed.";
    Metric::gauge("lictor.members.unconfirmed", help, members as f64)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use lictor_catalog::{Check, Command, EntryWrite, Node, Register, Service, Text};
    use lictor_io::telemetry::Value;

    #[test]
    fn records_of_a_declared_table_are_counted() {
        let mut catalog = Catalog::default();
        let write = EntryWrite::parse("dc1", r#"{"Kind": "service-defaults", "Name": "web"}"#).unwrap();
        catalog.apply(Command::ConfigEntries(write)).0.unwrap();
        let metrics = RowCounts::of(&catalog).metrics("dc1");
        let entries = metrics.iter().find(|metric| metric.labels == [("table", "ConfigEntries".to_string())]);
        assert_eq!(entries.unwrap().value, Value::Gauge(1.0));
    }

    #[test]
    fn failing_services_have_metrics_even_if_there_are_too_many_services() {
        let mut catalog = Catalog::default();
        for number in 0..SERVICES_MAX + 3 {
            let name: Text = format!("s-{number:05}").into();
            let status = if number == SERVICES_MAX + 1 { "critical" } else { "passing" };
            let check = Check {
                id: name.clone(),
                service_id: name.clone(),
                status: status.into(),
                ..Check::default()
            };
            let node = Node { name: "ash".into(), address: "10.0.0.1".into(), ..Node::default() };
            let service = Some(Service { id: name.clone(), name, ..Service::default() });
            let register = Register { node, skip_node_update: false, service, checks: vec![check] };
            catalog.apply(Command::Register(Box::new(register))).0.unwrap();
        }
        let metrics = services(&View::new(Arc::new(catalog), None), "dc1");
        assert_eq!((metrics.len(), metrics[0].value), (1 + 2 * SERVICES_MAX, Value::Gauge(3.0)));
        let has = |name: &str, status: &str, count| {
            let labels = [("datacenter", "dc1"), ("service", name), ("status", status)];
            let labels: Vec<_> = labels.map(|(label, value)| (label, value.to_string())).into();
            metrics.iter().any(|metric| metric.labels == labels && metric.value == Value::Gauge(count))
        };
        assert!(has("s-02001", "failing", 1.0) && has("s-02001", "healthy", 0.0));
        assert!(has("s-00000", "healthy", 1.0) && !has("s-02000", "healthy", 1.0));
    }
}
