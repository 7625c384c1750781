//! Reads the `Definition` that a client has stored with a check in the catalog.

use std::time::Duration;

use serde_json::Value;

use lictor_catalog::syntax::{DurationText, parse_duration};
use lictor_check::{CheckSpec, Definition};

/// What a definition asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Request {
    /// A probe over the network.
    Probe,
    /// A program, a TTL, an alias or a unit, which only an agent runs.
    OfAgent,
    /// It has only times, as that of a check of the type `xds`.
    Nothing,
}

const PROBE_KEYS: [&str; 5] = ["HTTP", "TCP", "UDP", "GRPC", "H2PING"];
const AGENT_KEYS: [&str; 5] = ["ScriptArgs", "TTL", "AliasNode", "AliasService", "OSService"];
/// A key that only the leader writes.
const FORMER_OWNERS: &str = "TakenFrom";
/// The interval of a definition without one, as in consul-esm.
const INTERVAL_DEFAULT: &str = "30s";
/// Maximum timeout of a check that servers run. A longer one is lowered to this.
const TIMEOUT_MAX: Duration = Duration::from_secs(60);

/// Returns what a definition asks for. The stored form has no empty values.
pub fn request(text: &str) -> Request {
    let json: Value = serde_json::from_str(text).unwrap_or_default();
    let has_any = |keys: [&str; 5]| keys.iter().any(|key| json.get(key).is_some());
    match (has_any(PROBE_KEYS), has_any(AGENT_KEYS)) {
        (true, _) => Request::Probe,
        (false, true) => Request::OfAgent,
        (false, false) => Request::Nothing,
    }
}

/// Returns the instances that have lost this check, because a registration has used its ID again.
pub fn former_owners(text: &str) -> Vec<String> {
    let json: Option<Value> = text.contains(FORMER_OWNERS).then(|| serde_json::from_str(text).ok()).flatten();
    json.and_then(|json| serde_json::from_value(json[FORMER_OWNERS].clone()).ok()).unwrap_or_default()
}

pub fn with_former_owners(text: &str, owners: Vec<String>) -> String {
    let mut json: serde_json::Map<String, Value> = serde_json::from_str(text).unwrap_or_default();
    json.insert(FORMER_OWNERS.into(), owners.into());
    Value::Object(json).to_string()
}

/// Returns the probe of a definition, if it has one. The keys for programs are never read.
pub fn parse(text: &str) -> Option<Definition> {
    let json: Value = serde_json::from_str(text).ok()?;
    let text = |key: &str| json[key].as_str().map(String::from);
    let flag = |key: &str| Some(json[key] == true);
    let duration = |key: &str| -> Option<DurationText> {
        parse_duration(json[key].as_str()?).ok().filter(|duration| duration.nanos > 0)
    };
    let header = |(name, values): (&String, &Value)| {
        let values = values.as_array().into_iter().flatten().filter_map(Value::as_str);
        (name.clone(), values.map(String::from).collect::<Vec<_>>())
    };
    let count = |key: &str| json[key].as_i64().filter(|count| *count > 0);
    let spec = CheckSpec {
        id: Some("external".into()),
        http: text("HTTP"),
        method: text("Method"),
        header: json["Header"].as_object().map(|headers| headers.iter().map(header).collect()),
        body: text("Body"),
        disable_redirects: flag("DisableRedirects"),
        tcp: text("TCP"),
        tcp_use_tls: flag("TCPUseTLS"),
        udp: text("UDP"),
        grpc: text("GRPC"),
        grpc_use_tls: flag("GRPCUseTLS"),
        h2ping: text("H2PING"),
        h2ping_use_tls: flag("H2PingUseTLS"),
        tls_server_name: text("TLSServerName"),
        tls_skip_verify: flag("TLSSkipVerify"),
        interval: duration("Interval").or_else(|| parse_duration(INTERVAL_DEFAULT).ok()),
        timeout: duration("Timeout"),
        deregister_critical_service_after: duration("DeregisterCriticalServiceAfter"),
        output_max_size: count("OutputMaxSize"),
        success_before_passing: count("SuccessBeforePassing"),
        failures_before_warning: count("FailuresBeforeWarning").min(count("FailuresBeforeCritical")),
        failures_before_critical: count("FailuresBeforeCritical"),
        ..CheckSpec::default()
    };
    let definition = spec.build().ok()?;
    // An agent saves the written form on its disk. A server does not need it.
    Some(Definition {
        timeout: definition.timeout.min(TIMEOUT_MAX),
        written: Default::default(),
        ..definition
    })
}
