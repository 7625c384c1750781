//! Static zones: answers queries from zone files.
//!
//! ```text
//! file ─lex─> tokens ─master, rdata─> records ─zone─> Zone ─answer─> response
//! ```

mod ancestors;
mod answer;
mod builtin;
mod display;
mod files;
#[cfg(any(test, debug_assertions))]
pub mod fuzz;
mod generate;
mod lex;
mod loc;
mod master;
mod open;
mod origin;
mod rdata;
mod static_zones;
mod svcb;
mod text;
mod zone;

pub use answer::{End, WriteOptions, ZoneAnswer, write_answer};
pub use display::data_text;
pub use files::{LoadEvent, ZoneFiles};
pub use origin::parse as parse_origin;
pub use rdata::{type_name, type_number};
pub use static_zones::{Place, Served, StaticZoneStatus, StaticZones};
pub use zone::{Found, RecordSet, Zone, display_name};
