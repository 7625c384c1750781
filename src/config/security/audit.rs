//! Reads `lictor.audit`: the file of the audit log, and its limits.

use std::time::Duration;

use crate::{Config, input::reader::Fields, log::read_file};
use lictor_api::audit::Settings;
use lictor_cluster::node::data_dir::DEFAULT_AUDIT_DIRECTORY;
use lictor_io::telemetry::LogFileSettings;

/// Name of the file if `file` is a directory.
const FILE_NAME: &str = "audit.log";
const DENIED_PER_SEC: u32 = 10;
/// Size at which the default audit log starts a new file.
const DEFAULT_FILE_BYTES: u64 = 8 << 20;
/// Number of earlier files that the default audit log keeps. Older ones are deleted.
const DEFAULT_ARCHIVES: usize = 3;

pub fn read(own: &mut Fields) -> Option<Settings> {
    let mut block = own.block("audit")?;
    if block.peek("file").is_none() {
        own.warn("audit", "the audit log is off, because lictor.audit.file is not set");
    }
    let file = read_file(&mut block, "", FILE_NAME);
    let denied_per_sec = block.between("denied_per_second", 1..=1_000_000).unwrap_or(DENIED_PER_SEC);
    block.finish();
    Some(Settings { file: file?, denied_per_sec, spared_bytes: None })
}

/// Turns on the default log of a server that has its directory, unless any file has the block. `lictor init` creates that
/// directory instead of writing a key, because a key would merge with an operator's block.
pub fn complete(top: &mut Fields, config: &mut Config) {
    let has_block = top.block("lictor").is_some_and(|mut own| own.peek("audit").is_some());
    let Some(data_dir) = config.data_dir.as_ref().filter(|_| config.server && !has_block) else { return };
    let directory = data_dir.join(DEFAULT_AUDIT_DIRECTORY);
    if directory.is_dir() {
        let file = LogFileSettings {
            path: directory.join(FILE_NAME),
            bytes_max: Some(DEFAULT_FILE_BYTES),
            age_max: Duration::MAX,
            archives_max: Some(DEFAULT_ARCHIVES),
        };
        // The log stops well above the reserve, so that it is never the reason for a rejected write.
        let spared_bytes = Some(config.agent.free_bytes_min.saturating_mul(2));
        config.agent.reloadable.audit = Some(Settings { file, denied_per_sec: DENIED_PER_SEC, spared_bytes });
    }
}
