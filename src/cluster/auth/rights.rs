//! Renews the rights of a request that has waited.

use crate::{Cluster, TokenScope};
use lictor_catalog::{Authorization, OwnedRight, Secret};
use lictor_rpc::Failure;

/// The rights of a request that runs for a long time. Its token may lose them in the meantime.
pub struct Rights {
    pub token: Secret,
    /// What the token may do. `None` if the request is not checked, because access control is disabled.
    pub authorization: Option<Authorization>,
    /// A right without which the request fails.
    pub required: Option<OwnedRight>,
}

impl Rights {
    /// Finds out again what the token may do.
    ///
    /// # Errors
    /// If the token has lost the required right, was deleted or has expired.
    pub async fn renew(&mut self, cluster: &Cluster) -> Result<(), Failure> {
        let Some(authorization) = &mut self.authorization else { return Ok(()) };
        if let Some(current) = cluster.token_resolver().authorize(&self.token, TokenScope::Agent).await? {
            *authorization = authorization.renewed(current);
        }
        Ok(self.required.as_ref().map_or(Ok(()), |right| authorization.check(&right.borrowed()))?)
    }
}
