//! Carries Raft's messages to the other servers, over connections of their own. Their addresses come from gossip, so
//! that servers find each other even after all addresses have changed.

use std::sync::Arc;

use bytes::Bytes;

use crate::servers::member::ServerAddresses;
use lictor_raft::{Peer, Transport};
use lictor_rpc::{Lane, LaneError, Lanes, Pending};

pub struct RaftTransport {
    pub lanes: Arc<Lanes>,
    pub addresses: Arc<ServerAddresses>,
}

impl Transport for RaftTransport {
    fn call(&self, to: &Peer, lane: Lane, request: Bytes) -> Pending<Result<Bytes, LaneError>> {
        let address = self.addresses.get(to.node_id).unwrap_or(to.address);
        let lanes = self.lanes.clone();
        Box::pin(async move { lanes.call(address, lane, request).await })
    }
}
