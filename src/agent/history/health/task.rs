//! The task that writes the history of a server, and the queries of the HTTP API.

use std::{
    path::PathBuf,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use tokio::{
    sync::{Semaphore, watch},
    time::{sleep, timeout},
};
use tokio_util::sync::CancellationToken;

use super::{
    current, events, instances,
    recorder::Step,
    selection::Snapshot,
    writer::{Limits, WriteError, Writer},
};
use lictor_api::http::{HealthHistory, HistoryQuery, Reading};
use lictor_client::routes::{CheckHistory, EventList, InstanceList, Position, Time};
use lictor_cluster::problems::Code;
use lictor_io::{
    clock,
    supervisor::{Job, Supervisor},
    task::spawn_blocking,
};
use lictor_raft::Raft;

/// The history of health on a server.
pub struct ServerHistory {
    raft: Raft,
    /// The history, and the sequence number of the last batch in it. `None` until the files have been read.
    published: watch::Sender<(Option<Arc<Snapshot>>, u64)>,
    file_reads: Arc<Semaphore>,
}

/// Name of the folder in the data directory.
const FOLDER: &str = "history";
/// Interval at which the task checks whether this server is current.
const TICK: Duration = Duration::from_secs(1);
/// Minimum time between two writes. Changes in between are collected.
const WRITE_PAUSE: Duration = Duration::from_millis(20);
/// A pause of the process or of its disk, or a step of the clock, is a gap from this length on.
const JUMP_MIN: Duration = Duration::from_secs(5);
/// Time for the last write when the server stops.
const STOP_WAIT: Duration = Duration::from_secs(2);
/// Time for which a query waits until earlier changes are written. After it, they count as a gap.
const WRITE_WAIT: Duration = Duration::from_millis(500);
/// Maximum number of queries that read files at the same time. Further ones wait.
const READS_MAX: usize = 2;
/// Time limit for a query. After it, another server answers, or the request fails.
const READ_TIMEOUT: Duration = Duration::from_secs(5);

const PAUSED: &str = "the server was paused, or waited for its disk";
const CLOCK_SET: &str = "the clock of the server was set";
const WRITE_HANGS: &str = "the server has not written the latest changes yet";

impl ServerHistory {
    pub fn new(raft: Raft) -> Arc<ServerHistory> {
        let (published, file_reads) = (watch::Sender::new((None, 0)), Arc::new(Semaphore::new(READS_MAX)));
        Arc::new(ServerHistory { raft, published, file_reads })
    }

    /// Collects changes from this call on. The future writes them, and ends after `stop`.
    pub fn record(
        self: Arc<Self>,
        data_dir: Option<PathBuf>,
        free_bytes_min: u64,
        supervisor: &Supervisor,
        stop: CancellationToken,
    ) -> impl Future<Output = ()> + use<> {
        let first = self.next_step(None, false);
        let job = supervisor.job(Code::HistoryNotSaved);
        let limits = Limits::new(data_dir.is_some(), free_bytes_min);
        async move {
            let write = async {
                let (folder, time, now) = (data_dir.map(|path| path.join(FOLDER)), first.time, first.now);
                let writer = spawn_blocking(move || Writer::open(folder, limits, time, now)).await?;
                self.write(writer, first, &job, &stop).await
            };
            let stopped = async {
                stop.cancelled().await;
                sleep(STOP_WAIT).await;
            };
            tokio::select! {
                written = write => written.unwrap_or_else(|error| {
                    self.published.send_replace((None, u64::MAX));
                    job.failed(error);
                }),
                () = stopped => {}
            }
            stop.cancelled().await;
        }
    }

    /// Takes steps until `stop`. It fails only if one of them panics.
    async fn write(
        &self,
        mut writer: Writer,
        mut step: Step,
        job: &Job,
        stop: &CancellationToken,
    ) -> Result<(), tokio::task::JoinError> {
        let (journal, mut leadership) = (self.raft.recent_changes().health(), self.raft.leadership());
        loop {
            let (time, now, sequence, is_last) = (step.time, step.now, step.batch.sequence, step.is_last);
            if !writer.skip(&step) {
                let take_step = move || {
                    writer.step(step);
                    writer
                };
                writer = spawn_blocking(take_step).await?;
            }
            self.published.send_replace((Some(Arc::new(writer.snapshot(time))), sequence));
            match writer.failure() {
                Some(WriteError::Failed(cause)) => job.failed(cause),
                // A full disk is a problem of its own.
                Some(WriteError::DiskFull) | None => job.succeeded(),
            }
            if writer.recorder.awaits_log {
                journal.start_again();
            }
            if is_last {
                return Ok(());
            }

            sleep(WRITE_PAUSE).await;
            tokio::select! {
                biased;
                () = stop.cancelled() => {}
                () = journal.updated() => {}
                Ok(()) = leadership.changed() => {}
                () = sleep(TICK) => {}
            }
            let (woken, wall) = (clock::now(), Time::now().0);
            let drift = wall - time - (woken - now).as_millis() as i64;
            let disturbance = match woken - now >= TICK + JUMP_MIN {
                true => Some((time, PAUSED)),
                false => {
                    (u128::from(drift.unsigned_abs()) >= JUMP_MIN.as_millis()).then_some((time, CLOCK_SET))
                }
            };
            step = self.next_step(disturbance, stop.is_cancelled());
        }
    }

    fn next_step(&self, disturbance: Option<(i64, &'static str)>, is_last: bool) -> Step {
        // The state is read first, so that the batch has all entries that made this server current.
        let (is_leader, is_complete) = (self.raft.is_leader(), self.raft.is_complete());
        let is_current = self.raft.leader().is_some() && self.raft.fresh().load(Ordering::Acquire);
        let batch = self.raft.recent_changes().health().take();
        let (time, now) = (Time::now().0, clock::now());
        Step { batch, time, now, is_current, is_leader, is_complete, disturbance, is_last }
    }

    /// Returns the history with all changes that this server has applied before the call, or with a gap for them.
    async fn snapshot(&self) -> Result<Arc<Snapshot>, String> {
        let (sequence, mut published) =
            (self.raft.recent_changes().health().sequence(), self.published.subscribe());
        let is_late =
            timeout(WRITE_WAIT, published.wait_for(|(_, written)| *written >= sequence)).await.is_err();
        let snapshot = published.borrow().0.clone().ok_or("this server has not read its history yet")?;
        if !is_late {
            return Ok(snapshot);
        }
        let open_gap = snapshot.open_gap.or(Some((snapshot.time, WRITE_HANGS)));
        Ok(Arc::new(Snapshot { open_gap, ..Snapshot::clone(&snapshot) }))
    }

    /// Runs a query that reads files. A disk that hangs blocks only a few threads.
    async fn read<T: Send + 'static>(
        &self,
        query: impl FnOnce(&Snapshot, Time) -> Result<T, String> + Send + 'static,
    ) -> Result<T, String> {
        let read = async {
            let permit = self.file_reads.clone().acquire_owned().await.map_err(|error| error.to_string())?;
            let (snapshot, now) = (self.snapshot().await?, Time::now());
            let run = move || {
                let _permit = permit;
                query(&snapshot, now)
            };
            spawn_blocking(run).await.map_err(|error| error.to_string())?
        };
        let late = |_| Err("this server could not read its history in time".into());
        timeout(READ_TIMEOUT, read).await.unwrap_or_else(late)
    }
}

impl HealthHistory for ServerHistory {
    fn events(&self, query: HistoryQuery, limit: usize, before: Option<Position>) -> Reading<'_, EventList> {
        Box::pin(self.read(move |history, now| events::list(history, &query, (limit, before), now)))
    }

    fn instances(&self, query: HistoryQuery) -> Reading<'_, InstanceList> {
        Box::pin(self.read(move |history, now| instances::list(history, &query, now)))
    }

    fn checks(&self, query: HistoryQuery) -> Reading<'_, Vec<CheckHistory>> {
        Box::pin(async move {
            let (history, now) = (self.snapshot().await?, Time::now());
            spawn_blocking(move || current::list(&history.checks, &query, now))
                .await
                .map_err(|error| error.to_string())
        })
    }
}
