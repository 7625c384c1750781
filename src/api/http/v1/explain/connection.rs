//! Finds out whether one service can connect to another one through the mesh, for `/v1/agent/explain?from=`.
//!
//! A server examines the catalog: the authority, both sidecars, the route and the intentions. The agent that was asked
//! adds what only it knows, such as the certificates of its services.

use std::sync::Arc;

use crate::http::request::Call;
use lictor_catalog::{
    Access, Health, Instance, View,
    acl::Resource,
    config_entry::{ChainOptions, IntentionList, Resolution, Target, describe},
    fold, output_or_reason,
};
use lictor_cluster::unix_nanos;
use lictor_dns::{
    ConditionStatus::{self, Problem, Unknown, Warning},
    ExplainedConnection,
};
use lictor_mesh::{Endpoint, allows_by_default};

const OK: ConditionStatus = ConditionStatus::Ok;
/// Maximum number of targets of a route that are examined, and of unusable sidecars that are named for each.
const LISTED_MAX: usize = 16;
/// Maximum length of a check's output.
const OUTPUT_CHARS_MAX: usize = 200;

/// Examines a connection with the catalog of this agent. A replica lacks the authority and the intentions.
struct Examination<'a> {
    call: &'a Call,
    view: View,
    connection: ExplainedConnection,
}

/// Returns what the catalog of this agent says about connections from `from` to the service `to` in `datacenter`.
pub fn examine(call: &Call, from: &str, to: &str, datacenter: &str) -> ExplainedConnection {
    let connection =
        ExplainedConnection { from: from.into(), to: to.into(), ..ExplainedConnection::default() };
    let mut examination = Examination { call, view: call.catalog(), connection };
    if call.api.cluster.is_mesh_enabled() {
        examination.add_authority();
        examination.add_source(from, to);
        examination.add_route(to, datacenter);
    } else {
        let text = "the service mesh is off; set connect { enabled = true } on the servers";
        examination.connection.add("authority", Problem, text.into());
    }
    examination.connection
}

/// Adds the certificates that this agent has, and the intentions with which it decides.
pub fn add_own_state(call: &Call, connection: &mut ExplainedConnection) {
    if !call.api.cluster.is_mesh_enabled() {
        return;
    }
    let (mesh, registrations, view) = (&call.api.mesh, &call.api.registrations, call.catalog());
    let (from, to) = (connection.from.clone(), connection.to.clone());
    let (stuck, services) = (mesh.stuck_leaves(registrations), registrations.mesh_services());
    let is_registered =
        |name: &str| services.iter().any(|(it, _)| it.mesh_name().is_some_and(|it| **it == *name));
    if !is_registered(&from) && mesh.leaf_left_secs(&from).is_some() {
        // A proxy that was started with `-service` needs no registration.
        connection.conditions.retain(|it| it.subject != "source" || it.status != Problem);
        connection.add("source", OK, format!("a proxy on this agent acts as {from} without a registration"));
    }
    for name in [&from, &to].into_iter().filter(|name| view.has(Resource::Service, name.as_str())) {
        let (status, text) = match (
            stuck.iter().filter(|leaf| *leaf.service == **name).min_by_key(|leaf| leaf.is_valid()),
            mesh.leaf_left_secs(name),
        ) {
            (Some(leaf), _) => {
                let text = leaf.problem(&call.api.cluster.identity().node_name, true).text;
                (if leaf.is_valid() { Warning } else { Problem }, text)
            }
            (None, Some(secs @ 1..)) => (
                OK,
                format!("the certificate of {name} on this agent is valid for {} more minutes", secs / 60),
            ),
            (None, Some(_)) => (Problem, format!("the certificate of {name} on this agent has expired")),
            (None, None) if is_registered(name) => (
                Problem,
                format!(
                    "this agent has no certificate for {name}; its proxy is not running, its token lacks service:write, or no server signs"
                ),
            ),
            (None, None) => continue,
        };
        connection.add("certificate", status, text);
    }
    let is_refused = connection.conditions.iter().any(|it| it.subject == "intention" && it.status == Problem);
    let known = mesh.known_intentions(&to).filter(|_| !is_refused && view.has(Resource::Intention, &to));
    if let Some((Problem, text)) = known.map(|intentions| decision(&intentions, &from, &to)) {
        connection.add("intention", Problem, format!("on this agent, {text}"));
    }
}

impl Examination<'_> {
    fn add_authority(&mut self) {
        let Ok(server) = self.call.api.cluster.require_server() else { return };
        let now_secs = unix_nanos().map_or(0, |nanos| (nanos / 1_000_000_000) as i64);
        match self.view.unfiltered().ca_roots().and_then(|roots| roots.active()) {
            None => self.connection.add("authority", Problem, server.missing_authority().to_string()),
            Some(root) if root.not_after < now_secs => {
                self.connection.add(
                    "authority",
                    Problem,
                    format!("the root certificate {} has expired", root.id),
                );
            }
            Some(root) if root.not_before > now_secs => {
                let text = format!("the root certificate {} is not valid yet; check the clocks", root.id);
                self.connection.add("authority", Problem, text);
            }
            Some(_) => {}
        }
        if !server.clock_problems().is_empty() {
            let text =
                "the clocks of the servers differ, so new certificates may not be valid; see lictor status";
            self.connection.add("authority", Warning, text.into());
        }
    }

    /// Examines the sidecars through which connections start.
    fn add_source(&mut self, from: &str, to: &str) {
        let sidecars: Vec<&Arc<Instance>> = self.view.instances(Access::Mesh, &fold(from)).collect();
        let with_upstream: Vec<&Instance> =
            sidecars.iter().map(|it| &***it).filter(|it| has_upstream(it, to)).collect();
        let usable = with_upstream.iter().find(|it| it.health != Health::Critical);
        let (status, text) = match (sidecars.first(), with_upstream.first(), usable) {
            (None, ..) => self.without_sidecar(from),
            (Some(sidecar), None, _) => {
                (Problem, format!("{} has no upstream {to}; add it to proxy.upstreams", name_of(sidecar)))
            }
            (_, Some(sidecar), None) => (Problem, unusable(sidecar)),
            (.., Some(sidecar)) => (OK, format!("{} connects to {to} for {from}", name_of(sidecar))),
        };
        self.connection.add("source", status, text);
    }

    fn without_sidecar(&self, service: &str) -> (ConditionStatus, String) {
        let has_hidden = self.view.authorization().is_some_and(|rights| !rights.may_read_services());
        match (has_hidden, self.view.instances(Access::Direct, &fold(service)).next()) {
            (true, _) => (Unknown, format!("{service} has no sidecar that your token may read")),
            (false, None) => (Problem, format!("neither {service} nor a sidecar for it is registered")),
            (false, Some(_)) => (
                Problem,
                format!(
                    "{service} has no sidecar; add connect {{ sidecar_service {{}} }} to its registration"
                ),
            ),
        }
    }

    /// Examines the targets to which the entries of the service `to` send connections.
    fn add_route(&mut self, to: &str, datacenter: &str) {
        let options = ChainOptions { datacenter: datacenter.into(), ..ChainOptions::default() };
        let chain = match self.view.unfiltered().chain(to, &options) {
            Ok(chain) => chain,
            Err(error) => return self.connection.add("route", Problem, error.to_string()),
        };
        for (weight, resolution) in
            chain.splits().into_iter().filter(|(weight, _)| weight.0 > 0).take(LISTED_MAX)
        {
            if !chain.is_default() {
                let names: Vec<String> =
                    resolution.targets().take(LISTED_MAX).map(|it| self.name(it)).collect();
                let names = names.join(", or without a healthy sidecar to ");
                self.connection.add(
                    "route",
                    OK,
                    format!("{}% of the connections go to {names}", weight.percent()),
                );
            }
            self.add_targets(resolution);
        }
    }

    /// Examines the targets of one split, up to the first one that gets its connections.
    fn add_targets(&mut self, resolution: &Resolution) {
        let (mut found, mut used) = (Vec::new(), &resolution.target);
        for target in resolution.targets().take(LISTED_MAX) {
            found.push(self.sidecars(target));
            if found.last().is_some_and(|(status, _)| *status != Problem) {
                used = target;
                break;
            }
        }
        let has_target = found.iter().any(|(status, _)| *status != Problem);
        self.add_intention(used);
        for (status, text) in found {
            self.connection.add(
                "destination",
                if status == Problem && has_target { Warning } else { status },
                text,
            );
        }
    }

    fn sidecars(&self, target: &Target) -> (ConditionStatus, String) {
        let (service, name) = (&*target.service, self.name(target));
        if !self.view.has(Resource::Service, service) {
            return (Unknown, "your token may not read a target".into());
        }
        if !self.is_here(target) {
            let datacenter = &target.datacenter;
            return (
                Unknown,
                format!("the sidecars of {name} were not examined; run this command in {datacenter}"),
            );
        }
        let mut sidecars: Vec<&Arc<Instance>> = self.view.instances(Access::Mesh, &fold(service)).collect();
        if sidecars.is_empty() {
            return self.without_sidecar(service);
        }
        sidecars.retain({
            let filter = target.filter().ok();
            move |it| filter.as_ref().is_some_and(|filter| filter.matches(it))
        });
        let is_usable = |it: &&&Arc<Instance>| Endpoint::of(it, target.subset.only_passing, false).is_some();
        match (sidecars.iter().filter(is_usable).count(), sidecars.len()) {
            (_, 0) => (Problem, format!("no sidecar of {service} matches the filter of {name}")),
            (0, _) => {
                let reasons: Vec<String> = sidecars.iter().take(LISTED_MAX).map(|it| unusable(it)).collect();
                (Problem, reasons.join("; "))
            }
            (usable, all) => (OK, format!("{usable} of {all} sidecars of {name} can accept connections")),
        }
    }

    fn add_intention(&mut self, target: &Target) {
        let (cluster, to) = (&self.call.api.cluster, &*target.service);
        let intentions = match cluster.raft() {
            Some(_) => {
                let intentions = self.view.unfiltered().intentions_to(to);
                Some(Arc::new(IntentionList::new(allows_by_default(cluster), intentions)))
            }
            None => self.call.api.mesh.known_intentions(to),
        };
        let (status, text) = match intentions {
            _ if !self.view.has(Resource::Intention, to) => {
                (Unknown, format!("your token may not read the intentions of {}", self.name(target)))
            }
            None => (Unknown, format!("this agent does not have the intentions of {to}")),
            Some(intentions) => decision(&intentions, &self.connection.from, to),
        };
        self.connection.add("intention", status, text);
    }

    fn is_here(&self, target: &Target) -> bool {
        target.datacenter.eq_ignore_ascii_case(&self.call.api.cluster.identity().datacenter)
    }

    fn name(&self, target: &Target) -> String {
        if !self.view.has(Resource::Service, &*target.service) {
            return "a hidden service".into();
        }
        describe(
            &target.service,
            &target.subset_name,
            if self.is_here(target) { "" } else { &target.datacenter },
        )
    }
}

/// Returns whether intentions allow a connection, and which one decides.
fn decision(intentions: &IntentionList, from: &str, to: &str) -> (ConditionStatus, String) {
    let verdict = intentions.decide(from);
    let effect = if verdict.is_allowed { "allows" } else { "denies" };
    let text = match verdict.intention {
        None if verdict.is_allowed => {
            format!("no intention matches {from} => {to}, and the default policy allows it")
        }
        None => format!(
            "no intention matches {from} => {to}, and the default policy denies it; run lictor intention create {from} {to}"
        ),
        Some(it) if it.permissions.is_empty() => {
            format!("the intention {} => {} {effect} the connection", it.source_name, it.destination_name)
        }
        Some(it) => format!(
            "the intention {} => {} has permissions for HTTP requests, so a TCP proxy denies the connection",
            it.source_name, it.destination_name
        ),
    };
    (if verdict.is_allowed { OK } else { Problem }, text)
}

/// Returns whether connections to a service can start at this instance. A native one needs no upstream.
fn has_upstream(instance: &Instance, service: &str) -> bool {
    let Some(settings) = instance.service.proxy.as_ref().and_then(|proxy| proxy.settings().ok()) else {
        return true;
    };
    settings.mode == "transparent"
        || settings.upstreams.iter().any(|upstream| upstream.destination_name.eq_ignore_ascii_case(service))
}

fn name_of(instance: &Instance) -> String {
    let kind = if instance.service.connect_native { "native instance" } else { "sidecar" };
    format!("the {kind} {} on {}", instance.service.id_or_name(), instance.node.name)
}

/// Returns why a sidecar gets no connections.
fn unusable(instance: &Instance) -> String {
    let worst = instance.all_checks().max_by_key(|check| check.status.health());
    let Some(check) = worst.filter(|check| check.status.health() != Health::Passing) else {
        return format!("{} has no address, or its port or weight is 0", name_of(instance));
    };
    let output: String = output_or_reason(check).chars().take(OUTPUT_CHARS_MAX).collect();
    let output = output.split_whitespace().collect::<Vec<_>>().join(" ");
    let colon = if output.is_empty() { "" } else { ": " };
    format!(
        "{} is not healthy: the check {:?} is {}{colon}{output}",
        name_of(instance),
        check.name_or_id(),
        check.status
    )
}
