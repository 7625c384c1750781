//! Scheduled backups. Each server saves its own catalog, so no election or lost server interrupts those of the others.
//!
//! ```text
//! schedule ─writes, verifies and deletes─> folder
//!     ├─next number─> number <─gossip─> the other servers
//!     └─newest backup─> upload ─runs─> the operator's command
//! ```

mod folder;
mod name;
mod number;
mod schedule;
mod state;
mod upload;

pub use number::Numbers;
pub use schedule::Schedule;
pub use state::Backups;
pub use upload::run as run_uploads;
