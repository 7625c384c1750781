//! Request bodies, received from a client or forwarded by another agent. [`read`] copies a body into one buffer, so
//! that it uses little more memory than its length, also if it arrives in many small pieces.

use std::{
    error::Error,
    pin::{Pin, pin},
    task::{Context, Poll, ready},
    time::Duration,
};

use bytes::{Bytes, BytesMut};
use http_body_util::{BodyExt, Limited};
use hyper::{
    Request, StatusCode,
    body::{Body, Frame, SizeHint},
    header::CONTENT_LENGTH,
};
use tokio::{sync::SemaphorePermit, time::timeout};

use super::{
    large_bodies::{BodyBudget, SMALL_BYTES_MAX},
    unread_body::SharedBody,
};
use crate::http::response::HttpError;
use lictor_rpc::Pieces;

pub enum RequestBody {
    Connected(SharedBody),
    Forwarded(Pieces),
}

type AnyError = Box<dyn Error + Send + Sync>;

impl Body for RequestBody {
    type Data = Bytes;
    type Error = AnyError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, AnyError>>> {
        Poll::Ready(match &mut *self {
            RequestBody::Connected(body) => {
                let next = ready!(Pin::new(body).poll_frame(cx));
                next.map(|frame| frame.map_err(AnyError::from))
            }
            RequestBody::Forwarded(pieces) => {
                let next = ready!(pieces.as_mut().poll_next(cx));
                next.map(|piece| piece.map(Frame::data).map_err(AnyError::from))
            }
        })
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            RequestBody::Connected(body) => body.size_hint(),
            RequestBody::Forwarded(_) => SizeHint::default(),
        }
    }
}

/// Time in which a large body must grow by [`SMALL_BYTES_MAX`]. A slower client gives up its permit until it has sent all.
const STALL_WAIT: Duration = Duration::from_millis(250);

/// Reads a whole body.
///
/// # Errors
/// Fails if the body is larger than `bytes_max` or incomplete. `key` names the setting of that limit, and is empty
/// if there is none.
pub async fn read<B>(request: Request<B>, bytes_max: usize, key: &str) -> Result<Bytes, HttpError>
where
    B: Body<Data = Bytes, Error: Into<AnyError>>,
{
    Ok(read_into(None, request, bytes_max, key).await?.0)
}

/// Works like [`read`], but a large body waits until it fits into `budget`. The caller holds the permit until the request is answered.
pub async fn read_into<'a, B>(
    budget: Option<&'a BodyBudget>,
    request: Request<B>,
    bytes_max: usize,
    key: &str,
) -> Result<(Bytes, Option<SemaphorePermit<'a>>), HttpError>
where
    B: Body<Data = Bytes, Error: Into<AnyError>>,
{
    let declared =
        request.headers().get(CONTENT_LENGTH).and_then(|length| length.to_str().ok()?.parse().ok());
    if let Some(bytes) = declared.filter(|bytes: &u64| *bytes > bytes_max as u64) {
        return Err(too_large(&bytes.to_string(), bytes_max, key));
    }
    let frames = pin!(Limited::new(request.into_body(), bytes_max));
    let mut reader = Reader { frames, body: BytesMut::new(), has_ended: false, bytes_max, key };
    reader.read_beyond(if budget.is_some() { SMALL_BYTES_MAX } else { usize::MAX }).await?;
    let permit = match budget.filter(|_| !reader.has_ended) {
        Some(budget) => {
            let expected = declared.map_or(bytes_max, |bytes| bytes as usize);
            Some(Box::pin(reader.read_large(budget, expected)).await?)
        }
        None => None,
    };
    Ok((reader.body.freeze(), permit))
}

/// A body that is partly read.
struct Reader<'a, B> {
    frames: Pin<&'a mut Limited<B>>,
    body: BytesMut,
    has_ended: bool,
    bytes_max: usize,
    key: &'a str,
}

impl<B: Body<Data = Bytes, Error: Into<AnyError>>> Reader<'_, B> {
    /// Reads until the body ends or is longer than `bytes`. If this future is dropped, nothing is lost.
    async fn read_beyond(&mut self, bytes: usize) -> Result<(), HttpError> {
        while !self.has_ended && self.body.len() <= bytes {
            match self.frames.frame().await.map(|frame| frame.map(Frame::into_data)) {
                None => self.has_ended = true,
                // Copied, because each piece keeps the whole buffer in memory in which it was received.
                Some(Ok(Ok(piece))) => self.body.extend_from_slice(&piece),
                Some(Ok(Err(_trailers))) => {}
                Some(Err(error)) if error.is::<http_body_util::LengthLimitError>() => {
                    return Err(too_large(
                        &format!("more than {}", self.bytes_max),
                        self.bytes_max,
                        self.key,
                    ));
                }
                Some(Err(error)) => return Err(HttpError::bad(format!("Request decode failed: {error}"))),
            }
        }
        Ok(())
    }

    /// Reads the rest once it has a permit for `expected` bytes.
    async fn read_large<'a>(
        &mut self,
        budget: &'a BodyBudget,
        expected: usize,
    ) -> Result<SemaphorePermit<'a>, HttpError> {
        let mut permit = match budget.reserve(expected).await {
            Ok(permit) => permit,
            Err(error) => {
                // HTTP/2 closes a connection that keeps sending data for streams that were reset.
                while let Some(Ok(_discarded)) = self.frames.frame().await {}
                return Err(error);
            }
        };
        while !self.has_ended {
            let Ok(result) = timeout(STALL_WAIT, self.read_beyond(self.body.len() + SMALL_BYTES_MAX)).await
            else {
                drop(permit);
                self.read_beyond(usize::MAX).await?;
                return budget.reserve(self.body.len()).await;
            };
            result?;
        }
        let unused = permit.num_permits().saturating_sub(self.body.len());
        drop(permit.split(unused));
        Ok(permit)
    }
}

fn too_large(bytes: &str, bytes_max: usize, key: &str) -> HttpError {
    let advice = if key.is_empty() { String::new() } else { format!(" To accept more, raise {key}.") };
    let text = format!("Request body({bytes} bytes) too large, max size: {bytes_max} bytes.{advice}");
    HttpError::new(StatusCode::PAYLOAD_TOO_LARGE, text)
}

#[cfg(test)]
mod tests {
    use std::{
        convert::Infallible,
        sync::{
            Arc,
            atomic::{AtomicUsize, Ordering::Relaxed},
        },
    };

    use super::*;

    /// A body of many small pieces that counts how many of them are still in memory.
    struct Pieces {
        left: usize,
        held: Arc<()>,
        held_max: Arc<AtomicUsize>,
    }

    struct Piece(#[expect(dead_code, reason = "counts the pieces that are in memory")] Arc<()>);

    impl AsRef<[u8]> for Piece {
        fn as_ref(&self) -> &[u8] {
            b"x"
        }
    }

    impl Body for Pieces {
        type Data = Bytes;
        type Error = Infallible;

        fn poll_frame(
            mut self: Pin<&mut Self>,
            _: &mut Context,
        ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
            self.held_max.fetch_max(Arc::strong_count(&self.held) - 1, Relaxed);
            let Some(left) = self.left.checked_sub(1) else { return Poll::Ready(None) };
            self.left = left;
            let piece = Piece(self.held.clone());
            Poll::Ready(Some(Ok(Frame::data(Bytes::from_owner(piece)))))
        }
    }

    #[tokio::test]
    async fn pieces_of_a_body_are_copied_and_released() {
        let held_max = Arc::new(AtomicUsize::new(0));
        let pieces = |left| Pieces { left, held: Arc::default(), held_max: held_max.clone() };
        let body = read(Request::new(pieces(1_000)), 1_000, "").await;
        assert_eq!(body, Ok("x".repeat(1_000).into()));
        assert!(held_max.load(Relaxed) <= 1, "{held_max:?} pieces were held at a time");
        let fault = read(Request::new(pieces(1_001)), 1_000, "").await.unwrap_err();
        let text = "Request body(more than 1000 bytes) too large, max size: 1000 bytes.";
        assert_eq!(fault, HttpError::new(StatusCode::PAYLOAD_TOO_LARGE, text));
    }
}
