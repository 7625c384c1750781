//! Decides which commands a leader may write: those that all servers understand.
//!
//! The Raft configuration contains the version of each server. So a new leader knows it at once, also that of a server
//! that does not respond.

use std::{collections::BTreeMap, sync::atomic::Ordering};

use crate::{Raft, ServerId};
use lictor_catalog::{COMMAND_VERSION, COMMAND_VERSION_MIN, Subscribe};
use lictor_io::pace::{QUICK, poll};

impl Raft {
    /// Returns the newest command version that a leader may write.
    pub fn command_version(&self) -> u32 {
        let fixed = self.fixed_command_version.load(Ordering::Relaxed);
        if fixed != 0 {
            return fixed;
        }
        let others = self.command_versions().into_iter().filter(|(id, _)| *id != self.id());
        let oldest = others.map(|(_, version)| version.unwrap_or(0)).fold(COMMAND_VERSION, u32::min);
        if oldest == COMMAND_VERSION { oldest } else { oldest.max(self.required_command_version()) }
    }

    /// Waits until all servers are known to understand a command version. The Raft configuration lacks their versions for a
    /// moment after a datacenter is created, and has outdated ones after an upgrade.
    pub async fn wait_for_command_version(&self, version: u32) {
        poll(QUICK, || self.command_version() >= version).await;
    }

    /// Returns the lowest command version of the servers whose version is known.
    pub fn oldest_known_command_version(&self) -> u32 {
        match self.fixed_command_version.load(Ordering::Relaxed) {
            0 => self.command_versions().into_values().flatten().fold(COMMAND_VERSION, u32::min),
            fixed => fixed,
        }
    }

    /// Returns the command version that a server needs for the data that the catalog already has. An older server
    /// cannot follow the leader in any case, so it is no reason to reject such commands.
    pub fn required_command_version(&self) -> u32 {
        self.catalog().version().max(COMMAND_VERSION_MIN)
    }

    /// Returns the command version of each server in the Raft configuration, if it is stored there.
    pub fn command_versions(&self) -> BTreeMap<ServerId, Option<u32>> {
        let metrics = self.consensus.server_metrics();
        let metrics = metrics.borrow();
        metrics.membership_config.nodes().map(|(id, stored)| (*id, stored.command_version)).collect()
    }

    /// Sets the newest command version that all servers understand, whatever the Raft configuration says. Newer
    /// commands are rejected. For tests and benchmarks.
    pub fn set_command_version(&self, version: u32) {
        self.fixed_command_version.store(version, Ordering::Relaxed);
    }
}
