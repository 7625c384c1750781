//! Serves a connection that another server opened for Raft.

use std::{io, mem::take, sync::Arc};

use bytes::BytesMut;
use tokio::{
    io::AsyncReadExt,
    time::{Instant, timeout_at},
};

use super::{
    connect::{Stream, serve_on},
    frame::{self, CONTENT_BYTES_MAX, Frame, Opening},
    message::{Handler, RaftConnection},
};
use lictor_io::threads::Executor;

pub const OPENING: Opening = *b"raft\x01";

/// Serves the connection until it is closed. The first bytes must arrive before `deadline`. Heartbeats and votes are
/// answered on `reserved`, small log entries on the thread that stores them, and all else on `workers`.
///
/// # Errors
/// Returns why the connection ended, unless the other server has closed it.
pub async fn serve(
    mut stream: Stream,
    handler: Arc<dyn Handler>,
    deadline: Instant,
    reserved: &Executor,
    workers: &Executor,
) -> io::Result<()> {
    timeout_at(deadline, frame::read_opening(&mut stream, OPENING)).await??;
    let (connection, mut received) = (handler.raft_connection(), BytesMut::new());
    let executor = match frame::peek_small(&mut stream, &mut received).await? {
        Some(first) if connection.is_urgent(first) => reserved.clone(),
        first => first.and_then(|first| connection.thread_for_entries(first)).unwrap_or(workers.clone()),
    };
    let serve = |stream| Requests { stream, received, connection }.answer_all(workers.clone());
    serve_on(&executor, stream, serve).await
}

/// The requests of one connection.
struct Requests {
    stream: Stream,
    /// The beginning of the next request.
    received: BytesMut,
    connection: Box<dyn RaftConnection>,
}

impl Requests {
    /// Answers requests until the connection is closed. Large ones are read and answered on `workers`.
    async fn answer_all(mut self, workers: Executor) -> io::Result<()> {
        loop {
            let is_small = frame::peek_small(&mut self.stream, &mut self.received).await?.is_some();
            let open = match is_small {
                true => self.answer_next().await?,
                false if self.received.is_empty() => None,
                false => workers.run(self.answer_next()).await.map_err(io::Error::other)??,
            };
            let Some(open) = open else { return Ok(()) };
            self = open;
        }
    }

    /// Answers one request. Returns `None` if the connection has ended.
    async fn answer_next(mut self) -> io::Result<Option<Requests>> {
        let request = frame::read_rest(&mut self.stream, take(&mut self.received)).await?;
        let Some(Frame { kind: frame::REQUEST, content }) = request else { return Ok(None) };
        let result = tokio::select! {
            biased;
            result = self.connection.answer(content) => result,
            // The other server sends nothing before it has the response, so it has closed the connection.
            _ = self.stream.read_u8() => return Ok(None),
        };
        let (kind, content) = match result {
            Ok(content) if content.len() > CONTENT_BYTES_MAX => {
                (frame::ERROR, format!("the response is too large: {} bytes", content.len()).into())
            }
            Ok(content) => (frame::RESPONSE, content),
            Err(text) => (frame::ERROR, text.into()),
        };
        frame::write(&mut self.stream, kind, content).await?;
        Ok(Some(self))
    }
}
