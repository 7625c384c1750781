//! The HTTP client for the API of an agent. It prints nothing, and its caller chooses the token.

pub(crate) mod endpoint;
pub(crate) mod request;
pub(crate) mod response;
pub(crate) mod tls;
pub(crate) mod transport;
