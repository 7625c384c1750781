//! Statistics of this agent for `lictor info`, with the names that Consul prints. Values that do not exist in
//! lictor are 0.

use crate::{gossip::members::status_counts, shared::Shared};
use lictor_catalog::{Subscribe, Text};
use lictor_check::Kind;
use lictor_cluster::{COMPATIBLE_VERSION, Replica};
use lictor_gossip as gossip;
use lictor_raft::{ProposeError, Raft};

/// Names and values of the statistics, by section.
type Stats = Vec<(Text, Vec<(Text, Text)>)>;

impl Shared {
    pub(crate) fn stats(&self) -> Stats {
        let mut stats = vec![
            section("agent", self.registration_stats()),
            section(
                "build",
                [
                    ("prerelease", String::new()),
                    ("revision", String::new()),
                    ("version", COMPATIBLE_VERSION.into()),
                    ("version_metadata", String::new()),
                    ("lictor", env!("CARGO_PKG_VERSION").into()),
                ],
            ),
        ];
        match self.cluster.raft() {
            Some(raft) => {
                stats.push(section("consul", self.server_stats(raft)));
                stats.push(section("raft", self.raft_stats(raft)));
            }
            None => {
                let rpc = self.cluster.rpc();
                let mut section_stats = vec![
                    ("acl", self.acl_state().into()),
                    ("known_servers", rpc.servers().to_string()),
                    ("server", "false".into()),
                ];
                section_stats.extend(rpc.problem().map(|problem| ("server_error", problem.to_string())));
                stats.push(section("consul", section_stats));
            }
        }
        if let Some(replica) = self.cluster.replica() {
            stats.push(section("replica", self.replica_stats(replica)));
        }
        stats.push(section("runtime", runtime_stats()));
        let event_time = self.membership.events.borrow().time();
        stats.push(section("serf_lan", pool_stats(&self.membership.pool, event_time)));
        if let Some(wan) = &self.wan {
            stats.push(section("serf_wan", pool_stats(&wan.pool, 1)));
        }
        stats
    }

    fn acl_state(&self) -> &'static str {
        if self.cluster.acls().is_some() { "enabled" } else { "disabled" }
    }

    fn registration_stats(&self) -> [(&'static str, String); 4] {
        let count = |is_counted: fn(&Kind) -> bool| {
            self.registrations.count_checks(|check| is_counted(&check.kind)).to_string()
        };
        [
            ("check_monitors", count(|kind| matches!(kind, Kind::Script { .. }))),
            ("check_ttls", count(|kind| matches!(kind, Kind::Ttl(_)))),
            ("checks", self.registrations.checks().len().to_string()),
            ("services", self.registrations.services().len().to_string()),
        ]
    }

    fn server_stats(&self, raft: &Raft) -> [(&'static str, String); 6] {
        let leader = self.cluster.leader();
        let other_datacenters = self.cluster.datacenters().map_or(0, |others| others.by_distance().len());
        [
            ("acl", self.acl_state().into()),
            ("bootstrap", "true".into()),
            ("known_datacenters", (1 + other_datacenters).to_string()),
            ("leader", raft.is_leader().to_string()),
            ("leader_addr", leader.map(|leader| leader.to_string()).unwrap_or_default()),
            ("server", "true".into()),
        ]
    }

    fn raft_stats(&self, raft: &Raft) -> Vec<(&'static str, String)> {
        let stats = raft.stats();
        let refused = raft.counters().refused(ProposeError::DiskFull).get();
        let voter = format!("{{Suffrage:Voter ID:{} Address:", self.cluster.identity().node_id);
        let voters = raft.peers().iter().map(|peer| format!("{voter}{peer}}}")).collect::<Vec<_>>();
        vec![
            ("applied_index", stats.applied_index.to_string()),
            // A single server applies an entry as soon as it is committed.
            ("commit_index", stats.applied_index.to_string()),
            ("fsm_pending", "0".into()),
            ("last_contact", "0".into()),
            ("last_log_index", stats.last.0.to_string()),
            ("last_log_term", stats.last.1.to_string()),
            ("last_snapshot_index", stats.snapshot.0.to_string()),
            ("last_snapshot_term", stats.snapshot.1.to_string()),
            ("latest_configuration", format!("[{}]", voters.join(" "))),
            ("latest_configuration_index", "0".into()),
            ("log_bytes", stats.log_bytes.to_string()),
            ("num_peers", (voters.len().saturating_sub(1)).to_string()),
            ("protocol_version", "3".into()),
            ("protocol_version_max", "3".into()),
            ("protocol_version_min", "3".into()),
            ("refused_for_space", refused.to_string()),
            ("snapshot_version_max", "1".into()),
            ("snapshot_version_min", "1".into()),
            ("state", if raft.is_leader() { "Leader" } else { "Follower" }.into()),
            ("term", stats.term.to_string()),
        ]
    }

    /// Returns the state of the replica on a client agent.
    fn replica_stats(&self, replica: &Replica) -> [(&'static str, String); 6] {
        let state = *replica.state().borrow();
        let age = state.age().map(|age| format!("{:.1}s", age.as_secs_f64()));
        [
            ("age", age.unwrap_or_default()),
            ("bytes", state.bytes.to_string()),
            ("datacenter", self.cluster.identity().datacenter.to_string()),
            ("index", replica.catalog().index().to_string()),
            ("server", state.server.map(|server| server.to_string()).unwrap_or_default()),
            ("usable", (!state.is_unusable).to_string()),
        ]
    }
}

fn pool_stats(pool: &gossip::Pool, event_time: u64) -> [(&'static str, String); 12] {
    let status_counts = status_counts(pool);
    let of = |status| status_counts.get(&status).copied().unwrap_or_default().to_string();
    [
        ("coordinate_resets", "0".into()),
        ("encrypted", pool.is_encrypted().to_string()),
        ("event_queue", "0".into()),
        ("event_time", event_time.to_string()),
        ("failed", of(gossip::Status::Failed)),
        ("health_score", "0".into()),
        ("intent_queue", "0".into()),
        ("left", of(gossip::Status::Left)),
        ("member_time", "1".into()),
        ("members", status_counts.values().sum::<usize>().to_string()),
        ("query_queue", "0".into()),
        ("query_time", "1".into()),
    ]
}

/// Returns the statistics of the runtime with Go's names, because programs compare them. `goroutines` counts
/// tasks.
fn runtime_stats() -> [(&'static str, String); 6] {
    let arch = match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    };
    let runtime = tokio::runtime::Handle::try_current().map(|handle| handle.metrics());
    let (tasks, threads) =
        runtime.map_or((0, 0), |runtime| (runtime.num_alive_tasks(), runtime.num_workers()));
    [
        ("arch", arch.into()),
        ("cpu_count", std::thread::available_parallelism().map_or(1, usize::from).to_string()),
        ("goroutines", tasks.to_string()),
        ("max_procs", threads.to_string()),
        ("os", std::env::consts::OS.into()),
        ("version", concat!("rust", env!("CARGO_PKG_RUST_VERSION")).into()),
    ]
}

fn section(name: &str, stats: impl IntoIterator<Item = (&'static str, String)>) -> (Text, Vec<(Text, Text)>) {
    (name.into(), stats.into_iter().map(|(key, value)| (key.into(), value.into())).collect())
}
