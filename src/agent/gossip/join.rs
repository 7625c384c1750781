//! Joins other members at the addresses in `join` and `retry_join`: at the start, and again when they are lost.

use std::{net::SocketAddr, time::Duration};

use tokio_util::sync::CancellationToken;

use lictor_cluster::join::JoinSettings;
use lictor_gossip::{JoinOutcome, Pool, Status};
use lictor_io::backoff::Backoff;

/// Error returned when the last permitted attempt to join has failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Exhausted;

/// Minimum pause between two attempts, also if the configuration has less.
const INTERVAL_MIN: Duration = Duration::from_millis(10);
/// The first pauses between attempts, if the configured one is longer. The members may be starting, too, or be busy
/// with many other joins.
const FIRST_PAUSES: Backoff = Backoff::doubling(Duration::from_secs(1), Duration::MAX);
/// Interval at which an agent checks whether it must join again, unless the pause between attempts is shorter.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// Returns whether a pool has another living server. Between datacenters, it must belong to another one.
fn is_connected(pool: &Pool, cluster: &str, own: SocketAddr) -> bool {
    let members = pool.members().borrow().clone();
    let datacenter = members.values().find(|member| member.address == own).and_then(|own| own.tag("dc"));
    let mut servers = members.values().filter(|member| member.is_server() && member.status == Status::Alive);
    servers
        .any(|server| if cluster == "WAN" { server.tag("dc") != datacenter } else { server.address != own })
}

/// Tries to join until one member accepts. `cluster` is the name of the pool in the log: LAN or WAN. `own` is the
/// address of this agent, which is ignored. If there is no other address, the agent does not need to join. Calls
/// `attempted` after each attempt.
///
/// # Errors
/// Returns an error after the last permitted attempt has failed.
pub async fn join_until_success(
    settings: &JoinSettings,
    pool: &Pool,
    cluster: &str,
    own: SocketAddr,
    stop: &CancellationToken,
    attempted: impl Fn(),
) -> Result<(), Exhausted> {
    let mut failed = 0;
    let mut was_unneeded = false;
    loop {
        let resolved = stop.run_until_cancelled(settings.resolve(own.port())).await;
        let Some((mut addresses, mut errors)) = resolved else { return Ok(()) };
        let has_addresses = !addresses.is_empty();
        addresses.retain(|address| *address != own);
        if errors.is_empty() && has_addresses && addresses.is_empty() {
            attempted();
            return Ok(());
        }
        tracing::debug!(?addresses, "trying to join members");
        let outcomes = pool.join(addresses).await;
        attempted();
        let joined = outcomes.iter().filter(|(_, outcome)| outcome.is_ok()).count();
        errors.extend(outcomes.into_iter().filter_map(failure));
        if joined > 0 {
            tracing::info!(
                cluster,
                num_agents = joined,
                "Join cluster completed. Synced with initial agents"
            );
            return Ok(());
        }
        failed += 1;
        if settings.retries_max > 0 && failed > settings.retries_max {
            return Err(Exhausted);
        }
        let pause = pause_after(settings, failed);
        // The addresses may be those of replaced servers, which would fill the log forever.
        let is_unneeded =
            settings.retries_max == 0 && *pool.admitted().borrow() && is_connected(pool, cluster, own);
        if !is_unneeded || !was_unneeded {
            tracing::warn!(
                cluster,
                retry_interval = lictor_catalog::syntax::format_duration(pause.as_nanos() as i64),
                error = errors.join("; "),
                "Join cluster failed, will retry"
            );
        }
        was_unneeded = is_unneeded;
        if stop.run_until_cancelled(tokio::time::sleep(pause)).await.is_none() {
            return Ok(());
        }
    }
}

/// Returns the pause after this number of failed attempts. With a limit of attempts, it is always the configured one,
/// so that the agent does not give up sooner.
fn pause_after(settings: &JoinSettings, failed: u32) -> Duration {
    let early = if settings.retries_max == 0 { FIRST_PAUSES.pause(failed - 1) } else { Duration::MAX };
    settings.interval.min(early).max(INTERVAL_MIN)
}

/// Joins the addresses at which no living member is, whenever `is_needed` returns true, until the pool ends. The
/// number of attempts has no limit, because an agent that has run must not stop for a fault of others. Calls
/// `attempted` with the errors of each attempt.
pub async fn join_again(
    settings: &JoinSettings,
    pool: &Pool,
    cluster: &str,
    own: SocketAddr,
    is_needed: impl Fn() -> bool,
    attempted: impl Fn(&str),
) {
    let interval = settings.interval.max(INTERVAL_MIN);
    let (mut pause, mut logged) = (CHECK_INTERVAL, String::new());
    loop {
        tokio::time::sleep(pause.min(interval)).await;
        if pool.ended().borrow().is_some() {
            return;
        }
        if !is_needed() {
            pause = CHECK_INTERVAL;
            logged.clear();
            continue;
        }
        pause = interval;
        let (mut addresses, mut errors) = settings.resolve(own.port()).await;
        let members = pool.members().borrow().clone();
        let is_alive =
            |address| members.values().any(|it| it.address == address && it.status == Status::Alive);
        addresses.retain(|address| *address != own && !is_alive(*address));
        let outcomes = pool.join(addresses).await;
        let joined = outcomes.iter().filter(|(_, outcome)| outcome.is_ok()).count();
        errors.extend(outcomes.into_iter().filter_map(failure));
        let error = errors.join("; ");
        attempted(&error);
        if joined == 0 && !error.is_empty() && error != logged {
            tracing::warn!(cluster, error, "failed to join the configured addresses again, will retry");
        }
        logged = error;
    }
}

/// Returns Consul's text for a join that has failed.
pub fn failure((address, outcome): JoinOutcome) -> Option<String> {
    Some(format!("Failed to join {address}: {}", outcome.err()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn first_pauses_are_shorter_unless_the_attempts_are_limited() {
        for (retries_max, expected) in [(0, [1, 2, 16, 30, 30]), (3, [30; 5])] {
            let settings = JoinSettings { retries_max, ..JoinSettings::default() };
            assert_eq!([1, 2, 5, 6, 999].map(|failed| pause_after(&settings, failed).as_secs()), expected);
        }
    }
}
