//! Writes and syncs the files of a data directory. The simulator needs to see both, to fill a disk and to drop what a
//! power failure would lose.

#![expect(clippy::disallowed_methods, reason = "only this file syncs files")]
#![cfg_attr(not(feature = "sim"), expect(unused_variables, reason = "only a simulation needs all arguments"))]

use std::{
    fs::File,
    io::{self, Write},
    ops::Range,
    path::Path,
};

use nix::sys::statvfs::statvfs;

/// Writes bytes to a file whose position is at its end.
pub fn append(mut file: &File, bytes: &[u8]) -> io::Result<()> {
    #[cfg(feature = "sim")]
    if let Some(world) = crate::sim::world() {
        let end = file.metadata()?.len();
        world.before_write(file, end..end + bytes.len() as u64)?;
    }
    file.write_all(bytes)
}

/// Must be called before these bytes of a file are written or removed, except by [`append`].
///
/// # Errors
/// Only a simulated disk fails here.
#[inline]
pub fn before_write(file: &File, bytes: Range<u64>) -> io::Result<()> {
    if_simulated!(|world| world.before_write(file, bytes));
    Ok(())
}

/// Returns once the content of a file is durable.
pub fn sync_data(file: &File) -> io::Result<()> {
    if_simulated!(|world| world.sync(file));
    file.sync_data()
}

/// Returns once a file or a directory is durable, with its metadata.
pub fn sync_all(file: &File) -> io::Result<()> {
    if_simulated!(|world| world.sync(file));
    file.sync_all()
}

/// Returns the free space on the disk that contains a folder. `None` if it is unknown.
pub fn free_bytes(folder: &Path) -> Option<u64> {
    if_simulated!(|world| world.free_bytes(folder));
    statvfs(folder).ok().map(|disk| disk.blocks_available() * disk.fragment_size())
}
