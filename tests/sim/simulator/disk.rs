//! The disk of a host. Its files are real, but it can be full or slow, and its syncs can fail or hang. A power failure
//! undoes or tears the writes that are not synced.
//!
//! Creating, renaming and removing a file is durable at once.

use std::{
    fs::File,
    io,
    ops::Range,
    os::unix::fs::{FileExt, MetadataExt},
    sync::{Mutex, atomic::Ordering::Relaxed},
    task::Waker,
    time::Duration,
};

use super::{now, program::Program, threads};

#[derive(Default)]
pub struct Disk(Mutex<State>);

/// What happens when a program syncs a file.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub enum Syncs {
    #[default]
    Work,
    /// Each one takes this many milliseconds.
    Take(u64),
    /// Each one takes this many milliseconds for a megabyte.
    TakePerMegabyte(u64),
    /// They return once the disk has another state.
    Hang,
    Fail,
    /// This many syncs succeed. Before the next one, the power fails once.
    LosePowerAfter(u32),
}

#[derive(Default)]
struct State {
    syncs: Syncs,
    /// The threads that wait in a sync.
    waiting: Vec<Waker>,
    /// `None` if there is much space.
    free_bytes: Option<u64>,
    /// Blocking work takes up to this many milliseconds longer than usual.
    slowness: u64,
    unsynced: Vec<Unsynced>,
    /// How often the host has booted from this disk since its first start.
    boots: u32,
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
    range: Range<u64>,
    bytes: Vec<u8>,
}

/// A disk overwrites this many bytes at once.
const SECTOR_BYTES: u64 = 512;

impl Disk {
    pub fn free_bytes(&self) -> u64 {
        self.0.lock().unwrap().free_bytes.unwrap_or(1 << 40)
    }

    /// Sets the free space. Writes do not change it. Without any, no file can grow.
    pub fn set_free_bytes(&self, bytes: Option<u64>) {
        self.0.lock().unwrap().free_bytes = bytes;
    }

    pub fn slowness(&self) -> u64 {
        self.0.lock().unwrap().slowness
    }

    pub fn set_slowness(&self, millis: u64) {
        self.0.lock().unwrap().slowness = millis;
    }

    pub fn syncs(&self) -> Syncs {
        self.0.lock().unwrap().syncs
    }

    pub fn set_syncs(&self, syncs: Syncs) {
        self.0.lock().unwrap().syncs = syncs;
        self.wake_syncs();
    }

    pub(super) fn has_slow_syncs(&self) -> bool {
        matches!(self.syncs(), Syncs::Take(_) | Syncs::TakePerMegabyte(_) | Syncs::Hang)
    }

    pub(super) fn wake_syncs(&self) {
        self.0.lock().unwrap().waiting.drain(..).for_each(Waker::wake);
    }

    /// Waits for a short time, or until the syncs end.
    pub(super) fn wait_for_other_work(&self) {
        self.0.lock().unwrap().waiting.push(threads::waker());
        threads::block_until(now() + 100);
    }

    /// Gives the host a new boot ID.
    pub fn boot(&self) {
        self.0.lock().unwrap().boots += 1;
    }

    pub fn boots(&self) -> u32 {
        self.0.lock().unwrap().boots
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
        let write = Write { length: metadata.len(), range, bytes };
        match state.unsynced.iter_mut().find(|unsynced| unsynced.inode == metadata.ino()) {
            Some(unsynced) => unsynced.writes.push(write),
            None => {
                // Some files are replaced again and again without a sync.
                state
                    .unsynced
                    .retain(|unsynced| unsynced.file.metadata().is_ok_and(|found| found.nlink() > 0));
                // A duplicate of the file would keep its locks.
                let path = format!("/proc/self/fd/{}", std::os::fd::AsRawFd::as_raw_fd(file));
                let file = File::options().write(true).open(path)?;
                state.unsynced.push(Unsynced { file, inode: metadata.ino(), writes: vec![write] });
            }
        }
        Ok(())
    }

    pub(super) fn sync(&self, file: &File, program: &Program) -> io::Result<()> {
        let inode = file.metadata()?.ino();
        self.wait_for_sync(self.unsynced_bytes(inode), program)?;
        let mut state = self.0.lock().unwrap();
        match &mut state.syncs {
            Syncs::Fail => return Err(io::Error::from_raw_os_error(nix::libc::EIO)),
            Syncs::LosePowerAfter(0) => {
                program.has_lost_power.store(true, Relaxed);
                program.exit_code.get_or_init(|| None);
                state.syncs = Syncs::Work;
                drop(state);
                self.lose_power();
                return Err(io::Error::other("the power has failed"));
            }
            Syncs::LosePowerAfter(count) => *count -= 1,
            Syncs::Work | Syncs::Take(_) | Syncs::TakePerMegabyte(_) | Syncs::Hang => {}
        }
        state.unsynced.retain(|unsynced| unsynced.inode != inode);
        Ok(())
    }

    fn unsynced_bytes(&self, inode: u64) -> u64 {
        let state = self.0.lock().unwrap();
        let files = state.unsynced.iter().filter(|unsynced| unsynced.inode == inode);
        files.flat_map(|unsynced| &unsynced.writes).map(|write| write.range.end - write.range.start).sum()
    }

    /// Waits while a sync takes its time. A sync in an async task cannot wait, because that would stop all agents.
    fn wait_for_sync(&self, bytes: u64, program: &Program) -> io::Result<()> {
        let start = now();
        loop {
            program.living_disk()?;
            let end = match self.syncs() {
                Syncs::Take(millis) => start + millis,
                Syncs::TakePerMegabyte(millis) => start + millis * bytes / 1_000_000,
                Syncs::Hang => u64::MAX,
                _ => start,
            };
            if end <= now() || threads::is_first() {
                return Ok(());
            }
            self.0.lock().unwrap().waiting.push(threads::waker());
            threads::block_until(end);
        }
    }

    /// Undoes the last writes of each file that are not synced: all of them, or a random number. Then a part of the
    /// first undone write may stay.
    pub fn lose_power(&self) {
        self.boot();
        for Unsynced { file, writes, .. } in self.0.lock().unwrap().unsynced.drain(..) {
            let kept = if fastrand::u8(..3) == 0 { 0 } else { fastrand::usize(..=writes.len()) };
            for (at, write) in writes.iter().enumerate().skip(kept).rev() {
                let is_torn = at == kept && fastrand::bool();
                if is_torn { write.tear(&file) } else { write.undo(&file) }.unwrap();
            }
        }
    }
}

impl Write {
    fn undo(&self, file: &File) -> io::Result<()> {
        file.write_all_at(&self.bytes, self.range.start)?;
        file.set_len(self.length)
    }

    /// Keeps the start of this write. A file that has grown ends there, or continues with zeros.
    fn tear(&self, file: &File) -> io::Result<()> {
        let written_length = file.metadata()?.len();
        if written_length < self.length {
            return self.undo(file);
        }
        let mut end = fastrand::u64(self.range.start..=self.range.end).min(written_length);
        if end < self.length {
            end = (end - end % SECTOR_BYTES).max(self.range.start);
        }
        let replaced = self.bytes.get(end.saturating_sub(self.range.start) as usize..).unwrap_or_default();
        file.write_all_at(replaced, end)?;
        file.set_len(self.length.max(end))?;
        if fastrand::bool() { file.set_len(written_length) } else { Ok(()) }
    }
}
