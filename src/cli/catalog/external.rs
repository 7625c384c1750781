//! `-external` of `lictor services` and `lictor maint`: instances on hosts without an agent, which are
//! written directly to the catalog.

use std::time::Duration;

use clap::Args;
use serde_json::{Value, json};

use crate::{
    client::Client,
    failure::{Failure, Outcome, ResultExt},
    flags::{duration_text, parse_duration},
    output::{print, print_error, value_line},
};
use lictor_catalog::{NODE_MAINTENANCE, SERVICE_MAINTENANCE};
use lictor_client::Request;
use lictor_cluster::{EXTERNAL_META, is_external_note};
use lictor_io::pace::{QUICK, wait_until};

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
    /// with -tcp or -grpc: use TLS
    #[arg(long)]
    check_tls: bool,
    /// name that the certificate of the target must have (default: its host)
    #[arg(long, value_name = "NAME")]
    check_server_name: Option<String>,
    /// accept any certificate of the target
    #[arg(long)]
    check_skip_verify: bool,
}

/// The flags that select a host without an agent.
#[derive(Args)]
pub struct HostFlags {
    /// change a host without an agent
    #[arg(long)]
    external: bool,
    /// with -external: address of the host
    #[arg(long)]
    address: Option<String>,
    /// with -external: name of its node, instead of -address
    #[arg(long)]
    node: Option<String>,
    /// with -external: its datacenter (default: that of the agent)
    #[arg(long, value_name = "NAME", requires = "external")]
    datacenter: Option<String>,
}

const INTERVAL: Duration = Duration::from_secs(10);
const TIMEOUT: Duration = Duration::from_secs(5);
/// Time for which a registration waits for its first result, besides the timeouts of two servers.
const RESULT_WAIT: Duration = Duration::from_secs(5);

/// The catalog keeps no token of a registration, so these commands may use that of the administrator.
pub fn client_for(mut client: Client, datacenter: Option<String>) -> Client {
    client.prefer_datacenter(datacenter);
    client.for_administrator()
}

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
        "Service": service, "Checks": checks, "Datacenter": client.datacenter(),
    });
    let response =
        client.ok(Request::put("/v1/catalog/register").body(body.to_string())).await.context(&context)?;
    print(format_args!("Registered service: {name}"))?;
    if checks.is_empty() || response.warning.unwrap_or_default().split("; ").any(is_external_note) {
        return Ok(());
    }
    let wait = check.timeout.unwrap_or(TIMEOUT).saturating_mul(2).saturating_add(RESULT_WAIT);
    // A check has a result once the leader has run or refused it.
    let has_result = |check: &Value| {
        check["CheckID"] == checks[0]["CheckID"] && (check["Output"] != "" || check["Interval"] != "")
    };
    let first_result = async || {
        let request = Request::get(format!("/v1/health/node/{node}")).deadline(wait);
        client.read::<Vec<Value>>(request).await.unwrap_or_default().into_iter().find(has_result).ok_or(())
    };
    match wait_until(wait, QUICK, first_result).await {
        Ok(check) => print(format_args!(
            "Its check is {}: {}",
            value_line(&check["Status"]),
            value_line(&check["Output"])
        ))?,
        Err(()) => {
            print_error(format_args!("Warning: its check has no result yet; see `lictor explain {name}`"))
        }
    }
    Ok(())
}

/// Removes an instance. Without `id`, it removes the node with all its instances.
pub async fn deregister(client: Client, host: HostFlags, id: Option<String>) -> Outcome {
    let context = "Error deregistering";
    let (client, node) = host.find(client, id.as_deref(), context).await?;
    let body = json!({"Datacenter": client.datacenter(), "Node": node, "ServiceID": id.as_deref().unwrap_or_default()});
    client.ok(Request::put("/v1/catalog/deregister").body(body.to_string())).await.context(context)?;
    match id {
        Some(id) => print(format_args!("Deregistered service: {id}")),
        None => print(format_args!("Deregistered node: {node}")),
    }
}

/// Enables the maintenance mode of an instance or of its node, or without a reason disables it.
pub async fn maintain(
    client: Client,
    host: HostFlags,
    id: Option<String>,
    reason: Option<String>,
) -> Outcome {
    let context = "Error changing the maintenance mode";
    let (client, node) = host.find(client, id.as_deref(), context).await?;
    let (kind, check_id) = match &id {
        Some(id) => ("Service", format!("{SERVICE_MAINTENANCE}{id}")),
        None => ("Node", NODE_MAINTENANCE.into()),
    };
    let check = json!({
        "CheckID": check_id, "Name": format!("{kind} Maintenance Mode"), "Type": "maintenance", "Status": "critical",
        "ServiceID": id, "Notes": reason,
    });
    let (path, mut body, done) = match reason {
        Some(_) => {
            ("/v1/catalog/register", json!({"Node": node, "SkipNodeUpdate": true, "Check": check}), "enabled")
        }
        None => ("/v1/catalog/deregister", json!({"Node": node, "CheckID": check_id}), "disabled"),
    };
    body["Datacenter"] = client.datacenter().into();
    client.ok(Request::put(path).body(body.to_string())).await.context(context)?;
    print(format_args!("{kind} maintenance is now {done} for {:?}", id.unwrap_or(node)))
}

impl HostFlags {
    pub fn is_external(&self) -> Result<bool, Failure> {
        if !self.external && (self.node.is_some() || self.address.is_some()) {
            return Err(Failure::new("-address and -node require -external."));
        }
        Ok(self.external)
    }

    /// Returns the client for the host's datacenter, and the name of its node. That must exist, with the instance `id`.
    async fn find(
        self,
        client: Client,
        id: Option<&str>,
        context: &str,
    ) -> Result<(Client, String), Failure> {
        let client = client_for(client, self.datacenter);
        let node = self.node.or_else(|| self.address.as_deref().map(node_name));
        let node = node.ok_or_else(|| Failure::new("-external requires -address or -node."))?;
        let found = read_node(&client, &node, context).await?;
        let found =
            found.ok_or_else(|| Failure::new(format!("{context}: the catalog has no node {node:?}")))?;
        let mut known = found["Services"].as_object().into_iter().flat_map(|all| all.keys());
        if let Some(id) = id.filter(|id| !known.any(|known| known.eq_ignore_ascii_case(id))) {
            return Err(Failure::new(format!("{context}: the node {node:?} has no instance {id:?}")));
        }
        Ok((client, node))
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
        let mut definition = json!({key: target, "Interval": interval, "Timeout": timeout});
        match key {
            "TCP" | "GRPC" if self.check_tls => definition[format!("{key}UseTLS")] = true.into(),
            _ if target.starts_with("https://") => {}
            _ if self.check_tls || self.check_skip_verify || self.check_server_name.is_some() => {
                return Err(Failure::new(
                    "The flags for TLS require a URL with https, or -check-tls with -tcp or -grpc.",
                ));
            }
            _ => return Ok(Some(definition)),
        }
        definition["TLSServerName"] = self.check_server_name.as_deref().unwrap_or_default().into();
        definition["TLSSkipVerify"] = self.check_skip_verify.into();
        Ok(Some(definition))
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
