//! Reports leaves that cannot be renewed, for `lictor status` and the metrics.

use std::{collections::BTreeMap, mem::replace};

use uuid::Uuid;

use super::{state::Mesh, subject::Kind, table::KIND_MAX};
use lictor_catalog::{Rotation, Text};
use lictor_cluster::{
    Cluster,
    problems::{self, Code},
};
use lictor_io::{mutex::lock, telemetry::Metric};
use lictor_local::Registrations;
use lictor_rpc::Problem;

/// The last leaf of each service whose token was rejected.
#[derive(Default)]
pub(super) struct Refusals(BTreeMap<Text, Refusal>);

/// A leaf whose token was rejected. Its times are in seconds since 1970.
pub(super) struct Refusal {
    /// Digest of the token.
    pub token: Uuid,
    pub end_secs: i64,
    /// Time at which the leaf would have been renewed. From then on, it is reported even if no client asks for it.
    pub due_secs: i64,
    /// Whether a client has used the token since it is rejected.
    pub is_used: bool,
}

/// A leaf that is not replaced in time, or that is not valid yet.
#[derive(Debug, PartialEq)]
pub struct StuckLeaf {
    pub service: Text,
    /// Time until the certificate becomes valid. `None` if it has begun.
    pub starts_in_secs: Option<i64>,
    /// Time until the certificate expires. It is negative afterwards.
    pub left_secs: i64,
    pub reason: String,
}

/// Time after the end of a leaf for which the rejection of its token is still reported.
const REPORT_SECS: i64 = 72 * 60 * 60;

impl Refusals {
    /// Adds a leaf, unless there are as many as an agent keeps.
    pub fn add(&mut self, service: &Text, refusal: Refusal, unix_secs: i64) {
        self.0.retain(|_, it| it.end_secs + REPORT_SECS > unix_secs);
        if self.0.len() < KIND_MAX {
            self.0.insert(service.clone(), refusal);
        }
    }

    /// Records that a client still uses a token. Returns the services for which this was not known.
    pub fn mark_used(&mut self, token: Uuid) -> Vec<&Text> {
        let of_token = self.0.iter_mut().filter(|(_, refusal)| refusal.token == token);
        of_token.filter_map(|(service, it)| (!replace(&mut it.is_used, true)).then_some(service)).collect()
    }
}

impl StuckLeaf {
    /// Returns whether peers still accept the certificate.
    pub fn is_valid(&self) -> bool {
        self.starts_in_secs.is_none() && self.left_secs > 0
    }

    /// Returns the problem of the agent `node`. Its text names the service only with `may_name`.
    pub fn problem(&self, node: &Text, may_name: bool) -> Problem {
        let service = if may_name { format!("the service {:?}", self.service) } else { "a service".into() };
        let time = |secs: i64| match secs / 60 {
            minutes @ ..120 => format!("{minutes} min"),
            minutes => format!("{} h", minutes / 60),
        };
        let state = match self.starts_in_secs {
            Some(secs) => format!("becomes valid only in {}", time(secs + 59)),
            None if self.left_secs <= 0 => "has expired".into(),
            None => format!("expires in {}", time(self.left_secs)),
        };
        let text = format!("the certificate of {service} {state} and cannot be renewed: {}", self.reason);
        Problem::with_text(Code::ServiceCertificateNotRenewed, node, text)
    }
}

impl Mesh {
    /// Returns the leaves that are not valid yet, and those whose renewal is due and fails. It adds those of registered
    /// services whose token was rejected and is still needed, unless another token has got a leaf for them.
    pub fn stuck_leaves(&self, registrations: &Registrations) -> Vec<StuckLeaf> {
        let services = registrations.mesh_services();
        self.stuck_leaves_of(&|name| services.iter().any(|(service, _)| service.mesh_name() == Some(name)))
    }

    /// Returns whether a leaf in use belongs to a root that a rotation replaces, or is not yet signed by the active root.
    pub fn has_former_leaf(&self, rotation: &Rotation) -> bool {
        lock(&self.table).followed(Kind::Leaf).any(|(_, feed)| {
            let feed = feed.borrow();
            let Some(content) = feed.content() else { return false };
            content.leaf.as_ref().zip(content.value.roots().and_then(|roots| roots.active())).is_some_and(
                |(leaf, root)| {
                    rotation.former_roots.contains(&root.id) || *root.signing_key_id != *leaf.authority_key_id
                },
            )
        })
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
            let starts_in_secs = feed.leaf_starts_in_secs(unix_secs);
            let reason =
                feed.renewal_failure(unix_secs).or(starts_in_secs.map(|_| "no new one was signed yet"));
            if let Some(reason) = reason {
                let left_secs = leaf.not_after_secs - unix_secs;
                stuck.push(StuckLeaf { service, starts_in_secs, left_secs, reason: reason.into() });
            }
        }
        refusals.0.retain(|service, it| it.end_secs + REPORT_SECS > unix_secs && is_registered(service));
        let needed = refusals.0.iter().filter(|(_, it)| it.is_used || it.due_secs <= unix_secs);
        stuck.extend(needed.map(|(service, refusal)| StuckLeaf {
            service: service.clone(),
            starts_in_secs: None,
            left_secs: refusal.end_secs - unix_secs,
            reason: "its token was deleted, has expired, or lacks the permission service:write".into(),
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
            problems::metric(Code::ServiceCertificateNotRenewed.kind(), &all),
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
