//! Service mesh settings in service registrations, and their validation.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::record::Service;
use crate::{
    Text,
    syntax::{
        decode::{Ignored, Malformed, Settings, from_body, keys},
        error_list,
    },
};

/// The `Proxy` object of a service.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Proxy {
    /// Name of the service for which a `connect-proxy` accepts connections.
    pub destination: Text,
    /// The complete object as JSON, in the form of API responses.
    pub json: Text,
}

/// Mesh settings that are invalid or contradict each other. The texts equal Consul's.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}", error_list(.0))]
pub struct InvalidMesh(Vec<String>);

keys! {
    /// The contents of a `Proxy` object. Empty texts and the port 0 mean that a key is not set.
    #[derive(Clone, Debug, Serialize)]
    pub struct ProxySettings {
        envoy_extensions: Vec<EnvoyExtension> = "EnvoyExtensions|envoy_extensions*",
        destination_service_name: String = "DestinationServiceName|destination_service_name",
        destination_service_id: String = "DestinationServiceID|destination_service_id",
        local_service_address: String = "LocalServiceAddress|local_service_address",
        local_service_port: u16 = "LocalServicePort|local_service_port",
        local_service_socket_path: String = "LocalServiceSocketPath|local_service_socket_path",
        mode: String,
        config: Settings,
        upstreams: Vec<Upstream> = "Upstreams*",
        mesh_gateway: MeshGateway = "MeshGateway|mesh_gateway",
        expose: Expose,
        transparent_proxy: TransparentProxy = "TransparentProxy|transparent_proxy",
        access_logs: AccessLogs = "AccessLogs|access_logs",
        _enterprise: Ignored = "$enterprise",
    }

    #[derive(Clone, Debug, Serialize)]
    pub struct EnvoyExtension {
        name: String,
        required: bool,
        arguments: Settings,
        consul_version: String = "ConsulVersion|consul_version",
        envoy_version: String = "EnvoyVersion|envoy_version",
        _enterprise: Ignored = "$enterprise",
    }

    /// A service or a prepared query that the proxy offers at a local address.
    #[derive(Clone, Debug, Serialize)]
    pub struct Upstream {
        destination_type: String = "DestinationType|destination_type",
        destination_name: String = "DestinationName|destination_name",
        /// Only set in files, whose reader accepts nothing but the default namespace. It is not stored.
        destination_namespace: String = ";destination_namespace",
        /// Only set in files, whose reader accepts nothing but the default partition. It is not stored.
        destination_partition: String = ";destination_partition",
        destination_peer: String = "DestinationPeer|destination_peer",
        datacenter: String,
        local_bind_address: String = "LocalBindAddress|local_bind_address",
        local_bind_port: u16 = "LocalBindPort|local_bind_port",
        local_bind_socket_path: String = "LocalBindSocketPath|local_bind_socket_path",
        local_bind_socket_mode: String = "LocalBindSocketMode|local_bind_socket_mode",
        config: Settings,
        mesh_gateway: MeshGateway = "MeshGateway|mesh_gateway",
        _enterprise: Ignored = "$enterprise",
    }

    #[derive(Clone, Debug, Serialize)]
    pub struct MeshGateway { mode: String, _enterprise: Ignored = "$enterprise" }

    /// The paths that can be reached without mutual TLS.
    #[derive(Clone, Debug, Serialize)]
    pub struct Expose {
        checks: bool,
        paths: Vec<ExposedPath> = "Paths*",
        _enterprise: Ignored = "$enterprise",
    }

    #[derive(Clone, Debug, Serialize)]
    pub struct ExposedPath {
        listener_port: u16 = "ListenerPort|listener_port",
        path: String,
        local_path_port: u16 = "LocalPathPort|local_path_port",
        protocol: String,
        parsed_from_check: bool = "ParsedFromCheck|parsed_from_check",
        _enterprise: Ignored = "$enterprise",
    }

    #[derive(Clone, Debug, Serialize)]
    pub struct TransparentProxy {
        outbound_listener_port: u16 = "OutboundListenerPort|outbound_listener_port",
        dialed_directly: bool = "DialedDirectly|dialed_directly",
        _enterprise: Ignored = "$enterprise",
    }

    #[derive(Clone, Debug, Serialize)]
    pub struct AccessLogs {
        enabled: bool,
        disable_listener_logs: bool = "DisableListenerLogs|disable_listener_logs",
        r#type: String,
        path: String,
        json_format: String = "JSONFormat|json_format",
        text_format: String = "TextFormat|text_format",
        _enterprise: Ignored = "$enterprise",
    }
}

const PROXY: &str = "connect-proxy";

impl InvalidMesh {
    /// Returns the texts of the rules that are violated, if there are any.
    pub fn check(rules: &[(bool, &str)]) -> Result<(), InvalidMesh> {
        let faults: Vec<String> = rules.iter().filter(|rule| rule.0).map(|rule| rule.1.into()).collect();
        if faults.is_empty() { Ok(()) } else { Err(InvalidMesh(faults)) }
    }
}

impl Proxy {
    /// Decodes the stored JSON.
    pub fn settings(&self) -> Result<ProxySettings, Malformed> {
        from_body(self.json.as_bytes())
    }
}

impl Service {
    /// Returns the name of the service for which this instance accepts mesh connections: its own if it is
    /// connect-native, or that of a proxy's destination.
    pub fn mesh_name(&self) -> Option<&Text> {
        if self.connect_native {
            return Some(&self.name);
        }
        let proxy = self.proxy.as_ref().filter(|_| &*self.kind == PROXY)?;
        Some(&proxy.destination).filter(|name| !name.is_empty())
    }

    /// Returns whether the service is a proxy or a gateway, which always has a `Proxy` object.
    pub fn is_proxy(&self) -> bool {
        self.proxy.is_some() || &*self.kind == PROXY || self.kind.ends_with("-gateway")
    }
}

/// Checks the mesh settings of a service that is registered with an agent.
///
/// # Errors
/// Lists all rules that are violated.
pub fn check_mesh(service: &Service) -> Result<(), InvalidMesh> {
    let is_proxy = &*service.kind == PROXY;
    let has_port = service.port != 0 || !service.socket_path.is_empty();
    let mut faults = Vec::new();
    if is_proxy && !has_port {
        faults.push("Port or SocketPath must be set for a connect-proxy".into());
    }
    if is_proxy && service.proxy.as_ref().is_none_or(|proxy| proxy.destination.is_empty()) {
        faults.push("Proxy.DestinationServiceName must be non-empty for Connect proxy services".into());
    }
    if is_proxy && service.connect_native {
        faults.push("A Proxy cannot also be Connect Native, only typical services".into());
    }
    if is_proxy && let Some(proxy) = &service.proxy {
        faults.extend(check_upstreams(proxy.settings().unwrap_or_default().upstreams));
    }
    if !is_proxy && service.connect_native && !has_port {
        faults.push("Port or SocketPath must be set for a Connect native service.".into());
    }
    if faults.is_empty() { Ok(()) } else { Err(InvalidMesh(faults)) }
}

/// Returns a fault for each upstream that has no destination, or the destination or local address of an earlier one.
fn check_upstreams(upstreams: Vec<Upstream>) -> Vec<String> {
    let (mut destinations, mut addresses, mut faults) = (BTreeSet::new(), BTreeSet::new(), Vec::new());
    for (at, upstream) in upstreams.into_iter().enumerate() {
        let Upstream { destination_type, destination_name, destination_peer, datacenter, .. } = &upstream;
        if destination_name.is_empty() {
            faults.push(format!("Proxy.Upstreams[{at}].DestinationName must be non-empty"));
            continue;
        }
        let destination = format!(
            "[type={destination_type:?}, name={destination_name:?}, partition=\"\", namespace=\"\", peer={destination_peer:?}, datacenter={datacenter:?}]"
        );
        if let Some(destination) = destinations.replace(destination) {
            faults.push(format!("upstreams cannot contain duplicates of {destination}"));
        }
        let address = match (&*upstream.local_bind_socket_path, &*upstream.local_bind_address) {
            ("", _) if upstream.local_bind_port == 0 => continue,
            ("", "") => format!("127.0.0.1:{}", upstream.local_bind_port),
            ("", address) => format!("{address}:{}", upstream.local_bind_port),
            (path, _) => path.into(),
        };
        if let Some(address) = addresses.replace(address) {
            faults.push(format!(
                "upstreams cannot contain duplicates by local bind address and port or unix path; {address:?} is specified twice"
            ));
        }
    }
    faults
}
