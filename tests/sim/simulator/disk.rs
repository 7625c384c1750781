//! The disk of a host. Its files are real, but it can be full or slow, and a power failure undoes writes that are not synced.
//!
//! Creating, renaming and removing a file is durable at once.

use std::{
    fs::File,
    io,
    ops::Range,
    os::unix::fs::{FileExt, MetadataExt},
    sync::Mutex,
    time::Duration,
};

#[derive(Default)]
pub struct Disk(Mutex<State>);

#[derive(Default)]
struct State {
    /// `None` if there is much space.
    free_bytes: Option<u64>,
    /// Blocking work takes up to this many milliseconds longer than usual.
    slowness: u64,
    unsynced: Vec<Unsynced>,
}

/// The writes to a file since its last sync.
struct Unsynced {
    file: File,
    inode: u64,
    writes: Vec<Write>,
}

/// What a write has replaced.
struct Write {
    length: u64,
    offset: u64,
    bytes: Vec<u8>,
}

impl Disk {
    pub fn free_bytes(&self) -> u64 {
        self.0.lock().unwrap().free_bytes.unwrap_or(1 << 40)
    }

    /// Sets the free space. Writes do not change it. Without any, no file can grow.
    pub fn set_free_bytes(&self, bytes: Option<u64>) {
        self.0.lock().unwrap().free_bytes = bytes;
    }

    pub fn set_slowness(&self, millis: u64) {
        self.0.lock().unwrap().slowness = millis;
    }

    /// Returns how long the next piece of blocking work takes. Some of it lasts until the next step.
    pub(super) fn delay(&self) -> Duration {
        let usual = if fastrand::u8(..8) == 0 { fastrand::u64(..=super::STEP) } else { 0 };
        Duration::from_millis(usual + fastrand::u64(..=self.0.lock().unwrap().slowness))
    }

    pub(super) fn before_write(&self, file: &File, range: Range<u64>) -> io::Result<()> {
        let (mut state, metadata) = (self.0.lock().unwrap(), file.metadata()?);
        if state.free_bytes == Some(0) && range.end > metadata.len() {
            return Err(io::Error::from_raw_os_error(nix::libc::ENOSPC));
        }
        let mut bytes = vec![0; range.end.min(metadata.len()).saturating_sub(range.start) as usize];
        file.read_exact_at(&mut bytes, range.start)?;
        let write = Write { length: metadata.len(), offset: range.start, bytes };
        match state.unsynced.iter_mut().find(|unsynced| unsynced.inode == metadata.ino()) {
            Some(unsynced) => unsynced.writes.push(write),
            None => {
                // A duplicate of the file would keep its locks.
                let path = format!("/proc/self/fd/{}", std::os::fd::AsRawFd::as_raw_fd(file));
                let file = File::options().write(true).open(path)?;
                state.unsynced.push(Unsynced { file, inode: metadata.ino(), writes: vec![write] });
            }
        }
        Ok(())
    }

    pub(super) fn sync(&self, file: &File) -> io::Result<()> {
        let inode = file.metadata()?.ino();
        self.0.lock().unwrap().unsynced.retain(|unsynced| unsynced.inode != inode);
        Ok(())
    }

    /// Undoes the last writes of each file that are not synced: all of them, or a random number.
    pub fn lose_power(&self) {
        for Unsynced { file, writes, .. } in self.0.lock().unwrap().unsynced.drain(..) {
            let kept = if fastrand::bool() { 0 } else { fastrand::usize(..=writes.len()) };
            for Write { length, offset, bytes } in writes[kept..].iter().rev() {
                file.write_all_at(bytes, *offset).and_then(|()| file.set_len(*length)).unwrap();
            }
        }
    }
}
