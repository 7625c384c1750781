//! What commands and the HTTP API share: the HTTP client, and the types of the routes that only lictor has.
//!
//! [`status`] and [`removal`] consist of several requests. An agent usually sends those to its own routes, and a command can
//! send them itself.

#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "unit tests use the system"))]

mod http;
pub mod removal;
pub mod routes;
pub mod status;

pub use http::{
    request::Request,
    response::{ClientError, Response, Stream, if_found, next_index},
    tls::TlsClient,
    transport::{HttpClient, ListenerCheck, header_value},
};
