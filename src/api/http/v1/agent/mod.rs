//! `/v1/agent`: services and checks of this agent, and the agent itself.

pub(crate) mod definition;
pub(super) mod events;
pub(super) mod health;
pub(super) mod listeners;
pub(super) mod member;
pub(super) mod origins;
pub(super) mod scrape_targets;
pub(super) mod sign_in;
pub(super) mod telemetry;
pub(super) mod user_events;

use std::sync::Arc;

use futures_util::future::OptionFuture;
use hyper::StatusCode;

use crate::http::{
    request::{Call, blocking_query::jitter},
    response::{Body, HttpError, Json, Outcome, Reply, central_config, encode},
    routing::{
        Enterprise,
        Requirement::{Nothing, Objects, Read, ReadOwn, WriteOwn},
        Route,
    },
};
use lictor_catalog::{
    Check, HealthCheck, Secret, Service, ServiceRecord, Status,
    acl::{Operation, Resource},
    syntax::{decode::keys, parse_flag},
};
use lictor_client::routes::Reloaded;
use lictor_cluster::{COMPATIBLE_VERSION, Identity, Repeat};
use lictor_local::Change;

#[rustfmt::skip]
pub const ROUTES: &[Route] = &[
    Route::get("/v1/agent/self", ReadOwn(Resource::Agent), |call| Box::pin(describe(call))).rejects(Enterprise::None),
    Route::get("/v1/agent/host", Read(Resource::Operator), |call| Box::pin(host(call))).rejects(Enterprise::None),
    Route::get("/v1/agent/version", Nothing, |call| Box::pin(version(call))).rejects(Enterprise::None),
    Route::put("/v1/agent/reload", WriteOwn(Resource::Agent), Repeat::Never, |call| Box::pin(reload(call)))
        .rejects(Enterprise::None),
    Route::put("/v1/agent/watches/test", WriteOwn(Resource::Agent), Repeat::Never, |call| Box::pin(test_watches(call)))
        .rejects(Enterprise::None),
    Route::put("/v1/agent/maintenance", WriteOwn(Resource::Node), Repeat::Never,
        |call| Box::pin(maintenance(call, MaintenanceTarget::Node))).rejects(Enterprise::None),
    Route::get("/v1/agent/services", Objects, |call| Box::pin(services(call))),
    Route::get("/v1/agent/service/", Objects, |call| Box::pin(service(call))),
    Route::put("/v1/agent/service/register", Objects, Repeat::Never, |call| Box::pin(register_service(call))),
    Route::put("/v1/agent/service/deregister/", Objects, Repeat::Never, |call| Box::pin(deregister_service(call))),
    Route::put("/v1/agent/service/maintenance/", Objects, Repeat::Never,
        |call| Box::pin(maintenance(call, MaintenanceTarget::Service))),
    Route::get("/v1/agent/checks", Objects, |call| Box::pin(checks(call))),
    Route::put("/v1/agent/check/register", Objects, Repeat::Never, |call| Box::pin(register_check(call))),
    Route::put("/v1/agent/check/deregister/", Objects, Repeat::Never, |call| Box::pin(deregister_check(call))),
    Route::put("/v1/agent/check/pass/", Objects, Repeat::Never, |call| Box::pin(set_status(call, Status::Passing))),
    Route::put("/v1/agent/check/warn/", Objects, Repeat::Never, |call| Box::pin(set_status(call, Status::Warning))),
    Route::put("/v1/agent/check/fail/", Objects, Repeat::Never, |call| Box::pin(set_status(call, Status::Critical))),
    Route::put("/v1/agent/check/update/", Objects, Repeat::Never, |call| Box::pin(update(call))),
];

/// Interval at which the token of a built-in proxy is checked again, while it lacks the right to its service.
const RIGHTS_PAUSE: std::time::Duration = std::time::Duration::from_secs(2);

async fn reload(call: Call) -> Outcome {
    let changed = if call.query.has("changes") { Some(call.api.agent.unloaded_files().await) } else { None };
    call.api.agent.reload(call.cause()).await.map_err(HttpError::failed)?;
    let warnings = call.api.agent.reload_warnings();
    match changed {
        Some(changed_files) => Reply::serialized(&Reloaded { changed_files, warnings }),
        None if call.query.has("warnings") => Reply::serialized(&warnings),
        None => Ok(Reply::empty()),
    }
}

async fn test_watches(call: Call) -> Outcome {
    let results = call.api.agent.test_watches().await;
    Reply::serialized(&results.map_err(|reason| HttpError::new(StatusCode::TOO_MANY_REQUESTS, reason))?)
}

async fn services(call: Call) -> Outcome {
    let filter = call.filter::<ServiceRecord>()?;
    let datacenter = call.api.datacenter();
    Ok(Reply::json(|json| {
        json.object(|json| {
            let services = call.api.registrations.services();
            let visible = services.iter().filter(|service| call.may_list(Resource::Service, &*service.name));
            for service in visible.filter(|service| filter.matches(service)) {
                encode::agent_service(json.key(&service.id), service, datacenter, None);
            }
        });
    }))
}

/// Returns a service of this agent; a proxy has the central defaults. If the client gives the hash of the definition
/// that it has, waits until the definition changes.
async fn service(mut call: Call) -> Outcome {
    let wait = call.wait()?;
    let known_hash = call.query.get("hash").map(String::from);
    let timeout = tokio::time::sleep(wait + jitter(wait));
    tokio::pin!(timeout);
    let mut open_query = None;
    let (service, hash) = loop {
        let mut changes = call.api.registrations.changes();
        let service = call.api.registrations.services().into_iter().find(|service| *service.id == *call.rest);
        let service =
            service.ok_or_else(|| HttpError::missing(format!("unknown service ID: {}", call.rest)))?;
        // The caller may lose the right while it waits.
        call.renew_authorization().await?;
        if let Err(denied) = call.check(Resource::Service, Operation::Read, &*service.name)
            && !call.is_proxy_without_servers(&service).await
        {
            return Err(denied);
        }
        // The agent may know only older rights of its own token, or none.
        let awaited = call.query.get("built-in");
        if let Some(awaited) = awaited.filter(|_| open_query.is_none())
            && let Some(name) = service.mesh_name()
            && (call.check(Resource::Service, Operation::Write, &**name).is_ok()
                || !call.caller.token.0.is_empty() && call.caller.token == call.api.cluster.tokens().own()
                || call.is_proxy_without_servers(&service).await)
        {
            open_query = Some(call.api.xds.open_query(&service.id, awaited.trim_matches(['[', ']'])));
        }
        let source = call.api.cluster.read_source();
        let topics = central_config::topics(&service);
        let is_proxy = !topics.is_empty();
        let defaults_changed = OptionFuture::from(is_proxy.then(|| source.subscribe(topics)));
        let merge = || central_config::with_defaults(&source.catalog(), &service);
        let service = call.api.cluster.merges_central_config().then(merge).flatten().unwrap_or(service);
        let hash = content_hash(&service);
        if known_hash.as_deref() != Some(hash.as_str()) {
            break (service, hash);
        }
        tokio::select! {
            _ = changes.changed() => {}
            _ = defaults_changed, if is_proxy => {}
            () = tokio::time::sleep(RIGHTS_PAUSE), if awaited.is_some() && open_query.is_none() => {}
            () = &mut timeout => break (service, hash),
            () = call.api.stop.cancelled() => break (service, hash),
        }
    };
    let datacenter = call.api.datacenter();
    let reply = Reply::json(|json| encode::agent_service(json, &service, datacenter, Some(&hash)));
    Ok(reply.with("x-consul-contenthash", hash))
}

/// Returns a hash (FNV-1a) of a service's definition as 16 hexadecimal digits. It is the same in every process.
fn content_hash(service: &Service) -> String {
    let mut json = Json::default();
    encode::agent_service(&mut json, service, "", None);
    let step = |hash: u64, byte: u8| (hash ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3);
    format!("{:016x}", json.into_bytes().into_iter().fold(0xcbf2_9ce4_8422_2325, step))
}

/// Returns the token that is stored with a registration. The default token of the agent is not stored, so that a later
/// one applies to older registrations, too.
fn token_to_store(call: &Call) -> Secret {
    if call.caller.has_default_token { Secret::default() } else { call.caller.token.clone() }
}

async fn register_service(call: Call) -> Outcome {
    let definition = definition::service(call.body()?, token_to_store(&call))?;
    definition.with_sidecar().try_for_each(super::discovery::check_copies::check_definition)?;
    let replace = call.query.all("replace-existing-checks").next();
    let replace_checks = matches!(replace, Some("" | "true"));
    for check in definition.with_sidecar().flat_map(|definition| &definition.checks) {
        call.api.registrations.may_run(check)?;
    }
    let timeouts = definition.checks.iter().filter_map(|check| check.timeout_warning(&check.id));
    let mistakes = definition.meta_warnings().chain(timeouts).collect();
    call.change(Change::RegisterService { definition, replace_checks }).await?;
    Ok(Reply::empty().with_mistakes(mistakes))
}

async fn deregister_service(call: Call) -> Outcome {
    call.change(Change::DeregisterService(call.rest.clone())).await?;
    Ok(Reply::empty())
}

/// What is put into maintenance mode.
#[derive(Clone, Copy, PartialEq, Eq)]
enum MaintenanceTarget {
    Node,
    Service,
}

async fn maintenance(call: Call, target: MaintenanceTarget) -> Outcome {
    if target == MaintenanceTarget::Service {
        call.name("Missing service ID")?;
    }
    let enable = call.query.all("enable").next().ok_or_else(|| HttpError::bad("Missing value for enable"))?;
    let invalid = || HttpError::bad(format!("Invalid value for enable: {enable:?}"));
    let enable = parse_flag(enable).ok_or_else(invalid)?;
    let kind = if target == MaintenanceTarget::Node { "node" } else { "service" };
    let default_reason = || {
        format!(
            "Maintenance mode is enabled for this {kind}, but no reason was provided. This is a default message."
        )
    };
    let reason = call.query.get("reason").map_or_else(default_reason, str::to_string);
    let service = (target == MaintenanceTarget::Service).then(|| call.rest.clone());
    let change = if enable { Change::Maintain { service, reason } } else { Change::Resume { service } };
    if !enable && call.query.has("probe") {
        call.check_change(&change)?;
        if let Some(check) = call.api.registrations.find_failing_probe(&call.rest).await {
            return Err(HttpError::new(StatusCode::CONFLICT, format!("the check {check:?} is critical")));
        }
    }
    call.change(change).await?;
    let Some(error) = call.api.registrations.unsaved() else { return Ok(Reply::empty()) };
    let warning = format!("the change is in effect, but not saved, so a restart would undo it: {error}");
    Ok(Reply::empty().with_warning(&warning))
}

async fn checks(call: Call) -> Outcome {
    let filter = call.filter::<HealthCheck>()?;
    Ok(Reply::json(|json| {
        json.object(|json| {
            let checks = call.api.registrations.checks();
            let is_visible = |check: &&Arc<Check>| match check.service_id.is_empty() {
                true => call.may_list(Resource::Node, &*check.node),
                false => call.may_list(Resource::Service, &*check.service_name),
            };
            for check in checks.iter().filter(is_visible).filter(|check| filter.matches(check)) {
                encode::check(json.key(&check.id), check, (0, 0));
            }
        });
    }))
}

async fn register_check(call: Call) -> Outcome {
    let definition = definition::check(call.body()?, token_to_store(&call))?;
    call.api.registrations.may_run(&definition)?;
    let mistakes = Vec::from_iter(definition.timeout_warning(&definition.id));
    call.change(Change::RegisterCheck(definition)).await?;
    Ok(Reply::empty().with_mistakes(mistakes))
}

async fn deregister_check(call: Call) -> Outcome {
    call.change(Change::DeregisterCheck(call.rest.clone())).await?;
    Ok(Reply::empty())
}

/// Handles `pass`, `warn` and `fail`. The body is ignored.
async fn set_status(call: Call, status: Status) -> Outcome {
    let output = call.query.get("note").unwrap_or_default();
    call.update_check(&call.rest, status, output).await?;
    Ok(Reply::empty())
}

keys! {
    struct CheckUpdate { status: String, output: String }
}

async fn update(call: Call) -> Outcome {
    let CheckUpdate { status, output } = call.body()?.decode()?;
    let known = match Status::of_input(&status) {
        Status::Other(_) => return Err(HttpError::bad(format!("Invalid check status: '{status}'"))),
        known => known,
    };
    call.update_check(&call.rest, known, &output).await?;
    Ok(Reply::empty())
}

async fn describe(call: Call) -> Outcome {
    let (cluster, about) = (&call.api.cluster, call.api.agent.about());
    let meta = call.api.registrations.node_meta();
    Ok(Reply::json(|json| {
        json.object(|json| {
            json.key("Config").object(|json| {
                config(json, cluster.identity(), &cluster.token_resolver().primary_datacenter())
            });
            json.key("DebugConfig").raw(&about.debug_config.to_string());
            encode::coordinate(json.key("Coord"), &about.coordinate);
            encode::member(json.key("Member"), &about.member);
            json.key("Stats").object(|json| {
                about.stats.iter().for_each(|(section, values)| encode::pairs(json.key(section), values));
                let refusals = call.api.registrations.refusals();
                if !refusals.is_empty() {
                    encode::pairs(json.key("blocked_registrations"), &refusals);
                }
            });
            json.key("Meta").object(|json| meta.iter().for_each(|(key, value)| json.key(key).text(value)));
            xds(json, &about.debug_config);
        });
    }))
}

/// Writes the gRPC ports, if one is open, and the version of Envoy that the tests use. Nomad starts that version.
fn xds(json: &mut Json, debug_config: &serde_json::Value) {
    let [plain, tls] = ["GRPCPort", "GRPCTLSPort"].map(|key| debug_config[key].as_i64().unwrap_or(-1));
    let Some(port) = [tls, plain].into_iter().find(|port| *port > 0) else { return };
    json.key("xDS").object(|json| {
        json.key("SupportedProxies").object(|json| json.key("envoy").list(|json| json.text("1.36.2")));
        json.key("Port").number(port);
        json.key("Ports").object(|json| {
            json.key("Plaintext").number(plain);
            json.key("TLS").number(tls);
        });
    });
}

async fn host(call: Call) -> Outcome {
    Ok(Reply::new(StatusCode::OK, Body::Json(call.api.agent.host().await)))
}

async fn version(_: Call) -> Outcome {
    Ok(Reply::json(|json| {
        json.object(|json| {
            json.key("SHA").text("");
            json.key("BuildDate").text(BUILD_DATE);
            json.key("HumanVersion").text(COMPATIBLE_VERSION);
            json.key("FIPS").text("");
            json.key("LictorVersion").text(env!("CARGO_PKG_VERSION"));
        });
    }))
}

/// Writes the object `Config`. Clients use `Version` to detect features, so it is the compatible version of Consul.
/// `LictorVersion` is our own.
fn config(json: &mut Json, own: &Identity, primary_datacenter: &str) {
    json.key("Datacenter").text(&own.datacenter);
    json.key("PrimaryDatacenter").text(primary_datacenter);
    json.key("NodeName").text(&own.node_name);
    json.key("NodeID").text(&own.node_id.to_string());
    json.key("Revision").text("");
    json.key("Server").flag(own.server);
    json.key("Version").text(COMPATIBLE_VERSION);
    json.key("BuildDate").text(BUILD_DATE);
    json.key("LictorVersion").text(env!("CARGO_PKG_VERSION"));
}

/// A fixed date, so that builds are reproducible.
const BUILD_DATE: &str = "1970-01-01T00:00:00Z";
