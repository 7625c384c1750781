//! `lictor catalog`: lists datacenters, nodes and services.

use std::collections::{BTreeMap, BTreeSet};

use clap::Args;
use serde::Deserialize;

use crate::{
    client::Client,
    failure::{Outcome, ResultExt},
    flags::{Pair, parse_pair},
    output::{OutputFormat, print, print_error, print_json, print_line, table, wide_table},
    service_name,
};
use lictor_client::{ClientError, Request, Response};

#[derive(Args)]
pub struct Nodes {
    /// print full IDs, tagged addresses and metadata
    #[arg(long)]
    detailed: bool,
    /// filter expression for nodes
    #[arg(long)]
    filter: Option<String>,
    /// sort by round-trip time to this node; _agent is the agent's node
    #[arg(long, value_name = "NODE")]
    near: Option<String>,
    /// only nodes with this metadata; repeatable
    #[arg(long, value_name = "KEY=VALUE", value_parser = parse_pair)]
    node_meta: Vec<Pair>,
    /// only nodes with an instance of this service
    #[arg(long)]
    service: Option<String>,
    #[command(flatten)]
    output: OutputFormat,
}

#[derive(Args)]
pub struct Services {
    /// only services of this node (name or ID)
    #[arg(long)]
    node: Option<String>,
    /// only services of nodes with this metadata; repeatable
    #[arg(long, value_name = "KEY=VALUE", value_parser = parse_pair)]
    node_meta: Vec<Pair>,
    /// also print the tags
    #[arg(long)]
    tags: bool,
    #[command(flatten)]
    output: OutputFormat,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Node {
    #[serde(rename = "ID")]
    id: String,
    node: String,
    address: String,
    datacenter: String,
    tagged_addresses: Option<BTreeMap<String, String>>,
    #[serde(alias = "NodeMeta")]
    meta: Option<BTreeMap<String, String>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct NodeServices {
    services: BTreeMap<String, Service>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Service {
    service: String,
    tags: Option<Vec<String>>,
}

type Tags = BTreeSet<String>;

pub async fn datacenters(client: Client, output: OutputFormat) -> Outcome {
    let response = client.ok(Request::get("/v1/catalog/datacenters")).await;
    let response = response.context("Error listing datacenters")?;
    output
        .print(&response, "Error listing datacenters", |names: Vec<String>| names.iter().try_for_each(print))
}

pub async fn nodes(mut client: Client, mut arguments: Nodes) -> Outcome {
    let tags = service_name::resolve(&mut client, &mut arguments.service).await;
    let request = match arguments.service {
        Some(service) if !service.is_empty() => {
            Request::get(format!("/v1/catalog/service/{service}")).with_any("tag", tags)
        }
        _ => Request::get("/v1/catalog/nodes"),
    };
    let is_near = arguments.near.as_ref().is_some_and(|node| !node.is_empty());
    let request = request.with_any("filter", arguments.filter).with_any("near", arguments.near);
    let request = with_node_meta(request, arguments.node_meta);
    let response = client.ok(request).await.context("Error listing nodes")?;
    if arguments.output.is_json() {
        return print_json(&response.body);
    }
    let mut nodes: Vec<Node> = response.read().context("Error listing nodes")?;
    if nodes.is_empty() {
        print_error("No nodes match the given query - try expanding your search.");
        return Ok(());
    }
    if !is_near {
        nodes.sort_by_key(|node| node.node.to_lowercase());
    }
    // A node appears once for each of its instances of the service.
    let mut names = BTreeSet::new();
    nodes.retain(|node| names.insert(node.node.to_lowercase()));
    print(table(&node_lines(&nodes, arguments.detailed)))
}

fn node_lines(nodes: &[Node], detailed: bool) -> Vec<String> {
    let pairs = |map: &Option<BTreeMap<String, String>>| {
        let pairs = map.iter().flatten().map(|(key, value)| format!("{key}={value}"));
        pairs.collect::<Vec<_>>().join(", ")
    };
    let line = |Node { id, node, address, datacenter, tagged_addresses, meta }: &Node| match detailed {
        true => {
            format!("{node}\t{id}\t{address}\t{datacenter}\t{}\t{}", pairs(tagged_addresses), pairs(meta))
        }
        false => format!("{node}\t{id:.8}\t{address}\t{datacenter}"),
    };
    let head =
        if detailed { "Node\tID\tAddress\tDC\tTaggedAddresses\tMeta" } else { "Node\tID\tAddress\tDC" };
    [head.to_string()].into_iter().chain(nodes.iter().map(line)).collect()
}

pub async fn services(client: Client, arguments: Services) -> Outcome {
    let node = arguments.node.filter(|node| !node.is_empty());
    let request = match &node {
        Some(node) => Request::get(format!("/v1/catalog/node/{node}")),
        None => with_node_meta(Request::get("/v1/catalog/services"), arguments.node_meta),
    };
    let response = client.ok(request).await.context("Error listing services")?;
    if arguments.output.is_json() {
        return print_json(&response.body);
    }
    let services = names(&response, node.is_some()).context("Error listing services")?;
    if services.is_empty() {
        print_error("No services match the given query - try expanding your search.");
        return Ok(());
    }
    if !arguments.tags {
        return services.keys().try_for_each(print_line);
    }
    let tags = |tags: &Tags| tags.iter().map(String::as_str).collect::<Vec<_>>().join(",");
    let lines = services.iter().map(|(name, service_tags)| format!("{name}\t{}", tags(service_tags)));
    print(wide_table(&lines.collect::<Vec<_>>()))
}

/// Returns the names of the services with the tags of all their instances. An unknown node has no services.
fn names(response: &Response, of_node: bool) -> Result<BTreeMap<String, Tags>, ClientError> {
    if !of_node {
        return response.read();
    }
    let mut found: BTreeMap<String, Tags> = BTreeMap::new();
    let node: Option<NodeServices> = response.read()?;
    for service in node.into_iter().flat_map(|node| node.services.into_values()) {
        found.entry(service.service).or_default().extend(service.tags.into_iter().flatten());
    }
    Ok(found)
}

fn with_node_meta(request: Request, pairs: Vec<Pair>) -> Request {
    request.with_any("node-meta", pairs.into_iter().map(|(key, value)| format!("{key}:{value}")))
}
