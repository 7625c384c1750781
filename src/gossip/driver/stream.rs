//! Sends and receives a request or a reply over TCP, in encrypted chunks. Unauthenticated data is never
//! larger than one chunk, and the memory for all chunks is limited.
//!
//! ```text
//! last chunk 1 bit | length 31 bits | encrypted chunk      … and the same in the other direction
//! ```

use std::{
    io,
    sync::{Arc, Mutex},
};

use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    sync::{OwnedSemaphorePermit, Semaphore},
};

use crate::{
    seal::{CHUNK_BYTES, CHUNK_SEALED_BYTES_MAX, Direction, OpenError, Seal},
    traffic::Traffic,
};
use lictor_io::{mutex::lock, net};

/// Maximum size of a decrypted request.
pub const REQUEST_BYTES_MAX: usize = 4 << 20;
/// Maximum size of a decrypted reply.
pub const REPLY_BYTES_MAX: usize = 40 << 20;

/// A stream, opened by either side.
pub struct Stream {
    pub tcp: net::Stream,
    pub seal: Arc<Mutex<Seal>>,
    pub traffic: Arc<Traffic>,
    /// Limits the chunks in memory. Each chunk holds a permit until the stream ends.
    pub chunks: Arc<Semaphore>,
}

#[derive(Debug, thiserror::Error)]
pub enum StreamError {
    #[error("{0}")]
    Io(#[from] io::Error),
    #[error("rejected the received data: {0}")]
    Rejected(#[from] OpenError),
    #[error("the connection was closed without a response")]
    Closed,
    #[error("the connection is not one of gossip")]
    Keyless,
}

/// The first bytes of a connection for [`Pool::keyless_connections`](crate::Pool::keyless_connections). As a length, they would be too large.
pub const KEYLESS: [u8; LENGTH_BYTES] = *b"host";

const LAST: u32 = 1 << 31;
const LENGTH_BYTES: usize = 4;

impl Stream {
    pub async fn write(&mut self, direction: &mut Direction, plain: &[u8]) -> Result<(), StreamError> {
        let mut out = Vec::with_capacity(plain.len().min(CHUNK_BYTES) + 64);
        let mut rest = plain;
        loop {
            let (chunk, more) = rest.split_at(rest.len().min(CHUNK_BYTES));
            let last = more.is_empty();
            out.clear();
            out.extend_from_slice(&[0; LENGTH_BYTES]);
            lock(&self.seal).seal_chunk(direction, chunk, last, &mut out);
            // A chunk is much smaller than 2^31 bytes.
            let length = (out.len() - LENGTH_BYTES) as u32 | if last { LAST } else { 0 };
            out[..LENGTH_BYTES].copy_from_slice(&length.to_be_bytes());
            self.tcp.write_all(&out).await?;
            self.traffic.stream_bytes_out.add(out.len() as u64);
            if last {
                return Ok(());
            }
            rest = more;
        }
    }

    /// Receives a complete request or reply of at most `bytes_max` bytes.
    pub async fn read(
        &mut self,
        direction: &mut Direction,
        bytes_max: usize,
    ) -> Result<Vec<u8>, StreamError> {
        let (mut all, mut chunk) = (Vec::new(), Vec::new());
        let mut taken: Option<OwnedSemaphorePermit> = None;
        loop {
            let mut head = [0; LENGTH_BYTES];
            match self.tcp.read_exact(&mut head).await {
                Err(error) if error.kind() == io::ErrorKind::UnexpectedEof && all.is_empty() => {
                    return Err(StreamError::Closed);
                }
                read => read?,
            };
            if head == KEYLESS && taken.is_none() {
                return Err(StreamError::Keyless);
            }
            let head = u32::from_be_bytes(head);
            let (length, last) = ((head & !LAST) as usize, head & LAST != 0);
            if length > CHUNK_SEALED_BYTES_MAX || all.len() + length > bytes_max + CHUNK_SEALED_BYTES_MAX {
                return Err(OpenError::Size.into());
            }
            let chunks = Arc::clone(&self.chunks).acquire_owned().await.map_err(|_| StreamError::Closed)?;
            match &mut taken {
                Some(taken) => taken.merge(chunks),
                none => *none = Some(chunks),
            }
            chunk.resize(length, 0);
            self.tcp.read_exact(&mut chunk).await?;
            self.traffic.stream_bytes_in.add((LENGTH_BYTES + length) as u64);
            let mut seal = lock(&self.seal);
            all.extend_from_slice(seal.open_chunk(direction, last, &mut chunk)?);
            if all.len() > bytes_max {
                return Err(OpenError::Size.into());
            }
            if last {
                return Ok(all);
            }
        }
    }
}
