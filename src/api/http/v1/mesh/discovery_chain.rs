//! `/v1/discovery-chain`: shows where the traffic of a service goes according to all config entries.

use std::{collections::BTreeMap, net::Ipv4Addr};

use crate::http::{
    request::{Call, Scope},
    response::{HttpError, Json, Outcome, Reply},
    routing::{Requirement::Objects, Route},
};
use lictor_catalog::{
    Table, Text, View,
    acl::{Operation, Resource},
    config_entry::{Chain, ChainOptions, MeshGateway, Next, Resolution, Share, Span, Target, to_json},
    syntax::decode::{Decoder, Ignored, Source, keys},
};
use lictor_cluster::Repeat;

#[rustfmt::skip]
pub const ROUTES: &[Route] = &[
    Route::new("/v1/discovery-chain/", &["GET", "POST"], Objects, Objects, Repeat::Always, |call| Box::pin(chain(call)))
        .may_only_read().cached(),
];

keys! {
    struct Overrides {
        override_protocol: Text,
        override_connect_timeout: Span,
        override_mesh_gateway: MeshGateway,
        _others: Ignored = "..",
    }
}

/// A node of a chain.
enum Node<'a> {
    Router,
    Splitter(&'a [Share]),
    Resolver(&'a Resolution),
}

async fn chain(mut call: Call) -> Outcome {
    let service = call.rest.clone();
    if !service.is_empty() {
        call.require(Resource::Service, Operation::Read, &service)?;
    }
    call.require_mesh()?;
    call.name("Missing chain name")?;
    let overrides: Overrides =
        Decoder { source: Source::Body, is_weak: true }.decode("the body", &call.optional_body()?.0)?;
    overrides.override_connect_timeout.check("OverrideConnectTimeout").map_err(HttpError::bad)?;
    let options = ChainOptions {
        datacenter: call.query.get("compile-dc").map_or_else(|| call.api.datacenter().clone(), Text::from),
        protocol: overrides.override_protocol.to_lowercase().into(),
        connect_timeout: overrides.override_connect_timeout,
        mesh_gateway: overrides.override_mesh_gateway.mode,
    };
    let respond = |view: &View| {
        let catalog = view.unfiltered();
        let no_authority =
            || HttpError::failed("the chain has no trust domain yet, because the authority does not exist");
        let trust_domain = catalog.trust_domain().ok_or_else(no_authority)?;
        let chain =
            catalog.chain(&service, &options).map_err(|error| HttpError::failed(error.to_string()))?;
        let address = catalog.virtual_address(&service);
        Ok::<_, HttpError>(Reply::json(|json| {
            json.object(|json| write_chain(json.key("Chain"), &chain, &options, trust_domain, address));
        }))
    };
    // Any other change of the chain comes after the change of an entry on which it depends now.
    let topics = call.catalog().unfiltered().chain(&service, &options).map(|chain| chain.topics());
    let mut topics = topics.unwrap_or_else(|_| vec![Table::ConfigEntries.topic()]);
    topics.push(Table::CaRoots.topic());
    let scope = Scope::Records { tables: &[Table::ConfigEntries, Table::CaRoots], topics };
    call.read_plain(scope, |view| respond(view).unwrap_or_else(Reply::from)).await
}

fn write_chain(
    json: &mut Json,
    chain: &Chain,
    options: &ChainOptions,
    trust_domain: &str,
    address: Option<Ipv4Addr>,
) {
    let (mut nodes, mut targets) = (BTreeMap::new(), BTreeMap::new());
    for next in chain.routes.iter().map(|(_, next)| next).chain([&chain.next]) {
        if let Next::Split(_, shares) = next {
            nodes.insert(next_key(next), Node::Splitter(shares));
        }
        for (_, resolution) in next.splits() {
            nodes.insert(resolver_key(resolution), Node::Resolver(resolution));
            targets.extend(resolution.targets().map(|target| (target.id(), target)));
        }
    }
    let start =
        if chain.routes.is_empty() { next_key(&chain.next) } else { service_key("router", &chain.service) };
    if !chain.routes.is_empty() {
        nodes.insert(start.clone(), Node::Router);
    }
    json.object(|json| {
        json.key("ServiceName").text(&chain.service);
        write_place(json, &options.datacenter);
        if chain.is_customized {
            let overrides =
                format!("{}|{}|{}", options.protocol, options.connect_timeout, options.mesh_gateway);
            json.key("CustomizationHash").text(&format!("{:08x}", crc32fast::hash(overrides.as_bytes())));
        }
        if chain.is_default() {
            json.key("Default").flag(true);
        }
        json.key("Protocol").text(&chain.protocol);
        json.key("StartNode").text(&start);
        json.key("Nodes")
            .object(|json| nodes.iter().for_each(|(key, node)| write_node(json.key(key), key, node, chain)));
        json.key("Targets").object(|json| {
            targets.iter().for_each(|(id, target)| write_target(json.key(id), target, trust_domain));
        });
        match address {
            Some(address) => json.key("AutoVirtualIPs").list(|json| json.text(&address.to_string())),
            None => json.key("AutoVirtualIPs").null(),
        }
        json.key("ManualVirtualIPs").null();
    });
}

fn write_node(json: &mut Json, key: &str, node: &Node, chain: &Chain) {
    let (kind, name) = key.split_once(':').unwrap_or_default();
    json.object(|json| {
        json.key("Type").text(kind);
        json.key("Name").text(name);
        let load_balancer = match node {
            Node::Router => {
                json.key("Routes").list(|json| {
                    for (route, next) in &chain.routes {
                        json.object(|json| {
                            json.key("Definition").raw(&to_json(route));
                            json.key("NextNode").text(&next_key(next));
                        });
                    }
                });
                None
            }
            Node::Splitter(shares) => {
                json.key("Splits").list(|json| shares.iter().for_each(|share| write_share(json, share)));
                // The route of a splitter has the hash policies of all its targets, so only one can apply.
                let mut balancers = shares.iter().filter_map(|share| share.resolution.load_balancer.as_ref());
                balancers.find(|balancer| balancer.uses_hash())
            }
            Node::Resolver(resolution) => {
                write_resolution(json.key("Resolver"), resolution);
                resolution.load_balancer.as_ref()
            }
        };
        if let Some(balancer) = load_balancer {
            json.key("LoadBalancer").raw(&to_json(balancer));
        }
    });
}

fn write_share(json: &mut Json, share: &Share) {
    json.object(|json| {
        json.key("Definition").raw(&to_json(&share.definition));
        json.key("Weight").raw(&to_json(&share.weight));
        json.key("NextNode").text(&resolver_key(&share.resolution));
    });
}

fn write_resolution(json: &mut Json, resolution: &Resolution) {
    json.object(|json| {
        json.key("ConnectTimeout").text(&resolution.target.connect_timeout.to_string());
        if resolution.request_timeout.0 > 0 {
            json.key("RequestTimeout").text(&resolution.request_timeout.to_string());
        }
        if resolution.is_default {
            json.key("Default").flag(true);
        }
        json.key("Target").text(&resolution.target.id());
        if !resolution.failover.is_empty() {
            json.key("Failover").object(|json| {
                json.key("Targets")
                    .list(|json| resolution.failover.iter().for_each(|it| json.text(&it.id())));
            });
        }
    });
}

fn write_target(json: &mut Json, target: &Target, trust_domain: &str) {
    json.object(|json| {
        json.key("ID").text(&target.id());
        json.key("Service").text(&target.service);
        json.text_unless_empty("ServiceSubset", &target.subset_name);
        write_place(json, &target.datacenter);
        json.key("MeshGateway").object(|json| json.text_unless_empty("Mode", &target.mesh_gateway));
        json.key("Subset").raw(&to_json(&target.subset));
        json.key("TransparentProxy").object(|_| {});
        json.key("ConnectTimeout").text(&target.connect_timeout.to_string());
        if !target.external_sni.is_empty() {
            json.key("External").flag(true);
        }
        json.key("SNI").text(&target.sni(trust_domain));
        json.key("Name").text(&Target { external_sni: Text::default(), ..target.clone() }.sni(trust_domain));
    });
}

fn write_place(json: &mut Json, datacenter: &str) {
    json.key("Namespace").text("default");
    json.key("Partition").text("default");
    json.key("Datacenter").text(datacenter);
}

fn next_key(next: &Next) -> String {
    match next {
        Next::Split(service, _) => service_key("splitter", service),
        Next::Resolve(resolution) => resolver_key(resolution),
    }
}

fn service_key(kind: &str, service: &str) -> String {
    format!("{kind}:{service}.default.default")
}

fn resolver_key(resolution: &Resolution) -> String {
    format!("resolver:{}", resolution.target.id())
}
