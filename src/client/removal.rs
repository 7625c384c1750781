//! The steps of `lictor remove`: it takes a server out of Raft, revokes the tokens, and deletes the member and the node.
//!
//! The leader takes them for one request, through its own routes. So each step checks the rights of the caller, and reaches the
//! datacenter that it concerns. Each can be repeated. The command takes them itself if its datacenter has no leader.
//! It also does so after a 403, because the leader's `block_endpoints` must not apply to clients of other agents.

use std::time::Duration;

use hyper::{Method, StatusCode};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::status::{Member, Source};
use lictor_admission::decide::remove::{Ending, Peer, RaftStep, Removal, RemoveError, Traces};

pub const PATH: &str = "/v1/acl/removal/";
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

/// Time limit for each step. A datacenter that does not respond must leave time for the revocation.
const STEP_WAIT: Duration = Duration::from_secs(15);

impl<S: Source> Attempt<'_, S> {
    pub async fn run(&self) -> Result<Removed, StepError> {
        let Removal { node, datacenter, .. } = self.removal;
        let (entry, configuration, members) = tokio::join!(
            self.send(Method::GET, format!("/v1/catalog/node/{node}"), &[]),
            self.send(Method::GET, "/v1/operator/raft/configuration".into(), &[]),
            self.routes.get::<Vec<Member>>("/v1/agent/members", &[], STEP_WAIT),
        );
        let peers =
            Vec::<Peer>::deserialize(&configuration.unwrap_or_default()["Servers"]).unwrap_or_default();
        let was_peer = peers.iter().any(|peer| self.removal.is_named(&peer.node));
        let ends_quorum = was_peer && !self.leave_raft(&peers).await?;

        // Revoke the tokens. A leader that has listed its peers has also checked its quorum.
        let mut flags = vec![("role", "1")];
        flags.extend((self.is_forced || !peers.is_empty()).then_some(("force", "1")));
        flags.extend(self.is_repeated.then_some(("repeated", "1")));
        let role = self.send(Method::DELETE, format!("/v1/acl/host/{datacenter}/{node}"), &flags).await?;
        let was_invited = role != false;
        let is_in_catalog = entry.is_ok_and(|entry| !entry.is_null());
        let is_member = members
            .is_ok_and(|members| members.value.iter().any(|member| self.removal.is_named(&member.name)));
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
        let was_server = was_peer || role == "server";
        Ok(Removed {
            was_invited,
            was_server,
            knows_gossip_key,
            ends_quorum,
            node_error,
            needs_deregistration,
        })
    }

    /// Returns `false` if a forced removal must leave the server in Raft.
    async fn leave_raft(&self, peers: &[Peer]) -> Result<bool, StepError> {
        // No host has this name, so this only checks that the revocation will be possible, before anything changes.
        self.send(Method::DELETE, format!("/v1/acl/host/{}/-", self.removal.datacenter), &[]).await?;
        let [RaftStep::RemovePeer { id }] = self.removal.raft_steps(peers)?[..] else {
            // The next attempt finds out which server leads. It may be the same one.
            self.send(Method::POST, "/v1/operator/raft/transfer-leader".into(), &[]).await?;
            let text = "the server has handed its leadership over; try again";
            return Err(StepError(StatusCode::SERVICE_UNAVAILABLE, text.into()));
        };
        match self.send(Method::DELETE, "/v1/operator/raft/peer".into(), &[("id", id)]).await {
            Err(StepError(StatusCode::CONFLICT, _)) if self.is_forced => Ok(false),
            result => result.map(|_| true),
        }
    }

    /// Deletes the member of the host, if it has one.
    pub async fn prune_member(&self) {
        let Removal { node, datacenter, is_local } = self.removal;
        let name = if *is_local { node } else { &format!("{node}.{datacenter}") };
        let flags: &[_] = if *is_local { &[("prune", "1")] } else { &[("prune", "1"), ("wan", "1")] };
        let _may_be_unknown = self.send(Method::PUT, format!("/v1/agent/force-leave/{name}"), flags).await;
    }

    /// Deletes the node. Returns the error if that fails.
    async fn deregister(&self) -> Option<String> {
        let body = json!({"Datacenter": self.removal.datacenter, "Node": self.removal.node}).to_string();
        let request = self.routes.send::<bool>(Method::PUT, "/v1/catalog/deregister", &[], body, STEP_WAIT);
        request.await.err().map(|error| error.to_string())
    }

    /// Sends a request for the datacenter of the host.
    async fn send(
        &self,
        method: Method,
        path: String,
        flags: &[(&'static str, &str)],
    ) -> Result<Value, StepError> {
        let parameters = [flags, &[("dc", &self.removal.datacenter)]].concat();
        let response = self.routes.send(method, &path, &parameters, String::new(), STEP_WAIT).await;
        Ok(response.map_err(|error| StepError(S::status(&error), error.to_string()))?.value)
    }
}

impl From<RemoveError> for StepError {
    fn from(error: RemoveError) -> StepError {
        StepError(StatusCode::BAD_REQUEST, error.to_string())
    }
}
