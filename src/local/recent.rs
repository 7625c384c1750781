//! Saves the status of the checks on a permanent host, so that a restart of its agent takes no instance out of DNS.
//!
//! The file is only valid within one boot, so it is never synced.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use serde::{Deserialize, Serialize};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::{
    registry::recent::{Past, Remembered},
    state::LocalState,
};
use lictor_catalog::Key;
use lictor_io::{atomic_file, clock, host, task::spawn_blocking};

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct Saved {
    /// The kernel's ID of the boot. Empty once the host has begun to shut down.
    boot: String,
    /// Time of the write, in milliseconds since 1970.
    time: u64,
    checks: BTreeMap<Key, Remembered>,
}

const FILE: &str = "recent-checks.json";
/// Interval at which the file is written even without a change. Its age then shows when the agent has crashed.
const REFRESH_INTERVAL: Duration = Duration::from_secs(30);
/// Pause after a write, for each check. It keeps the written bytes per second the same for any number of checks.
const PAUSE_PER_CHECK: Duration = Duration::from_millis(2);

/// Reads what the last agent of this host has saved.
pub fn read(data_dir: &Path) -> Past {
    let Ok(Some(bytes)) = atomic_file::read(&data_dir.join(FILE)) else { return Past::Unknown };
    // Only a power failure leaves a damaged file.
    let saved: Saved = serde_json::from_slice(&bytes).unwrap_or_default();
    if saved.boot.is_empty() || saved.boot != host::boot_id() {
        return Past::OtherBoot;
    }
    let age = clock::since_1970().abs_diff(Duration::from_millis(saved.time));
    Past::SameBoot { checks: saved.checks, age }
}

/// Writes the file after each change, and a last time after `stop`.
pub async fn save(state: Arc<LocalState>, data_dir: PathBuf, stop: CancellationToken) {
    let boot = host::boot_id();
    let mut changes = state.changes.subscribe();
    loop {
        let is_last = stop.is_cancelled();
        changes.mark_unchanged();
        let saved = {
            let state = state.lock();
            Saved {
                boot: if state.local.is_shutting_down() { String::new() } else { boot.clone() },
                time: clock::since_1970().as_millis() as u64,
                checks: state.local.remember(|id| state.runner.ttl_left(id)),
            }
        };
        let count = saved.checks.len() as u32;
        let path = data_dir.join(FILE);
        let _is_stopping = spawn_blocking(move || write(&path, &saved)).await;
        if is_last {
            return;
        }
        let next_change = async {
            sleep(PAUSE_PER_CHECK * count).await;
            let limit = if count == 0 { Duration::MAX } else { REFRESH_INTERVAL };
            let _is_unchanged = timeout(limit, changes.changed()).await;
        };
        stop.run_until_cancelled(next_change).await;
    }
}

/// Removes the file if it cannot be written. The next start then takes the status of the checks from the catalog.
fn write(path: &Path, saved: &Saved) {
    let bytes = serde_json::to_vec(saved).expect("all keys are texts");
    if let Err(error) = atomic_file::write_without_sync(path, &bytes).or_else(|_| atomic_file::remove(path)) {
        tracing::debug!(error, "cannot save the status of the checks");
    }
}
