//! Sends one request to all other voters at once.

use std::{collections::BTreeMap, time::Duration};

use futures_util::stream::FuturesUnordered;
use tokio::time::timeout;

use super::{
    messages::{Request, Response},
    network::Network,
};
use crate::{Peer, ServerId, elections::election::Voters};
use lictor_io::task::spawn;
use lictor_rpc::{Lane, LaneError, Pending};

/// The voters of the Raft configuration, and the addresses of all its servers.
pub struct Electorate {
    pub voters: Voters,
    pub peers: BTreeMap<ServerId, Peer>,
}

/// The response of each voter, or why there is none.
pub type Responses = FuturesUnordered<Pending<(ServerId, Result<Response, LaneError>)>>;

/// Returns the responses in the order of their arrival. Each call continues until `wait` has passed, also if the caller
/// no longer needs it, because a cancelled call closes its connection.
pub fn call_voters(
    network: &Network,
    electorate: &Electorate,
    lane: Lane,
    wait: Duration,
    request: impl Fn() -> Request,
) -> Responses {
    let calls = Responses::new();
    for (&server, peer) in &electorate.peers {
        if server == network.id() || !electorate.voters.contains(server) {
            continue;
        }
        let (network, peer, request) = (network.clone(), peer.clone(), request());
        let call = spawn(async move { timeout(wait, network.send(server, &peer, lane, request)).await.ok() });
        calls.push(Box::pin(async move {
            let timed_out = || Err(LaneError::Unreachable(format!("no response in {wait:?}")));
            (server, call.await.ok().flatten().unwrap_or_else(timed_out))
        }));
    }
    calls
}
