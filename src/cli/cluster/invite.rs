//! `lictor invite`: creates, lists and revokes the invitations with which hosts join.

use std::collections::BTreeSet;

use clap::Args;
use serde::Deserialize;
use serde_json::{Value, json};

use crate::{
    client::{Client, Request, if_found},
    failure::{Failure, Outcome, ResultExt},
    output::{OutputFormat, count, print, table, value_text},
};

#[derive(Args)]
pub struct Invite {
    /// invite servers instead of client agents
    #[arg(long)]
    server: bool,
    /// invite into this datacenter; for a new one, invite its first server
    #[arg(long, value_name = "NAME")]
    datacenter: Option<String>,
    /// number of hosts that can join
    #[arg(long, value_name = "NUMBER", default_value_t = 1)]
    uses: u32,
    /// time until the invitation expires
    #[arg(long, value_name = "DURATION", default_value = "1h")]
    ttl: String,
    /// names of the services that the hosts may register, such as 'web,api-*'; the mesh needs names without *
    #[arg(long, value_name = "NAMES", default_value = "*")]
    services: String,
    /// let the servers remove each host when it leaves, or after an hour as failed; for containers and autoscaling
    #[arg(long)]
    ephemeral: bool,
    /// DNS name of the servers, so that the invitation outlasts their addresses; needs 0.3.0 on the servers and the new hosts
    #[arg(long, value_name = "NAME")]
    dns_name: Option<String>,
    /// list the invitations that can be used
    #[arg(long, conflicts_with = "revoke")]
    list: bool,
    /// end the invitation with this ID; hosts that have used it stay
    #[arg(long, value_name = "ID")]
    revoke: Option<String>,
    #[command(flatten)]
    output: OutputFormat,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Invitation {
    #[serde(rename = "ID")]
    id: String,
    role: String,
    datacenter: String,
    uses: usize,
    expiration_time: String,
    services: Vec<String>,
    #[serde(default)]
    ephemeral: bool,
    #[serde(default)]
    invitation: String,
}

/// Returns the names of all datacenters, with that of the agent first.
pub async fn datacenters(client: &Client) -> Result<Vec<String>, Failure> {
    client.read(Request::get("/v1/catalog/datacenters")).await.context("Error reading the datacenters")
}

pub async fn invite(client: Client, flags: Invite) -> Outcome {
    if flags.list {
        return list(&client, &flags.output).await;
    }
    if let Some(id) = flags.revoke {
        let id: uuid::Uuid =
            id.parse().map_err(|_| Failure::new("-revoke: expected an ID from `lictor invite -list`"))?;
        client
            .ok(Request::delete(format!("/v1/acl/invitation/{id}")))
            .await
            .context("Error revoking the invitation")?;
        return print(format_args!("Revoked the invitation {id}. Hosts that have used it stay."));
    }
    let known = datacenters(&client).await?;
    let datacenter =
        flags.datacenter.map(|name| name.to_lowercase()).or(known.first().cloned()).unwrap_or_default();
    let role = match (known.contains(&datacenter), flags.server) {
        (false, _) => "datacenter",
        (true, true) => "server",
        (true, false) => "client",
    };
    let services = service_names(&flags.services);
    let mut body = json!({"Role": role, "Datacenter": datacenter, "Uses": flags.uses, "TTL": flags.ttl, "Services": services});
    let what = "Error creating the invitation";
    if flags.ephemeral {
        // A leader of 0.1.0 would never remove these hosts. It returns 404 for this route.
        let probe = Request::get("/v1/acl/hosts").with("dc", &datacenter);
        if matches!(if_found(client.ok(probe).await), Ok(None)) {
            return Err(Failure::new("-ephemeral needs lictor 0.2.0 on this agent and on the servers"));
        }
        body["Ephemeral"] = true.into();
    }
    let mut request = Request::put("/v1/acl/invitation").body(body.to_string());
    if let Some(name) = &flags.dns_name {
        request = request.with("dns-name", name);
    }
    let response = client.ok(request).await.context(what)?;
    response.print(&flags.output, what, |created: Invitation| print(describe(&created)))
}

/// Splits the value of `-services` into names in lower case, without duplicates.
pub fn service_names(flag: &str) -> Vec<String> {
    let mut seen = BTreeSet::new();
    let names = flag.split(',').map(|name| name.trim().to_lowercase());
    names.filter(|name| !name.is_empty() && seen.insert(name.clone())).collect()
}

/// Describes what a host with these services may register.
pub fn allowed_services(names: &[String]) -> String {
    match names {
        [] => "no services".into(),
        [all] if all == "*" => "services with any name except consul (-services narrows that)".into(),
        names => format!("the services {}", names.join(", ")),
    }
}

fn describe(created: &Invitation) -> String {
    let Invitation { id, role, datacenter, uses, expiration_time, services, ephemeral, invitation } = created;
    let hosts = match &**role {
        "datacenter" => format!("the first server of the new datacenter {datacenter}"),
        "server" => format!("{} of {datacenter}", count(*uses, "server")),
        _ if *ephemeral => format!("{} of {datacenter}", count(*uses, "ephemeral client agent")),
        _ => format!("{} of {datacenter}", count(*uses, "client agent")),
    };
    let services = allowed_services(services);
    format!(
        "This invites {hosts}, until {expiration_time}.\nEach host may register {services}.\nRun this there, and keep it secret:\n\n  sudo lictor init {invitation}\n\nOther users of a host can read arguments. To avoid that, run `sudo lictor init -`, and paste the line.\n`lictor invite -revoke {id}` ends it."
    )
}

async fn list(client: &Client, output: &OutputFormat) -> Outcome {
    let what = "Error listing the invitations";
    let replication: Value = client.read(Request::get("/v1/acl/replication")).await.context(what)?;
    let request =
        Request::get("/v1/acl/invitations").with("dc", value_text(&replication["SourceDatacenter"]));
    client.ok(request).await.context(what)?.print(output, what, |all: Vec<Invitation>| {
        let line = |it: &Invitation| {
            let Invitation { id, role, datacenter, uses, expiration_time, services, .. } = it;
            let role = if it.ephemeral { "ephemeral" } else { role };
            format!("{id}\t{role}\t{datacenter}\t{uses}\t{expiration_time}\t{}", services.join(","))
        };
        let head = "ID\tRole\tDatacenter\tUses left\tExpires\tServices".to_string();
        print(table(&[head].into_iter().chain(all.iter().map(line)).collect::<Vec<_>>()))
    })
}
