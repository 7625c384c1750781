//! Turns files and flags into one tree of keys, and reads typed values from it.

pub(crate) mod expand;
pub(crate) mod flags;
pub(crate) mod go_flags;
pub(crate) mod hcl_text;
pub(crate) mod reader;
pub(crate) mod sources;
