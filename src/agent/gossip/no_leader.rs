//! Announces by gossip that this server has no leader. Client agents then know that the fault is not their own.

use std::{sync::Arc, time::Instant};

use super::health_reports::is_cut_off;
use lictor_cluster::{Cluster, now};
use lictor_gossip::{Member, Pool};
use lictor_io::{
    driver::{Driver, Run},
    health_timers::OUTAGE_MIN,
    pace::STEADY,
};
use lictor_local::Registrations;

/// Sets the tag once an outage has lasted longer than an election, and removes it at its end. Returns only on a client agent.
pub async fn announce(cluster: Arc<Cluster>, registrations: Arc<Registrations>, pool: Pool) {
    let Some(leadership) = cluster.raft().map(|raft| raft.leadership()) else { return };
    let driver =
        Driver::new(cluster.supervisor(), "announcing a missing leader").on_change(leadership).every(STEADY);
    let mut due: Option<Instant> = None;
    let mut is_announced = false;
    let follow = async move || {
        due = is_cut_off(&cluster, &registrations).then(|| due.unwrap_or_else(|| now() + OUTAGE_MIN));
        let wait = due.map(|due| due.saturating_duration_since(now()));
        let lacks_leader = wait.is_some_and(|wait| wait.is_zero());
        // If a health report leaves no space for the tag, the next run tries again.
        if lacks_leader != is_announced
            && pool.set_tag(Member::NO_LEADER_TAG.into(), lacks_leader.then(|| "1".into())).await
                == Ok(Ok(()))
        {
            is_announced = lacks_leader;
        }
        wait.filter(|_| !lacks_leader).map_or(Run::Done, Run::Again)
    };
    driver.run(follow).await
}
