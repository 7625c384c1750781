//! Saves registrations that come from another program, before the agent reads its files.

use std::path::Path;

use super::{
    file_format::path_of,
    registrations::RegistrationFiles,
    ttl_journal::{TtlJournal, TtlState},
};
use crate::registry::persisted::PersistedEntry;

/// Adds entries and the results of their TTL checks to a data directory, and returns once they are durable.
///
/// # Errors
/// If a file cannot be written. Some files may exist then, and a further call replaces them.
pub fn import(data_dir: &Path, entries: Vec<PersistedEntry>, states: Vec<TtlState>) -> Result<(), String> {
    let (mut files, _) = RegistrationFiles::open(data_dir)?;
    files.write(entries.into_iter().map(|entry| (path_of(&entry), Some(entry))).collect())?;
    let mut journal = TtlJournal::open(data_dir);
    journal.append(states)?;
    journal.sync()
}
