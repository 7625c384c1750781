//! Writes why an instance is not in a response, as a sentence for people who do not know lictor.

use crate::{
    explain::trace::{Finding, InstanceResult},
    protocol::message::kind,
    settings::Settings,
    zones::type_name,
};
use lictor_catalog::{
    Check, Exclusion, HOST_SHUTDOWN, Health, Instance, NODE_MAINTENANCE, REPORTED_CHECK, SERF_HEALTH,
    SERVICE_MAINTENANCE, Text,
};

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
        instance: &'i Instance,
        result: &InstanceResult,
        address: &str,
    ) -> (String, Option<&'i Check>) {
        let kind = type_name(self.qtype);
        let text = match result {
            InstanceResult::Answered => return ("answered".into(), None),
            InstanceResult::Excluded(Exclusion::Unhealthy) => {
                let cause = self.cause(instance);
                let text = cause.map_or("it is not healthy".into(), |check| self.unhealthy(instance, check));
                return (format!("left out: {text}"), cause.filter(|check| *check.id != *REPORTED_CHECK));
            }
            InstanceResult::Excluded(exclusion) => excluded(instance, exclusion),
            InstanceResult::HostFailed => format!(
                "its node {} has failed or left according to the gossip of this agent; {UNCONFIRMED}",
                instance.node.name
            ),
            InstanceResult::NotChosen if !self.is_successful => "the query failed".into(),
            InstanceResult::NotChosen if self.finding.target.is_some() && self.answered == 0 => {
                "this response comes from another target of the traffic rules".into()
            }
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
                format!("its address is the host name {address}, and other instances have IP addresses")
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

    /// Returns the check because of which an instance is not healthy enough.
    fn cause<'i>(&self, instance: &'i Instance) -> Option<&'i Check> {
        let query = self.finding.query.as_ref().map(|query| &query.service);
        let worst = if self.is_only_passing() { Health::Passing } else { Health::Unknown };
        let checks = instance.all_checks().filter(|check| query.is_none_or(|query| query.counts(check)));
        let failing = checks.filter(|check| check.status.health() > worst);
        let importance = |check: &&Check| {
            let is_general = [NODE_MAINTENANCE, SERF_HEALTH, HOST_SHUTDOWN].contains(&&*check.id);
            (is_general, check.id.starts_with(SERVICE_MAINTENANCE), check.status.health())
        };
        let more_important = |best, check| if importance(&check) > importance(&best) { check } else { best };
        failing.map(|check| &**check).reduce(more_important)
    }

    fn is_only_passing(&self) -> bool {
        match &self.finding.query {
            Some(query) => query.service.only_passing,
            None => {
                self.settings.only_passing || self.finding.target.as_ref().is_some_and(|it| it.only_passing)
            }
        }
    }

    fn unhealthy(&self, instance: &Instance, check: &Check) -> String {
        let name = check.name_or_id();
        match &*check.id {
            NODE_MAINTENANCE => format!("its node {} is in maintenance mode", instance.node.name),
            HOST_SHUTDOWN => format!("its node {} has shut down", instance.node.name),
            id if id.starts_with(SERVICE_MAINTENANCE) => "it is in maintenance mode".into(),
            SERF_HEALTH => format!("its node {} has failed", instance.node.name),
            REPORTED_CHECK if check.status.health() < Health::Critical => {
                format!(
                    "its agent reports by gossip that it has a warning, and only_passing is set; {UNCONFIRMED}"
                )
            }
            REPORTED_CHECK => format!(
                "its agent reports by gossip that it is critical, in maintenance or removed; {UNCONFIRMED}"
            ),
            _ if check.status.health() < Health::Critical => {
                format!("the check \"{name}\" is {}, and only_passing is set", check.status)
            }
            _ => format!("the check \"{name}\" is critical"),
        }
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
