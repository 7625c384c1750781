//! Decides when an ephemeral host is gone for good.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use uuid::Uuid;

use lictor_gossip::Status;

/// Time after which the leader removes an ephemeral host that has failed.
const FAILED_TIME: Duration = Duration::from_secs(60 * 60);
/// Time after which the leader removes an ephemeral host that has left. A running host refutes a false leave before that.
const LEFT_TIME: Duration = Duration::from_secs(15);
/// Removals of failed hosts pause while at least `MANY` hosts, and more than `MANY_PERCENT` of all, have failed within one hour.
const MANY: usize = 3;
const MANY_PERCENT: usize = 30;

/// An invited host, as the leader of its datacenter sees it.
#[derive(Clone, Copy, Debug)]
pub struct Sighting {
    pub accessor: Uuid,
    pub is_ephemeral: bool,
    /// `None` if gossip has no member with its name.
    pub status: Option<Status>,
}

/// The ephemeral hosts that are not alive, by accessor ID. Each has whether it has left rather than failed, and since when.
#[derive(Default)]
pub struct Absences {
    absent: BTreeMap<Uuid, (bool, Instant)>,
    /// Since when each failed host, ephemeral or not, has been failed.
    failed: BTreeMap<Uuid, Instant>,
}

impl Absences {
    /// Records the current state of all hosts of a datacenter. Returns the accessor IDs of those that must be removed.
    pub fn follow(&mut self, hosts: &[Sighting], now: Instant) -> Vec<Uuid> {
        // If many hosts fail together, the network is probably broken. Their timers start again after that.
        let failed = hosts.iter().filter(|host| host.status == Some(Status::Failed));
        self.failed =
            failed.map(|host| (host.accessor, *self.failed.get(&host.accessor).unwrap_or(&now))).collect();
        let mut times = Vec::from_iter(self.failed.values().copied());
        times.sort();
        let together = times
            .iter()
            .enumerate()
            .map(|(at, first)| times.partition_point(|time| *time <= *first + FAILED_TIME) - at);
        let failed = together.max().unwrap_or(0);
        let are_many_failed = failed >= MANY && 100 * failed > MANY_PERCENT * hosts.len();

        let (before, mut gone) = (std::mem::take(&mut self.absent), Vec::new());
        for host in hosts.iter().filter(|host| host.is_ephemeral) {
            let has_left = match host.status {
                Some(Status::Alive | Status::Leaving) => continue,
                Some(Status::Failed) | None if are_many_failed => continue,
                Some(Status::Failed) | None => false,
                Some(Status::Left) => true,
            };
            let known = before.get(&host.accessor).filter(|(had_left, _)| *had_left == has_left);
            let since = known.map_or(now, |(_, since)| *since);
            self.absent.insert(host.accessor, (has_left, since));
            if now >= since + if has_left { LEFT_TIME } else { FAILED_TIME } {
                gone.push(host.accessor);
            }
        }
        gone
    }
}
