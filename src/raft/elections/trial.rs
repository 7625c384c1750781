//! Runs a trial, which tests whether this server could commit an entry. [`progress`](super::progress) decides when.

use std::time::Duration;

use futures_util::StreamExt;
use tokio::time::timeout;

use super::progress::Obstacle;
use crate::{
    ServerId,
    messaging::{
        messages::{Request, Response, padding},
        network::Network,
        voter_calls::{Electorate, call_voters},
    },
    storage::{
        disk_space::{FreeSpace, Space},
        log::Log,
    },
};
use lictor_io::net::has_free_descriptor;
use lictor_rpc::Lane;

/// Size of the padding of a probe and of its response. It fills even a jumbo frame.
pub const PROBE_BYTES: usize = 10_000;

/// Tests this server and a majority of the voters, within `limit`.
pub async fn run(
    network: &Network,
    log: &Log,
    space: &FreeSpace,
    electorate: &Electorate,
    limit: Duration,
) -> Result<(), Obstacle> {
    if !has_free_descriptor() {
        return Err(Obstacle::Descriptors);
    }
    match tokio::join!(syncs_within(log, space, limit), reaches_majority(network, electorate, limit)) {
        (false, _) => Err(Obstacle::Disk),
        (true, false) => Err(Obstacle::Majority),
        (true, true) => Ok(()),
    }
}

/// Returns whether the disk of this server completes a write within `limit`.
pub async fn syncs_within(log: &Log, space: &FreeSpace, limit: Duration) -> bool {
    // Test writes must not use up the space that is left for votes.
    if space.level() == Space::Exhausted || log.activity().writing_for() > Some(limit) {
        return false;
    }
    let test = async {
        match log.activity().observe().await {
            Some(took) => took <= limit,
            None => log.test_write().await.is_ok(),
        }
    };
    timeout(limit, test).await.unwrap_or(false)
}

/// Returns whether a majority receives a probe over the connections for log entries, and syncs within `limit`.
async fn reaches_majority(network: &Network, electorate: &Electorate, limit: Duration) -> bool {
    let probe = || Request::Probe { limit_millis: limit.as_millis() as u64, padding: padding(PROBE_BYTES) };
    let mut responses = call_voters(network, electorate, Lane::Log, limit, probe);
    let mut passed: Vec<ServerId> = vec![network.id()];
    while !electorate.voters.is_majority(&passed) {
        match responses.next().await {
            Some((server, Ok(Response::Probed { .. }))) => passed.push(server),
            Some(_) => {}
            None => return false,
        }
    }
    true
}
