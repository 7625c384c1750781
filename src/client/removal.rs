//! The steps of `lictor remove`: it takes a server out of Raft, revokes the tokens, and deletes the member and the node.
//!
//! The leader takes them for one request, and the command takes them itself if its datacenter has no leader. It also does so
//! after a 403, because the leader's `block_endpoints` must not apply to clients of other agents.
//!
//! Each step is a request with the token of the caller. So it checks the caller's rights, and reaches the datacenter that it
//! concerns. Each can be repeated.

use std::time::Duration;

use hyper::{Method, StatusCode};
use serde::{
    Deserialize, Serialize,
    de::{DeserializeOwned, IgnoredAny},
};
use serde_json::json;

use super::status::{Member, Source};
use crate::routes::{Revoked, Role};
use lictor_admission::decide::remove::{Ending, Peer, RaftStep, Removal, RemoveError, Traces};

pub const PATH: &str = "/v1/acl/removal/";
/// The route that only checks whether the caller could revoke the tokens of a host now.
pub const REVOCABLE_PATH: &str = "/v1/operator/raft/revocable/";
/// The starts of the paths that the steps request.
pub const STEP_PATHS: [&str; 6] = [
    "/v1/acl/host/",
    "/v1/agent/force-leave/",
    "/v1/agent/members",
    "/v1/catalog/deregister",
    "/v1/catalog/node/",
    "/v1/operator/raft/",
];

/// One attempt of a removal.
pub struct Attempt<'a, S> {
    pub routes: &'a S,
    pub removal: &'a Removal,
    pub is_forced: bool,
    /// Whether an earlier attempt may have removed the host.
    pub is_repeated: bool,
}

/// The response of the route.
#[derive(Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Removed {
    pub was_invited: bool,
    pub was_server: bool,
    pub knows_gossip_key: bool,
    /// Whether a forced removal has left the server in Raft, because its vote was needed to revoke its token.
    pub ends_quorum: bool,
    /// Why the node may still be in the catalog.
    pub node_error: Option<String>,
    /// Whether `node_error` makes the removal fail. Another datacenter may be unreachable once its last server is revoked.
    pub needs_deregistration: bool,
}

/// Why an attempt has failed. After a status of 500 or more, the next one may succeed.
pub struct StepError(pub StatusCode, pub String);

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct RaftConfiguration {
    servers: Vec<Peer>,
}

/// Time limit for each step. A datacenter that does not respond must leave time for the revocation.
const STEP_WAIT: Duration = Duration::from_secs(15);

impl<S: Source> Attempt<'_, S> {
    pub async fn run(&self) -> Result<Removed, StepError> {
        let (peers, is_in_catalog, is_member) =
            tokio::join!(self.peers(), self.is_in_catalog(), self.is_member());
        let was_peer = peers.iter().any(|peer| self.removal.is_named(&peer.node));
        let ends_quorum = was_peer && !self.leave_raft(&peers).await?;

        // Revoke the tokens. A leader that has listed its peers has also checked its quorum.
        let revoked = self.revoke(self.is_forced || !peers.is_empty()).await?;
        let was_invited = revoked != Revoked::WasInvited(false);
        let Ending { needs_deregistration, knows_gossip_key } =
            self.removal.ending(Traces { was_invited, is_in_catalog, is_member, was_peer })?;

        // Delete the member and the node.
        let mut node_error = None;
        if !ends_quorum {
            self.prune_member().await;
            node_error = self.deregister().await;
        }
        if was_peer && node_error.is_some() {
            // The request may have gone to the removed server.
            node_error = self.deregister().await;
        }
        let was_server = was_peer || revoked == Revoked::Role(Role::Server);
        Ok(Removed {
            was_invited,
            was_server,
            knows_gossip_key,
            ends_quorum,
            node_error,
            needs_deregistration,
        })
    }

    /// Returns the servers of the host's datacenter. There are none if it has no leader, or cannot be reached.
    async fn peers(&self) -> Vec<Peer> {
        let configuration =
            self.send::<RaftConfiguration>(Method::GET, "/v1/operator/raft/configuration", &[]).await;
        configuration.map(|configuration| configuration.servers).unwrap_or_default()
    }

    async fn is_in_catalog(&self) -> bool {
        matches!(self.find_node().await, Ok(true))
    }

    /// Returns whether the catalog of the host's datacenter has its node.
    pub async fn find_node(&self) -> Result<bool, StepError> {
        let path = format!("/v1/catalog/node/{}", self.removal.node);
        Ok(self.send::<Option<IgnoredAny>>(Method::GET, &path, &[]).await?.is_some())
    }

    async fn is_member(&self) -> bool {
        let members = self.routes.get::<Vec<Member>>("/v1/agent/members", &[], STEP_WAIT).await;
        members.is_ok_and(|members| members.value.iter().any(|member| self.removal.is_named(&member.name)))
    }

    /// Returns `false` if a forced removal must leave the server in Raft.
    async fn leave_raft(&self, peers: &[Peer]) -> Result<bool, StepError> {
        self.check_revocation().await?;
        let [RaftStep::RemovePeer { id }] = self.removal.raft_steps(peers)?[..] else {
            // The next attempt finds out which server leads. It may be the same one.
            self.write(Method::POST, "/v1/operator/raft/transfer-leader", &[]).await?;
            let text = "the server has handed its leadership over; try again";
            return Err(StepError(StatusCode::SERVICE_UNAVAILABLE, text.into()));
        };
        match self.write(Method::DELETE, "/v1/operator/raft/peer", &[("id", id)]).await {
            Err(StepError(StatusCode::CONFLICT, _)) if self.is_forced => Ok(false),
            result => result.map(|()| true),
        }
    }

    /// Fails if the revocation would be refused, so that nothing changes before.
    async fn check_revocation(&self) -> Result<(), StepError> {
        let Removal { node, datacenter, .. } = self.removal;
        match self.send::<bool>(Method::GET, &format!("{REVOCABLE_PATH}{datacenter}/{node}"), &[]).await {
            // An agent with 0.4.0 lacks the route. The revocation itself still checks the rights.
            Err(StepError(StatusCode::NOT_FOUND, _)) => Ok(()),
            result => result.map(drop),
        }
    }

    /// Ends the tokens and the certificate of the host. With `is_forced`, that may end the quorum of its datacenter.
    async fn revoke(&self, is_forced: bool) -> Result<Revoked, StepError> {
        let Removal { node, datacenter, .. } = self.removal;
        let mut flags = vec![("role", "1")];
        flags.extend(is_forced.then_some(("force", "1")));
        flags.extend(self.is_repeated.then_some(("repeated", "1")));
        self.send(Method::DELETE, &format!("/v1/acl/host/{datacenter}/{node}"), &flags).await
    }

    /// Deletes the member of the host, if it has one.
    pub async fn prune_member(&self) {
        let Removal { node, datacenter, is_local } = self.removal;
        let name = if *is_local { node } else { &format!("{node}.{datacenter}") };
        let flags: &[_] = if *is_local { &[("prune", "1")] } else { &[("prune", "1"), ("wan", "1")] };
        let _may_be_unknown = self.write(Method::PUT, &format!("/v1/agent/force-leave/{name}"), flags).await;
    }

    /// Deletes the node. Returns the error if that fails.
    async fn deregister(&self) -> Option<String> {
        let body = json!({"Datacenter": self.removal.datacenter, "Node": self.removal.node}).to_string();
        let request = self.routes.send::<bool>(Method::PUT, "/v1/catalog/deregister", &[], body, STEP_WAIT);
        request.await.err().map(|error| error.to_string())
    }

    /// Sends a request whose response says nothing.
    async fn write(
        &self,
        method: Method,
        path: &str,
        flags: &[(&'static str, &str)],
    ) -> Result<(), StepError> {
        self.send::<IgnoredAny>(method, path, flags).await.map(drop)
    }

    /// Sends a request for the datacenter of the host.
    async fn send<T: DeserializeOwned>(
        &self,
        method: Method,
        path: &str,
        flags: &[(&'static str, &str)],
    ) -> Result<T, StepError> {
        let parameters = [flags, &[("dc", &self.removal.datacenter)]].concat();
        let response = self.routes.send(method, path, &parameters, String::new(), STEP_WAIT).await;
        Ok(response.map_err(|error| StepError(S::status(&error), error.to_string()))?.value)
    }
}

impl From<RemoveError> for StepError {
    fn from(error: RemoveError) -> StepError {
        StepError(StatusCode::BAD_REQUEST, error.to_string())
    }
}
