//! `/v1/agent/problems` and `/v1/operator/problems`, which Consul does not have: faults that no health check shows, such
//! as a full disk. `/v1/agent/status` combines them.

use crate::http::{
    request::Call,
    response::{HttpError, Outcome, Reply},
    routing::{AnsweredBy, Enterprise, Requirement::Objects, Route},
};
use lictor_catalog::{
    Text,
    acl::{Operation, Resource},
    syntax::first_names,
};
use lictor_client::status;
use lictor_cluster::problems::{self, Code, Kind, texts};
use lictor_rpc::Problem;

pub const AGENT_ROUTES: &[Route] =
    &[Route::get("/v1/agent/problems", Objects, |call| Box::pin(of_agent(call))).rejects(Enterprise::None)];

pub const ROUTES: &[Route] = &[DATACENTER_ROUTE];

pub const DATACENTER_ROUTE: Route =
    Route::get("/v1/operator/problems", Objects, |call| Box::pin(of_datacenter(call)))
        .rejects(Enterprise::None)
        .answered_by(AnsweredBy::Leader);

async fn of_agent(call: Call) -> Outcome {
    let scarce = too_few_healthy(&call).await;
    let unloaded = Vec::from_iter(unloaded_files(&call).await);
    list(&call, [problems::own(&call.api.cluster), scarce, unloaded].concat())
}

/// Returns the note about configuration files that need a reload, if the caller may read the settings of this agent.
pub(crate) async fn unloaded_files(call: &Call) -> Option<Problem> {
    let node = &call.api.cluster.identity().node_name;
    call.check(Resource::Agent, Operation::Read, &**node).ok()?;
    let files = call.api.agent.unloaded_files().await;
    let code = Code::ConfigNotLoaded;
    let summary = format!("{} ({})", code.row().summary, first_names(&files, NAMES_SHOWN));
    (!files.is_empty()).then(|| Problem::with_summary(code, node, summary))
}

/// Maximum number of names in the text of a problem. Further ones are only counted.
pub(crate) const NAMES_SHOWN: usize = 5;

/// Returns the services with fewer healthy instances than their `lictor-min-healthy`, as the DNS server of this agent
/// sees them.
async fn too_few_healthy(call: &Call) -> Vec<Problem> {
    // The numbers include the instances on all nodes.
    let has_numbers = call.authorization.as_ref().is_none_or(|rights| rights.may_read_services());
    let problem = |(service, text): (Text, String)| Problem {
        full_text: texts::of_service(
            &service,
            if has_numbers { &text } else { "too few instances are healthy" },
        ),
        service,
        ..Problem::new(Code::TooFewHealthy, &Text::default())
    };
    call.api.dns.too_few_healthy().await.into_iter().map(problem).collect()
}

async fn of_datacenter(call: Call) -> Outcome {
    call.consistency()?;
    if let Some(server) = call.api.cluster.server() {
        server.wait_for_health().await;
        // Only the leader knows the problems of the others.
        if !server.raft().is_leader() {
            return Err(HttpError::no_leader());
        }
    }
    // Older pages and commands would take these notes for faults.
    let server = call.api.cluster.server().filter(|_| call.query.has("unchecked"));
    let notes = server.map(|server| server.external_checks().notes(call.catalog().unfiltered()));
    list(&call, [problems::known(&call.api.cluster), notes.unwrap_or_default()].concat())
}

/// Returns the name of the node and the text of a problem, without the names that the caller may not read.
pub(crate) fn visible<'a>(call: &Call, problem: &'a Problem) -> (&'a str, &'a str) {
    let Problem { node, service, text, full_text, .. } = problem;
    let may_read = |resource, name: &str| name.is_empty() || call.may_list(resource, name);
    let has_node = may_read(Resource::Node, node);
    let has_services = match Kind::HostMissing.has(problem) {
        true => has_node && service.split(',').all(|name| may_read(Resource::Service, name)),
        false => may_read(Resource::Service, service),
    };
    let names_tokens =
        [Code::LargestWriter, Code::WritesLost].iter().any(|code| problem.code == code.row().name);
    let has_token = !names_tokens || call.may_list(Resource::Acl, "");
    let is_full = has_services && has_token && (has_node || !full_text.contains(&**node));
    (if has_node { node } else { "" }, if is_full && !full_text.is_empty() { full_text } else { text })
}

/// Lists problems. Each token may see all of them, so that missing rights do not look like health. Only the names of
/// nodes and services need a right. A client without a token needs the right to read the node of this agent.
fn list(call: &Call, mut problems: Vec<Problem>) -> Outcome {
    if call.authorization.as_ref().is_some_and(|authorization| authorization.is_anonymous()) {
        call.check(Resource::Node, Operation::Read, &*call.api.cluster.identity().node_name)?;
    }
    let api = &call.api;
    problems.extend(api.mesh.problems(&api.cluster.identity().node_name, &api.registrations));
    problems.extend(api.agent.container_notes());
    let listed = |problem: &Problem| {
        let (node, text) = visible(call, problem);
        let names_service = Kind::ContainerNote.has(problem) && text == problem.full_text;
        let service = names_service.then(|| problem.service.to_string());
        status::Problem { service, ..status::Problem::reported(&problem.kind, &problem.code, node, text) }
    };
    let mut rows = Vec::from_iter(problems.iter().map(listed));
    status::lost_primary::remove_consequences(&mut rows);
    Reply::serialized(&rows)
}
