//! Starts the log of an agent: on standard output, and optionally also in a file and in syslog. The level can change
//! while the agent runs, and clients can follow the log at their own levels.

use std::{
    io::{self, Write},
    path::Path,
    sync::Mutex,
};

use tracing::{Event, Subscriber};
use tracing_subscriber::{
    Layer, Registry, filter::Targets, layer::Context, layer::SubscriberExt, reload, util::SubscriberInitExt,
};

use lictor_config as config;
use lictor_io::{
    host,
    mutex::lock,
    systemd,
    telemetry::{Line, LogFile, Monitor, SYSLOG_SOCKET, Syslog, log_filter},
};

/// Changes the level of a running log.
#[derive(Clone)]
pub struct LevelHandle(Option<reload::Handle<Targets, Registry>>);

/// Starts the log of this process. [`log_filter`] describes the form of the level.
pub fn start(settings: &config::Log) -> Result<(LevelHandle, Monitor), String> {
    let failed = |error: &dyn std::fmt::Display| format!("Failed to setup logging: {error}");
    let (filter, handle) = reload::Layer::new(log_filter(&settings.level)?);
    let (json, mut copies) = (settings.json, Vec::new());
    if let Some(file) = &settings.file {
        let path = file.path.display().to_string();
        let mut opened = LogFile::new(file.clone(), json);
        copies.push(LogCopy::new(path, move |line| opened.write(line)));
    }
    if let Some(facility) = settings.syslog {
        let mut syslog =
            Syslog::new(Path::new(SYSLOG_SOCKET), facility, json).map_err(|error| failed(&error))?;
        copies.push(LogCopy::new(format!("syslog at {SYSLOG_SOCKET}"), move |line| syslog.write(line)));
    }
    let is_journal = systemd::is_journal(host::Output::Standard);
    let output = Output { json, is_journal, copies: Mutex::new(copies) }.with_filter(filter);
    let monitor = Monitor::default();
    let followers = monitor.clone().with_filter(monitor.clone());
    let started = tracing_subscriber::registry().with(output).with(followers).try_init();
    started.map_err(|error| failed(&error))?;
    Ok((LevelHandle(Some(handle)), monitor))
}

impl LevelHandle {
    pub fn set(&self, level: &str) -> Result<(), String> {
        let filter = log_filter(level)?;
        self.0.as_ref().map_or(Ok(()), |handle| handle.reload(filter).map_err(|error| error.to_string()))
    }

    pub(crate) fn without_log() -> LevelHandle {
        LevelHandle(None)
    }
}

/// Writes each line to standard output and to all copies.
struct Output {
    json: bool,
    is_journal: bool,
    copies: Mutex<Vec<LogCopy>>,
}

type WriteLine = Box<dyn FnMut(&Line) -> io::Result<()> + Send>;

/// A copy of the log in a file or in syslog. While it cannot be written, its lines are lost and counted.
struct LogCopy {
    name: String,
    write: WriteLine,
    lines_lost: u64,
}

impl<S: Subscriber> Layer<S> for Output {
    fn on_event(&self, event: &Event, _: Context<S>) {
        let line = Line::new(event);
        // A poisoned lock is safe to use, because a copy is never left in an invalid state.
        let mut copies = lock(&self.copies);
        let errors: Vec<Line> = copies.iter_mut().filter_map(|copy| copy.add(&line)).collect();
        let format = |line: &Line| {
            let text = line.format(self.json) + "\n";
            if self.is_journal { systemd::with_priority(line.level(), &text) } else { text }
        };
        let text: String = [&line].into_iter().chain(&errors).map(format).collect();
        // If standard output is closed, the agent continues without it.
        let _ignored = io::stdout().lock().write_all(text.as_bytes());
    }
}

impl LogCopy {
    fn new(name: String, write: impl FnMut(&Line) -> io::Result<()> + Send + 'static) -> LogCopy {
        LogCopy { name, write: Box::new(write), lines_lost: 0 }
    }

    /// Writes a line. Returns a warning for standard output if this fails for the first time.
    fn add(&mut self, line: &Line) -> Option<Line> {
        let mut written = Ok(());
        if self.lines_lost > 0 {
            let text =
                format!("{} log lines are missing here, because they could not be written", self.lines_lost);
            written = (self.write)(&Line::warning(text));
        }
        let is_first = self.lines_lost == 0;
        match written.and_then(|()| (self.write)(line)) {
            Ok(()) => self.lines_lost = 0,
            Err(error) => {
                self.lines_lost += 1;
                let text = format!(
                    "cannot write the log to {}: {error}; lines are missing there until this works",
                    self.name
                );
                return is_first.then(|| Line::warning(text));
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    #[test]
    fn lost_lines_are_reported_once_and_counted() {
        let written = Arc::new(Mutex::new(Vec::new()));
        let output = written.clone();
        let mut calls = 0..;
        let mut copy = LogCopy::new("a".into(), move |line| {
            if (1..4).contains(&calls.next().unwrap_or(0)) {
                return Err(io::ErrorKind::StorageFull.into());
            }
            output.lock().unwrap().push(line.message());
            Ok(())
        });
        let add = |text: &str| copy.add(&Line::warning(text.into())).map(|warning| warning.message());
        let warnings: Vec<_> = ["1", "2", "3", "4", "5", "6"].map(add).into_iter().collect();
        let expected =
            "agent: cannot write the log to a: no storage space; lines are missing there until this works";
        assert_eq!(warnings, [None, Some(expected.to_string()), None, None, None, None]);
        let missing = "agent: 3 log lines are missing here, because they could not be written";
        assert_eq!(*written.lock().unwrap(), ["agent: 1", missing, "agent: 5", "agent: 6"]);
    }
}
