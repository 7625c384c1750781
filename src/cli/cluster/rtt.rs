//! `lictor rtt`: estimates the round-trip time between two nodes from their network coordinates.

use clap::Args;
use serde::Deserialize;

use crate::{
    client::Client,
    failure::{Failure, Outcome, ResultExt},
    output::{print, value_text},
};
use lictor_client::{ClientError, Request};

#[derive(Args)]
pub struct Rtt {
    /// use the names of the WAN pool, NODE.DATACENTER
    #[arg(long)]
    wan: bool,
    /// name of a node
    #[arg(value_name = "NODE")]
    first: Option<String>,
    /// name of the other node (default: the node of the agent)
    #[arg(value_name = "OTHER NODE")]
    second: Option<String>,
}

#[derive(Clone, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Coordinate {
    vec: Vec<f64>,
    height: f64,
    adjustment: f64,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct NodeCoordinate {
    node: String,
    coord: Coordinate,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Datacenter {
    datacenter: String,
    coordinates: Vec<NodeCoordinate>,
}

pub async fn rtt(client: Client, Rtt { wan, first, second }: Rtt) -> Outcome {
    let first = first.ok_or_else(|| Failure::usage("One or two node names must be specified"))?;
    let second = match second {
        Some(second) => second,
        None => agent_node_name(&client, wan).await.context("Unable to look up agent info")?,
    };
    let coordinates = read_coordinates(&client, wan).await.context("Error getting coordinates")?;
    let find = |node: &str| {
        let found = coordinates.iter().find(|entry| entry.node.eq_ignore_ascii_case(node));
        let missing = || Failure::new(format!("Could not find a coordinate for node {node:?}"));
        found.map(|entry| &entry.coord).ok_or_else(missing)
    };
    let seconds = distance(find(&first)?, find(&second)?);
    let of = if wan { "WAN" } else { "LAN" };
    print(format_args!(
        "Estimated {first} <-> {second} rtt: {:.3} ms (using {of} coordinates)",
        seconds * 1000.0
    ))
}

async fn agent_node_name(client: &Client, wan: bool) -> Result<String, ClientError> {
    let config = client.agent_info().await?["Config"].take();
    let (node, datacenter) = (value_text(&config["NodeName"]), value_text(&config["Datacenter"]));
    Ok(if wan { format!("{node}.{datacenter}") } else { node })
}

async fn read_coordinates(client: &Client, wan: bool) -> Result<Vec<NodeCoordinate>, ClientError> {
    if !wan {
        return client.read(Request::get("/v1/coordinate/nodes")).await;
    }
    let datacenters: Vec<Datacenter> = client.read(Request::get("/v1/coordinate/datacenters")).await?;
    let named = datacenters.into_iter().flat_map(|Datacenter { datacenter, coordinates }| {
        let named = move |entry: NodeCoordinate| NodeCoordinate {
            node: format!("{}.{datacenter}", entry.node),
            ..entry
        };
        coordinates.into_iter().map(named)
    });
    Ok(named.collect())
}

/// Returns the estimated round-trip time in seconds. The adjustments are ignored if the result would not be
/// positive.
fn distance(a: &Coordinate, b: &Coordinate) -> f64 {
    let squares: f64 = a.vec.iter().zip(&b.vec).map(|(a, b)| (a - b) * (a - b)).sum();
    let raw = squares.sqrt() + a.height + b.height;
    let adjusted = raw + a.adjustment + b.adjustment;
    if adjusted > 0.0 { adjusted } else { raw }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn estimated_time_is_never_negative() {
        let at = |x: f64, adjustment: f64| Coordinate { vec: vec![x, 0.0], height: 0.1, adjustment };
        assert!((distance(&at(0.0, 0.0), &at(0.3, 0.05)) - 0.55).abs() < 1e-9);
        assert!((distance(&at(0.0, -1.0), &at(0.3, 0.0)) - 0.5).abs() < 1e-9);
    }
}
