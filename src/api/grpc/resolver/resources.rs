//! Encodes the three resources that a gRPC client needs for a name.

use std::net::SocketAddr;

use bytes::Bytes;
use envoy_types::pb::{
    envoy::{
        config::{
            cluster::v3::{CircuitBreakers, Cluster, circuit_breakers::Thresholds, cluster},
            core::v3::{
                Address, AggregatedConfigSource, ApiVersion, ConfigSource, Locality, SocketAddress, address,
                config_source::ConfigSourceSpecifier, socket_address::PortSpecifier,
            },
            endpoint::v3::{
                ClusterLoadAssignment, Endpoint, LbEndpoint, LocalityLbEndpoints,
                endpoint::AdditionalAddress, lb_endpoint::HostIdentifier,
            },
            listener::v3::{ApiListener, Listener},
            route::v3::{
                Route, RouteAction, RouteConfiguration, RouteMatch, VirtualHost, route,
                route_action::ClusterSpecifier, route_match::PathSpecifier,
            },
        },
        extensions::filters::network::http_connection_manager::v3::{
            HttpConnectionManager, HttpFilter, http_connection_manager::RouteSpecifier,
            http_filter::ConfigType,
        },
    },
    google::protobuf::{Any, UInt32Value},
};
use prost::Message;

use super::shares::Group;
use lictor_io::message;

const ROUTER: &str = "type.googleapis.com/envoy.extensions.filters.http.router.v3.Router";
const MANAGER: &str =
    "type.googleapis.com/envoy.extensions.filters.network.http_connection_manager.v3.HttpConnectionManager";

/// Returns a listener that sends all calls to the cluster with the same name.
pub fn listener(name: &str) -> Bytes {
    let action = message!(RouteAction { cluster_specifier: Some(ClusterSpecifier::Cluster(name.into())) });
    let all_calls = message!(RouteMatch { path_specifier: Some(PathSpecifier::Prefix(String::new())) });
    let route = message!(Route { r#match: Some(all_calls), action: Some(route::Action::Route(action)) });
    let host = message!(VirtualHost { name: name.into(), domains: vec!["*".into()], routes: vec![route] });
    let routes = message!(RouteConfiguration { name: name.into(), virtual_hosts: vec![host] });
    let router = message!(HttpFilter {
        name: "router".into(),
        config_type: Some(ConfigType::TypedConfig(message!(Any {
            type_url: ROUTER.into(),
            value: Vec::new()
        }))),
    });
    let manager = message!(HttpConnectionManager {
        route_specifier: Some(RouteSpecifier::RouteConfig(routes)),
        http_filters: vec![router],
    });
    let api_listener = Some(message!(Any { type_url: MANAGER.into(), value: manager.encode_to_vec() }));
    let listener =
        message!(Listener { name: name.into(), api_listener: Some(message!(ApiListener { api_listener })) });
    listener.encode_to_vec().into()
}

/// Returns a cluster with round robin, whose endpoints have the same name.
pub fn cluster(name: &str) -> Bytes {
    let same_stream = message!(ConfigSource {
        config_source_specifier: Some(ConfigSourceSpecifier::Ads(message!(AggregatedConfigSource {}))),
        resource_api_version: ApiVersion::V3.into(),
    });
    // By default, a client fails all calls beyond 1,024 at the same time. Java up to 1.69 reads a signed number.
    let unlimited =
        message!(Thresholds { max_requests: Some(message!(UInt32Value { value: i32::MAX as u32 })) });
    let cluster = message!(Cluster {
        name: name.into(),
        cluster_discovery_type: Some(cluster::ClusterDiscoveryType::Type(cluster::DiscoveryType::Eds.into())),
        eds_cluster_config: Some(message!(cluster::EdsClusterConfig { eds_config: Some(same_stream) })),
        circuit_breakers: Some(message!(CircuitBreakers { thresholds: vec![unlimited] })),
    });
    cluster.encode_to_vec().into()
}

pub fn endpoints(name: &str, groups: Vec<Group>) -> Bytes {
    let endpoint = |(first, second): (SocketAddr, Option<SocketAddr>)| {
        // gRFC A61. Older clients ignore the second address.
        let second =
            second.map(|second| message!(AdditionalAddress { address: Some(encode_address(second)) }));
        let endpoint = message!(Endpoint {
            address: Some(encode_address(first)),
            additional_addresses: second.into_iter().collect(),
        });
        message!(LbEndpoint { host_identifier: Some(HostIdentifier::Endpoint(endpoint)) })
    };
    let locality = |Group { name, priority, weight, addresses }| {
        message!(LocalityLbEndpoints {
            locality: Some(message!(Locality { sub_zone: name })),
            lb_endpoints: addresses.into_iter().map(endpoint).collect(),
            load_balancing_weight: Some(message!(UInt32Value { value: weight })),
            priority,
        })
    };
    let endpoints = groups.into_iter().map(locality).collect();
    message!(ClusterLoadAssignment { cluster_name: name.into(), endpoints }).encode_to_vec().into()
}

fn encode_address(address: SocketAddr) -> Address {
    let socket = message!(SocketAddress {
        address: address.ip().to_string(),
        port_specifier: Some(PortSpecifier::PortValue(address.port().into())),
    });
    message!(Address { address: Some(address::Address::SocketAddress(socket)) })
}
