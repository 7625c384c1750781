//! Keeps the events about destructive writes on all servers. A server fetches those of each other server once, and then sends
//! those that it records itself. Without new events, nothing is sent.

use std::{collections::BTreeMap, net::SocketAddr, sync::Arc};

use futures_util::future::join_all;

use super::Server;
use crate::write_events::WriteEvents;
use lictor_io::{
    driver::Driver,
    pace::{QUICK, SLOW},
};
use lictor_rpc::SharedEvents;

impl Server {
    pub fn write_events(&self) -> &WriteEvents {
        &self.duties.write_events
    }

    pub(super) async fn share_events(self: Arc<Self>) {
        // Failed calls are retried periodically, and not reported.
        let driver = Driver::new(&self.supervisor, "sharing events with the other servers")
            .on_change(self.write_events().subscribe())
            .on_change(self.raft.leadership())
            .every(SLOW)
            .resting(QUICK);
        let mut sent = BTreeMap::new();
        let share = async move || {
            self.write_events().report_omissions();
            if self.raft.leader().is_some() {
                sent = self.share_with_all(&sent).await;
            }
        };
        driver.run(share).await
    }

    /// Sends new events to all other servers. `sent` and the result count the events that each has received, by Raft ID.
    async fn share_with_all(&self, sent: &BTreeMap<u64, u64>) -> BTreeMap<u64, u64> {
        let mut calls = Vec::new();
        for server in self.current_peers().into_iter().filter(|server| server.id != self.raft.id()) {
            let call = self.share_with(server.peer.address, sent.get(&server.id).copied());
            calls.push(async move { Some((server.id, call.await?)) });
        }
        join_all(calls).await.into_iter().flatten().collect()
    }

    /// Sends new events to one server, and returns how many it has received. If `sent` is `None`, fetches its events first.
    async fn share_with(&self, address: SocketAddr, sent: Option<u64>) -> Option<u64> {
        if sent.is_none() {
            let request = SharedEvents { events: Vec::new(), wants_all: true };
            self.write_events().receive(self.rpc.share_events(address, request).await.ok()?);
        }
        let sent = sent.unwrap_or(0);
        let (events, count) = self.write_events().own_after(sent);
        let has_all = events.is_empty()
            || self.rpc.share_events(address, SharedEvents { events, wants_all: false }).await.is_ok();
        Some(if has_all { count } else { sent })
    }
}
