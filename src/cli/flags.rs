//! Values of flags that several commands have.

use std::{
    fs,
    path::{self, Path, PathBuf},
    time::Duration,
};

use super::failure::Failure;
use lictor_catalog::syntax;
use lictor_io::atomic_file::{self, with_path};

/// Returns whether a flag has a value that is not empty. Empty values count as missing, as in Consul.
pub fn is_set(value: &impl AsRef<str>) -> bool {
    !value.as_ref().is_empty()
}

/// Returns the value of a flag that must be set.
pub fn required(value: Option<String>, flag: &str) -> Result<String, Failure> {
    value.filter(is_set).ok_or_else(|| Failure::new(format!("Missing required '-{flag}' flag")))
}

/// Key and value of a flag such as `-node-meta`.
pub type Pair = (String, String);

pub fn parse_pair(text: &str) -> Result<Pair, &'static str> {
    let pair = text.split_once('=').ok_or("parse error: expected key=value")?;
    Ok((pair.0.into(), pair.1.into()))
}

/// Formats a duration for the API, such as `1m30s`.
pub fn duration_text(duration: Duration) -> String {
    syntax::format_duration(i64::try_from(duration.as_nanos()).unwrap_or(i64::MAX))
}

pub fn parse_duration(text: &str) -> Result<Duration, &'static str> {
    let nanos = syntax::parse_duration(text).ok().and_then(|duration| u64::try_from(duration.nanos).ok());
    nanos.map(Duration::from_nanos).ok_or("parse error: expected a duration such as 1m30s, not negative")
}

/// Returns the absolute path of the flag `-output`, if a file can be written there.
pub fn check_output(path: &Path) -> Result<PathBuf, String> {
    let path = path::absolute(path).map_err(with_path(path))?;
    if fs::symlink_metadata(&path).is_ok_and(|found| !found.is_file()) {
        return Err(format!("{} is not a regular file", path.display()));
    }
    atomic_file::try_write(&path, b"")?;
    Ok(path)
}
