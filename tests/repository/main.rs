//! Checks the source code and the documentation.

#[path = "../support/mod.rs"]
mod support;

mod documents;
mod released;
mod tidy;
