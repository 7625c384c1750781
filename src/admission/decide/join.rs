//! Decides whether a host may join with an invitation, and whether it may take that join back.
//!
//! The catalog makes the checks that concurrent joins could invalidate when it applies [`HostWrite::Join`]: the expiry,
//! the remaining uses, and the names and secrets of the other hosts.

use std::{net::SocketAddr, time::Duration};

use uuid::Uuid;

use crate::authority::HOST_CERTIFICATE_SECS;
use lictor_catalog::{
    Catalog, HostAgent, HostRole, HostWrite, NewHost, NodeEntry, RESTORED_SERF_HEALTH, Refusal, RotationStep,
    Secret, Text, UNKNOWN_INVITATION, check_host_name, fold,
};
use lictor_gossip::Members;
use lictor_rpc::{HostOrigin, HostResponse, HostValidity, Joined};

/// What a server knows about its datacenter when it decides.
#[derive(Clone, Copy)]
pub struct Situation<'a> {
    pub datacenter: &'a Text,
    pub catalog: &'a Catalog,
    pub members: &'a Members,
}

/// A host that asks to join.
pub struct Candidate {
    /// ID of the invitation whose secret the host has sent.
    pub invitation: Uuid,
    pub node: Text,
    /// The secret that the host has chosen for its token.
    pub secret: Secret,
    pub origin: HostOrigin,
    /// `None` if the servers were secured by hand.
    pub agent: Option<HostAgent>,
}

/// The terms on which the leader proposes a join.
#[derive(Debug, PartialEq)]
pub struct Terms {
    pub role: HostRole,
    /// Datacenter of the host.
    pub datacenter: Text,
    /// Whether a node has the name of the host. The catalog then accepts only the repetition of an earlier join.
    pub is_name_taken: bool,
}

/// Why a host cannot join.
#[derive(Debug, PartialEq, thiserror::Error)]
pub enum JoinError {
    /// The token of the host exists already, for the node with this name.
    #[error(
        "this host has joined as {0}; with another name, or after its invitation has ended, first run `lictor remove {0}`"
    )]
    AlreadyJoined(Text),
    #[error("{}", UNKNOWN_INVITATION)]
    UnknownInvitation,
    /// The host has asked a server that is not in this datacenter.
    #[error("this invitation is for the servers of {0}")]
    OtherDatacenter(Text),
    #[error("{0}")]
    InvalidName(String),
    #[error("this host has sent no key, because its lictor is too old; upgrade it")]
    NoKey,
    #[error("the secret of a host must be a UUID")]
    InvalidSecret,
    /// The catalog has rejected the write.
    #[error(transparent)]
    Catalog(Refusal),
}

/// Why a host cannot take its join back.
#[derive(Debug, PartialEq, thiserror::Error)]
pub enum WithdrawError {
    #[error("this host has joined too long ago; use `lictor remove`")]
    TooLate,
}

/// Time after its join in which a host can give its use of the invitation back.
const WITHDRAWAL_TIME: Duration = Duration::from_secs(10 * 60);
/// Time for which the token of a removed ephemeral host blocks its certificate: a day longer than a certificate is valid.
const BLOCKING_NANOS: u64 = (HOST_CERTIFICATE_SECS as u64 + 24 * 60 * 60) * 1_000_000_000;

impl Situation<'_> {
    /// Checks a join on the leader.
    pub fn check_join(&self, candidate: &Candidate) -> Result<Terms, JoinError> {
        let Candidate { node, secret, origin, .. } = candidate;
        let invitation = self.catalog.invitation(candidate.invitation);

        // A host that has a token must keep its secret, so this error comes before all final ones.
        let known = self.catalog.token_by_secret(&secret.0).and_then(|token| token.host.as_deref());
        if let Some(host) = known
            && !host.is_removed
            && (invitation.is_none() || host.node != *node)
        {
            return Err(JoinError::AlreadyJoined(host.node.clone()));
        }
        let invitation = invitation.ok_or(JoinError::UnknownInvitation)?;

        // A new datacenter has no servers yet, so its first one asks those of the primary datacenter.
        let is_new_datacenter = invitation.role == HostRole::Datacenter;
        let expected = if is_new_datacenter { self.datacenter } else { &invitation.datacenter };
        if origin.datacenter != *expected {
            return Err(JoinError::OtherDatacenter(expected.clone()));
        }
        check_host_name("node", node).map_err(JoinError::InvalidName)?;
        if secret.0.parse::<Uuid>().is_err() {
            return Err(JoinError::InvalidSecret);
        }

        let is_taken_here = invitation.datacenter == *self.datacenter && self.has_node(node);
        let is_name_taken = !is_new_datacenter && (origin.is_name_taken || is_taken_here);
        Ok(Terms { role: invitation.role, datacenter: invitation.datacenter.clone(), is_name_taken })
    }

    /// Returns whether a name is taken. A node from a snapshot of Consul is free until its agent joins. The member of a
    /// removed host does not count, because gossip needs some seconds to notice its end.
    pub fn has_node(&self, name: &str) -> bool {
        let name = fold(name);
        let is_member = self.members.get(&*name).is_some_and(|member| member.status.is_present())
            && self.catalog.removed_host_tokens(self.datacenter, &name).next().is_none();
        is_member || self.catalog.node(&name).is_some_and(|node| !awaits_agent(node))
    }
}

impl Terms {
    /// Returns the write that admits a host. `primary` is the name of the primary datacenter, `now` is in nanoseconds
    /// since 1970, and `new_id` returns random IDs.
    pub fn write(
        &self,
        candidate: &Candidate,
        primary: &Text,
        now: u64,
        mut new_id: impl FnMut() -> Uuid,
    ) -> HostWrite {
        let replication =
            (self.datacenter != *primary).then(|| (new_id(), Secret(new_id().to_string().into())));
        let host = NewHost {
            node: candidate.node.clone(),
            accessor: new_id(),
            secret: candidate.secret.clone(),
            replication,
            now,
            agent: candidate.agent.clone(),
        };
        HostWrite::Join { invitation: candidate.invitation, host, is_name_taken: self.is_name_taken }
    }

    /// Returns the leader's part of the response. `catalog` has the write, or that of an earlier attempt.
    pub fn joined(self, node: &str, primary: &Text, catalog: &Catalog) -> Joined {
        let replication_token = catalog
            .host_tokens(&self.datacenter, node)
            .find(|token| token.host.as_ref().is_some_and(|host| host.is_for_replication))
            .map(|token| token.secret.clone());
        Joined {
            role: self.role,
            datacenter: self.datacenter,
            primary_datacenter: primary.clone(),
            replication_token: replication_token.unwrap_or_default(),
            ..Joined::default()
        }
    }
}

impl From<JoinError> for HostResponse {
    fn from(error: JoinError) -> HostResponse {
        match error {
            JoinError::AlreadyJoined(_) => HostResponse::Deferred(error.to_string()),
            JoinError::UnknownInvitation
            | JoinError::OtherDatacenter(_)
            | JoinError::InvalidName(_)
            | JoinError::InvalidSecret
            | JoinError::NoKey
            | JoinError::Catalog(_) => HostResponse::Refused(error.to_string()),
        }
    }
}

/// Returns the gossip addresses of the members that announce themselves as servers of a datacenter.
pub fn announced_servers(members: &Members, datacenter: &str) -> Vec<SocketAddr> {
    let servers = members.values().filter(|member| member.is_server() && member.status.is_present());
    servers.filter(|server| server.tag_or_empty("dc") == datacenter).map(|server| server.address).collect()
}

/// Returns the gossip addresses of the servers that a new host joins. Every member can claim to be a server, so only
/// those with the IP address of a voter count.
pub fn confirmed_servers(members: &Members, datacenter: &str, voters: &[SocketAddr]) -> Vec<SocketAddr> {
    let mut servers = announced_servers(members, datacenter);
    servers.retain(|server| voters.iter().any(|voter| voter.ip() == server.ip()));
    servers
}

/// Returns the write that takes back the join of the host with this token. `None` if there is nothing to take back. `now`
/// is in nanoseconds since 1970.
pub fn withdraw(catalog: &Catalog, secret: &Secret, now: u64) -> Result<Option<HostWrite>, WithdrawError> {
    let Some(token) = catalog.token_by_secret(&secret.0) else { return Ok(None) };
    let Some(host) = token.host.as_deref().filter(|host| !host.is_removed && !host.is_for_replication) else {
        return Ok(None);
    };
    if Duration::from_nanos(now.saturating_sub(token.created_at)) > WITHDRAWAL_TIME {
        return Err(WithdrawError::TooLate);
    }
    Ok(Some(HostWrite::Remove {
        datacenter: host.datacenter.clone(),
        node: host.node.clone(),
        returns_use: true,
    }))
}

/// Returns whether a rotation is replacing this token of a host. An old backup has it, so it must not remove the host.
pub fn is_exposed(catalog: &Catalog, secret: &Secret) -> bool {
    let host = catalog.token_by_secret(&secret.0).and_then(|token| token.host.as_deref());
    host.is_some_and(|host| {
        host.is_former || !host.is_removed && catalog.rotation().step == RotationStep::LockOut
    })
}

/// Returns the write with which the host with this token removes itself. `None` if there is no such host. `now` is in
/// nanoseconds since 1970.
pub fn leave(catalog: &Catalog, secret: &Secret, now: u64) -> Option<HostWrite> {
    let token = catalog.token_by_secret(&secret.0)?;
    let host = token.host.as_deref().filter(|host| !host.is_removed && !host.is_for_replication)?;
    Some(match host.is_ephemeral {
        true => HostWrite::Retire { accessor: token.accessor, forget_at: now.saturating_add(BLOCKING_NANOS) },
        false => HostWrite::Remove {
            datacenter: host.datacenter.clone(),
            node: host.node.clone(),
            returns_use: false,
        },
    })
}

/// Returns the node that a server of `datacenter` removes once the leader has confirmed a withdrawal or a leave, so that
/// another join can use its name. A node from a snapshot of Consul stays with its sessions until an agent has taken it over.
/// `catalog` is from before that.
pub fn withdrawn_node(catalog: &Catalog, datacenter: &Text, secret: &Secret) -> Option<Text> {
    let host = catalog.token_by_secret(&secret.0)?.host.as_deref()?;
    let is_restored = catalog.node(&fold(&host.node)).is_some_and(|node| awaits_agent(node));
    (host.datacenter == *datacenter && !host.is_removed && !host.is_for_replication && !is_restored)
        .then(|| host.node.clone())
}

/// Returns whether a node is from a snapshot of Consul, and no agent has taken it over.
fn awaits_agent(node: &NodeEntry) -> bool {
    node.checks().iter().any(|check| *check.id == *RESTORED_SERF_HEALTH)
}

/// Returns the role and the datacenter of an invitation to the host that has this token.
pub fn describe_invitation(catalog: &Catalog, secret: &Secret, id: Uuid) -> HostResponse {
    let host = catalog.token_by_secret(&secret.0).and_then(|token| token.host.as_deref());
    match (host, catalog.invitation(id)) {
        (Some(host), _) if host.is_removed => HostResponse::Validity(HostValidity::Removed),
        (Some(_), Some(invitation)) => {
            HostResponse::Invitation { role: invitation.role, datacenter: invitation.datacenter.clone() }
        }
        _ => JoinError::UnknownInvitation.into(),
    }
}
