//! Turns one query into one response, without I/O.

pub(crate) mod address;
pub(crate) mod answer;
pub(crate) mod apex;
pub(crate) mod chase;
pub(crate) mod context;
pub(crate) mod from_zone;
pub(crate) mod name;
pub(crate) mod prepared;
pub(crate) mod request;
pub(crate) mod responder;
pub(crate) mod reverse;
pub(crate) mod service_query;
pub(crate) mod signed;
