//! Reads `lictor.backup`: the snapshots that a server saves by itself.

use std::{path::PathBuf, time::Duration};

use crate::{
    Config,
    backup_settings::{DirectoryMistake, FILE_PLACEHOLDER, Settings, Upload},
    input::reader::Fields,
};
use lictor_cluster::node::data_dir::BACKUPS_DIRECTORY;

const INTERVAL: Duration = Duration::from_secs(3600);
const KEEP: usize = 48;
const UPLOAD_TIMEOUT: Duration = Duration::from_secs(600);

/// Returns the settings that apply without the block. [`complete`] chooses their directory.
pub fn defaults() -> Settings {
    Settings { interval: INTERVAL, directory: PathBuf::new(), keep: KEEP, upload: None }
}

/// Returns the settings, unless backups are off. Their directory is empty if [`complete`] must choose it.
pub fn read(own: &mut Fields) -> Option<Settings> {
    let Some(mut block) = own.block("backup") else { return Some(defaults()) };
    let interval = read_duration(&mut block, "interval").unwrap_or(INTERVAL);
    let directory: PathBuf = block.non_empty_text("directory").unwrap_or_default().into();
    let keep = block.between("keep", 1..=100_000).unwrap_or(KEEP);
    let upload = read_upload(&mut block);
    let is_enabled = block.bool("enabled").unwrap_or(true);
    if let Some(mistake) = DirectoryMistake::find(&directory).filter(|_| is_enabled) {
        let text = format!(
            "{}: {mistake}; write a full local path, and copy backups to other hosts with {}",
            block.path("directory"),
            block.path("upload")
        );
        block.warn("directory", text);
    }
    block.finish();
    is_enabled.then_some(Settings { interval, directory, keep, upload })
}

fn read_duration(block: &mut Fields, key: &str) -> Option<Duration> {
    let duration = block.duration(key)?;
    if duration < Duration::from_secs(1) {
        let found = if duration.is_zero() { "0s".into() } else { format!("{duration:?}") };
        return block.invalid(key, format!("{}: found {found}; expected at least 1s", block.path(key)));
    }
    Some(duration)
}

fn read_upload(block: &mut Fields) -> Option<Upload> {
    let timeout = read_duration(block, "upload_timeout").unwrap_or(UPLOAD_TIMEOUT);
    let words = block.texts("upload")?;
    let (program, arguments) = words.split_first()?;
    if !arguments.iter().any(|argument| argument.contains(FILE_PLACEHOLDER)) {
        let text = format!(
            r#"{}: no argument has {FILE_PLACEHOLDER}; expected a program and its arguments, such as ["cp", "{FILE_PLACEHOLDER}", "/mnt/backups"]"#,
            block.path("upload")
        );
        return block.invalid("upload", text);
    }
    Some(Upload { program: program.clone(), arguments: arguments.into(), timeout })
}

/// Applies the rules that involve other keys. Servers and client agents may share a file, so the block is no error there.
pub fn complete(top: &mut Fields, config: &mut Config) {
    let backup = &mut config.agent.reloadable.backup;
    let Some(settings) = backup.as_mut() else { return };
    let with_block = top.block("lictor").and_then(|mut own| own.peek("backup").is_some().then_some(own));
    let Some(own) = with_block else {
        // A server whose catalog is only in memory creates a new datacenter at each start.
        match &config.data_dir {
            Some(data_dir) if config.server && !config.agent.in_memory => {
                settings.directory = data_dir.join(BACKUPS_DIRECTORY)
            }
            _ => *backup = None,
        }
        return;
    };
    if !config.server {
        own.warn("backup", "lictor.backup has no effect without 'server = true'");
        *backup = None;
    } else if settings.directory.as_os_str().is_empty() {
        match &config.data_dir {
            Some(data_dir) => settings.directory = data_dir.join(BACKUPS_DIRECTORY),
            None if config.agent.in_memory => {
                own.error("backup", "lictor.backup.directory is required, because there is no data_dir");
            }
            // A missing `data_dir` is reported elsewhere, and is no error for `lictor validate`.
            None => {}
        }
    }
}
