//! What a resolver must forward, and the lines of configuration that say so.

use std::net::SocketAddr;

/// The requested forwarding.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Forwarding {
    /// Domain without the final dot.
    pub domain: String,
    /// Address at which lictor answers DNS queries.
    pub server: SocketAddr,
    /// Reverse zones to forward, without the final dot.
    pub reverse: Vec<String>,
}

/// Lines of configuration, and where they belong.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Snippet {
    pub location: Location,
    pub text: String,
}

/// Where to write lines. The paths are Debian's and others; the first one that exists is used.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Location {
    /// A file that belongs to lictor: its path, and how a comment starts.
    Own(&'static str, &'static str),
    /// The end of an existing file.
    End(&'static [&'static str]),
    /// The `options { … }` block in an existing file.
    Options(&'static [&'static str]),
    /// A file that belongs to lictor, and that only root may read.
    Private(&'static str),
    /// Before the name servers in a file of another program.
    FirstServer(&'static str),
    /// Before the name servers in a copy of `/etc/resolv.conf`, which replaces that file.
    NameServers,
}

impl Forwarding {
    pub fn zones(&self) -> impl Iterator<Item = &str> {
        [self.domain.as_str()].into_iter().chain(self.reverse.iter().map(String::as_str))
    }

    /// Returns the address and port of lictor with `separator` between them.
    pub fn server_address(&self, separator: &str) -> String {
        format!("{}{separator}{}", self.server.ip(), self.server.port())
    }
}
