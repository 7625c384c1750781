//! The sender of a request, with its addresses and its token.

use std::net::IpAddr;

use crate::{Secret, Text};

/// The sender of a request.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Caller {
    /// Node whose agent received the request from the client. That agent may have forwarded it to this one.
    pub node: Text,
    /// Address of the client. `None` for a client on a Unix socket.
    pub address: Option<IpAddr>,
    /// Address of the connection, which no header of the request can change. `None` for a client on a Unix socket.
    pub connection: Option<IpAddr>,
    /// Secret of the token in the request. Empty if there is none, or if access control is disabled.
    pub token: Secret,
    /// Whether the request had no token, so that `token` is the default token of the agent.
    pub has_default_token: bool,
}
