//! The common log of all agents, and the trace of a run: each packet and each line of the log, with its time.

use std::{
    env,
    fmt::{Debug, Write},
    fs,
    sync::{LazyLock, Mutex, OnceLock},
};

use tracing::{Event, Level, Subscriber};
use tracing_subscriber::{
    Layer, Registry,
    filter::Targets,
    layer::{Context, SubscriberExt},
    reload,
    util::SubscriberInitExt,
};

use super::{now, program::current};
use lictor_io::{
    host::Output,
    telemetry::{Line, log_filter},
};

/// The variable with the file to which the trace is written.
pub const TRACE_FILE: &str = "LICTOR_TRACE";

static LOG: Mutex<String> = Mutex::new(String::new());
static TRACE: LazyLock<Option<Mutex<String>>> =
    LazyLock::new(|| env::var_os(TRACE_FILE).map(|_| Mutex::default()));

static FILTER: OnceLock<reload::Handle<Targets, Registry>> = OnceLock::new();

struct Collector;

pub(super) fn start() {
    let level = env::var("LICTOR_LOG_LEVEL").unwrap_or("info".into());
    let (filter, handle) = reload::Layer::new(log_filter(&level).unwrap());
    FILTER.get_or_init(|| handle);
    tracing_subscriber::registry().with(filter).with(Collector).init();
}

/// Makes the lines of this level available to an agent, and returns the level.
pub fn enable(level: &str) -> Level {
    FILTER.wait().reload(log_filter(level).unwrap()).unwrap();
    level.parse().unwrap()
}

/// Adds an event to the trace. It must not depend on private keys, which are not seeded.
pub fn trace(kind: &str, details: impl Debug) {
    if let Some(trace) = &*TRACE {
        writeln!(trace.lock().unwrap(), "{} {kind} {details:?}", now()).unwrap();
    }
}

/// Adds a line to the common log.
pub fn note(source: &str, text: &str) {
    writeln!(LOG.lock().unwrap(), "{:8.2} {source} {text}", now() as f64 / 1000.0).unwrap();
}

/// Writes the log to the temporary directory, and the trace if one is wanted.
pub fn save() {
    // A panic may have happened while the log was locked.
    if let Ok(log) = LOG.try_lock() {
        fs::write(env::temp_dir().join("log"), &*log).unwrap();
    }
    if let Some((trace, file)) = TRACE.as_ref().zip(env::var_os(TRACE_FILE)) {
        fs::write(file, &*trace.lock().unwrap()).unwrap();
    }
}

impl<S: Subscriber> Layer<S> for Collector {
    fn on_event(&self, event: &Event, _: Context<S>) {
        let (program, line) = (current(), Line::new(event).format(false));
        if program.exit_code.get().is_some() {
            return;
        }
        note(&program.name, line.split_once(' ').map_or(&line, |(_time, rest)| rest));
        if *event.metadata().level() <= program.level.unwrap_or(Level::INFO) {
            trace(&program.name, event.metadata().name());
            program.write(Output::Standard, &(line + "\n"));
        }
    }
}
