//! What a host does for servers of earlier releases, and when each part can go.
//!
//! | Part | Needed for | Can go with the support for |
//! |---|---|---|
//! | [`complete`] | servers that send only secrets | 0.3.0 |
//! | the response to `HostAction::RemovedServers`, in `server::admit` | client agents that ask separately | 0.3.0 |
//! | [`has_secrets_at_gossip_port`] | servers that take only gossip there | 0.2.0 |
//! | `keeper::key_in_data` | hosts that have joined without a key | 0.1.0, once `lictor init` has run again on each |
//!
//! `HostAction::Standing` stays, because commands send it while no agent runs. All released files are still current.

use std::net::SocketAddr;

use lictor_gossip::Member;
use lictor_rpc::{
    Connector, HostAction, HostRequest, HostResponse, HostStatus, Inquiry, SecretsRequest, Wait,
};

/// Sends a separate request for each part that a server has left out of its response.
pub async fn complete(
    status: &mut HostStatus,
    request: &SecretsRequest,
    connector: &Connector,
    server: SocketAddr,
) {
    let mut actions = Vec::new();
    if let Some(Inquiry { token, node_id, address }) = request.inquiry.clone() {
        actions.push(HostAction::Standing { token, node_id, address, is_copy: false });
    }
    actions.extend(request.needs_removed_servers.then_some(HostAction::RemovedServers));
    for action in actions {
        match Wait::DIRECT.limit(server, HostRequest::from(action).send(connector, server)).await {
            Ok(HostResponse::Standing(standing)) => status.standing = Some(standing),
            Ok(HostResponse::RemovedServers(removed)) => status.removed_servers = Some(removed),
            _ => {}
        }
    }
}

pub fn has_secrets_at_gossip_port(server: &Member) -> bool {
    !["0.1.0", "0.2.0"].contains(&server.tag_or_empty("lictor"))
}
