//! `lictor hosts`: lists the invited hosts, and changes the services that one of them may register.

use std::time::Duration;

use clap::Args;
use futures_util::future::join_all;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::time::{sleep, timeout};

use super::invite::{allowed_services, datacenters, service_names};
use crate::{
    client::{Client, Request, if_found},
    failure::{Failure, Outcome, ResultExt},
    output::{OutputFormat, print, print_error, print_json, report, table, value_text},
};
use lictor_catalog::{HostIdentity, check_host_name, host_services};

#[derive(Args)]
pub struct Hosts {
    /// show only the host with this name
    node: Option<String>,
    /// show only this datacenter; for -services, the default is that of the agent
    #[arg(long, value_name = "NAME")]
    datacenter: Option<String>,
    /// replace the names of the services that the host may register, such as 'web,api-*'
    #[arg(long, value_name = "NAMES")]
    services: Option<String>,
    #[command(flatten)]
    output: OutputFormat,
}

#[derive(Deserialize, Serialize)]
#[serde(rename_all = "PascalCase")]
struct Host {
    node: String,
    datacenter: String,
    role: String,
    ephemeral: bool,
    services: Vec<String>,
    version: String,
    status: String,
    last_contact: Option<String>,
}

/// Time limit for the response of a datacenter, and for its copy of a change.
const DATACENTER_WAIT: Duration = Duration::from_secs(10);
const COPY_PAUSE: Duration = Duration::from_millis(100);

pub async fn hosts(client: Client, flags: Hosts) -> Outcome {
    let client = client.for_administrator();
    let names = match flags.datacenter {
        Some(name) => vec![name.to_lowercase()],
        None => datacenters(&client).await?,
    };
    match (flags.node, flags.services) {
        (node, None) => list(&client, &names, node.as_deref(), &flags.output).await,
        (Some(node), Some(services)) => {
            change(&client, &names.into_iter().next().unwrap_or_default(), &node, &services).await
        }
        (None, Some(_)) => Err(Failure::new("-services: expected the name of a host after the flags")),
    }
}

/// Returns the hosts of a datacenter, or only the one with the name `node`.
async fn read(client: &Client, datacenter: &str, node: Option<&str>) -> Result<Vec<Host>, String> {
    let request = Request::get("/v1/acl/hosts").with("dc", datacenter).deadline(DATACENTER_WAIT);
    let failed =
        |reason: &dyn std::fmt::Display| format!("Error listing the hosts of {datacenter}: {reason}");
    let found = if_found(client.read::<Vec<Host>>(request).await).map_err(|error| failed(&error))?;
    let mut hosts = found.ok_or_else(|| failed(&"its leader and this agent need lictor 0.2.0"))?;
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
        return Err(unknown_host(node, &datacenters.join(", ")));
    }
    if output.is_json() && errors.len() < datacenters.len() {
        print_json(&serde_json::to_vec(&hosts).unwrap_or_default())?;
    } else if !hosts.is_empty() {
        let head = "Node\tDatacenter\tRole\tVersion\tStatus\tLast contact\tServices".to_string();
        print(table(&Vec::from_iter([head].into_iter().chain(hosts.iter().map(line)))))?;
    } else if errors.is_empty() {
        print_error("No host has joined with an invitation.");
    }
    if errors.is_empty() { Ok(()) } else { Err(Failure::new(errors.join("\n"))) }
}

fn line(host: &Host) -> String {
    let Host { node, datacenter, status, .. } = host;
    let or_dash = |text: &str| if text.is_empty() { "-".to_string() } else { text.to_string() };
    let role = if host.ephemeral { "ephemeral" } else { &host.role };
    let contact = match &**status {
        "alive" | "leaving" => "now",
        _ => host.last_contact.as_deref().unwrap_or("unknown"),
    };
    let (version, services) = (or_dash(&host.version), or_dash(&host.services.join(",")));
    format!("{node}\t{datacenter}\t{role}\t{version}\t{status}\t{contact}\t{services}")
}

fn unknown_host(node: &str, datacenters: &str) -> Failure {
    Failure::new(format!("found no invited host {node:?} in {datacenters}; `lictor hosts` lists them"))
}

async fn change(client: &Client, datacenter: &str, node: &str, services: &str) -> Outcome {
    check_host_name("node", node).map_err(Failure::new)?;
    let names = Vec::from_iter(service_names(services).into_iter().map(str::to_lowercase));
    let host = read(client, datacenter, Some(node)).await.map_err(Failure::new)?.pop();
    let host = host.ok_or_else(|| unknown_host(node, datacenter))?;
    let lost = lost_instances(client, &host, &names).await?;

    let request = Request::put(format!("/v1/acl/host/{datacenter}/{node}"));
    client
        .ok(request.body(json!({"Services": names}).to_string()))
        .await
        .context("Error changing the host")?;
    report(format!("{node} may now register {}.", allowed_services(&names)));
    if lost.is_empty() {
        return Ok(());
    }

    // The agent can no longer write the health of these instances. It would register them again until its datacenter has
    // copied the change.
    let advice = format!("Remove these instances from the configuration of {node}: {}", lost.join(", "));
    let copied = async {
        while !read(client, datacenter, Some(node))
            .await
            .is_ok_and(|all| all.iter().all(|it| it.services == names))
        {
            sleep(COPY_PAUSE).await;
        }
    };
    let is_late = |_| {
        Failure::new(format!(
            "{datacenter} has not copied the change yet, so it keeps their last health. {advice}"
        ))
    };
    timeout(DATACENTER_WAIT, copied).await.map_err(is_late)?;
    for id in &lost {
        let body = json!({"Datacenter": datacenter, "Node": host.node, "ServiceID": id}).to_string();
        let failed = |error| Failure::new(format!("Error deregistering {id}: {error}\n{advice}"));
        client.ok(Request::put("/v1/catalog/deregister").body(body)).await.map_err(failed)?;
    }
    print(format_args!("Deregistered what it may no longer register. {advice}"))
}

/// Returns the IDs of the instances that a host may register now, but not with the services `names`.
async fn lost_instances(client: &Client, host: &Host, names: &[String]) -> Result<Vec<String>, Failure> {
    let with = |names: &[String]| {
        host_services(names)
            .map(|services| HostIdentity { services, ..HostIdentity::default() })
            .map_err(Failure::new)
    };
    let (before, after) = (with(&host.services)?, with(names)?);
    let request = Request::get(format!("/v1/catalog/node/{}", host.node)).with("dc", &host.datacenter);
    let entry: Value = client.read(request).await.context("Error reading the instances of the host")?;
    let instances = entry["Services"].as_object().into_iter().flat_map(|all| all.values());
    let lost = instances.filter(|instance| is_allowed(&before, instance) && !is_allowed(&after, instance));
    Ok(lost.map(|instance| value_text(&instance["ID"])).collect())
}

fn is_allowed(host: &HostIdentity, instance: &Value) -> bool {
    let name = instance["Service"].as_str().unwrap_or_default();
    let mesh_name = match instance["Connect"]["Native"] == true {
        true => Some(name),
        false => instance["Proxy"]["DestinationServiceName"].as_str(),
    };
    host.may_register(name) && mesh_name.is_none_or(|name| host.lists(name))
}
