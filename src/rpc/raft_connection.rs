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
use crate::threads::Executor;

pub const OPENING: Opening = *b"raft\x01";

/// Serves the connection until it is closed. The first bytes must arrive before `deadline`. Heartbeats and votes are
/// answered on `reserved`, log entries and snapshots on `workers`.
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
    let first = frame::peek_small(&mut stream, &mut received).await?;
    let executor = if first.is_some_and(|first| connection.is_urgent(first)) { reserved } else { workers };
    serve_on(executor, stream, |stream| answer_requests(stream, received, connection)).await
}

/// Answers requests until the connection is closed. `received` has the beginning of the first one.
async fn answer_requests(
    mut stream: Stream,
    mut received: BytesMut,
    mut connection: Box<dyn RaftConnection>,
) -> io::Result<()> {
    while let Some(Frame { kind: frame::REQUEST, content }) =
        frame::read_rest(&mut stream, take(&mut received)).await?
    {
        let result = tokio::select! {
            biased;
            result = connection.answer(content) => result,
            // The other server sends nothing before it has the response, so it has closed the connection.
            _ = stream.read_u8() => return Ok(()),
        };
        let (kind, content) = match result {
            Ok(content) if content.len() > CONTENT_BYTES_MAX => {
                (frame::ERROR, format!("the response is too large: {} bytes", content.len()).into())
            }
            Ok(content) => (frame::RESPONSE, content),
            Err(text) => (frame::ERROR, text.into()),
        };
        frame::write(&mut stream, kind, content).await?;
    }
    Ok(())
}
