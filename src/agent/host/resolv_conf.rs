//! Uses the other name servers in `/etc/resolv.conf` as recursors, while `lictor dns install` points that file at this
//! agent and the configuration has no `recursors`.

use std::{
    io,
    net::SocketAddr,
    path::Path,
    sync::{Arc, Mutex},
    time::Duration,
};

use arc_swap::ArcSwap;

use lictor_config::is_this_agent;
use lictor_dns::{Recursor, RecursorProtocol, Settings};
use lictor_io::{
    mutex::lock,
    net::name_servers,
    plain_text,
    supervisor::{Kind, Supervisor, Work},
    task::spawn_blocking,
};

/// Publishes the DNS settings, with the recursors of the file if they have none.
pub(crate) struct HostRecursors {
    listeners: Vec<SocketAddr>,
    settings: Arc<ArcSwap<Settings>>,
    state: Mutex<State>,
}

struct State {
    has_configured: bool,
    of_file: Vec<Recursor>,
}

/// Text in each file that `lictor dns install` has written.
pub const MARKER: &str = "Written by `lictor dns install`";
pub const PATH: &str = "/etc/resolv.conf";
/// Maximum size of the file. A larger one is not read.
const FILE_BYTES_MAX: u64 = 1 << 20;
/// Maximum number of name servers of `/etc/resolv.conf` that become recursors. Further ones are ignored.
const RECURSORS_MAX: usize = 8;
const READ_INTERVAL: Duration = Duration::from_secs(1);
const READ: Work = Work {
    kind: Kind::Other,
    failure: "/etc/resolv.conf cannot be read, so the recursors of this agent may be outdated",
    advice: "let the agent read that file, or set `recursors`",
};

impl HostRecursors {
    /// Reads the file, and adds its recursors to the published settings.
    pub fn new(listeners: Vec<SocketAddr>, settings: Arc<ArcSwap<Settings>>) -> HostRecursors {
        let has_configured = !settings.load().recursion.recursors.is_empty();
        let state = Mutex::new(State { has_configured, of_file: Vec::new() });
        let recursors = HostRecursors { listeners, settings, state };
        if recursors.has_port_53() {
            let _reported_by_watch = recursors.read();
        }
        recursors
    }

    /// Publishes the settings of a reload.
    pub fn publish(&self, mut settings: Settings) {
        let mut state = lock(&self.state);
        state.has_configured = !settings.recursion.recursors.is_empty();
        if !state.has_configured {
            settings.recursion.recursors.clone_from(&state.of_file);
        }
        self.settings.store(Arc::new(settings));
    }

    /// Follows the changes of the file, and never returns.
    pub async fn watch(self: Arc<Self>, supervisor: Supervisor) {
        let job = supervisor.job(&READ);
        while self.has_port_53() {
            tokio::time::sleep(READ_INTERVAL).await;
            let recursors = self.clone();
            // The task fails only if the agent stops.
            job.report(&spawn_blocking(move || recursors.read()).await.unwrap_or(Ok(())));
        }
        std::future::pending().await
    }

    /// Returns whether the file can name this agent. It has no ports.
    fn has_port_53(&self) -> bool {
        self.listeners.iter().any(|listener| listener.port() == 53)
    }

    fn read(&self) -> io::Result<()> {
        let found = match plain_text::read(Path::new(PATH), FILE_BYTES_MAX) {
            Ok(bytes) => recursors(&String::from_utf8_lossy(&bytes), &self.listeners),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
            Err(_) if lock(&self.state).has_configured => return Ok(()),
            // The recursors stay, for example while this process has too many open files.
            Err(error) => return Err(error),
        };
        let mut state = lock(&self.state);
        if state.of_file != found && !state.has_configured {
            tracing::info!(recursors = ?Vec::from_iter(found.iter().map(|it| it.addr)), "the recursors follow {PATH}");
            self.settings.rcu(|settings| {
                let mut settings = Settings::clone(settings);
                settings.recursion.recursors.clone_from(&found);
                settings
            });
        }
        state.of_file = found;
        Ok(())
    }
}

/// Returns the recursors in the text of the file. The addresses of this agent are left out, because they would be a loop.
fn recursors(text: &str, listeners: &[SocketAddr]) -> Vec<Recursor> {
    let is_own = |addr: &SocketAddr| listeners.iter().any(|listener| is_this_agent(listener, addr));
    let servers = if text.contains(MARKER) { name_servers(text) } else { Vec::new() };
    let mut found = Vec::new();
    if servers.first().is_some_and(is_own) {
        for addr in servers.into_iter().filter(|addr| !is_own(addr) && !addr.ip().is_unspecified()) {
            let recursor = Recursor { addr, protocol: RecursorProtocol::Plain };
            if found.len() < RECURSORS_MAX && !found.contains(&recursor) {
                found.push(recursor);
            }
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn other_name_servers_are_recursors_only_if_the_file_was_pointed_at_this_agent() {
        for (mark, servers, listener, expected) in [
            (MARKER, "127.0.0.1 10.0.0.2 ::2 10.0.0.2 0.0.0.0 x", "127.0.0.1:53", "[10.0.0.2:53, [::2]:53]"),
            (MARKER, "127.0.0.1 127.0.0.11", "127.0.0.1:53", "[127.0.0.11:53]"),
            (MARKER, "127.0.0.1 127.0.0.11 10.255.0.2", "0.0.0.0:53", "[10.255.0.2:53]"),
            (MARKER, "127.0.0.1 10.0.0.2", "127.0.0.2:53", "[]"),
            (MARKER, "127.0.0.1 10.0.0.2", "127.0.0.1:8600", "[]"),
            ("Written by DHCP", "127.0.0.1 10.0.0.2", "127.0.0.1:53", "[]"),
        ] {
            let text = format!("# {mark}\nnameserver {}", servers.replace(' ', "\nnameserver "));
            let found = recursors(&text, &[listener.parse().unwrap()]);
            assert_eq!(format!("{:?}", Vec::from_iter(found.iter().map(|it| it.addr))), expected, "{text}");
        }
    }
}
