//! `lictor remove`: ends the token and the certificate of a host, and takes it out of the datacenter.

use clap::Args;
use serde_json::{Value, json};

use super::invite::datacenters;
use crate::{
    client::{Client, Request},
    failure::{Failure, Outcome, ResultExt},
    output::{print, report, value_text},
};
use lictor_admission::decide::remove::{Peer, RaftStep, Removal, RemoveError, Traces};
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
    let agent = client.agent_info().await.unwrap_or_default();
    let own_node = value_text(&agent["Config"]["NodeName"]);
    let removal = Removal::new(&node, datacenter.as_deref(), &own_node, &own).map_err(refusal)?;
    let datacenter = &removal.datacenter;
    let entry = Request::get(format!("/v1/catalog/node/{node}")).with("dc", datacenter);
    let is_in_catalog = client.read::<Value>(entry).await.is_ok_and(|entry| !entry.is_null());

    // Take a server out of Raft, and then end the tokens of the host.
    let peers = peers(&client, datacenter).await;
    let was_peer = peers.iter().any(|peer| removal.is_named(&peer.node));
    if was_peer {
        leave_raft(&client, &removal, &peers).await?;
    }
    let request = Request::delete(format!("/v1/acl/host/{datacenter}/{node}"));
    let was_invited = client.ok(request).await.context("Error removing the host")?.is_true();
    let members: Vec<Value> = client.read(Request::get("/v1/agent/members")).await.unwrap_or_default();
    let is_member = members.iter().any(|member| removal.is_named(&value_text(&member["Name"])));
    let ending =
        removal.ending(Traces { was_invited, is_in_catalog, is_member, was_peer }).map_err(refusal)?;
    report(match was_invited {
        true => format!("The token and the certificate of {node} have ended."),
        false => {
            format!("{node} has no token from an invitation. If it has another token, delete that yourself.")
        }
    });

    // Delete its member, if it has one, and its node.
    let leave = match removal.is_local {
        true => Request::put(format!("/v1/agent/force-leave/{node}")),
        false => Request::put(format!("/v1/agent/force-leave/{node}.{datacenter}")).with("wan", "1"),
    };
    let _status = client.send(leave.with("prune", "1")).await;
    let body = json!({"Datacenter": datacenter, "Node": node}).to_string();
    match client.ok(Request::put("/v1/catalog/deregister").body(body)).await {
        Ok(_) => report(format!("Removed {node} with its services from {datacenter}.")),
        Err(error) if !ending.needs_deregistration => {
            report(format!("{datacenter} may still have the node in its catalog: {error}"))
        }
        Err(error) => return Err(Failure::new(format!("Error removing the node: {error}"))),
    }
    if was_peer {
        report(SERVER);
    }
    if ending.knows_gossip_key { print(GOSSIP) } else { Ok(()) }
}

/// Returns the Raft configuration of a datacenter. It is empty if it cannot be read.
async fn peers(client: &Client, datacenter: &str) -> Vec<Peer> {
    let request = Request::get("/v1/operator/raft/configuration").with("dc", datacenter);
    let configuration = client.read::<Value>(request).await.unwrap_or_default();
    let peer = |server: &Value| Peer {
        id: value_text(&server["ID"]),
        node: value_text(&server["Node"]),
        is_voter: server["Voter"] == true,
        is_leader: server["Leader"] == true,
    };
    configuration["Servers"].as_array().into_iter().flatten().map(peer).collect()
}

async fn leave_raft(client: &Client, removal: &Removal, peers: &[Peer]) -> Outcome {
    let datacenter = &removal.datacenter;
    // No host has this name, so this only checks the right, before anything changes.
    let probe = Request::delete(format!("/v1/acl/host/{datacenter}/-"));
    client.ok(probe).await.context("Error removing the host")?;
    for step in removal.raft_steps(peers).map_err(refusal)? {
        match step {
            RaftStep::TransferLeadership => {
                let request = Request::post("/v1/operator/raft/transfer-leader").with("dc", datacenter);
                client.ok(request).await.context("Error choosing another leader")?;
            }
            RaftStep::RemovePeer { id } => {
                let request = Request::delete("/v1/operator/raft/peer").with("dc", datacenter).with("id", id);
                client.ok(request).await.context("Error removing the server from Raft")?;
            }
        }
    }
    Ok(())
}

fn refusal(error: RemoveError) -> Failure {
    Failure::new(error.to_string())
}
