//! The defaults of a sidecar: the proxy that is registered together with a service.

use std::{net::IpAddr, time::Duration};

use super::{CheckSpec, Definition, Kind, ServiceDefinition, ServiceKeys};
use lictor_catalog::{
    InvalidMesh, ProxySettings, Service, Status, check_mesh,
    syntax::decode::setting,
    syntax::{DurationText, decode::Pairs},
};

/// Ending of the ID and the default name of a sidecar. The ID or name of its service comes before it.
pub const SIDECAR_SUFFIX: &str = "-sidecar-proxy";
/// Name of the check that connects to a sidecar. Nomad uses the same name for the sidecars that it registers.
pub const SIDECAR_CHECK: &str = "Connect Sidecar Listening";
const LISTENING_INTERVAL: Duration = Duration::from_secs(10);
const LOOPBACK: &str = "127.0.0.1";

impl ServiceKeys {
    /// Fills the unset keys of a sidecar from its service. `name` is the name of the sidecar, and `is_nested` says
    /// whether it requests a sidecar itself.
    ///
    /// # Errors
    /// If the sidecar has a key that it must not have, or if the service is a proxy itself.
    pub fn complete_sidecar(
        &mut self,
        name: &mut Option<String>,
        is_nested: bool,
        service: &Service,
    ) -> Result<(), InvalidMesh> {
        let has_id = self.id.as_ref().is_some_and(|id| !id.is_empty());
        InvalidMesh::check(&[
            (has_id, "A SidecarService cannot specify an ID as this is managed by the agent"),
            (is_nested, "A SidecarService cannot have a nested SidecarService"),
            (service.is_proxy(), "A Proxy cannot have a SidecarService"),
        ])?;
        self.id = Some(format!("{}{SIDECAR_SUFFIX}", service.id));
        fill(name.get_or_insert_default(), &format!("{}{SIDECAR_SUFFIX}", service.name));
        fill(self.kind.get_or_insert_default(), "connect-proxy");
        if self.socket_path.as_ref().is_none_or(String::is_empty) {
            fill(self.address.get_or_insert_default(), &service.address);
        }
        if self.tags.as_ref().is_none_or(Vec::is_empty) {
            self.tags = Some(service.tags.iter().map(ToString::to_string).collect());
        }
        if self.meta.as_ref().is_none_or(|meta| meta.0.is_empty()) {
            let meta = service.meta.iter().flat_map(|meta| meta.iter());
            self.meta = Some(Pairs(meta.map(|(key, value)| (key.to_string(), value.to_string())).collect()));
        }
        complete_proxy(self.proxy.get_or_insert_default(), service);
        Ok(())
    }
}

impl ServiceDefinition {
    /// Adds a sidecar whose keys were completed. Its port may be 0, because the agent assigns one.
    ///
    /// # Errors
    /// If the mesh settings of the sidecar are invalid.
    pub fn set_sidecar(&mut self, mut sidecar: ServiceDefinition) -> Result<(), InvalidMesh> {
        check_mesh(&Service { port: sidecar.service.port.max(1), ..sidecar.service.clone() })?;
        sidecar.service.locality = sidecar.service.locality.or_else(|| self.service.locality.clone());
        if sidecar.token.0.is_empty() {
            sidecar.token = self.token.clone();
        }
        self.sidecar = Some(Box::new(sidecar));
        Ok(())
    }

    /// Returns this definition, followed by that of its sidecar if it has one.
    pub fn with_sidecar(&self) -> impl Iterator<Item = &ServiceDefinition> {
        [self].into_iter().chain(self.sidecar.as_deref())
    }

    /// Returns whether the agent must assign a port to this sidecar.
    pub fn needs_port(&self) -> bool {
        self.service.port == 0 && self.service.socket_path.is_empty()
    }

    /// Returns the sidecar as it is registered. `port` is used if it has none. Without checks of its own, it gets one
    /// that connects to it and one that has the health of the service.
    pub fn registered_sidecar(&self, port: u16) -> Option<ServiceDefinition> {
        let mut sidecar = ServiceDefinition::clone(self.sidecar.as_deref()?);
        if sidecar.needs_port() {
            sidecar.service.port = port;
        }
        if !sidecar.checks.is_empty() {
            return Some(sidecar);
        }
        let [listening_id, alias_id] = default_check_ids(&sidecar.service.id);
        let check = |id, name| CheckSpec {
            id: Some(id),
            name: Some(name),
            service_id: Some(sidecar.service.id.to_string()),
            ..CheckSpec::default()
        };
        let listening = (sidecar.service.port != 0).then(|| CheckSpec {
            tcp: Some(listener_address(&sidecar.service)),
            interval: Some(DurationText { nanos: LISTENING_INTERVAL.as_nanos() as i64, text: "10s".into() }),
            ..check(listening_id, SIDECAR_CHECK.into())
        });
        let alias = CheckSpec {
            alias_service: Some(self.service.id.to_string()),
            status: self.checks.is_empty().then(|| Status::Passing.to_string()),
            ..check(alias_id, format!("Connect Sidecar Aliasing {}", self.service.id))
        };
        let build = |spec: CheckSpec| spec.build().expect("the default checks of a sidecar are valid");
        sidecar.checks = listening.into_iter().chain([alias]).map(build).collect();
        Some(sidecar)
    }
}

impl Definition {
    /// Returns whether this check connects to a sidecar. Its first probe starts at once, and it is repeated every second
    /// while it fails, because a sidecar usually starts just after its registration.
    pub(super) fn probes_sidecar(&self) -> bool {
        matches!(self.kind, Kind::Tcp { .. }) && *self.name == *SIDECAR_CHECK
    }
}

/// Returns the IDs of the checks that a sidecar gets if it has none of its own.
pub fn default_check_ids(sidecar_id: &str) -> [String; 2] {
    [1, 2].map(|number| format!("service:{sidecar_id}:{number}"))
}

fn complete_proxy(proxy: &mut ProxySettings, service: &Service) {
    fill(&mut proxy.destination_service_name, &service.name);
    fill(&mut proxy.destination_service_id, &service.id);
    if proxy.local_service_address.is_empty() && proxy.local_service_port == 0 {
        fill(&mut proxy.local_service_socket_path, &service.socket_path);
    }
    if proxy.local_service_socket_path.is_empty() {
        fill(&mut proxy.local_service_address, LOOPBACK);
        if proxy.local_service_port == 0 {
            proxy.local_service_port = service.port;
        }
    }
}

/// Returns the host and port at which this agent reaches a sidecar.
fn listener_address(sidecar: &Service) -> String {
    let proxy = sidecar.proxy.as_ref().and_then(|proxy| proxy.settings().ok()).unwrap_or_default();
    let is_specific = |text: &&str| text.parse().is_ok_and(|ip: IpAddr| !ip.is_unspecified());
    let bound = setting(&proxy.config.0, "bind_address").as_str().filter(is_specific).unwrap_or_default();
    let hosts = [bound, &*sidecar.address, &*proxy.local_service_address];
    let host = hosts.into_iter().find(|host| !host.is_empty()).unwrap_or(LOOPBACK);
    let port = setting(&proxy.config.0, "bind_port")
        .as_u64()
        .filter(|port| *port > 0)
        .unwrap_or(sidecar.port.into());
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

/// Sets a text if it is empty.
fn fill(text: &mut String, default: &str) {
    if text.is_empty() {
        text.push_str(default);
    }
}
