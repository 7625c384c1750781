//! `lictor hosts`: lists the invited hosts, and changes the services that one of them may register.

use std::time::Duration;

use clap::Args;
use futures_util::future::join_all;
use serde_json::json;

use super::invite::{allowed_services, datacenters, service_names};
use crate::{
    client::Client,
    failure::{Failure, Outcome, ResultExt},
    output::{OutputFormat, print, print_error, print_json, table},
};
use lictor_catalog::check_host_name;
use lictor_client::{Request, routes::Host};

#[derive(Args)]
pub struct Hosts {
    /// show only the host with this name
    node: Option<String>,
    /// show only this datacenter; for -services, the default is that of the agent
    #[arg(long, value_name = "NAME")]
    datacenter: Option<String>,
    /// replace the names of the services that the host may register, such as 'web,api-*'
    #[arg(long, value_name = "NAMES", conflicts_with = "format")]
    services: Option<String>,
    /// add these names to them
    #[arg(long, value_name = "NAMES", conflicts_with_all = ["format", "services"])]
    add_services: Option<String>,
    #[command(flatten)]
    output: OutputFormat,
}

/// Time limit for the response of a datacenter.
const DATACENTER_WAIT: Duration = Duration::from_secs(10);
const HEAD: &str = "Node\tDatacenter\tRole\tVersion\tStatus\tLast contact\tExpires\tServices";

pub async fn hosts(client: Client, flags: Hosts) -> Outcome {
    let names = match flags.datacenter {
        Some(name) => {
            check_host_name("datacenter", &name).map_err(Failure::new)?;
            vec![name.to_lowercase()]
        }
        None => datacenters(&client).await?,
    };
    let adds = flags.add_services.is_some();
    match (flags.node, flags.services.or(flags.add_services)) {
        (node, None) => list(&client, &names, node.as_deref(), &flags.output).await,
        (Some(node), Some(services)) => {
            change(&client, &names.into_iter().next().unwrap_or_default(), &node, &services, adds).await
        }
        (None, Some(_)) => Err(Failure::new("-services: expected the name of a host after the flags")),
    }
}

fn request_for_hosts(datacenter: &str) -> Request {
    Request::get("/v1/acl/hosts").with("dc", datacenter).deadline(DATACENTER_WAIT)
}

/// Returns the hosts of a datacenter, or only the one with the name `node`.
async fn read(client: &Client, datacenter: &str, node: Option<&str>) -> Result<Vec<Host>, String> {
    let request = request_for_hosts(datacenter);
    let found = client.read::<Vec<Host>>(request).await;
    let mut hosts = found.map_err(|error| format!("Error listing the hosts of {datacenter}: {error}"))?;
    hosts.retain(|host| node.is_none_or(|node| host.node.eq_ignore_ascii_case(node)));
    Ok(hosts)
}

/// Prints the hosts of the datacenters that respond, and fails if one does not.
async fn list(client: &Client, datacenters: &[String], node: Option<&str>, output: &OutputFormat) -> Outcome {
    let (mut hosts, mut errors) = (Vec::new(), Vec::new());
    for result in join_all(datacenters.iter().map(|name| read(client, name, node))).await {
        match result {
            Ok(found) => hosts.extend(found),
            Err(error) => errors.push(error),
        }
    }
    if let Some(node) = node.filter(|_| hosts.is_empty() && errors.is_empty()) {
        return Err(Failure::new(format!("found no invited host {node:?} in {}", datacenters.join(", "))));
    }
    if output.is_json() && errors.len() < datacenters.len() {
        print_json(&serde_json::to_vec(&hosts).unwrap_or_default())?;
    } else if !hosts.is_empty() {
        print(table(&Vec::from_iter([HEAD.into()].into_iter().chain(hosts.iter().map(line)))))?;
    } else if errors.is_empty() {
        print_error("No host has joined with an invitation.");
    }
    if errors.is_empty() { Ok(()) } else { Err(Failure::new(errors.join("\n"))) }
}

fn line(host: &Host) -> String {
    let Host { node, datacenter, status, .. } = host;
    let or_dash = |text: &str| if text.is_empty() { "-".to_string() } else { text.to_string() };
    let role = if host.ephemeral { "ephemeral" } else { host.role.as_str() };
    let contact = match &**status {
        "alive" | "leaving" => "now",
        _ => host.last_contact.as_deref().unwrap_or("unknown"),
    };
    let (version, services) = (or_dash(&host.version), or_dash(&host.services.join(",")));
    let expires =
        or_dash(host.expires.as_deref().and_then(|time| time.split('T').next()).unwrap_or_default());
    format!("{node}\t{datacenter}\t{role}\t{version}\t{status}\t{contact}\t{expires}\t{services}")
}

/// Prints all hosts with the time of their keys, the newest last. An intruder's host or key would be among those.
pub(super) async fn print_for_approval(client: &Client, datacenters: &[String]) -> Outcome {
    let found = join_all(datacenters.iter().map(|name| read(client, name, None))).await;
    let found: Vec<_> = found.into_iter().collect::<Result<_, _>>().map_err(Failure::new)?;
    let mut hosts = Vec::from_iter(found.into_iter().flatten());
    hosts.sort_by(|a, b| a.key_since.cmp(&b.key_since));
    let line = |Host { node, datacenter, role, status, key_since, .. }: &Host| {
        let role = role.as_str();
        format!("{node}\t{datacenter}\t{role}\t{status}\t{}", key_since.as_deref().unwrap_or("-"))
    };
    let head = "Node\tDatacenter\tRole\tStatus\tKey since".to_string();
    print(table(&Vec::from_iter([head].into_iter().chain(hosts.iter().map(line)))))
}

async fn change(client: &Client, datacenter: &str, node: &str, services: &str, adds: bool) -> Outcome {
    check_host_name("node", node).map_err(Failure::new)?;
    let names = service_names(services);
    let request = Request::put(format!("/v1/acl/host/{datacenter}/{node}"));
    let body = json!({"Services": names, "Add": adds});
    client.ok(request.body(body.to_string())).await.context("Error changing the host")?;
    if adds {
        return print(format_args!("{node} may now also register {}.", allowed_services(&names)));
    }
    print(format_args!(
        "{node} may now register {}.\nOther instances that it has registered stay until they fail, or until you remove them there.",
        allowed_services(&names)
    ))
}
