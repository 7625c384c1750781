//! Reports leaves that cannot be renewed, for `lictor status` and the metrics.

use std::collections::BTreeMap;

use super::{state::Mesh, subject::Kind, table::KIND_MAX};
use lictor_catalog::Text;
use lictor_cluster::{
    Cluster,
    local::Registrations,
    problems::{self, NOT_RENEWED},
};
use lictor_io::{mutex::lock, telemetry::Metric};
use lictor_raft::rpc::Problem;

/// The end of each service's last leaf whose token was rejected, in seconds since 1970.
#[derive(Default)]
pub(super) struct Refusals(BTreeMap<Text, i64>);

/// A leaf that is not replaced in time.
#[derive(Debug, PartialEq)]
pub struct StuckLeaf {
    pub service: Text,
    /// Time until the certificate expires. It is negative afterwards.
    pub left_secs: i64,
    pub reason: String,
}

/// Time after the end of a leaf for which the rejection of its token is still reported.
const REPORT_SECS: i64 = 72 * 60 * 60;

impl Refusals {
    /// Adds a leaf, unless there are as many as an agent keeps.
    pub fn add(&mut self, service: &Text, not_after_secs: i64, unix_secs: i64) {
        self.0.retain(|_, end_secs| *end_secs + REPORT_SECS > unix_secs);
        if self.0.len() < KIND_MAX {
            self.0.insert(service.clone(), not_after_secs);
        }
    }
}

impl StuckLeaf {
    /// Returns the problem of the agent `node`. Its text names the service only with `may_name`.
    pub fn problem(&self, node: &Text, may_name: bool) -> Problem {
        let service = if may_name { format!("the service {:?}", self.service) } else { "a service".into() };
        let end = match self.left_secs / 60 {
            _ if self.left_secs <= 0 => "has expired".into(),
            minutes @ ..120 => format!("expires in {minutes} min"),
            minutes => format!("expires in {} h", minutes / 60),
        };
        let text = format!("the certificate of {service} {end} and cannot be renewed: {}", self.reason);
        Problem::new(NOT_RENEWED, node, text)
    }
}

impl Mesh {
    /// Returns the leaves whose renewal is due and fails. It adds those of registered services whose token was rejected,
    /// unless another token has got a leaf for them.
    pub fn stuck_leaves(&self, registrations: &Registrations) -> Vec<StuckLeaf> {
        let services = registrations.mesh_services();
        self.stuck_leaves_of(&|name| services.iter().any(|(service, _)| service.mesh_name() == Some(name)))
    }

    /// Returns the stuck leaves as problems of the agent `node`.
    pub fn problems(&self, node: &Text, registrations: &Registrations) -> Vec<Problem> {
        let problem = |leaf: &StuckLeaf| {
            let (service, full_text) = (leaf.service.clone(), leaf.problem(node, true).text);
            Problem { service, full_text, ..leaf.problem(node, false) }
        };
        self.stuck_leaves(registrations).iter().map(problem).collect()
    }

    pub(super) fn stuck_leaves_of(&self, is_registered: &dyn Fn(&Text) -> bool) -> Vec<StuckLeaf> {
        let (unix_secs, mut stuck) = ((self.settings.clock)(), Vec::new());
        let (table, mut refusals) = (lock(&self.table), lock(&self.refusals));
        for (subject, feed) in table.followed(Kind::Leaf) {
            let (feed, service) = (feed.borrow(), subject.name.clone());
            let Some(leaf) = feed.content().and_then(|content| content.leaf.as_ref()) else { continue };
            refusals.0.remove(&service);
            if let Some(reason) = feed.renewal_failure(unix_secs) {
                stuck.push(StuckLeaf {
                    service,
                    left_secs: leaf.not_after_secs - unix_secs,
                    reason: reason.into(),
                });
            }
        }
        refusals.0.retain(|service, end_secs| *end_secs + REPORT_SECS > unix_secs && is_registered(service));
        stuck.extend(refusals.0.iter().map(|(service, end_secs)| StuckLeaf {
            service: service.clone(),
            left_secs: end_secs - unix_secs,
            reason: "its token was deleted, has expired, or lacks the right service:write".into(),
        }));
        stuck.sort_by(|a, b| (a.left_secs, &a.service).cmp(&(b.left_secs, &b.service)));
        stuck
    }

    pub fn metrics(&self, cluster: &Cluster, registrations: &Registrations) -> Vec<Metric> {
        let (stuck, unix_secs) = (self.stuck_leaves(registrations), (self.settings.clock)());
        let mut all = problems::known(cluster);
        all.extend(stuck.iter().map(|leaf| leaf.problem(&cluster.identity().node_name, false)));
        let help = "Failed attempts to get a certificate for a service signed.";
        let mut metrics = vec![
            problems::metric(NOT_RENEWED, &all),
            Metric::count("lictor.mesh.leaf.failures", help, self.sign_failures.get()),
        ];
        let table = lock(&self.table);
        let help = "Roots, leaves, intentions and parts of upstreams that this agent follows, by kind.";
        metrics.extend(Kind::ALL.map(|kind| {
            Metric::gauge("lictor.mesh.followed", help, table.followed(kind).count() as f64)
                .with("kind", kind.as_str())
        }));
        let ends = table
            .followed(Kind::Leaf)
            .filter_map(|(_, feed)| Some(feed.borrow().content()?.leaf.as_ref()?.not_after_secs - unix_secs));
        let first = ends.chain(stuck.iter().map(|leaf| leaf.left_secs)).min();
        let help = "Time until the first certificate of a service on this agent expires, in seconds.";
        metrics.extend(first.map(|secs| Metric::gauge("lictor.mesh.leaf.expiry", help, secs as f64)));
        metrics
    }
}
