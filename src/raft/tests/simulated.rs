//! A simulated disk in memory. Tests can cut its power, make syncs fail or wait, and limit its size. A seed
//! decides which unsynced data survives a power cut.

use std::{
    io,
    sync::{Arc, Condvar, Mutex, MutexGuard},
};

use redb::{BackendError, StorageBackend};

/// A simulated disk with two files: the database and the write-ahead file. Clones share the same state.
#[derive(Clone, Debug, Default)]
pub struct Simulated(Arc<(Mutex<State>, Condvar)>);

/// The contents of both files.
pub type Image = [Vec<u8>; 2];

/// Access to the file with this number.
#[derive(Debug)]
pub struct OpenFile(Simulated, usize);

#[derive(Debug, Default)]
struct File {
    /// Contents as programs read them.
    current: Vec<u8>,
    /// Contents that survive a power cut.
    durable: Vec<u8>,
    /// Offsets and contents of writes since the last sync.
    unsynced: Vec<(usize, Vec<u8>)>,
    bytes_max: Option<usize>,
}

#[derive(Debug, Default)]
struct State {
    files: [File; 2],
    syncs: u64,
    /// Number of syncs that will succeed before all others fail.
    syncs_left: Option<u64>,
    /// Whether syncs wait until this is `false` again.
    syncs_wait: bool,
    /// Whether the power is off. Then all writes fail.
    is_power_off: bool,
}

/// Size of the blocks that a disk writes completely or not at all.
const SECTOR_BYTES: usize = 512;

impl Simulated {
    pub fn from_image(image: Image) -> Self {
        let disk = Simulated::default();
        disk.state().files =
            image.map(|bytes| File { current: bytes.clone(), durable: bytes, ..File::default() });
        disk
    }

    pub fn open_files(&self) -> [OpenFile; 2] {
        [0, 1].map(|number| OpenFile(self.clone(), number))
    }

    /// Returns the contents as programs read them.
    pub fn image(&self) -> Image {
        self.state().files.each_ref().map(|file| file.current.clone())
    }

    pub fn syncs(&self) -> u64 {
        self.state().syncs
    }

    pub fn refuse_syncs_after(&self, more: u64) {
        self.change(|state| state.syncs_left = Some(more));
    }

    /// Lets each file grow by at most this many bytes.
    pub fn leave_free(&self, bytes: usize) {
        self.change(|state| {
            state.files.iter_mut().for_each(|file| file.bytes_max = Some(file.current.len() + bytes))
        });
    }

    pub fn hold_syncs(&self, syncs_wait: bool) {
        self.change(|state| state.syncs_wait = syncs_wait);
        self.0.1.notify_all();
    }

    /// Cuts the power. Returns the contents that are left: everything that was synced, and a random part of
    /// the rest.
    pub fn cut_power(&self, random: &mut fastrand::Rng) -> Image {
        let mut state = self.state();
        state.is_power_off = true;
        let left = state.files.each_ref().map(|file| file.after_power_cut(random));
        drop(state);
        self.0.1.notify_all();
        left
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.0.lock().unwrap()
    }

    fn change(&self, change: impl FnOnce(&mut State)) {
        change(&mut self.state());
    }
}

impl State {
    fn check_power(&self) -> io::Result<()> {
        if self.is_power_off { Err(io::Error::other("the power is off")) } else { Ok(()) }
    }
}

impl File {
    fn after_power_cut(&self, random: &mut fastrand::Rng) -> Vec<u8> {
        let mut left = self.durable.clone();
        for (at, bytes) in &self.unsynced {
            for (number, sector) in bytes.chunks(SECTOR_BYTES).enumerate() {
                let at = at + number * SECTOR_BYTES;
                if random.bool() && at + sector.len() <= left.len() {
                    left[at..at + sector.len()].copy_from_slice(sector);
                }
            }
        }
        left
    }

    fn check_space(&self, bytes: usize) -> io::Result<()> {
        let is_full = self.bytes_max.is_some_and(|bytes_max| bytes > bytes_max);
        if is_full { Err(io::ErrorKind::StorageFull.into()) } else { Ok(()) }
    }
}

impl StorageBackend for OpenFile {
    fn len(&self) -> Result<u64, BackendError> {
        Ok(self.0.state().files[self.1].current.len() as u64)
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        let state = self.0.state();
        let at = offset as usize;
        let found = state.files[self.1]
            .current
            .get(at..at + out.len())
            .ok_or(io::Error::from(io::ErrorKind::UnexpectedEof))?;
        out.copy_from_slice(found);
        Ok(())
    }

    fn set_len(&self, length: u64) -> Result<(), BackendError> {
        let mut state = self.0.state();
        state.check_power()?;
        state.files[self.1].check_space(length as usize)?;
        state.files[self.1].current.resize(length as usize, 0);
        // File systems store the length of a file in their own journal, so it may survive without a sync.
        state.files[self.1].durable.resize(length as usize, 0);
        Ok(())
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        let mut state = self.0.state();
        while state.syncs_wait && !state.is_power_off {
            state = self.0.0.1.wait(state).unwrap();
        }
        state.check_power()?;
        if let Some(left) = &mut state.syncs_left {
            *left = left.checked_sub(1).ok_or_else(|| io::Error::other("the disk refuses to sync"))?;
        }
        state.syncs += 1;
        let unsynced = std::mem::take(&mut state.files[self.1].unsynced);
        for (at, bytes) in unsynced {
            if let Some(target) = state.files[self.1].durable.get_mut(at..at + bytes.len()) {
                target.copy_from_slice(&bytes);
            }
        }
        Ok(())
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        let mut state = self.0.state();
        state.check_power()?;
        let at = offset as usize;
        state.files[self.1].check_space(at + data.len())?;
        let target = state.files[self.1]
            .current
            .get_mut(at..at + data.len())
            .ok_or(io::Error::from(io::ErrorKind::UnexpectedEof))?;
        target.copy_from_slice(data);
        state.files[self.1].unsynced.push((at, data.to_vec()));
        Ok(())
    }
}
