//! A connection that lets hyper accept the responses of careless servers, as Go's client does.

use std::{
    io::{self, ErrorKind},
    mem,
    pin::Pin,
    task::{Context, Poll, Waker, ready},
};

use bytes::{Buf, Bytes};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// The client side of a connection for one request. The server may respond before it reads the request, and may close
/// the connection without reading it. The status line gets its standard form.
pub struct Tolerant<S> {
    stream: S,
    state: State,
}

enum State {
    /// The request has not begun. hyper rejects data that arrives now, so the reader waits.
    BeforeRequest(Option<Waker>),
    /// The status line is incomplete. These bytes have arrived.
    StatusLine(Vec<u8>),
    /// The reader gets these bytes, and then the rest of the stream.
    Rest(Bytes),
}

const PROTOCOL: &[u8] = b"HTTP/";
/// Maximum length of a status line that is corrected. Longer ones are passed on unchanged.
const LINE_BYTES_MAX: usize = 4096;

impl<S> Tolerant<S> {
    pub fn new(stream: S) -> Self {
        Tolerant { stream, state: State::BeforeRequest(None) }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Tolerant<S> {
    fn poll_read(self: Pin<&mut Self>, context: &mut Context, buffer: &mut ReadBuf) -> Poll<io::Result<()>> {
        let Tolerant { stream, state } = self.get_mut();
        loop {
            match state {
                State::BeforeRequest(reader) => {
                    *reader = Some(context.waker().clone());
                    return Poll::Pending;
                }
                State::StatusLine(received) => {
                    let mut piece = [0; 1024];
                    let mut piece = ReadBuf::new(&mut piece);
                    ready!(Pin::new(&mut *stream).poll_read(context, &mut piece))?;
                    let piece = piece.filled();
                    received.extend_from_slice(piece);
                    let is_http = received.iter().zip(PROTOCOL).all(|(found, expected)| found == expected);
                    if piece.is_empty()
                        || piece.contains(&b'\n')
                        || !is_http
                        || received.len() > LINE_BYTES_MAX
                    {
                        let start =
                            with_standard_status_line(received).unwrap_or_else(|| mem::take(received));
                        *state = State::Rest(start.into());
                    }
                }
                State::Rest(start) if start.is_empty() => return Pin::new(stream).poll_read(context, buffer),
                State::Rest(start) => {
                    let length = start.len().min(buffer.remaining());
                    buffer.put_slice(&start[..length]);
                    start.advance(length);
                    return Poll::Ready(Ok(()));
                }
            }
        }
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Tolerant<S> {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let Tolerant { stream, state } = self.get_mut();
        if let State::BeforeRequest(reader) = state {
            if let Some(reader) = reader.take() {
                reader.wake();
            }
            *state = State::StatusLine(Vec::new());
        }
        Pin::new(stream).poll_write(context, bytes).map(|result| ignore_close(result, bytes.len()))
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().stream).poll_flush(context).map(|result| ignore_close(result, ()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().stream).poll_shutdown(context)
    }
}

/// Treats a write to a closed connection as done, because a response may have arrived. Otherwise the next read fails.
fn ignore_close<T>(result: io::Result<T>, done: T) -> io::Result<T> {
    match result {
        Err(error) if matches!(error.kind(), ErrorKind::BrokenPipe | ErrorKind::ConnectionReset) => Ok(done),
        result => result,
    }
}

/// Returns the start of a response with one space before the status code, and without control characters in the reason.
/// The version becomes 1.1, because hyper rejects other ones, and chunks in version 1.0. Returns `None` if the response
/// does not start with a status line.
pub fn with_standard_status_line(start: &[u8]) -> Option<Vec<u8>> {
    let (line, rest) = start.split_at(start.iter().position(|byte| *byte == b'\n')?);
    let [b'0'..=b'9', b'.', b'0'..=b'9', b' ', status @ ..] = line.strip_prefix(PROTOCOL)? else {
        return None;
    };
    let status = status.strip_suffix(b"\r").unwrap_or(status).trim_ascii_start();
    let mut standard = b"HTTP/1.1 ".to_vec();
    standard.extend(status.iter().map(|byte| if byte.is_ascii_control() { b' ' } else { *byte }));
    standard.push(b'\r');
    standard.extend_from_slice(rest);
    Some(standard)
}
