//! Decides what the removal of a host or of a datacenter does.
//!
//! `lictor remove` first takes a server out of Raft. The primary datacenter then ends the tokens and the certificate of
//! the host. Finally, its member and its node are deleted.

use std::collections::BTreeSet;

use serde::Deserialize;
use uuid::Uuid;

use super::rights::{NeedsManagement, check_management};
use lictor_catalog::{Catalog, HostIdentity, HostWrite, Text, Token};

/// The removal of one host, as `lictor remove` runs it.
#[derive(Debug, PartialEq)]
pub struct Removal {
    pub node: String,
    pub datacenter: String,
    /// Whether the host is in the datacenter of the agent that the command uses.
    pub is_local: bool,
}

/// A server in the Raft configuration of the host's datacenter.
#[derive(Debug, PartialEq, Deserialize)]
pub struct Peer {
    #[serde(rename = "ID")]
    pub id: String,
    #[serde(rename = "Node")]
    pub node: String,
    #[serde(rename = "Voter")]
    pub is_voter: bool,
    #[serde(rename = "Leader")]
    pub is_leader: bool,
}

/// A change of Raft. It comes before the certificate of the server ends, because the server may have to help to commit it.
#[derive(Debug, PartialEq)]
pub enum RaftStep<'a> {
    TransferLeadership,
    RemovePeer { id: &'a str },
}

/// The places in which a host was found.
#[derive(Clone, Copy, Debug, Default)]
pub struct Traces {
    /// Whether it had a token from an invitation.
    pub was_invited: bool,
    pub is_in_catalog: bool,
    /// Whether the gossip pool of the agent that the command uses has a member with its name.
    pub is_member: bool,
    pub was_peer: bool,
}

/// How a removal ends, after the tokens of the host have ended.
#[derive(Debug, PartialEq)]
pub struct Ending {
    /// Whether the removal fails if the node cannot be deleted. The last server of another datacenter is cut off by then.
    pub needs_deregistration: bool,
    /// Whether the host may have the gossip key, which the operator should then change.
    pub knows_gossip_key: bool,
}

/// Why a host is not removed.
#[derive(Debug, PartialEq, thiserror::Error)]
pub enum RemoveError {
    #[error("a host cannot remove itself; use `lictor reset`, or run this on another one with -token-file")]
    OwnHost,
    #[error("{node} is the only voting server of {datacenter}; add another one first")]
    OnlyVoter { node: String, datacenter: String },
    #[error("{datacenter} has no node {node}; `lictor members` lists them")]
    UnknownNode { node: String, datacenter: String },
}

impl Removal {
    /// Starts the removal of a node. The command uses the agent `own_node` in `own_datacenter`, which is also the default.
    pub fn new(
        node: &str,
        datacenter: Option<&str>,
        own_node: &str,
        own_datacenter: &str,
    ) -> Result<Removal, RemoveError> {
        let datacenter = datacenter.map_or_else(|| own_datacenter.into(), str::to_lowercase);
        let is_local = datacenter == own_datacenter;
        if is_local && own_node.eq_ignore_ascii_case(node) {
            return Err(RemoveError::OwnHost);
        }
        Ok(Removal { node: node.into(), datacenter, is_local })
    }

    /// Returns whether a node of the host's datacenter is this host.
    pub fn is_named(&self, node: &str) -> bool {
        node.eq_ignore_ascii_case(&self.node)
    }

    /// Returns the steps that take the host out of Raft. There are none if it is not a peer.
    pub fn raft_steps<'a>(&self, peers: &'a [Peer]) -> Result<Vec<RaftStep<'a>>, RemoveError> {
        let Some(peer) = peers.iter().find(|peer| self.is_named(&peer.node)) else { return Ok(Vec::new()) };
        if !peers.iter().any(|other| other != peer && other.is_voter) {
            return Err(RemoveError::OnlyVoter {
                node: self.node.clone(),
                datacenter: self.datacenter.clone(),
            });
        }
        let transfer = peer.is_leader.then_some(RaftStep::TransferLeadership);
        Ok(transfer.into_iter().chain([RaftStep::RemovePeer { id: &peer.id }]).collect())
    }

    /// Returns how the removal ends.
    pub fn ending(&self, traces: Traces) -> Result<Ending, RemoveError> {
        // A member with this name is another host if the removed one is in another datacenter.
        let has_agent = traces.was_invited || traces.was_peer || self.is_local && traces.is_member;
        if !has_agent && !traces.is_in_catalog {
            return Err(RemoveError::UnknownNode {
                node: self.node.clone(),
                datacenter: self.datacenter.clone(),
            });
        }
        Ok(Ending {
            needs_deregistration: self.is_local || !traces.was_invited,
            // The members of another datacenter are not known.
            knows_gossip_key: has_agent || !self.is_local,
        })
    }
}

/// Returns the write that ends the tokens and the certificate of a host. `None` if it has no token from an invitation.
/// `token` is that of the caller, and has the right `acl:write`.
pub fn end_host(
    catalog: &Catalog,
    token: &Token,
    datacenter: &str,
    node: &str,
) -> Result<Option<HostWrite>, NeedsManagement> {
    let Some(host) = catalog.host_tokens(datacenter, node).find_map(|token| token.host.as_deref()) else {
        return Ok(None);
    };
    if host.is_server {
        check_management(catalog, token)?;
    }
    Ok(Some(HostWrite::Remove {
        datacenter: host.datacenter.clone(),
        node: host.node.clone(),
        returns_use: false,
    }))
}

/// Returns the writes that revoke the invitations for a datacenter. They come before [`end_hosts`], so that no host
/// joins in between. `token` is that of the caller.
pub fn end_invitations(
    catalog: &Catalog,
    token: &Token,
    datacenter: &str,
) -> Result<Vec<HostWrite>, NeedsManagement> {
    check_management(catalog, token)?;
    let invitations = catalog.invitations().filter(|it| it.datacenter.eq_ignore_ascii_case(datacenter));
    Ok(invitations.map(|it| HostWrite::Revoke(it.id)).collect())
}

/// Returns the writes that end all hosts of a datacenter, with those of its servers first.
pub fn end_hosts(catalog: &Catalog, datacenter: &str) -> Vec<HostWrite> {
    let is_wanted =
        |host: &&HostIdentity| !host.is_removed && host.datacenter.eq_ignore_ascii_case(datacenter);
    let hosts = catalog.tokens().filter_map(|token| token.host.as_deref()).filter(is_wanted);
    let hosts = BTreeSet::from_iter(hosts.map(|host| (!host.is_server, &host.datacenter, &host.node)));
    let remove = |(_, datacenter, node): (bool, &Text, &Text)| HostWrite::Remove {
        datacenter: datacenter.clone(),
        node: node.clone(),
        returns_use: false,
    };
    hosts.into_iter().map(remove).collect()
}

/// Returns the accessor IDs in the certificates of the servers that were removed from a datacenter.
pub(crate) fn removed_servers(catalog: &Catalog, datacenter: &Text) -> BTreeSet<Uuid> {
    all_removed_servers(catalog)
        .filter(|(_, host)| host.datacenter == *datacenter)
        .map(|(id, _)| id)
        .collect()
}

/// The gossip tag with the [`digest`] of the removed servers. A server with an empty list has none.
pub(crate) const REMOVED_TAG: &str = "lictor_removed";

/// Returns a short text that changes with the list of removed servers. XOR is enough, because the IDs are random.
pub(crate) fn digest(removed: &BTreeSet<Uuid>) -> Text {
    format!("{:08x}", removed.iter().fold(0, |sum, id| sum ^ id.as_fields().0)).into()
}

/// Returns the datacenters whose servers were all removed. They may still run, and take part in gossip.
pub fn removed_datacenters(catalog: &Catalog) -> BTreeSet<Text> {
    let mut names =
        BTreeSet::from_iter(all_removed_servers(catalog).map(|(_, host)| host.datacenter.clone()));
    names.retain(|name| !catalog.has_invited_server(name));
    names
}

/// Returns the datacenter and the node of each removed server whose name no other host has taken.
pub fn removed_server_names(catalog: &Catalog) -> BTreeSet<(Text, Text)> {
    let hosts = all_removed_servers(catalog).map(|(_, host)| (host.datacenter.clone(), host.node.clone()));
    hosts.filter(|(datacenter, node)| catalog.host_tokens(datacenter, node).next().is_none()).collect()
}

/// Returns the newest of the removed hosts with this name.
pub fn last_removed<'a>(catalog: &'a Catalog, datacenter: &str, node: &str) -> Option<&'a HostIdentity> {
    catalog.removed_host_tokens(datacenter, node).max_by_key(|token| token.created)?.host.as_deref()
}

fn all_removed_servers(catalog: &Catalog) -> impl Iterator<Item = (Uuid, &HostIdentity)> {
    let removed = catalog.removed_server_tokens().iter();
    let hosts = removed.filter_map(|id| Some((*id, catalog.token(*id)?.host.as_deref()?)));
    hosts.filter(|(_, host)| !host.is_for_replication)
}
