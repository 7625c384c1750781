//! Writes why an instance is not in a response, as a sentence for people who do not know lictor.

use crate::{
    explain::trace::{Finding, InstanceResult},
    protocol::message::kind,
    settings::Settings,
    zones::type_name,
};
use lictor_catalog::{Check, Exclusion, Health, Instance, InstanceHealth, REPORTED_CHECK, Reason, Text};

const UNCONFIRMED: &str = "the servers have not confirmed that";

/// What the reasons depend on, besides the instance.
pub struct ReasonContext<'a> {
    pub settings: &'a Settings,
    pub qtype: u16,
    /// Maximum size of the response.
    pub bytes_max: usize,
    /// Whether the response code is NOERROR.
    pub is_successful: bool,
    pub finding: &'a Finding,
    /// Number of instances that the response may contain.
    pub healthy: usize,
    /// Number of instances in the response.
    pub answered: usize,
}

impl ReasonContext<'_> {
    /// Returns the reason, and the check that is the cause. `address` is the address of the instance.
    pub fn reason<'i>(
        &self,
        instance: &Instance,
        result: &'i InstanceResult,
        address: &str,
    ) -> (String, Option<&'i Check>) {
        let kind = type_name(self.qtype);
        let text = match result {
            InstanceResult::Answered => return ("answered".into(), None),
            InstanceResult::Unhealthy(verdict) => {
                let stored = verdict.check.as_deref().filter(|_| verdict.reason != Some(Reason::Report));
                return (format!("left out: {}", unhealthy(instance, verdict)), stored);
            }
            InstanceResult::Excluded(exclusion) => excluded(instance, exclusion),
            InstanceResult::NotChosen if !self.is_successful => "the query failed".into(),
            InstanceResult::NotChosen if self.finding.target.is_some() && self.answered == 0 => {
                "this response comes from another target of the traffic rules".into()
            }
            InstanceResult::Silent => format!(
                "its node {} has stopped responding to pings, but the servers have not marked it as failed yet",
                instance.node.name
            ),
            InstanceResult::OutsideSubsets => "it is in no subset to which this name leads".into(),
            InstanceResult::OutsideArea(area) => format!("prefer limits the response to {area}"),
            InstanceResult::NotChosen => self.not_chosen(),
            InstanceResult::NoRecord => match self.qtype {
                kind::A => format!("it has no IPv4 address, only {address:?}"),
                kind::AAAA => format!("it has no IPv6 address, only {address:?}"),
                kind::SRV | kind::ANY => format!("its address {address:?} is not valid"),
                _ => format!("instances have no records of the type {kind}; query A, AAAA or SRV instead"),
            },
            InstanceResult::HostNotUsed => {
                format!("its address is the host name {address}, which has added no record to this response")
            }
            InstanceResult::HostNotResolved => {
                format!("its address is the host name {address}, for which no {kind} records were found")
            }
            InstanceResult::Hidden => format!(
                "the token for DNS of this agent (acl.tokens.dns or acl.tokens.default) may not read the service {} on the node {}",
                instance.service.name, instance.node.name
            ),
        };
        (format!("left out: {text}"), None)
    }

    fn not_chosen(&self) -> String {
        let (answered, healthy, limit) = (self.answered, self.healthy, self.settings.a_record_limit);
        let is_near = self.finding.query.as_ref().is_some_and(|query| !query.service.near.is_empty());
        let choice = if is_near { "the nearest ones" } else { "chosen at random" };
        let cause = match self.qtype {
            kind::A | kind::AAAA | kind::ANY if limit > 0 && answered >= limit => {
                format!("because a_record_limit is {limit}")
            }
            _ => format!("because it has at most {} bytes", self.bytes_max),
        };
        format!("the response has only {answered} of {healthy} healthy instances, {choice}, {cause}")
    }
}

/// Returns the note that an instance is healthy only according to its agent. `None` for other instances.
pub fn report_note(instance: &Instance) -> Option<String> {
    let check = instance.checks.iter().find(|check| *check.id == *REPORTED_CHECK)?;
    let (node, id, status) = (&instance.node.name, instance.service.id_or_name(), &check.status);
    Some(format!("the agent of {node} reports by gossip that {id} has the status {status}; {UNCONFIRMED}"))
}

fn unhealthy(instance: &Instance, verdict: &InstanceHealth) -> String {
    let node = &instance.node.name;
    let name = verdict.check.as_ref().map(|check| check.name_or_id().to_string()).unwrap_or_default();
    let warning =
        verdict.check.as_ref().map(|check| &check.status).filter(|status| status.health() < Health::Critical);
    match (verdict.reason.unwrap_or(Reason::Check), warning) {
        (Reason::ShutDown, _) => format!("its node {node} has shut down"),
        (Reason::NodeInMaintenance, _) => format!("its node {node} is in maintenance mode"),
        (Reason::HostFailed, _) => format!("its node {node} has failed"),
        (Reason::InMaintenance, _) => "it is in maintenance mode".into(),
        (Reason::Report, Some(_)) => {
            format!(
                "its agent reports by gossip that it has a warning, and only_passing is set; {UNCONFIRMED}"
            )
        }
        (Reason::Report, None) => {
            format!(
                "its agent reports by gossip that it is critical, in maintenance or removed; {UNCONFIRMED}"
            )
        }
        (Reason::Check, Some(status)) => format!("the check \"{name}\" is {status}, and only_passing is set"),
        (Reason::Check, None) => format!("the check \"{name}\" is critical"),
        (Reason::HostFailedInGossip, _) => {
            format!("its node {node} has failed or left according to the gossip of this agent; {UNCONFIRMED}")
        }
    }
}

fn excluded(instance: &Instance, exclusion: &Exclusion) -> String {
    let list = |tags: &[Text]| tags.iter().map(|tag| &**tag).collect::<Vec<_>>().join(", ");
    match exclusion {
        Exclusion::MissingTag(tag) => match &*instance.service.tags {
            [] => format!("it does not have the tag {tag}; it has no tags"),
            [one] => format!("it does not have the tag {tag}, only {one}"),
            tags => format!("it does not have the tag {tag}, only {}", list(tags)),
        },
        Exclusion::MissingPort(port) if instance.service.ports.is_empty() => {
            format!("it does not have the port {port}; it has no named ports")
        }
        Exclusion::MissingPort(port) => {
            let names: Vec<Text> = instance.service.ports.iter().map(|it| it.name.clone()).collect();
            format!("it does not have the port {port}, only {}", list(&names))
        }
        Exclusion::UnwantedTag(tag) => format!("it has the tag {tag}, which the prepared query excludes"),
        Exclusion::NodeMeta => "its node does not have the metadata that the prepared query requires".into(),
        Exclusion::ServiceMeta => "it does not have the metadata that the prepared query requires".into(),
        Exclusion::Peer => "the prepared query is for a cluster peer, and lictor has none".into(),
        Exclusion::Unhealthy => "it is not healthy".into(),
    }
}
