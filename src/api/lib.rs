//! The two interfaces that an agent has for programs, apart from DNS: [`http`] with the web page, and [`grpc`].
//! [`audit`] records the writes and the denied requests of both.

#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "unit tests use the system"))]

pub mod audit;
pub mod grpc;
pub mod http;
