//! Reads where and how the agent writes its log.

use std::{path::PathBuf, time::Duration};

use super::input::reader::{DEFAULT_APPLIES, Fields};
use lictor_io::telemetry::{Facility, LogFileSettings, log_filter};

/// Settings of the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Log {
    pub level: String,
    pub json: bool,
    pub file: Option<LogFileSettings>,
    /// Category of the lines in syslog. `None` if they are not sent there.
    pub syslog: Option<Facility>,
}

/// Name of the log file if `log_file` is a directory.
const FILE_NAME: &str = "consul.log";
const AGE_MAX: Duration = Duration::from_secs(24 * 60 * 60);

pub fn read(top: &mut Fields) -> Log {
    Log {
        level: read_level(top).unwrap_or_else(|| "INFO".into()),
        json: top.bool("log_json").unwrap_or(false),
        file: read_file(top, "log_", FILE_NAME),
        syslog: read_syslog(top),
    }
}

fn read_level(top: &mut Fields) -> Option<String> {
    let text = top.non_empty_text("log_level")?;
    log_filter(&text).map_err(|error| top.error("log_level", error)).ok()?;
    Some(text)
}

/// Reads the keys for a file and its rotation, which begin with `prefix`. `file_name` is added to a directory.
pub fn read_file(top: &mut Fields, prefix: &str, file_name: &str) -> Option<LogFileSettings> {
    let key = |name: &str| format!("{prefix}{name}");
    let path = top.non_empty_text(&key("file"));
    // 0 selects the default.
    let bytes_max =
        top.int(&key("rotate_bytes")).and_then(|bytes| u64::try_from(bytes).ok()).filter(|bytes| *bytes > 0);
    let age_max = top.duration(&key("rotate_duration")).filter(|age| !age.is_zero()).unwrap_or(AGE_MAX);
    let archives_max = match top.int(&key("rotate_max_files")) {
        None | Some(0) => None,
        // A negative number means that no archive is kept.
        Some(max) => Some(usize::try_from(max).unwrap_or(0)),
    };
    let path = path.map(|path| match path.ends_with('/') {
        true => PathBuf::from(path).join(file_name),
        false => path.into(),
    });
    Some(LogFileSettings { path: path?, bytes_max, age_max, archives_max })
}

fn read_syslog(top: &mut Fields) -> Option<Facility> {
    let is_enabled = top.bool("enable_syslog").unwrap_or(false);
    let facility = match top.non_empty_text("syslog_facility") {
        Some(name) => Facility::parse(&name).unwrap_or_else(|| {
            let expected = "expected a name such as DAEMON or LOCAL0";
            top.warn(
                "syslog_facility",
                format!("syslog_facility: found {name:?}; {expected}; {DEFAULT_APPLIES}"),
            );
            Facility::default()
        }),
        None => Facility::default(),
    };
    is_enabled.then_some(facility)
}
