//! Settings of this agent, under the names that they have in `DebugConfig` of `/v1/agent/self`.

use std::{
    net::{IpAddr, SocketAddr},
    time::Duration,
};

use serde_json::{Value, json};

use crate::shared::Shared;
use lictor_catalog::syntax::format_duration;
use lictor_cluster::{Acls, Identity};
use lictor_io::telemetry;

/// Consul's port number of a disabled listener.
const DISABLED: i32 = -1;
/// Replaces all secrets, whether they are set or not.
const HIDDEN: &str = "hidden";
/// Reported if `prometheus_retention_time` is not set. Programs conclude from `0s` that Prometheus' format is disabled.
const RETENTION: Duration = Duration::from_secs(60);

impl Shared {
    pub(crate) fn debug_config(&self) -> Value {
        let identity = self.cluster.identity();
        let Identity { advertise, advertise_wan, server_port, serf_lan_port, serf_wan_port, .. } = identity;
        let tcp = |address: &IpAddr, port: u16| format!("tcp://{}", SocketAddr::from((*address, port)));
        let urls = |schemes: &[&str], addresses: &[SocketAddr]| {
            let urls =
                addresses.iter().flat_map(|address| schemes.iter().map(move |s| format!("{s}://{address}")));
            urls.collect::<Vec<_>>()
        };
        let port = |addresses: &[SocketAddr]| addresses.first().map_or(DISABLED, |first| first.port().into());
        let mut grpc_urls = urls(&["tcp"], &self.addresses.grpc);
        grpc_urls.extend(self.addresses.grpc_sockets.iter().map(|path| format!("unix://{}", path.display())));
        let acls = self.cluster.acls().map(Acls::settings);
        let token_ttl = acls.map(|acls| duration_text(acls.token_ttl));
        let ttls = self.settings.dns.load().service_ttl.clone();
        let prefixes = ttls.prefixes.into_iter().map(|(prefix, ttl)| (prefix + "*", ttl));
        let service_ttls: serde_json::Map<_, _> = ttls
            .exact
            .into_iter()
            .chain(prefixes)
            .map(|(name, ttl)| (name, duration_text(ttl).into()))
            .collect();
        json!({
            "ACLEnableKeyListPolicy": acls.is_some_and(|acls| acls.key_list_policy),
            "ACLInitialManagementToken": HIDDEN,
            "ACLResolverSettings": {
                "ACLDefaultPolicy": acls.map(|acls| acls.default_policy.as_str()),
                "ACLDownPolicy": acls.map(|acls| acls.down_policy.as_str()),
                "ACLTokenTTL": token_ttl,
                "ACLsEnabled": acls.is_some(),
            },
            "ACLTokenReplication": acls.is_some_and(|acls| acls.replicates_tokens),
            "ACLTokens": {
                "ACLAgentRecoveryToken": HIDDEN,
                "ACLAgentToken": HIDDEN,
                "ACLConfigFileRegistrationToken": HIDDEN,
                "ACLDefaultToken": HIDDEN,
                "ACLReplicationToken": HIDDEN,
            },
            "AdvertiseAddrLAN": advertise,
            "AdvertiseAddrWAN": advertise_wan,
            "BindAddr": self.addresses.rpc,
            "ConnectEnabled": self.cluster.is_mesh_enabled(),
            "DNSAddrs": urls(&["tcp", "udp"], &self.addresses.dns),
            "DNSDomain": *self.settings.dns.load().domain,
            "DNSHostPort": self.settings.dns.load().host.port,
            "DNSPort": port(&self.addresses.dns),
            "DNSServiceTTL": service_ttls,
            "Datacenter": *identity.datacenter,
            "EnableDebug": false,
            "GRPCAddrs": grpc_urls,
            "GRPCPort": port(&self.addresses.grpc),
            "GRPCTLSAddrs": urls(&["tcp"], &self.addresses.grpc_tls),
            "GRPCTLSPort": port(&self.addresses.grpc_tls),
            "HTTPAddrs": urls(&["tcp"], &self.addresses.http),
            "HTTPPort": port(&self.addresses.http),
            "HTTPSAddrs": urls(&["tcp"], &self.addresses.https),
            "HTTPSPort": port(&self.addresses.https),
            "NodeID": identity.node_id,
            "NodeName": *identity.node_name,
            "PrimaryDatacenter": **self.cluster.token_resolver().configured_primary(),
            "RPCAdvertiseAddr": tcp(advertise, *server_port),
            "RPCBindAddr": tcp(&self.addresses.rpc, *server_port),
            "SerfAdvertiseAddrLAN": tcp(advertise, *serf_lan_port),
            "SerfAdvertiseAddrWAN": serf_wan_port.map(|port| tcp(advertise_wan, port)).unwrap_or_default(),
            "SerfBindAddrLAN": tcp(&self.addresses.gossip, *serf_lan_port),
            "SerfBindAddrWAN": serf_wan_port.map(|port| tcp(&self.addresses.rpc, port)).unwrap_or_default(),
            "SerfPortLAN": serf_lan_port,
            "SerfPortWAN": serf_wan_port.map_or(DISABLED, i32::from),
            "ServerMode": identity.server,
            "ServerPort": server_port,
            "Telemetry": telemetry_config(&self.metrics.telemetry.settings()),
        })
    }
}

fn telemetry_config(settings: &telemetry::Settings) -> Value {
    let prefix = settings.prefix.as_deref().unwrap_or("consul");
    let dogstatsd = settings.dogstatsd.as_ref();
    let retention =
        if settings.prometheus { settings.retention.unwrap_or(RETENTION) } else { Duration::ZERO };
    json!({
        "AllowedPrefixes": settings.filter.prefixes(true),
        "BlockedPrefixes": settings.filter.prefixes(false),
        "Disable": false,
        "DisableHostname": !settings.with_node,
        "DogstatsdAddr": dogstatsd.map_or("", |server| server.address.as_str()),
        "DogstatsdTags": dogstatsd.map(|server| server.tags.as_slice()).unwrap_or_default(),
        "EnableHostMetrics": false,
        "FilterDefault": settings.filter.default,
        "MetricsPrefix": prefix,
        "PrometheusOpts": { "Expiration": duration_text(retention), "Name": prefix },
        "StatsdAddr": settings.statsd.as_deref().unwrap_or_default(),
        "StatsiteAddr": "",
    })
}

fn duration_text(duration: Duration) -> String {
    format_duration(duration.as_nanos().try_into().unwrap_or(i64::MAX))
}
