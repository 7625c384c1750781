//! Parsers for HCL 1 and JSON, the two languages of configuration files and of access rules. Both return the same tree.

mod flag;
pub mod hcl;
pub mod json;
mod tree;

pub(crate) use flag::parse_flag;
pub use tree::{Diagnostic, Kind, Member, SourceLocation, Value};
