//! Passes to the DNS server which members have failed, left or fallen silent, and what members report about their instances.

use std::{sync::Arc, time::Duration};

use tokio::time::sleep;

use crate::gossip::health_reports::{Receiver, is_cut_off};
use lictor_catalog::fold;
use lictor_cluster::{Cluster, now, problems::Code};
use lictor_dns::{CatalogState, Published, has_returned};
use lictor_gossip::{IsReturned, Pool};
use lictor_io::health_timers::{DOUBT_DELAY, EVIDENCE_INTERVAL, WRITE_WAIT};
use lictor_local::Registrations;
use lictor_raft::Raft;

/// Pause after changes of members that do not concern the DNS server.
const CHECK_PAUSE: Duration = Duration::from_millis(50);

/// Updates the failed hosts in `published`.
pub async fn publish(
    cluster: Arc<Cluster>,
    registrations: Arc<Registrations>,
    pool: Pool,
    published: Published,
) {
    let (mut members, mut receiver) = (cluster.members(), Receiver::default());
    let mut silent = pool.silent_hosts(returned_hosts(&cluster, &published)).await;
    let own_name = fold(&cluster.identity().node_name).into_owned();
    let agrees = cluster.supervisor().job(Code::GossipDisagrees);
    let recorded = cluster.supervisor().job(Code::FailuresNotRecorded);
    let mut stale_at = now();
    loop {
        // Read what gossip shows.
        let current = members.borrow_and_update().clone();
        receiver.set_cut_off(current.get(&*own_name).is_some_and(|own| own.announces_cut_off()));
        receiver.follow(current, now());
        receiver.set_silent(&silent.borrow_and_update());
        if receiver.has_reports() {
            receiver.set_signed(pool.requires_proofs().await, now());
        }

        // Compare it with the catalog.
        let state = published.freshness.of_catalog();
        let may_lack_writes = match state {
            CatalogState::Forwarded => is_cut_off(&cluster, &registrations),
            _ => !published.freshness.has_all_writes(),
        };
        let is_stale = may_lack_writes || state == CatalogState::LacksFailures;
        if is_stale {
            receiver.leave_out_failed();
        }
        // A server with access control has one catalog for its own DNS queries, and derives others from the whole one.
        let catalogs = [published.catalog.load_full(), cluster.published().load_full()];
        let age = cluster.catalog_age().unwrap_or_default();
        let confirmed = (!may_lack_writes).then(|| now().checked_sub(age).unwrap_or_else(now));
        let all = || catalogs.iter().flatten().map(|it| &**it);
        let lacks_reports = receiver.compare(confirmed, all(), now());
        // A returning leader may not have received the reports yet, so a server answers itself in the meantime.
        let may_answer = state != CatalogState::Forwarded || cluster.raft().is_some_and(Raft::is_complete);
        published.freshness.set_lacks_reports(lacks_reports && may_answer);
        cluster.set_lacks_reports(lacks_reports && may_answer);

        // Report the differences.
        cluster.set_cut_off_hosts(receiver.cut_off());
        if let Some(server) = cluster.server() {
            // The time is limited, because the leader may never agree with the gossip of this server.
            stale_at = if is_stale { now() } else { stale_at };
            let awaits_leader = now() < stale_at + DOUBT_DELAY + WRITE_WAIT;
            let lacks_failures = awaits_leader && receiver.left_out().next().is_some();
            server.set_lacks_failures(lacks_failures);
            // Only the leader reports this. Otherwise every agent would send the same problem at once.
            if lacks_failures && !is_stale && server.raft().is_leader() {
                recorded.failed(format!("number of such hosts: {}", receiver.left_out().count()));
                recorded.escalate();
            } else {
                recorded.succeeded();
            }
        }
        match receiver.left_out().count() {
            count @ 1.. if state == CatalogState::Current => {
                agrees.failed(format!("number of such hosts: {count}"))
            }
            _ => agrees.succeeded(),
        }

        // Publish the result, and wait for a reason to compare again.
        let changed = receiver.take_changed(all());
        let pause = if changed.is_some() || !receiver.is_idle() { EVIDENCE_INTERVAL } else { CHECK_PAUSE };
        if let Some(hosts) = changed {
            let has_corrections = hosts.corrections().is_some() || hosts.silent().is_some();
            published.failed_hosts.store(Arc::new(hosts));
            published.freshness.set_has_corrections(has_corrections);
        }
        drop(catalogs);
        // An election can be shorter than the pause. The failed hosts that its stale responses leave out must not return.
        let must_notice = state == CatalogState::Current && !receiver.is_idle() && receiver.sees_majority();
        let next_change = async {
            tokio::select! {
                () = sleep(pause) => {}
                () = published.freshness.stale(), if must_notice => {}
            }
            if receiver.is_idle() { members.changed().await } else { Ok(()) }
        };
        let change = tokio::select! {
            change = next_change => change,
            change = silent.changed() => change,
        };
        if change.is_err() {
            // Gossip has ended.
            return;
        }
    }
}

/// Returns the function that tells gossip which suspected hosts matter to the clients of this agent. All do on a server, because
/// it also answers for other agents, from other catalogs.
fn returned_hosts(cluster: &Cluster, published: &Published) -> IsReturned {
    let is_server = cluster.server().is_some();
    let catalog = published.catalog.clone();
    Box::new(move |node| {
        is_server || catalog.load().as_deref().is_some_and(|catalog| has_returned(catalog, node))
    })
}
