//! Saves and restores snapshots of the catalog. They are streamed in pieces on blocking
//! threads, so that no snapshot is completely in memory as bytes.

use std::{
    io::{self, BufWriter, Read, Write},
    sync::Arc,
    time::Duration,
};

use bytes::{Buf, Bytes};
use futures_util::future::BoxFuture;
use tokio::{
    sync::{
        OwnedSemaphorePermit, Semaphore,
        mpsc::{self, error::SendTimeoutError},
        watch,
    },
    time::timeout,
};
use tokio_util::task::TaskTracker;

use crate::{
    leader::{Term, restore},
    requests::write_error::WriteError,
    restore::{Order, Plan, Report},
    time::clock::unix_nanos,
};
use lictor_catalog::{Catalog, RestoreRule, Subscribe};
use lictor_io::{
    clock,
    task::{SpawnBoxed, channel_from_blocking, channel_to_blocking, spawn_blocking, wait},
};
use lictor_raft::{ArchiveForm, ArchiveHead, ProposeError, Raft, write_archive_as};
use lictor_rpc::Failure;

/// An archive that is being sent.
#[derive(Debug)]
pub struct Archive {
    /// The index of the catalog in the archive.
    pub index: u64,
    /// The archive in pieces. An error ends it early.
    pub pieces: mpsc::Receiver<io::Result<Bytes>>,
}

/// An archive that is being received. It ends when the channel is closed.
pub type Pieces = mpsc::Receiver<Bytes>;

/// Returns the catalog in an archive, or the reason why it must not be restored. It runs on a blocking thread.
pub type ReadArchive = Box<dyn FnOnce(&mut dyn Read) -> Result<(ArchiveHead, Catalog), String> + Send>;

/// Snapshots that are being saved or restored.
pub struct SnapshotTasks {
    /// Tasks that the agent waits for when it stops.
    tasks: TaskTracker,
    permits: Arc<Semaphore>,
    /// The number at the end of the ID of the last snapshot that was restored.
    pub(super) restored_number: watch::Sender<u64>,
}

/// Maximum number of snapshots that are saved or restored at the same time. Further requests fail.
const SNAPSHOTS_MAX: usize = 2;
/// Maximum number of pieces that wait for the client.
const PIECES_MAX: usize = 8;
const PIECE_BYTES: usize = 64 << 10;
/// Timeout for the client to read the next piece. Then the next request can start.
const SEND_WAIT: Duration = Duration::from_secs(30);
/// Timeout for a new leader to learn the versions of the servers. Then a restore fails.
const VERSIONS_WAIT: Duration = Duration::from_secs(10);

impl Default for SnapshotTasks {
    fn default() -> Self {
        SnapshotTasks {
            restored_number: watch::Sender::new(0),
            tasks: TaskTracker::new(),
            permits: Arc::new(Semaphore::new(SNAPSHOTS_MAX)),
        }
    }
}

impl SnapshotTasks {
    fn try_acquire(&self) -> Result<OwnedSemaphorePermit, Failure> {
        let busy =
            |_| Failure::Other("too many snapshots are being saved or restored, try again later".into());
        self.permits.clone().try_acquire_owned().map_err(busy)
    }

    /// Waits until no snapshot is being saved or restored. Call this when no further requests can arrive.
    pub async fn finish(&self) {
        self.tasks.close();
        self.tasks.wait().await;
    }

    pub(crate) fn save(&self, raft: &Raft, form: ArchiveForm) -> Result<Archive, Failure> {
        let permit = self.try_acquire()?;
        // The status must be read first: the catalog may then be newer than the status, but never older.
        let status = raft.status();
        let catalog = raft.catalog();
        let (term, index) = (status.last_term, status.applied_index);
        let id = format!("{term}-{index}-{}", clock::utc().timestamp_millis());
        let head = ArchiveHead { id, term, index };
        let (pieces, received) = channel_from_blocking(PIECES_MAX);
        let catalog_index = catalog.index();
        self.tasks.spawn_boxed(spawn_blocking(move || {
            let _turn = permit;
            // Reserves capacity for an error, so that a client never takes an incomplete snapshot for a
            // complete one.
            let last = pieces.clone().try_reserve_owned();
            let out = BufWriter::with_capacity(PIECE_BYTES, PieceWriter { pieces, wait: SEND_WAIT });
            if let (Err(error), Ok(last)) = (write_archive_as(form, &mut { out }, &head, &catalog), last) {
                let _gone = last.send(Err(error));
            }
        }));
        Ok(Archive { index: catalog_index, pieces: received })
    }

    /// Restores a snapshot. Once it has been read completely, it is written to the log even if the client
    /// disconnects, and `on_success` still runs. Without an order, it replaces the whole catalog, and there is no report.
    pub fn restore<'a>(
        &'a self,
        raft: &'a Raft,
        pieces: Pieces,
        read: ReadArchive,
        order: Option<Order>,
        on_success: impl FnOnce() + Send + 'static,
    ) -> BoxFuture<'a, Result<Option<Report>, Failure>> {
        Box::pin(async move {
            let permit = self.try_acquire()?;
            let broken = |error: tokio::task::JoinError| Failure::Other(error.to_string());
            let mut received = PieceReader { pieces: channel_to_blocking(pieces).await, piece: Bytes::new() };
            let read = self.tasks.spawn_boxed(spawn_blocking(move || read(&mut received)));
            let (head, catalog) = read.await.flatten().map_err(broken)?.map_err(Failure::Other)?;
            let term = Term::current(raft).ok_or(Failure::NoLeader)?;
            let is_dry_run = order.as_ref().is_some_and(|order| order.is_dry_run);
            let (catalog, rule, report) = match order {
                None => (catalog, None, None),
                Some(order) => {
                    let Plan { snapshot, rule, report } = self.plan(raft, order, catalog).await?;
                    (snapshot, rule, Some(report))
                }
            };
            if is_dry_run {
                return Ok(report);
            }
            // A backup of the restored catalog may follow at once, and needs a higher number.
            if let Some(number) = head.id.rsplit('-').next().and_then(|number| number.parse().ok()) {
                self.restored_number.send_replace(number);
            }
            let restored = self.tasks.spawn_boxed(async move {
                let _turn = permit;
                let restored = restore(&term, &catalog, rule).await;
                match &restored {
                    Ok(()) => tracing::info!(id = head.id, "restored a snapshot"),
                    Err(error) => tracing::error!(id = head.id, error, "failed to restore a snapshot"),
                }
                restored.map(|()| on_success())
            });
            restored.await.map_err(broken)?.map_err(Failure::Other)?;
            Ok(report)
        })
    }

    async fn plan(&self, raft: &Raft, order: Order, snapshot: Catalog) -> Result<Plan, Failure> {
        // Otherwise only the last step would fail, after the log has taken all rows.
        let is_supported = timeout(VERSIONS_WAIT, raft.wait_for_command_version(RestoreRule::VERSION));
        is_supported.await.map_err(|_| WriteError::from(ProposeError::Unsupported))?;
        let current = raft.catalog();
        let now = unix_nanos().unwrap_or(0);
        let plan = self.tasks.spawn_boxed(spawn_blocking(move || order.plan(snapshot, &current, now)));
        let plan = plan.await.flatten().map_err(|error| Failure::Other(error.to_string()))?;
        plan.map_err(|error| Failure::Other(error.to_string()))
    }
}

/// Writer that sends its bytes to the client in pieces.
struct PieceWriter {
    pieces: mpsc::Sender<io::Result<Bytes>>,
    /// Timeout for the client to read the next piece.
    wait: Duration,
}

impl Write for PieceWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let sent = self.pieces.send_timeout(Ok(Bytes::copy_from_slice(bytes)), self.wait);
        match wait(sent) {
            Ok(()) => Ok(bytes.len()),
            Err(SendTimeoutError::Timeout(_)) => Err(io::ErrorKind::TimedOut.into()),
            Err(SendTimeoutError::Closed(_)) => Err(io::ErrorKind::BrokenPipe.into()),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Reader of the pieces that a client sends. The end of the stream is the end of the file.
struct PieceReader {
    pieces: Pieces,
    piece: Bytes,
}

impl Read for PieceReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.piece.is_empty() {
            match wait(self.pieces.recv()) {
                Some(piece) => self.piece = piece,
                None => return Ok(0),
            }
        }
        let bytes = self.piece.len().min(buffer.len());
        self.piece.copy_to_slice(&mut buffer[..bytes]);
        Ok(bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A client that keeps its connection open but does not read must not block further snapshots.
    #[tokio::test]
    async fn snapshot_ends_if_the_client_does_not_read_it() {
        let (pieces, mut received) = mpsc::channel(2);
        let wait = Duration::from_millis(10);
        let written = tokio::task::spawn_blocking(move || {
            let mut sent = PieceWriter { pieces, wait };
            let lengths = [b"a", b"b"].map(|piece| sent.write(piece).unwrap());
            (lengths, sent.write(b"c").unwrap_err().kind())
        });
        assert_eq!(written.await.unwrap(), ([1, 1], io::ErrorKind::TimedOut));
        assert_eq!(
            (received.recv().await.unwrap().unwrap(), received.recv().await.unwrap().unwrap()),
            ("a".into(), "b".into())
        );
        assert!(received.recv().await.is_none());
    }
}
