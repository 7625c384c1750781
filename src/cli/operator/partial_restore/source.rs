//! Reads a snapshot. lictor's own format is verified first and then streamed, so that its keys take no memory.

use std::{
    error::Error,
    fs::File,
    io::{Cursor, Read, Seek},
    path::Path,
    sync::Arc,
};

use crate::{
    failure::{Failure, ResultExt},
    operator::{consul_folder, snapshot::CONSUL_BYTES_MAX},
};
use lictor_api::http::DECODERS;
use lictor_catalog::{Catalog, Entry, Row};
use lictor_consul::snapshot::Snapshot;
use lictor_io::{net::reason, plain_text::read_data};
use lictor_raft::{archive_rows, detect_consul_archive, read_archive_part};

/// A verified snapshot.
pub struct Source {
    /// The catalog. It has no keys if there is an `archive`.
    pub catalog: Catalog,
    /// Number of keys with the prefix.
    pub key_count: usize,
    /// `None` for a snapshot of Consul.
    archive: Option<Box<dyn Input>>,
}

pub type Entries<'a> = Box<dyn Iterator<Item = Result<Arc<Entry>, Failure>> + 'a>;

trait Input: Read + Seek {}

impl<T: Read + Seek> Input for T {}

const READ_ERROR: &str = "Error reading snapshot";

impl Source {
    pub fn open(path: &Path, prefix: &str) -> Result<Source, Failure> {
        let input = open_input(path).context("Error opening snapshot file")?;
        Source::verify(input, prefix.as_bytes()).context(READ_ERROR)
    }

    fn verify(mut input: Box<dyn Input>, prefix: &[u8]) -> Result<Source, Box<dyn Error>> {
        let is_consul = detect_consul_archive(&mut input).0;
        input.rewind()?;
        if is_consul {
            let (catalog, _) = Snapshot::read(&mut input, CONSUL_BYTES_MAX, &DECODERS)?.convert(None)?;
            let key_count = catalog.entries_under(prefix).count();
            return Ok(Source { catalog, key_count, archive: None });
        }
        let mut key_count = 0;
        let (catalog, _) = read_archive_part(&mut input, &mut |row| {
            key_count += usize::from(matches!(row, Row::Entry(entry) if entry.key.starts_with(prefix)));
            !matches!(row, Row::Entry(_) | Row::Tombstone { .. })
        })?;
        Ok(Source { catalog, key_count, archive: Some(input) })
    }

    /// Returns the keys with a prefix, in their order.
    pub fn entries<'a>(&'a mut self, prefix: &'a [u8]) -> Result<Entries<'a>, Failure> {
        let Some(archive) = &mut self.archive else {
            return Ok(Box::new(self.catalog.entries_under(prefix).cloned().map(Ok)));
        };
        archive.rewind().context(READ_ERROR)?;
        let rows = archive_rows(archive).context(READ_ERROR)?;
        Ok(Box::new(rows.filter_map(move |row| match row.context(READ_ERROR) {
            Ok(Row::Entry(entry)) if entry.key.starts_with(prefix) => Some(Ok(entry)),
            Ok(_) => None,
            Err(failure) => Some(Err(failure)),
        })))
    }

    /// Returns the error for something that the snapshot lacks.
    pub fn lacks(&self, what: &str) -> Failure {
        let advice = match self.archive {
            Some(_) => "",
            None => "; `lictor snapshot inspect` lists what is left out of a snapshot of Consul",
        };
        Failure::new(format!("The snapshot has no {what}{advice}"))
    }
}

fn open_input(path: &Path) -> Result<Box<dyn Input>, String> {
    if let Some(archive) = consul_folder::read(path)? {
        return Ok(Box::new(Cursor::new(archive)));
    }
    let failed = |error| format!("open {}: {}", path.display(), reason(&error));
    let mut file = File::open(path).map_err(failed)?;
    if file.metadata().map_err(failed)?.is_file() {
        return Ok(Box::new(file));
    }
    // A pipe can be read only once.
    Ok(Box::new(Cursor::new(read_data(&mut file).map_err(failed)?)))
}
