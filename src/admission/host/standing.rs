//! Asks the servers whether this agent may act as its host, whenever the others do not accept it.
//!
//! An agent on a copy of a disk looks like the original with a new address, unless both run together. So the copy
//! remembers the servers' refusal in its data directory, and does not run again until an operator acts.

use std::{
    collections::BTreeSet,
    net::{IpAddr, SocketAddr},
    path::Path,
    sync::Arc,
    time::Duration,
};

use futures_util::{StreamExt, stream::FuturesUnordered};
use serde::{Deserialize, Serialize};
use tokio::time::{sleep, timeout};

use crate::context::{Context, addresses};
use lictor_cluster::join::JoinAddress;
use lictor_io::{atomic_file, backoff::Backoff, task::spawn_blocking};
use lictor_rpc::{Connector, HostAction, HostRequest, HostResponse, Standing};

/// Why an agent must not go on as it is.
#[derive(Clone, Debug, PartialEq)]
pub enum Objection {
    Removed,
    Copy(RefusedCopy),
    /// Gossip has stopped because of a conflict, but the servers do not take this agent for a copy.
    LostGossip,
}

/// What a copy stores about its refusal.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct RefusedCopy {
    /// The address of the other agent at that time.
    pub original: IpAddr,
    /// The servers to which the copy reports itself.
    pub servers: Vec<SocketAddr>,
}

/// Name of the file with a [`RefusedCopy`] in the data directory.
pub const COPY_FILE: &str = "refused-copy.json";
/// Name of the file in the data directory with the last known servers. Those in `retry_join` may have moved long ago.
pub const SERVERS_FILE: &str = "servers.json";
/// Time limit for the response of a server. It may have to ping another agent.
const SERVER_WAIT: Duration = Duration::from_secs(4);
/// Pauses between the requests of an agent that the others do not accept.
const PAUSES: Backoff = Backoff::doubling(Duration::from_secs(1), Duration::from_secs(10));

/// Returns once the servers object to this agent. `joins` are its configured members.
pub async fn wait_for_objection(context: Arc<Context>, joins: Vec<JoinAddress>) -> Objection {
    let Context { cluster, pool, tls, .. } = &*context;
    let identity = cluster.identity();
    // The pool gives no members to an agent that it refuses. The peers of a copied server include its original.
    let configured = joins.iter().filter_map(|join| Some(SocketAddr::new(join.ip()?, identity.server_port)));
    let peers = cluster.raft().map(|raft| raft.peers()).unwrap_or_default();
    let mut stored = context.data_dir.as_deref().map(stored_servers).unwrap_or_default();
    let first_servers: BTreeSet<SocketAddr> = configured.chain(peers).chain(stored.clone()).collect();

    let mut attempts = 0;
    loop {
        let is_rejected = tokio::select! {
            () = sleep(PAUSES.pause(attempts)) => false,
            () = tls.rejected.notified() => true,
        };
        // A removed server hears from no leader.
        let is_accepted = *pool.admitted().borrow() && (!identity.server || cluster.leader().is_some());
        if is_accepted && !is_rejected {
            attempts = 0;
            store_servers(&context, &mut stored).await;
            continue;
        }
        attempts = attempts.saturating_add(1);

        let mut servers = first_servers.clone();
        servers.extend(addresses(cluster.rpc()));
        servers.remove(&(identity.advertise, identity.server_port).into());
        let servers = Vec::from_iter(servers);
        let action = HostAction::Standing {
            token: cluster.tokens().own(),
            node_id: identity.node_id,
            address: identity.advertise,
            is_copy: false,
        };
        match ask(cluster.rpc().connector(), &servers, action).await {
            Some(Standing::Removed) => {
                context.keeper.iter().for_each(|keeper| keeper.removed.cancel());
                return Objection::Removed;
            }
            Some(Standing::Copy { original }) => return Objection::Copy(RefusedCopy { original, servers }),
            Some(Standing::Good) if pool.ended().borrow().as_ref().is_some_and(is_conflict) => {
                return Objection::LostGossip;
            }
            // Each connection can be rejected, for example with an expired certificate.
            Some(Standing::Good) | None if is_rejected => sleep(PAUSES.max).await,
            Some(Standing::Good) | None => {}
        }
    }
}

/// Returns the servers that the agent with this data directory has known last.
pub fn stored_servers(data_dir: &Path) -> BTreeSet<SocketAddr> {
    let bytes = atomic_file::read(&data_dir.join(SERVERS_FILE)).ok().flatten();
    bytes.and_then(|bytes| serde_json::from_slice(&bytes).ok()).unwrap_or_default()
}

/// Stores the servers of an invitation for the first start of an agent. They may have other ports than its own.
pub fn store_first_servers(data_dir: &Path, servers: &[SocketAddr]) -> Result<(), String> {
    atomic_file::write(
        &data_dir.join(SERVERS_FILE),
        &serde_json::to_vec(servers).map_err(|error| error.to_string())?,
    )
}

/// Saves the current servers if one of them is not in `stored`.
async fn store_servers(context: &Context, stored: &mut BTreeSet<SocketAddr>) {
    let current = BTreeSet::from_iter(addresses(context.cluster.rpc()));
    let Some(data_dir) = context.data_dir.as_ref().filter(|_| !current.is_subset(stored)) else { return };
    let path = data_dir.join(SERVERS_FILE);
    let bytes = serde_json::to_vec(&current).unwrap_or_default();
    if let Ok(Ok(())) = spawn_blocking(move || atomic_file::write(&path, &bytes)).await {
        *stored = current;
    }
}

fn is_conflict(reason: &lictor_gossip::EndReason) -> bool {
    matches!(reason, lictor_gossip::EndReason::Conflict(_))
}

/// Sends a request for the standing to all servers at once. Any objection counts, because the other servers may not know
/// its reason yet. `None` if no server has responded.
pub async fn ask(connector: &Connector, servers: &[SocketAddr], action: HostAction) -> Option<Standing> {
    let request = HostRequest { action, origin: None, id: None };
    let send = |server: &SocketAddr| timeout(SERVER_WAIT, request.send(connector, *server));
    let mut responses: FuturesUnordered<_> = servers.iter().map(send).collect();
    let mut standing = None;
    while let Some(response) = responses.next().await {
        match response {
            Ok(Ok(HostResponse::Standing(Standing::Good))) => standing = Some(Standing::Good),
            Ok(Ok(HostResponse::Standing(objection))) => return Some(objection),
            _ => {}
        }
    }
    standing
}

impl RefusedCopy {
    /// Returns `None` if the data directory has no such file.
    pub fn read(data_dir: &Path) -> Result<Option<RefusedCopy>, String> {
        let path = data_dir.join(COPY_FILE);
        let invalid = |_| format!("{}: the file is damaged; expected JSON from lictor", path.display());
        atomic_file::read(&path)?.map(|bytes| serde_json::from_slice(&bytes).map_err(invalid)).transpose()
    }

    pub fn write(&self, data_dir: &Path) -> Result<(), String> {
        let bytes = serde_json::to_vec(self).map_err(|error| error.to_string())?;
        atomic_file::write(&data_dir.join(COPY_FILE), &bytes)
    }
}
