//! Opens what a server stores for Raft: the log and the snapshots.

use std::{
    fs::{self, Permissions},
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
    sync::Arc,
};

use super::{damage::Damage, disk::Disk, disk_space::FreeSpace, log::Log};
use crate::{
    publish::{Published, Waiters},
    snapshots::snapshot_store::Snapshots,
    state_machine::StateMachine,
};
use lictor_io::{atomic_file, clock, disk::sync_all};

/// The log and the snapshots of this server.
pub struct Storage {
    pub log: Log,
    pub snapshots: Snapshots,
    pub space: FreeSpace,
    /// The folder that contains both, for error messages.
    pub folder: PathBuf,
}

/// An empty file in the folder of a server that has moved a diverged log aside.
const REJOIN_FILE: &str = "rejoin";

impl Storage {
    /// Creates a storage for a server that stores nothing on disk.
    pub fn in_memory() -> Storage {
        Storage {
            log: Log::in_memory(),
            snapshots: Snapshots::in_memory(),
            space: FreeSpace::unlimited(),
            folder: PathBuf::from("memory"),
        }
    }

    /// Opens or creates all files. This blocks on disk access.
    ///
    /// # Errors
    /// If the files cannot be read or are damaged.
    pub fn open(folder: PathBuf, free_bytes_min: u64) -> Result<Storage, String> {
        fs::create_dir_all(&folder).map_err(|error| format!("{}: {error}", folder.display()))?;
        // The values of keys may be secret. Some network file systems do not support permissions.
        if let Err(error) = fs::set_permissions(&folder, Permissions::from_mode(0o700)) {
            let folder = folder.display();
            tracing::warn!(%folder, %error, "other users of this host may be able to read the stored catalog");
        }
        let (disk, found) = Disk::open(&folder).map_err(|error| error.to_string())?;
        let space = FreeSpace::new(folder.clone(), free_bytes_min);
        let snapshots = Snapshots::open(&folder.join("snapshots"), space.clone());
        let snapshots = snapshots.map_err(|error| error.to_string())?;
        // Sync the parent folders too, because otherwise new files may disappear in a power failure.
        for parent in [Some(&*folder), folder.parent()].into_iter().flatten() {
            let synced = fs::File::open(parent).and_then(|folder| sync_all(&folder));
            synced.map_err(|error| format!("{}: {error}", parent.display()))?;
        }
        Ok(Storage { log: Log::on_disk(disk, found), snapshots, space, folder })
    }

    /// Moves the folder aside, because its log lacks entries that this server has confirmed. The next start creates a
    /// new log with another Raft ID.
    pub fn move_aside(folder: &Path) {
        let aside = path_aside(folder);
        match fs::rename(folder, &aside) {
            Ok(()) => tracing::warn!(
                folder = %aside.display(),
                "moved the incomplete log aside: start this server again, and it receives all data from the others"
            ),
            Err(error) => tracing::error!(
                %error,
                folder = %folder.display(),
                "could not move the incomplete log aside: move it away before you start this server again"
            ),
        }
    }

    /// Moves the folder of a diverged log aside, and creates one for which [`Storage::must_rejoin`] is true.
    pub fn prepare_rejoin(folder: &Path) {
        let aside = path_aside(folder);
        let moved = fs::rename(folder, &aside).and_then(|()| fs::create_dir(folder));
        let moved = moved.map_err(|error| format!("{}: {error}", folder.display()));
        match moved.and_then(|()| atomic_file::write(&folder.join(REJOIN_FILE), b"")) {
            Ok(()) => tracing::warn!(
                folder = %aside.display(),
                "moved the diverged log aside: this server receives all data from the leader"
            ),
            Err(error) => tracing::error!(
                error,
                "could not move the diverged log aside: stop this server, and move it away"
            ),
        }
    }

    /// Returns whether the folder has replaced that of a diverged log.
    pub fn must_rejoin(&self) -> bool {
        self.folder.join(REJOIN_FILE).exists()
    }

    /// Creates the state machine, continues it from the newest snapshot, and publishes its catalog.
    ///
    /// # Errors
    /// If the snapshot is damaged, or the log does not belong to it.
    pub async fn state_machine(
        &self,
        published: Published,
        waiters: Arc<Waiters>,
    ) -> Result<StateMachine, String> {
        let (log, snapshots) = (self.log.clone(), self.snapshots.clone());
        let state_machine = StateMachine::open(log, snapshots, published, waiters).await;
        let state_machine = state_machine.map_err(|error| error.to_string())?;
        let is_received = self.snapshots.is_newest_received().await.map_err(|error| error.to_string())?;
        let connected = self.log.connect_snapshot(state_machine.applied(), is_received).await;
        connected.map_err(|fault| Damage { path: self.folder.clone(), fault }.to_string())?;
        Ok(state_machine)
    }
}

/// Returns a new name for the folder of a log that this server gives up.
fn path_aside(folder: &Path) -> PathBuf {
    let time = clock::utc().format("%Y%m%d-%H%M%S");
    folder.with_extension(format!("incomplete-{time}"))
}
