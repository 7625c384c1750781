//! Restores a snapshot. The rows are written to the Raft log in several commands, so that
//! every server applies them; the last command changes the catalog.

use uuid::Uuid;

use super::term::Term;
use crate::time::clock::unix_nanos;
use lictor_catalog::{Catalog, Command, Restore, RestoreRule, Row, Subscribe, is_newer_serial};
use lictor_io::random;
use lictor_raft::encoded::row_bytes;

/// Size in bytes of encoded rows at which a command is complete.
const ROWS_BYTES_MAX: usize = 256 << 10;

/// Restores a snapshot, and returns once the result is committed. If this leadership ends first, the restore fails,
/// and the next leader cancels it.
///
/// # Errors
/// Returns the reason why it failed. The previous catalog stays then. Only if the last response was lost, the
/// new one may be in use.
pub async fn restore(term: &Term, catalog: &Catalog, rule: Option<RestoreRule>) -> Result<(), String> {
    let id = random::id();
    let restored = send(term, id, &catalog.with_copied_hosts(&term.catalog()), rule).await;
    // If another restore has started in the meantime, it continues.
    if restored.is_err() && term.catalog().restoring() == Some(id) {
        give_up(term).await;
    }
    if restored.is_ok() {
        restart_zone(term, catalog).await;
    }
    restored
}

/// Raises the serial of the DNS zone above that of the snapshot, unless it is there already.
async fn restart_zone(term: &Term, snapshot: &Catalog) {
    let serials = term.catalog().zone_serial().zip(snapshot.zone_serial());
    if serials.is_some_and(|(own, saved)| !is_newer_serial(saved, own)) {
        return;
    }
    for write in snapshot.zone_restart(unix_nanos().unwrap_or(0) / 1_000_000_000) {
        if let Err(error) = term.propose(Command::Zone(write)).await {
            tracing::warn!(%error, "failed to raise the serial of the DNS zone after a restore");
        }
    }
}

/// Cancels an incomplete restore, and frees its memory.
pub async fn give_up(term: &Term) {
    if term.catalog().restoring().is_some()
        && let Err(error) = propose(term, Restore::GiveUp).await
    {
        tracing::warn!(
            error,
            "failed to cancel an incomplete restore: its rows stay in memory until the next restore, or until another server leads"
        );
    }
}

async fn send(term: &Term, id: Uuid, catalog: &Catalog, rule: Option<RestoreRule>) -> Result<(), String> {
    propose(term, Restore::Begin { id }).await?;
    let (mut rows, mut bytes, mut sent): (Vec<Row>, usize, u64) = (Vec::new(), 0, 0);
    for row in catalog.rows() {
        bytes += row_bytes(&row);
        rows.push(row);
        sent += 1;
        if bytes >= ROWS_BYTES_MAX {
            propose(term, Restore::Rows { id, rows: std::mem::take(&mut rows).into() }).await?;
            bytes = 0;
        }
    }
    if !rows.is_empty() {
        propose(term, Restore::Rows { id, rows: rows.into() }).await?;
    }
    let end = match rule {
        Some(rule) => Restore::EndWith { id, rows: sent, rule },
        None => Restore::End { id, rows: sent },
    };
    propose(term, end).await
}

async fn propose(term: &Term, step: Restore) -> Result<(), String> {
    match term.propose(Command::Restore(step)).await {
        Ok(Ok(_)) => Ok(()),
        Ok(Err(rejection)) => Err(rejection.to_string()),
        Err(error) => Err(error.to_string()),
    }
}
