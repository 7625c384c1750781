//! `lictor maint`: enables, disables and lists maintenance mode. DNS responses leave out nodes and services
//! in maintenance.

use std::collections::BTreeMap;

use clap::Args;
use serde::Deserialize;

use crate::{
    client::{Client, Request},
    failure::{Failure, Outcome, ResultExt},
    output::{print, print_error, value_text},
};
use lictor_io::telemetry::escape_controls;

#[derive(Args)]
pub struct Maint {
    /// enable maintenance mode
    #[arg(long)]
    enable: bool,
    /// disable maintenance mode
    #[arg(long)]
    disable: bool,
    /// with -enable: reason, shown in the notes of the maintenance check
    #[arg(long, value_name = "TEXT")]
    reason: Option<String>,
    /// ID of the service (default: the node)
    #[arg(long, value_name = "ID")]
    service: Option<String>,
}

#[derive(Deserialize)]
struct Check {
    #[serde(rename = "CheckID")]
    id: String,
    #[serde(rename = "Notes")]
    notes: String,
}

pub async fn maint(client: Client, arguments: Maint) -> Outcome {
    let Maint { enable, disable, reason, service } = arguments;
    let (reason, service) = (reason.unwrap_or_default(), service.unwrap_or_default());
    if enable && disable {
        return Err(Failure::new("Only one of -enable or -disable may be provided"));
    }
    if !enable && !reason.is_empty() {
        return Err(Failure::new("Reason may only be provided with -enable"));
    }
    if !service.is_empty() && !enable && !disable {
        return Err(Failure::new("Service requires either -enable or -disable"));
    }
    let agent = client.agent_info().await.context("Error querying Consul agent")?;
    if !enable && !disable {
        return list(&client, &value_text(&agent["Config"]["NodeName"])).await;
    }
    let (path, what, of) = match service.as_str() {
        "" => ("/v1/agent/maintenance".to_string(), "node", String::new()),
        id => (format!("/v1/agent/service/maintenance/{id}"), "service", format!(" for {id:?}")),
    };
    let (doing, done) = if enable { ("enabling", "enabled") } else { ("disabling", "disabled") };
    let mut request = Request::put(path).with("enable", enable.to_string());
    if enable {
        request = request.with("reason", reason);
    }
    let response = client.ok(request).await.context(&format!("Error {doing} {what} maintenance"))?;
    response.warning.iter().for_each(|warning| print_error(format_args!("Warning: {warning}")));
    let what = if service.is_empty() { "Node" } else { "Service" };
    print(format_args!("{what} maintenance is now {done}{of}"))
}

async fn list(client: &Client, node: &str) -> Outcome {
    let checks: BTreeMap<String, Check> =
        client.read(Request::get("/v1/agent/checks")).await.context("Error getting checks")?;
    for check in checks.values() {
        let reason = escape_controls(&check.notes);
        if check.id == "_node_maintenance" {
            print(format_args!("Node:\n  Name:   {node}\n  Reason: {reason}\n"))?;
        } else if let Some(id) = check.id.strip_prefix("_service_maintenance:") {
            print(format_args!("Service:\n  ID:     {}\n  Reason: {reason}\n", escape_controls(id)))?;
        }
    }
    Ok(())
}
