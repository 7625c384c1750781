//! The listener at which the service reaches one upstream.

use envoy_types::pb::envoy::{
    config::{core::v3::TrafficDirection, listener::v3::FilterChain, route::v3::VirtualHost},
    extensions::filters::network::tcp_proxy::v3::{
        TcpProxy,
        tcp_proxy::{ClusterSpecifier, WeightedCluster, weighted_cluster::ClusterWeight},
    },
    r#type::v3::{
        HashPolicy,
        hash_policy::{PolicySpecifier, SourceIp},
    },
};

use super::{
    clusters::Clusters,
    config::{Config, Protocol},
    input::{Destination, Input},
    listeners::{Port, http_proxy, mesh_requests, tcp_proxy},
    output::Output,
    proto::{Address, count, label},
    routes,
};
use lictor_catalog::{ProxyUpstream, config_entry::Next};
use lictor_io::message;

/// Number of endpoints that Envoy tries for one TCP connection.
const CONNECT_ATTEMPTS: u32 = 3;

/// Adds the listener, the routes and the clusters of an upstream, or a warning.
pub(super) fn add(input: &Input, upstream: &ProxyUpstream, destination: &Destination, output: &mut Output) {
    if let Err(reason) = try_add(input, upstream, destination, output) {
        output.warn(format!("the upstream {:?} is left out: {reason}", upstream.destination_name));
    }
}

fn try_add(
    input: &Input,
    upstream: &ProxyUpstream,
    destination: &Destination,
    output: &mut Output,
) -> Result<(), String> {
    if !upstream.destination_peer.is_empty() {
        return Err("peering is not supported".into());
    }
    let address = match &*upstream.local_bind_socket_path {
        "" => Address::local(&upstream.local_bind_address, upstream.local_bind_port)?,
        path => Address::unix(path, &upstream.local_bind_socket_mode)?,
    };
    let (id, config, name) = (id(upstream), Config(&upstream.config.0), &upstream.destination_name);
    let clusters = |protocol| Clusters { input, id: &id, config, protocol: Protocol::parse(protocol) };
    let kind = if matches!(destination, Destination::Query(_)) { "prepared_query_" } else { "" };
    let datacenter =
        if upstream.datacenter.is_empty() { own_datacenter(input) } else { &upstream.datacenter };
    let stat_prefix = format!("upstream.{kind}{}.default.default.{}", label(name), label(datacenter));
    let traffic = match destination {
        Destination::Unavailable(reason) => return Err(reason.to_string()),
        Destination::Chain(chain) => {
            let clusters = clusters(&chain.protocol);
            match clusters.protocol {
                Protocol::Tcp => connections(&chain.next, &clusters, output),
                protocol => Traffic::Requests(routes::of_chain(chain, &clusters, output), protocol),
            }
        }
        Destination::Query(result) => {
            let clusters = clusters(config.get("protocol").text());
            let cluster = clusters.add_query(name, result, output);
            match clusters.protocol {
                Protocol::Tcp => Traffic::Connections(ClusterSpecifier::Cluster(cluster), false),
                protocol => Traffic::Requests(routes::to_cluster(cluster, protocol), protocol),
            }
        }
    };
    let filter = match traffic {
        Traffic::Connections(clusters, hashes_source) => {
            let by_source = message!(HashPolicy {
                policy_specifier: Some(PolicySpecifier::SourceIp(message!(SourceIp {})))
            });
            let proxy = message!(TcpProxy {
                stat_prefix,
                max_connect_attempts: Some(count(CONNECT_ATTEMPTS)),
                hash_policy: Vec::from_iter(hashes_source.then_some(by_source)),
            });
            tcp_proxy(input, clusters, proxy)
        }
        Traffic::Requests(host, protocol) => {
            let manager = mesh_requests(input, stat_prefix, protocol, output);
            http_proxy(input, message!(VirtualHost { name: id.clone(), ..host }), manager, output)
        }
    };
    let (chain, balance) =
        (message!(FilterChain { filters: vec![filter] }), config.get("balance_outbound_connections"));
    Port { name: &id, address, direction: TrafficDirection::Outbound, balance }.add(input, chain, output);
    Ok(())
}

/// What a listener passes on.
#[allow(clippy::large_enum_variant, reason = "only one value exists at a time")]
enum Traffic {
    /// The clusters, and whether the address of the client selects the endpoint.
    Connections(ClusterSpecifier, bool),
    Requests(VirtualHost, Protocol),
}

/// Returns the name of an upstream in resources, such as `db` or `prepared_query:db?dc=dc2`.
fn id(upstream: &ProxyUpstream) -> String {
    let kind = if upstream.destination_type == "prepared_query" { "prepared_query:" } else { "" };
    let separator = if upstream.datacenter.is_empty() { "" } else { "?dc=" };
    format!("{kind}{}{separator}{}", label(&upstream.destination_name), label(&upstream.datacenter))
}

/// Returns the datacenter of the proxy, which is in its identity.
fn own_datacenter<'a>(input: &Input<'a>) -> &'a str {
    input.leaf.uri.rsplit('/').nth(2).unwrap_or_default()
}

/// Adds the clusters for TCP connections. A split selects one for each connection.
fn connections(next: &Next, clusters: &Clusters, output: &mut Output) -> Traffic {
    let splits: Vec<_> = next.splits().into_iter().filter(|(weight, _)| weight.0 > 0).collect();
    let balancers = splits.iter().filter_map(|(_, resolution)| resolution.load_balancer.as_ref());
    let hashes_source = balancers.flat_map(|it| &it.hash_policies).any(|policy| policy.source_ip);
    let weighted = splits.iter().map(|(weight, resolution)| {
        message!(ClusterWeight {
            name: clusters.add_resolution(resolution, output),
            weight: weight.0,
            metadata_match: None,
        })
    });
    let mut clusters: Vec<ClusterWeight> = weighted.collect();
    let specifier = match clusters.len() {
        1 => ClusterSpecifier::Cluster(clusters.remove(0).name),
        _ => ClusterSpecifier::WeightedClusters(message!(WeightedCluster { clusters })),
    };
    Traffic::Connections(specifier, hashes_source)
}
