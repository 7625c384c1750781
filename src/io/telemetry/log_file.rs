//! Writes the log to a file, and replaces the file when it is too large or too old.
//!
//! Another program such as logrotate may also move or delete the file. It is then created again, without a signal.
//!
//! Programs such as jq stop at a line that was written only in part. So such a part is removed at once if the disk is
//! full, and before the first write if an earlier process has left it.

use std::{
    fs::{self, File, Metadata, OpenOptions, Permissions},
    io::{self, Write},
    os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt, PermissionsExt},
    path::{Path, PathBuf},
    time::Duration,
};

use chrono::{DateTime, SecondsFormat, TimeDelta, Utc};

use super::{escape::escape_controls, line::Line};
use crate::disk;

/// Settings of a log file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogFileSettings {
    pub path: PathBuf,
    /// Size in bytes at which the file is rotated. `None` means no limit.
    pub bytes_max: Option<u64>,
    /// Age at which the file is rotated.
    pub age_max: Duration,
    /// Maximum number of earlier files; the oldest are deleted. `None` means no limit.
    pub archives_max: Option<usize>,
}

/// An open log file.
pub struct LogFile {
    settings: LogFileSettings,
    json: bool,
    /// Whether only the owner may read the files, and each is synced before it is rotated.
    is_private: bool,
    /// `None` after the file could not be opened.
    current: Option<Current>,
    /// When the file was last compared with its path.
    checked: DateTime<Utc>,
}

struct Current {
    file: File,
    /// Device and number of the file, which show whether it was moved.
    id: (u64, u64),
    bytes: u64,
    created: DateTime<Utc>,
    /// Whether the file can be rotated. Devices such as `/dev/stdout` must keep their names.
    is_regular: bool,
    /// Whether the last line of an earlier process was checked. That waits for the first write, because until then
    /// another `LogFile` may be writing this file.
    is_end_checked: bool,
    /// A line that must be completed before any other one.
    unfinished: Option<Unfinished>,
}

/// A line with its line break, of which the file has the first `written` bytes.
struct Unfinished {
    line: String,
    written: usize,
}

/// Interval at which the file is compared with its path, and at which failed operations are repeated.
const CHECK_INTERVAL: TimeDelta = TimeDelta::seconds(1);
/// Maximum size of a torn last line that is replaced in a file of JSON. A longer one only gets a line break.
const TORN_BYTES_MAX: u64 = 4 << 20;
/// Permissions of new files, as in Consul. The log has no secrets, but names and addresses of the network.
const MODE: u32 = 0o640;
/// Permissions of a private log.
const PRIVATE_MODE: u32 = 0o600;

impl LogFile {
    /// Opens or creates the file. `json` selects the format of the lines.
    ///
    /// # Errors
    /// The file cannot be written.
    pub fn open(settings: LogFileSettings, json: bool, now: DateTime<Utc>) -> io::Result<LogFile> {
        let current = Some(Current::open(&settings.path, false, now)?);
        Ok(LogFile { settings, json, is_private: false, current, checked: now })
    }

    /// Opens or creates a file for lines of JSON that only its owner may read. An existing file gets this mode, too.
    ///
    /// # Errors
    /// The file cannot be written, or its mode cannot be changed.
    pub fn open_private(settings: LogFileSettings, now: DateTime<Utc>) -> io::Result<LogFile> {
        let current = Some(Current::open(&settings.path, true, now)?);
        Ok(LogFile { settings, json: true, is_private: true, current, checked: now })
    }

    /// Returns a log that opens its file with the first line. While that fails, it tries again every second.
    pub fn new(settings: LogFileSettings, json: bool) -> LogFile {
        LogFile { settings, json, is_private: false, current: None, checked: DateTime::UNIX_EPOCH }
    }

    /// Works like [`LogFile::new`], for lines of JSON that only the owner may read.
    pub fn new_private(settings: LogFileSettings) -> LogFile {
        LogFile { is_private: true, ..LogFile::new(settings, true) }
    }

    /// Appends a line. Before that, the file is replaced if it is too large or too old.
    ///
    /// # Errors
    /// The line was not written. If a part of it cannot be removed, the next write completes it.
    pub fn write(&mut self, line: &Line) -> io::Result<()> {
        self.write_text(&line.format(self.json), line.time())
    }

    /// Works like [`LogFile::write`], for a line that is formatted already. It has no line break.
    pub fn write_text(&mut self, text: &str, now: DateTime<Utc>) -> io::Result<()> {
        // The clock may also have been set back.
        if (now - self.checked).abs() >= CHECK_INTERVAL {
            self.checked = now;
            if self.current.as_ref().is_none_or(|current| current.was_moved(&self.settings.path)) {
                self.current = None;
                self.current = Some(Current::open(&self.settings.path, self.is_private, now)?);
            }
        }
        self.check_end(now);
        if let Some(current) = &mut self.current
            && current.finish_line()?.is_some_and(|line| line.strip_suffix('\n') == Some(text))
        {
            // The caller has repeated the line that had failed.
            return Ok(());
        }
        if self.current.as_ref().is_some_and(|current| current.is_full(&self.settings, now))
            && let Err(error) = self.replace(now)
        {
            self.append(&Line::warning(format!("failed to rotate the log file: {error}")).format(self.json))?;
        }
        self.append(text)
    }

    /// Returns once the written lines are durable. Devices and pipes are not synced.
    pub fn sync(&self) -> io::Result<()> {
        let current = self.current.as_ref().filter(|current| current.is_regular);
        current.map_or(Ok(()), |current| disk::sync_data(&current.file))
    }

    /// Prepares the repair of a last line without a line break. In a file of JSON, a line that quotes it replaces it.
    fn check_end(&mut self, now: DateTime<Utc>) {
        let Some(current) = self.current.as_mut().filter(|current| !current.is_end_checked) else { return };
        current.is_end_checked = true;
        let Ok(reader) = File::open(&self.settings.path) else { return };
        let Some((tail, end)) = current.read_tail(&reader) else { return };
        // A power failure can leave zeros instead of a line. Any other text is not from this log, and stays.
        let is_torn_json = self.json
            && matches!(tail[0], b'{' | 0)
            && tail.len() as u64 <= TORN_BYTES_MAX
            && serde_json::from_slice::<serde::de::IgnoredAny>(&tail).is_err();
        let mut line = String::new();
        if is_torn_json
            && disk::before_write(&reader, end - tail.len() as u64..end).is_ok()
            && current.remove_last(tail.len()).is_ok()
        {
            let text = String::from_utf8_lossy(&tail).replace('\0', "");
            line = match self.is_private {
                true => torn_notice(&text, now),
                false => Line::warning(format!("this line was written only in part: {text}")).format(true),
            };
        }
        current.unfinished = Some(Unfinished { line: line + "\n", written: 0 });
    }

    fn append(&mut self, text: &str) -> io::Result<()> {
        let current = self.current.as_mut().ok_or_else(|| io::Error::other("the file is not open"))?;
        current.append(text)
    }

    /// Renames the file and creates a new one. If it cannot be renamed, the agent continues to write to it.
    fn replace(&mut self, now: DateTime<Utc>) -> io::Result<()> {
        let path = &self.settings.path;
        let synced = if self.is_private { self.sync() } else { Ok(()) };
        if let Err(error) = synced.and_then(|()| fs::rename(path, archive_path(path, now))) {
            if let Some(current) = &mut self.current {
                // The next attempt follows when the file is full again.
                (current.bytes, current.created) = (0, now);
            }
            return Err(error);
        }
        self.current = None;
        self.current = Some(Current::open(path, self.is_private, now)?);
        self.settings.archives_max.map_or(Ok(()), |max| delete_archives(path, max))
    }
}

impl Current {
    fn open(path: &Path, is_private: bool, now: DateTime<Utc>) -> io::Result<Current> {
        let mode = if is_private { PRIVATE_MODE } else { MODE };
        let file = OpenOptions::new().append(true).create(true).mode(mode).open(path)?;
        let metadata = file.metadata()?;
        let (id, bytes, is_regular) = (file_id(&metadata), metadata.len(), metadata.is_file());
        if is_private && is_regular && metadata.mode() & 0o777 != mode {
            file.set_permissions(Permissions::from_mode(mode))?;
        }
        // Without the time of creation, the age counts from now on.
        let created = metadata.created().ok().filter(|_| bytes > 0).map_or(now, DateTime::from);
        Ok(Current { id, bytes, created, is_regular, file, is_end_checked: !is_regular, unfinished: None })
    }

    fn was_moved(&self, path: &Path) -> bool {
        fs::metadata(path).map_or(true, |metadata| file_id(&metadata) != self.id)
    }

    fn is_full(&self, settings: &LogFileSettings, now: DateTime<Utc>) -> bool {
        let is_old = (now - self.created).to_std().is_ok_and(|age| age >= settings.age_max);
        self.is_regular
            && self.bytes > 0
            && (is_old || settings.bytes_max.is_some_and(|max| self.bytes >= max))
    }

    fn append(&mut self, text: &str) -> io::Result<()> {
        let mut line = Unfinished { line: format!("{text}\n"), written: 0 };
        let result = self.write_rest(&mut line);
        if result.is_err() && line.written > 0 {
            self.unfinished = Some(line);
        }
        result
    }

    /// Completes the unfinished line, and returns it. `None` if there is none.
    fn finish_line(&mut self) -> io::Result<Option<String>> {
        let Some(mut line) = self.unfinished.take() else { return Ok(None) };
        if let Err(error) = self.write_rest(&mut line) {
            self.unfinished = Some(line);
            return Err(error);
        }
        Ok(Some(line.line))
    }

    /// Writes the rest of a line. After an error, it removes the written part, unless the file permits only appending.
    fn write_rest(&mut self, Unfinished { line, written }: &mut Unfinished) -> io::Result<()> {
        disk::before_write(&self.file, self.bytes..self.bytes + (line.len() - *written) as u64)?;
        while *written < line.len() {
            let error = match self.file.write(&line.as_bytes()[*written..]) {
                Ok(0) => io::ErrorKind::WriteZero.into(),
                Ok(count) => {
                    *written += count;
                    self.bytes += count as u64;
                    continue;
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                Err(error) => error,
            };
            if self.is_regular && *written > 0 && self.remove_last(*written).is_ok() {
                *written = 0;
            }
            return Err(error);
        }
        Ok(())
    }

    /// Removes bytes at the end of the file. It asks for the size, because logrotate may have emptied the file.
    fn remove_last(&mut self, count: usize) -> io::Result<()> {
        let end = self.file.metadata()?.len();
        self.file.set_len(end.saturating_sub(count as u64))?;
        self.bytes = self.bytes.saturating_sub(count as u64);
        Ok(())
    }

    /// Returns the bytes after the last line break, but at most one more than [`TORN_BYTES_MAX`], and the size of
    /// the file. `None` if there are no such bytes, or if `file` is another file or cannot be read.
    fn read_tail(&self, file: &File) -> Option<(Vec<u8>, u64)> {
        let end = file.metadata().ok().filter(|metadata| file_id(metadata) == self.id)?.len();
        let read_last = |count: u64| {
            let mut bytes = vec![0; usize::try_from(count.min(end)).ok()?];
            file.read_exact_at(&mut bytes, end.saturating_sub(count)).ok()?;
            Some(bytes)
        };
        if *read_last(1)?.last()? == b'\n' {
            return None;
        }
        let bytes = read_last(TORN_BYTES_MAX + 1)?;
        bytes
            .rsplit(|byte| *byte == b'\n')
            .next()
            .filter(|tail| !tail.is_empty())
            .map(|tail| (tail.to_vec(), end))
    }
}

/// Returns the line that quotes a torn one in a private log. It has the fields of the other notices in the audit log.
fn torn_notice(text: &str, now: DateTime<Utc>) -> String {
    let time = now.to_rfc3339_opts(SecondsFormat::Micros, true);
    let text = serde_json::Value::from(text);
    escape_controls(&format!(r#"{{"time":"{time}","event":"torn","text":{text}}}"#)).into_owned()
}

fn file_id(metadata: &Metadata) -> (u64, u64) {
    (metadata.dev(), metadata.ino())
}

/// Splits the name of a log file where archives have a time: `consul.log` becomes `consul-1735000000000000000.log`.
fn name_parts(path: &Path) -> (String, String) {
    let part = |part: Option<&std::ffi::OsStr>| part.map(|part| part.to_string_lossy().into_owned());
    let stem = part(path.file_stem()).unwrap_or_default();
    (format!("{stem}-"), format!(".{}", part(path.extension()).unwrap_or_else(|| "log".into())))
}

fn archive_path(path: &Path, now: DateTime<Utc>) -> PathBuf {
    let (start, end) = name_parts(path);
    let mut nanos = now.timestamp_nanos_opt().unwrap_or_default();
    loop {
        let archive = path.with_file_name(format!("{start}{nanos}{end}"));
        // A clock can show the same time twice.
        if !archive.exists() {
            return archive;
        }
        nanos += 1;
    }
}

/// Deletes all earlier log files except the newest `max`. Other files in the directory stay, even if their names are
/// similar.
fn delete_archives(path: &Path, max: usize) -> io::Result<()> {
    let (start, end) = name_parts(path);
    let folder = path.parent().filter(|folder| !folder.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let mut archives: Vec<(u64, PathBuf)> = fs::read_dir(folder)?
        .filter_map(|entry| {
            let entry = entry.ok()?;
            let name = entry.file_name().into_string().ok()?;
            let time = name.strip_prefix(&start)?.strip_suffix(&end)?;
            let is_time = time.len() >= 19 && time.bytes().all(|byte| byte.is_ascii_digit());
            Some((time.parse().ok().filter(|_| is_time)?, entry.path()))
        })
        .collect();
    archives.sort();
    let surplus = archives.len().saturating_sub(max);
    archives[..surplus].iter().try_for_each(|(_, path)| fs::remove_file(path))
}

#[cfg(test)]
mod tests {
    use super::*;
    use tempfile::TempDir;

    /// Returns the messages in all files, sorted by the names of the files.
    fn messages_of(folder: &TempDir) -> Vec<String> {
        let mut paths: Vec<PathBuf> =
            fs::read_dir(folder.path()).unwrap().map(|entry| entry.unwrap().path()).collect();
        paths.sort();
        let messages = |path: &PathBuf| {
            let text = fs::read_to_string(path).unwrap();
            text.lines().map(|line| line.rsplit(' ').next().unwrap()).collect::<Vec<_>>().join(" ")
        };
        paths.iter().map(messages).collect()
    }

    fn settings_of(folder: &TempDir) -> LogFileSettings {
        let path = folder.path().join("a.log");
        LogFileSettings { path, bytes_max: None, age_max: Duration::from_secs(3600), archives_max: None }
    }

    /// Writes lines, each one minute after the previous one.
    fn write(file: &mut LogFile, start: DateTime<Utc>, lines: &[&str]) {
        for (minute, text) in (0..).zip(lines) {
            file.write(&Line::at(start + TimeDelta::minutes(minute), text)).unwrap();
        }
    }

    #[test]
    fn full_file_is_replaced_and_the_oldest_archives_are_deleted() {
        let folder = TempDir::new().unwrap();
        let now = Utc::now();
        fs::write(folder.path().join("a-audit.log"), "other").unwrap();
        let settings = LogFileSettings { bytes_max: Some(80), archives_max: Some(1), ..settings_of(&folder) };
        let mut file = LogFile::open(settings.clone(), false, now).unwrap();
        let mode = fs::metadata(&settings.path).unwrap().permissions().mode();
        assert_eq!(mode & 0o137, 0, "other users cannot read the log");
        // Each line has 45 bytes.
        write(&mut file, now, &["1", "2", "3", "4", "5"]);
        assert_eq!(messages_of(&folder), ["3 4", "other", "5"]);
        drop(file);
        let mut file = LogFile::open(settings, false, now).unwrap();
        write(&mut file, now + TimeDelta::minutes(9), &["6", "7"]);
        assert_eq!(messages_of(&folder), ["5 6", "other", "7"], "the size of an existing file counts");
    }

    #[test]
    fn private_log_restricts_an_existing_file_ends_its_last_line_and_overwrites_no_archive() {
        let (folder, now) = (TempDir::new().unwrap(), Utc::now());
        let settings = LogFileSettings { bytes_max: Some(4), ..settings_of(&folder) };
        fs::write(&settings.path, "cut").unwrap();
        let mut file = LogFile::open_private(settings, now).unwrap();
        ["one", "two", "three"].iter().for_each(|text| file.write_text(text, now).unwrap());
        // With its line break, the first line fills a file.
        assert_eq!(messages_of(&folder), ["cut", "one", "two", "three"]);
        for entry in fs::read_dir(folder.path()).unwrap() {
            assert_eq!(entry.unwrap().metadata().unwrap().mode() & 0o777, 0o600);
        }
    }

    #[test]
    fn old_file_is_replaced() {
        let folder = TempDir::new().unwrap();
        let now = Utc::now();
        let mut file = LogFile::open(settings_of(&folder), false, now).unwrap();
        write(&mut file, now, &["one", "two"]);
        write(&mut file, now + TimeDelta::minutes(61), &["three"]);
        assert_eq!(messages_of(&folder), ["one two", "three"]);
    }

    #[test]
    fn moved_file_is_created_again() {
        let folder = TempDir::new().unwrap();
        let now = Utc::now();
        let mut file = LogFile::open(settings_of(&folder), false, now).unwrap();
        write(&mut file, now, &["one"]);
        fs::rename(folder.path().join("a.log"), folder.path().join("b")).unwrap();
        write(&mut file, now + TimeDelta::minutes(1), &["two"]);
        assert_eq!(messages_of(&folder), ["two", "one"]);
    }

    #[test]
    fn link_to_a_device_is_not_replaced() {
        let folder = TempDir::new().unwrap();
        let (now, settings) = (Utc::now(), settings_of(&folder));
        std::os::unix::fs::symlink("/dev/null", &settings.path).unwrap();
        let mut file = LogFile::open(settings.clone(), false, now).unwrap();
        write(&mut file, now, &["one"]);
        write(&mut file, now + TimeDelta::minutes(61), &["two"]);
        assert_eq!(fs::read_link(&settings.path).unwrap(), Path::new("/dev/null"));
    }

    /// The device `/dev/full` is a file on a full disk.
    #[test]
    fn full_disk_is_an_error() {
        let now = Utc::now();
        let settings = LogFileSettings { path: "/dev/full".into(), ..settings_of(&TempDir::new().unwrap()) };
        let mut file = LogFile::open(settings, false, now).unwrap();
        let error = file.write(&Line::at(now, "one")).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::StorageFull);
    }
}
