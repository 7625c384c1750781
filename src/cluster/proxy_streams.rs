//! The proxies without an agent that have an xDS stream to this server. The leader collects them from all servers.

use std::sync::{Arc, Mutex};

use ahash::AHashMap;
use ring::digest::{SHA256, digest};
use uuid::Uuid;

use lictor_catalog::fold;
use lictor_io::mutex::lock;
use lictor_raft::rpc::StreamList;

/// The open streams of a server. Clones share them.
#[derive(Clone, Default)]
pub struct ProxyStreams(Arc<Mutex<Open>>);

#[derive(Default)]
struct Open {
    /// Number of streams by [`proxy_digest`].
    counts: AHashMap<Uuid, usize>,
    /// Random, so that it also differs after a restart. Nil before the first stream.
    version: Uuid,
}

/// A stream that counts as open until this is dropped.
pub struct OpenStream {
    streams: ProxyStreams,
    proxy: Uuid,
}

impl ProxyStreams {
    /// Adds a stream of the proxy with this service ID. Its token must have the right to act as this proxy.
    pub fn open(&self, node: &str, proxy_id: &str) -> OpenStream {
        let (proxy, mut open) = (proxy_digest(node, proxy_id), lock(&self.0));
        *open.counts.entry(proxy).or_default() += 1;
        open.version = Uuid::new_v4();
        OpenStream { streams: self.clone(), proxy }
    }

    /// Returns the current version, and the proxies unless the caller has that version.
    pub fn list(&self, known: Uuid) -> StreamList {
        let open = lock(&self.0);
        let proxies = (open.version != known).then(|| open.counts.keys().copied().collect());
        StreamList { version: open.version, proxies }
    }
}

impl Drop for OpenStream {
    fn drop(&mut self) {
        let mut open = lock(&self.streams.0);
        if let Some(others @ 1..) = open.counts.remove(&self.proxy).map(|count| count - 1) {
            open.counts.insert(self.proxy, others);
        }
        open.version = Uuid::new_v4();
    }
}

/// Identifies a proxy in 16 bytes, so that the size of a list does not depend on names.
pub(super) fn proxy_digest(node: &str, proxy_id: &str) -> Uuid {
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
}
