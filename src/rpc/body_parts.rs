//! Turns a forwarded request or response of the HTTP API into a stream of messages, and back.

use std::{io, pin::Pin, task::Poll};

use bytes::Bytes;
use serde::{Serialize, de::DeserializeOwned};
use tokio_stream::{Stream, StreamExt};
use tonic::{Status, Streaming};

use super::{
    codec::{decode, encode},
    message::{BodyPart, Pieces},
};

/// Maximum size of the part of a body in one message.
const PIECE_BYTES: usize = 64 << 10;

/// Returns the messages of a head and its body. The first one has the head, and as much of the body as is available, so
/// that a small request or response is a single message.
pub fn join<H: Serialize + Send>(
    head: H,
    body: Pieces,
) -> impl Stream<Item = Result<Bytes, Status>> + Send + use<H> {
    let (mut head, mut pieces, mut left) = (Some(head), body.fuse(), Bytes::new());
    futures_util::stream::poll_fn(move |cx| {
        while left.is_empty() {
            match Pin::new(&mut pieces).poll_next(cx) {
                Poll::Ready(Some(Ok(piece))) => left = piece,
                Poll::Ready(Some(Err(error))) => {
                    return Poll::Ready(Some(Err(Status::unknown(error.to_string()))));
                }
                _ if head.is_some() => break,
                Poll::Ready(None) => return Poll::Ready(None),
                Poll::Pending => return Poll::Pending,
            }
        }
        let body = left.split_to(left.len().min(PIECE_BYTES));
        Poll::Ready(Some(encode(&BodyPart { head: head.take(), body })))
    })
}

/// Waits for the first message. Returns its head, and the whole body.
pub async fn split<H>(mut parts: Streaming<Bytes>) -> Result<(Option<H>, Pieces), Status>
where
    H: DeserializeOwned + Default + 'static,
{
    let first = parts.message().await?;
    let first: BodyPart<H> = first.map(|first| decode(&first)).transpose()?.unwrap_or_default();
    let body = |part: Result<Bytes, Status>| Ok::<_, Status>(decode::<BodyPart<H>>(&part?)?.body);
    let rest = parts.map(move |part| body(part).map_err(io::Error::other));
    Ok((first.head, Box::pin(tokio_stream::once(Ok(first.body)).chain(rest))))
}
