//! Collects the streams of proxies from all servers, and writes the statuses that [`StreamChecks`] and [`SessionChecks`]
//! decide.

use std::{collections::BTreeMap, time::Duration};

use ahash::AHashSet;
use futures_util::{FutureExt, future::join_all};
use tokio::{
    sync::watch,
    time::{sleep, timeout},
};
use uuid::Uuid;

use super::{
    session_checks::SessionChecks,
    stream_checks::{Presence, StreamChecks},
    term::Term,
};
use crate::{mesh::proxy_streams::ProxyStreams, servers::member::server_members, time::clock::now};
use lictor_catalog::{Command, Subscribe, Text, Topic, Watcher};
use lictor_gossip::Members;
use lictor_io::pace::STEADY;
use lictor_raft::{ProposeError, Raft};
use lictor_rpc as rpc;
use lictor_rpc::StreamList;

/// Sets the status of the checks of the types `xds` and `session` while this server leads. Without such checks, it sends
/// nothing.
#[derive(Clone)]
pub struct StreamChecksTask {
    pub node_id: Uuid,
    pub datacenter: Text,
    pub rpc: rpc::Client,
    /// The streams to this server.
    pub own: ProxyStreams,
}

/// The proxies that have a stream to one server, as it has last reported them.
#[derive(Default)]
struct Reported {
    version: Uuid,
    proxies: AHashSet<Uuid>,
}

/// Time limit for the streams of a server that has failed in gossip. It may still respond to the leader.
const FAILED_WAIT: Duration = Duration::from_secs(1);
/// Maximum number of commands that are written at the same time.
const WRITES_MAX: usize = 256;

impl StreamChecksTask {
    pub async fn run(self, raft: Raft, term: Term, members: watch::Receiver<Members>) {
        let (mut checks, mut reports, mut index) = (StreamChecks::default(), BTreeMap::new(), None);
        let mut session_checks = SessionChecks::default();
        let mut is_new_leader = true;
        let mut replaced = Watcher::new(&term, vec![Topic::Everything]);
        loop {
            // A restored snapshot may have the same indexes as the catalog before.
            if replaced.changed().now_or_never().is_some() {
                (checks, index) = (StreamChecks::default(), None);
            }
            let changed = term.subscribe(vec![Topic::Checks]);
            let due = {
                let catalog = term.catalog();
                let rows =
                    index.replace(catalog.index()).and_then(|it| raft.recent_changes().lock().since(it));
                session_checks.follow(&catalog, rows.as_ref());
                checks.follow(&catalog, rows);
                session_checks.due(&catalog)
            };
            write(&term, &due).await;
            if checks.is_empty() {
                reports.clear();
                if session_checks.is_empty() {
                    changed.await;
                }
            } else {
                let lost = self.collect(&raft, &members, &mut reports).await;
                // A new leader does not know which proxies a silent server had.
                let may_all_be_lost = is_new_leader && !lost.is_empty();
                let presence_of = |proxy: &Uuid| {
                    if reports.values().any(|it| it.proxies.contains(proxy)) {
                        Presence::Connected
                    } else if may_all_be_lost || lost.iter().any(|it| it.proxies.contains(proxy)) {
                        Presence::Lost
                    } else {
                        Presence::Absent
                    }
                };
                let due = checks.due(&presence_of, now());
                write(&term, &due).await;
            }
            is_new_leader = false;
            sleep(STEADY).await;
        }
    }

    /// Updates the reports of the servers, by node ID. Removes and returns those of the servers that do not respond.
    async fn collect(
        &self,
        raft: &Raft,
        members: &watch::Receiver<Members>,
        reports: &mut BTreeMap<Uuid, Reported>,
    ) -> Vec<Reported> {
        let mut servers = BTreeMap::from_iter(
            raft.servers()
                .into_iter()
                .map(|server| (server.peer.node_id, (server.peer.address, FAILED_WAIT))),
        );
        let present = server_members(&members.borrow(), &self.datacenter);
        let present = present.into_iter().filter(|(_, server)| server.status.is_present());
        // A request has a time limit of its own.
        servers.extend(present.map(|(id, server)| (id, (server.address, Duration::MAX))));
        let requests = servers.into_iter().map(|(id, (address, wait))| {
            let known = reports.remove(&id).unwrap_or_default();
            async move {
                let list = match id == self.node_id {
                    true => Some(self.own.list(known.version)),
                    false => {
                        let response = timeout(wait, self.rpc.proxy_streams(address, known.version)).await;
                        response.ok().and_then(Result::ok)
                    }
                };
                let Some(StreamList { version, proxies }) = list else { return Err(known) };
                Ok((id, Reported { version, proxies: proxies.map_or(known.proxies, AHashSet::from_iter) }))
            }
        });
        let requests = Vec::from_iter(requests);
        let mut lost = Vec::from_iter(std::mem::take(reports).into_values());
        for result in join_all(requests).await {
            match result {
                Ok((id, reported)) => drop(reports.insert(id, reported)),
                Err(former) => lost.push(former),
            }
        }
        lost
    }
}

/// Proposes commands until one fails.
async fn write(term: &Term, due: &[Command]) {
    for commands in due.chunks(WRITES_MAX) {
        let results = join_all(commands.iter().map(|command| term.propose(command.clone()))).await;
        let mut errors = results.into_iter().filter_map(Result::err);
        if let Some(error) = errors.find(|error| !matches!(error, ProposeError::NoLeader)) {
            return tracing::warn!(%error, "failed to update the checks of proxies or sessions, will retry");
        }
    }
}
