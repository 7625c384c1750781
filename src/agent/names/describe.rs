//! Decides from its explanation whether a name is down, and describes that for a reader. It does no I/O.

use super::table::{RemovedService, Suspect};
use lictor_catalog::{
    Authorization, Catalog, NODE_MAINTENANCE, SERVICE_MAINTENANCE, ServiceName, Text, View, acl::Resource,
    config_entry::EmptyName, syntax::first_names,
};
use lictor_dns::{ExplainedInstance, Explanation};

/// Maximum number of hosts that a sentence names. Further ones are only counted.
const HOSTS_SHOWN: usize = 5;

/// The result of a server's own query for a name.
#[derive(Clone, Debug, PartialEq)]
pub enum Finding {
    Answered,
    InMaintenance,
    /// The name has no answer for this reason.
    Empty(String),
}

impl Finding {
    /// Returns `None` if this server cannot know the answer, for example because another datacenter does not respond.
    pub fn new(name: &ServiceName, explanation: &Explanation, catalog: &Catalog) -> Option<Finding> {
        if explanation.response.answers_total > 0 {
            return Some(Finding::Answered);
        }
        if !explanation.has_reasons || !matches!(&*explanation.response.status, "NXDOMAIN" | "NOERROR") {
            return None;
        }
        // A sidecar shows the maintenance of its service only as a failed alias check.
        let behind_sidecars =
            catalog.service(&name.service).filter(|_| name.is_mesh && name.datacenter.is_empty());
        if explanation.instances.iter().any(is_in_maintenance)
            || behind_sidecars
                .is_some_and(|entry| entry.instances().any(|instance| instance.is_in_maintenance()))
        {
            return Some(Finding::InMaintenance);
        }
        let reason = match explanation.instances.first() {
            None if explanation.service.is_empty() => "the prepared query does not exist".into(),
            None if !explanation.steps.is_empty() => "its traffic rules lead to no instance".into(),
            None => "no instance is registered".into(),
            Some(first) => format!("{} on {} is {}", first.id, first.node, reason_without_output(first)),
        };
        Some(Finding::Empty(reason))
    }
}

/// The output of a check may be confidential, and reasons reach metrics and chats.
fn reason_without_output(instance: &ExplainedInstance) -> &str {
    let mut only_output = ExplainedInstance { reason: String::new(), ..instance.clone() };
    only_output.add_output();
    instance.reason.strip_suffix(&only_output.reason).unwrap_or(&instance.reason)
}

fn is_in_maintenance(instance: &ExplainedInstance) -> bool {
    instance.cause == NODE_MAINTENANCE || instance.cause.starts_with(SERVICE_MAINTENANCE)
}

/// Returns the name, or a description of it if the reader may not read its prepared query.
pub fn visible_name(name: &ServiceName, domain: &str, reader: &View) -> String {
    if may_read_query(name, reader) { name.in_domain(domain) } else { "a prepared query".into() }
}

fn may_read_query(name: &ServiceName, reader: &View) -> bool {
    name.query.is_empty() || reader.has(Resource::Query, &*name.query)
}

pub fn unanswered(suspect: &Suspect, reason: &str, domain: &str, reader: &View) -> String {
    // The reason can name any instance. A local token is not valid in another datacenter.
    let reads_all = |rights: &Authorization| {
        rights.may_read_services() && (suspect.name.datacenter.is_empty() || !rights.token().is_local)
    };
    let has_reason = reader.authorization().is_none_or(reads_all) && may_read_query(&suspect.name, reader);
    let text = format!(
        "{} {}, but is looked up on {}: {}",
        visible_name(&suspect.name, domain, reader),
        if suspect.is_old { "has had no answer for over a day" } else { "has no answer" },
        hosts(&suspect.hosts, reader),
        if has_reason { reason } else { "run `lictor explain` for the reason" }
    );
    match EmptyName::of(&suspect.name) {
        Some(name) if may_read_query(&suspect.name, reader) => format!(
            "{text}; if that is intended, run `lictor services may-be-empty {name}` as an administrator"
        ),
        _ => text,
    }
}

pub fn removed(service: &RemovedService, reader: &View) -> String {
    let remedy = match service.is_from_file {
        true => "repair it or delete its definition, and run `lictor reload` there",
        false => "register it again",
    };
    format!(
        "DeregisterCriticalServiceAfter has removed its last instance, on {}; {remedy}",
        hosts(&service.nodes, reader)
    )
}

fn hosts(nodes: &[Text], reader: &View) -> String {
    let visible =
        Vec::from_iter(nodes.iter().map(|node| &**node).filter(|node| reader.has(Resource::Node, *node)));
    if visible.is_empty() {
        "a host that your token may not read".into()
    } else {
        first_names(&visible, HOSTS_SHOWN)
    }
}
