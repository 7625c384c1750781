//! Archives: compressed snapshots of the whole catalog, which operators save, inspect and restore.
//! docs/reference/formats.md describes the format. Incomplete or unknown files are rejected with the reason.

use std::io::{self, BufRead, BufReader, Read, Write};

use flate2::{Compression, bufread::GzDecoder, write::GzEncoder};
use openraft::{CommittedLeaderId, LogId, SnapshotMeta};
use serde::Serialize;
use serde_json::json;

use super::{
    archive_tar::{SnapshotReader, write_tar},
    snapshot::{self, Fault},
};
use crate::peer::{ServerId, VersionedPeer};
use lictor_catalog::{
    ACLS, Blob, Catalog, NodeRow, OWN_ENCODINGS_VERSION, Row, ServiceRow, TABLES, msgpack::bytes_of,
};

/// Position in the Raft log at which an archive was taken.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ArchiveHead {
    pub id: String,
    pub term: u64,
    /// Raft log index of the last entry that the archive contains.
    pub index: u64,
}

/// What an archive contains below its compression. Both forms can be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ArchiveForm {
    /// Only the snapshot. All versions of lictor read this form.
    Plain,
    /// A tar file with the snapshot, which Consul's commands and client libraries can verify.
    Tar,
}

/// Contents of an archive, found without restoring it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ArchiveSummary {
    pub head: ArchiveHead,
    /// Version of the format.
    pub version: u32,
    /// Index of the catalog, as shown in HTTP responses. It differs from the Raft log index.
    pub catalog_index: u64,
    /// All tables of this version, including empty ones.
    pub tables: Vec<ArchiveTable>,
    /// All keys of the key-value store in order, with the size of their rows in bytes.
    pub keys: Vec<(Blob, u64)>,
    /// Size of the snapshot after decompression.
    pub bytes: u64,
    /// Name of the datacenter. `None` if the archive has no server and does not come from Consul.
    pub datacenter: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ArchiveTable {
    pub name: &'static str,
    pub rows: u64,
    pub bytes: u64,
}

/// Reason why an archive cannot be read. Nothing was restored.
#[derive(Debug, thiserror::Error)]
pub enum ArchiveError {
    #[error("failed to decompress snapshot: {0}")]
    Compression(String),
    #[error("failed to read snapshot: {0}")]
    Damaged(String),
}

/// Writes an archive. `out` should be buffered or accept large writes.
///
/// # Errors
/// If writing to `out` fails.
pub fn write_archive(mut out: impl Write, head: &ArchiveHead, catalog: &Catalog) -> io::Result<()> {
    write_archive_as(ArchiveForm::Plain, &mut out, head, catalog)
}

/// Writes an archive in this form, as [`write_archive`] does.
pub fn write_archive_as(
    form: ArchiveForm,
    out: &mut dyn Write,
    head: &ArchiveHead,
    catalog: &Catalog,
) -> io::Result<()> {
    let leader = CommittedLeaderId::new(head.term, 0);
    let meta = SnapshotMeta {
        last_log_id: Some(LogId::new(leader, head.index)),
        snapshot_id: head.id.clone(),
        ..SnapshotMeta::default()
    };
    let mut out = GzEncoder::new(out, Compression::fast());
    let catalog = catalog.without_restore();
    let write_snapshot = |mut out: &mut dyn Write| {
        snapshot::write(&mut out, &meta, &catalog).map_err(|fault| match fault {
            Fault::Io(error) => error,
            Fault::Damaged(fault) => io::Error::other(fault),
        })
    };
    match form {
        ArchiveForm::Plain => write_snapshot(&mut out)?,
        ArchiveForm::Tar => {
            let meta = json!({"Version": 1, "ID": head.id, "Index": head.index, "Term": head.term});
            write_tar(&mut out, meta, &write_snapshot)?;
        }
    }
    out.finish()?.flush()
}

/// Reads an archive and checks that it contains a valid catalog. Reading fails if the archive has more than
/// `bytes_max` bytes after decompression.
///
/// # Errors
/// Returns the first error found.
pub fn read_archive(mut from: impl Read, bytes_max: u64) -> Result<(ArchiveHead, Catalog), ArchiveError> {
    read(&mut from, bytes_max)
}

fn read(from: &mut dyn Read, bytes_max: u64) -> Result<(ArchiveHead, Catalog), ArchiveError> {
    let mut from = LimitedReader::new(from, bytes_max);
    let mut reader = SnapshotReader::open(&mut from as &mut dyn Read)?;
    let (meta, catalog) = snapshot::read(&mut reader)?;
    reader.end()?;
    from.end()?;
    Ok((ArchiveHead::from_meta(&meta), catalog.without_restore()))
}

/// Verifies the checksums of an archive, and builds a catalog from the rows that `is_wanted` selects. Other rows take no
/// memory. Also returns the size of the snapshot after decompression.
///
/// # Errors
/// Returns the first error found.
pub fn read_archive_part(
    from: &mut dyn Read,
    is_wanted: &mut dyn FnMut(&Row) -> bool,
) -> Result<(Catalog, u64), ArchiveError> {
    let mut from = LimitedReader::new(from, u64::MAX);
    let mut reader = SnapshotReader::open(&mut from as &mut dyn Read)?;
    let (_, mut rows) = snapshot::open(&mut reader)?;
    let wanted = (&mut rows).filter(|row| match row {
        Ok(Row::Indexes(_)) | Err(_) => true,
        Ok(row) => is_wanted(row),
    });
    let catalog = Catalog::from_rows(wanted).map_err(ArchiveError::from)?;
    rows.end()?;
    drop(rows);
    let bytes = reader.bytes_read;
    reader.end()?;
    from.end()?;
    Ok((catalog, bytes))
}

/// Returns the rows of an archive one by one. Damage appears only when it is reached, so verify the archive first.
///
/// # Errors
/// If the start of the archive is invalid.
pub fn archive_rows(
    from: &mut dyn Read,
) -> Result<Box<dyn Iterator<Item = Result<Row, ArchiveError>> + '_>, ArchiveError> {
    let (_, rows) = snapshot::open(SnapshotReader::open(LimitedReader::new(from, u64::MAX))?)?;
    Ok(Box::new(rows.map(|row| row.map_err(ArchiveError::from))))
}

/// Reads and validates a whole archive, and returns a summary of its contents.
///
/// # Errors
/// Returns the first error found.
pub fn inspect_archive(mut from: impl Read) -> Result<ArchiveSummary, ArchiveError> {
    inspect(&mut from)
}

fn inspect(from: &mut dyn Read) -> Result<ArchiveSummary, ArchiveError> {
    let mut from = LimitedReader::new(from, u64::MAX);
    let mut reader = SnapshotReader::open(&mut from as &mut dyn Read)?;
    let (head, mut rows) = snapshot::open(&mut reader)?;
    let mut tables = empty_tables(head.version);
    let (mut catalog_index, mut keys) = (0, Vec::new());
    // Build a catalog as well, because only this checks that the rows are consistent.
    let counted = (&mut rows).inspect(|row| {
        let Ok(row) = row else { return };
        if let Row::Indexes(indexes) = row {
            catalog_index = indexes.index;
        }
        if let Row::Entry(entry) = row {
            keys.push((entry.key.clone(), bytes_of(row) as u64));
        }
        for (name, rows, bytes) in table_sizes(row) {
            if let Some(table) = tables.iter_mut().find(|table| table.name == name) {
                (table.rows, table.bytes) = (table.rows + rows as u64, table.bytes + bytes as u64);
            }
        }
    });
    let datacenter = datacenter_of(&Catalog::from_rows(counted).map_err(ArchiveError::from)?);
    rows.end().map_err(ArchiveError::from)?;
    drop(rows);
    let bytes = reader.bytes_read;
    reader.end()?;
    from.end()?;
    Ok(ArchiveSummary {
        head: ArchiveHead::from_meta(&head.meta),
        version: head.version,
        catalog_index,
        tables,
        keys,
        bytes,
        datacenter,
    })
}

fn datacenter_of(catalog: &Catalog) -> Option<String> {
    let servers = catalog.service("consul").into_iter().flat_map(|service| service.instances());
    let of_consul = catalog.consul_origin().map(|origin| &origin.datacenter);
    let mut names = servers.map(|server| &server.node.datacenter).chain(of_consul);
    names.find(|name| !name.is_empty()).map(|name| name.to_string())
}

/// Returns the tables in the summary of an archive with this version.
fn empty_tables(version: u32) -> Vec<ArchiveTable> {
    let mut names = vec!["Nodes", "Services", "Checks", "KVS", "Tombstones", "Sessions", "LockDelays"];
    names.extend(
        TABLES.iter().filter(|it| it.version <= version.max(OWN_ENCODINGS_VERSION)).map(|it| it.name),
    );
    names.dedup();
    names.into_iter().chain(["Indexes"]).map(|name| ArchiveTable { name, rows: 0, bytes: 0 }).collect()
}

/// Returns to which tables a row belongs, each with its number of records and their size in bytes.
fn table_sizes(row: &Row) -> Vec<(&'static str, usize, usize)> {
    fn size<T: Serialize>(rows: &[T]) -> usize {
        rows.iter().map(bytes_of).sum()
    }
    match row {
        Row::Node(NodeRow { node, checks, services, .. }) => {
            let mut all = service_table_sizes(services);
            all.push(("Nodes", 1, bytes_of(node)));
            all.push(("Checks", checks.len(), size(checks)));
            all
        }
        Row::MoreServices(services) => service_table_sizes(services),
        Row::Entry(_) => vec![("KVS", 1, bytes_of(row))],
        Row::Tombstone { .. } => vec![("Tombstones", 1, bytes_of(row))],
        Row::Session(_) => vec![("Sessions", 1, bytes_of(row))],
        Row::LockDelay { .. } => vec![("LockDelays", 1, bytes_of(row))],
        Row::Coordinate(_) | Row::Query(_) | Row::Autopilot(_) | Row::Record(_) => {
            Vec::from_iter(row.record().map(|record| (record.key().table().name, 1, bytes_of(row))))
        }
        Row::Acl(_) => vec![(ACLS, 1, bytes_of(row))],
        Row::Indexes(_) | Row::Group { .. } => vec![("Indexes", 1, bytes_of(row))],
        Row::DatacenterId(_) | Row::ZoneSerial(_) => vec![],
        // An archive never contains an unfinished restore.
        Row::Staged { .. } => vec![],
    }
}

fn service_table_sizes(services: &[ServiceRow]) -> Vec<(&'static str, usize, usize)> {
    let checks = services.iter().flat_map(|row| &row.checks);
    let bytes = checks.clone().map(bytes_of).sum();
    vec![
        ("Services", services.len(), services.iter().map(|row| bytes_of(&row.service)).sum()),
        ("Checks", checks.count(), bytes),
    ]
}

impl ArchiveHead {
    fn from_meta(meta: &SnapshotMeta<ServerId, VersionedPeer>) -> Self {
        let last = meta.last_log_id.unwrap_or_default();
        ArchiveHead { id: meta.snapshot_id.clone(), term: last.leader_id.term, index: last.index }
    }
}

impl From<Fault> for ArchiveError {
    fn from(fault: Fault) -> Self {
        match fault {
            Fault::Damaged(fault) => ArchiveError::Damaged(fault),
            Fault::Io(error) => ArchiveError::Compression(match error.kind() {
                io::ErrorKind::UnexpectedEof => "unexpected EOF".into(),
                io::ErrorKind::InvalidInput | io::ErrorKind::InvalidData => format!("gzip: {error}"),
                _ => error.to_string(),
            }),
        }
    }
}

/// Decompresses an archive, and fails beyond a maximum size.
pub(crate) struct LimitedReader<R> {
    from: GzDecoder<CountingReader<BufReader<R>>>,
    bytes_read: u64,
    bytes_max: u64,
}

impl<R: Read> LimitedReader<R> {
    pub fn new(from: R, bytes_max: u64) -> Self {
        let from = GzDecoder::new(CountingReader { from: BufReader::new(from), bytes_read: 0 });
        LimitedReader { from, bytes_read: 0, bytes_max }
    }

    /// Checks that nothing follows the compressed data.
    pub fn end(&mut self) -> Result<(), ArchiveError> {
        match self.from.get_mut().from.fill_buf() {
            Ok([]) => Ok(()),
            Ok(_) => Err(ArchiveError::Damaged("it has extra data at the end".into())),
            Err(error) => Err(Fault::Io(error).into()),
        }
    }
}

impl<R: Read> Read for LimitedReader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let read = self.from.read(buffer).map_err(|error| match self.from.get_ref().bytes_read {
            0 => io::Error::other("EOF"),
            _ => error,
        })?;
        self.bytes_read += read as u64;
        if self.bytes_read > self.bytes_max {
            return Err(io::Error::other(format!("it contains more than {} bytes", self.bytes_max)));
        }
        Ok(read)
    }
}

/// Counts the bytes read, to tell an empty file from an incomplete one.
struct CountingReader<R> {
    from: R,
    bytes_read: u64,
}

impl<R: BufRead> Read for CountingReader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let read = self.from.read(buffer)?;
        self.bytes_read += read as u64;
        Ok(read)
    }
}

impl<R: BufRead> BufRead for CountingReader<R> {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        self.from.fill_buf()
    }

    fn consume(&mut self, bytes: usize) {
        self.bytes_read += bytes as u64;
        self.from.consume(bytes);
    }
}
