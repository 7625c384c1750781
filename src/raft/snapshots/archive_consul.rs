//! Recognizes and unpacks the file of `consul snapshot save`. The caller reads the records in it.

use std::io::{self, Cursor, Read};

use serde::Deserialize;

use super::{
    archive::{ArchiveError, ArchiveHead, LimitedReader},
    archive_tar::SnapshotReader,
};

/// Maximum number of compressed bytes before the records. An archive with more is not taken for one of Consul.
const START_BYTES_MAX: u64 = 2 << 20;

/// Reads all of `state.bin`, or returns what is wrong with it.
type ReadState<'a> = &'a mut dyn FnMut(&mut dyn Read) -> Result<(), String>;

/// The content of `meta.json`.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Meta {
    version: u32,
    #[serde(rename = "ID")]
    id: String,
    index: u64,
    term: u64,
}

/// Keeps a copy of the bytes that it has read.
struct Recorder<'a> {
    from: io::Take<&'a mut dyn Read>,
    bytes: Vec<u8>,
}

/// Returns whether an archive is a snapshot of Consul, and a reader of the whole archive.
pub fn detect_consul_archive(from: &mut dyn Read) -> (bool, impl Read) {
    let mut recorder = Recorder { from: from.take(START_BYTES_MAX), bytes: Vec::new() };
    let mut unpacked = LimitedReader::new(&mut recorder as &mut dyn Read, u64::MAX);
    let opened = SnapshotReader::open_any(&mut unpacked as &mut dyn Read);
    let is_consul = opened.is_ok_and(|reader| reader.consul_meta().is_some());
    drop(unpacked);
    (is_consul, Cursor::new(recorder.bytes).chain(recorder.from.into_inner()))
}

/// Unpacks a snapshot of Consul, and verifies its checksums. Returns its head, and the size of `state.bin`.
///
/// # Errors
/// Returns the first error found. It is one if the archive has more than `bytes_max` bytes after decompression.
pub fn read_consul_archive(
    from: &mut dyn Read,
    bytes_max: u64,
    read_state: ReadState,
) -> Result<(ArchiveHead, u64), ArchiveError> {
    let mut from = LimitedReader::new(from, bytes_max);
    let mut reader = SnapshotReader::open_any(&mut from as &mut dyn Read)?;
    let meta = reader.consul_meta().ok_or_else(|| ArchiveError::Damaged("it is not from Consul".into()))?;
    let invalid = |error| ArchiveError::Damaged(format!("its file meta.json is invalid: {error}"));
    let Meta { version, id, index, term } = serde_json::from_slice(meta).map_err(invalid)?;
    if version != 1 {
        return Err(ArchiveError::Damaged(format!(
            "its file meta.json has the version {version}; expected 1"
        )));
    }
    read_state(&mut reader).map_err(ArchiveError::Damaged)?;
    let bytes = reader.bytes_read;
    reader.end()?;
    from.end()?;
    Ok((ArchiveHead { id, term, index }, bytes))
}

impl Read for Recorder<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let read = self.from.read(buffer)?;
        self.bytes.extend(&buffer[..read]);
        Ok(read)
    }
}
