//! `/v1/agent/health/service`: the health of services on this agent, as JSON and as a status code.

use std::sync::Arc;

use hyper::StatusCode;

use crate::http::{
    request::Call,
    response::{Body, HttpError, Json, Outcome, Reply, encode},
    routing::{
        Requirement::{Objects, ReadNamed},
        Route,
    },
};
use lictor_catalog::{
    Check, Health, NODE_MAINTENANCE, SERVICE_MAINTENANCE, Service,
    acl::{Operation, Resource},
};

pub const ROUTES: &[Route] = &[
    Route::get("/v1/agent/health/service/id/", Objects, |call| Box::pin(by_id(call))),
    Route::get("/v1/agent/health/service/name/", ReadNamed(Resource::Service), |call| {
        Box::pin(by_name(call))
    }),
];

/// The combined status of all checks of a service, from best to worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum ServiceStatus {
    Passing,
    Warning,
    Critical,
    Maintenance,
}

/// A service with its own checks and those of its node.
struct ServiceHealth {
    service: Arc<Service>,
    checks: Vec<Arc<Check>>,
    status: ServiceStatus,
}

async fn by_id(call: Call) -> Outcome {
    if call.rest.is_empty() {
        return Err(HttpError::failed("Missing serviceID"));
    }
    let health = health(&call, |service| *service.id == *call.rest).pop();
    if let Some(health) = &health {
        call.check(Resource::Service, Operation::Read, &*health.service.name)?;
    }
    let (status, reason) = match &health {
        Some(health) => (health.status.status(), health.status.as_str().into()),
        None => (StatusCode::NOT_FOUND, format!("ServiceId {} not found", call.rest)),
    };
    Ok(answer(&call, status, reason, |json| match &health {
        Some(health) => health.write(json, call.api.datacenter()),
        None => json.object(|json| {
            json.key("AggregatedStatus").text(ServiceStatus::Critical.as_str());
            json.key("Service").null();
            json.key("Checks").null();
        }),
    }))
}

async fn by_name(call: Call) -> Outcome {
    if call.rest.is_empty() {
        return Err(HttpError::failed("Missing service Name"));
    }
    let health = health(&call, |service| *service.name == *call.rest);
    let (status, reason) = match health.iter().map(|health| health.status).max() {
        Some(worst) => (worst.status(), worst.as_str().into()),
        None => (StatusCode::NOT_FOUND, format!("ServiceName {} Not Found", call.rest)),
    };
    Ok(answer(&call, status, reason, |json| {
        json.list(|json| {
            health.iter().for_each(|health| health.write(json, call.api.datacenter()));
        });
    }))
}

fn answer(call: &Call, status: StatusCode, reason: String, write: impl FnOnce(&mut Json)) -> Reply {
    let as_text = call.wants_text || call.query.get("format") == Some("text");
    let body = match as_text {
        true => Body::Text(reason.clone()),
        false => {
            let mut json = Json::default();
            write(&mut json);
            Body::Json(json.into_bytes())
        }
    };
    Reply::new(status, body).with("x-consul-reason", reason)
}

fn health(call: &Call, is_wanted: impl Fn(&Service) -> bool) -> Vec<ServiceHealth> {
    let (services, checks) = (call.api.registrations.services(), call.api.registrations.checks());
    let wanted = services.into_iter().filter(|service| is_wanted(service));
    let node = &call.api.cluster.identity().node_name;
    let may_read_node = call.check(Resource::Node, Operation::Read, &**node).is_ok();
    wanted
        .map(|service| {
            let mut health = ServiceHealth::of(service, &checks);
            // The checks of the node affect the status, but only callers that may read the node receive them.
            health.checks.retain(|check| !check.service_id.is_empty() || may_read_node);
            health
        })
        .collect()
}

impl ServiceHealth {
    fn of(service: Arc<Service>, checks: &[Arc<Check>]) -> ServiceHealth {
        let applies = |check: &&Arc<Check>| {
            check.service_id.is_empty() || check.service_id.eq_ignore_ascii_case(&service.id)
        };
        let checks: Vec<_> = checks.iter().filter(applies).cloned().collect();
        let status =
            checks.iter().map(|check| ServiceStatus::of(check)).max().unwrap_or(ServiceStatus::Passing);
        ServiceHealth { service, checks, status }
    }

    fn write(&self, json: &mut Json, datacenter: &str) {
        json.object(|json| {
            json.key("AggregatedStatus").text(self.status.as_str());
            encode::agent_service(json.key("Service"), &self.service, datacenter, None);
            json.key("Checks").list(|json| self.checks.iter().for_each(|check| write_check(json, check)));
        });
    }
}

impl ServiceStatus {
    fn of(check: &Check) -> ServiceStatus {
        let id = &*check.id;
        if id == NODE_MAINTENANCE || id.starts_with(SERVICE_MAINTENANCE) {
            return ServiceStatus::Maintenance;
        }
        match check.status.health() {
            Health::Passing => ServiceStatus::Passing,
            Health::Warning => ServiceStatus::Warning,
            Health::Unknown | Health::Critical => ServiceStatus::Critical,
        }
    }

    fn as_str(self) -> &'static str {
        match self {
            ServiceStatus::Passing => "passing",
            ServiceStatus::Warning => "warning",
            ServiceStatus::Critical => "critical",
            ServiceStatus::Maintenance => "maintenance",
        }
    }

    fn status(self) -> StatusCode {
        match self {
            ServiceStatus::Passing => StatusCode::OK,
            ServiceStatus::Warning => StatusCode::TOO_MANY_REQUESTS,
            ServiceStatus::Critical | ServiceStatus::Maintenance => StatusCode::SERVICE_UNAVAILABLE,
        }
    }
}

/// Writes a check in the form that only this endpoint uses.
fn write_check(json: &mut Json, check: &Check) {
    json.object(|json| {
        encode::check_head(json, check, encode::Empty::Null);
        json.key("Type").text("");
        json.key("ExposedPort").number(check.exposed_port);
        json.key("Definition").raw(NO_DEFINITION);
        json.key("CreateIndex").number(0);
        json.key("ModifyIndex").number(0);
    });
}

/// This endpoint does not show the definition of a check.
const NO_DEFINITION: &str = r#"{"Interval":"0s","Timeout":"0s","DeregisterCriticalServiceAfter":"0s","HTTP":"","Header":null,"Method":"","Body":"","TLSServerName":"","TLSSkipVerify":false,"TCP":"","TCPUseTLS":false,"UDP":"","GRPC":"","OSService":"","GRPCUseTLS":false}"#;
