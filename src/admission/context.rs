//! The parts of a running agent that this crate uses.

use std::{net::IpAddr, path::PathBuf, sync::Arc};

use uuid::Uuid;

use crate::host::HostCredentials;
use lictor_catalog::{Rotation, Secret, Subscribe, Text, fold_key};
use lictor_cluster::{Cluster, DatacenterError};
use lictor_gossip::{DATACENTER_ID, Member, Members, Operation, Pool, PoolEnded, Status};
use lictor_io::{driver::Driver, net::tls::Tls};
use lictor_rpc as rpc;

/// The parts of a running agent.
pub struct Context {
    pub cluster: Arc<Cluster>,
    pub tls: Arc<Tls>,
    /// The gossip pool of this datacenter.
    pub pool: Pool,
    /// The gossip pool of all datacenters. `None` on a client agent, and if this gossip is disabled.
    pub wan_pool: Option<Pool>,
    /// `None` if the agent stores nothing.
    pub data_dir: Option<PathBuf>,
    pub settings: Arc<dyn Settings>,
    /// `None` unless this agent was invited.
    pub credentials: Option<Arc<HostCredentials>>,
}

/// The settings of the agent that a reload can replace.
pub trait Settings: Send + Sync {
    /// Returns the DNS domain of the catalog. It may end with a dot.
    fn domain(&self) -> String;
    /// Returns the maximum size of a snapshot that is restored.
    fn archive_bytes_max(&self) -> u64;

    /// Returns whether a service of this agent still has a leaf of a root that a rotation replaces.
    fn has_former_leaf(&self, rotation: &Rotation) -> bool;
}

/// Error if a server of another datacenter has no way to the primary one.
#[derive(Debug, thiserror::Error)]
#[error("the primary datacenter {name} cannot be reached: {reason}")]
pub struct PrimaryUnreachable {
    name: Text,
    reason: DatacenterError,
}

/// The gossip tag of a restored server that has seen the original ones, and has not been ordered to take over.
pub(crate) const HOLD_TAG: &str = "lictor_hold";

/// Number of members from which client agents spare slow servers: they ask only one, and fetch keys before certificates.
const FLEET_MEMBERS_MIN: usize = 32;

impl Context {
    /// Returns whether this is a client agent in a datacenter that is large enough to overload its servers.
    pub(crate) fn is_in_fleet(&self) -> bool {
        !self.cluster.identity().server && self.cluster.member_count() >= FLEET_MEMBERS_MIN
    }

    /// Returns the name of the datacenter of this agent.
    pub(crate) fn datacenter(&self) -> &Text {
        &self.cluster.identity().datacenter
    }

    /// Returns the local address of outgoing connections. It may be unspecified.
    pub(crate) fn local_address(&self) -> IpAddr {
        self.cluster.rpc().connector().local_address
    }

    pub(crate) fn driver(&self, name: &'static str) -> Driver {
        Driver::new(self.cluster.supervisor(), name)
    }

    /// Returns whether a server in the Raft configuration has [`HOLD_TAG`].
    pub(crate) fn is_on_hold(&self) -> bool {
        let members = self.pool.members().borrow().clone();
        let servers = self.cluster.raft().map(|raft| raft.servers()).unwrap_or_default();
        servers
            .iter()
            .filter_map(|server| members.get(&fold_key(&server.peer.name)))
            .any(|member| member.tag(HOLD_TAG).is_some())
    }

    pub(crate) fn is_in_primary(&self) -> bool {
        self.cluster.token_resolver().primary_datacenter() == *self.datacenter()
    }

    /// Returns whether this is a server of a secondary datacenter that admits and certifies its own hosts. After `lictor rejoin`, its
    /// catalog counts again once it has a copy from the chosen servers.
    pub(crate) fn manages_own_hosts(&self) -> bool {
        let Some((raft, credentials)) = self.cluster.raft().zip(self.credentials.as_ref()) else {
            return false;
        };
        let catalog = raft.catalog();
        catalog.manages_own_hosts()
            && !self.is_in_primary()
            && !credentials.stored().has_abandoned(catalog.primary_id())
    }

    /// Returns whether the catalog of this server is the source of its datacenter's certificates and secrets.
    pub(crate) fn has_authority(&self) -> bool {
        self.is_in_primary() || self.manages_own_hosts()
    }

    /// Returns the client for the servers that can sign certificates, or else for those that can ask them.
    pub(crate) fn signers(&self) -> Result<rpc::Client, PrimaryUnreachable> {
        let primary = &self.cluster.token_resolver().primary_datacenter();
        match self.cluster.datacenters().filter(|_| !self.has_authority()) {
            Some(others) => match others.get(primary) {
                Ok(datacenter) => Ok(datacenter.rpc().clone()),
                Err(reason) => Err(PrimaryUnreachable { name: primary.clone(), reason }),
            },
            None => Ok(self.cluster.rpc().clone()),
        }
    }

    /// Returns how this agent connects to the servers of a datacenter.
    pub(crate) fn connector_for(&self, datacenter: &Text) -> rpc::Connector {
        let own = self.cluster.rpc().connector();
        rpc::Connector { tls: own.tls.as_ref().map(|tls| tls.of_datacenter(datacenter)), ..*own }
    }

    /// Returns the servers of all datacenters. A client agent knows none.
    pub(crate) fn wan_members(&self) -> Members {
        self.wan_pool.as_ref().map(|pool| pool.members().borrow().clone()).unwrap_or_default()
    }

    /// Returns the servers of the primary datacenter that are alive in the pool of all datacenters.
    pub(crate) fn primary_servers(&self) -> Vec<Arc<Member>> {
        let primary = &self.cluster.token_resolver().primary_datacenter();
        let members = self.wan_members();
        members
            .values()
            .filter(|server| server.status == Status::Alive && server.tag("dc") == Some(primary))
            .cloned()
            .collect()
    }

    /// Returns the datacenter ID of [`Context::primary_servers`].
    pub(crate) fn primary_id(&self) -> Option<Uuid> {
        self.primary_servers().iter().find_map(|server| server.tag(DATACENTER_ID)?.parse().ok())
    }

    /// Returns the key with which this agent encrypts gossip. It is empty if there is none.
    pub(crate) async fn gossip_key(&self) -> Result<Secret, PoolEnded> {
        let report = self.pool.keyring(Operation::List, true).await?;
        Ok(Secret(report.primary.into_keys().next().unwrap_or_default().into()))
    }
}
