//! Keeps the lookups on all servers. A server copies the table of each other one once, and then passes on the reports that it receives.

use std::{collections::BTreeSet, mem::take, net::SocketAddr, sync::Arc};

use futures_util::future::join_all;

use super::{
    server::ServerNames,
    table::{PAGE_USES, PAIRS_MAX},
    times::Secs,
};
use lictor_catalog::fold_key;
use lictor_io::{
    driver::Driver,
    mutex::lock,
    pace::{SLOW, STEADY},
};
use lictor_rpc::{CallError, NameReport, SharedNames};

impl ServerNames {
    /// Answers another server.
    pub fn receive_shared(&self, request: &SharedNames) -> SharedNames {
        let now = self.stopwatch.now();
        let mut table = lock(&self.table);
        table.add(&request.report, now);
        request.page.as_ref().map(|first| table.page(first, now)).unwrap_or_default()
    }

    pub(super) async fn share(self: Arc<Self>) {
        let Some(raft) = self.cluster.raft() else { return };
        let driver =
            Driver::new(self.cluster.supervisor(), "sharing the names in use with the other servers")
                .on_change(self.outbox.subscribe())
                .on_change(raft.leadership())
                .every(SLOW)
                .resting(STEADY);
        let mut copied = BTreeSet::new();
        let share = async move || {
            let mut report = NameReport::default();
            self.outbox.send_if_modified(|outbox| {
                report = take(outbox);
                false
            });
            copied = self.share_with_all(report, &copied).await;
        };
        driver.run(share).await
    }

    /// Returns the servers whose table this one has. After a lost contact it copies that again, because it may have missed reports.
    async fn share_with_all(
        &self,
        report: NameReport,
        copied: &BTreeSet<SocketAddr>,
    ) -> BTreeSet<SocketAddr> {
        let messages =
            Vec::from_iter(pages(report).map(|report| SharedNames { report, ..SharedNames::default() }));
        let mut calls = Vec::new();
        for peer in self.peers() {
            let call = self.share_with(peer, &messages, copied.contains(&peer));
            calls.push(async move { call.await.then_some(peer) });
        }
        join_all(calls).await.into_iter().flatten().collect()
    }

    /// Sends reports to one server, and returns whether this one has its table.
    async fn share_with(&self, peer: SocketAddr, messages: &[SharedNames], has_copy: bool) -> bool {
        for message in messages {
            // A slow server must not cause another copy. Hosts report the names that they still use again.
            if self.cluster.rpc().share_names(peer, message).await.is_err() {
                return has_copy;
            }
        }
        has_copy || self.copy_from(peer).await.is_ok()
    }

    async fn copy_from(&self, peer: SocketAddr) -> Result<(), CallError> {
        let mut request = SharedNames { page: Some(Default::default()), ..SharedNames::default() };
        for _ in 0..2 * PAIRS_MAX / PAGE_USES {
            let response = self.cluster.rpc().share_names(peer, &request).await?;
            let now = self.stopwatch.now();
            let mut table = lock(&self.table);
            table.add(&response.report, now);
            if response.page.is_none() {
                table.counted_since = table.counted_since.min(now - Secs::from(response.counted));
                break;
            }
            request.page = response.page;
        }
        Ok(())
    }

    /// Returns the other servers that are alive in gossip.
    fn peers(&self) -> Vec<SocketAddr> {
        let Some(server) = self.cluster.server() else {
            return Vec::new();
        };
        let members = self.cluster.server_view().get();
        let mut peers = server.current_peers();
        peers.retain(|other| {
            let member = members.get(&fold_key(&other.peer.name));
            other.id != server.raft().id() && member.is_some_and(|member| member.status.is_present())
        });
        peers.into_iter().map(|other| other.peer.address).collect()
    }
}

/// Splits a report into parts that each fit into a message.
pub fn pages(mut report: NameReport) -> impl Iterator<Item = NameReport> {
    std::iter::from_fn(move || {
        let uses = report.uses.drain(..report.uses.len().min(PAGE_USES)).collect();
        let removals = report.removals.drain(..report.removals.len().min(PAGE_USES)).collect();
        Some(NameReport { uses, removals }).filter(|page| *page != NameReport::default())
    })
}
