//! Decides whether a server executes the request of a host, or relays it to a leader.

use lictor_catalog::Catalog;
use lictor_rpc::HostAction;

/// The position of a server among those of all datacenters.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Position {
    /// The leader of a datacenter that has the authority, with a valid lease.
    Leader,
    /// Any other server of such a datacenter.
    Follower,
    /// A server of a secondary datacenter that is not linked yet.
    Secondary,
}

impl Position {
    /// Returns whether a server in this position executes a request itself.
    pub fn executes(self, action: &HostAction, catalog: &Catalog) -> bool {
        match (self, action) {
            (_, HostAction::Authorities | HostAction::Validity { .. } | HostAction::ConnectBack(_))
            | (Position::Leader, _) => true,
            // Servers with expired certificates cannot elect a leader. An unknown token may be new, so the leader decides.
            (Position::Follower, HostAction::Sign { token, .. }) => {
                catalog.token_by_secret(&token.0).is_some()
            }
            (Position::Follower, HostAction::SignHttps(request)) => {
                catalog.token_by_secret(&request.token.0).is_some()
            }
            (Position::Follower | Position::Secondary, _) => false,
        }
    }
}
