//! Tells the agent of this host from another process at its port. Any local user can listen there while the agent is down.

use std::{fs, net::SocketAddr, os::unix::fs::MetadataExt, time::Duration};

use tokio::time::sleep;

use crate::init::layout::{Layout, SECRETS};
use lictor_agent::sockets::port_conflict::user_name;
use lictor_io::net::{Stream, reason, socket_table::Peer};

pub struct OwnAgent {
    port: u16,
    /// The users that can read the secrets of this host anyway.
    users: Vec<u32>,
}

/// Longest time between two readings of the table of sockets.
const PAUSE_MAX: Duration = Duration::from_millis(500);
const ROOT: u32 = 0;
/// The user `nobody`. The kernel also shows it for each user that it cannot map into this namespace.
const UNMAPPED: u32 = 65534;

impl OwnAgent {
    /// Returns `None` if `address` is no IP address with a port.
    pub fn new(layout: &Layout, address: &str) -> Option<OwnAgent> {
        let files = [layout.file(SECRETS), layout.data.clone()];
        let owners = files.iter().filter_map(|path| Some(fs::metadata(path).ok()?.uid()));
        let users =
            owners.filter(|owner| *owner != UNMAPPED).chain([ROOT, rustix::process::geteuid().as_raw()]);
        Some(OwnAgent { port: address.parse::<SocketAddr>().ok()?.port(), users: users.collect() })
    }

    /// Waits until a process has accepted a new connection. The caller sets the deadline. Other hosts and other ports are
    /// the user's choice, and pass.
    ///
    /// # Errors
    /// Returns why the connection must not get a token.
    pub async fn verify(&self, stream: &Stream) -> Result<(), String> {
        if stream.peer_addr().map_err(|error| reason(&error))?.port() != self.port {
            return Ok(());
        }
        let mut pause = Duration::from_millis(1);
        loop {
            match stream.peer().map_err(|error| reason(&error))? {
                Peer::OtherHost => return Ok(()),
                Peer::User(user) if self.users.contains(&user) => return Ok(()),
                Peer::User(user) => {
                    let name = user_name(&fs::read_to_string("/etc/passwd").unwrap_or_default(), user);
                    return Err(format!(
                        "a process of the user {name} has this port, so it gets no token; stop that process"
                    ));
                }
                Peer::Unknown if !stream.is_silent() => {
                    return Err("the connection was closed at once".into());
                }
                Peer::Unknown => sleep(pause).await,
            }
            pause = PAUSE_MAX.min(2 * pause);
        }
    }
}
