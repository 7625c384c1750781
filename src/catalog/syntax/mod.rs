//! Parsers for HCL 1 and JSON, the two languages of configuration files and of access rules. Both return the same tree,
//! which `decode` turns into typed values.

pub mod decode;
mod duration;
mod flag;
pub mod hcl;
pub mod json;
mod lists;
mod tree;

pub use duration::{DurationText, format_duration, parse_duration};
pub use flag::parse_flag;
pub use lists::{error_list, first_names};
pub use tree::{Diagnostic, Kind, Member, SourceLocation, Value};
