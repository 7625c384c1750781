//! Checks that the process at the port of the local agent belongs to a trusted user. Any local user can listen on that
//! port while the agent is down.

use std::{fs, net::SocketAddr, os::unix::fs::MetadataExt, time::Duration};

use futures_util::future::LocalBoxFuture;
use tokio::time::{sleep, timeout};

use crate::host_setup::init::{
    layout::{Layout, SECRETS},
    unit,
};
use lictor_agent::sockets::port_conflict::user_name;
use lictor_client::ListenerCheck;
use lictor_io::net::{Stream, reason, socket_table::Peer};

pub struct OwnAgent {
    port: u16,
    /// The users that can read the secrets of this host anyway.
    users: Vec<u32>,
}

/// Time in which a process must accept the connection. It is below the connect timeout, so that the user gets this error.
const ACCEPT_WAIT: Duration = Duration::from_secs(9);
/// Longest time between two readings of the table of sockets.
const PAUSE_MAX: Duration = Duration::from_millis(500);
const NOT_ACCEPTED: &str = "no process of this host has accepted the connection; if a firewall rule forwards the port, pass its target with -http-addr";
const DEFAULT_PORT: u16 = 8500;
const ROOT: u32 = 0;
/// The overflow user ID. The kernel shows it as the owner of files whose real owner it cannot map, so it proves nothing.
const UNMAPPED: u32 = 65534;

impl OwnAgent {
    /// `address` is the address of the agent's HTTP API. If it is empty, the default port is checked.
    pub fn new(layout: &Layout, address: &str) -> OwnAgent {
        let files = [layout.file(SECRETS), layout.data.clone()];
        let owners = files.iter().filter_map(|path| Some(fs::metadata(path).ok()?.uid()));
        let own = rustix::process::geteuid().as_raw();
        OwnAgent {
            port: address.parse::<SocketAddr>().map_or(DEFAULT_PORT, |address| address.port()),
            users: owners.filter(|owner| *owner != UNMAPPED).chain([ROOT, own]).collect(),
        }
    }

    /// Checks which user has accepted a new connection. Connections to other hosts or other ports are not checked.
    ///
    /// # Errors
    /// Returns why the connection must not get a token.
    async fn check(&self, stream: &Stream) -> Result<(), String> {
        if stream.peer_addr().map_err(|error| reason(&error))?.port() != self.port {
            return Ok(());
        }
        let accepted = timeout(ACCEPT_WAIT, accepting_user(stream)).await.map_err(|_| NOT_ACCEPTED)?;
        let Some(user) = accepted? else { return Ok(()) };
        if self.users.contains(&user) || unit::running_user().await == Some(user) {
            return Ok(());
        }
        let name = user_name(&fs::read_to_string("/etc/passwd").unwrap_or_default(), user);
        Err(format!(
            "a process of the user {name} has this port, and gets no token; expected root, the user of lictor.service or the owner of {SECRETS}. Stop that process first"
        ))
    }
}

impl ListenerCheck for OwnAgent {
    fn verify<'a>(&'a self, stream: &'a Stream) -> LocalBoxFuture<'a, Result<(), String>> {
        Box::pin(self.check(stream))
    }
}

/// Waits until a process has accepted a connection, and returns its user. `None` if the connection leads to another host.
async fn accepting_user(stream: &Stream) -> Result<Option<u32>, String> {
    let mut pause = Duration::from_millis(1);
    loop {
        match stream.peer().map_err(|error| reason(&error))? {
            Peer::OtherHost => return Ok(None),
            Peer::User(user) => return Ok(Some(user)),
            Peer::Unknown if !stream.is_silent() => return Err("the connection was closed at once".into()),
            Peer::Unknown => sleep(pause).await,
        }
        pause = PAUSE_MAX.min(2 * pause);
    }
}
