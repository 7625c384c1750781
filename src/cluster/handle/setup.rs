//! What the parts of a [`Cluster`](crate::Cluster) are created from.

use std::sync::Arc;

use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::{
    datacenters::known::Datacenters,
    node::identity::Identity,
    tokens::{acls::AclSettings, agent::AgentTokens},
};
use lictor_gossip::Members;
use lictor_io::supervisor::Supervisor;
use lictor_rpc as rpc;

/// Handles that exist before the server or the client agent does. Each part clones those that it needs.
pub struct Setup {
    pub identity: Arc<Identity>,
    pub members: watch::Receiver<Members>,
    /// Client for requests to the servers of this datacenter.
    pub rpc: rpc::Client,
    pub tokens: AgentTokens,
    /// `None` if access control is disabled.
    pub acls: Option<AclSettings>,
    pub datacenters: Arc<Datacenters>,
    pub supervisor: Supervisor,
    /// Cancelled after all users of the cluster have stopped.
    pub stop: CancellationToken,
}
