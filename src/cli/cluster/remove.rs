//! `lictor remove`: ends the token and the certificate of a host, and takes it out of the datacenter.

use clap::Args;
use serde_json::{Value, json};

use super::invite::datacenters;
use crate::{
    client::{Client, Request},
    failure::{Failure, Outcome, ResultExt},
    output::{print, report, value_text},
};
use lictor_catalog::check_host_name;

#[derive(Args)]
pub struct Remove {
    /// name of the node
    node: String,
    /// datacenter of the node (default: that of the agent)
    #[arg(long, value_name = "NAME")]
    datacenter: Option<String>,
}

const GOSSIP: &str = "It still knows the gossip key, so it can read gossip and appear as a member. To change the key, stop its agent, and run this with a management token:
  export CONSUL_HTTP_TOKEN_FILE=/etc/lictor.d/keys/admin.token
  key=$(lictor keygen); lictor keyring -install $key; lictor keyring -use $key
  lictor keyring -list; lictor keyring -remove OLD_KEY";
const SERVER: &str =
    "Its data directory has all tokens, and in the primary datacenter the keys of the authorities. Erase it.";

pub async fn remove(client: Client, Remove { node, datacenter }: Remove) -> Outcome {
    let client = client.for_administrator();
    check_host_name("node", &node).map_err(Failure::new)?;
    let own = datacenters(&client).await?.into_iter().next().unwrap_or_default();
    let datacenter = datacenter.map_or(own.clone(), |name| name.to_lowercase());
    let agent = client.agent_info().await.unwrap_or_default();
    if datacenter == own && value_text(&agent["Config"]["NodeName"]).eq_ignore_ascii_case(&node) {
        return Err(Failure::new("a host cannot remove itself; run this on another one, with -token-file"));
    }
    let there = |request: Request| request.with("dc", &datacenter);
    let entry = client.read::<Value>(there(Request::get(format!("/v1/catalog/node/{node}")))).await;
    let is_in_catalog = entry.is_ok_and(|entry| !entry.is_null());
    let raft = client
        .read::<Value>(there(Request::get("/v1/operator/raft/configuration")))
        .await
        .unwrap_or_default();
    let servers = raft["Servers"].as_array().cloned().unwrap_or_default();
    let server = servers.iter().find(|it| value_text(&it["Node"]).eq_ignore_ascii_case(&node));
    if let Some(server) = server {
        // No host has this name, so this only checks the right, before anything changes.
        client
            .ok(Request::delete(format!("/v1/acl/host/{datacenter}/-")))
            .await
            .context("Error removing the host")?;
        if !servers.iter().any(|other| other != server && other["Voter"] == true) {
            return Err(Failure::new(format!(
                "{node} is the only voting server of {datacenter}; add another one first"
            )));
        }
        if server["Leader"] == true {
            let transfer = there(Request::post("/v1/operator/raft/transfer-leader"));
            client.ok(transfer).await.context("Error choosing another leader")?;
        }
        // Without its certificate, it could not help to commit this change.
        let peer = there(Request::delete("/v1/operator/raft/peer")).with("id", value_text(&server["ID"]));
        client.ok(peer).await.context("Error removing the server from Raft")?;
    }
    let request = Request::delete(format!("/v1/acl/host/{datacenter}/{node}"));
    let was_invited = client.ok(request).await.context("Error removing the host")?.is_true();
    let members: Vec<Value> = client.read(Request::get("/v1/agent/members")).await.unwrap_or_default();
    let is_member =
        datacenter == own && members.iter().any(|it| value_text(&it["Name"]).eq_ignore_ascii_case(&node));
    if !was_invited && !is_in_catalog && !is_member && server.is_none() {
        return Err(Failure::new(format!("{datacenter} has no node {node}; `lictor members` lists them")));
    }
    report(match was_invited {
        true => format!("The token and the certificate of {node} have ended."),
        false => {
            format!("{node} has no token from an invitation. If it has another token, delete that yourself.")
        }
    });
    // It may be no member.
    let leave = match datacenter == own {
        true => Request::put(format!("/v1/agent/force-leave/{node}")),
        false => Request::put(format!("/v1/agent/force-leave/{node}.{datacenter}")).with("wan", "1"),
    };
    let _status = client.send(leave.with("prune", "1")).await;
    let body = json!({"Datacenter": datacenter, "Node": node}).to_string();
    match client.ok(Request::put("/v1/catalog/deregister").body(body)).await {
        Ok(_) => report(format!("Removed {node} with its services from {datacenter}.")),
        Err(error) if was_invited && datacenter != own => {
            report(format!("{datacenter} may still have the node in its catalog: {error}"))
        }
        Err(error) => return Err(Failure::new(format!("Error removing the node: {error}"))),
    }
    server.inspect(|_| report(SERVER));
    if was_invited || is_member || server.is_some() || datacenter != own { print(GOSSIP) } else { Ok(()) }
}
