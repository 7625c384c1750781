//! Changes the keys of a pool in steps, so that members at neighbouring steps understand each other.
//!
//! Only servers go on by the clock. Client agents follow them, so they stay together if all servers are lost halfway.

use std::{
    collections::BTreeSet,
    net::SocketAddr,
    time::{Duration, Instant},
};

use tokio::time::timeout;

use super::key_wait::KeyWait;
use lictor_catalog::Secret;
use lictor_cluster::now;
use lictor_gossip::{Key, Operation, Pool};
use lictor_rpc::KeyStep;

/// The change of one pool.
pub(super) struct Steps {
    pub target: Vec<Secret>,
    /// The step that the pool has reached. `None` before the first.
    pub step: Option<KeyStep>,
    /// The latest step that a server is known to have reached with these keys.
    pub of_servers: KeyStep,
    /// The time at which a server takes the next step.
    due: Instant,
    wait: KeyWait,
    /// The time from which this server knows the hosts for which it may have to wait.
    joined_at: Instant,
}

/// Time for which a server stays at a step, so that all members can fetch the keys and hear of the step.
const PAUSE: Duration = Duration::from_secs(4);
const PAUSE_PER_MEMBER: Duration = Duration::from_millis(4);

/// Time that a restarted server gets to find the members, before it uses a new key on its own.
const JOIN_TIME: Duration = Duration::from_secs(10);

/// Longest wait for the disk. The pool uses the keys before it has saved them.
const SAVE_WAIT: Duration = Duration::from_secs(1);

impl Steps {
    pub fn new(target: Vec<Secret>) -> Steps {
        Steps {
            target,
            step: None,
            of_servers: KeyStep::Accept,
            due: now(),
            wait: KeyWait::new(),
            joined_at: now(),
        }
    }

    /// Continues the change that a restart may have interrupted.
    pub fn resume(target: Vec<Secret>) -> Steps {
        Steps { joined_at: now() + JOIN_TIME, ..Steps::new(target) }
    }

    /// Returns whether the pool has only the wanted keys, or there are none.
    pub fn is_done(&self) -> bool {
        self.target.is_empty() || self.step == Some(KeyStep::Drop)
    }

    /// Returns whether this server delays the change, because many hosts lack the new key.
    pub fn waits_for_hosts(&self) -> bool {
        self.step == Some(KeyStep::Accept) && self.wait.is_waiting
    }

    /// Takes the steps that are due. `hosts` returns the members for which a server may wait.
    pub async fn advance(
        &mut self,
        pool: &Pool,
        is_server: bool,
        hosts: &(dyn Fn() -> BTreeSet<SocketAddr> + Sync),
    ) {
        while !self.is_done() {
            let members = pool.members().borrow().len();
            let next = match self.step {
                step if step < Some(self.of_servers) => self.of_servers,
                _ if !is_server || members > 1 && now() < self.due => return,
                Some(KeyStep::Accept) => KeyStep::Use,
                _ => KeyStep::Drop,
            };
            let Some(current) = current_keys(pool).await else { return };
            let keys = keys_at(next, &current, &self.target);
            let pause = PAUSE + PAUSE_PER_MEMBER * members as u32;
            // A new primary key cuts off the hosts that lack it, so the first server that would use it waits for them.
            let new_primary =
                keys.first().filter(|key| next > self.of_servers && current.first() != Some(*key));
            if new_primary.is_some() && now() < self.joined_at {
                return;
            }
            if let Some(key) = new_primary.and_then(|key| Key::parse(&key.0).ok())
                && let Some(due) = self.wait.test(pool, key, hosts(), pause).await
            {
                self.due = due;
                return;
            }
            if !is_same(&keys, &current) {
                let keys = keys.iter().filter_map(|key| Key::parse(&key.0).ok()).collect();
                let _logs_its_failure =
                    timeout(SAVE_WAIT, pool.keyring(Operation::Replace(keys), true)).await;
            }
            self.due = now() + if needs_pause(next, &current, &self.target) { pause } else { Duration::ZERO };
            self.step = Some(if is_same(&keys, &self.target) { KeyStep::Drop } else { next });
        }
    }
}

/// Returns the keys of a pool, with the primary one first. `None` if it has ended, or waits for its disk.
pub(crate) async fn current_keys(pool: &Pool) -> Option<Vec<Secret>> {
    let report = timeout(SAVE_WAIT, pool.keyring(Operation::List, true)).await.ok()?.ok()?;
    let others = report.keys.keys().filter(|key| !report.primary.contains_key(*key));
    Some(report.primary.keys().chain(others).map(|key| Secret(key.as_str().into())).collect())
}

fn keys_at(step: KeyStep, current: &[Secret], target: &[Secret]) -> Vec<Secret> {
    let (first, further) = match step {
        KeyStep::Accept => (current, target),
        KeyStep::Use => (target, current),
        KeyStep::Drop => (target, &[][..]),
    };
    first.iter().chain(further.iter().filter(|key| !first.contains(key))).cloned().collect()
}

/// Returns whether other members must get time after this step. `current` are the keys before it.
fn needs_pause(step: KeyStep, current: &[Secret], target: &[Secret]) -> bool {
    match step {
        KeyStep::Accept => target.first().is_some_and(|primary| !current.contains(primary)),
        KeyStep::Use => current.iter().any(|key| !target.contains(key)),
        KeyStep::Drop => false,
    }
}

fn is_same(first: &[Secret], second: &[Secret]) -> bool {
    first.first() == second.first()
        && first.len() == second.len()
        && first.iter().all(|key| second.contains(key))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn members_at_neighbouring_steps_accept_the_key_of_each_other() {
        let keys = |text: &str| Vec::from_iter(text.chars().map(|key| Secret(key.to_string().into())));
        for (current, target, expected) in [
            ("a", "b", ["ab+", "ba+", "b"]),
            ("a", "ab", ["ab", "ab", "ab"]),
            ("ab", "ba", ["ab", "ba", "ba"]),
            ("ba", "b", ["ba", "ba+", "b"]),
            ("ba", "c", ["bac+", "cba+", "c"]),
        ] {
            let (mut current, target) = (keys(current), keys(target));
            for (step, expected) in [KeyStep::Accept, KeyStep::Use, KeyStep::Drop].into_iter().zip(expected) {
                assert_eq!(needs_pause(step, &current, &target), expected.ends_with('+'), "{expected}");
                current = keys_at(step, &current, &target);
                assert!(current == keys(expected.trim_end_matches('+')), "{expected}");
            }
        }
    }
}
