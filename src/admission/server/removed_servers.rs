//! Makes client agents refuse the servers that were removed. Their replicas have no tokens, so they keep a list.
//!
//! Each server announces a digest of its list by gossip. A client agent that sees a new digest requests the list over TLS,
//! and adds it to its own. Gossip only says when to ask, so a member cannot make an agent refuse a server.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use futures_util::{StreamExt, stream};
use tokio::time::{sleep, timeout};
use uuid::Uuid;

use crate::{
    context::Context,
    decide::remove::{removed_server_names, removed_servers},
};
use lictor_catalog::{Subscribe, Table, Text, changes_of, fold_key};
use lictor_cluster::ServerView;
use lictor_gossip::{Members, Status};
use lictor_io::{
    atomic_file,
    backoff::Backoff,
    net::tls::InvitedHosts,
    pace::{LOCAL_RETRIES, QUICK, SLOW},
    problems::Code,
    task::spawn_blocking,
};
use lictor_raft::Raft;
use lictor_rpc::{HostAction, HostRequest, HostResponse};

/// The accessor IDs in the certificates of removed servers.
type Removed = BTreeSet<Uuid>;

/// The gossip tag with the digest. A server with an empty list has none.
const TAG: &str = "lictor_removed";
/// Name of the file with the list in the data directory of a client agent.
const FILE: &str = "removed-servers.json";
const SERVER_WAIT: Duration = Duration::from_secs(4);
/// Maximum number of requests at the same time.
const REQUESTS_MAX: usize = 8;
const RETRIES: Backoff = Backoff::doubling(Duration::from_millis(500), Duration::from_secs(30));

/// Keeps the digest in the gossip tag of this server current. Never returns.
pub async fn announce(context: Arc<Context>, raft: Raft) {
    let changes = changes_of(&raft, vec![Table::AclTokens.topic()]);
    let driver = context.driver("announcing removed servers").on(changes).resting(QUICK);
    let mut announced = None;
    let announce = async move || {
        let removed = removed_servers(&raft.catalog(), context.datacenter());
        let current = (!removed.is_empty()).then(|| digest(&removed));
        // Tags have a size limit, and a health report may fill it for a while.
        if current != announced && context.pool.set_tag(TAG.into(), current.clone()).await != Ok(Ok(())) {
            return Err("gossip has not accepted the tag");
        }
        announced = current;
        Ok(())
    };
    driver.retrying(LOCAL_RETRIES).run(announce).await
}

/// Marks removed servers as left while this server leads. A host that was cut off during their removal brings them back as
/// failed members. Never returns.
pub async fn mark_as_left(context: Arc<Context>, raft: Raft) {
    let view = ServerView::new(context.pool.members());
    let driver = context.driver("marking removed servers as left").every(SLOW);
    let mark = async move || {
        let servers = view.get();
        if !raft.is_leader() || servers.values().all(|server| server.status != Status::Failed) {
            return;
        }
        for (datacenter, node) in removed_server_names(&raft.catalog()) {
            let is_failed =
                servers.get(&fold_key(&node)).is_some_and(|server| server.status == Status::Failed);
            if is_failed && datacenter == *context.datacenter() {
                let _may_be_gone = context.pool.force_leave(&node, false).await;
            }
        }
    };
    driver.run(mark).await
}

/// Makes a client agent refuse the servers in its saved list at once. The returned future extends that list until gossip ends.
pub fn follow(context: Arc<Context>) -> impl Future<Output = ()> {
    let file = context.data_dir.as_ref().map(|folder| folder.join(FILE));
    let mut removed = file.as_deref().map(read).unwrap_or_default();
    refuse(&context, &removed);
    async move {
        let mut members = context.pool.members();
        let job = context.cluster.supervisor().job(Code::RemovedServersNotSaved);
        let servers = ServerView::new(members.clone());
        let (mut digests, mut saved_count, mut attempts) =
            (BTreeSet::from([digest(&removed)]), removed.len(), 0);
        loop {
            members.mark_unchanged();
            let asked = with_new_digest(&servers.get(), &digests);
            if asked.is_empty() && saved_count == removed.len() {
                attempts = 0;
                let Ok(()) = members.changed().await else { return };
                continue;
            }
            let mut lists =
                stream::iter(asked).map(|server| ask(&context, server)).buffer_unordered(REQUESTS_MAX);
            while let Some(list) = lists.next().await {
                let Some(list) = list else { continue };
                digests.insert(digest(&list));
                removed.extend(list);
                refuse(&context, &removed);
            }
            if saved_count < removed.len() {
                let result = save(file.clone(), &removed).await;
                job.report(&result);
                saved_count = if result.is_ok() { removed.len() } else { saved_count };
            }
            // Any member can announce a false digest, which makes the pause grow. A change of the members ends the pause
            // early, so that a real removal is not delayed.
            let pause = RETRIES.pause(attempts);
            attempts = attempts.saturating_add(1);
            sleep(RETRIES.pause(0)).await;
            let _has_changed = timeout(pause, members.changed()).await;
        }
    }
}

/// Returns one living server for each digest that is not among the `known` ones. It is chosen at random, so that another
/// one is asked after a failure.
fn with_new_digest(servers: &Members, known: &BTreeSet<Text>) -> Vec<SocketAddr> {
    let mut by_digest = BTreeMap::<&Text, Vec<SocketAddr>>::new();
    for server in servers.values().filter(|server| server.status == Status::Alive) {
        if let Some(digest) = server.tag(TAG).filter(|digest| !known.contains(*digest)) {
            by_digest.entry(digest).or_default().extend(server.rpc_address());
        }
    }
    by_digest.into_values().filter_map(fastrand::choice).collect()
}

/// Returns a short text that changes with the list. XOR is enough, because the IDs are random.
fn digest(removed: &Removed) -> Text {
    format!("{:08x}", removed.iter().fold(0, |sum, id| sum ^ id.as_fields().0)).into()
}

async fn ask(context: &Context, server: SocketAddr) -> Option<Removed> {
    let request = HostRequest { action: HostAction::RemovedServers, origin: None, id: None };
    match timeout(SERVER_WAIT, request.send(context.cluster.rpc().connector(), server)).await {
        Ok(Ok(HostResponse::RemovedServers(removed))) => Some(removed),
        _ => None,
    }
}

/// Closes the connections to these servers, and prevents new ones.
fn refuse(context: &Context, removed: &Removed) {
    if !removed.is_empty() {
        context.tls.change_automatic(|automatic| automatic.hosts = InvitedHosts::new(None, removed.clone()));
    }
}

/// A file that cannot be read counts as empty, because the servers have the list.
fn read(file: &Path) -> Removed {
    let parse = |bytes: Vec<u8>| {
        serde_json::from_slice(&bytes).map_err(|error| format!("{}: {error}", file.display()))
    };
    let list = atomic_file::read(file).and_then(|bytes| bytes.map(parse).transpose());
    if let Err(error) = &list {
        tracing::warn!(
            error,
            "cannot read which servers were removed: this agent accepts them until another server responds"
        );
    }
    list.ok().flatten().unwrap_or_default()
}

async fn save(file: Option<PathBuf>, removed: &Removed) -> Result<(), String> {
    let Some(file) = file else { return Ok(()) };
    let bytes = serde_json::to_vec(removed).map_err(|error| error.to_string())?;
    spawn_blocking(move || atomic_file::write(&file, &bytes)).await.map_err(|error| error.to_string())?
}
