//! Merges `proxy-defaults` and `service-defaults` into the settings of a proxy. What a proxy sets itself is kept.

use serde_json::{Map, Value, json};

use super::{
    EntryKind, GLOBAL, ProxyDefaults, ServiceDefaults,
    defaults::{AccessLogs, Expose, TransparentProxy, UpstreamConfig},
};
use crate::{Catalog, ProxySettings, Text, Topic, model::proxy, syntax::decode::Settings};

impl Catalog {
    /// Adds the central defaults to the settings of a `connect-proxy`.
    pub fn merge_central_config(&self, proxy: &mut ProxySettings) {
        proxy.merge_defaults(self.service_defaults(&proxy.destination_service_name), self.proxy_defaults());
        for upstream in proxy.upstreams.iter_mut().filter(|upstream| is_service(upstream)) {
            if let Some(protocol) = self.configured_protocol(&upstream.destination_name) {
                fill_config(&mut upstream.config, &json!({"protocol": protocol}));
            }
        }
    }
}

impl ProxySettings {
    /// Adds the defaults of the proxy's own service, and those of all proxies.
    pub fn merge_defaults(&mut self, service: Option<&ServiceDefaults>, global: Option<&ProxyDefaults>) {
        if let Some(service) = service {
            let config = json!({
                "protocol": service.protocol,
                "max_inbound_connections": service.max_inbound_connections,
                "local_connect_timeout_ms": service.local_connect_timeout_ms,
                "local_request_timeout_ms": service.local_request_timeout_ms,
                "balance_inbound_connections": service.balance_inbound_connections,
            });
            fill_config(&mut self.config, &without_empty(config));
            fill_text(&mut self.mode, &service.mode);
            fill_text(&mut self.mesh_gateway.mode, &service.mesh_gateway.mode);
            fill_expose(&mut self.expose, &service.expose);
            fill_transparent_proxy(&mut self.transparent_proxy, &service.transparent_proxy);
        }
        if let Some(global) = global {
            fill_config(&mut self.config, &global.config.0);
            fill_text(&mut self.mode, &global.mode);
            fill_text(&mut self.mesh_gateway.mode, &global.mesh_gateway.mode);
            fill_expose(&mut self.expose, &global.expose);
            fill_transparent_proxy(&mut self.transparent_proxy, &global.transparent_proxy);
            fill_access_logs(&mut self.access_logs, &global.access_logs);
        }
        let central = service.and_then(|service| service.upstream_config.as_deref());
        let overrides = central.iter().flat_map(|central| &central.overrides);
        let overrides: ahash::AHashMap<_, _> =
            overrides.map(|it| (it.name.to_ascii_lowercase(), it)).collect();
        for upstream in self.upstreams.iter_mut().filter(|upstream| is_service(upstream)) {
            let own = overrides.get(&upstream.destination_name.to_ascii_lowercase()).copied();
            for config in own.into_iter().chain(central.and_then(|central| central.defaults.as_ref())) {
                fill_config(&mut upstream.config, &upstream_config(config));
                fill_text(&mut upstream.mesh_gateway.mode, &config.mesh_gateway.mode);
            }
            if upstream.mesh_gateway.mode.is_empty() {
                upstream.mesh_gateway.mode.clone_from(&self.mesh_gateway.mode);
            }
        }
    }

    /// Returns the topics of the entries that [`Catalog::merge_central_config`] reads.
    pub fn central_config_topics(&self) -> Vec<Topic> {
        let upstreams = self.upstreams.iter().filter(|upstream| is_service(upstream));
        let services =
            upstreams.map(|upstream| &upstream.destination_name).chain([&self.destination_service_name]);
        let topics = services.map(|service| EntryKind::ServiceDefaults.topic(service));
        topics.chain([EntryKind::ProxyDefaults.topic(GLOBAL)]).collect()
    }
}

fn is_service(upstream: &proxy::Upstream) -> bool {
    matches!(&*upstream.destination_type, "" | "service")
}

/// Returns central settings with the keys that they have in the `Config` of an upstream.
fn upstream_config(config: &UpstreamConfig) -> Value {
    let limits = config.limits.as_ref().map(|limits| {
        json!({
            "max_connections": limits.max_connections,
            "max_pending_requests": limits.max_pending_requests,
            "max_concurrent_requests": limits.max_concurrent_requests,
        })
    });
    let check = config.passive_health_check.as_ref().map(|check| {
        json!({
            "interval": Some(check.interval.0).filter(|nanos| *nanos > 0),
            "max_failures": Some(check.max_failures).filter(|count| *count > 0),
            "enforcing_consecutive_5xx": check.enforcing_consecutive_5xx,
            "max_ejection_percent": check.max_ejection_percent,
            "base_ejection_time": check.base_ejection_time.map(|time| time.0),
        })
    });
    without_empty(json!({
        "protocol": config.protocol,
        "connect_timeout_ms": config.connect_timeout_ms,
        "limits": limits.map(|limits| without(limits, Value::is_null)),
        "passive_health_check": check.map(|check| without(check, Value::is_null)),
        "balance_outbound_connections": config.balance_outbound_connections,
    }))
}

fn without_empty(object: Value) -> Value {
    without(object, |value| value.is_null() || value == 0 || value == "")
}

fn without(mut object: Value, is_unset: fn(&Value) -> bool) -> Value {
    if let Value::Object(members) = &mut object {
        members.retain(|_, value| !is_unset(value));
    }
    object
}

/// Adds the keys of `defaults` that `config` has in no spelling.
fn fill_config(Settings(config): &mut Settings, defaults: &Value) {
    let Some(defaults) = defaults.as_object().filter(|members| !members.is_empty()) else { return };
    let mut members = if let Value::Object(members) = config.take() { members } else { Map::new() };
    let letters = |key: &str| key.replace('_', "").to_ascii_lowercase();
    let own: ahash::AHashSet<String> = members.keys().map(|key| letters(key)).collect();
    let missing = defaults.iter().filter(|(key, _)| !own.contains(&letters(key)));
    members.extend(missing.map(|(key, value)| (key.clone(), value.clone())));
    *config = members.into();
}

fn fill_text(own: &mut String, default: &Text) {
    if own.is_empty() {
        *own = default.to_string();
    }
}

fn fill_expose(own: &mut proxy::Expose, default: &Expose) {
    own.checks |= default.checks;
    if own.paths.is_empty() {
        own.paths.extend(default.paths.iter().map(|path| proxy::ExposedPath {
            listener_port: path.listener_port,
            path: path.path.to_string(),
            local_path_port: path.local_path_port,
            protocol: path.protocol.to_string(),
            ..proxy::ExposedPath::default()
        }));
    }
}

fn fill_transparent_proxy(own: &mut proxy::TransparentProxy, default: &TransparentProxy) {
    own.dialed_directly |= default.dialed_directly;
    if own.outbound_listener_port == 0 {
        own.outbound_listener_port = default.outbound_listener_port;
    }
}

fn fill_access_logs(own: &mut proxy::AccessLogs, default: &AccessLogs) {
    if !own.enabled && default.enabled {
        *own = proxy::AccessLogs {
            enabled: true,
            disable_listener_logs: default.disable_listener_logs,
            r#type: default.kind.to_string(),
            path: default.path.to_string(),
            json_format: default.json_format.to_string(),
            text_format: default.text_format.to_string(),
            ..proxy::AccessLogs::default()
        };
    }
}
