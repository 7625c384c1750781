//! `/v1/operator`: Raft, Autopilot and usage.

pub(super) mod backup;
pub(super) mod confirm_failed;
pub(super) mod events;
pub(super) mod export;
mod external_checks;
pub(super) mod keyring;
pub(super) mod primary;
pub(super) mod problems;
pub(super) mod snapshot;
pub(super) mod status;

use hyper::StatusCode;

use crate::http::{
    request::{Call, Scope},
    response::{HttpError, Json, Outcome, Reply, encode},
    routing::{
        AnsweredBy, DatacenterIn, Enterprise,
        Requirement::{Read, ReadOrServer, Write},
        Route,
    },
};
use lictor_catalog::{
    Answer, Autopilot, Catalog, Command, SetAutopilot, Text,
    acl::Resource,
    syntax::{
        DurationText,
        decode::{Ignored, Malformed, Object, keys},
        format_duration,
    },
};
use lictor_cluster::{HealthSummary, PeerName, Repeat, ServerStatus, watch::Topics};

#[rustfmt::skip]
pub const ROUTES: &[Route] = &[
    Route::get("/v1/operator/raft/configuration", ReadOrServer(Resource::Operator), |call| Box::pin(configuration(call)))
        .rejects(Enterprise::None),
    Route::write("/v1/operator/raft/peer", &["DELETE"], Write(Resource::Operator), Repeat::IfNotExecuted,
        |call| Box::pin(remove_peer(call))).rejects(Enterprise::None),
    Route::write("/v1/operator/raft/transfer-leader", &["POST"], Write(Resource::Operator), Repeat::IfNotExecuted,
        |call| Box::pin(transfer_leader(call))).rejects(Enterprise::None),
    Route::new("/v1/operator/autopilot/configuration", &["GET", "PUT"], Read(Resource::Operator),
        Write(Resource::Operator), Repeat::IfNotExecuted, |call| Box::pin(autopilot(call))).rejects(Enterprise::None),
    Route::new("/v1/operator/external-checks", &["GET", "PUT"], Read(Resource::Operator), Write(Resource::Operator),
        Repeat::Always, |call| Box::pin(external_checks::handle(call))).rejects(Enterprise::None),
    Route::get("/v1/operator/autopilot/health", Read(Resource::Operator), |call| Box::pin(health(call)))
        .rejects(Enterprise::None).answered_by(AnsweredBy::Leader),
    Route::get("/v1/operator/autopilot/state", Read(Resource::Operator), |call| Box::pin(state(call)))
        .rejects(Enterprise::None).answered_by(AnsweredBy::Leader),
    Route::get("/v1/operator/usage", Read(Resource::Operator), |call| Box::pin(usage(call)))
        .rejects(Enterprise::None).datacenter_in(DatacenterIn::Nothing),
];

async fn configuration(call: Call) -> Outcome {
    call.current_catalog()?;
    let servers = call.api.cluster.require_server()?.servers();
    Ok(Reply::json(|json| {
        json.object(|json| {
            json.key("Servers").list(|json| servers.iter().for_each(|server| voter(json, server)));
            json.key("Index").number(0);
        });
    }))
}

fn voter(json: &mut Json, server: &ServerStatus) {
    json.object(|json| {
        json.key("ID").text(&server.id.to_string());
        json.key("Node").text(&server.node);
        json.key("Address").text(&server.address.to_string());
        json.key("Leader").flag(server.leads);
        json.key("ProtocolVersion").text("3");
        json.key("Voter").flag(server.votes);
        if server.is_read_replica {
            json.key("ReadReplica").flag(true);
        }
        json.key("LastIndex").number(server.last_index);
    });
}

async fn remove_peer(call: Call) -> Outcome {
    let name = match (call.query.get("id"), call.query.get("address")) {
        (None, None) => {
            return Err(HttpError::bad(
                "Must specify either ?id with the server's ID or ?address with IP:port of peer to remove",
            ));
        }
        (Some(_), Some(_)) => return Err(HttpError::bad("Must specify only one of ?id or ?address")),
        (Some(id), None) => PeerName::Id(id),
        (None, Some(address)) => PeerName::Address(address),
    };
    let server = call.api.cluster.require_server()?;
    let _turn = server.removal_turn().await;
    if !call.query.has("force") {
        let checked = server.check_spare_peer(name).await;
        checked.map_err(|error| HttpError::new(StatusCode::CONFLICT, error.to_string()))?;
    }
    server.remove_peer(name).await?;
    Ok(Reply::empty())
}

async fn transfer_leader(call: Call) -> Outcome {
    call.api.cluster.require_server()?.transfer_leadership_to(call.query.get("id")).await?;
    Ok(Reply::json(|json| {
        json.object(|json| {
            json.key("Success").flag(true);
        });
    }))
}

async fn autopilot(call: Call) -> Outcome {
    if call.is_get() {
        let catalog = call.current_catalog()?;
        return Ok(Reply::json(|json| write_autopilot(json, &catalog.unfiltered().autopilot())));
    }
    let refused = |error: Malformed| HttpError::bad(format!("Error parsing autopilot config: {error}"));
    let autopilot = call.body().and_then(decode_autopilot).map_err(refused)?;
    let cas = call.query.all("cas").next().map(|index| {
        let refused =
            |_| format!("Error parsing cas value: strconv.ParseUint: parsing {index:?}: invalid syntax");
        index.parse().map_err(refused).map_err(HttpError::bad)
    });
    let cas = cas.transpose()?;
    let applied = call.propose(Command::Autopilot(SetAutopilot { autopilot, cas })).await??;
    let done = applied.answer == Answer::Done;
    Ok(Reply::json(|json| json.flag(done)))
}

fn write_autopilot(json: &mut Json, autopilot: &Autopilot) {
    json.object(|json| {
        json.key("CleanupDeadServers").flag(autopilot.cleanup_dead_servers);
        json.key("LastContactThreshold").text(&format_duration(autopilot.last_contact_threshold_nanos));
        json.key("MaxTrailingLogs").number(autopilot.max_trailing_logs);
        json.key("MinQuorum").number(autopilot.min_quorum);
        json.key("ServerStabilizationTime").text(&format_duration(autopilot.server_stabilization_nanos));
        json.key("RedundancyZoneTag").text(&autopilot.redundancy_zone_tag);
        json.key("DisableUpgradeMigration").flag(autopilot.disable_upgrade_migration);
        json.key("UpgradeVersionTag").text(&autopilot.upgrade_version_tag);
        json.key("CreateIndex").number(autopilot.created);
        json.key("ModifyIndex").number(autopilot.modified);
    });
}

keys! {
    struct AutopilotBody {
        cleanup_dead_servers: Option<bool>,
        last_contact_threshold: Option<DurationText>,
        max_trailing_logs: Option<i64>,
        min_quorum: Option<i64>,
        server_stabilization_time: Option<DurationText>,
        redundancy_zone_tag: Text,
        disable_upgrade_migration: bool,
        upgrade_version_tag: Text,
        _ignored: Ignored = "CreateIndex|ModifyIndex",
    }
}

/// Decodes the configuration of Autopilot. Missing keys have their default values, not their current ones.
pub fn decode_autopilot(body: Object) -> Result<Autopilot, Malformed> {
    let (body, default) = (body.decode::<AutopilotBody>()?, Autopilot::default());
    let count = |given: Option<i64>, key: &str, default: u64| {
        let negative =
            |_| Malformed::Other(format!("json: cannot unmarshal a negative number into field {key}"));
        given.map_or(Ok(default), |given| given.try_into().map_err(negative))
    };
    let nanos = |given: Option<DurationText>, default| given.map_or(default, |duration| duration.nanos);
    Ok(Autopilot {
        cleanup_dead_servers: body.cleanup_dead_servers.unwrap_or(default.cleanup_dead_servers),
        last_contact_threshold_nanos: nanos(
            body.last_contact_threshold,
            default.last_contact_threshold_nanos,
        ),
        max_trailing_logs: count(body.max_trailing_logs, "MaxTrailingLogs", default.max_trailing_logs)?,
        min_quorum: count(body.min_quorum, "MinQuorum", default.min_quorum)?,
        server_stabilization_nanos: nanos(body.server_stabilization_time, default.server_stabilization_nanos),
        redundancy_zone_tag: body.redundancy_zone_tag,
        disable_upgrade_migration: body.disable_upgrade_migration,
        upgrade_version_tag: body.upgrade_version_tag,
        ..default
    })
}

async fn health(call: Call) -> Outcome {
    call.current_catalog()?;
    let servers = call.api.cluster.require_server()?.servers();
    let HealthSummary { is_healthy, failure_tolerance } = HealthSummary::of(&servers);
    let mut reply = Reply::json(|json| {
        json.object(|json| {
            json.key("Healthy").flag(is_healthy);
            json.key("FailureTolerance").number(failure_tolerance as u64);
            json.key("Servers").list(|json| {
                for server in &servers {
                    json.object(|json| {
                        write_server(json, server, "SerfStatus");
                        json.key("Leader").flag(server.leads);
                        json.key("Voter").flag(server.votes);
                    });
                }
            });
        });
    });
    if !is_healthy {
        reply.status = StatusCode::TOO_MANY_REQUESTS;
    }
    Ok(reply)
}

/// Writes the keys that `health` and `state` have in common.
fn write_server(json: &mut Json, server: &ServerStatus, status_key: &str) {
    json.key("ID").text(&server.id.to_string());
    json.key("Name").text(&server.node);
    json.key("Address").text(&server.address.to_string());
    json.key(status_key).text(&server.gossip_status);
    json.key("Version").text(&server.version);
    // A negative time says that the server does not respond.
    let last_contact = server.last_contact.map_or(-1, |time| time.as_nanos().try_into().unwrap_or(i64::MAX));
    json.key("LastContact").text(&format_duration(last_contact));
    json.key("LastTerm").number(server.last_term);
    json.key("LastIndex").number(server.last_index);
    json.key("Healthy").flag(server.healthy);
    json.key("StableSince").text(&server.stable_since);
}

async fn state(call: Call) -> Outcome {
    let catalog = call.current_catalog()?;
    let servers = call.api.cluster.require_server()?.servers();
    let HealthSummary { is_healthy, failure_tolerance } = HealthSummary::of(&servers);
    Ok(Reply::json(|json| {
        json.object(|json| {
            json.key("Healthy").flag(is_healthy);
            json.key("FailureTolerance").number(failure_tolerance as u64);
            json.key("OptimisticFailureTolerance").number(failure_tolerance as u64);
            json.key("Servers").object(|json| {
                for server in &servers {
                    write_state(json.key(&server.id.to_string()), server, catalog.unfiltered());
                }
            });
            let leader = servers.iter().find(|server| server.leads);
            json.key("Leader").text(&leader.map(|leader| leader.id.to_string()).unwrap_or_default());
            let voters = servers.iter().filter(|server| server.votes);
            json.key("Voters").list(|json| voters.for_each(|server| json.text(&server.id.to_string())));
            let replicas = servers.iter().filter(|server| server.is_read_replica);
            if replicas.clone().next().is_some() {
                json.key("ReadReplicas").list(|json| replicas.for_each(|it| json.text(&it.id.to_string())));
            }
        });
    }))
}

fn write_state(json: &mut Json, server: &ServerStatus, catalog: &Catalog) {
    json.object(|json| {
        write_server(json, server, "NodeStatus");
        json.key("ReadReplica").flag(server.is_read_replica);
        json.key("Status").text(match (server.leads, server.votes) {
            (true, _) => "leader",
            (false, true) => "voter",
            (false, false) => "non-voter",
        });
        let entry = catalog.node_by_id(server.id);
        let own = entry.and_then(|entry| entry.instance("consul")).and_then(|own| own.service.meta.as_ref());
        json.key("Meta").object(|json| {
            own.into_iter().flat_map(|meta| meta.iter()).for_each(|(key, value)| json.key(key).text(value));
        });
        json.key("NodeType").text(if server.is_read_replica { "read-replica" } else { "voter" });
    });
}

/// Kinds of instances that take part in the mesh. All but `connect-native` are also the `Kind` of a service.
const KINDS: [&str; 6] = [
    "api-gateway",
    "connect-native",
    "connect-proxy",
    "ingress-gateway",
    "mesh-gateway",
    "terminating-gateway",
];

/// Counts services and nodes of this datacenter.
async fn usage(call: Call) -> Outcome {
    let consistency = call.consistency()?.as_str();
    let (own, contact) = (call.api.datacenter(), call.api.cluster.contact());
    call.read(Scope::Services { by_node: false }, |view, json| {
        let catalog = view.unfiltered();
        json.object(|json| {
            json.key("Usage").object(|json| count(json.key(own), catalog));
            let index = Scope::Services { by_node: false }.index(catalog);
            encode::query_meta(json, index, consistency, contact, false);
        });
    })
    .await
}

fn count(json: &mut Json, catalog: &Catalog) {
    let (mut all, mut billable, mut of_kind) = (0_u64, 0_u64, [0_u64; KINDS.len()]);
    for group in catalog.services() {
        for instance in group.instances() {
            all += 1;
            let service = &instance.service;
            billable += u64::from(&**group.key() != "consul" && service.kind.is_empty());
            let kind = if service.connect_native { "connect-native" } else { &*service.kind };
            if let Some(kind) = KINDS.iter().position(|known| *known == kind) {
                of_kind[kind] += 1;
            }
        }
    }
    json.object(|json| {
        json.key("Services").number(catalog.service_count() as u64);
        json.key("ServiceInstances").number(all);
        json.key("ConnectServiceInstances").object(|json| {
            KINDS.iter().zip(of_kind).for_each(|(kind, count)| json.key(kind).number(count));
        });
        json.key("BillableServiceInstances").number(billable);
        json.key("Nodes").number(catalog.node_count() as u64);
    });
}
