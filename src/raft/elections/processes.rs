//! Detects that two processes have the same Raft ID, because a data directory was copied. Their votes would count
//! twice.

use std::{
    collections::BTreeMap,
    net::SocketAddr,
    sync::{Arc, Mutex},
    time::Duration,
};

use tokio::time::timeout;

use crate::{
    Peer, ServerId,
    messaging::{
        messages::{Request, Response},
        network::Network,
    },
};
use lictor_io::{mutex::lock, task::spawn};
use lictor_rpc::Lane;

/// The address at which each Raft ID is in use. Clones share their state.
#[derive(Clone, Default)]
pub struct Processes(Arc<Mutex<BTreeMap<ServerId, SocketAddr>>>);

/// Time limit for the response of a process at its previous address.
const RESPONSE_WAIT: Duration = Duration::from_millis(500);

impl Processes {
    /// Checks a server that has opened a connection: its Raft ID, the random number of its process, and its address.
    /// `configured` is its address in the Raft configuration. If another process with its ID still responds at a
    /// previous address, that address is returned.
    pub async fn other_process(
        &self,
        network: &Network,
        (id, process): (ServerId, u64),
        address: SocketAddr,
        configured: Option<SocketAddr>,
    ) -> Option<SocketAddr> {
        let previous = self.addresses().get(&id).copied().or(configured).unwrap_or(address);
        if previous == address {
            self.addresses().insert(id, address);
            return None;
        }
        let (processes, network) = (self.clone(), network.clone());
        // The sender may close the connection before the check ends. Its next connection then finds the result.
        let check = spawn(async move {
            let peer = Peer { address: previous, ..Peer::default() };
            let response =
                timeout(RESPONSE_WAIT, network.send(id, &peer, Lane::Control, Request::Ping)).await;
            // A process may have several addresses.
            let is_other = matches!(response, Ok(Ok(Response::Done(found))) if found.process != process);
            if !is_other {
                processes.addresses().insert(id, address);
            }
            is_other
        });
        check.await.unwrap_or_default().then_some(previous)
    }

    fn addresses(&self) -> std::sync::MutexGuard<'_, BTreeMap<ServerId, SocketAddr>> {
        lock(&self.0)
    }
}
