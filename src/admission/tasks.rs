//! Starts the tasks that an agent needs for its own certificate and for those of other agents.

use std::sync::Arc;

use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use crate::{auto_encrypt, certificate, context::Context, first, seed::Seed};
use lictor_catalog::{Subscribe, Table, Watcher};
use lictor_io::{
    net::tls::{InvitedHosts, Tls},
    task::spawn_until,
};
use lictor_raft::Raft;

/// Starts the tasks that this agent needs. Cancels `token_stored` once the servers can know the token of this agent.
pub fn start(
    context: &Arc<Context>,
    seed: Option<Seed>,
    token_stored: CancellationToken,
    tasks: &mut JoinSet<()>,
    stop: &CancellationToken,
) {
    auto_encrypt::start(context, tasks, stop);
    // Only the first server keeps the guard, until it has stored its token.
    let storing = token_stored.drop_guard();
    let storing = seed.as_ref().is_some_and(|seed| seed.authority.is_some()).then_some(storing);
    let is_invited = context.tls.current().settings().auto_encrypt.is_invited;
    if is_invited {
        spawn_until(tasks, stop, certificate::keep_valid(context.clone()));
    }
    let Some(server) = context.cluster.server().filter(|_| context.cluster.acls().is_some()) else { return };
    spawn_until(tasks, stop, follow_hosts(server.raft().clone(), context.tls.clone()));
    if is_invited {
        spawn_until(tasks, stop, first::run(context.clone(), server.clone(), seed, storing));
    }
}

/// Makes a server accept the certificates of invited hosts, except those of removed ones.
async fn follow_hosts(raft: Raft, tls: Arc<Tls>) {
    let mut watcher = Watcher::new(&raft, vec![Table::AgentsAuthority.topic(), Table::AclTokens.topic()]);
    let mut published = Default::default();
    loop {
        let catalog = raft.catalog();
        let current =
            (catalog.agents_authority().map(|it| it.certificate.clone()), catalog.removed_hosts().clone());
        drop(catalog);
        if current != published {
            let hosts = InvitedHosts::new(current.0.as_deref(), current.1.iter().copied().collect());
            tls.change_automatic(|automatic| automatic.hosts = hosts);
            published = current;
        }
        watcher.changed().await;
    }
}
