//! Keeps the index entries of finished files on disk, so that memory does not grow with the history. It blocks on the disk.
//!
//! The entries are in a temporary file without a name. It disappears with the process, so its format needs no version.

use std::{
    fs::{self, File, OpenOptions},
    io,
    os::unix::fs::{FileExt, OpenOptionsExt},
    path::Path,
    sync::{Arc, Mutex},
};

use super::entry::{Entry, Kind};
use lictor_io::mutex::lock;

/// A temporary file that is divided into blocks of equal size.
pub struct SpillFile {
    file: File,
    blocks: Mutex<Blocks>,
}

/// The entries of one file of the history. Their blocks are reused once the last query has dropped them.
pub struct SpilledEntries {
    spill: Arc<SpillFile>,
    offsets: Vec<u64>,
    count: usize,
}

#[derive(Default)]
struct Blocks {
    free_offsets: Vec<u64>,
    end: u64,
}

/// Number of entries in a block. A file with fewer entries keeps them in memory.
pub const BLOCK_ENTRIES: usize = 1024;
const ENTRY_BYTES: usize = 21;
const BLOCK_BYTES: usize = BLOCK_ENTRIES * ENTRY_BYTES;

impl SpillFile {
    /// Creates the file on the disk that contains `folder`.
    pub fn create(folder: &Path) -> io::Result<Arc<SpillFile>> {
        let path = folder.join("index.tmp");
        let file =
            OpenOptions::new().read(true).write(true).create(true).truncate(true).mode(0o600).open(&path)?;
        fs::remove_file(path)?;
        Ok(Arc::new(SpillFile { file, blocks: Mutex::default() }))
    }

    pub fn write(self: &Arc<Self>, entries: &[Entry]) -> io::Result<SpilledEntries> {
        let mut spilled = SpilledEntries { spill: self.clone(), offsets: Vec::new(), count: entries.len() };
        for block in entries.chunks(BLOCK_ENTRIES) {
            let offset = lock(&self.blocks).allocate();
            spilled.offsets.push(offset);
            let encoded = Vec::from_iter(block.iter().map(encode));
            self.file.write_all_at(encoded.as_flattened(), offset)?;
        }
        Ok(spilled)
    }
}

impl SpilledEntries {
    pub fn read(&self) -> io::Result<Vec<Entry>> {
        let mut entries = Vec::with_capacity(self.count);
        let mut buffer = [[0; ENTRY_BYTES]; BLOCK_ENTRIES];
        for offset in &self.offsets {
            let block = &mut buffer[..BLOCK_ENTRIES.min(self.count - entries.len())];
            self.spill.file.read_exact_at(block.as_flattened_mut(), *offset)?;
            entries.extend(block.iter().map(decode));
        }
        Ok(entries)
    }
}

impl Drop for SpilledEntries {
    fn drop(&mut self) {
        lock(&self.spill.blocks).free_offsets.append(&mut self.offsets);
    }
}

impl Blocks {
    /// Returns the offset of an unused block.
    fn allocate(&mut self) -> u64 {
        self.free_offsets.pop().unwrap_or_else(|| {
            let offset = self.end;
            self.end += BLOCK_BYTES as u64;
            offset
        })
    }
}

fn encode(entry: &Entry) -> [u8; ENTRY_BYTES] {
    let mut bytes = [0; ENTRY_BYTES];
    bytes[..8].copy_from_slice(&entry.time.to_le_bytes());
    bytes[8..12].copy_from_slice(&entry.offset.to_le_bytes());
    bytes[12..16].copy_from_slice(&entry.node.to_le_bytes());
    bytes[16..20].copy_from_slice(&entry.service.to_le_bytes());
    bytes[20] = match entry.kind {
        Kind::State => 0,
        Kind::Check => 1,
        Kind::Presence => 2,
    };
    bytes
}

fn decode(bytes: &[u8; ENTRY_BYTES]) -> Entry {
    let (words, _) = bytes.as_chunks();
    Entry {
        time: i64::from_le_bytes(bytes.as_chunks().0[0]),
        offset: u32::from_le_bytes(words[2]),
        node: u32::from_le_bytes(words[3]),
        service: u32::from_le_bytes(words[4]),
        kind: match bytes[20] {
            0 => Kind::State,
            1 => Kind::Check,
            _ => Kind::Presence,
        },
    }
}

#[cfg(test)]
mod tests {
    use std::ops::Range;

    use super::*;

    fn entries(numbers: Range<u32>) -> Vec<Entry> {
        let entry = |number: u32| Entry {
            time: 1_800_000_000_000 + i64::from(number),
            offset: number,
            node: !number,
            service: number << 8,
            kind: [Kind::State, Kind::Check, Kind::Presence][number as usize % 3],
        };
        numbers.map(entry).collect()
    }

    #[test]
    fn blocks_are_reused_only_after_their_entries_are_dropped() {
        let folder = tempfile::tempdir().unwrap();
        let spill = SpillFile::create(folder.path()).unwrap();
        assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 0);
        let lasting = spill.write(&entries(0..2048)).unwrap();
        for start in 1..10 {
            let written = entries(start..2500);
            assert_eq!(spill.write(&written).unwrap().read().unwrap(), written);
        }
        assert_eq!(lasting.read().unwrap(), entries(0..2048));
        assert!(spill.file.metadata().unwrap().len() <= 5 * BLOCK_BYTES as u64);
    }
}
