//! Decides whether a server connects to a host at its request. A host must not be able to explore the network of the servers.

use std::{
    net::IpAddr,
    time::{Duration, Instant},
};

use super::join;
use lictor_catalog::Catalog;
use lictor_io::{
    net::is_link_local,
    rate::{Bucket, Rate},
};
use lictor_rpc::ConnectBack;

/// Where the server itself listens.
pub struct OwnListeners {
    pub address: IpAddr,
    pub ports: Vec<u16>,
}

/// Why a server does not connect.
#[derive(Debug, PartialEq, thiserror::Error)]
pub enum Refusal {
    #[error("this server knows no host that has just joined with this token")]
    NoNewHost,
    #[error("a server does not connect to {0}")]
    Address(IpAddr),
    #[error("a server connects only to the ports of RPC and gossip")]
    Ports,
    #[error("this server is testing too many hosts")]
    Busy,
}

/// Limits how often a server connects to new hosts.
#[derive(Default)]
pub struct TestRate(Bucket);

impl TestRate {
    /// Rate of tests for all hosts together. Further hosts join without a test.
    const RATE: Rate = Rate { per_sec: 2.0, burst: 20.0 };

    /// Counts a test that is about to start.
    pub fn admit(&mut self, now: Instant) -> Result<(), Refusal> {
        match self.0.admit(Self::RATE, Duration::ZERO, now) {
            Some(_) => Ok(()),
            None => Err(Refusal::Busy),
        }
    }
}

/// The default ports of RPC and gossip.
const PORTS: [u16; 3] = [8300, 8301, 8302];

/// Checks a request. `now` is in nanoseconds since 1970.
pub fn check(catalog: &Catalog, request: &ConnectBack, own: &OwnListeners, now: u64) -> Result<(), Refusal> {
    // A host that fails the test withdraws its join, so only a host that can still withdraw needs the test.
    if !matches!(join::withdraw(catalog, &request.token, now), Ok(Some(_))) {
        return Err(Refusal::NoNewHost);
    }
    let address = request.address.to_canonical();
    let is_special = is_link_local(address) || address.is_unspecified() || address.is_multicast();
    let is_foreign_loopback = address.is_loopback() && !own.address.is_loopback();
    if is_special || is_foreign_loopback {
        return Err(Refusal::Address(address));
    }
    let is_known = |port| PORTS.contains(port) || own.ports.contains(port);
    if request.ports.len() > PORTS.len() || !request.ports.iter().all(is_known) {
        return Err(Refusal::Ports);
    }
    Ok(())
}
