//! `/v1/agent/explain`: the DNS response to a name, and why each instance is in it or not.

mod connection;
mod containers;
mod elsewhere;
mod kubernetes;
mod note;
mod sandbox;
mod stale;
mod unchecked;

use std::{
    net::{Ipv4Addr, SocketAddr},
    time::Duration,
};

use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use bytes::Bytes;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use tokio::time::timeout;
use tokio_stream::StreamExt;

use self::note::NoteKind;
use crate::http::{
    request::Call,
    response::{HttpError, Outcome, Reply},
    routing::{AnsweredBy, FILTERED, Requirement::Objects, Route},
};
use lictor_catalog::{
    Service, Text,
    acl::{Operation, Resource},
    fold, msgpack,
};
use lictor_client::routes::{ExplainedContainer, OfContainer};
use lictor_cluster::problems;
use lictor_dns::{
    ConditionStatus, ExplainedCheck, ExplainedConnection, ExplainedInstance, ExplainedQuery, Explanation,
    Subject, Viewpoint,
};
use lictor_io::net::reachable_address;
use lictor_rpc::{self as rpc, HttpRequest};

pub const ROUTES: &[Route] = &[
    Route::get("/v1/agent/explain", Objects, |call| Box::pin(explain(call)))
        .answered_by(AnsweredBy::EachAgent),
    kubernetes::ROUTE,
];

/// Time limit for the response of a server. Without one, the explanation lacks the output of checks.
const SERVER_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum length of the parameter `from`. A longer one is an error.
const SERVICE_BYTES_MAX: usize = 256;

async fn explain(call: Call) -> Outcome {
    let (about, container) = (call.api.agent.about(), containers::find(&call));
    let permitted = read_query(&call, &about.dns_domain).and_then(|(query, completed)| {
        let subject = call.api.dns.subject(&query);
        let from = read_source(&call, subject.as_ref())?;
        check_rights(&call, subject)?;
        Ok((query, completed, from))
    });
    let (query, completed, from) = match permitted {
        Ok(permitted) => permitted,
        // The name of a container need not be one that the caller can query.
        Err(_) if container.is_some() => return reply(&Explanation::default(), container),
        Err(error) => return Err(error),
    };
    let viewpoint = query.response.is_some().then(|| read_viewpoint(&call)).transpose()?;
    let mut explanation = call.api.dns.explain(viewpoint, query, || call.catalog()).await;
    add_registrations(&call, &mut explanation);
    add_own_outputs(&call, &mut explanation);
    let mut is_filtered = false;
    let mut is_permitted = may_read_records(&call, &explanation);
    if explanation.is_of_catalog {
        let server = ask_server(&call, &explanation).await;
        is_permitted |= matches!(server, Some(Ok(_)));
        let has_server = !matches!(server, Some(Err(_)));
        add_notes(&call, &mut explanation);
        add_problems(&call, &mut explanation);
        unchecked::add_notes(&call, &mut explanation);
        sandbox::add_note(&call, &mut explanation);
        match server {
            None => {}
            Some(Ok((mut server, is_incomplete))) => {
                is_filtered = is_incomplete;
                let is_new = |note: &&String| is_passed_on(note) && !explanation.notes.contains(note);
                let problems: Vec<String> = server.notes.iter().filter(is_new).cloned().collect();
                server.notes.retain(|note| !is_passed_on(note));
                explanation.notes.extend(problems);
                explanation.add_from_server(server, missing_reason(&call));
            }
            Some(Err(error)) if !explanation.has_reasons => {
                explanation.notes.push(format!("no server could explain why instances are missing: {error}"));
            }
            Some(Err(error)) => {
                let lacks_output = explanation.instances.iter().any(ExplainedInstance::lacks_output);
                let note = || format!("failed to get the output of the checks from a server: {error}");
                explanation.notes.extend(lacks_output.then(note));
            }
        }
        if from.is_none() && call.query.get("response").is_none() {
            explanation.notes.extend(call.api.dns.spread_note(&explanation.message).map(String::from));
            let unloaded = super::operator::problems::unloaded_files(&call).await;
            explanation.notes.extend(unloaded.map(|note| note.text));
            containers::add_notes(&call, has_server, &mut explanation).await;
        }
        if has_server && from.is_none() && call.query.get("response").is_none() {
            elsewhere::add_notes(&call, &about.dns_domain, &mut explanation).await;
            kubernetes::add_notes(&call, &mut explanation).await;
        }
    }
    if let Some(from) = from.filter(|_| !explanation.service.is_empty()) {
        explanation.connection = Some(explain_connection(&call, from, &mut explanation).await);
    }
    if !is_permitted {
        explanation.hide_records();
    }
    let completed = completed.map(|name| format!("without dots, the name means a service: {name}"));
    explanation.notes.extend(completed);
    explanation.command =
        about.dns_addrs.first().map(|addr| command(*addr, &explanation)).unwrap_or_default();
    let reply = reply(&explanation, container)?;
    Ok(if is_filtered { reply.with_static(FILTERED, "true") } else { reply })
}

/// Returns whether a note of a server also holds for the agent that has asked it.
fn is_passed_on(note: &str) -> bool {
    NoteKind::of(note) != NoteKind::Local
}

/// Returns an explanation, with the further key `Container` if the name is that of a container.
fn reply(explanation: &Explanation, container: Option<ExplainedContainer>) -> Outcome {
    let Some(container) = container else { return Reply::serialized(explanation) };
    // Servers send their problems only as notes.
    let name_has_problem = explanation.notes.iter().any(|note| NoteKind::of(note) == NoteKind::Problem);
    let container = Some(ExplainedContainer { name_has_problem, ..container });
    Ok(Reply::json(|json| {
        json.object(|json| {
            json.members(explanation);
            json.members(&OfContainer { container });
        })
    }))
}

/// Returns the query of the parameters. If the name had no dot, also returns the name to which it was completed.
fn read_query(call: &Call, domain: &str) -> Result<(ExplainedQuery, Option<String>), HttpError> {
    // A header must not give access to the recursors.
    let client = call.caller.connection.unwrap_or(Ipv4Addr::LOCALHOST.into());
    if let Some(encoded) = call.query.get("response") {
        let response = URL_SAFE_NO_PAD.decode(encoded).ok();
        let query = response.and_then(|response| ExplainedQuery::answered_by(response, client));
        let invalid =
            "the parameter response is invalid; expected a DNS response in base64url without padding";
        return Ok((query.ok_or_else(|| HttpError::bad(invalid))?, None));
    }
    let missing = || HttpError::bad("the parameter name is missing; expected one such as web.service.consul");
    let name = ExplainedQuery::host_in(call.query.get("name").ok_or_else(missing)?);
    let record_type = call.query.get("type").unwrap_or("A");
    if let Ok(address) = name.parse() {
        let record_type = if record_type.eq_ignore_ascii_case("A") { "PTR" } else { record_type };
        let query = ExplainedQuery::new(&ExplainedQuery::reverse_name(address), record_type, client);
        return Ok((query.map_err(HttpError::bad)?, None));
    }
    let kind = if call.query.get("from").is_some() { "connect" } else { "service" };
    let completed = (!name.contains('.')).then(|| format!("{name}.{kind}.{}", domain.trim_end_matches('.')));
    let query = ExplainedQuery::new(completed.as_deref().unwrap_or(name), record_type, client);
    Ok((query.map_err(HttpError::bad)?, completed))
}

/// Returns the viewpoint of the agent that has sent the parameter `response`.
fn read_viewpoint(call: &Call) -> Result<Viewpoint, HttpError> {
    let Some(encoded) = call.query.get("viewpoint") else { return Ok(Viewpoint::default()) };
    let viewpoint = URL_SAFE_NO_PAD.decode(encoded).ok().and_then(|bytes| msgpack::decode(&bytes).ok());
    let invalid = "the parameter viewpoint is invalid; expected MessagePack in base64url without padding";
    viewpoint.ok_or_else(|| HttpError::bad(invalid))
}

/// Returns the service in the parameter `from`, which wants to connect to the service of the queried name.
fn read_source<'a>(call: &'a Call, subject: Option<&Subject>) -> Result<Option<&'a str>, HttpError> {
    let Some(from) = call.query.get("from") else { return Ok(None) };
    if !(1..=SERVICE_BYTES_MAX).contains(&from.len()) {
        let expected = format!("expected the name of a service, with at most {SERVICE_BYTES_MAX} bytes");
        return Err(HttpError::bad(format!("the parameter from is invalid; {expected}")));
    }
    if subject.is_some_and(|subject| !matches!(subject, Subject::MeshService(_))) {
        return Err(HttpError::bad("the parameter from needs a name in the mesh, such as db.connect.consul"));
    }
    Ok(Some(from))
}

/// Explains whether `from` can connect to the service of an explanation. A client agent asks a server first.
async fn explain_connection(call: &Call, from: &str, explanation: &mut Explanation) -> ExplainedConnection {
    let own = &call.api.cluster.identity().datacenter;
    let is_forwarded = call.query.get("response").is_some();
    let mut of_server = None;
    if call.api.cluster.raft().is_none() {
        let source = utf8_percent_encode(from, NON_ALPHANUMERIC);
        match request_explanation(call, own.clone(), explanation, &format!("&from={source}")).await {
            Ok((server, _)) => of_server = server.connection,
            Err(error) => explanation.notes.push(format!("no server could explain the connection: {error}")),
        }
    }
    let examine = || connection::examine(call, from, &explanation.service, &explanation.datacenter);
    let mut connection = of_server.unwrap_or_else(examine);
    if *explanation.datacenter != **own && explanation.response.status == "NXDOMAIN" {
        let text = format!("{} has no healthy sidecar in {}", explanation.service, explanation.datacenter);
        connection.add("destination", ConditionStatus::Problem, text);
    }
    if !is_forwarded {
        connection::add_own_state(call, &mut connection);
    }
    connection
}

/// Returns the command that sends the same query to the DNS server at this address.
fn command(addr: SocketAddr, explanation: &Explanation) -> String {
    let ip = reachable_address(addr).ip();
    let port = if addr.port() == 53 { String::new() } else { format!(" -p {}", addr.port()) };
    let name = Some(explanation.name.trim_end_matches('.')).filter(|name| !name.is_empty()).unwrap_or(".");
    // The command must be safe to copy into a shell.
    let is_plain = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte));
    let name = if is_plain { name.to_string() } else { format!("'{}'", name.replace('\'', r"'\''")) };
    format!("dig @{ip}{port} {name} {}", explanation.record_type)
}

/// Explains how up to date the catalog of this agent is, and where to look for a missing service.
fn add_notes(call: &Call, explanation: &mut Explanation) {
    explanation.notes.extend(stale::notes(&call.api.cluster, &explanation.datacenter));
    // The explanation of a connection says more precisely what is missing.
    let is_missing =
        explanation.has_reasons && explanation.instances_total == 0 && call.query.get("from").is_none();
    if !explanation.service.is_empty() && is_missing && !explanation.response.is_successful() {
        let is_filtered = call.authorization.as_ref().is_some_and(|caller| caller.is_filtered());
        let service = &explanation.service;
        explanation.notes.push(match is_filtered {
            true => format!("your token may not read the instances of the service {service}"),
            false => format!(
                "no instance of the service {service} is registered; if an agent should register one, run lictor explain on its host"
            ),
        });
    }
}

/// Adds the problems that affect the response.
fn add_problems(call: &Call, explanation: &mut Explanation) {
    let cluster = &call.api.cluster;
    let is_here = *explanation.datacenter == *cluster.identity().datacenter;
    let copied = explanation.instances.iter().filter(|it| is_here && !it.source.is_empty());
    let copied: Vec<&str> = copied.map(|it| &*it.node).collect();
    for problem in problems::affecting(cluster, if is_here { &explanation.service } else { "" }, &copied) {
        // The response of another agent does not depend on the replica and the token for DNS of this one.
        if call.query.get("response").is_none()
            || !problem.service.is_empty()
            || copied.contains(&&*problem.node)
        {
            let (node, text) = super::operator::problems::visible(call, &problem);
            explanation.notes.push(note::of_problem(if node.is_empty() { "an agent" } else { node }, text));
        }
    }
}

/// Returns whether the caller may read the records of the response, as far as this agent knows.
fn may_read_records(call: &Call, explanation: &Explanation) -> bool {
    let Some(authorization) = &call.authorization else { return true };
    if !explanation.is_of_catalog {
        // PTR records contain the names of nodes and services.
        let may_all = |resource| authorization.may_all(resource, Operation::Read);
        return !explanation.name.to_ascii_lowercase().ends_with(".arpa.")
            || may_all(Resource::Node) && may_all(Resource::Service);
    }
    // Records of a service without any answered instance come from another datacenter.
    let is_explained =
        explanation.service.is_empty() || explanation.instances.iter().any(|instance| instance.answered);
    explanation.has_reasons && (is_explained || explanation.response.answers_total == 0)
}

/// Returns why the response does not contain an instance that only a server has.
fn missing_reason(call: &Call) -> &'static str {
    let is_filtered = call.api.cluster.replica().is_some_and(|replica| replica.state().borrow().is_filtered);
    match is_filtered {
        true => "left out: the token for DNS of this agent may not read it",
        false => "left out: this agent has not received it from the servers yet",
    }
}

/// Checks that the caller may read what the name refers to. Instances that it may not read are left out later.
fn check_rights(call: &Call, subject: Option<Subject>) -> Result<(), HttpError> {
    match subject {
        Some(Subject::Service { name, .. } | Subject::MeshService(name)) => {
            call.check(Resource::Service, Operation::Read, &name)
        }
        Some(Subject::Node(name)) => call.check(Resource::Node, Operation::Read, &name),
        // No prepared query has this name.
        Some(Subject::Query(_)) => Ok(()),
        Some(Subject::Other(_)) | None => {
            call.check(Resource::Agent, Operation::Read, &*call.api.cluster.identity().node_name)
        }
    }
}

/// Adds the instances that are registered on this agent, but not in the catalog. Also explains refused changes.
fn add_registrations(call: &Call, explanation: &mut Explanation) {
    let (own, registrations) = (call.api.cluster.identity(), &call.api.registrations);
    if explanation.service.is_empty() || *explanation.datacenter != *own.datacenter {
        return;
    }
    let catalog = call.catalog();
    let node = catalog.unfiltered().node(&fold(&own.node_name)).cloned();
    let is_in_catalog =
        |service: &Service| node.as_ref().is_some_and(|node| node.instance(&fold(&service.id)).is_some());
    for service in registrations.services() {
        let is_wanted = service.name.eq_ignore_ascii_case(&explanation.service);
        if !is_wanted || !call.may_list(Resource::Service, &*service.name) {
            continue;
        }
        let refusal = registrations.refusal_of(&service.id);
        if is_in_catalog(&service) {
            explanation.notes.extend(refusal.map(|refusal| {
                format!("the catalog has an older registration of {}, because the servers refuse the new one with {refusal}", service.id)
            }));
            continue;
        }
        let reason = match refusal {
            Some(refusal) => format!("left out: the servers refuse its registration with {refusal}"),
            None => "left out: it is registered on this agent, but no server has confirmed that yet".into(),
        };
        let node = registrations.node();
        let address = if service.address.is_empty() { &node.address } else { &service.address };
        let instance = ExplainedInstance {
            id: service.id_or_name().to_string(),
            service: service.name.to_string(),
            node: own.node_name.to_string(),
            datacenter: own.datacenter.to_string(),
            address: address.to_string(),
            port: service.port,
            tags: service.tags.iter().map(ToString::to_string).collect(),
            source: service.source().unwrap_or_default().into(),
            reason,
            ..ExplainedInstance::default()
        };
        explanation.instances.insert(0, instance);
        explanation.instances_total += 1;
    }
}

/// Adds the output of the checks that run on this agent. Replicas do not have it.
fn add_own_outputs(call: &Call, explanation: &mut Explanation) {
    let own = call.api.cluster.identity();
    let checks: Vec<ExplainedCheck> =
        call.api.registrations.checks().iter().map(|check| ExplainedCheck::from(&**check)).collect();
    let is_here = |instance: &&mut ExplainedInstance| {
        instance.node.eq_ignore_ascii_case(&own.node_name) && *instance.datacenter == *own.datacenter
    };
    explanation.instances.iter_mut().filter(is_here).for_each(|instance| instance.add_outputs(&checks));
}

/// Lets a server explain the same response if this agent lacks data for that: replicas have no output of checks, and
/// there may be no replica of another datacenter. Also returns whether that explanation lacks instances that the caller
/// may not read. Returns `None` if no server is needed.
async fn ask_server(call: &Call, explanation: &Explanation) -> Option<Result<(Explanation, bool), String>> {
    let cluster = &call.api.cluster;
    let is_elsewhere = *explanation.datacenter != *cluster.identity().datacenter;
    let needs_server = cluster.raft().is_none() || is_elsewhere && !call.is_remote;
    if !needs_server || explanation.has_reasons && explanation.service.is_empty() {
        return None;
    }
    Some(request_explanation(call, Text::from(&*explanation.datacenter), explanation, "").await)
}

/// Lets a server of a datacenter explain the same response. `parameters` are appended to the URI.
async fn request_explanation(
    call: &Call,
    datacenter: Text,
    explanation: &Explanation,
    parameters: &str,
) -> Result<(Explanation, bool), String> {
    let cluster = &call.api.cluster;
    let viewpoint = match call.query.get("response") {
        Some(_) => read_viewpoint(call).unwrap_or_default(),
        None => call.api.dns.viewpoint(&explanation.service),
    };
    let viewpoint = URL_SAFE_NO_PAD.encode(msgpack::encode(&viewpoint).map_err(|error| error.to_string())?);
    let request = HttpRequest {
        method: "GET".into(),
        uri: format!(
            "/v1/agent/explain?response={}&viewpoint={viewpoint}{parameters}",
            URL_SAFE_NO_PAD.encode(&explanation.message)
        ),
        headers: call.token_headers(),
        node: call.caller.node.clone(),
        source: call.caller.address,
        id: call.request_id,
        ..HttpRequest::default()
    };
    let response = async {
        let body = || rpc::Body::Whole(Bytes::new());
        let response = match cluster.datacenters() {
            Some(datacenters) => {
                let other = datacenters.get(&datacenter).map_err(|error| error.naming(&datacenter))?;
                let request = HttpRequest { datacenter, ..request };
                let attempt = |rpc: rpc::Client| -> rpc::Pending<_> {
                    let request = request.clone();
                    Box::pin(async move { rpc.http(request, body(), true, SERVER_TIMEOUT).await })
                };
                other.read(attempt).await
            }
            None => cluster.rpc().http(request, body(), true, SERVER_TIMEOUT).await,
        };
        let (response, mut pieces) = response.map_err(|error| error.to_string())?;
        let mut json = Vec::new();
        while let Some(piece) = pieces.next().await {
            json.extend_from_slice(&piece.map_err(|error| error.to_string())?);
        }
        if response.status != 200 {
            return Err(String::from_utf8_lossy(&json).into_owned());
        }
        let explanation = serde_json::from_slice(&json);
        let explanation = explanation.map_err(|error| format!("unreadable response: {error}"))?;
        Ok((explanation, response.headers.iter().any(|(name, _)| name == FILTERED)))
    };
    timeout(SERVER_TIMEOUT, response).await.unwrap_or_else(|_| Err("timeout".into()))
}
