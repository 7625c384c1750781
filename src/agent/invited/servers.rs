//! What the tasks for invited hosts need to know about the servers.

use std::net::SocketAddr;

use crate::shared::Shared;
use lictor_catalog::Secret;
use lictor_gossip::Operation;
use lictor_rpc as rpc;

impl Shared {
    pub(super) fn is_in_primary(&self) -> bool {
        *self.cluster.token_resolver().primary_datacenter() == self.cluster.identity().datacenter
    }

    /// Returns the client for the servers that can sign certificates, or else for those that can ask them.
    pub(super) fn signers(&self) -> Result<rpc::Client, String> {
        let primary = self.cluster.token_resolver().primary_datacenter();
        match self.cluster.datacenters().filter(|_| !self.is_in_primary()) {
            Some(others) => match others.get(primary) {
                Ok(datacenter) => Ok(datacenter.rpc().clone()),
                Err(error) => Err(format!("the primary datacenter {primary} cannot be reached: {error}")),
            },
            None => Ok(self.cluster.rpc().clone()),
        }
    }

    /// Returns the key with which this agent encrypts gossip. It is empty if there is none.
    pub(super) async fn gossip_key(&self) -> Result<Secret, String> {
        let report =
            self.membership.pool.keyring(Operation::List, true).await.map_err(|ended| ended.to_string())?;
        Ok(Secret(report.primary.into_keys().next().unwrap_or_default().into()))
    }
}

/// Returns all servers of a client, with the best one first.
pub(super) fn addresses(client: &rpc::Client) -> Vec<SocketAddr> {
    let mut all = Vec::new();
    while let Some(server) = client.server_except(&all) {
        all.push(server);
    }
    all
}
