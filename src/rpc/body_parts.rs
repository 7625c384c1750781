//! Turns a forwarded request or response of the HTTP API into a stream of messages, and back.

use std::{
    io,
    pin::Pin,
    task::{Context, Poll, ready},
};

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

/// Returns a message with the head, and then messages with the body.
pub fn join<H: Serialize>(
    head: H,
    body: Pieces,
) -> impl Stream<Item = Result<Bytes, Status>> + Send + use<H> {
    let head = tokio_stream::once(encode(&BodyPart { head: Some(head), body: Bytes::new() }));
    head.chain(BodyChunks { pieces: body, left: Bytes::new() }.map(|piece| {
        let body = piece.map_err(|error| Status::unknown(error.to_string()))?;
        encode(&BodyPart::<H> { head: None, body })
    }))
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

/// A body in pieces that fit into one message each.
struct BodyChunks {
    pieces: Pieces,
    /// The rest of the last received piece.
    left: Bytes,
}

impl Stream for BodyChunks {
    type Item = io::Result<Bytes>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        while self.left.is_empty() {
            match ready!(self.pieces.as_mut().poll_next(cx)) {
                Some(Ok(piece)) => self.left = piece,
                end => return Poll::Ready(end),
            }
        }
        let bytes = self.left.len().min(PIECE_BYTES);
        Poll::Ready(Some(Ok(self.left.split_to(bytes))))
    }
}
