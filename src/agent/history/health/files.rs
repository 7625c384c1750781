//! Reads, appends to and removes the files of the history. All functions block on the disk.

use std::{
    fs::{self, File, OpenOptions},
    io::{self, BufRead, BufReader},
    os::unix::fs::FileExt,
    path::{Path, PathBuf},
    sync::Arc,
};

use super::{
    entry::Entry,
    index::{Content, Index, Segment},
    line::{FIRST_LINE, FORMAT, Line},
    spill::{BLOCK_ENTRIES, SpillFile},
};
use lictor_catalog::HealthChange;
use lictor_io::{
    atomic_file::{self, with_path},
    disk, journal,
};

pub struct Files {
    /// `None` keeps the history in memory.
    folder: Option<PathBuf>,
    pub index: Index,
    /// The last file, while lines may be appended to it.
    file: Option<File>,
    next_number: u64,
    spill: Option<Arc<SpillFile>>,
    /// The value of `lictor.free_bytes_min`.
    free_bytes_min: u64,
}

/// Reads single lines of one file.
pub struct Reader<'a> {
    segment: &'a Segment,
    entries: Arc<Vec<Entry>>,
    file: Option<File>,
}

const EXTENSION: &str = "history";

impl Files {
    /// Reads all files, and also returns the lines of the last one. A file that cannot be read becomes a gap.
    pub fn open(folder: Option<PathBuf>, free_bytes_min: u64) -> (Files, Vec<Line>) {
        let entries = folder.iter().flat_map(fs::read_dir).flatten().flatten();
        let number_of = |path: PathBuf| {
            let name = path.file_name()?.to_str()?.strip_suffix(EXTENSION)?.strip_suffix('.')?;
            Some((u64::from(name.parse::<u32>().ok()?), path))
        };
        let mut paths = Vec::from_iter(entries.filter_map(|entry| number_of(entry.path())));
        paths.sort();
        let mut files = Files {
            folder,
            index: Index::default(),
            file: None,
            next_number: 1,
            spill: None,
            free_bytes_min,
        };
        let mut last = Vec::new();
        for (number, path) in paths {
            (files.next_number, files.file) = (number + 1, None);
            match files.load(number, &path) {
                Ok(lines) => last = lines,
                Err(error) => tracing::warn!(file = %path.display(), %error, "skipped a file of the history"),
            }
        }
        (files, last)
    }

    /// Adds a file to the index, and returns its lines.
    fn load(&mut self, number: u64, path: &Path) -> io::Result<Vec<Line>> {
        let (mut reader, mut bytes) = (BufReader::new(File::open(path)?), Vec::new());
        reader.read_until(b'\n', &mut bytes)?;
        if bytes != FIRST_LINE.as_bytes() && bytes.starts_with(FORMAT.as_bytes()) && bytes.ends_with(b"\n") {
            return Err(io::Error::other("a newer version of lictor has written it"));
        }
        let (mut lines, mut has_newline) = (Vec::new(), true);
        loop {
            bytes.clear();
            reader.read_until(b'\n', &mut bytes)?;
            let line = Line::decode(&bytes);
            if lines.is_empty() {
                if !matches!(line, Ok(Some(Line::Start { .. }))) {
                    fs::remove_file(path)?;
                    return Err(io::Error::other("its beginning is damaged, so it was removed"));
                }
                self.begin_segment(number, Content::File(Arc::new(path.into())));
            }
            if bytes.is_empty() {
                break;
            }
            has_newline = bytes.ends_with(b"\n");
            self.index.is_damaged |= line.is_err();
            let line = line.ok().flatten();
            self.index.add(line.as_ref(), bytes.len());
            lines.extend(line);
        }
        // After a torn line, a new file begins.
        self.file = OpenOptions::new().append(true).open(path).ok().filter(|_| has_newline);
        Ok(lines)
    }

    /// Adds an empty file to the index. All earlier files are finished then.
    fn begin_segment(&mut self, number: u64, content: Content) {
        if let Err(error) = self.spill_entries() {
            tracing::debug!(%error, "cannot move the index of the history to the disk, so it stays in memory");
        }
        self.index.begin(number, content, FIRST_LINE.len());
    }

    /// Moves the entries of large files from memory to the disk, as long as that takes no space from Raft.
    fn spill_entries(&mut self) -> io::Result<()> {
        let Some(folder) = &self.folder else { return Ok(()) };
        for at in 0..self.index.segments.len() {
            if self.index.segments[at].resident.len() < BLOCK_ENTRIES || self.is_space_tight() {
                continue;
            }
            let spill = match &mut self.spill {
                Some(spill) => spill,
                missing => missing.insert(SpillFile::create(folder)?),
            };
            let segment = &mut self.index.segments[at];
            segment.spilled = Some(Arc::new(spill.write(&segment.resident)?));
            segment.resident = Arc::default();
        }
        Ok(())
    }

    /// Returns the file to which lines can be appended. `None` if a new one must begin.
    pub fn current(&self) -> Option<&Segment> {
        self.index.segments.last().filter(|_| self.folder.is_none() || self.file.is_some())
    }

    /// Returns the free space of the disk, if there is one and it is known.
    pub fn free_bytes(&self) -> Option<u64> {
        disk::free_bytes(self.folder.as_ref()?.parent()?)
    }

    /// Returns whether the disk has so little free space that the history must not grow.
    pub fn is_space_tight(&self) -> bool {
        self.free_bytes().is_some_and(|free| free / 2 < self.free_bytes_min)
    }

    /// Appends no more lines to the current file.
    pub fn close(&mut self) {
        self.file = None;
    }

    /// Begins a new file with these lines.
    pub fn begin(&mut self, lines: &[Line]) -> Result<(), String> {
        let encoded = Vec::from_iter(lines.iter().map(journal::line));
        let (text, number) = (format!("{FIRST_LINE}{}", encoded.concat()), self.next_number);
        self.file = None;
        let content = match &self.folder {
            None => Content::Memory(Arc::new(text.into())),
            Some(folder) => {
                let path = folder.join(format!("{number:08}.{EXTENSION}"));
                fs::create_dir_all(folder).map_err(with_path(folder))?;
                let file = atomic_file::create_private(&path).map_err(with_path(&path))?;
                if let Err(error) = disk::append(&file, text.as_bytes()) {
                    let _is_gone = atomic_file::remove(&path);
                    return Err(with_path(&path)(error));
                }
                self.file = Some(file);
                Content::File(Arc::new(path))
            }
        };
        self.next_number += 1;
        self.begin_segment(number, content);
        lines.iter().zip(&encoded).for_each(|(line, text)| self.index.add(Some(line), text.len()));
        Ok(())
    }

    /// Appends lines to the current file. After an error, a new one must begin.
    pub fn append(&mut self, lines: &[Line]) -> Result<(), String> {
        let encoded = Vec::from_iter(lines.iter().map(journal::line));
        match (self.index.segments.last_mut().map(|segment| &mut segment.content), self.file.take()) {
            (Some(Content::Memory(bytes)), _) => Arc::make_mut(bytes).extend(encoded.concat().bytes()),
            (Some(Content::File(path)), Some(file)) => {
                disk::append(&file, encoded.concat().as_bytes()).map_err(with_path(path))?;
                self.file = Some(file);
            }
            _ => return Err("no file is open".into()),
        }
        lines.iter().zip(&encoded).for_each(|(line, text)| self.index.add(Some(line), text.len()));
        Ok(())
    }

    /// Makes the current file durable. After an error, a new one must begin.
    pub fn sync(&mut self) -> Result<(), String> {
        let (Some(file), Some(folder)) = (self.file.take(), &self.folder) else { return Ok(()) };
        disk::sync_data(&file).map_err(with_path(folder))?;
        self.file = Some(file);
        Ok(())
    }

    /// Removes the oldest file, unless it is the only one. Returns whether there was another one.
    pub fn remove_oldest(&mut self) -> bool {
        let has_other = self.index.segments.len() > 1;
        if has_other
            && let Content::File(path) = self.index.segments.remove(0).content
            && let Err(error) = atomic_file::remove(&path)
        {
            tracing::warn!(error, "could not remove an old file of the history");
        }
        has_other
    }
}

impl<'a> Reader<'a> {
    pub fn new(segment: &'a Segment) -> Result<Reader<'a>, String> {
        let describe =
            |error| format!("cannot read the index of file {} of the history: {error}", segment.number);
        let entries = match &segment.spilled {
            Some(spilled) => Arc::new(spilled.read().map_err(describe)?),
            None => segment.resident.clone(),
        };
        Ok(Reader { segment, entries, file: None })
    }

    pub fn entries(&self) -> Arc<Vec<Entry>> {
        self.entries.clone()
    }

    /// Returns the change of the entry with this number.
    pub fn change(&mut self, at: usize) -> Result<HealthChange, String> {
        let Segment { length, content, number, .. } = self.segment;
        let start = self.entries[at].offset as usize;
        let end = self.entries.get(at + 1).map_or(*length, |next| next.offset as usize);
        let mut bytes = vec![0; end.saturating_sub(start)];
        match content {
            Content::Memory(all) => bytes.copy_from_slice(&all[start..end]),
            Content::File(path) => {
                let file =
                    self.file.take().map_or_else(|| File::open(&**path), Ok).map_err(with_path(path))?;
                file.read_exact_at(&mut bytes, start as u64).map_err(with_path(path))?;
                self.file = Some(file);
            }
        }
        // Marks and gaps may follow before the next entry.
        match bytes.split_inclusive(|byte| *byte == b'\n').next().map(Line::decode) {
            Some(Ok(Some(Line::State(change) | Line::Change(change)))) => Ok(change),
            _ => Err(format!("file {number} of the history is damaged at byte {start}")),
        }
    }
}
