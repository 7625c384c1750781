//! Limits how many followers receive the complete catalog at the same time. The others wait, and use their old replica.

use std::{collections::HashMap, sync::Mutex, time::Duration};

use tokio::{
    sync::Notify,
    time::{Instant, timeout_at},
};

use lictor_io::mutex::lock;

#[derive(Default)]
pub struct Transfers {
    /// Start times of the running transfers, by follower.
    running: Mutex<HashMap<u64, Instant>>,
    ended: Notify,
}

/// Maximum number of followers that receive the complete catalog at the same time. The next one starts when one ends.
const RUNNING_MAX: usize = 32;
/// Time after which a transfer does not count towards `RUNNING_MAX`, because its follower may have stopped reading.
const TIME_MAX: Duration = Duration::from_secs(30);

impl Transfers {
    /// Waits until this follower may start a transfer. Returns `false` at the deadline.
    pub async fn start(&self, follower: u64, deadline: Instant) -> bool {
        while !self.try_start(follower) {
            if timeout_at(deadline, self.ended.notified()).await.is_err() {
                return false;
            }
        }
        true
    }

    fn try_start(&self, follower: u64) -> bool {
        let (mut running, now) = (lock(&self.running), Instant::now());
        running.retain(|_, start| now - *start < TIME_MAX);
        let is_free = running.len() < RUNNING_MAX;
        if is_free {
            running.insert(follower, now);
        }
        is_free
    }

    /// Ends the transfer of a follower, if it has one.
    pub fn end(&self, follower: u64) {
        if lock(&self.running).remove(&follower).is_some() {
            self.ended.notify_one();
        }
    }
}
