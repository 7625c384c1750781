//! The audit log of an agent: its settings, and the loop that writes the file. Requests never wait for the disk.

use std::{
    collections::VecDeque,
    io,
    mem::take,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use tokio::{
    sync::Notify,
    time::{sleep, timeout},
};
use tokio_util::sync::CancellationToken;

use super::{
    line::{Missing, Notice, encode},
    queue::{Now, Priority, Queue},
};
use lictor_cluster::problems::Code;
use lictor_io::{
    clock, disk,
    mutex::lock,
    supervisor::{Job, Supervisor},
    task::spawn_blocking,
    telemetry::{Counter, LogFile, LogFileSettings, Metric},
};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settings {
    pub file: LogFileSettings,
    /// Rate of the lines for denied requests.
    pub denied_per_sec: u32,
    /// Set only for the default log: the free disk space that it leaves. Its faults are notes, and never prevent a start.
    pub spared_bytes: Option<u64>,
}

/// The audit log of an agent. It is off until [`AuditLog::configure`] turns it on.
#[derive(Default)]
pub struct AuditLog {
    is_on: AtomicBool,
    state: Mutex<State>,
    /// Wakes the loop that writes.
    changed: Notify,
    written: Counter,
}

/// Settings whose file could be opened.
pub struct Prepared {
    settings: Option<Settings>,
    /// `None` if the current file remains.
    file: Option<LogFile>,
}

#[derive(Default)]
struct State {
    settings: Option<Settings>,
    /// The settings of the current file if it is the default log. They remain for its last lines after the log is turned off.
    default_log: Option<Settings>,
    queue: Queue,
    /// The file that replaces the current one.
    next_file: Option<LogFile>,
    /// Whether the current file needs a last line when it is replaced.
    ends_file: bool,
}

/// The part of the log that blocks on the disk.
#[derive(Default)]
struct Writer {
    file: Option<LogFile>,
    /// Time of the first write since the last sync.
    unsynced_since: Option<Instant>,
    /// Why the last attempt has failed.
    error: Option<String>,
}

/// Time for which lines are collected before they are written together.
const BATCH_TIME: Duration = Duration::from_millis(20);
/// Time after which written lines are synced, and after which a failed attempt is repeated.
const SYNC_INTERVAL: Duration = Duration::from_secs(1);

impl AuditLog {
    /// Returns whether new requests are recorded. This is all that a request costs while the log is off.
    #[inline]
    pub fn is_on(&self) -> bool {
        self.is_on.load(Relaxed)
    }

    /// Opens the file of new settings, and does not use it yet. `None` turns the log off.
    ///
    /// # Errors
    /// If the file cannot be written.
    pub fn prepare(&self, settings: Option<Settings>) -> Result<Prepared, String> {
        let current = lock(&self.state).settings.clone().map(|current| current.file);
        let new = settings.as_ref().map(|new| &new.file).filter(|new| current.as_ref() != Some(*new));
        let open = |file: &LogFileSettings| {
            if settings.as_ref().is_some_and(Settings::is_default) {
                return Ok(LogFile::new_private(file.clone()));
            }
            LogFile::open_private(file.clone(), clock::utc()).map_err(|error| {
                let (path, expected) = (file.path.display(), "a file that this agent may write and own");
                format!("lictor.audit.file: cannot open {path}: {error}; expected {expected}")
            })
        };
        Ok(Prepared { file: new.map(open).transpose()?, settings })
    }

    /// Applies new settings. Requests that are in progress are still recorded if these turn the log off.
    pub fn configure(&self, Prepared { settings, file }: Prepared) {
        let mut state = lock(&self.state);
        let path = |settings: &Option<Settings>| settings.as_ref().map(|it| it.file.path.clone());
        match (path(&state.settings), path(&settings)) {
            (former, new) if former == new => {}
            (_, None) => {
                state.queue.report_missing(now());
                state.queue.push_notice(&Notice::new("stopped", clock::utc()));
            }
            (former, Some(_)) => {
                state.ends_file |= former.is_some();
                state.queue.push_notice(&Notice::new("started", clock::utc()));
            }
        }
        if let Some(settings) = &settings {
            state.queue.denied_per_sec = settings.denied_per_sec.into();
            if state.default_log.is_some() && !settings.is_default() {
                state.queue.forget_recent_loss();
            }
            state.default_log = Some(settings.clone()).filter(Settings::is_default);
        }
        self.is_on.store(settings.is_some(), Relaxed);
        state.next_file = file.or(state.next_file.take());
        state.settings = settings;
        self.changed.notify_one();
    }

    pub fn metrics(&self) -> Vec<Metric> {
        if !self.is_on() {
            return Vec::new();
        }
        let Missing { rate, queue, disk } = lock(&self.state).queue.missing;
        let missing = [("rate", rate), ("queue", queue), ("disk", disk)].map(|(reason, count)| {
            let help = "Lines that are missing in the audit log.";
            Metric::count("lictor.audit.missing", help, count).with("reason", reason)
        });
        let help = "Lines that were written to the audit log.";
        missing.into_iter().chain([Metric::count("lictor.audit.lines", help, self.written.get())]).collect()
    }

    pub(super) fn allows_denied(&self) -> bool {
        lock(&self.state).queue.allows_denied(clock::now())
    }

    /// Adds the line for a request, or counts it as missing. `line` is not called beyond the rate for denied requests.
    pub(super) fn add(&self, priority: Priority, line: impl FnOnce() -> String) {
        if priority != Priority::Denied || lock(&self.state).queue.admit_denied(now()) {
            let line = line();
            lock(&self.state).queue.push(line, priority, now());
        }
        self.changed.notify_one();
    }

    /// Writes the lines until `stop` is cancelled. Then it writes the remaining ones, and a last line.
    pub async fn run(self: Arc<Self>, supervisor: Supervisor, stop: CancellationToken) {
        let problems = [Code::AuditLogNotSaved, Code::AuditLinesMissing].map(|code| supervisor.job(code));
        let notes = [Code::DefaultAuditIncomplete; 2].map(|code| supervisor.job(code));
        let mut writer = Writer::default();
        while stop.run_until_cancelled(self.wait_for_work(&writer)).await.is_some() {
            let had_error = writer.error.is_some();
            let is_default = lock(&self.state).default_log.is_some();
            let (jobs, unused) = if is_default { (&notes, &problems) } else { (&problems, &notes) };
            unused.iter().for_each(Job::succeeded);
            writer = self.write(writer, jobs).await;
            if let Some(error) = writer.error.as_ref().filter(|_| !had_error) {
                tracing::error!(error, "failed to write the audit log; will retry");
            }
        }
        self.configure(Prepared { settings: None, file: None });
        if writer.file.is_some() || !lock(&self.state).queue.is_idle() {
            // This makes the sync due.
            writer.unsynced_since = clock::now().checked_sub(SYNC_INTERVAL);
            if let Some(error) = self.write(writer, &problems).await.error {
                tracing::error!(error, "the last lines of the audit log are lost");
            }
        }
    }

    async fn wait_for_work(&self, writer: &Writer) {
        let is_idle = writer.unsynced_since.is_none() && lock(&self.state).queue.is_idle();
        if writer.error.is_some() {
            return sleep(SYNC_INTERVAL).await;
        }
        if is_idle {
            while lock(&self.state).is_idle() {
                self.changed.notified().await;
            }
        } else {
            let _is_changed = timeout(SYNC_INTERVAL, self.changed.notified()).await;
        }
        sleep(BATCH_TIME).await;
    }

    /// Makes one attempt to write the waiting lines, and reports its result.
    async fn write(self: &Arc<Self>, mut writer: Writer, [writing, completeness]: &[Job; 2]) -> Writer {
        let (mut lines, next_file, ends_file) = {
            let mut state = lock(&self.state);
            (state.queue.take(now()), state.next_file.take(), take(&mut state.ends_file))
        };
        let default_log = lock(&self.state).default_log.clone();
        let log = self.clone();
        let mut work = spawn_blocking(move || {
            if let Some(file) = next_file {
                writer.replace(file, ends_file);
            }
            let count = lines.len();
            let space = default_log.map_or(Ok(()), |settings| settings.check_space(&lines));
            writer.error = space.and_then(|()| writer.write(&mut lines)).err().map(|error| error.to_string());
            log.written.add((count - lines.len()) as u64);
            lock(&log.state).queue.finish(lines, writer.error.clone());
            writer
        });
        loop {
            let done = timeout(SYNC_INTERVAL, &mut work).await;
            match lock(&self.state).queue.recent_loss(clock::now()) {
                Some(cause) => {
                    completeness.failed(cause);
                    completeness.escalate();
                }
                None => completeness.succeeded(),
            }
            let Ok(writer) = done else {
                writing.failed("the disk does not respond");
                continue;
            };
            // The work is cancelled only when the process ends.
            let writer = writer.unwrap_or_default();
            writing.report(&writer.error.as_ref().map_or(Ok(()), Err));
            return writer;
        }
    }
}

impl Settings {
    fn is_default(&self) -> bool {
        self.spared_bytes.is_some()
    }

    /// Fails if these lines would use disk space that the log must leave.
    fn check_space(&self, lines: &VecDeque<String>) -> io::Result<()> {
        let bytes: u64 = lines.iter().map(|line| line.len() as u64 + 1).sum();
        let free = self.file.path.parent().and_then(disk::free_bytes);
        match free.zip(self.spared_bytes) {
            Some((free, spared)) if bytes > free.saturating_sub(spared) => {
                Err(io::Error::other("the remaining disk space is left to the catalog"))
            }
            _ => Ok(()),
        }
    }
}

impl State {
    fn is_idle(&self) -> bool {
        self.queue.is_idle() && self.next_file.is_none()
    }
}

impl Writer {
    /// Continues in another file. Errors of the former one are ignored, because they may be the reason for the change.
    fn replace(&mut self, file: LogFile, ends_former: bool) {
        let Some(mut former) = self.file.replace(file) else { return };
        if ends_former {
            let _is_written = former.write_text(&encode(&Notice::new("stopped", clock::utc())), clock::utc());
        }
        let _is_synced = former.sync();
    }

    /// Writes and removes lines, and syncs the file if that is due.
    fn write(&mut self, lines: &mut VecDeque<String>) -> io::Result<()> {
        let Some(file) = &mut self.file else { return Err(io::Error::other("the file is not open")) };
        while let Some(line) = lines.front() {
            self.unsynced_since.get_or_insert_with(clock::now);
            file.write_text(line, clock::utc())?;
            lines.pop_front();
        }
        if self.unsynced_since.is_some_and(|since| since + SYNC_INTERVAL <= clock::now()) {
            file.sync()?;
            self.unsynced_since = None;
        }
        Ok(())
    }
}

fn now() -> Now {
    (clock::now(), clock::utc())
}
