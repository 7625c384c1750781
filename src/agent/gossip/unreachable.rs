//! Reports the members that keep failing and returning because no connection reaches them, as behind NAT or a firewall.
//!
//! A member that has just returned is running. So if it does not respond to a ping over TCP, the fault is in the network.

use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, Instant},
};

use futures_util::future::join_all;
use imbl::ordmap::DiffItem;

use lictor_catalog::{Key, fold_key};
use lictor_cluster::{Cluster, now, problems::Code};
use lictor_gossip::{Members, Pool, Status};
use lictor_io::{
    driver::Driver,
    pace::{SLOW, STEADY},
    supervisor::Cause,
};
use lictor_raft::Raft;

/// The members that have not responded after a return.
#[derive(Default)]
struct Unreachable(BTreeMap<Key, Returns>);

/// How often a member has returned since it last responded, and when it did so last.
struct Returns {
    count: usize,
    last: Instant,
}

/// Number of returns without a response from which a member is reported. A single ping can be lost.
const RETURNS_MIN: usize = 2;
/// Time without a further return after which a member is forgotten.
const MEMORY: Duration = Duration::from_secs(300);
/// Maximum number of members that are followed. Further ones are not pinged, so the end of a partition causes few pings.
const MEMBERS_MAX: usize = 16;

/// Follows the members while this server leads. Never returns.
pub async fn watch(cluster: Arc<Cluster>, pool: Pool) {
    let job = cluster.supervisor().job(Code::HostUnreachable);
    let driver = Driver::new(cluster.supervisor(), "testing members that have returned");
    let driver = driver.on_change(pool.members()).every(SLOW).resting(STEADY);
    let mut before = Members::new();
    let mut unreachable = Unreachable::default();
    let round = async move || {
        let members = pool.members().borrow().without(&fold_key(&cluster.identity().node_name));
        let former = std::mem::replace(&mut before, members.clone());
        if !cluster.raft().is_some_and(Raft::is_leader) {
            unreachable = Unreachable::default();
            return job.succeeded();
        }

        unreachable.follow(&former, &members, now());
        let alive = unreachable.0.keys().filter_map(|key| Some((key.clone(), members.get(key)?)));
        let alive = alive.filter(|(_, member)| member.status == Status::Alive);
        let pings = Vec::from_iter(alive.map(|(key, member)| {
            let ping = pool.ping(member.name.clone());
            async { ping.await.responds().then_some(key) }
        }));
        for key in join_all(pings).await.into_iter().flatten() {
            unreachable.0.remove(&key);
        }

        job.set(unreachable.causes(&members));
        job.escalate();
    };
    driver.run(round).await
}

impl Unreachable {
    /// Counts the members that have returned, and forgets those that have stopped doing so.
    fn follow(&mut self, before: &Members, after: &Members, now: Instant) {
        self.0.retain(|key, returns| now < returns.last + MEMORY && after.contains_key(key));
        for item in before.diff(after) {
            // A member has a new generation after each failure, even if that was too brief to be seen here.
            if let DiffItem::Update { old: (_, old), new: (key, new) } = item
                && new.status == Status::Alive
                && new.generation > old.generation
                && (self.0.len() < MEMBERS_MAX || self.0.contains_key(key))
            {
                let count = self.0.get(key).map_or(0, |returns| returns.count) + 1;
                self.0.insert(key.clone(), Returns { count, last: now });
            }
        }
    }

    fn causes(&self, members: &Members) -> BTreeMap<String, Cause> {
        let repeated = self.0.iter().filter(|(_, returns)| returns.count >= RETURNS_MIN);
        let causes = repeated.filter_map(|(key, _)| members.get(key)).map(|member| {
            let node = member.name.to_string();
            let text = format!("{node} at {}, TCP port {}", member.address.ip(), member.address.port());
            (node.clone(), Cause { node, ..Cause::new(text) })
        });
        causes.collect()
    }
}
