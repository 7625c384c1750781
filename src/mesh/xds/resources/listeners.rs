//! The parts that the listeners for both directions have in common.

use envoy_types::{
    pb::{
        envoy::{
            config::{
                core::v3::TrafficDirection,
                listener::v3::{
                    Filter, FilterChain, Listener, filter,
                    listener::{
                        ConnectionBalanceConfig,
                        connection_balance_config::{BalanceType, ExactBalance},
                    },
                },
                route::v3::{RouteConfiguration, VirtualHost},
            },
            extensions::filters::network::{
                http_connection_manager::v3::{
                    HttpConnectionManager, HttpFilter, Rds,
                    http_connection_manager::{RouteSpecifier, UpgradeConfig},
                    http_filter,
                },
                tcp_proxy::v3::{TcpProxy, tcp_proxy::ClusterSpecifier},
            },
        },
        google::protobuf::Any,
    },
    util::pack_any,
};
use prost::Message;

use super::{
    access_log,
    config::{Config, Protocol},
    input::Input,
    output::{Output, Resource, ResourceType},
    proto::{Address, extension, flag, same_stream},
    tracing,
};
use lictor_io::message;

/// Where a listener accepts connections.
pub(super) struct Port<'a> {
    /// Start of the name of the listener. Its address follows.
    pub name: &'a str,
    pub address: Address<'a>,
    pub direction: TrafficDirection,
    /// The setting for how connections are spread over the threads.
    pub balance: Config<'a>,
}

impl Port<'_> {
    /// Adds the listener, unless another one has its address.
    pub fn add(&self, input: &Input, chain: FilterChain, output: &mut Output) {
        let name = format!("{}:{}", self.name, self.address);
        if !output.addresses.insert(self.address.to_string()) {
            return output
                .warn(format!("the listener {name:?} is left out, because another one has its address"));
        }
        let exact = message!(ConnectionBalanceConfig {
            balance_type: Some(BalanceType::ExactBalance(message!(ExactBalance {})))
        });
        let listener = message!(Listener {
            name,
            address: Some(self.address.message()),
            traffic_direction: self.direction.into(),
            filter_chains: vec![chain],
            // Otherwise the sidecar of another service could bind the same port, and would get some of the connections.
            enable_reuse_port: flag(false),
            connection_balance_config: (self.balance.text() == "exact_balance").then_some(exact),
            access_log: Vec::from_iter(access_log::of_listener(input.proxy)),
        });
        output.add(Resource::new(ResourceType::Listener, &listener.name, listener.encode_to_vec()));
    }
}

pub(super) fn filter(name: &str, config: Any) -> Filter {
    message!(Filter { name: name.into(), config_type: Some(filter::ConfigType::TypedConfig(config)) })
}

pub(super) fn http_filter(name: &str, config: Any) -> HttpFilter {
    let config_type = Some(http_filter::ConfigType::TypedConfig(config));
    message!(HttpFilter { name: name.into(), config_type })
}

/// Completes the filter that passes connections to clusters.
pub(super) fn tcp_proxy(input: &Input, clusters: ClusterSpecifier, mut proxy: TcpProxy) -> Filter {
    proxy.cluster_specifier = Some(clusters);
    proxy.access_log.extend(access_log::of_traffic(input.proxy));
    filter("envoy.filters.network.tcp_proxy", pack_any(proxy))
}

/// Returns the start of the filter for requests between services.
pub(super) fn mesh_requests(
    input: &Input,
    stat_prefix: String,
    protocol: Protocol,
    output: &mut Output,
) -> HttpConnectionManager {
    // Without filters of its own, an upgrade passes the same ones as other requests, including that for intentions.
    let websocket = message!(UpgradeConfig { upgrade_type: "websocket".into() });
    message!(HttpConnectionManager {
        stat_prefix,
        upgrade_configs: Vec::from_iter((protocol == Protocol::Http).then_some(websocket)),
        tracing: tracing::settings(input.proxy, output),
    })
}

/// Completes the filter that reads requests, and adds its routes. They get the name of `host`.
pub(super) fn http_proxy(
    input: &Input,
    mut host: VirtualHost,
    mut manager: HttpConnectionManager,
    output: &mut Output,
) -> Filter {
    host.domains = vec!["*".into()];
    let routes = message!(RouteConfiguration { name: host.name.clone(), virtual_hosts: vec![host] });
    output.add(Resource::new(ResourceType::Route, &routes.name, routes.encode_to_vec()));
    let rds = message!(Rds { config_source: same_stream(), route_config_name: routes.name });
    manager.route_specifier = Some(RouteSpecifier::Rds(rds));
    let router = extension("filters.http.router.v3.Router", Vec::new());
    manager.http_filters.push(http_filter("envoy.filters.http.router", router));
    manager.access_log.extend(access_log::of_traffic(input.proxy));
    filter("envoy.filters.network.http_connection_manager", pack_any(manager))
}
