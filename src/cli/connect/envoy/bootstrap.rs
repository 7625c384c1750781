//! The configuration with which Envoy starts: who it is, where its agent is, and what it offers for monitoring.

use std::{
    collections::BTreeMap,
    net::{IpAddr, SocketAddr},
    path::PathBuf,
};

use serde_json::{Value, json};

use super::{
    flags::Envoy,
    grpc::{Address, Grpc, Tls},
    registration::Registered,
};
use lictor_catalog::syntax::decode::setting;
use lictor_io::net::reachable_address;

pub(super) struct Bootstrap<'a> {
    pub proxy: &'a Registered,
    pub grpc: &'a Grpc,
    pub admin: Admin,
    pub token: &'a str,
    pub flags: &'a Envoy,
}

/// The address of Envoy's admin interface. That interface shows the token, and has no access control.
pub(super) enum Admin {
    /// The address of `-admin-bind`.
    Port(SocketAddr),
    /// A socket that only Envoy's user can open. It is created only for the listeners of metrics and readiness.
    PrivateSocket(PathBuf),
}

const AGENT: &str = "local_agent";
const ADMIN: &str = "self_admin";
/// Keys of `Config` with which Consul changes this configuration in ways that lictor does not offer.
const UNSUPPORTED_KEYS: [&str; 3] = [
    "envoy_bootstrap_json_tpl",
    "envoy_extra_static_listeners_json",
    "envoy_telemetry_collector_bind_socket_dir",
];

impl Bootstrap<'_> {
    /// Returns a warning for each key of `Config` that has no effect.
    pub fn unsupported(&self) -> Vec<String> {
        let keys = UNSUPPORTED_KEYS.into_iter().filter(|key| !self.setting(key).is_empty());
        keys.map(|key| format!("{key} is not supported, and is ignored")).collect()
    }

    /// Returns the configuration.
    ///
    /// # Errors
    /// Returns which key of `Config` is invalid.
    pub fn json(&self) -> Result<Value, String> {
        let (listeners, mut clusters) = (self.monitoring_listeners()?, vec![self.agent_cluster()]);
        let is_monitored = !listeners.is_empty();
        if is_monitored {
            let address = match &self.admin {
                Admin::Port(address) => ip_address(reachable_address(*address)),
                Admin::PrivateSocket(path) => json!({ "pipe": { "path": path.to_string_lossy() } }),
            };
            clusters.push(cluster(ADMIN, "STATIC", vec![address]));
        }
        let mut metadata = json!({ "namespace": "default", "partition": "default" });
        if let Some(node) = &self.proxy.node {
            metadata["node_name"] = json!(node);
        }
        let source = json!({ "ads": {}, "initial_fetch_timeout": "0s", "resource_api_version": "V3" });
        let pauses = json!({ "retry_back_off": { "base_interval": "0.25s", "max_interval": "5s" } });
        Ok(json!({
            "admin": self.admin_interface(is_monitored),
            "node": { "cluster": self.proxy.settings.destination_service_name, "id": self.proxy.id, "metadata": metadata },
            "layered_runtime": {
                "layers": [{ "name": "base", "static_layer": { "re2.max_program_size.error_level": 1 << 20 } }],
            },
            "static_resources": { "clusters": clusters, "listeners": listeners },
            "stats_config": { "stats_tags": self.tags(), "use_all_default_tags": true },
            "dynamic_resources": {
                "lds_config": source,
                "cds_config": source,
                "ads_config": {
                    "api_type": "DELTA_GRPC",
                    "transport_api_version": "V3",
                    "set_node_on_first_message_only": true,
                    "grpc_services": [{
                        "initial_metadata": [{ "key": "x-consul-token", "value": self.token }],
                        "envoy_grpc": { "cluster_name": AGENT, "retry_policy": pauses },
                    }],
                },
            },
        }))
    }

    fn admin_interface(&self, is_monitored: bool) -> Value {
        let address = match &self.admin {
            Admin::Port(address) => ip_address(*address),
            Admin::PrivateSocket(path) if is_monitored => {
                json!({ "pipe": { "path": path.to_string_lossy(), "mode": 0o600 } })
            }
            Admin::PrivateSocket(_) => return json!({}),
        };
        let mut admin = json!({ "address": address });
        if let Some(path) = self.flags.admin_access_log_path.as_ref().filter(|path| !path.is_empty()) {
            let log = extension("access_loggers.file.v3.FileAccessLog", json!({ "path": path }));
            admin["access_log"] = json!([{ "name": "access_log", "typed_config": log }]);
        }
        admin
    }

    fn setting(&self, key: &str) -> &str {
        setting(&self.proxy.settings.config.0, key).as_str().unwrap_or_default()
    }

    fn agent_cluster(&self) -> Value {
        let is_name = |it: &Address| matches!(it, Address::Tcp(host, _) if parse_ip(host).is_none());
        let kind = if self.grpc.addresses.iter().any(is_name) { "STRICT_DNS" } else { "STATIC" };
        let addresses = self.grpc.addresses.iter().map(|address| match address {
            Address::Tcp(host, port) => {
                socket_address(&parse_ip(host).map_or(host.clone(), |ip| ip.to_string()), *port)
            }
            Address::Unix(path) => json!({ "pipe": { "path": path } }),
        });
        let mut cluster = cluster(AGENT, kind, addresses.collect());
        // Pings find a frozen server, so that Envoy connects to another one.
        let http2 = json!({ "connection_keepalive": { "interval": "15s", "timeout": "10s" } });
        let options = json!({ "explicit_http_config": { "http2_protocol_options": http2 } });
        cluster["typed_extension_protocol_options"] = json!({
            "envoy.extensions.upstreams.http.v3.HttpProtocolOptions": extension("upstreams.http.v3.HttpProtocolOptions", options),
        });
        if kind != "STATIC" {
            cluster["dns_lookup_family"] = json!("V4_PREFERRED");
        }
        if let Some(tls) = &self.grpc.tls {
            cluster["transport_socket"] = json!({ "name": "tls", "typed_config": tls_context(tls) });
        }
        cluster
    }

    /// Returns the listeners that offer single pages of the admin interface to other hosts.
    fn monitoring_listeners(&self) -> Result<Vec<Value>, String> {
        let all: [(&str, &[(&str, &str)]); 3] = [
            ("envoy_prometheus", &[(&self.flags.prometheus_scrape_path, "/stats/prometheus")]),
            ("envoy_stats", &[("/stats", "/stats"), ("/stats/prometheus", "/stats/prometheus")]),
            ("envoy_ready", &[("/ready", "/ready")]),
        ];
        let mut listeners = Vec::new();
        for (name, pages) in all {
            let key = format!("{name}_bind_addr");
            if !self.setting(&key).is_empty() {
                listeners.push(admin_listener(name, bind_address(&key, self.setting(&key))?, pages));
            }
        }
        Ok(listeners)
    }

    /// Returns the labels of metrics. An expression removes its first group from the name, and its second is the value.
    fn tags(&self) -> Vec<Value> {
        let (service, any) = (&*self.proxy.settings.destination_service_name, "[^.]+");
        let cluster = |subset: &str, service: &str, datacenter: &str| {
            format!(
                r"^cluster\.((?:[^.]*~)?{subset}{service}\.default\.{datacenter}\.(?:internal|query)\.[^.]+\.consul\.)"
            )
        };
        let listener = |service: &str, datacenter: &str| {
            format!(r"^(?:tcp|http)\.upstream\.({service}\.default\.default\.{datacenter}\.)")
        };
        let (value, any_subset) = ("([^.]+)", r"(?:[^.]+\.)?");
        let extracted = [
            ("consul.destination.service", cluster(any_subset, value, any)),
            ("consul.destination.service_subset", cluster(r"([^.~]+)\.", any, any)),
            ("consul.destination.datacenter", cluster(any_subset, any, value)),
            (
                "consul.destination.full_target",
                r"^cluster\.((.+\.(?:internal|query)\.[^.]+)\.consul\.)".into(),
            ),
            ("consul.upstream.service", listener(value, any)),
            ("consul.upstream.datacenter", listener(any, value)),
        ];
        let own = setting(&self.proxy.settings.config.0, "envoy_stats_tags").as_array().into_iter().flatten();
        let own = own.filter_map(Value::as_str).map(|tag| tag.split_once('=').unwrap_or((tag, "1")));
        let source = [
            ("local_cluster", service),
            ("consul.source.service", service),
            ("consul.source.datacenter", &*self.proxy.datacenter),
        ];
        // Envoy rejects a name that occurs twice, and an empty value.
        let mut fixed: BTreeMap<&str, &str> = source.into_iter().chain(own).collect();
        fixed.retain(|name, value| {
            !name.is_empty() && !value.is_empty() && extracted.iter().all(|it| it.0 != *name)
        });
        let fixed = fixed.into_iter().map(|(name, value)| json!({ "tag_name": name, "fixed_value": value }));
        extracted
            .iter()
            .map(|(name, regex)| json!({ "tag_name": name, "regex": regex }))
            .chain(fixed)
            .collect()
    }
}

/// Parses the address of a listener. An empty host means all addresses. `place` is its flag or key, for the error.
pub(super) fn bind_address(place: &str, text: &str) -> Result<SocketAddr, String> {
    let parsed = text.rsplit_once(':').and_then(|(host, port)| {
        let ip = parse_ip(if host.is_empty() { "0.0.0.0" } else { host.trim_matches(['[', ']']) })?;
        Some(SocketAddr::new(ip, port.parse().ok()?))
    });
    parsed.ok_or_else(|| format!("{place}: found {text:?}; expected IP:PORT"))
}

fn parse_ip(host: &str) -> Option<IpAddr> {
    (if host == "localhost" { "127.0.0.1" } else { host }).parse().ok()
}

/// Adds its type to the configuration of an extension. `name` is the part after `envoy.extensions`.
fn extension(name: &str, mut config: Value) -> Value {
    config["@type"] = json!(format!("type.googleapis.com/envoy.extensions.{name}"));
    config
}

fn socket_address(host: &str, port: u16) -> Value {
    json!({ "socket_address": { "address": host, "port_value": port } })
}

pub(super) fn ip_address(address: SocketAddr) -> Value {
    socket_address(&address.ip().to_string(), address.port())
}

fn cluster(name: &str, kind: &str, addresses: Vec<Value>) -> Value {
    let endpoints: Vec<Value> =
        addresses.into_iter().map(|it| json!({ "endpoint": { "address": it } })).collect();
    json!({
        "name": name,
        "type": kind,
        "connect_timeout": "2s",
        "load_assignment": { "cluster_name": name, "endpoints": [{ "lb_endpoints": endpoints }] },
    })
}

fn tls_context(Tls { authorities, names, identity }: &Tls) -> Value {
    let is_ip = |name: &str| name.parse::<IpAddr>().is_ok();
    let matcher = |name: &String| json!({ "san_type": if is_ip(name) { "IP_ADDRESS" } else { "DNS" }, "matcher": { "exact": name } });
    let certificate = |(chain, key): &(String, String)| json!({ "certificate_chain": { "filename": chain }, "private_key": { "filename": key } });
    let context = json!({
        "sni": names.iter().find(|name| !is_ip(name)).map_or("", String::as_str),
        "common_tls_context": {
            "alpn_protocols": ["h2"],
            "tls_params": { "tls_maximum_protocol_version": "TLSv1_3" },
            "tls_certificates": identity.iter().map(certificate).collect::<Vec<_>>(),
            "validation_context": {
                "trusted_ca": { "inline_string": authorities },
                "match_typed_subject_alt_names": names.iter().map(matcher).collect::<Vec<_>>(),
            },
        },
    });
    extension("transport_sockets.tls.v3.UpstreamTlsContext", context)
}

/// Returns a listener that passes on only the requests for some paths. Each comes with its path in the admin interface.
fn admin_listener(name: &str, address: SocketAddr, pages: &[(&str, &str)]) -> Value {
    let route = |(path, page): &(&str, &str)| json!({ "match": { "path": path }, "route": { "cluster": ADMIN, "prefix_rewrite": page } });
    let routes: Vec<Value> = pages.iter().map(route).collect();
    let router = extension("filters.http.router.v3.Router", json!({}));
    let manager = json!({
        "stat_prefix": name,
        "route_config": { "virtual_hosts": [{ "name": name, "domains": ["*"], "routes": routes }] },
        "http_filters": [{ "name": "envoy.filters.http.router", "typed_config": router }],
    });
    let filter = json!({
        "name": "envoy.filters.network.http_connection_manager",
        "typed_config": extension("filters.network.http_connection_manager.v3.HttpConnectionManager", manager),
    });
    json!({
        "name": format!("{name}_listener"),
        "address": ip_address(address),
        "enable_reuse_port": false,
        "filter_chains": [{ "filters": [filter] }],
    })
}
