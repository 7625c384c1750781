//! The kinds `service-defaults` and `proxy-defaults`: settings for the proxies of one service, and for all proxies.

use std::collections::BTreeSet;

use serde_json::Value;

use super::fields::{DefaultOnly, Nanos, check_name, fields};
use crate::{
    Text, fold,
    syntax::{
        decode::{Settings, Unsupported},
        error_list,
    },
};

fields! {
    pub struct ServiceDefaults {
        /// Empty if the service has the protocol of the `proxy-defaults`.
        protocol: Text,
        mode: Text,
        transparent_proxy: TransparentProxy,
        mutual_tls_mode: Text = "MutualTLSMode",
        mesh_gateway: MeshGateway,
        expose: Expose,
        external_sni: Text = "ExternalSNI",
        upstream_config: Option<Box<UpstreamDefaults>>,
        /// Never stored, because it needs a terminating gateway.
        destination: Option<ExternalDestination>,
        max_inbound_connections: u32,
        local_connect_timeout_ms: u32,
        local_request_timeout_ms: u32,
        balance_inbound_connections: Text,
        _envoy_extensions: Unsupported = "EnvoyExtensions",
        _rate_limits: Unsupported = "RateLimits",
    }

    pub struct ProxyDefaults {
        config: Settings,
        mode: Text,
        transparent_proxy: TransparentProxy,
        mutual_tls_mode: Text = "MutualTLSMode",
        mesh_gateway: MeshGateway,
        expose: Expose,
        access_logs: AccessLogs,
        failover_policy: Option<FailoverPolicy>,
        _envoy_extensions: Unsupported = "EnvoyExtensions",
        _prioritize_by_locality: Unsupported = "PrioritizeByLocality",
    }

    pub struct TransparentProxy { outbound_listener_port: u16, dialed_directly: bool }

    pub struct MeshGateway { mode: Text }

    /// The paths that can be reached without mutual TLS.
    pub struct Expose { checks: bool, paths: Vec<ExposedPath> }

    pub struct ExposedPath {
        listener_port: u16,
        path: Text,
        local_path_port: u16,
        protocol: Text,
        parsed_from_check: bool,
    }

    pub struct AccessLogs {
        enabled: bool,
        disable_listener_logs: bool,
        kind: Text = "Type",
        path: Text,
        json_format: Text = "JSONFormat",
        text_format: Text,
    }

    pub struct FailoverPolicy { mode: Text, _regions: Unsupported = "Regions" }

    pub struct ExternalDestination { addresses: Vec<Text>, port: i64 }

    /// Settings for the upstreams of a service. Those in `overrides` apply to one upstream each.
    pub struct UpstreamDefaults { overrides: Vec<UpstreamConfig>, defaults: Option<UpstreamConfig> }

    pub struct UpstreamConfig {
        name: Text,
        protocol: Text,
        connect_timeout_ms: u32,
        limits: Option<UpstreamLimits>,
        passive_health_check: Option<PassiveHealthCheck>,
        mesh_gateway: MeshGateway,
        balance_outbound_connections: Text,
        _namespace: DefaultOnly = "Namespace",
        _partition: DefaultOnly = "Partition",
        _peer: Unsupported = "Peer",
        _envoy_listener_json: Unsupported = "EnvoyListenerJSON",
        _envoy_cluster_json: Unsupported = "EnvoyClusterJSON",
    }

    pub struct UpstreamLimits {
        max_connections: Option<u32>,
        max_pending_requests: Option<u32>,
        max_concurrent_requests: Option<u32>,
    }

    pub struct PassiveHealthCheck {
        interval: Nanos,
        max_failures: u32,
        enforcing_consecutive_5xx: Option<u32> = "EnforcingConsecutive5xx",
        max_ejection_percent: Option<u32>,
        base_ejection_time: Option<Nanos>,
    }
}

/// Maximum depth of `Config`. Deeper values are rejected, because the reader of stored data has a limit.
const CONFIG_DEPTH_MAX: usize = 16;
/// Keys of `Config` that replace a listener of Envoy, together with the filters that restrict access.
const LISTENER_KEYS: [&str; 2] = ["envoy_public_listener_json", "envoy_listener_json"];

impl ServiceDefaults {
    pub(super) fn normalize(&mut self) -> Result<(), String> {
        self.protocol = self.protocol.to_lowercase().into();
        check_name("Protocol", &self.protocol)?;
        check_mutual_tls_mode(&self.mutual_tls_mode)?;
        let mut errors = Vec::new();
        errors.extend(check_balance("balance_inbound_connections", &self.balance_inbound_connections).err());
        if let Some(upstreams) = &mut self.upstream_config {
            upstreams.normalize(&mut errors);
        }
        if let Some(ExternalDestination { addresses, port }) = &self.destination {
            if addresses.is_empty() {
                errors.push("Destination must contain at least one valid address".into());
            }
            if !(1..=65535).contains(port) {
                errors.push(format!("Invalid Port number {port}"));
            }
            if errors.is_empty() {
                return Err("Destination is not supported, because lictor has no gateways".into());
            }
        }
        if errors.is_empty() { Ok(()) } else { Err(error_list(&errors)) }
    }
}

impl ProxyDefaults {
    pub(super) fn normalize(&mut self) -> Result<(), String> {
        check_mutual_tls_mode(&self.mutual_tls_mode)?;
        self.failover_policy.iter().try_for_each(FailoverPolicy::check)?;
        self.access_logs.check()?;
        let config = &mut self.config.0;
        if config.as_object().is_none_or(|members| members.is_empty()) {
            // An empty object is not stored, so both forms must be equal.
            *config = Value::Null;
        }
        if is_deeper(config, CONFIG_DEPTH_MAX) {
            return Err(format!("Config has more than {CONFIG_DEPTH_MAX} levels"));
        }
        if let Some(key) = LISTENER_KEYS.iter().find(|key| config.get(key).is_some_and(|value| value != "")) {
            return Err(format!("Config.{key} is not supported: proxies would not enforce its filters"));
        }
        // Servers of all versions must find the same protocol when they apply a write, so its key has one spelling.
        if let Some(members) = config.as_object_mut().filter(|members| !members.contains_key("protocol")) {
            let found =
                members.iter().find(|(key, value)| key.eq_ignore_ascii_case("protocol") && value.is_string());
            let protocol = found.map(|(key, _)| key.clone()).and_then(|key| members.remove(&key));
            members.extend(protocol.map(|protocol| ("protocol".to_string(), protocol)));
        }
        match config.get_mut("protocol") {
            Some(Value::String(protocol)) => {
                *protocol = protocol.to_lowercase();
                check_name("Config.protocol", protocol)
            }
            Some(Value::Null) | None => Ok(()),
            Some(_) => Err("Config.protocol must be a string, such as \"http\"".into()),
        }
    }

    pub fn protocol(&self) -> Option<&str> {
        self.config.0.get("protocol")?.as_str().filter(|protocol| !protocol.is_empty())
    }
}

impl FailoverPolicy {
    pub(super) fn check(&self) -> Result<(), String> {
        match &*self.mode {
            "" | "sequential" => Ok(()),
            other => Err(format!("the failover policy {other:?} is not supported; expected \"sequential\"")),
        }
    }
}

impl AccessLogs {
    fn check(&self) -> Result<(), String> {
        let fault = match &*self.kind {
            "file" if self.path.is_empty() => "Path is required if Type is \"file\"",
            "" | "stdout" | "stderr" if !self.path.is_empty() => "Path is allowed only if Type is \"file\"",
            "" | "stdout" | "stderr" | "file" if self.json_format.is_empty() => return Ok(()),
            "" | "stdout" | "stderr" | "file" => match serde_json::from_str::<Value>(&self.json_format) {
                _ if !self.text_format.is_empty() => "JSONFormat and TextFormat cannot both be set",
                Ok(Value::Object(_)) => return Ok(()),
                _ => "JSONFormat must be a JSON object",
            },
            _ => "Type must be \"stdout\", \"stderr\" or \"file\"",
        };
        Err(format!("AccessLogs.{fault}"))
    }
}

impl UpstreamDefaults {
    fn normalize(&mut self, errors: &mut Vec<String>) {
        let mut names = BTreeSet::new();
        for (at, upstream) in self.overrides.iter_mut().enumerate() {
            let result = match &*upstream.name {
                "" => Err("Name is required".into()),
                "*" => Err("Wildcard name is not supported".into()),
                name if !names.insert(fold(name).into_owned()) => {
                    Err(format!("{name:?} occurs more than once"))
                }
                _ => upstream.normalize(),
            };
            errors.extend(result.err().map(|error| format!("error in upstream override {at}: {error}")));
        }
        if let Some(upstream) = &mut self.defaults {
            let result = if upstream.name.is_empty() {
                upstream.normalize()
            } else {
                Err("Name must be empty".into())
            };
            errors.extend(result.err().map(|error| format!("error in upstream defaults: {error}")));
        }
    }
}

impl UpstreamConfig {
    fn normalize(&mut self) -> Result<(), String> {
        self.protocol = self.protocol.to_lowercase().into();
        if let Some(check) = &self.passive_health_check {
            if [Some(check.interval), check.base_ejection_time].iter().flatten().any(|time| time.0 < 0) {
                return Err("the times of PassiveHealthCheck cannot be negative".into());
            }
            if check.enforcing_consecutive_5xx.max(check.max_ejection_percent) > Some(100) {
                return Err("the percentages of PassiveHealthCheck must be between 0 and 100".into());
            }
        }
        check_balance("balance_outbound_connections", &self.balance_outbound_connections)
    }
}

fn check_mutual_tls_mode(mode: &str) -> Result<(), String> {
    match mode {
        "" | "strict" | "permissive" => Ok(()),
        _ => Err(format!(
            "Invalid MutualTLSMode {mode:?}. Must be one of \"\", \"strict\", or \"permissive\"."
        )),
    }
}

fn check_balance(key: &str, value: &str) -> Result<(), String> {
    match value {
        "" | "exact_balance" => Ok(()),
        _ => Err(format!("invalid value for {key}: {value:?}; expected \"exact_balance\"")),
    }
}

/// Returns whether a value has more levels of lists and objects than `levels`.
fn is_deeper(value: &Value, levels: usize) -> bool {
    let is_too_deep = |inner| levels == 0 || is_deeper(inner, levels - 1);
    match value {
        Value::Array(items) => items.iter().any(is_too_deep),
        Value::Object(members) => members.values().any(is_too_deep),
        _ => false,
    }
}
