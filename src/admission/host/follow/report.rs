//! Reports to the servers that this client agent has completed a step of a rotation.
//!
//! Gossip would carry each report to every host, which would have to verify it. It is therefore used only if a server does not
//! confirm the report, and only by a few hosts.

use std::{collections::BTreeSet, net::SocketAddr};

use futures_util::future::join_all;
use tokio::{sync::watch, time::sleep};

use crate::{
    decide::progress::{FOLLOWER_TAG, Progress, Stage, TAG},
    host::fetch::Fetcher,
};
use lictor_gossip::Member;
use lictor_io::pace::{STEADY, URGENT_RETRIES};

/// Number of hosts that may report the steps of a rotation by gossip. Further ones keep trying to reach the leader.
const GOSSIP_REPORTS_MAX: usize = 32;

/// Reports each number in `completed`, which is `None` outside a rotation. Returns once its sender is gone.
pub(super) async fn report(fetcher: Fetcher, mut completed: watch::Receiver<Option<u64>>) {
    let mut has_tag = false;
    loop {
        let number = *completed.borrow_and_update();
        match number {
            Some(number) => tokio::select! {
                () = async {
                    report_to_servers(&fetcher, number, has_tag).await;
                    has_tag = true;
                    set_tag(&fetcher, Some(Progress { number, stage: Stage::Complete })).await;
                } => {}
                Ok(()) = completed.changed() => continue,
            },
            None if std::mem::take(&mut has_tag) => set_tag(&fetcher, None).await,
            None => {}
        }
        if completed.changed().await.is_err() {
            return;
        }
    }
}

/// Reports to each living server that may lead. Returns only if one does not confirm that, and gossip may carry the report.
async fn report_to_servers(fetcher: &Fetcher, number: u64, has_tag: bool) {
    let cluster = &fetcher.context.cluster;
    let mut confirmed = BTreeSet::new();
    let mut retries = 0;
    loop {
        let current = recipients(fetcher, number);
        confirmed.retain(|server| current.contains(server));
        let missing = Vec::from_iter(current.difference(&confirmed).copied());
        let results =
            join_all(Vec::from_iter(missing.iter().map(|(server, _)| fetcher.report(*server, number)))).await;
        confirmed.extend(
            missing.into_iter().zip(results).filter_map(|(server, is_done)| is_done.then_some(server)),
        );

        let members = cluster.member_count();
        let reporters = || cluster.members().borrow().values().filter(|member| has_report(member)).count();
        // A silent server may have announced meanwhile that it needs no report.
        let pause = if (&current - &confirmed).is_disjoint(&recipients(fetcher, number)) {
            // All hosts see a new leader at the same time.
            STEADY + cluster.rpc().spread()
        } else if has_tag || may_use_gossip(fastrand::usize(..members.max(1)), reporters) {
            return;
        } else {
            retries += 1;
            URGENT_RETRIES.pause(retries).max(cluster.rpc().retry_pause(retries - 1))
        };
        sleep(pause).await;
    }
}

/// Returns the servers that need a report of this number, each with its generation, because a server forgets reports when it
/// restarts.
fn recipients(fetcher: &Fetcher, number: u64) -> BTreeSet<(SocketAddr, u64)> {
    let has_moved_on =
        |server: &Member| Progress::of(server).is_some_and(|progress| progress.number > number);
    let servers =
        fetcher.living_servers().filter(|server| server.tag(FOLLOWER_TAG).is_none() && !has_moved_on(server));
    servers.filter_map(|server| Some((server.rpc_address()?, server.generation))).collect()
}

fn has_report(member: &Member) -> bool {
    member.status.is_present() && !member.is_server() && member.tag(TAG).is_some()
}

/// Returns whether one more host may report by gossip. `lot` is a random number below that of the members. It limits the hosts
/// that fail at the same moment, and cannot count each other yet.
fn may_use_gossip(lot: usize, reporters: impl FnOnce() -> usize) -> bool {
    lot < GOSSIP_REPORTS_MAX && reporters() < GOSSIP_REPORTS_MAX
}

/// Sets the tag, as soon as the other tags leave enough space.
async fn set_tag(fetcher: &Fetcher, progress: Option<Progress>) {
    let text = || progress.map(|progress| progress.to_string().into());
    while let Ok(Err(_)) = fetcher.context.pool.set_tag(TAG.into(), text()).await {
        sleep(STEADY).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn few_of_five_thousand_late_hosts_report_by_gossip() {
        let first = (0..5000).filter(|lot| may_use_gossip(*lot, || 0)).count();
        assert_eq!(first, GOSSIP_REPORTS_MAX);
        assert!(!(0..5000).any(|lot| may_use_gossip(lot, || first)));
    }
}
