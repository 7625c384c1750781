//! `lictor services register -external` and `deregister -external`: instances on hosts without an agent, which are
//! written directly to the catalog.

use std::time::Duration;

use clap::Args;
use serde_json::{Value, json};

use crate::{
    client::{Client, Request},
    failure::{Failure, Outcome, ResultExt},
    flags::{duration_text, parse_duration},
    output::{print, print_error},
};
use lictor_cluster::{EXTERNAL_META, NEVER_CHECKED};

/// The flags for the check of an instance.
#[derive(Args, Default, PartialEq)]
pub struct CheckFlags {
    /// check: URL to request
    #[arg(long, value_name = "URL")]
    http: Option<String>,
    /// check: address to connect to
    #[arg(long, value_name = "HOST:PORT")]
    tcp: Option<String>,
    /// check: address to send a datagram to
    #[arg(long, value_name = "HOST:PORT")]
    udp: Option<String>,
    /// check: address of gRPC's health service
    #[arg(long, value_name = "HOST:PORT")]
    grpc: Option<String>,
    /// time between two runs of the check (default: 10s)
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    interval: Option<Duration>,
    /// time limit of each run (default: 5s)
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    timeout: Option<Duration>,
}

const INTERVAL: Duration = Duration::from_secs(10);
const TIMEOUT: Duration = Duration::from_secs(5);

/// Registers a service, which has the format of the agent's API, at its own address.
pub async fn register(
    client: &Client,
    node: Option<String>,
    mut service: Value,
    check: CheckFlags,
) -> Outcome {
    let text = |key: &str| service[key].as_str().unwrap_or_default().to_string();
    let (name, address) = (text("Name"), text("Address"));
    let id = Some(text("ID")).filter(|id| !id.is_empty()).unwrap_or_else(|| name.clone());
    if address.is_empty() {
        return Err(Failure::new("-external requires -address."));
    }
    let node = node.unwrap_or_else(|| node_name(&address));
    let checks = Vec::from_iter(check.definition()?.map(|definition| {
        let (check_id, name) = (format!("service:{id}"), format!("Service '{name}' check"));
        json!({"CheckID": check_id, "Name": name, "ServiceID": id, "Definition": definition})
    }));
    if let Some(keys) = service.as_object_mut() {
        keys.remove("Name");
        keys.insert("Service".into(), name.clone().into());
    }

    // A registration replaces the whole record of its node.
    let context = format!("Error registering service {name:?}");
    let former = read_node(client, &node, &context).await?.map(|found| found["Node"].clone());
    let former = former.unwrap_or_else(|| json!({"Meta": {EXTERNAL_META: "true"}}));
    let body = json!({
        "Node": node, "Address": address, "ID": former["ID"], "NodeMeta": former["Meta"],
        "TaggedAddresses": former["TaggedAddresses"], "Locality": former["Locality"],
        "Service": service, "Checks": checks,
    });
    client.ok(Request::put("/v1/catalog/register").body(body.to_string())).await.context(&context)?;
    print(format_args!("Registered service: {name}"))?;
    warn_if_never_checked(client, &name, &node).await;
    Ok(())
}

/// Removes an instance. Without `id`, it removes the node with all its instances.
pub async fn deregister(
    client: &Client,
    node: Option<String>,
    address: Option<String>,
    id: Option<String>,
) -> Outcome {
    let node = node.or_else(|| address.as_deref().map(node_name));
    let node = node.ok_or_else(|| Failure::new("-external requires -address or -node."))?;
    let context = "Error deregistering";
    let found = read_node(client, &node, context).await?;
    let found = found.ok_or_else(|| Failure::new(format!("{context}: the catalog has no node {node:?}")))?;
    let has_instance = |id: &str| {
        found["Services"]
            .as_object()
            .is_some_and(|all| all.keys().any(|known| known.eq_ignore_ascii_case(id)))
    };
    if let Some(id) = id.as_ref().filter(|id| !has_instance(id)) {
        return Err(Failure::new(format!("{context}: the node {node:?} has no instance {id:?}")));
    }
    let body = json!({"Node": node, "ServiceID": id.as_deref().unwrap_or_default()});
    client.ok(Request::put("/v1/catalog/deregister").body(body.to_string())).await.context(context)?;
    match id {
        Some(id) => print(format_args!("Deregistered service: {id}")),
        None => print(format_args!("Deregistered node: {node}")),
    }
}

impl CheckFlags {
    /// Returns the `Definition` of the check. `None` if the flags name no target.
    pub(super) fn definition(&self) -> Result<Option<Value>, Failure> {
        let targets = [("HTTP", &self.http), ("TCP", &self.tcp), ("UDP", &self.udp), ("GRPC", &self.grpc)];
        let given =
            Vec::from_iter(targets.into_iter().filter_map(|(key, target)| Some((key, target.as_deref()?))));
        let (key, target) = match given[..] {
            [] if *self == CheckFlags::default() => return Ok(None),
            [one] => one,
            _ => return Err(Failure::new("A check requires exactly one of -http, -tcp, -udp and -grpc.")),
        };
        let has_port = |target: &str| {
            let address = target.split('/').next().unwrap_or(target);
            address
                .rsplit_once(':')
                .is_some_and(|(host, port)| !host.is_empty() && port.parse::<u16>().is_ok())
        };
        let (is_valid, expected) = match key {
            "HTTP" => {
                (target.starts_with("http://") || target.starts_with("https://"), "a URL with http or https")
            }
            _ => (has_port(target), "HOST:PORT"),
        };
        if !is_valid {
            return Err(Failure::new(format!(
                "-{}: found {target:?}; expected {expected}",
                key.to_lowercase()
            )));
        }
        let interval = duration_text(self.interval.unwrap_or(INTERVAL));
        let timeout = duration_text(self.timeout.unwrap_or(TIMEOUT));
        Ok(Some(json!({key: target, "Interval": interval, "Timeout": timeout})))
    }
}

/// Returns the name of the node at an address. It is one label, so that DNS can have it.
fn node_name(address: &str) -> String {
    let label = address.trim_end_matches('.').replace(|char: char| !char.is_ascii_alphanumeric(), "-");
    format!("external-{}", label.to_lowercase())
}

/// Returns a node with its instances, if it exists. A node that is not marked as external is an error.
async fn read_node(client: &Client, node: &str, context: &str) -> Result<Option<Value>, Failure> {
    let found: Option<Value> =
        client.read(Request::get(format!("/v1/catalog/node/{node}"))).await.context(context)?;
    if found.as_ref().is_some_and(|found| found["Node"]["Meta"][EXTERNAL_META] != "true") {
        let text = format!(
            "{context}: the node {node:?} lacks the metadata {EXTERNAL_META}=true; choose another -node"
        );
        return Err(Failure::new(text));
    }
    Ok(found)
}

/// Prints why the servers will not run the check, as far as they know it already.
async fn warn_if_never_checked(client: &Client, service: &str, node: &str) {
    let request = Request::get("/v1/agent/explain").with("name", service);
    let Ok(explanation) = client.read::<Value>(request).await else { return };
    let notes = explanation["Notes"].as_array().into_iter().flatten().filter_map(Value::as_str);
    for note in notes.filter(|note| note.starts_with(NEVER_CHECKED) && note.contains(&format!(" {node} "))) {
        print_error(format!("Warning: {note}"));
    }
}
