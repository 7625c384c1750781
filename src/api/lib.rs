//! X

pub mod http;
