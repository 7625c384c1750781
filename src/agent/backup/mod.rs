//! Scheduled backups. Each server saves its own catalog, so no election or lost server interrupts those of the others.
//!
//! ```text
//! schedule ─writes, verifies and deletes─> folder
//!     ├─next number─> number <─gossip─> the other servers
//!     └─newest backup─> upload ─runs─> the operator's command
//! undo ─saves the catalog from before a restore or a large deletion─> undo_folder
//! ```

mod folder;
mod inventory;
mod memory;
mod name;
mod number;
mod oldest;
mod schedule;
mod state;
mod undo;
mod undo_folder;
mod undo_queue;
mod upload;

pub use inventory::SavedFile;
pub use name::Series;
pub use number::Numbers;
pub use oldest::{OLDEST_TAG, announce as announce_oldest};
pub use schedule::Schedule;
pub use state::Backups;
pub use undo::Undo;
pub use upload::run as run_uploads;
