//! Discards the rest of a request that was answered before its body was read, for example with 403 or 413.
//!
//! A socket that is closed with unread data resets its connection, and the client then loses the response (RFC 9112,
//! section 9.6). With HTTP/2, clients such as curl lose the response if its stream is reset.

use std::{
    pin::Pin,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    task::{Context, Poll, ready},
    time::Duration,
};

use bytes::Bytes;
use http_body_util::BodyExt;
use hyper::{
    Method, Request,
    body::{Body, Frame, Incoming, SizeHint},
};
use tokio::{
    io::AsyncReadExt,
    time::{Instant, timeout_at},
};

use lictor_io::net::ReadWrite;

/// The body of a client's request. Its handler reads it, and its connection takes what is left after the response.
#[derive(Clone)]
pub struct SharedBody(Option<Arc<Mutex<Option<Incoming>>>>);

/// What may still be discarded of one request.
struct Budget {
    bytes: usize,
    deadline: Instant,
}

/// Maximum number of bytes that are discarded. Then the connection or the stream is reset.
const BYTES_MAX: usize = 256 << 20;
/// Maximum time for discarding. Then the connection or the stream is reset.
const TIME_MAX: Duration = Duration::from_secs(30);
/// Discarding ends if the client sends nothing for this time.
const PAUSE_MAX: Duration = Duration::from_secs(2);
const BUFFER_BYTES: usize = 16 << 10;

impl SharedBody {
    /// Returns the request, and a second handle for its body. The body of a GET request is ignored.
    pub fn share(request: Request<Incoming>) -> (Request<SharedBody>, SharedBody) {
        let has_body = request.method() != Method::GET && !request.body().is_end_stream();
        let request = request.map(|body| SharedBody(has_body.then(|| Arc::new(Mutex::new(Some(body))))));
        let handle = request.body().clone();
        (request, handle)
    }

    /// Returns the body if it was not read to its end. It then ends for all other handles.
    pub fn take_unread(&self) -> Option<Incoming> {
        self.lock()?.take().filter(|body| !body.is_end_stream())
    }

    fn lock(&self) -> Option<MutexGuard<'_, Option<Incoming>>> {
        Some(self.0.as_ref()?.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

impl Body for SharedBody {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<hyper::Result<Frame<Bytes>>>> {
        let Some(mut shared) = self.lock() else { return Poll::Ready(None) };
        let Some(body) = shared.as_mut() else { return Poll::Ready(None) };
        let next = ready!(Pin::new(body).poll_frame(cx));
        if next.is_none() {
            *shared = None;
        }
        Poll::Ready(next)
    }

    fn size_hint(&self) -> SizeHint {
        self.lock().and_then(|body| body.as_ref().map(Body::size_hint)).unwrap_or(SizeHint::with_exact(0))
    }
}

/// Discards a body until it ends or a limit is reached. Returns whether it has ended.
pub async fn discard_body(mut body: Incoming) -> bool {
    let mut budget = Budget::new();
    loop {
        match timeout_at(budget.next_deadline(), body.frame()).await {
            Ok(Some(Ok(frame))) if budget.spend(frame.data_ref().map_or(0, Bytes::len)) => {}
            Ok(None) => return true,
            _ => return false,
        }
    }
}

/// Discards what a client sends until it closes the connection or a limit is reached.
pub async fn discard_input(stream: &mut dyn ReadWrite) {
    let (mut budget, mut buffer) = (Budget::new(), vec![0; BUFFER_BYTES]);
    while let Ok(Ok(bytes @ 1..)) = timeout_at(budget.next_deadline(), stream.read(&mut buffer)).await {
        if !budget.spend(bytes) {
            return;
        }
    }
}

impl Budget {
    fn new() -> Budget {
        Budget { bytes: BYTES_MAX, deadline: Instant::now() + TIME_MAX }
    }

    /// Returns the time until which the next data must arrive.
    fn next_deadline(&self) -> Instant {
        self.deadline.min(Instant::now() + PAUSE_MAX)
    }

    /// Counts discarded bytes. Returns whether more may be discarded.
    fn spend(&mut self, bytes: usize) -> bool {
        self.bytes = self.bytes.saturating_sub(bytes);
        self.bytes > 0 && Instant::now() < self.deadline
    }
}

#[cfg(test)]
mod tests {
    use tokio::{
        io::{AsyncWriteExt, duplex},
        time::sleep,
    };

    use super::*;

    /// Returns how long input is discarded and how much of it, if the client sends pieces of this size with this pause.
    async fn discarded(piece_bytes: usize, pause: Duration) -> (Duration, usize) {
        let (mut client, mut server) = duplex(BUFFER_BYTES);
        let (start, piece, mut sent) = (Instant::now(), vec![0; piece_bytes], 0);
        let send = async {
            loop {
                client.write_all(&piece).await.unwrap();
                sent += piece_bytes;
                sleep(pause).await;
            }
        };
        tokio::select! {
            () = discard_input(&mut server) => {}
            () = send => {}
        }
        (start.elapsed(), sent)
    }

    #[tokio::test(start_paused = true)]
    async fn discarding_ends_for_silent_slow_and_endless_clients() {
        assert_eq!(discarded(1, TIME_MAX).await.0, PAUSE_MAX);
        assert_eq!(discarded(1, PAUSE_MAX / 2).await.0, TIME_MAX);
        assert_eq!(discarded(1 << 20, Duration::from_millis(1)).await.1, BYTES_MAX);
    }
}
