//! Reports to the DNS server whether the catalogs of this agent are stale, and whether it may still use them.

use std::{sync::Arc, time::Duration};

use arc_swap::ArcSwap;
use tokio::{
    sync::watch,
    time::{Instant, timeout, timeout_at},
};

use lictor_cluster::{ReplicaState, Server, Staleness};
use lictor_dns::{self as dns, CatalogState, Freshness};
use lictor_io::{
    clock::next_round,
    health_timers::{MAX_STALE_MIN, REPLICA_LAG_MAX},
};
use lictor_raft::Leadership;
use lictor_rpc::StaleReason;

/// Interval at which a server that catches up with its leader checks whether it is done.
const CHECK_INTERVAL: Duration = Duration::from_millis(20);
/// Interval at which a server checks whether it lags, for example because its disk is full.
const LAG_INTERVAL: Duration = Duration::from_millis(500);

/// Updates `freshness` on a server.
pub async fn follow(server: Arc<Server>, freshness: Arc<Freshness>) {
    let raft = server.raft();
    let (mut leadership, mut follows_since) = (raft.leadership(), None);
    loop {
        let current = *leadership.borrow_and_update();
        let follows = matches!(current, Leadership::Follows { .. });
        let staleness = server.staleness();
        server.pass_on_staleness(staleness);

        // After an outage, the gossip of a new leader may still have living hosts as failed, or lack a failure. So a server
        // first gets time to catch up, before it forwards queries to that leader.
        follows_since = follows.then(|| follows_since.unwrap_or_else(Instant::now));
        let has_had_time = follows_since.is_some_and(|since| since.elapsed() >= REPLICA_LAG_MAX);
        let cannot_catch_up = follows && raft.is_disk_exhausted();
        let state = match staleness.reason() {
            // The leader answers for a server that lacks its entries.
            Some(StaleReason::Lags) if has_had_time || cannot_catch_up => CatalogState::Forwarded,
            Some(StaleReason::Starting) if cannot_catch_up => CatalogState::Forwarded,
            Some(StaleReason::Starting) => CatalogState::Incomplete,
            _ => state_for(staleness),
        };
        if freshness.of_catalog() != state {
            freshness.set(state);
        }
        let catches_up =
            current != Leadership::None && matches!(state, CatalogState::Incomplete | CatalogState::Stale);
        let wait = if catches_up { CHECK_INTERVAL } else { LAG_INTERVAL };
        if let Ok(Err(_)) = timeout(wait, leadership.changed()).await {
            // Raft has stopped.
            tokio::time::sleep(wait).await;
        }
    }
}

/// Updates `freshness` on a client agent.
pub async fn follow_replica(
    mut state: watch::Receiver<ReplicaState>,
    settings: Arc<ArcSwap<dns::Settings>>,
    freshness: Arc<Freshness>,
) {
    loop {
        let (now, replica) = (Instant::now(), *state.borrow_and_update());
        let (catalog_state, until) = replica_state(&replica, &settings.load(), now);
        // The servers of that datacenter leave the failed hosts out, so their responses are better than this replica.
        let keeps_forwarding = freshness.of_catalog() == CatalogState::Forwarded
            && replica.staleness(now) == Staleness::Stale(StaleReason::FailuresNotWritten);
        if freshness.of_catalog() != catalog_state && !keeps_forwarding {
            freshness.set(catalog_state);
        }
        // Settings may change, too.
        let round = next_round(SETTINGS_INTERVAL).deadline();
        let deadline = until.map_or(round, |until| until.min(round));
        if let Ok(Err(_)) = timeout_at(deadline, state.changed()).await {
            // The replica has ended, because this agent stops.
            return;
        }
    }
}

/// Interval at which changed settings take effect.
const SETTINGS_INTERVAL: Duration = Duration::from_secs(1);

/// Returns how to use the replica of a client agent, and until when this is valid without a message from a server.
fn replica_state(
    replica: &ReplicaState,
    settings: &dns::Settings,
    now: Instant,
) -> (CatalogState, Option<Instant>) {
    let age = replica.confirmed.map(|confirmed| now - confirmed);
    // While nothing changes, a server confirms the replica only every few seconds.
    let max_stale =
        settings.max_stale.max(if replica.server.is_some() { MAX_STALE_MIN } else { Duration::ZERO });
    if replica.is_unusable || !settings.allow_stale || age.is_none_or(|age| age > max_stale) {
        return (CatalogState::Forwarded, None);
    }
    let expiry = replica.confirmed.map(|confirmed| confirmed + settings.max_stale);
    (state_for(replica.staleness(now)), replica.current_until().filter(|until| *until > now).or(expiry))
}

/// Returns the state of a catalog from which this agent answers.
fn state_for(staleness: Staleness) -> CatalogState {
    match staleness {
        Staleness::Current => CatalogState::Current,
        Staleness::Stale(StaleReason::FailuresHeldBack) => CatalogState::LacksFailures,
        Staleness::Stale(_) => CatalogState::Stale,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn copy_is_used_as_long_as_the_settings_allow() {
        let now = Instant::now() + Duration::from_secs(100_000);
        let replica = |age: Option<u64>, is_connected: bool| ReplicaState {
            server: is_connected.then(|| ([127, 0, 0, 1], 8300).into()),
            confirmed: age.map(|secs| now - Duration::from_secs(secs)),
            report_interval: Duration::from_secs(3),
            ..ReplicaState::default()
        };
        let unusable = ReplicaState { is_unusable: true, ..replica(Some(1), true) };
        let (any, limited) = (dns::Settings::default(), Duration::from_secs(60));
        let limited = dns::Settings { max_stale: limited, ..any.clone() };
        let never = dns::Settings { allow_stale: false, ..any.clone() };
        for (replica, settings, expected) in [
            (replica(Some(1), true), &any, CatalogState::Current),
            (replica(Some(1), false), &any, CatalogState::Stale),
            // The server has not heard its leader for so long, or the connection is dead.
            (replica(Some(6), true), &any, CatalogState::Current),
            (replica(Some(7), true), &any, CatalogState::Stale),
            (replica(Some(50_000), false), &any, CatalogState::Stale),
            (replica(Some(59), false), &limited, CatalogState::Stale),
            (replica(Some(61), false), &limited, CatalogState::Forwarded),
            (replica(Some(1), true), &never, CatalogState::Forwarded),
            (replica(None, true), &any, CatalogState::Forwarded),
            (unusable, &any, CatalogState::Forwarded),
        ] {
            assert_eq!(replica_state(&replica, settings, now).0, expected, "{replica:?}");
        }
    }
}
