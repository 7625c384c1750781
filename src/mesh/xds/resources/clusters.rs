//! The clusters of a proxy, and their endpoints.

use std::{collections::HashMap, net::IpAddr, time::Duration};

use envoy_types::{
    pb::{
        envoy::{
            config::{
                cluster::v3::{
                    CircuitBreakers, Cluster, OutlierDetection,
                    circuit_breakers::Thresholds,
                    cluster::{
                        ClusterDiscoveryType, CommonLbConfig, CustomClusterType, DiscoveryType,
                        DnsLookupFamily, EdsClusterConfig, LbConfig, LbPolicy, LeastRequestLbConfig,
                        RingHashLbConfig,
                    },
                },
                core::v3::{self as base, HealthStatus, Http2ProtocolOptions},
                endpoint::v3::{
                    self as endpoint, ClusterLoadAssignment, LbEndpoint, LocalityLbEndpoints,
                    cluster_load_assignment::Policy, lb_endpoint::HostIdentifier,
                },
            },
            extensions::{
                clusters::aggregate::v3::ClusterConfig,
                upstreams::http::v3::{
                    HttpProtocolOptions,
                    http_protocol_options::{
                        ExplicitHttpConfig, UpstreamProtocolOptions, explicit_http_config::ProtocolConfig,
                    },
                },
            },
            r#type::v3::Percent,
        },
        google::protobuf::{Any, UInt64Value},
    },
    util::pack_any,
};
use prost::Message;

use super::{
    config::{Config, Protocol},
    identities::service_uri,
    input::Input,
    output::{Output, Resource, ResourceType},
    proto::{Address, count, duration, label, positive, same_stream, socket_address},
    tls,
};
use crate::{Endpoint, QueryEndpoints};
use lictor_catalog::{
    Text,
    config_entry::{LoadBalancer, Resolution, Target},
};
use lictor_io::message;

/// The upstream for which clusters are added.
pub(super) struct Clusters<'a> {
    pub input: &'a Input<'a>,
    /// Identifies the upstream among those of the proxy.
    pub id: &'a str,
    pub config: Config<'a>,
    pub protocol: Protocol,
}

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// How long an endpoint that cannot be reached is avoided at first, unless `passive_health_check` is set.
const EJECTION_TIME: Duration = Duration::from_secs(10);
/// Envoy's limits for the size of a hash ring.
const RING_SIZE_DEFAULT: u64 = 1024;
const RING_SIZE_MAX: u64 = 8 << 20;
/// With this factor in percent, failover starts only when less than a thousandth of the endpoints is usable.
const OVERPROVISIONING_PERCENT: u32 = 100_000;

/// Returns the resource with the endpoints of a target. Those with a host name are left out, because Envoy rejects them.
pub(crate) fn endpoints(name: &Text, endpoints: &[Endpoint]) -> Resource {
    let convert = |it: &Endpoint| {
        let address = Address::Tcp(it.address.parse::<IpAddr>().ok()?, it.port).message();
        let (health_status, load_balancing_weight) =
            (HealthStatus::Healthy.into(), Some(count(it.weight.max(1))));
        Some(message!(LbEndpoint { health_status, load_balancing_weight, ..lb_endpoint(address) }))
    };
    let policy = message!(Policy { overprovisioning_factor: Some(count(OVERPROVISIONING_PERCENT)) });
    let message = message!(ClusterLoadAssignment {
        policy: Some(policy),
        ..assignment(name, endpoints.iter().filter_map(convert).collect())
    });
    Resource::new(ResourceType::Endpoints, name, message.encode_to_vec())
}

/// Adds a cluster for the service of the proxy, or for another port of it. Without an address, it has no endpoint.
pub(super) fn add_local(
    input: &Input,
    name: &str,
    port: Option<u16>,
    protocol: Protocol,
    output: &mut Output,
) {
    let (proxy, mut kind) = (input.proxy, DiscoveryType::Static);
    let (host, path) = (&proxy.local_service_address, &proxy.local_service_socket_path);
    let address = match port.unwrap_or(proxy.local_service_port) {
        _ if port.is_none() && !path.is_empty() => Address::unix(path, "")
            .map(Address::message)
            .inspect_err(|reason| output.warn(format!("the service cannot be reached, because {reason}")))
            .ok(),
        0 => None,
        port => Some(Address::local(host, port).map(Address::message).unwrap_or_else(|_| {
            kind = DiscoveryType::StrictDns;
            socket_address(host.clone(), port)
        })),
    };
    let timeout = Config(&proxy.config.0).get("local_connect_timeout_ms").milliseconds();
    let mut cluster = message!(Cluster {
        name: name.into(),
        cluster_discovery_type: Some(ClusterDiscoveryType::Type(kind.into())),
        connect_timeout: Some(duration(timeout.filter(|time| !time.is_zero()).unwrap_or(CONNECT_TIMEOUT))),
        load_assignment: Some(assignment(name, Vec::from_iter(address.map(lb_endpoint)))),
        typed_extension_protocol_options: protocol_options(protocol),
    });
    if kind == DiscoveryType::StrictDns {
        cluster.dns_lookup_family = DnsLookupFamily::V4Preferred.into();
    }
    // Envoy's default of 1,024 would apply before the limit of the listener.
    if let Some(limit) = Config(&proxy.config.0).get("max_inbound_connections").positive() {
        let thresholds = message!(Thresholds { max_connections: Some(count(limit.max(1024))) });
        cluster.circuit_breakers = Some(message!(CircuitBreakers { thresholds: vec![thresholds] }));
    }
    output.add(Resource::new(ResourceType::Cluster, name, cluster.encode_to_vec()));
}

impl Clusters<'_> {
    /// Adds the clusters of a target and of its failover. Returns the name of the one that gets the traffic.
    pub fn add_resolution(&self, resolution: &Resolution, output: &mut Output) -> String {
        let balancer = resolution.load_balancer.as_deref();
        let mut clusters: Vec<String> =
            resolution.targets().map(|it| self.add_target(it, balancer, output)).collect();
        if clusters.len() == 1 {
            return clusters.remove(0);
        }
        let name = format!("failover~{}", self.target_name(&resolution.target));
        let typed_config = Some(pack_any(message!(ClusterConfig { clusters })));
        let aggregate = message!(CustomClusterType { name: "envoy.clusters.aggregate".into(), typed_config });
        let cluster = message!(Cluster {
            name,
            cluster_discovery_type: Some(ClusterDiscoveryType::ClusterType(aggregate)),
            lb_policy: LbPolicy::ClusterProvided.into(),
            common_lb_config: panic_threshold(),
        });
        self.add(cluster, None, output)
    }

    /// Adds the cluster and the endpoints of the result of a prepared query. Returns the name of the cluster.
    ///
    /// The name contains the identity, so that Envoy never expects it from the endpoints of an earlier result.
    pub fn add_query(&self, query: &str, result: &QueryEndpoints, output: &mut Output) -> String {
        let (trust_domain, datacenter) = (&self.input.roots.trust_domain, &result.datacenter);
        let sni = format!("{}.default.{}.query.{trust_domain}", label(query), label(datacenter));
        // Queries in two datacenters may have the same name and fail over to the same place, but differ otherwise.
        let name = Text::from(format!("{}:{}~{sni}", self.id, label(&result.service)));
        let timeout = self.config.get("connect_timeout_ms").milliseconds().filter(|time| !time.is_zero());
        let uri = service_uri(trust_domain, datacenter, &result.service);
        output.add(endpoints(&name, &result.endpoints));
        self.add(self.cluster(&name, (uri, &sni), timeout, self.protocol), Some(name), output)
    }

    fn add_target(&self, target: &Target, balancer: Option<&LoadBalancer>, output: &mut Output) -> String {
        let (trust_domain, name) = (&self.input.roots.trust_domain, self.target_name(target));
        let uri = service_uri(trust_domain, &target.datacenter, &target.service);
        let protocol =
            if self.protocol == Protocol::Tcp { self.protocol } else { Protocol::parse(&target.protocol) };
        let mut cluster =
            self.cluster(&name, (uri, &target.sni(trust_domain)), positive(target.connect_timeout), protocol);
        if let Some(balancer) = balancer {
            let (policy, config) = balancing(balancer);
            (cluster.lb_policy, cluster.lb_config) = (policy.into(), config);
        }
        output.add_target(&name, target);
        self.add(cluster, Some(name.into()), output)
    }

    /// Returns the server name of a target. Dots in its names are escaped, because `v1.web` is also a valid service.
    fn target_name(&self, Target { service, subset_name, datacenter, .. }: &Target) -> String {
        let subset = if subset_name.is_empty() { String::new() } else { format!("{subset_name}.") };
        let (service, datacenter) = (label(service), label(datacenter));
        format!("{subset}{service}.default.{datacenter}.internal.{}", self.input.roots.trust_domain)
    }

    fn cluster(
        &self,
        name: &str,
        (uri, sni): (String, &str),
        timeout: Option<Duration>,
        protocol: Protocol,
    ) -> Cluster {
        message!(Cluster {
            name: name.into(),
            cluster_discovery_type: Some(ClusterDiscoveryType::Type(DiscoveryType::Eds.into())),
            eds_cluster_config: Some(message!(EdsClusterConfig {
                eds_config: same_stream(),
                service_name: name.into(),
            })),
            connect_timeout: Some(duration(timeout.unwrap_or(CONNECT_TIMEOUT))),
            transport_socket: Some(tls::client(self.input, uri, sni)),
            typed_extension_protocol_options: protocol_options(protocol),
            common_lb_config: panic_threshold(),
            circuit_breakers: limits(self.config.get("limits")),
            outlier_detection: Some(outlier_detection(self.config.get("passive_health_check"))),
        })
    }

    /// Adds a cluster, and returns its name. Upstreams share a cluster only if they have the same settings for it.
    fn add(&self, mut cluster: Cluster, endpoints: Option<Text>, output: &mut Output) -> String {
        let (name, mut variants) = (cluster.name.clone(), 0);
        loop {
            let resource = Resource::new(ResourceType::Cluster, &cluster.name, cluster.encode_to_vec());
            if output.add(Resource { endpoints: endpoints.clone(), ..resource }) {
                return cluster.name;
            }
            variants += 1;
            cluster.name = format!("{}:{variants}~{name}", self.id);
        }
    }
}

fn lb_endpoint(address: base::Address) -> LbEndpoint {
    let endpoint = message!(endpoint::Endpoint { address: Some(address) });
    message!(LbEndpoint { host_identifier: Some(HostIdentifier::Endpoint(endpoint)) })
}

fn assignment(name: &str, lb_endpoints: Vec<LbEndpoint>) -> ClusterLoadAssignment {
    let endpoints = vec![message!(LocalityLbEndpoints { lb_endpoints })];
    message!(ClusterLoadAssignment { cluster_name: name.into(), endpoints })
}

fn protocol_options(protocol: Protocol) -> HashMap<String, Any> {
    let http2 = || {
        let protocol_config = Some(ProtocolConfig::Http2ProtocolOptions(Http2ProtocolOptions::default()));
        let explicit =
            UpstreamProtocolOptions::ExplicitHttpConfig(message!(ExplicitHttpConfig { protocol_config }));
        let options = message!(HttpProtocolOptions { upstream_protocol_options: Some(explicit) });
        ("envoy.extensions.upstreams.http.v3.HttpProtocolOptions".to_string(), pack_any(options))
    };
    protocol.uses_http2().then(http2).into_iter().collect()
}

/// Lets Envoy use ejected endpoints when no others are left. It never gets endpoints with a critical check.
fn panic_threshold() -> Option<CommonLbConfig> {
    Some(message!(CommonLbConfig { healthy_panic_threshold: Some(message!(Percent { value: 1.0 })) }))
}

fn limits(limits: Config) -> Option<CircuitBreakers> {
    let limit = |key| limits.get(key).positive().map(count);
    let thresholds = message!(Thresholds {
        max_connections: limit("max_connections"),
        max_pending_requests: limit("max_pending_requests"),
        max_requests: limit("max_concurrent_requests"),
    });
    limits.is_set().then(|| message!(CircuitBreakers { thresholds: vec![thresholds] }))
}

/// Returns the rules for ejecting endpoints. By default, all that cannot be reached are ejected, so that failover also
/// works while the catalog still lists them.
fn outlier_detection(check: Config) -> OutlierDetection {
    if !check.is_set() {
        return message!(OutlierDetection {
            split_external_local_origin_errors: true,
            enforcing_consecutive_5xx: Some(count(0)),
            enforcing_success_rate: Some(count(0)),
            enforcing_local_origin_success_rate: Some(count(0)),
            max_ejection_percent: Some(count(100)),
            base_ejection_time: Some(duration(EJECTION_TIME)),
        });
    }
    let percent = |key| check.get(key).number().map(|percent| count(percent.min(100)));
    message!(OutlierDetection {
        interval: check.get("interval").duration().map(duration),
        consecutive_5xx: check.get("max_failures").positive().map(count),
        enforcing_consecutive_5xx: percent("enforcing_consecutive_5xx"),
        max_ejection_percent: percent("max_ejection_percent"),
        base_ejection_time: check.get("base_ejection_time").duration().map(duration),
    })
}

fn balancing(balancer: &LoadBalancer) -> (LbPolicy, Option<LbConfig>) {
    match &*balancer.policy {
        "random" => (LbPolicy::Random, None),
        "maglev" => (LbPolicy::Maglev, None),
        "least_request" => {
            let choices = balancer.least_request_config.as_ref().map(|it| count(it.choice_count.max(2)));
            let config = message!(LeastRequestLbConfig { choice_count: choices });
            (LbPolicy::LeastRequest, Some(LbConfig::LeastRequestLbConfig(config)))
        }
        "ring_hash" => {
            let ring = balancer.ring_hash_config.clone().unwrap_or_default();
            let or = |size: u64, default| if size == 0 { default } else { size };
            let max = or(ring.maximum_ring_size, RING_SIZE_MAX).min(RING_SIZE_MAX);
            let config = message!(RingHashLbConfig {
                minimum_ring_size: Some(message!(UInt64Value {
                    value: or(ring.minimum_ring_size, RING_SIZE_DEFAULT).min(max),
                })),
                maximum_ring_size: Some(message!(UInt64Value { value: max })),
            });
            (LbPolicy::RingHash, Some(LbConfig::RingHashLbConfig(config)))
        }
        _ => (LbPolicy::RoundRobin, None),
    }
}
