//! `lictor operator raft`: lists and removes Raft peers, and transfers the leadership.

use clap::Args;
use serde::Deserialize;

use crate::{
    client::Client,
    failure::{Failure, Outcome, ResultExt},
    flags::is_set,
    output::{OutputFormat, print, table},
};
use lictor_client::Request;

#[derive(Args)]
pub struct RemovePeer {
    /// address of the server
    #[arg(long, value_name = "HOST:PORT")]
    address: Option<String>,
    /// ID of the server
    #[arg(long)]
    id: Option<String>,
    /// remove a running server even if its datacenter then has no quorum
    #[arg(long)]
    force: bool,
}

#[derive(Args)]
pub struct TransferLeader {
    /// ID of the new leader (default: any server)
    #[arg(long)]
    id: Option<String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Configuration {
    servers: Vec<Server>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Server {
    #[serde(rename = "ID")]
    id: String,
    node: String,
    address: String,
    leader: bool,
    protocol_version: String,
    voter: bool,
    last_index: u64,
}

pub async fn list_peers(client: Client, output: OutputFormat) -> Outcome {
    let response = client.ok(Request::get("/v1/operator/raft/configuration")).await;
    let response = response.context("Error getting peers: Failed to retrieve raft configuration")?;
    output.print(&response, "Error getting peers", |Configuration { servers }| print(table(&lines(&servers))))
}

fn lines(servers: &[Server]) -> Vec<String> {
    let head = "Node\tID\tAddress\tState\tVoter\tRaftProtocol\tCommit Index\tTrails Leader By";
    let leader_index = servers.iter().find(|server| server.leader).map_or(0, |leader| leader.last_index);
    let lines = servers.iter().map(|server| {
        let Server { id, node, address, leader, protocol_version, voter, last_index } = server;
        let state = if *leader { "leader" } else { "follower" };
        let behind = match leader_index.saturating_sub(*last_index) {
            _ if *leader => "-".into(),
            1 => "1 commit".into(),
            commits => format!("{commits} commits"),
        };
        format!("{node}\t{id}\t{address}\t{state}\t{voter}\t{protocol_version}\t{last_index}\t{behind}")
    });
    [head.to_string()].into_iter().chain(lines).collect()
}

pub async fn remove_peer(client: Client, RemovePeer { address, id, force }: RemovePeer) -> Outcome {
    let (name, value) = match (address.filter(is_set), id.filter(is_set)) {
        (Some(address), None) => ("address", address),
        (None, Some(id)) => ("id", id),
        (None, None) => {
            let text = "Error removing peer: an address or id is required for the peer to remove";
            return Err(Failure::new(text));
        }
        _ => return Err(Failure::new("Error removing peer: cannot give both an address and id")),
    };
    let request = Request::delete("/v1/operator/raft/peer").with(name, &value).forced(force);
    client.ok(request).await.context("Error removing peer")?;
    print(format_args!("Removed peer with {name} {value:?}"))
}

pub async fn transfer_leader(client: Client, arguments: TransferLeader) -> Outcome {
    let request =
        Request::post("/v1/operator/raft/transfer-leader").with_any("id", arguments.id.filter(is_set));
    let response = client.ok(request).await.map_err(|error| format!("Failed to transfer leadership {error}"));
    response.context("Error transfering leadership")?;
    print("Success")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn number_of_missing_entries_is_printed() {
        let server = |node: &str, leader, last_index| Server {
            id: "id".into(),
            node: node.into(),
            address: "10.0.0.1:8300".into(),
            leader,
            protocol_version: "3".into(),
            voter: true,
            last_index,
        };
        let servers = [server("s2", false, 13), server("s1", true, 14), server("s3", false, 4)];
        let expected = [
            "Node  ID  Address        State     Voter  RaftProtocol  Commit Index  Trails Leader By",
            "s2    id  10.0.0.1:8300  follower  true   3             13            1 commit",
            "s1    id  10.0.0.1:8300  leader    true   3             14            -",
            "s3    id  10.0.0.1:8300  follower  true   3             4             10 commits",
        ];
        assert_eq!(table(&lines(&servers)), expected.join("\n"));
    }
}
