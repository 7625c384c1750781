//! Settings for the containers of an agent.

use std::{fmt, path::PathBuf, str::FromStr};

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Settings {
    /// `None` selects the usual one.
    pub socket: Option<Socket>,
    /// Whether services of Compose need no label.
    pub compose: bool,
    /// The network whose containers are registered with their own addresses.
    pub network: Option<String>,
}

/// Where an engine listens.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Socket {
    Unix(PathBuf),
    Tcp { host: String, port: u16 },
}

impl FromStr for Socket {
    type Err = String;

    fn from_str(text: &str) -> Result<Socket, String> {
        let path = text.strip_prefix("unix://").unwrap_or(text);
        if path.starts_with('/') {
            return Ok(Socket::Unix(path.into()));
        }
        let tcp = || {
            let (host, port) = text.strip_prefix("tcp://")?.trim_end_matches('/').rsplit_once(':')?;
            let host = Some(host.trim_matches(['[', ']'])).filter(|host| !host.is_empty())?;
            Some(Socket::Tcp { host: host.into(), port: port.parse().ok()? })
        };
        tcp().ok_or_else(|| {
            format!("found {text:?}; expected a path such as /var/run/docker.sock, or tcp://HOST:PORT")
        })
    }
}

impl fmt::Display for Socket {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        match self {
            Socket::Unix(path) => path.display().fmt(f),
            Socket::Tcp { host, port } => write!(f, "port {port} of {host}"),
        }
    }
}
