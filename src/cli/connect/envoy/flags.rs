//! The flags of `lictor connect envoy`.

use clap::Args;

use crate::{client::variable, connect::proxy::Lookup, flags::is_set};

#[derive(Args)]
pub struct Envoy {
    /// ID of the service whose sidecar this is (default $CONNECT_SIDECAR_FOR)
    #[arg(long, value_name = "ID")]
    sidecar_for: Option<String>,
    /// ID of the proxy's own registration (default $CONNECT_PROXY_ID)
    #[arg(long, value_name = "ID")]
    proxy_id: Option<String>,
    /// node of the catalog that has the proxy, if no agent runs on this host
    #[arg(long, value_name = "NAME")]
    pub(super) node_name: Option<String>,
    /// print the configuration of Envoy, which contains the token, instead of starting Envoy
    #[arg(long)]
    pub(super) bootstrap: bool,
    /// gRPC port of the agent: HOST:PORT, https://HOST:PORT or unix:///PATH; several servers are separated by commas
    /// (default $CONSUL_GRPC_ADDR, or the port that the agent reports)
    #[arg(long, value_name = "ADDRESS")]
    pub(super) grpc_addr: Option<String>,
    /// file with the certificate authorities for that port, which turns TLS on (default $CONSUL_GRPC_CACERT)
    #[arg(long, value_name = "FILE")]
    pub(super) grpc_ca_file: Option<String>,
    /// directory with such files (default $CONSUL_GRPC_CAPATH)
    #[arg(long, value_name = "DIRECTORY")]
    pub(super) grpc_ca_path: Option<String>,
    /// address of Envoy's admin interface, which shows the token to all its clients (default: none)
    #[arg(long, value_name = "IP:PORT")]
    pub(super) admin_bind: Option<String>,
    /// file for the log of requests to that interface
    #[arg(long, value_name = "FILE")]
    pub(super) admin_access_log_path: Option<String>,
    /// path of the metrics at envoy_prometheus_bind_addr
    #[arg(long, value_name = "PATH", default_value = "/metrics")]
    pub(super) prometheus_scrape_path: String,
    /// program to start
    #[arg(long, value_name = "FILE", default_value = "envoy")]
    pub(super) envoy_binary: String,
    /// options for Envoy itself, after --
    #[arg(value_name = "OPTION")]
    pub(super) envoy_options: Vec<String>,
    /// not supported: lictor has no gateways
    #[arg(long, value_name = "KIND")]
    gateway: Option<String>,
    #[arg(long, hide = true)]
    mesh_gateway: bool,
    #[command(flatten)]
    _ignored: IgnoredFlags,
}

/// Flags of Consul that only gateways need, or that check the version of Envoy. Nomad passes some of them for sidecars.
#[derive(Args)]
struct IgnoredFlags {
    #[arg(long = "address", hide = true)]
    _address: Option<String>,
    #[arg(long = "wan-address", hide = true)]
    _wan_address: Option<String>,
    #[arg(long = "service", hide = true)]
    _service: Option<String>,
    #[arg(long = "register", hide = true)]
    _register: bool,
    #[arg(long = "envoy-version", hide = true)]
    _envoy_version: Option<String>,
    #[arg(long = "ignore-envoy-compatibility", hide = true)]
    _ignore_envoy_compatibility: bool,
    #[arg(long = "omit-deprecated-tags", hide = true)]
    _omit_deprecated_tags: bool,
}

impl Envoy {
    /// Returns how the registration of the proxy is found.
    ///
    /// # Errors
    /// Returns which flag is missing or not possible.
    pub(super) fn lookup(&self) -> Result<Lookup, String> {
        if self.mesh_gateway || self.gateway.as_ref().is_some_and(is_set) {
            return Err("Gateways are not supported; Envoy can only be the sidecar of a service".into());
        }
        let lookup = match (self.proxy_id.clone().filter(is_set), self.sidecar_for.clone().filter(is_set)) {
            (Some(_), Some(_)) => return Err("Only one of -proxy-id and -sidecar-for is possible".into()),
            (Some(id), None) => Some(Lookup::Proxy(id)),
            (None, Some(id)) => Some(Lookup::SidecarFor(id)),
            (None, None) => Lookup::from_variables(),
        };
        lookup.ok_or_else(|| {
            "No proxy ID specified. One of -proxy-id, -sidecar-for, or -gateway is required".into()
        })
    }
}

/// Returns the value of a flag, or else that of an environment variable. Empty values count as missing.
pub fn flag_or_variable(flag: &Option<String>, name: &str) -> Option<String> {
    flag.clone().filter(is_set).or_else(|| variable(name))
}
