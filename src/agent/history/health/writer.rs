//! Writes the lines of each step, and keeps the history within its limits. It blocks on the disk.

use std::{
    path::PathBuf,
    time::{Duration, Instant},
};

use super::{
    checks::Checks,
    files::Files,
    index::NOT_WRITTEN,
    line::Line,
    recorder::{Recorder, Step},
    selection::Snapshot,
};
use lictor_client::routes::Time;

pub struct Writer {
    pub recorder: Recorder,
    files: Files,
    limits: Limits,
    /// Why the last lines were not written, and when. They are lost, and the next file begins with a gap.
    failure: Option<(WriteError, Instant)>,
    /// Whether there are changes since the last sync.
    has_unsynced: bool,
    /// Start of the current interval for the removal of old files.
    expired_at: Instant,
}

#[derive(Clone, Copy)]
pub struct Limits {
    /// A new file begins when the changes in one have this size.
    pub file_bytes: usize,
    pub bytes_max: usize,
    /// The value of `lictor.free_bytes_min`.
    pub free_bytes_min: u64,
}

#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum WriteError {
    #[error("the disk has less free space than lictor.free_bytes_min")]
    DiskFull,
    #[error("{0}")]
    Failed(String),
}

/// Maximum size of the history of a server. Beyond it, the oldest file is removed.
const BYTES_MAX: usize = 256 << 20;
/// Maximum size of the history of a server without a data directory.
const MEMORY_BYTES_MAX: usize = 8 << 20;
/// Changes are kept for this time.
const AGE_MAX: Duration = Duration::from_secs(30 * 24 * 3600);
/// One file is removed for its age in this time, so that a clock that is wrong for a while cannot remove them all.
const EXPIRY_INTERVAL: Duration = Duration::from_secs(3600);
/// Pause after a failed write.
const RETRY_PAUSE: Duration = Duration::from_secs(5);

impl Limits {
    pub fn new(has_folder: bool, free_bytes_min: u64) -> Limits {
        let bytes_max = if has_folder { BYTES_MAX } else { MEMORY_BYTES_MAX };
        Limits { file_bytes: bytes_max / 128, bytes_max, free_bytes_min }
    }
}

impl Writer {
    /// Reads the files in a folder. Without one, the history is in memory.
    pub fn open(folder: Option<PathBuf>, limits: Limits, time: i64, now: Instant) -> Writer {
        let (files, lines) = Files::open(folder, limits.free_bytes_min);
        let recorder = Recorder::new(&lines, files.index.known, time, now);
        Writer { recorder, files, limits, failure: None, has_unsynced: false, expired_at: now }
    }

    pub fn failure(&self) -> Option<&WriteError> {
        self.failure.as_ref().map(|(error, _)| error)
    }

    /// Takes a step that needs no disk, and returns true. Does nothing for other steps.
    pub fn skip(&mut self, step: &Step) -> bool {
        self.failure.as_ref().is_none_or(|(_, since)| step.now < *since + RETRY_PAUSE)
            && self.recorder.skip(step)
    }

    pub fn step(&mut self, step: Step) {
        let (time, now) = (step.time, step.now);
        let before = self.recorder.checks.clone();
        let ends_file = self.files.current().is_some_and(|file| {
            let is_full =
                file.length - file.state_length >= self.limits.file_bytes.max(2 * file.state_length);
            is_full || (time - file.start).abs() >= Time::DAY && self.recorder.gap.is_none()
        });
        let lines = self.recorder.step(step, ends_file);
        if self.failure.as_ref().is_some_and(|(_, since)| now < *since + RETRY_PAUSE) {
            return;
        }
        let state = |start: i64, checks: &Checks| {
            Vec::from_iter(
                [Line::Start { time: start }].into_iter().chain(checks.failures().cloned().map(Line::State)),
            )
        };

        // A file that follows a start of the server begins with the gap that the recorder has for this time.
        let mut written = self.check_space();
        if written.is_ok() && self.files.current().is_none() {
            let start = self.files.index.known.filter(|_| self.failure.is_none()).unwrap_or(time);
            written = self.begin(&state(start, &before));
        }
        written = written.and_then(|()| self.append(&lines));
        if written.is_ok() && ends_file {
            written = self.begin(&state(time, &self.recorder.checks));
        }
        match (&written, &self.failure) {
            (Err(error), None) => {
                tracing::warn!(%error, "cannot write the history of health, so it gets a gap")
            }
            (Ok(()), Some(_)) => tracing::info!("the history of health is written again"),
            _ => {}
        }
        self.failure = written.err().map(|error| (error, now));
        if self.failure.is_some() {
            self.files.close();
        }
        self.remove_old_files(time, now);
    }

    /// Returns what queries may read after a step at this time.
    pub fn snapshot(&self, time: i64) -> Snapshot {
        let index = self.files.index.clone();
        let unwritten = self.failure.as_ref().map(|_| (index.known.unwrap_or(time), NOT_WRITTEN));
        let open_gap = unwritten.into_iter().chain(self.recorder.gap).min();
        Snapshot { index, checks: self.recorder.checks.clone(), open_gap, time }
    }

    fn check_space(&self) -> Result<(), WriteError> {
        match self.files.free_bytes() {
            Some(free) if free < self.limits.free_bytes_min => Err(WriteError::DiskFull),
            _ => Ok(()),
        }
    }

    /// Begins a file. If little space is left, it replaces the oldest one, so that the history takes no space from Raft.
    fn begin(&mut self, state: &[Line]) -> Result<(), WriteError> {
        let is_tight = self.files.is_space_tight();
        let has_grown = self.files.current().is_some_and(|file| file.length >= self.limits.file_bytes);
        self.files.begin(state).map_err(WriteError::Failed)?;
        if is_tight && has_grown && self.files.index.segments.len() > 2 {
            self.files.remove_oldest();
        }
        Ok(())
    }

    /// Appends lines. A mark after changes also syncs the file.
    fn append(&mut self, lines: &[Line]) -> Result<(), WriteError> {
        if lines.is_empty() {
            return Ok(());
        }
        self.files.append(lines).map_err(WriteError::Failed)?;
        self.has_unsynced |= lines.iter().any(|line| matches!(line, Line::Change(_)));
        if matches!(lines.last(), Some(Line::Mark { .. })) && std::mem::take(&mut self.has_unsynced) {
            self.files.sync().map_err(WriteError::Failed)?;
        }
        Ok(())
    }

    fn remove_old_files(&mut self, time: i64, now: Instant) {
        while self.files.index.bytes() > self.limits.bytes_max && self.files.remove_oldest() {}
        if now >= self.expired_at + EXPIRY_INTERVAL {
            self.expired_at = now;
            // The next file may have begun while the clock was ahead.
            let end_of_oldest = self.files.index.segments.iter().skip(1).map(|later| later.start).min();
            if end_of_oldest.is_some_and(|end| time - end > AGE_MAX.as_millis() as i64) {
                self.files.remove_oldest();
            }
        }
    }
}
