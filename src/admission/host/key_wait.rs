//! Keeps a server from using a new gossip key while many hosts lack it.
//!
//! The server tests the hosts at their gossip port. That needs no handshake, and finds a key that was sent but has not arrived.

use std::{
    collections::BTreeSet,
    net::SocketAddr,
    time::{Duration, Instant},
};

use futures_util::{StreamExt, stream};
use tokio::time::timeout;

use crate::context::Context;
use lictor_catalog::{Catalog, Subscribe};
use lictor_cluster::now;
use lictor_gossip::{Key, Kind, Member, Pool, Status};
use lictor_rpc::HostSecrets;

/// The wait of one server for one key.
pub(super) struct KeyWait {
    /// The hosts that are tested. They stay the same, because repeated draws would end the wait by chance.
    sample: BTreeSet<SocketAddr>,
    confirmed: BTreeSet<SocketAddr>,
    deadline: Instant,
    /// Whether the last test has found too many hosts without the key.
    pub is_waiting: bool,
}

/// Longest time for which a new gossip key is not used, because many hosts lack it.
pub(super) const WAIT_MAX: Duration = Duration::from_secs(120);
/// Maximum number of hosts that a server tests for a new gossip key. In a larger pool, it chooses them at random.
const SAMPLE_MAX: usize = 256;
/// Maximum number of tests at the same time.
const TESTS_MAX: usize = 64;
/// Time limit for one round of tests. A host that accepts the connection and stays silent counts as lacking the key.
const ROUND_WAIT: Duration = Duration::from_secs(1);

impl KeyWait {
    pub fn new() -> KeyWait {
        KeyWait {
            sample: BTreeSet::new(),
            confirmed: BTreeSet::new(),
            deadline: now() + WAIT_MAX,
            is_waiting: false,
        }
    }

    /// Tests the hosts, and returns the time of the next test. `None` if the key may be used. `pause` is the usual time of a step.
    pub async fn test(
        &mut self,
        pool: &Pool,
        key: Key,
        hosts: BTreeSet<SocketAddr>,
        pause: Duration,
    ) -> Option<Instant> {
        let was_waiting = std::mem::take(&mut self.is_waiting);
        if now() >= self.deadline {
            return None;
        }
        self.sample.retain(|host| hosts.contains(host));
        let added = fastrand::choose_multiple(
            hosts.difference(&self.sample).copied(),
            SAMPLE_MAX - self.sample.len(),
        );
        self.sample.extend(added);
        self.is_waiting = timeout(ROUND_WAIT, self.have_enough(pool, key, was_waiting)).await != Ok(true);
        if self.is_waiting && !was_waiting {
            tracing::info!(
                "many hosts lack the new gossip key, so the old one stays in use for up to two minutes"
            );
        }
        // After a wait, the last hosts are probably still fetching the key.
        let delay = if self.is_waiting { Some(pause / 4) } else { was_waiting.then_some(pause) };
        delay.map(|delay| self.deadline.min(now() + delay))
    }

    /// Returns whether enough hosts have the key, as soon as that is known. A wait that has begun needs all of them, because
    /// slow servers would otherwise cut off the last tenth.
    async fn have_enough(&mut self, pool: &Pool, key: Key, needs_all: bool) -> bool {
        let mut open = Vec::from_iter(&self.sample - &self.confirmed);
        fastrand::shuffle(&mut open);
        let mut lacking = open.len();
        let tests = Vec::from_iter(open.into_iter().map(|host| confirm(pool.clone(), host, key.clone())));
        let mut tests = stream::iter(tests).buffer_unordered(TESTS_MAX);
        while needs_all && lacking > 0 || are_too_many(lacking, self.sample.len()) {
            let Some(confirmed) = tests.next().await else { return false };
            lacking -= usize::from(confirmed.is_some());
            self.confirmed.extend(confirmed);
        }
        true
    }
}

async fn confirm(pool: Pool, host: SocketAddr, key: Key) -> Option<SocketAddr> {
    (!pool.may_lack_key(host, key).await).then_some(host)
}

fn are_too_many(lacking: usize, living: usize) -> bool {
    lacking >= 3 && lacking * 10 > living
}

/// Returns the gossip addresses of the living members that may fetch these secrets.
pub(super) fn entitled_hosts(context: &Context, kind: Kind, secrets: &HostSecrets) -> BTreeSet<SocketAddr> {
    let catalog = context.cluster.raft().map(|raft| raft.catalog()).unwrap_or_default();
    let members =
        if kind == Kind::Lan { context.pool.members().borrow().clone() } else { context.wan_members() };
    let living = members.values().filter(|member| member.status == Status::Alive);
    living
        .filter(|member| is_entitled(&catalog, member, kind, secrets))
        .map(|member| member.address)
        .collect()
}

/// Returns whether a member was invited and not removed. In a secondary datacenter, the secrets can show a removal first.
fn is_entitled(catalog: &Catalog, member: &Member, kind: Kind, secrets: &HostSecrets) -> bool {
    let node =
        member.name.rsplit_once('.').filter(|_| kind == Kind::Wan).map_or(&*member.name, |(node, _)| node);
    let tokens = catalog.host_tokens(member.tag_or_empty("dc"), node);
    let mut keys = tokens.filter_map(|token| Some(token.host.as_ref()?.agent.as_ref()?.key));
    keys.any(|key| secrets.client_keys.contains(&key) || secrets.server_keys.contains(&key))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn change_waits_for_more_than_a_tenth_and_at_least_three_hosts() {
        for (lacking, living, expected) in
            [(2, 3, false), (3, 4, true), (3, 29, true), (3, 30, false), (26, 256, true)]
        {
            assert_eq!(are_too_many(lacking, living), expected, "{lacking} of {living}");
        }
    }
}
