//! The resources for traffic to the service: the public listener, the exposed paths, and their clusters.

use std::{collections::BTreeMap, net::Ipv4Addr, time::Duration};

use envoy_types::{
    pb::{
        envoy::{
            config::{
                core::v3::TrafficDirection,
                listener::v3::{Filter, FilterChain},
                route::v3::{
                    Route, RouteAction, RouteMatch, VirtualHost, route::Action, route_action,
                    route_match::PathSpecifier,
                },
            },
            extensions::filters::network::{
                connection_limit::v3::ConnectionLimit,
                http_connection_manager::v3::{
                    HttpConnectionManager,
                    http_connection_manager::{
                        ForwardClientCertDetails, PathWithEscapedSlashesAction, SetCurrentClientCertDetails,
                    },
                },
                tcp_proxy::v3::{TcpProxy, tcp_proxy::ClusterSpecifier},
            },
        },
        google::protobuf::UInt64Value,
    },
    util::pack_any,
};
use serde_json::Value;

use super::{
    clusters,
    config::{Config, Protocol},
    identities::Services,
    input::Input,
    intentions,
    listeners::{Port, filter, http_filter, http_proxy, mesh_requests, tcp_proxy},
    output::Output,
    proto::{Address, duration, flag, label},
    tls,
    unsupported::restriction,
};
use lictor_io::message;

const PUBLIC: &str = "public_listener";
const LOCAL_APP: &str = "local_app";
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) fn add(input: &Input, output: &mut Output) {
    if restriction(input.proxy).is_none()
        && let Err(reason) = add_public_listener(input, output)
    {
        output.warn(format!("the proxy accepts no connections, because {reason}"));
    }
    let mut by_port = BTreeMap::<u16, Vec<Route>>::new();
    for exposed in &input.proxy.expose.paths {
        let (port, protocol) = (exposed.local_path_port, Protocol::parse(&exposed.protocol));
        if exposed.listener_port == 0 || port == 0 || !exposed.path.starts_with('/') {
            let expected = "a listener_port, a local_path_port, and a path that starts with a slash";
            output.warn(format!("the path {:?} is not exposed; expected {expected}", exposed.path));
            continue;
        }
        let cluster = format!("exposed_cluster_{port}{}", if protocol.uses_http2() { "_http2" } else { "" });
        clusters::add_local(input, &cluster, Some(port), protocol, output);
        let route = local_route(input, PathSpecifier::Path(exposed.path.clone()), cluster);
        by_port.entry(exposed.listener_port).or_default().push(route);
    }
    for (port, routes) in by_port {
        if let Err(reason) = add_exposed_listener(input, port, routes, output) {
            output.warn(format!("no path is exposed at the port {port}, because {reason}"));
        }
    }
}

fn add_public_listener(input: &Input, output: &mut Output) -> Result<(), String> {
    let config = Config(&input.proxy.config.0);
    let port = config.get("bind_port").positive().and_then(|port| port.try_into().ok()).unwrap_or(input.port);
    let address = match port {
        0 if !input.socket_path.is_empty() => Address::unix(input.socket_path, "")?,
        _ => bind_address(input, port)?,
    };
    let protocol = Protocol::parse(config.get("protocol").text());
    clusters::add_local(input, LOCAL_APP, None, protocol, output);
    let mut filters = Vec::from_iter(config.get("max_inbound_connections").positive().map(connection_limit));
    let clients = if protocol == Protocol::Tcp {
        let idle_timeout = config.get("local_idle_timeout_ms").milliseconds().map(duration);
        let proxy = message!(TcpProxy { stat_prefix: PUBLIC.into(), idle_timeout });
        filters.push(filter(intentions::NETWORK_FILTER, intentions::for_connections(input)));
        filters.push(tcp_proxy(input, ClusterSpecifier::Cluster(LOCAL_APP.into()), proxy));
        // The filter decides only when the client sends data. Until then, it would get what the service sends.
        intentions::allowed_services(input.intentions)
    } else {
        filters.push(request_filter(input, protocol, output));
        Services::Except(Vec::new())
    };
    let handshake_timeout = config.get("handshake_timeout_ms").milliseconds().filter(|time| !time.is_zero());
    let chain = message!(FilterChain {
        filters,
        transport_socket: Some(tls::server(input, &clients, protocol)),
        transport_socket_connect_timeout: Some(duration(handshake_timeout.unwrap_or(HANDSHAKE_TIMEOUT))),
    });
    let balance = config.get("balance_inbound_connections");
    Port { name: PUBLIC, address, direction: TrafficDirection::Inbound, balance }.add(input, chain, output);
    Ok(())
}

/// Returns the filter that checks each request against the intentions.
fn request_filter(input: &Input, protocol: Protocol, output: &mut Output) -> Filter {
    let host = message!(VirtualHost {
        name: format!("{PUBLIC}:{}", label(&input.proxy.destination_service_name)),
        routes: vec![local_route(input, PathSpecifier::Prefix("/".into()), LOCAL_APP.into())],
        typed_per_filter_config: [(intentions::HTTP_FILTER.into(), intentions::for_requests(input, output))]
            .into(),
    });
    let mut manager = message!(HttpConnectionManager {
        http_filters: vec![http_filter(intentions::HTTP_FILTER, intentions::deny_requests())],
        // The intentions and the service see the same path (RFC 3986 §6). Repeated and escaped slashes are kept, because
        // some services need them. The conditions for paths deal with them.
        normalize_path: flag(true),
        path_with_escaped_slashes_action: PathWithEscapedSlashesAction::KeepUnchanged.into(),
        ..mesh_requests(input, PUBLIC.into(), protocol, output)
    });
    if !input.sanitizes_client_cert {
        // What the client has sent in this header is removed, because the service trusts it.
        manager.forward_client_cert_details = ForwardClientCertDetails::SanitizeSet.into();
        manager.set_current_client_cert_details =
            Some(message!(SetCurrentClientCertDetails { cert: true, chain: true, uri: true }));
    }
    http_proxy(input, host, manager, output)
}

/// Adds a listener without TLS, which passes on only the requests for its paths.
fn add_exposed_listener(
    input: &Input,
    port: u16,
    routes: Vec<Route>,
    output: &mut Output,
) -> Result<(), String> {
    let (address, name) = (bind_address(input, port)?, "exposed_path");
    let host = message!(VirtualHost { name: format!("{name}:{port}"), routes });
    let manager = message!(HttpConnectionManager { stat_prefix: format!("{name}_{port}") });
    let chain = message!(FilterChain { filters: vec![http_proxy(input, host, manager, output)] });
    let balance = Config(&Value::Null);
    Port { name, address, direction: TrafficDirection::Inbound, balance }.add(input, chain, output);
    Ok(())
}

/// Returns `bind_address`, or else the address of the registration. Without an IP address, all addresses are used.
fn bind_address(input: &Input, port: u16) -> Result<Address<'static>, String> {
    match Config(&input.proxy.config.0).get("bind_address").text() {
        "" if port != 0 => {
            Ok(Address::Tcp(input.address.parse().unwrap_or(Ipv4Addr::UNSPECIFIED.into()), port))
        }
        host => Address::local(host, port),
    }
}

/// Returns a route to the service. By default, it has no timeout, so that the one of the client's proxy decides.
fn local_route(input: &Input, path: PathSpecifier, cluster: String) -> Route {
    let config = Config(&input.proxy.config.0);
    let action = message!(RouteAction {
        cluster_specifier: Some(route_action::ClusterSpecifier::Cluster(cluster)),
        timeout: Some(duration(config.get("local_request_timeout_ms").milliseconds().unwrap_or_default())),
        idle_timeout: config.get("local_idle_timeout_ms").milliseconds().map(duration),
    });
    let condition = message!(RouteMatch { path_specifier: Some(path) });
    message!(Route { r#match: Some(condition), action: Some(Action::Route(action)) })
}

fn connection_limit(connections_max: u32) -> Filter {
    let limit = message!(ConnectionLimit {
        stat_prefix: "inbound_connection_limit".into(),
        max_connections: Some(message!(UInt64Value { value: connections_max.into() })),
    });
    filter("envoy.filters.network.connection_limit", pack_any(limit))
}
