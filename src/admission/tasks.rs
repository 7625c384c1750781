//! Starts the tasks that an agent needs for its own certificate and for those of other agents.

use std::sync::Arc;

use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use crate::{
    context::Context,
    gossip_port,
    host::{
        self, Joins,
        certificate::{AutoEncrypt, Https, Invited, keep_valid},
    },
    seed::Seed,
    server::{
        accepted::{follow_hosts, follow_keys, follow_roots},
        ephemeral, first,
        lead::lead,
        missed_rotation, missing_datacenters,
        missing_hosts::call_missing,
        other_primary_set, other_set, removed_servers,
    },
    services,
};
use lictor_gossip::Kind;
use lictor_io::task::spawn_until;

/// Starts the tasks that this agent needs. Cancels `token_stored` once the servers can know the token of this agent.
pub fn start(
    context: &Arc<Context>,
    seed: Option<Seed>,
    joins: Joins,
    token_stored: CancellationToken,
    tasks: &mut JoinSet<()>,
    stop: &CancellationToken,
) {
    let settings = context.tls.current().settings().auto_encrypt.clone();
    match context.cluster.raft() {
        Some(raft) if settings.allows => {
            spawn_until(tasks, stop, follow_roots(context.clone(), raft.clone()));
        }
        None if settings.requests => spawn_until(tasks, stop, keep_valid::<AutoEncrypt>(context.clone())),
        _ => {}
    }

    // Only the first server of a datacenter keeps the guard, until its catalog has its token.
    let storing = token_stored.drop_guard();
    let storing = seed.is_some().then_some(storing);
    if settings.is_invited {
        spawn_until(tasks, stop, keep_valid::<Invited>(context.clone()));
    }
    if settings.is_for_https {
        spawn_until(tasks, stop, keep_valid::<Https>(context.clone()));
    }
    if let Some(credentials) = &context.credentials {
        spawn_until(tasks, stop, host::follow(context.clone(), credentials.clone(), joins));
        spawn_until(tasks, stop, services::watch::report_failures(context.clone(), credentials.clone()));
        let wan = context.wan_pool.clone().map(|pool| (pool, Kind::Wan));
        for (pool, kind) in [(context.pool.clone(), Kind::Lan)].into_iter().chain(wan) {
            spawn_until(tasks, stop, gossip_port::serve(context.clone(), credentials.clone(), pool, kind));
        }
    }
    let Some(server) = context.cluster.server().filter(|_| context.cluster.acls().is_some()) else { return };
    spawn_until(tasks, stop, follow_hosts(context.clone(), server.raft().clone()));
    if settings.is_invited {
        spawn_until(tasks, stop, first::run(context.clone(), server.clone(), seed, storing));
        spawn_until(tasks, stop, removed_servers::announce(context.clone(), server.raft().clone()));
        spawn_until(tasks, stop, removed_servers::mark_as_left(context.clone(), server.raft().clone()));
        spawn_until(tasks, stop, missing_datacenters::report(context.clone(), server.raft().clone()));
        spawn_until(tasks, stop, ephemeral::remove_when_gone(context.clone(), server.clone()));
    }
    if let Some(credentials) = &context.credentials {
        spawn_until(tasks, stop, lead(context.clone(), credentials.clone(), server.clone()));
        spawn_until(
            tasks,
            stop,
            other_set::watch(context.clone(), credentials.clone(), server.raft().clone()),
        );
        spawn_until(tasks, stop, other_primary_set::watch(context.clone(), credentials.clone()));
        spawn_until(tasks, stop, missed_rotation::report(context.clone(), server.raft().clone()));
        spawn_until(tasks, stop, call_missing(context.clone(), server.raft().clone()));
        spawn_until(tasks, stop, follow_keys(context.clone(), credentials.clone(), server.raft().clone()));
    }
}
