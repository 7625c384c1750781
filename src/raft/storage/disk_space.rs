//! Measures the free disk space, so that writes are rejected before the disk is full. A log that cannot be
//! written to its end would stop the server. The space below the required minimum is a reserve, see `reserve`.

use std::{fmt, path::PathBuf, sync::Arc};

use lictor_io::disk::free_bytes;

/// What a disk has space for, from the least to the most.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Space {
    /// No command can be written.
    Exhausted,
    /// Less than the required minimum is free. Changes of health and removals can be written.
    Reserve,
    Enough,
}

/// The last part of the reserve is never used for commands, so that votes can be saved. This is its maximum size.
const FLOOR_BYTES_MAX: u64 = 4 << 20;

/// Free space on the disk that contains a folder, and the required minimum.
#[derive(Clone)]
pub struct FreeSpace {
    folder: PathBuf,
    free_bytes_min: u64,
    free: Arc<dyn Fn() -> Option<u64> + Send + Sync>,
}

impl FreeSpace {
    pub fn new(folder: PathBuf, free_bytes_min: u64) -> Self {
        let path = folder.clone();
        // If the free space is unknown, it counts as sufficient.
        let free = move || free_bytes(&path);
        FreeSpace { folder, free_bytes_min, free: Arc::new(free) }
    }

    /// Returns the space of a server that stores nothing on disk. It is always sufficient.
    pub fn unlimited() -> Self {
        FreeSpace { folder: PathBuf::new(), free_bytes_min: 0, free: Arc::new(|| None) }
    }

    #[cfg(test)]
    pub fn simulated(free_bytes_min: u64, free: impl Fn() -> u64 + Send + Sync + 'static) -> Self {
        FreeSpace { folder: PathBuf::from("simulated"), free_bytes_min, free: Arc::new(move || Some(free())) }
    }

    pub(crate) fn level(&self) -> Space {
        match (self.free)() {
            Some(free) if free < self.floor_bytes() => Space::Exhausted,
            Some(free) if free < self.free_bytes_min => Space::Reserve,
            _ => Space::Enough,
        }
    }

    /// Returns whether this many bytes can be written if the reserve is used. The limit is below that of
    /// [`Space::Exhausted`], so that the entry fits that a leader sends before it hears of that level.
    pub(crate) fn reserve_suffices_for(&self, bytes: u64) -> bool {
        (self.free)().is_none_or(|free| free >= (self.floor_bytes() / 2).saturating_add(bytes))
    }

    fn floor_bytes(&self) -> u64 {
        (self.free_bytes_min / 16).min(FLOOR_BYTES_MAX)
    }

    /// Returns whether writing this many bytes would leave less than the required space.
    pub fn is_insufficient_for(&self, bytes: u64) -> bool {
        (self.free)().is_some_and(|free| free < self.free_bytes_min.saturating_add(bytes))
    }
}

impl fmt::Display for FreeSpace {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let free = (self.free)().unwrap_or(0);
        write!(
            f,
            "{}: only {free} bytes are free, but {} are required",
            self.folder.display(),
            self.free_bytes_min
        )
    }
}
