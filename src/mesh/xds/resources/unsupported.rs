//! Names the settings of a proxy's registration that lictor does not pass to Envoy.

use super::config::Config;
use lictor_catalog::ProxySettings;

const PUBLIC_LISTENER_KEY: &str = "envoy_public_listener_json";
/// Keys of `Config` with which Consul replaces or extends resources.
const RESOURCE_KEYS: [&str; 3] = ["envoy_local_cluster_json", "envoy_listener_json", "envoy_cluster_json"];

/// Returns a warning for each setting that has no effect, or that keeps the public listener closed.
pub fn unsupported(proxy: &ProxySettings) -> Vec<String> {
    let closed =
        "is not supported; the proxy accepts no connections, because that setting may restrict access";
    let mut warnings = Vec::from_iter(restriction(proxy).map(|setting| format!("{setting} {closed}")));
    if proxy.mode == "transparent" {
        warnings
            .push("transparent proxying is not supported; list each upstream with a local_bind_port".into());
    }
    let mut gateways = proxy.upstreams.iter().map(|it| &it.mesh_gateway).chain([&proxy.mesh_gateway]);
    if gateways.any(|gateway| matches!(&*gateway.mode, "local" | "remote")) {
        warnings
            .push("mesh gateways are not supported; the proxy connects to other datacenters directly".into());
    }
    if proxy.expose.checks {
        warnings.push("expose.checks is not supported; list the paths of the checks in expose.paths".into());
    }
    for extension in proxy.envoy_extensions.iter().filter(|extension| !extension.required) {
        warnings.push(format!("the Envoy extension {:?} is not supported, and is ignored", extension.name));
    }
    let configs = || proxy.upstreams.iter().map(|upstream| &upstream.config).chain([&proxy.config]);
    let keys = RESOURCE_KEYS.iter().filter(|key| configs().any(|config| Config(&config.0).get(key).is_set()));
    warnings.extend(keys.map(|key| format!("{key} is not supported, and is ignored")));
    warnings
}

/// Returns a setting whose filters might deny connections that the intentions allow.
pub(super) fn restriction(proxy: &ProxySettings) -> Option<String> {
    let required = proxy.envoy_extensions.iter().find(|extension| extension.required);
    let is_replaced = Config(&proxy.config.0).get(PUBLIC_LISTENER_KEY).is_set();
    let required = required.map(|extension| format!("the required Envoy extension {:?}", extension.name));
    required.or_else(|| is_replaced.then(|| PUBLIC_LISTENER_KEY.into()))
}
