//! Runs the state machine on the worker threads. openraft would run it on the thread that sends heartbeats.
//! Only small writes of keys and new sessions for which no reader waits stay on that thread.

use std::sync::Arc;

use openraft::{
    AnyError, Entry, LogId, OptionalSend, RaftSnapshotBuilder, Snapshot, StorageError, StorageIOError,
    StoredMembership, storage::RaftStateMachine,
};
use tokio::{
    sync::{Mutex, OwnedMutexGuard},
    time::Instant,
};

use super::{
    ServerId, Types,
    peer::VersionedPeer,
    snapshots::snapshot::Meta,
    state_machine::{CatalogSnapshot, StateMachine},
    types::SnapshotData,
};
use lictor_catalog::{Catalog, Reply};
use lictor_io::{
    telemetry::{Counter, nanos},
    threads::Executor,
};

pub struct OnWorkers {
    /// openraft makes one call at a time, so this lock never waits.
    state_machine: Arc<Mutex<StateMachine>>,
    workers: Executor,
    /// Total time of applying entries and installing snapshots, in nanoseconds.
    pub busy: Arc<Counter>,
}

/// Builds a snapshot once, and frees its catalog on the worker threads.
pub struct Builder {
    snapshot: Option<CatalogSnapshot>,
    workers: Executor,
}

type StorageResult<T> = Result<T, StorageError<ServerId>>;

impl OnWorkers {
    pub fn new(state_machine: StateMachine, workers: Executor) -> OnWorkers {
        OnWorkers { state_machine: Arc::new(Mutex::new(state_machine)), workers, busy: Arc::default() }
    }

    async fn apply_entries(&self, entries: Vec<Entry<Types>>) -> StorageResult<Vec<Vec<Reply>>> {
        let mut state_machine = self.state_machine.lock().await;
        if !state_machine.is_quick(&entries) {
            drop(state_machine);
            return self.run(|mut state_machine| async move { state_machine.apply(entries).await }).await;
        }
        let (replies, unpublished) = state_machine.apply_quick(entries);
        drop(state_machine);
        let Some(topics) = unpublished else { return Ok(replies) };
        self.run(|mut state_machine| async move {
            state_machine.publish(&topics);
            Ok(replies)
        })
        .await
    }

    async fn run<T: Send + 'static, F: Future<Output = StorageResult<T>> + Send + 'static>(
        &self,
        work: impl FnOnce(OwnedMutexGuard<StateMachine>) -> F,
    ) -> StorageResult<T> {
        let done = self.workers.run(work(self.state_machine.clone().lock_owned().await)).await;
        done.map_err(|stopped| StorageIOError::write_state_machine(AnyError::new(&stopped)))?
    }
}

impl RaftStateMachine<Types> for OnWorkers {
    type SnapshotBuilder = Builder;

    async fn applied_state(
        &mut self,
    ) -> StorageResult<(Option<LogId<ServerId>>, StoredMembership<ServerId, VersionedPeer>)> {
        self.state_machine.lock().await.applied_state().await
    }

    async fn apply<I>(&mut self, entries: I) -> StorageResult<Vec<Vec<Reply>>>
    where
        I: IntoIterator<Item = Entry<Types>> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let entries: Vec<Entry<Types>> = entries.into_iter().collect();
        let start = Instant::now();
        let replies = self.apply_entries(entries).await;
        self.busy.add(nanos(start.elapsed()));
        replies
    }

    async fn get_snapshot_builder(&mut self) -> Builder {
        let snapshot = self.state_machine.lock().await.get_snapshot_builder().await;
        Builder { snapshot: Some(snapshot), workers: self.workers.clone() }
    }

    async fn begin_receiving_snapshot(&mut self) -> StorageResult<Box<SnapshotData>> {
        self.state_machine.lock().await.begin_receiving_snapshot().await
    }

    async fn install_snapshot(&mut self, meta: &Meta, data: Box<SnapshotData>) -> StorageResult<()> {
        let (meta, start) = (meta.clone(), Instant::now());
        let installed = self
            .run(|mut state_machine| async move { state_machine.install_snapshot(&meta, data).await })
            .await;
        self.busy.add(nanos(start.elapsed()));
        installed
    }

    async fn get_current_snapshot(&mut self) -> StorageResult<Option<Snapshot<Types>>> {
        self.state_machine.lock().await.get_current_snapshot().await
    }
}

impl RaftSnapshotBuilder<Types> for Builder {
    /// Returns the snapshot without its catalog, because openraft uses only the metadata.
    async fn build_snapshot(&mut self) -> StorageResult<Snapshot<Types>> {
        let mut snapshot = self.snapshot.take().expect("openraft builds one snapshot with each builder");
        let built = self.workers.run(async move { snapshot.build_snapshot().await.map(|built| built.meta) });
        let meta = built
            .await
            .map_err(|stopped| StorageIOError::write_snapshot(None, AnyError::new(&stopped)))??;
        Ok(Snapshot { meta, snapshot: Box::new(SnapshotData::Catalog(Catalog::default())) })
    }
}
