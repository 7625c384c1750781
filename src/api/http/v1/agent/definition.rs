//! Decodes definitions of services and checks for this agent. The keys and Consul's error texts are defined here, and
//! `check` decides which definitions are valid.

use crate::http::{response::HttpError, v1::discovery::register::ServiceBody};
use lictor_catalog::{
    Secret, Service, Status, check_mesh,
    syntax::{
        DurationText,
        decode::{Ignored, Malformed, Object, keys},
    },
};
use lictor_check::{CheckKeys, CheckSpec, Definition, Invalid, ServiceDefinition, ServiceSpec};

keys! {
    struct AgentService {
        check: Option<Object>,
        checks: Vec<Object>,
        name: Option<String>,
        _token: String,
        /// Responses contain these keys, and clients send them back.
        _ignored: Ignored = "CreateIndex|ModifyIndex|Datacenter|ContentHash|Service|PeerName",
        rest: ServiceBody = "..",
    }

    struct ServiceCheck { id: Option<String> = "CheckID", rest: CheckKeys = ".." }

    struct AgentCheck { id: Option<String> = "ID", _token: String, rest: CheckKeys = ".." }
}

/// Decodes a service that a client registers with this token. As in Consul, a token in the body has no effect.
pub fn service(body: Object, token: Secret) -> Result<ServiceDefinition, HttpError> {
    let invalid = |invalid| HttpError::bad(format!("Validation failed: {invalid}"));
    let mut keys: AgentService = body.decode()?;
    let sidecar = keys.rest.connect.sidecar.take();
    let mut definition = build_service(keys, token)?;
    check_mesh(&definition.service).map_err(invalid)?;
    if let Some(sidecar) = sidecar {
        let mut keys: AgentService = sidecar.decode()?;
        let is_nested = keys.rest.connect.sidecar.is_some();
        keys.rest.rest.complete_sidecar(&mut keys.name, is_nested, &definition.service).map_err(invalid)?;
        definition.set_sidecar(build_service(keys, Secret::default())?).map_err(invalid)?;
    }
    definition.with_sidecar().try_for_each(|it| it.service.check_names()).map_err(HttpError::bad)?;
    Ok(definition)
}

/// Works like the route that registers a service, for a definition that does not come from a request.
///
/// # Errors
/// Returns the text with which that route would reject the definition.
pub fn decode_service(body: Object, token: Secret) -> Result<ServiceDefinition, String> {
    service(body, token).map_err(|error| error.text)
}

fn build_service(keys: AgentService, token: Secret) -> Result<ServiceDefinition, HttpError> {
    let AgentService { check, checks, name, rest, .. } = keys;
    let checks = check
        .iter()
        .chain(&checks)
        .filter(|check| !check.is_empty())
        .map(|check| check.decode().map(|ServiceCheck { id, rest }| CheckSpec { id, ..rest.spec }));
    let checks = checks.collect::<Result<_, Malformed>>()?;
    let (spec, unchecked) = rest.split()?;
    // If only one weight is given, the other is 0.
    let weights = spec.weights.map(|(passing, warning)| (passing.or(Some(0)), warning.or(Some(0))));
    let spec = ServiceSpec { name, checks, weights, token: Some(token), ..spec };
    if spec.name.as_ref().is_none_or(String::is_empty) {
        return Err(HttpError::bad("Missing service name"));
    }
    if !spec.checks.iter().all(has_known_status) {
        return Err(HttpError::bad("Status for checks must 'passing', 'warning', 'critical'"));
    }
    let mut definition = spec.build().map_err(|invalid| HttpError::bad(consul_text(&invalid)))?;
    let Service { socket_path, tagged_addresses, locality, proxy, connect_native, .. } = unchecked;
    definition.service =
        Service { socket_path, tagged_addresses, locality, proxy, connect_native, ..definition.service };
    Ok(definition)
}

/// Decodes a check that a client registers with this token. As in Consul, a token in the body has no effect.
pub fn check(body: Object, token: Secret) -> Result<Definition, HttpError> {
    let AgentCheck { id, rest, .. } = body.decode()?;
    let mut spec = CheckSpec { id, token: Some(token).filter(|token| !token.0.is_empty()), ..rest.spec };
    if spec.name.as_ref().is_none_or(String::is_empty) {
        return Err(HttpError::bad("Missing check name"));
    }
    if !has_known_status(&spec) {
        return Err(HttpError::bad("Bad check status"));
    }
    // Consul shows a missing duration as 0s here, but omits it for a check that is registered with a service.
    let unset = || Some(DurationText { nanos: 0, text: "0s".into() });
    spec.interval = spec.interval.or_else(unset);
    spec.timeout = spec.timeout.or_else(unset);
    spec.build().map_err(|invalid| HttpError::bad(format!("Invalid check: {invalid}")))
}

fn has_known_status(check: &CheckSpec) -> bool {
    check
        .status
        .as_deref()
        .is_none_or(|text| text.is_empty() || !matches!(Status::of_input(text), Status::Other(_)))
}

/// Returns Consul's text for the HTTP API. It differs from the one for configuration files.
fn consul_text(invalid: &Invalid) -> String {
    match invalid {
        Invalid::NoPassingWeight(_) => "Invalid Weights: Passing must be greater than 0".into(),
        Invalid::WeightRange(_) => "Invalid Weights: DNS Weight must be between 0 and 65535".into(),
        Invalid::Check { fault, .. } => format!("Invalid check: {fault}"),
        other => other.to_string(),
    }
}
