//! Reads the configuration keys for requests between agents. As in Consul, they are in the blocks `limits`
//! and `performance`.

use std::time::Duration;

use crate::{
    agent,
    input::reader::Fields,
    unsupported_keys::{PERFORMANCE, take_unsupported},
};
use lictor_rpc::{Limits, Settings};

/// Reads the RPC keys of the block `limits`. The caller reads the others.
pub fn read_limits(limits: &mut Fields, rpc: &mut Limits, client: &mut Settings) {
    rpc.connections_per_address_max =
        limits.count("rpc_max_conns_per_client", u32::MAX).unwrap_or(rpc.connections_per_address_max);
    rpc.handshake_wait = read_timeout(limits, "rpc_handshake_timeout").unwrap_or(rpc.handshake_wait);
    client.time_limit = read_timeout(limits, "rpc_client_timeout").unwrap_or(client.time_limit);
}

/// Reads the block `performance`.
pub fn read_performance(top: &mut Fields, agent: &mut agent::Settings) {
    let Some(mut block) = top.block("performance") else { return };
    let client = &mut agent.rpc;
    client.leader_wait = read_timeout(&mut block, "rpc_hold_timeout").unwrap_or(client.leader_wait);
    agent.raft_multiplier = block.between("raft_multiplier", 1..=10).unwrap_or(agent.raft_multiplier);
    take_unsupported(&mut block, PERFORMANCE);
    block.finish();
}

/// Reads a timeout. 0 selects the default.
fn read_timeout(block: &mut Fields, key: &str) -> Option<Duration> {
    block.duration(key).filter(|timeout| !timeout.is_zero())
}
