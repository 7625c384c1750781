//! Requests for what a token may do: those of this agent, and on a server those of other agents.

use std::{sync::Arc, time::Duration};

use tokio::{
    sync::{Semaphore, SemaphorePermit},
    time::timeout,
};

use super::{acls::Acls, cache::LookupError, remote::RemoteTokens};
use crate::{
    catalog::{AclRefusal, AclRow, Authorization, Secret, Subscribe, TokenError},
    cluster::{Cluster, Consistency, Place, Repeat, Rules, Sender, affects_all_calls},
    rpc::{CallError, Failure, TokenRequest, TokenResponse},
};

/// Time limit for the response of the leader.
const LEADER_TIME_LIMIT: Duration = Duration::from_secs(2);
/// Longest time that a request for an unknown token waits until it may be sent to the leader. It is shorter than the
/// time limits of other agents, because they would take a late response for an outage.
const PERMIT_WAIT: Duration = Duration::from_millis(500);

impl Cluster {
    /// Returns what the owner of a secret may do. `None` if access control is disabled.
    ///
    /// # Errors
    /// If no valid token has this secret.
    pub async fn authorize(&self, secret: &Secret) -> Result<Option<Authorization>, TokenError> {
        let Some(acls) = self.acls() else { return Ok(None) };
        let resolution = acls.resolve(&self.catalog(), secret);
        resolution.wait().await.map(Some)
    }

    /// Responds to an agent that requests the rights of a token. If this server does not know the token, it forwards
    /// the request to the leader, which may have a newer catalog.
    ///
    /// # Errors
    /// If it is not known whether the token exists.
    pub async fn describe_token(&self, request: TokenRequest) -> Result<TokenResponse, Failure> {
        let acls = self.acls().ok_or_else(|| Failure::Other("ACL support disabled".into()))?;
        if let Some(remote) = acls.remote_for(&self.catalog(), &request.secret) {
            return describe_remote_token(remote, &request.secret).await;
        }
        let response = self.describe_own_token(acls, &request);
        if !matches!(response.refusal, Some(AclRefusal::NotFound | AclRefusal::NotBootstrapped)) {
            return Ok(response);
        }
        let sender = if request.forwarded { Sender::Server } else { Sender::ClientAgent };
        let rules = Rules { consistency: Consistency::Leader, sender, repeat: Repeat::Always, waits: false };
        let attempt = async |place| match place {
            Place::Here => Ok(self.describe_own_token(acls, &request)),
            Place::Leader { address, .. } => {
                let _permit = wait_for_permit(&acls.leader_requests).await?;
                self.rpc.at(address).token(&request, LEADER_TIME_LIMIT).await
            }
            Place::AnyServer => self.rpc.token(&request, LEADER_TIME_LIMIT).await,
        };
        self.handle(rules, attempt).await.map_err(|error| match affects_all_calls(&error) {
            true => Failure::NoLeader,
            false => Failure::Other(error.to_string()),
        })
    }

    /// Returns whether a token is valid only in this datacenter. If this server does not know the token, the leader
    /// decides.
    ///
    /// # Errors
    /// If the leader does not respond.
    pub async fn is_local_token(&self, secret: &Secret) -> Result<bool, Failure> {
        let (secret, datacenter) = (secret.clone(), self.identity.datacenter.clone());
        let response = self.describe_token(TokenRequest { secret, datacenter, forwarded: false }).await?;
        Ok(response.rows.iter().any(|row| matches!(row, AclRow::Token(token) if token.is_local)))
    }

    /// Describes a token in the catalog of this server.
    fn describe_own_token(&self, acls: &Acls, request: &TokenRequest) -> TokenResponse {
        let catalog = self.catalog();
        let is_own = request.datacenter == self.identity.datacenter;
        match acls.find(&catalog, &request.secret) {
            Ok(token) if is_own || !token.is_local => {
                TokenResponse { rows: catalog.rows_of_token(&token), refusal: None }
            }
            Ok(_) => TokenResponse { rows: Vec::new(), refusal: Some(AclRefusal::NotFound) },
            Err(refusal) => TokenResponse { rows: Vec::new(), refusal: Some(refusal) },
        }
    }
}

/// Waits until this server may send another request to the leader.
async fn wait_for_permit(requests: &Semaphore) -> Result<SemaphorePermit<'_>, CallError> {
    let permit = timeout(PERMIT_WAIT, requests.acquire()).await.ok().and_then(Result::ok);
    permit.ok_or_else(|| CallError::Refused("too many requests for unknown tokens at once".into()))
}

/// Describes a token of the primary datacenter.
async fn describe_remote_token(
    remote: &Arc<RemoteTokens>,
    secret: &Secret,
) -> Result<TokenResponse, Failure> {
    match remote.get(secret).await {
        Ok(token) => Ok(TokenResponse { rows: token.rows.to_vec(), refusal: None }),
        Err(LookupError::Rejected(TokenError::Refused(refusal))) => {
            Ok(TokenResponse { rows: Vec::new(), refusal: Some(refusal) })
        }
        Err(LookupError::Rejected(error)) => Err(Failure::Other(error.to_string())),
        Err(LookupError::Failed(reason)) => Err(Failure::Other(reason)),
        Err(LookupError::NoAnswer) => Err(Failure::NoLeader),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A burst of unknown tokens must not look like an outage to other agents.
    #[tokio::test(start_paused = true)]
    async fn requests_to_the_leader_wait_for_each_other() {
        let requests = Semaphore::new(1);
        let first = wait_for_permit(&requests).await.unwrap();
        let (second, ()) = tokio::join!(wait_for_permit(&requests), async { drop(first) });
        assert!(second.is_ok(), "the second request is sent after the first one");
        let error = wait_for_permit(&requests).await.unwrap_err();
        assert!(!affects_all_calls(&error), "{error}");
    }
}
