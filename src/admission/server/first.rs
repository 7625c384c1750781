//! Stores the authority and the token of the first server in a new datacenter. Afterwards, it keeps the gossip key in the
//! catalog current.

use std::{
    io::Read,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use tokio::{
    sync::mpsc,
    time::{sleep, timeout},
};
use tokio_util::sync::DropGuard;

use super::admit::{self, AnswerError};
use crate::context::Context;
use crate::restore::trial::with_mesh_of;
use crate::seed::{SEED_FILE, SNAPSHOT_FILE, Seed};
use lictor_catalog::{HostWrite, NewHost, Subscribe, Table, wait_until};
use lictor_cluster::{Server, problems::Code, unix_nanos};
use lictor_io::{
    atomic_file,
    pace::{PATIENT_RETRIES, SLOW},
    plain_text, random,
    task::spawn_blocking,
};

/// Time for which the tasks of the agent wait for its token. After that, they report its absence.
const TOKEN_WAIT: Duration = Duration::from_secs(10);

/// Completes a new datacenter if there is a seed, and then stores each new gossip key. Drops `storing` in
/// between. Never returns.
pub async fn run(context: Arc<Context>, server: Arc<Server>, seed: Option<Seed>, storing: Option<DropGuard>) {
    if let (Some(seed), Some(data_dir)) = (seed, &context.data_dir) {
        let job = context.cluster.supervisor().job(Code::DatacenterIncomplete);
        server.wait_for_datacenter_id().await;
        for attempt in 0.. {
            let Err(error) = create(&context, &server, &seed, data_dir).await else { break };
            job.failed(error);
            sleep(PATIENT_RETRIES.pause(attempt)).await;
        }
        // Another datacenter copies the token from the primary one.
        let has_token = wait_until(server.raft(), vec![Table::AclTokens.topic()], |catalog| {
            catalog.token_by_secret(&context.cluster.tokens().own().0).map(drop)
        });
        let _is_reported_later = timeout(TOKEN_WAIT, has_token).await;
    }
    drop(storing);
    let driver = context.driver("storing the gossip key").every(SLOW);
    driver.run(async move || store_gossip_key(&context, &server).await).await
}

async fn store_gossip_key(context: &Context, server: &Server) -> Result<(), AnswerError> {
    let stored = server.raft().catalog().agents_authority().map(|authority| authority.gossip_key.clone());
    if stored.is_none() || !server.raft().is_leader() || !context.is_in_primary() {
        return Ok(());
    }
    let key = context.gossip_key().await?;
    if Some(&key) == stored.as_ref() {
        return Ok(());
    }
    admit::propose(server, HostWrite::SetGossipKey(key)).await
}

/// Restores the snapshot, stores the authority and the token, and deletes the seed. Each step can be repeated.
async fn create(context: &Context, server: &Server, seed: &Seed, data_dir: &Path) -> Result<(), String> {
    let files = [SNAPSHOT_FILE, SEED_FILE].map(|name| data_dir.join(name));
    if let Some(authority) = &seed.authority {
        server.raft().catalog().acl_reset_index().ok_or("there is no management token yet")?;
        if files[0].exists() && server.raft().catalog().agents_authority().is_none() {
            restore(context, server, files[0].clone()).await?;
        }
        propose(server, HostWrite::CreateAuthority(authority.clone())).await?;
        let (identity, secret) = (context.cluster.identity(), context.cluster.tokens().own());
        let (node, now) = (identity.node_name.clone(), unix_nanos().unwrap_or(0));
        let agent = context.credentials.as_ref().map(|credentials| credentials.agent());
        let host = NewHost { node, accessor: random::id(), secret, replication: None, now, agent };
        propose(server, HostWrite::First { datacenter: identity.datacenter.clone(), host }).await?;
        // The requests of this agent were refused without its token.
        context.cluster.tokens().notify();
    }
    let data_dir = data_dir.to_owned();
    let remove = move || {
        files
            .iter()
            .try_for_each(|it| atomic_file::remove(it))
            .and_then(|()| atomic_file::sync_directory(&data_dir))
    };
    spawn_blocking(remove).await.map_err(|error| error.to_string())?
}

async fn restore(context: &Context, server: &Server, path: PathBuf) -> Result<(), String> {
    let file =
        spawn_blocking(move || plain_text::read(&path, u64::MAX - 1).map_err(atomic_file::with_path(&path)));
    let (sender, pieces) = mpsc::channel(1);
    let _has_room = sender.try_send(file.await.map_err(|error| error.to_string())??.into());
    drop(sender);

    let bytes_max = context.settings.archive_bytes_max();
    let current = server.raft().catalog();
    let awaits_mesh = context.cluster.is_mesh_enabled() && current.ca_state().is_none();
    let read = move |archive: &mut dyn Read| {
        let (head, backup) =
            lictor_raft::read_archive(archive, bytes_max).map_err(|error| error.to_string())?;
        // Only the snapshot of a trial lacks the authority of the agents.
        match backup.agents_authority() {
            Some(_) => Ok((head, backup)),
            None if awaits_mesh => Err("the mesh has no authority yet".to_string()),
            None => Ok((head, with_mesh_of(&backup, &current).map_err(|error| error.to_string())?)),
        }
    };
    server.restore_with(pieces, Box::new(read)).await.map_err(|error| error.to_string())
}

async fn propose(server: &Server, write: HostWrite) -> Result<(), String> {
    admit::propose(server, write).await.map_err(|error| error.to_string())
}
