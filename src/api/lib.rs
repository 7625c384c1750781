//! The two interfaces that an agent has for programs, apart from DNS: [`http`] with the web page, and [`grpc`].

pub mod grpc;
pub mod http;
