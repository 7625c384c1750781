//! Collects the streams of proxies from all servers, and writes the statuses that [`StreamChecks`] decides.

use std::{collections::BTreeMap, time::Duration};

use ahash::AHashSet;
use futures_util::{FutureExt, future::join_all};
use tokio::{sync::watch, time::sleep};
use uuid::Uuid;

use super::{stream_checks::StreamChecks, term::Term};
use crate::{clock::now, proxy_streams::ProxyStreams, server_member::server_members};
use lictor_catalog::{Subscribe, Text, Topic, Watcher};
use lictor_gossip::Members;
use lictor_raft::{
    ProposeError, Raft,
    rpc::{self, StreamList},
};

/// Sets the status of the checks of the type `xds` while this server leads. Without such checks, it sends nothing.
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

/// Pause between two rounds. It limits how often the servers are asked and the catalog is read.
const INTERVAL: Duration = Duration::from_secs(1);
/// Maximum number of commands that are written at the same time.
const WRITES_MAX: usize = 256;

impl StreamChecksTask {
    pub async fn run(self, raft: Raft, term: Term, members: watch::Receiver<Members>) {
        let (mut checks, mut reports, mut index) = (StreamChecks::default(), BTreeMap::new(), None);
        let mut replaced = Watcher::new(&term, vec![Topic::Everything]);
        loop {
            // A restored snapshot may have the same indexes as the catalog before.
            if replaced.changed().now_or_never().is_some() {
                (checks, index) = (StreamChecks::default(), None);
            }
            let changed = term.subscribe(vec![Topic::Checks]);
            {
                let catalog = term.catalog();
                let rows =
                    index.replace(catalog.index()).and_then(|it| raft.recent_changes().lock().since(it));
                checks.follow(&catalog, rows);
            }
            if checks.is_empty() {
                reports.clear();
                changed.await;
            } else {
                reports = self.collect(&members, reports).await;
                let has_stream = |proxy: &Uuid| reports.values().any(|it| it.proxies.contains(proxy));
                let due = checks.due(&has_stream, now());
                for commands in due.chunks(WRITES_MAX) {
                    let results =
                        join_all(commands.iter().map(|command| term.propose(command.clone()))).await;
                    let mut errors = results.into_iter().filter_map(Result::err);
                    if let Some(error) = errors.find(|error| !matches!(error, ProposeError::NoLeader)) {
                        tracing::warn!(%error, "failed to update the checks of proxies, will retry");
                        break;
                    }
                }
            }
            sleep(INTERVAL).await;
        }
    }

    /// Returns the reports of the servers by node ID. A server that does not respond has no streams.
    async fn collect(
        &self,
        members: &watch::Receiver<Members>,
        mut former: BTreeMap<Uuid, Reported>,
    ) -> BTreeMap<Uuid, Reported> {
        let servers = server_members(&members.borrow(), &self.datacenter);
        let others =
            servers.into_iter().filter(|(id, server)| *id != self.node_id && server.status.is_present());
        let addresses = others.map(|(id, server)| (id, Some(server.address))).chain([(self.node_id, None)]);
        let requests = addresses.map(|(id, address)| {
            let known = former.remove(&id).unwrap_or_default();
            async move {
                let StreamList { version, proxies } = match address {
                    Some(address) => self.rpc.proxy_streams(address, known.version).await.ok()?,
                    None => self.own.list(known.version),
                };
                Some((id, Reported { version, proxies: proxies.map_or(known.proxies, AHashSet::from_iter) }))
            }
        });
        join_all(requests.collect::<Vec<_>>()).await.into_iter().flatten().collect()
    }
}
