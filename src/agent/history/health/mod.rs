//! The history of health that a server keeps in files of its own. `docs/reference/formats.md` describes them.
//!
//! ```text
//! Raft ─ changes ─> task ─> recorder (gaps) ─> checks (flapping) ─ lines ─> files ─> index
//!                                                 │                                    │
//!                                                 └───> current      events, instances <┘
//! ```

mod checks;
mod current;
mod entry;
mod events;
mod files;
mod index;
mod instances;
mod kept;
mod line;
mod presence;
mod recorder;
mod selection;
mod spill;
mod task;
#[cfg(test)]
mod tests;
mod writer;

pub use task::ServerHistory;
