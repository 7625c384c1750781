//! Explains a container of this host, and adds what is worth knowing about containers to the explanation of a service.

use std::{collections::BTreeSet, sync::Arc};

use super::elsewhere;
use crate::http::{
    request::Call,
    v1::operator::problems::{DATACENTER_ROUTE, visible},
};
use lictor_catalog::{
    Check, Service, Status,
    acl::Resource::{self, Node},
    container_in, container_source, fold,
};
use lictor_check::cut_output;
use lictor_client::{
    routes::{ContainerInstance, ExplainedContainer},
    status::Problem,
};
use lictor_cluster::problems::Code;
use lictor_dns::{ExplainedInstance, Explanation};

/// Key of the metadata with the project of an instance whose name comes from Compose.
const PROJECT_KEY: &str = "compose-project";
/// Minimum length of the start of an ID that selects a container. Engines print that many characters.
const SHORT_ID_CHARS: usize = 12;
/// Maximum size of the output of a check in the explanation of a container. The rest is cut off.
const OUTPUT_BYTES_MAX: usize = 200;
/// Maximum number of containers, and of projects, that the notes about a service name. Further ones are left out.
const NAMED_MAX: usize = 10;

/// Returns the container that the parameter `name` names, if the caller may read it.
pub(super) fn find(call: &Call) -> Option<ExplainedContainer> {
    let name = call.query.get("name").filter(|_| call.query.get("from").is_none())?;
    let all = readable(call);
    let by_id = || all.iter().find(|other| name.len() >= SHORT_ID_CHARS && other.id.starts_with(name));
    let mut container = all.iter().find(|other| other.name == name).or_else(by_id)?.clone();

    let source = container_source(&container.name);
    let (services, checks) = (call.api.registrations.services(), call.api.registrations.checks());
    let own = services.iter().filter(|service| service.source() == Some(&*source));
    container.instances = own.map(|service| instance(call, service, &checks)).collect();
    Some(container)
}

/// Returns the containers of this host. The caller must be able to read the node and all services of a container.
fn readable(call: &Call) -> Vec<ExplainedContainer> {
    let mut all = call.api.agent.containers();
    all.retain(|container| {
        let mut names =
            container.services.iter().chain(container.services.is_empty().then_some(&container.name));
        call.may_list(Node, &container.node) && names.all(|name| call.may_list(Resource::Service, name))
    });
    all
}

fn instance(call: &Call, service: &Service, checks: &[Arc<Check>]) -> ContainerInstance {
    let (registrations, node) = (&call.api.registrations, call.api.registrations.node());
    let failing = checks.iter().filter(|check| {
        let applies = check.service_id.is_empty() || check.service_id.eq_ignore_ascii_case(&service.id);
        applies && check.status != Status::Passing
    });
    let describe = |check: &Arc<Check>| {
        let output = cut_output(check.output.trim(), OUTPUT_BYTES_MAX);
        format!("the check {} is {}: {output}", check.name, check.status.as_str())
            .trim_end_matches([':', ' '])
            .into()
    };
    let refusal =
        registrations.refusal_of(&service.id).map(|refusal| format!("the servers refuse it with {refusal}"));
    let worst = failing.min_by_key(|check| check.status == Status::Warning);
    ContainerInstance {
        id: service.id.to_string(),
        service: service.name.to_string(),
        address: if service.address.is_empty() { &node.address } else { &service.address }.to_string(),
        port: service.port,
        tags: service.tags.iter().map(ToString::to_string).collect(),
        health: refusal.or(worst.map(describe)).unwrap_or_else(|| "passing".into()),
    }
}

/// Adds the notes about the containers that have the name of the service. `has_server` says whether a server responds.
pub(super) async fn add_notes(call: &Call, has_server: bool, explanation: &mut Explanation) {
    let (service, cluster) = (explanation.service.clone(), &call.api.cluster);
    if service.is_empty() || *explanation.datacenter != *cluster.identity().datacenter {
        return;
    }
    let is_wanted = |name: &str| name.eq_ignore_ascii_case(&service);
    let mut notes = Vec::from_iter(shared_name(call, explanation));

    let is_left_out = |container: &ExplainedContainer| {
        !container.reason.is_empty() && container.services.iter().any(|name| is_wanted(name))
    };
    let left_out = readable(call).into_iter().filter(is_left_out).take(NAMED_MAX);
    let reasons = left_out.map(|own| format!("the container {} is not registered: {}", own.name, own.reason));
    let reasons = Vec::from_iter(reasons);

    let on_node =
        |node: &str, text: &str| format!("on {}, {text}", if node.is_empty() { "a host" } else { node });
    for problem in call.api.agent.container_notes().iter().filter(|problem| is_wanted(&problem.service)) {
        let (node, text) = visible(call, problem);
        notes.push(on_node(node, text));
    }
    let is_new = |reason: &String| !notes.iter().any(|note| note.contains(reason));
    let reasons = Vec::from_iter(reasons.into_iter().filter(is_new));
    notes.extend(reasons);

    // The leader knows the notes of all hosts.
    let may_have_containers =
        explanation.instances.is_empty() || explanation.instances.iter().any(is_of_container);
    if may_have_containers && has_server && (cluster.raft().is_none() || cluster.contact().has_leader) {
        let problems = elsewhere::read(call, &DATACENTER_ROUTE, String::new()).await.unwrap_or_default();
        for problem in serde_json::from_value::<Vec<Problem>>(problems).unwrap_or_default() {
            let is_own = *problem.node == *cluster.identity().node_name;
            let note = on_node(&problem.node, &problem.text);
            if problem.is(Code::ContainerNote.kind())
                && problem.service.as_deref().is_some_and(is_wanted)
                && !is_own
                && !notes.contains(&note)
            {
                notes.push(note);
            }
        }
    }
    explanation.notes.extend(notes);
}

fn is_of_container(instance: &ExplainedInstance) -> bool {
    container_in(&instance.source).is_some()
}

/// Returns a note if projects of Compose on different hosts have given their services the same name. Each agent reports
/// that about the projects of its own host.
fn shared_name(call: &Call, explanation: &Explanation) -> Option<String> {
    let catalog = call.catalog();
    let (mut projects, mut nodes) = (BTreeSet::new(), BTreeSet::new());
    for explained in explanation.instances.iter().filter(|instance| is_of_container(instance)) {
        let node = catalog.unfiltered().node(&fold(&explained.node));
        let instance = node.and_then(|node| node.instance(&fold(&explained.id)));
        if let Some(project) = instance.and_then(|instance| instance.service.meta.as_ref()?.get(PROJECT_KEY))
        {
            projects.insert(project.to_string());
            nodes.insert(&explained.node);
        }
    }
    let projects = Vec::from_iter(projects.into_iter().take(NAMED_MAX));
    let service = &explanation.service;
    (projects.len() > 1 && nodes.len() > 1).then(|| {
        let advice = format!("ask for {}.{service}.service, or add SERVICE_NAME", projects[0]);
        format!("the projects {} of Compose share the name {service}; {advice}", projects.join(" and "))
    })
}
