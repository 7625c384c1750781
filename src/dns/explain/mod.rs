//! Explains the response to a DNS query: what the name means, where the records come from, and why each instance is in
//! the response or not.
//!
//! The query is answered a second time by the ordinary [`Responder`]. It passes the data from which it builds the
//! response to a [`Trace`], which compares the instances with the response.

mod connection;
mod explanation;
mod indirect;
mod query;
mod reason;
mod response;
pub(crate) mod suggestions;
pub(crate) mod trace;
mod viewpoint;

use std::{ptr, sync::Arc};

use self::{
    explanation::failover_note,
    reason::{ReasonContext, report_note},
    trace::{Finding, InstanceResult, Subject, Trace},
};
use super::zones::{display_name, type_name};
use crate::{
    protocol::{Parsed, Query, message::kind, wire},
    respond::{
        Addresses, Forwarding, Name, Outcome, Report, Responder, ResponseLimits, View, WaitsFor, address,
    },
    select::part::Gathered,
    stats::QueryKind,
};
use lictor_catalog::{Check, Instance, REPORTED_CHECK, View as Reader, output_or_reason};

pub use connection::{Condition, ConditionStatus, ExplainedConnection};
pub use explanation::{ExplainedCheck, ExplainedInstance, Explanation};
pub use query::ExplainedQuery;
pub use response::{ExtendedError, Response, ResponseRecord};
pub use viewpoint::Viewpoint;

/// Maximum number of instances in an explanation.
const INSTANCES_MAX: usize = 200;
/// Number of answered instances for which an explanation reserves space, even if many others are left out.
const ANSWERED_MIN: usize = 10;
/// Maximum number of notes about instances that are healthy according to gossip. Further ones get no note.
const REPORT_NOTES_MAX: usize = 10;
/// Maximum size of a check's output.
const OUTPUT_CHARS_MAX: usize = 1024;
const ONLY_FAILED_HOSTS: &str = "gossip says that the nodes of all healthy instances have failed or left; they are answered anyway, because this agent may be the one that is cut off";
const KEEPS_SILENT_HOST: &str = "a node has stopped responding to pings; its instances are answered anyway, because too few others would remain";

/// Returns what the name in a query refers to. `None` if this agent cannot parse the name.
pub fn subject(view: &View, forwarding: Forwarding, query: &ExplainedQuery) -> Option<Subject> {
    let ExplainedQuery { packet, client, .. } = query;
    let mut responder = Responder::new(0).with_forwarding(forwarding).with_trace(Trace::new(None, &[]));
    responder.respond(view, client, packet, &mut Vec::new());
    let finding = responder.take_trace()?.findings.into_iter().next()?;
    Some(match (finding.subject, finding.query) {
        (Subject::Query(_), Some(query)) => {
            Subject::Service { name: query.service.service.to_string(), tag: None }
        }
        (subject, _) => subject,
    })
}

/// Explains a response to a query. `reader` is the catalog as the reader of the explanation may read it.
/// `gathered` is what other datacenters have sent for the query.
pub fn explain(
    view: &View,
    (forwarding, gathered): (Forwarding, Gathered),
    reader: &Reader,
    explained: &ExplainedQuery,
    response: &[u8],
) -> Explanation {
    let ExplainedQuery { packet, client, .. } = explained;
    let Parsed::Query(query) = wire::parse(packet) else { return Explanation::default() };
    let responder = Responder::new(0).with_forwarding(forwarding).with_gathered(gathered);
    let mut responder = responder.with_trace(Trace::new(Some(reader.clone()), response));
    let Report { outcome, kind: query_kind, .. } =
        responder.respond_with_report(view, client, packet, &mut Vec::new());
    let (findings, shares, is_by_policy) = responder
        .take_trace()
        .map(|trace| (trace.findings, trace.shares, trace.is_by_policy))
        .unwrap_or_default();
    let mut explanation = Explanation {
        name: display_name(query.name),
        record_type: type_name(query.qtype),
        source: source(
            &outcome,
            query_kind,
            forwarding,
            if is_by_policy { &findings[..1] } else { &findings },
        ),
        is_by_policy,
        response: Response::read(response),
        is_of_catalog: query_kind.is_of_domain(),
        message: response.to_vec(),
        has_reasons: !findings.is_empty() && findings.iter().all(|finding| finding.has_reasons),
        ..Explanation::default()
    };
    match findings.first() {
        Some(finding) => explanation.describe(finding),
        None if explanation.is_of_catalog => {
            explanation.meaning = "a name in another datacenter".into();
        }
        None if query.qtype == kind::PTR && explanation.name.to_ascii_lowercase().ends_with(".arpa.") => {
            explanation.meaning = "the names of an IP address".into();
        }
        None => {
            explanation.meaning = "a name outside the domain of the catalog".into();
            if !explanation.response.is_successful() {
                explanation.suggestions =
                    suggestions::of_outside_name(&explanation.name, &view.settings.domain);
            }
        }
    }
    if query_kind == QueryKind::Recursion
        && let Some((domain, _)) = view.settings.recursion.forward.find(query.name)
    {
        let domain = display_name(&[domain, &[0]].concat());
        explanation.source = format!("the recursors for {domain} in lictor.dns.forward");
    }
    let limits = ResponseLimits::new(view.settings, client, &query);
    explanation.add_instances(view, &query, &limits, &findings);
    if let ([own, .., other], true) = (&findings[..], explanation.response.is_successful())
        && !is_by_policy
        && (own.steps.is_empty()
            || other.datacenter != own.datacenter
                && other.target.as_ref().is_none_or(|it| it.datacenter.is_empty()))
    {
        explanation.notes.push(failover_note(&own.datacenter, &other.datacenter));
    }
    if let Some(Finding { subject: Subject::Service { name, .. }, is_elsewhere: false, .. }) =
        findings.first()
        && reader.authorization().is_none_or(|rights| rights.may_read_services())
    {
        // This note depends on the entries and proxies of other services.
        explanation.notes.extend(reader.unfiltered().unfollowed_rules([name.as_str().into()].into()));
    }
    // These notes have the numbers of instances.
    if !findings.iter().any(|finding| finding.may_have_unreadable) {
        explanation.notes.extend(shares.into_iter().map(|share| share.text));
    }
    explanation.notes.extend(findings.iter().filter_map(|finding| {
        let target = finding.target.as_ref().map_or(String::new(), |target| format!("for {target}, "));
        Some(target + finding.preference.as_ref()?)
    }));
    if findings.iter().any(|finding| finding.has_only_failed_hosts) {
        explanation.notes.push(ONLY_FAILED_HOSTS.into());
    }
    if findings.iter().any(|finding| finding.keeps_silent_host) {
        explanation.notes.push(KEEPS_SILENT_HOST.into());
    }
    if findings.iter().any(|finding| finding.has_unreadable)
        || indirect::leads_to_unreadable(view, forwarding, reader, client.ip, response, &findings)
    {
        explanation.hide_records();
    }
    if explanation.response.flags.iter().any(|flag| flag == "tc") {
        explanation.notes.push("the response is truncated, so clients repeat the query over TCP".into());
    }
    explanation
}

impl Explanation {
    /// Describes what the name means.
    fn describe(&mut self, finding: &Finding) {
        self.datacenter = finding.datacenter.to_string();
        // The servers of the fallback may have answered.
        if self.response.answers_total == 0 {
            self.suggestions.clone_from(&finding.suggestions);
        }
        let port = finding.port.as_ref().map_or(String::new(), |port| format!(", at their port {port}"));
        let place = format!("in the datacenter {}{port}", finding.datacenter);
        self.steps.clone_from(&finding.steps);
        self.meaning = match &finding.subject {
            Subject::Service { name, tag } if !finding.steps.is_empty() => {
                self.service.clone_from(name);
                let subset = tag.as_ref().map_or(String::new(), |tag| format!("the subset {tag} of "));
                format!("instances that the traffic rules select for {subset}the service {name} {place}")
            }
            Subject::Service { name, tag } => {
                self.service.clone_from(name);
                self.tags = tag.iter().cloned().collect();
                let tag = tag.as_ref().map_or(String::new(), |tag| format!(" with the tag {tag}"));
                format!("instances of the service {name}{tag} {place}")
            }
            Subject::MeshService(name) => {
                self.service.clone_from(name);
                format!("instances that accept mesh connections for the service {name} {place}")
            }
            Subject::Node(name) => format!("the node {name} {place}"),
            Subject::Query(name) => {
                self.query.clone_from(name);
                match &finding.query {
                    Some(query) => {
                        self.service = query.service.service.to_string();
                        format!("the prepared query {name} {place}, for the service {}", self.service)
                    }
                    None => format!("the prepared query {name} {place}"),
                }
            }
            Subject::Other(meaning) => (*meaning).into(),
        };
    }

    fn add_instances(&mut self, view: &View, query: &Query, limits: &ResponseLimits, findings: &[Finding]) {
        let mut listed: Vec<(usize, &Finding, &Arc<Instance>, &InstanceResult)> = Vec::new();
        for finding in findings {
            let instances = finding.instances.iter();
            listed.extend(instances.map(|(instance, result)| (rank(result), finding, instance, result)));
        }
        self.instances_total = listed.len();
        // The sort is stable, so instances stay sorted by their nodes.
        listed.sort_by_key(|(rank, ..)| *rank);
        let left_out = listed.partition_point(|(.., result)| **result != InstanceResult::Answered);
        if listed.len() > INSTANCES_MAX {
            let answered = (listed.len() - left_out).min(ANSWERED_MIN);
            listed.drain(left_out.min(INSTANCES_MAX - answered)..left_out);
            listed.truncate(INSTANCES_MAX);
        }
        let healthy = listed.iter().filter(|(.., result)| {
            !matches!(result, InstanceResult::Excluded(_) | InstanceResult::Unhealthy(_))
        });
        self.notes
            .extend(healthy.filter_map(|(_, _, instance, _)| report_note(instance)).take(REPORT_NOTES_MAX));
        let name = Name::new(query.name);
        for finding in findings {
            let count = |is_counted: fn(&InstanceResult) -> bool| {
                finding.instances.iter().filter(|(_, result)| is_counted(result)).count()
            };
            let context = ReasonContext {
                settings: view.settings,
                qtype: query.qtype,
                bytes_max: limits.bytes_max,
                is_successful: self.response.is_successful(),
                finding,
                healthy: count(|result| {
                    matches!(result, InstanceResult::Answered | InstanceResult::NotChosen)
                }),
                answered: count(|result| *result == InstanceResult::Answered),
            };
            let of_finding = listed.iter().filter(|(_, other, ..)| ptr::eq(*other, finding));
            let explained = of_finding.map(|(_, _, instance, result)| {
                let labels = &name.wire[..name.wire.len() - 1];
                let addresses = address::of_instance(instance, labels, finding.addresses);
                let instance = trace::as_answered(instance, finding.port.as_deref());
                ExplainedInstance::new(&context, &instance, result, &addresses)
            });
            self.instances.extend(explained);
        }
    }
}

impl ExplainedInstance {
    fn new(
        context: &ReasonContext,
        instance: &Instance,
        result: &InstanceResult,
        addresses: &Addresses,
    ) -> ExplainedInstance {
        let (service, node) = (&instance.service, &instance.node);
        let registered = if service.address.is_empty() { &node.address } else { &service.address };
        let of_type = match context.qtype {
            kind::AAAA => addresses.v6.map(|ip| ip.to_string()),
            _ => addresses.v4.map(|ip| ip.to_string()),
        };
        let address = of_type.unwrap_or_else(|| registered.to_string());
        let (reason, cause) = context.reason(instance, result, &address);
        let failing = instance
            .all_checks()
            .filter(|check| check.status.as_str() != "passing" && *check.id != *REPORTED_CHECK);
        let mut explained = ExplainedInstance {
            id: service.id_or_name().to_string(),
            service: service.name.to_string(),
            node: node.name.to_string(),
            datacenter: context.finding.datacenter.to_string(),
            address,
            port: address::port(service, context.finding.addresses),
            tags: service.tags.iter().map(ToString::to_string).collect(),
            source: service.source().unwrap_or_default().into(),
            answered: *result == InstanceResult::Answered,
            is_spare: context.is_successful
                && matches!(result, InstanceResult::NotChosen | InstanceResult::OutsideArea(_)),
            reason,
            checks: failing.map(|check| ExplainedCheck::from(&**check)).collect(),
            cause: cause.map(|check| check.id.to_string()).unwrap_or_default(),
        };
        explained.add_output();
        explained
    }
}

impl From<&Check> for ExplainedCheck {
    fn from(check: &Check) -> ExplainedCheck {
        ExplainedCheck {
            id: check.id.to_string(),
            name: check.name.to_string(),
            status: check.status.to_string(),
            output: output_or_reason(check).chars().take(OUTPUT_CHARS_MAX).collect(),
        }
    }
}

/// Returns the position of instances in the list: those that an operator should look at come first.
fn rank(result: &InstanceResult) -> usize {
    match result {
        InstanceResult::Unhealthy(_) | InstanceResult::Silent => 0,
        InstanceResult::Hidden => 1,
        InstanceResult::NoRecord | InstanceResult::HostNotUsed | InstanceResult::HostNotResolved => 2,
        InstanceResult::Excluded(_) | InstanceResult::OutsideSubsets | InstanceResult::OutsideArea(_) => 3,
        InstanceResult::NotChosen => 4,
        InstanceResult::Answered => 5,
    }
}

/// Returns where the records of a response come from.
fn source(outcome: &Outcome, query_kind: QueryKind, forwarding: Forwarding, findings: &[Finding]) -> String {
    let server = |datacenter: Option<&str>| match datacenter {
        Some(datacenter) => format!("a server of the datacenter {datacenter}"),
        None => "a server".into(),
    };
    match outcome {
        Outcome::Deferred(deferred) => match &deferred.waits_for {
            WaitsFor::Recursors if query_kind == QueryKind::StaticZone => {
                "the servers for a subzone that a zone file delegates".into()
            }
            WaitsFor::Recursors => "the recursors of this agent".into(),
            WaitsFor::Target { .. } => "a zone file, and a further query for the target of its alias".into(),
            WaitsFor::Hosts { .. } => "the catalog, and recursors for the host names in it".into(),
            WaitsFor::CompleteCatalog { .. } => "the catalog, which is still being loaded".into(),
            WaitsFor::Catalog { datacenter, .. } => server(datacenter.as_deref()),
            WaitsFor::Signature { .. } => "the catalog".into(),
            WaitsFor::QueryToken(_) => "the catalog, with the permissions of the prepared query".into(),
            WaitsFor::Failover { .. } => "another datacenter".into(),
            WaitsFor::Parts(_) => "the catalogs of several datacenters".into(),
            WaitsFor::Fallback { .. } => {
                "the servers in lictor.dns.fallback, because the catalog lacks this name".into()
            }
            WaitsFor::FormerName { .. } => "the name servers in /etc/resolv.conf, or else the addresses in the catalog".into(),
            WaitsFor::ReverseName => server(None),
            WaitsFor::Tsig => "the last version of the transferred zone".into(),
        },
        _ => match (query_kind, findings) {
            (QueryKind::StaticZone, _) => "a zone file or a built-in zone of this agent".into(),
            (QueryKind::Reverse, _) => "the addresses in the catalog".into(),
            (_, [first, ..]) if !first.steps.is_empty() => "a target of the traffic rules".into(),
            (_, [.., last]) if last.is_former => {
                "the replica from before the servers lost their data, because their new catalog has never had this name".into()
            }
            (_, [.., other]) if other.is_elsewhere => {
                format!("a replica of the catalog of the datacenter {}", other.datacenter)
            }
            (_, []) => "this agent".into(),
            _ if forwarding == Forwarding::OtherDatacenters => "the catalog of this server".into(),
            _ => "the replica of the catalog on this agent".into(),
        },
    }
}
