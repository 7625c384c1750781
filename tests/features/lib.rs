//! An empty crate that gives the tests of all crates the same dependencies. Its `Cargo.toml` says why.
