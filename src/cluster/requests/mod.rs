//! Takes a request to the server that must handle it.

pub mod own_request;
pub(crate) mod router;
pub(crate) mod write_error;
