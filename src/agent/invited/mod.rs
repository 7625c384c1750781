//! Hosts that join with an invitation.
//!
//! - `admit`: how a server answers them
//! - `certificate`: how their agents get and renew certificates
//! - `first`: how the first server creates the datacenter

mod admit;
mod certificate;
mod first;
mod seed;
mod servers;

use std::sync::Arc;

use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use crate::shared::Shared;
use lictor_catalog::{Subscribe, Table, Watcher};
use lictor_io::{
    net::tls::{InvitedHosts, Tls},
    task::spawn_until,
};
use lictor_raft::Raft;

pub(crate) use admit::Admissions;
pub use certificate::FILE as CERTIFICATE_FILE;
pub use seed::{SEED_FILE, SNAPSHOT_FILE, Seed};

/// Starts the tasks that this agent needs.
pub(crate) fn start(
    shared: &Arc<Shared>,
    seed: Option<Seed>,
    tasks: &mut JoinSet<()>,
    stop: &CancellationToken,
) {
    // Only the first server keeps the guard, until it has stored its token.
    let storing = shared.token_stored.clone().drop_guard();
    let storing = seed.as_ref().is_some_and(|seed| seed.authority.is_some()).then_some(storing);
    let is_invited = shared.tls.current().settings().auto_encrypt.is_invited;
    if is_invited {
        spawn_until(tasks, stop, certificate::keep_valid(shared.clone()));
    }
    let Some(server) = shared.cluster.server().filter(|_| shared.cluster.acls().is_some()) else { return };
    spawn_until(tasks, stop, follow_hosts(server.raft().clone(), shared.tls.clone()));
    if is_invited {
        spawn_until(tasks, stop, first::run(shared.clone(), server.clone(), seed, storing));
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
