//! The write-ahead file `log.wal`: the newest transactions of the Raft log, which the database does not have yet.
//!
//! A transaction of redb rewrites at least eight pages, and needs several times the CPU time of its sync. Here a small
//! transaction is one write to a file of constant size. Once the database has all of them, the file is used again from its
//! start. docs/reference/formats.md describes the format.

use std::{io, path::Path};

use bytes::Bytes;
use redb::{BackendError, StorageBackend};
use serde::{Deserialize, Serialize};

use super::{
    damage::{Damage, DiskError},
    format,
};

/// The write-ahead file.
pub(crate) struct Wal {
    file: Box<dyn StorageBackend>,
    /// Part of each checksum. Clients do not know it, so the remains of a stored value never count as a record.
    salt: u64,
    /// Offset of the next record.
    end: usize,
    /// Length of the file. It is below `FILE_BYTES` if the disk was full at the start.
    capacity: usize,
}

/// The changes of one or several transactions. Each value is encoded as in the database.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Update {
    /// New entries with their indexes.
    pub entries: Vec<(u64, Bytes)>,
    pub vote: Option<Bytes>,
    pub committed: Option<Bytes>,
}

/// Size of the file. A transaction that does not fit any more is written to the database, together with all earlier ones.
const FILE_BYTES: usize = 512 << 10;
/// Entries with commands use only this part of the file. The rest lets elections succeed while the disk is full, because
/// free space is checked only before commands.
pub(crate) const COMMAND_BYTES_MAX: usize = FILE_BYTES / 2;
/// Each record begins at a multiple of this size, so that an interrupted write cannot damage an earlier record.
const BLOCK_BYTES: usize = 4 << 10;
/// Length of the checksum, of the content's length and of the transaction's number.
const HEADER_BYTES: usize = 16;

impl Update {
    /// Adds the changes of a later transaction.
    pub(crate) fn add(&mut self, later: Update) {
        self.entries.extend(later.entries);
        self.vote = later.vote.or(self.vote.take());
        self.committed = later.committed.or(self.committed.take());
    }
}

impl Wal {
    /// Opens the file. Returns the changes of the transactions after `number`, and advances `number` to the last of them.
    ///
    /// # Errors
    /// If the file cannot be read, or lacks a transaction up to `synced_number` or before one that it has. Then it is not
    /// changed.
    pub(crate) fn open(
        file: Box<dyn StorageBackend>,
        path: &Path,
        salt: u64,
        number: &mut u64,
        synced_number: u64,
    ) -> Result<(Wal, Update), DiskError> {
        let io_error = |error: BackendError| DiskError::Io(path.into(), error.into());
        let mut bytes = vec![0; file.len().map_err(io_error)?.min(FILE_BYTES as u64) as usize];
        file.read(0, &mut bytes).map_err(io_error)?;
        let damaged = |fault| DiskError::Damaged(Damage { path: path.into(), fault });
        let (update, end) = replay(&bytes, salt, number).map_err(damaged)?;
        if synced_number > *number {
            return Err(damaged(format!(
                "transaction {synced_number} was saved, but this file and log.redb end at transaction {number}"
            )));
        }
        let mut wal = Wal { file, salt, end, capacity: end };
        // The last process may have ended before its sync, or because that failed. So the records are written again.
        wal.fill(&bytes[..end]).map_err(io_error)?;
        Ok((wal, update))
    }

    /// Writes these records and empty blocks after them. Later syncs then need no space, and change no metadata.
    fn fill(&mut self, records: &[u8]) -> Result<(), BackendError> {
        if !records.is_empty() {
            self.file.write(0, records)?;
        }
        let grown = self.file.set_len(FILE_BYTES as u64).and_then(|()| {
            while self.capacity + BLOCK_BYTES <= FILE_BYTES {
                self.file.write(self.capacity as u64, &[0; BLOCK_BYTES])?;
                self.capacity += BLOCK_BYTES;
            }
            Ok(())
        });
        if let Err(error) = grown {
            tracing::warn!(%error, "could not reserve space for log.wal; writes need more CPU time until the next start");
        }
        self.file.sync_data()
    }

    /// Writes and syncs a transaction. Returns `false` if it does not fit.
    pub(crate) fn write(&mut self, number: u64, update: &Update, has_commands: bool) -> io::Result<bool> {
        let record = encode(self.salt, number, update)?;
        let limit = if has_commands { self.capacity.min(COMMAND_BYTES_MAX) } else { self.capacity };
        if self.end + record.len() > limit {
            return Ok(false);
        }
        self.file.write(self.end as u64, &record)?;
        self.file.sync_data()?;
        self.end += record.len();
        Ok(true)
    }

    /// Returns whether the file has space for transactions. It has none if the disk was full at the start.
    pub(crate) fn is_usable(&self) -> bool {
        self.capacity > 0
    }

    /// Uses the file again from its start, because the database now has all transactions.
    pub(crate) fn restart(&mut self) {
        self.end = 0;
    }
}

/// Returns the record of a transaction.
fn encode(salt: u64, number: u64, update: &Update) -> io::Result<Vec<u8>> {
    with_header(salt, number, &format::write(update).map_err(io::Error::other)?)
}

/// Returns a record with this content, in whole blocks.
pub(crate) fn with_header(salt: u64, number: u64, content: &[u8]) -> io::Result<Vec<u8>> {
    let length = u32::try_from(content.len()).map_err(io::Error::other)?;
    let record_bytes = (HEADER_BYTES + content.len()).next_multiple_of(BLOCK_BYTES);
    let mut record = Vec::with_capacity(record_bytes);
    record.extend([0; 4]);
    record.extend(length.to_le_bytes());
    record.extend(number.to_le_bytes());
    record.extend(content);
    let sum = format::checksum(salt, &record[4..]);
    record[..4].copy_from_slice(&sum.to_le_bytes());
    record.resize(record_bytes, 0);
    Ok(record)
}

/// Returns the number and the content of the record at the start of these bytes, if its checksum matches.
fn split_record(bytes: &[u8], salt: u64) -> Option<(u64, &[u8])> {
    let (sum, rest) = bytes.split_first_chunk::<4>()?;
    let (length, after_length) = rest.split_first_chunk::<4>()?;
    let (number, after_number) = after_length.split_first_chunk::<8>()?;
    let content = after_number.get(..u32::from_le_bytes(*length) as usize)?;
    let is_valid = format::checksum(salt, &rest[..12 + content.len()]) == u32::from_le_bytes(*sum);
    is_valid.then_some((u64::from_le_bytes(*number), content))
}

/// Returns the changes of the transactions after `number` and the offset after their records, and advances `number`.
pub(crate) fn replay(bytes: &[u8], salt: u64, number: &mut u64) -> Result<(Update, usize), String> {
    let (mut update, mut end, saved) = (Update::default(), 0, *number);
    let bytes = &bytes[..bytes.len() - bytes.len() % BLOCK_BYTES];
    for offset in (0..bytes.len()).step_by(BLOCK_BYTES) {
        let record = split_record(&bytes[offset..], salt);
        let Some((found, content)) = record.filter(|(found, _)| *found > saved) else { continue };
        if (found, offset) != (*number + 1, end) {
            return Err(format!("it has transaction {found}, but transaction {} is missing", *number + 1));
        }
        update.add(format::read(content).map_err(|fault| format!("transaction {found}: {fault}"))?);
        (*number, end) = (found, offset + (HEADER_BYTES + content.len()).next_multiple_of(BLOCK_BYTES));
    }
    Ok((update, end))
}

#[cfg(test)]
mod tests {
    use super::*;

    const SALT: u64 = 7;

    /// Returns the record of a transaction whose only entry has its number as index.
    fn record(number: u64, entry_bytes: usize) -> Vec<u8> {
        let update = Update { entries: vec![(number, vec![1; entry_bytes].into())], ..Update::default() };
        encode(SALT, number, &update).unwrap()
    }

    fn torn(mut record: Vec<u8>) -> Vec<u8> {
        record[30] ^= 1;
        record
    }

    /// The database has all transactions up to 10.
    #[test]
    fn only_the_continuation_of_the_database_is_replayed() {
        let foreign = encode(SALT + 1, 12, &Update::default()).unwrap();
        let cases = [
            (vec![], Ok((vec![], 0))),
            (vec![vec![0; BLOCK_BYTES]], Ok((vec![], 0))),
            (vec![record(9, 1), record(10, 1)], Ok((vec![], 0))),
            (vec![record(11, 5_000), record(12, 1), record(4, 1)], Ok((vec![11, 12], 3))),
            (vec![record(11, 1), torn(record(12, 1))], Ok((vec![11], 1))),
            (vec![record(11, 1), record(12, 5_000)[..6_000].to_vec()], Ok((vec![11], 1))),
            (vec![record(11, 1), foreign], Ok((vec![11], 1))),
            (
                vec![torn(record(11, 1)), record(12, 1)],
                Err("it has transaction 12, but transaction 11 is missing"),
            ),
            (vec![record(15, 1)], Err("it has transaction 15, but transaction 11 is missing")),
        ];
        for (case, (records, expected)) in cases.into_iter().enumerate() {
            let mut number = 10;
            let found = replay(&records.concat(), SALT, &mut number).map(|(update, end)| {
                assert_eq!(number, 10 + update.entries.len() as u64);
                (update.entries.iter().map(|(index, _)| *index).collect::<Vec<_>>(), end / BLOCK_BYTES)
            });
            assert_eq!(found, expected.map_err(String::from), "case {case}");
        }
    }
}
