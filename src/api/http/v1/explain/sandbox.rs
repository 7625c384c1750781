//! The note about script checks that run in the sandbox of systemd. It can make them fail, or pass for the wrong reason.

use std::collections::BTreeSet;

use super::note;
use crate::http::{request::Call, v1::operator::problems::NAMES_SHOWN};
use lictor_catalog::{fold, syntax::first_names};
use lictor_dns::Explanation;
use lictor_io::systemd::{SANDBOX, SANDBOX_TAG};

/// Adds the note on a server of the instances' datacenter. Other agents get it from there, because a replica lacks checks.
pub(super) fn add_note(call: &Call, explanation: &mut Explanation) {
    let cluster = &call.api.cluster;
    if cluster.server().is_none() {
        return;
    }
    let view = call.catalog();
    let members = cluster.members().borrow().clone();
    let mut scripts = BTreeSet::new();
    for shown in explanation.instances.iter().filter(|shown| *shown.datacenter == **call.api.datacenter()) {
        let member = members.get(&*fold(&shown.node));
        if member.is_none_or(|member| member.tag_or_empty(SANDBOX_TAG).is_empty()) {
            continue;
        }
        let node = view.unfiltered().node(&fold(&shown.node));
        let instance = node.and_then(|node| node.instance(&fold(&shown.id)));
        let Some(instance) = instance.filter(|instance| view.has_instance(instance)) else { continue };
        let checks = instance.checks.iter().chain(instance.node_checks.iter());
        let checks = checks.filter(|check| &*check.kind == "script");
        scripts.extend(checks.map(|check| format!("{} on {}", check.id, check.node)));
    }
    if !scripts.is_empty() {
        let names = first_names(&Vec::from_iter(scripts), NAMES_SHOWN);
        explanation.notes.push(note::of_sandbox(&names, SANDBOX));
    }
}
