//! Tests whether a member accepts a key, before this one uses it for gossip.

use std::{
    net::SocketAddr,
    sync::{Arc, Mutex},
    time::Duration,
};

use tokio::{sync::Semaphore, time::timeout};

use super::{Driver, interface::KeyTest, stream::Stream};
use crate::{
    Key,
    seal::{CHUNK_BYTES, Direction},
    wire::stream::{Request, encode},
};
use lictor_io::{mutex::lock, net};

/// Time for the connection, which even a busy host accepts. A firewall says nothing about the key, so it must not delay a change.
const CONNECT_WAIT: Duration = Duration::from_millis(500);

impl Driver {
    /// Returns the work of [`Pool::may_lack_key`](crate::Pool::may_lack_key).
    pub(super) fn key_test(&self, to: SocketAddr, key: Key) -> KeyTest {
        let seal = lock(&self.seal).with_primary(key, fastrand::u64(..));
        let traffic = Arc::clone(&self.shared.traffic);
        let local = self.sockets.local.ip();
        // A member confirms the response to an unknown query, and does nothing else.
        let plain = encode(&Request::Answer { query: 0, from: self.name.clone(), payload: Vec::new() });
        Box::pin(async move {
            let Some(seal) = seal else { return true };
            traffic.streams_out.add(1);
            let Ok(Ok(tcp)) = timeout(CONNECT_WAIT, net::Stream::connect_from(local, to)).await else {
                return false;
            };
            let seal = Arc::new(Mutex::new(seal));
            let mut stream = Stream { tcp, seal, traffic, chunks: Arc::new(Semaphore::new(1)) };
            let mut request = Direction::request();
            stream.write(&mut request, &plain).await.is_err()
                || stream.read(&mut Direction::reply(&request), CHUNK_BYTES).await.is_err()
        })
    }
}
