//! The servers of a datacenter, as gossip and Raft describe them.

use serde::{Deserialize, Serialize};

use super::member::Member;

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Server {
    pub node: String,
    pub address: String,
    #[serde(rename = "Alive")]
    pub is_alive: bool,
    /// Whether it has no vote on purpose.
    #[serde(rename = "ReadReplica", default, skip_serializing_if = "std::ops::Not::not")]
    pub is_read_replica: bool,
    /// `None` if the voters could not be read.
    #[serde(rename = "Voter")]
    pub is_voter: Option<bool>,
}

/// Returns the servers among the members, sorted by name. `voters` has their addresses.
pub fn list(members: &[Member], voters: Option<&[String]>) -> Vec<Server> {
    let mut servers = Vec::new();
    for member in members.iter().filter(|member| member.is_server() && member.status() != "left") {
        let address = member.address(member.tag("port"));
        let is_voter = voters.map(|voters| voters.contains(&address));
        servers.push(Server {
            node: member.name.clone(),
            address,
            is_alive: member.status() == "alive",
            // A server with the setting keeps a vote that it has.
            is_read_replica: member.tag("read_replica") == "1" && is_voter != Some(true),
            is_voter,
        });
    }
    servers.sort_by(|one, other| one.node.cmp(&other.node));
    servers
}

/// Returns whether an agent reaches no other server, so that it cannot know whether they have a leader.
pub fn is_cut_off(members: &[Member], leader: Option<&str>) -> bool {
    let count = |status| members.iter().filter(|member| member.status() == status).count();
    // A client agent cannot read the leader without a server. A server sees no living member but itself.
    leader.is_none_or(|leader| leader.is_empty() && count("failed") > 0 && count("alive") <= 1)
}
