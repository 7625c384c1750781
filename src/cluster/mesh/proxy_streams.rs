//! The proxies without an agent that have an xDS stream to this server. The leader collects them from all servers.

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use ahash::AHashMap;
use ring::digest::{SHA256, digest};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use uuid::Uuid;

use super::departures::Departures;
use lictor_catalog::fold;
use lictor_io::{mutex::lock, random};
use lictor_rpc::StreamList;

/// The open streams of a server. Clones share them.
#[derive(Clone, Default)]
pub struct ProxyStreams {
    open: Arc<Mutex<Open>>,
    departures: Departures,
}

#[derive(Default)]
struct Open {
    /// The proxies by [`proxy_digest`].
    proxies: AHashMap<Uuid, Streams>,
    /// Random, so that it also differs after a restart. Nil before the first stream.
    version: Uuid,
    /// The proxies that were asked to move within [`MOVE_INTERVAL`], and when.
    asked: AHashMap<Uuid, Instant>,
}

/// The streams of one proxy.
#[derive(Default)]
struct Streams {
    count: usize,
    must_move: CancellationToken,
}

/// A stream that counts as open until this is dropped.
pub struct OpenStream {
    open: Arc<Mutex<Open>>,
    proxy: Uuid,
    must_move: CancellationToken,
}

/// Least time after which a proxy is asked again to move to a server with fewer proxies. It may know no other server.
const MOVE_INTERVAL: Duration = Duration::from_secs(60 * 60);

impl ProxyStreams {
    /// Adds a stream of the proxy with this service ID. Its token must have the right to act as this proxy.
    pub fn open(&self, node: &str, proxy_id: &str) -> OpenStream {
        let (proxy, mut open) = (proxy_digest(node, proxy_id), lock(&self.open));
        open.version = random::id();
        let streams = open.proxies.entry(proxy).or_default();
        streams.count += 1;
        OpenStream { open: self.open.clone(), proxy, must_move: streams.must_move.clone() }
    }

    /// Returns the current version, and the proxies unless the caller has that version.
    pub fn list(&self, known: Uuid) -> StreamList {
        let open = lock(&self.open);
        let proxies = (open.version != known).then(|| open.proxies.keys().copied().collect());
        StreamList { version: open.version, proxies }
    }

    pub fn departures(&self) -> &Departures {
        &self.departures
    }

    /// Returns the number of proxies.
    pub(crate) fn count(&self) -> usize {
        lock(&self.open).proxies.len()
    }

    /// Ends the streams of at most `count` proxies, so that they connect to other servers.
    pub(crate) fn ask_to_move(&self, count: usize, now: Instant) {
        let Open { proxies, asked, .. } = &mut *lock(&self.open);
        asked.retain(|_, at| now - *at < MOVE_INTERVAL);
        let chosen = Vec::from_iter(proxies.iter_mut().filter(|(it, _)| !asked.contains_key(it)).take(count));
        for (proxy, streams) in chosen {
            std::mem::take(&mut streams.must_move).cancel();
            asked.insert(*proxy, now);
        }
    }
}

impl OpenStream {
    /// Returns the reason when the proxy must move to a server that has fewer proxies.
    pub async fn must_move(&self) -> &'static str {
        self.must_move.cancelled().await;
        "this server has more xDS streams than the others; please try another"
    }
}

impl Drop for OpenStream {
    fn drop(&mut self) {
        let mut open = lock(&self.open);
        if let Some(Streams { count: count @ 2.., must_move }) = open.proxies.remove(&self.proxy) {
            open.proxies.insert(self.proxy, Streams { count: count - 1, must_move });
        }
        open.version = random::id();
    }
}

/// Identifies a proxy in 16 bytes, so that the size of a list does not depend on names.
pub(crate) fn proxy_digest(node: &str, proxy_id: &str) -> Uuid {
    let node = fold(node);
    let hash = digest(&SHA256, format!("{} {node}{}", node.len(), fold(proxy_id)).as_bytes());
    Uuid::from_slice(&hash.as_ref()[..16]).expect("a UUID has 16 bytes")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn proxy_is_listed_until_its_last_stream_ends() {
        let streams = ProxyStreams::default();
        let (first, second) = (streams.open("Pod", "Web-proxy"), streams.open("pod", "web-proxy"));
        drop(first);
        let list = streams.list(Uuid::nil());
        assert_eq!(list.proxies, Some(vec![proxy_digest("pod", "web-proxy")]));
        assert_eq!(streams.list(list.version).proxies, None, "an unchanged list is not sent again");
        drop(second);
        assert_eq!(streams.list(list.version).proxies, Some(Vec::new()));
    }

    #[test]
    fn proxy_that_returns_is_not_asked_to_move_again_for_an_hour() {
        let (streams, start) = (ProxyStreams::default(), Instant::now());
        let moved = |count, minutes: u64| {
            let open = ["a", "b", "c"].map(|id| streams.open("pod", id));
            streams.ask_to_move(count, start + Duration::from_secs(minutes * 60));
            open.iter().filter(|stream| stream.must_move.is_cancelled()).count()
        };
        assert_eq!([moved(0, 0), moved(2, 0), moved(2, 1), moved(3, 59), moved(3, 60)], [0, 2, 1, 0, 2]);
    }
}
