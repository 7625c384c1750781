//! Finds out when an HTTP/2 connection is not used: it has no request, or its client does not read a response.

use std::{
    collections::HashMap,
    io,
    pin::Pin,
    sync::{Arc, Mutex, MutexGuard},
    task::{Context, Poll, ready},
    time::Duration,
};

use bytes::Bytes;
use hyper::body::{Body, Frame, SizeHint};
use tokio::time::{Instant, sleep_until};

use super::ResponseBody;
use lictor_io::{mutex::lock, net::Permit};

/// The requests of one connection whose responses are not complete.
pub struct Requests(Mutex<Open>);

struct Open {
    next_id: u64,
    /// For each request, the time since which its client has not taken the last part of the response. `None` if this
    /// agent has nothing to send.
    waiting_since: HashMap<u64, Option<Instant>>,
    /// Time at which the last request ended.
    unused_since: Instant,
}

/// A request that is in progress until this is dropped.
pub struct Tracked {
    id: u64,
    requests: Arc<Requests>,
}

/// The body of a response. Its client takes it in small parts, so that a client that does not read is noticed.
pub struct TrackedBody {
    body: ResponseBody,
    /// Rest of the last frame of `body`.
    rest: Bytes,
    tracked: Tracked,
    _permit: Option<Permit>,
}

/// Maximum size of the parts. It is the default size of an HTTP/2 frame.
const PART_BYTES_MAX: usize = 16 * 1024;

impl Default for Requests {
    fn default() -> Requests {
        let open = Open { next_id: 0, waiting_since: HashMap::new(), unused_since: Instant::now() };
        Requests(Mutex::new(open))
    }
}

impl Requests {
    /// Adds a request. Also returns whether it is the only one.
    pub fn start(self: &Arc<Self>) -> (bool, Tracked) {
        let mut open = self.lock();
        let (is_first, id) = (open.waiting_since.is_empty(), open.next_id);
        open.next_id += 1;
        open.waiting_since.insert(id, None);
        (is_first, Tracked { id, requests: self.clone() })
    }

    /// Returns when there was no request for `request_wait`, or when a client has not read a response for `send_wait`.
    pub async fn wait_until_unused(&self, request_wait: Duration, send_wait: Duration) {
        loop {
            let now = Instant::now();
            let deadline = self.lock().deadline(now, request_wait, send_wait);
            if deadline <= now {
                return;
            }
            sleep_until(deadline).await;
        }
    }

    fn lock(&self) -> MutexGuard<'_, Open> {
        lock(&self.0)
    }
}

impl Open {
    /// Returns the earliest time at which the connection can be unused.
    fn deadline(&self, now: Instant, request_wait: Duration, send_wait: Duration) -> Instant {
        if self.waiting_since.is_empty() {
            return self.unused_since + request_wait;
        }
        let oldest = self.waiting_since.values().flatten().min();
        oldest.map_or(now, |since| *since) + send_wait
    }
}

impl Tracked {
    /// Returns the body of the response. The request ends when the body is dropped.
    pub fn body(self, body: ResponseBody, permit: Option<Permit>) -> TrackedBody {
        TrackedBody { body, rest: Bytes::new(), tracked: self, _permit: permit }
    }

    fn set_waiting(&self, since: Option<Instant>) {
        self.requests.lock().waiting_since.insert(self.id, since);
    }
}

impl Drop for Tracked {
    fn drop(&mut self) {
        let mut open = self.requests.lock();
        open.waiting_since.remove(&self.id);
        open.unused_since = Instant::now();
    }
}

impl Body for TrackedBody {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        // The client has taken the last part.
        self.tracked.set_waiting(None);
        if self.rest.is_empty() {
            match ready!(Pin::new(&mut self.body).poll_frame(cx)).map(|frame| frame.map(Frame::into_data)) {
                Some(Ok(Ok(data))) => self.rest = data,
                Some(Ok(Err(other))) => return Poll::Ready(Some(Ok(other))),
                Some(Err(error)) => return Poll::Ready(Some(Err(error))),
                None => return Poll::Ready(None),
            }
        }
        let length = self.rest.len().min(PART_BYTES_MAX);
        let part = self.rest.split_to(length);
        self.tracked.set_waiting(Some(Instant::now()));
        Poll::Ready(Some(Ok(Frame::data(part))))
    }

    fn is_end_stream(&self) -> bool {
        self.rest.is_empty() && self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        match self.body.size_hint().exact() {
            Some(left) => SizeHint::with_exact(left + self.rest.len() as u64),
            None => SizeHint::default(),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use super::*;

    const REQUEST_WAIT: Duration = Duration::from_secs(120);
    const SEND_WAIT: Duration = Duration::from_secs(30);

    async fn seconds_until_unused(requests: &Requests) -> u64 {
        let start = Instant::now();
        requests.wait_until_unused(REQUEST_WAIT, SEND_WAIT).await;
        start.elapsed().as_secs()
    }

    #[tokio::test(start_paused = true)]
    async fn connection_without_requests_or_readers_is_unused() {
        let requests = Arc::<Requests>::default();
        assert_eq!(seconds_until_unused(&requests).await, 120);
        let (is_first, waiting) = requests.start();
        let (is_second_first, tracked) = requests.start();
        assert!(is_first && !is_second_first);
        let still_used = tokio::time::timeout(REQUEST_WAIT * 9, seconds_until_unused(&requests)).await;
        assert!(still_used.is_err(), "a request may wait for its response");
        let mut body = tracked.body(ResponseBody::One(vec![7; PART_BYTES_MAX + 1].into()), None);
        for length in [PART_BYTES_MAX, 1] {
            assert!(!body.is_end_stream());
            let part = poll_fn(|cx| Pin::new(&mut body).poll_frame(cx)).await.unwrap().unwrap();
            assert_eq!(part.into_data().unwrap().len(), length);
            assert_eq!(seconds_until_unused(&requests).await, 30, "the client does not read");
        }
        assert!(body.is_end_stream());
        drop((body, waiting));
        assert_eq!(seconds_until_unused(&requests).await, 120);
    }
}
