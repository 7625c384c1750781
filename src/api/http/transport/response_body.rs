//! Response bodies: one or several buffers, or a stream. Buffers are shared and not copied.

use std::{
    io,
    pin::Pin,
    task::{Context, Poll, ready},
    vec,
};

use bytes::Bytes;
use hyper::body::{Body, Frame, SizeHint};
use tokio::sync::mpsc;

use crate::http::agent::ByteStream;
use lictor_rpc::Pieces;

pub enum ResponseBody {
    One(Bytes),
    Several {
        frames: vec::IntoIter<Bytes>,
        bytes_left: u64,
    },
    /// A stream of unknown length. An error closes the connection, so that the client notices that the body is
    /// incomplete.
    Channel(mpsc::Receiver<io::Result<Bytes>>),
    /// An endless stream. It ends when the client closes the connection or the agent stops.
    Stream(ByteStream),
    /// The response of another agent. An error closes the connection.
    Forwarded {
        pieces: Pieces,
        bytes_left: Option<u64>,
    },
}

impl From<Vec<Bytes>> for ResponseBody {
    fn from(frames: Vec<Bytes>) -> ResponseBody {
        let bytes_left = frames.iter().map(|frame| frame.len() as u64).sum();
        ResponseBody::Several { frames: frames.into_iter(), bytes_left }
    }
}

impl ResponseBody {
    /// Returns the whole body. Streams are returned as an empty buffer.
    pub fn to_vec(&self) -> Vec<u8> {
        match self {
            ResponseBody::One(frame) => frame.to_vec(),
            ResponseBody::Several { frames, .. } => frames.as_slice().concat(),
            ResponseBody::Channel(_) | ResponseBody::Stream(_) | ResponseBody::Forwarded { .. } => Vec::new(),
        }
    }

    /// Returns the number of bytes that were not sent yet, or `None` if it is unknown.
    fn bytes_left(&self) -> Option<u64> {
        match self {
            ResponseBody::One(frame) => Some(frame.len() as u64),
            ResponseBody::Several { bytes_left, .. } => Some(*bytes_left),
            ResponseBody::Forwarded { bytes_left, .. } => *bytes_left,
            ResponseBody::Channel(_) | ResponseBody::Stream(_) => None,
        }
    }
}

impl Body for ResponseBody {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        let next = match &mut *self {
            ResponseBody::One(frame) if frame.is_empty() => None,
            ResponseBody::One(frame) => Some(std::mem::take(frame)),
            ResponseBody::Several { frames, bytes_left } => {
                frames.next().inspect(|frame| *bytes_left -= frame.len() as u64)
            }
            ResponseBody::Channel(frames) => {
                let next = ready!(frames.poll_recv(cx));
                return Poll::Ready(next.map(|frame| frame.map(Frame::data)));
            }
            ResponseBody::Forwarded { pieces, bytes_left } => {
                let next = ready!(pieces.as_mut().poll_next(cx));
                if let (Some(Ok(frame)), Some(left)) = (&next, bytes_left) {
                    *left = left.saturating_sub(frame.len() as u64);
                }
                return Poll::Ready(next.map(|frame| frame.map(Frame::data)));
            }
            ResponseBody::Stream(live) => ready!(live.0.as_mut().poll(cx)).map(|(frame, rest)| {
                *live = rest;
                frame
            }),
        };
        Poll::Ready(next.map(|frame| Ok(Frame::data(frame))))
    }

    fn is_end_stream(&self) -> bool {
        self.bytes_left() == Some(0)
    }

    fn size_hint(&self) -> SizeHint {
        self.bytes_left().map_or_else(SizeHint::default, SizeHint::with_exact)
    }
}
