//! The keys of services and checks that configuration files and the bodies of requests have in common. The reader of
//! each source adds its own keys.

use serde::{Deserialize, Deserializer};

use super::{CheckSpec, ServiceSpec};
use lictor_catalog::{
    NamedPort, ProxySettings, Secret,
    syntax::{
        DurationText,
        decode::{Ignored, Pairs, Unsupported, keys},
    },
};

/// HTTP headers, each with its values.
type Header = Option<Vec<(String, Vec<String>)>>;

keys! {
    /// A service without its name, token and checks.
    pub struct ServiceKeys {
        id: Option<String> = "ID",
        kind: Option<String>,
        tags: Option<Vec<String>>,
        address: Option<String>,
        port: Option<i64>,
        ports: Vec<PortKeys> = "Ports*",
        socket_path: Option<String>,
        tagged_addresses: Pairs<AddressKeys> = "TaggedAddresses|tagged_addresses",
        meta: Option<Pairs<String>> = "Meta*",
        weights: Option<WeightKeys>,
        enable_tag_override: Option<bool> = "EnableTagOverride|enable_tag_override",
        proxy: Option<ProxySettings>,
    }

    pub(crate) struct AddressKeys { address: String, port: i64 }

    pub(crate) struct PortKeys { name: String, port: u16, default: bool }

    pub(crate) struct WeightKeys { passing: Option<i64>, warning: Option<i64> }

    /// A check without its ID and token.
    pub struct CheckKeys {
        _proxy: Unsupported = "ProxyHTTP|ProxyGRPC;",
        _enterprise: Ignored = "$enterprise",
        #[serde(with = "SpecKeys")]
        spec: CheckSpec = "..",
    }

    /// The keys of the fields of `CheckSpec`, whose own derive is for its stored form.
    #[serde(remote = "CheckSpec")]
    struct SpecKeys {
        #[serde(skip)]
        id: Option<String>,
        #[serde(skip)]
        token: Option<Secret>,
        name: Option<String>,
        notes: Option<String>,
        status: Option<String>,
        service_id: Option<String> = "ServiceID|service_id",
        args: Option<Vec<String>> = "ScriptArgs|Args|script_args;args",
        shell: Option<String>,
        docker_container_id: Option<String> = "DockerContainerID|docker_container_id",
        http: Option<String> = "HTTP",
        method: Option<String>,
        #[serde(deserialize_with = "header")]
        header: Header,
        body: Option<String>,
        disable_redirects: Option<bool> = "DisableRedirects|disable_redirects",
        tcp: Option<String> = "TCP",
        tcp_use_tls: Option<bool> = "TCPUseTLS|tcp_use_tls",
        udp: Option<String> = "UDP",
        grpc: Option<String> = "GRPC",
        grpc_use_tls: Option<bool> = "GRPCUseTLS|grpc_use_tls",
        h2ping: Option<String> = "H2PING",
        h2ping_use_tls: Option<bool> = "H2PingUseTLS|h2ping_use_tls",
        alias_node: Option<String>,
        alias_service: Option<String>,
        os_service: Option<String> = "OSService",
        ttl: Option<DurationText> = "TTL",
        interval: Option<DurationText>,
        timeout: Option<DurationText>,
        tls_server_name: Option<String> = "TLSServerName|tls_server_name",
        tls_skip_verify: Option<bool> = "TLSSkipVerify|tls_skip_verify",
        success_before_passing: Option<i64>,
        failures_before_warning: Option<i64>,
        failures_before_critical: Option<i64>,
        deregister_critical_service_after: Option<DurationText> =
            "DeregisterCriticalServiceAfter|deregister_critical_service_after",
        output_max_size: Option<i64>,
    }
}

impl ServiceKeys {
    /// Returns the definition, and the settings of its proxy.
    pub fn split(self) -> (ServiceSpec, Option<ProxySettings>) {
        let tagged = self.tagged_addresses.0.into_iter().map(|(key, it)| (key, it.address, it.port));
        let port = |PortKeys { name, port, default }| NamedPort { name: name.into(), port, default };
        let spec = ServiceSpec {
            id: self.id,
            kind: self.kind,
            tags: self.tags,
            address: self.address,
            port: self.port,
            ports: self.ports.into_iter().map(port).collect::<Vec<_>>().into(),
            socket_path: self.socket_path,
            tagged_addresses: Some(tagged.collect()),
            meta: self.meta.map(|meta| meta.0),
            weights: self.weights.map(|weights| (weights.passing, weights.warning)),
            enable_tag_override: self.enable_tag_override,
            ..ServiceSpec::default()
        };
        (spec, self.proxy)
    }
}

fn header<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Header, D::Error> {
    Pairs::deserialize(deserializer).map(|pairs| Some(pairs.0))
}
