//! Decides which checks in the catalog the servers run, and why they do not run the others.

use std::fmt;

use super::stored::{self, Request};
use crate::node::agent_node::is_of_agent;
use lictor_catalog::{Catalog, Check, Node, NodeEntry, fold};

/// Key of the metadata that has the value `true` on the nodes whose checks are run, as for consul-esm.
pub const EXTERNAL_META: &str = "external-node";
/// The key that the leader of consul-esm locks.
pub const ESM_LOCK: &str = "consul-esm/leader";
/// Start of the output of a check that the leader's settings forbid. So all servers know it, and so does the next leader.
const REFUSED: &str = "Not checked: ";
/// The types of the checks that send a probe over the network.
const PROBE_TYPES: [&str; 5] = ["http", "tcp", "udp", "grpc", "h2ping"];

/// Reason why the servers do not run a check of a node without an agent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NotRun<'a> {
    Off,
    LeftToEsm,
    NodeNotMarked,
    NeedsAgent,
    /// The check has lost its definition, as a copy of `lictor import` does.
    NoDefinition,
    /// The settings of the leader forbid the probe, for this reason.
    Refused(&'a str),
}

pub fn is_marked(node: &Node) -> bool {
    node.meta.as_ref().and_then(|meta| meta.get(EXTERNAL_META)).is_some_and(|value| &**value == "true")
}

/// Returns whether the servers run the probes of a node.
pub fn is_selected(entry: &NodeEntry) -> bool {
    is_marked(entry.node()) && !is_of_agent(entry)
}

pub fn is_left_to_esm(catalog: &Catalog) -> bool {
    catalog.entry(ESM_LOCK.as_bytes()).is_some_and(|entry| entry.session.is_some())
}

/// Returns whether a leader has written a result of this check. Like an agent, it then also writes the interval.
pub fn has_run(check: &Check) -> bool {
    check.definition.is_some() && !check.interval.is_empty()
}

/// Returns whether an instance exists, and has no check that the servers could run.
pub fn is_unchecked(entry: &NodeEntry, instance: &str) -> bool {
    entry
        .instance(&fold(instance))
        .is_some_and(|found| found.checks.iter().all(|check| check.definition.is_none()))
}

/// Returns whether a node only asks for the pings of consul-esm.
pub fn has_only_pings(entry: &NodeEntry) -> bool {
    let value = entry.node().meta.as_ref().and_then(|meta| meta.get("external-probe"));
    value.is_some_and(|value| &**value == "true")
        && !is_of_agent(entry)
        && entry.all_checks().all(|check| check.definition.is_none())
}

/// Returns why the leader has refused the last probe of a check, if it has.
pub fn refusal(check: &Check) -> Option<&str> {
    refusal_in(&check.output)
}

/// Returns the output of a check whose probe the leader refuses.
pub fn refusal_output(reason: &str) -> String {
    format!("{REFUSED}{reason}")
}

/// Returns the reason in an output of [`refusal_output`].
pub fn refusal_in(output: &str) -> Option<&str> {
    output.strip_prefix(REFUSED)
}

/// Returns why the servers do not run a check of a node. `None` if they run it, if an agent does, or if it asks for
/// nothing, because a program writes its status. `is_on` says whether the settings have a network.
pub fn why_not_run<'a>(
    check: &'a Check,
    entry: &NodeEntry,
    catalog: &Catalog,
    is_on: bool,
) -> Option<NotRun<'a>> {
    let is_marked = is_marked(entry.node());
    if check.definition.is_none() && !is_marked || is_of_agent(entry) {
        return None;
    }
    match check.definition.as_deref().map_or(Request::Nothing, stored::request) {
        Request::Nothing => {
            (is_marked && PROBE_TYPES.contains(&&*check.kind)).then_some(NotRun::NoDefinition)
        }
        Request::OfAgent => Some(NotRun::NeedsAgent),
        Request::Probe if is_marked && is_left_to_esm(catalog) => Some(NotRun::LeftToEsm),
        Request::Probe if !is_on => Some(NotRun::Off),
        Request::Probe if !is_marked => Some(NotRun::NodeNotMarked),
        Request::Probe => refusal(check).map(NotRun::Refused),
    }
}

impl fmt::Display for NotRun<'_> {
    fn fmt(&self, formatter: &mut fmt::Formatter) -> fmt::Result {
        formatter.write_str(match self {
            NotRun::Off => {
                "its host has no agent, and lictor.external_checks.networks is not set on the servers; see `lictor operator external-checks -allow`"
            }
            NotRun::LeftToEsm => "consul-esm holds its lock",
            NotRun::NodeNotMarked => {
                "its host has no agent, and its node lacks the metadata external-node=true"
            }
            NotRun::NeedsAgent => "only an agent runs a check of this type, and its host has none",
            NotRun::NoDefinition => "its host has no agent, and it has no Definition in the catalog",
            NotRun::Refused(reason) => reason,
        })
    }
}
