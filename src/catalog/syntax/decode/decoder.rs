//! The options with which a tree is decoded, and the error for an invalid body.

use std::cell::RefCell;

use crate::syntax::Diagnostic;

/// The options with which a tree is decoded.
#[derive(Clone, Copy)]
pub struct Decoder<'a> {
    pub source: Source<'a>,
    /// Whether keys may be in Pascal case or in snake case, and numbers and booleans may be texts and the reverse. In a
    /// file, all lists and maps may then be repeated.
    pub is_weak: bool,
}

/// The origin of a tree.
#[derive(Clone, Copy)]
pub enum Source<'a> {
    Body,
    /// A configuration file, and the list to which errors are added. A wrong value is replaced by the default one, so
    /// the caller must look at this list even if decoding succeeds.
    File(&'a RefCell<Vec<Diagnostic>>),
}

/// Error for an invalid body. The texts that clients compare are the same as in Consul.
#[derive(Debug, PartialEq, thiserror::Error)]
pub enum Malformed {
    /// The body has a field with this name, which its type does not have.
    #[error("json: unknown field {0:?}")]
    UnknownField(String),
    #[error("{0}")]
    Other(String),
}

impl Decoder<'_> {
    pub(super) fn is_file(&self) -> bool {
        matches!(self.source, Source::File(_))
    }
}

impl Malformed {
    /// Returns the error for a number that does not fit into its type, such as `uint16`.
    pub fn out_of_range(number: i64, field: &str, type_name: &str) -> Malformed {
        Malformed::Other(format!(
            "json: cannot unmarshal number {number} into field {field} of type {type_name}"
        ))
    }
}
