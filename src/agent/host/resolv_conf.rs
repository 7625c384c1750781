//! Follows `/etc/resolv.conf` on a host that `lictor dns install` has connected to this agent. Its other name servers
//! become the recursors, unless the configuration has some. It is a problem if the file no longer leads to the agent.

use std::{
    io,
    net::{Ipv4Addr, SocketAddr},
    path::Path,
    sync::{Arc, Mutex},
    time::Duration,
};

use arc_swap::ArcSwap;

use lictor_cluster::problems::Code;
use lictor_config::is_this_agent;
use lictor_dns::{LINK_ADDRESS, Recursion, Recursor, RecursorProtocol, Settings};
use lictor_io::{
    clock::next_round,
    host,
    mutex::lock,
    net::{name_servers, own_addresses},
    supervisor::Supervisor,
    task::spawn_blocking,
};

/// Publishes the DNS settings, with the recursors of the file if they have none.
pub(crate) struct HostRecursors {
    listeners: Vec<SocketAddr>,
    settings: Arc<ArcSwap<Settings>>,
    /// Whether a resolver on this host is asked for the host names of instances, even if lictor has not configured it.
    uses_local_resolver: bool,
    state: Mutex<State>,
}

struct State {
    has_configured: bool,
    of_file: Found,
}

/// What the files of the host say.
#[derive(Default, PartialEq)]
struct Found {
    recursors: Vec<Recursor>,
    /// The port of this agent to which the queries of programs go.
    asked_port: Option<u16>,
    /// Whether `lictor dns install` has arranged that.
    is_connected: bool,
}

/// How `lictor dns install` has connected the programs of this host to an agent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Connection {
    /// The DNS listener of the agent.
    pub agent: SocketAddr,
    /// The name server that must come first: the agent, or a resolver that forwards to it.
    pub first: SocketAddr,
}

/// Text in each file that `lictor dns install` has written.
pub const MARKER: &str = "Written by `lictor dns install`";
pub const PATH: &str = "/etc/resolv.conf";
/// The file with the [`Connection`] of this host.
pub const CONNECTION_PATH: &str = "/etc/resolv.conf.lictor";
/// The original of a file that `lictor dns install` has replaced. It is all that 0.1.0 leaves of a connection.
pub const BACKUP_PATH: &str = "/etc/resolv.conf.before-lictor";
/// Maximum size of the file. A larger one is not read.
const FILE_BYTES_MAX: u64 = 1 << 20;
/// Maximum number of name servers of `/etc/resolv.conf` that become recursors. Further ones are ignored.
const RECURSORS_MAX: usize = 8;
const READ_INTERVAL: Duration = Duration::from_secs(1);
/// The interval for an agent that has no port for the resolver of its host.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);

impl Connection {
    pub fn parse(text: &str) -> Option<Connection> {
        let agent = text.lines().find_map(|line| line.strip_prefix("agent ")?.trim().parse().ok())?;
        Some(Connection { agent, first: *name_servers(text).first()? })
    }

    /// Returns the lines of its file.
    pub fn text(&self) -> String {
        let Connection { agent, first } = self;
        format!(
            "# The agent reports a problem unless this name server comes first in {PATH}.\nagent {agent}\nnameserver {}\n",
            first.ip()
        )
    }

    /// Checks that the queries of programs arrive at the agent if `resolv.conf` has this text.
    ///
    /// # Errors
    /// Returns what was found instead.
    pub fn check(&self, resolv_conf: &str) -> Result<(), String> {
        let servers = name_servers(resolv_conf);
        let rotates = has_option(resolv_conf, "rotate");
        let expected = self.first.ip();
        match servers.first() {
            None => Err(format!("{PATH} has no name server; expected {expected}")),
            Some(first) if first.ip() != expected => {
                Err(format!("the first name server in {PATH} is {}; expected {expected}", first.ip()))
            }
            Some(_) if rotates && servers.iter().any(|server| !server.ip().is_loopback()) => Err(format!(
                "{PATH} has the option rotate, so programs also ask servers that do not know the catalog"
            )),
            Some(_) => Ok(()),
        }
    }
}

impl HostRecursors {
    /// Reads the file, and adds its recursors to the published settings.
    pub fn new(
        listeners: Vec<SocketAddr>,
        settings: Arc<ArcSwap<Settings>>,
        uses_local_resolver: bool,
    ) -> HostRecursors {
        let has_configured = !settings.load().recursion.recursors.is_empty();
        let state = Mutex::new(State { has_configured, of_file: Found::default() });
        let recursors = HostRecursors { listeners, settings, uses_local_resolver, state };
        let _reported_by_watch = recursors.read();
        recursors
    }

    /// Publishes the settings of a reload.
    pub fn publish(&self, mut settings: Settings) {
        let mut state = lock(&self.state);
        state.has_configured = !settings.recursion.recursors.is_empty();
        state.add_to(&mut settings);
        self.settings.store(Arc::new(settings));
    }

    /// Returns whether the file leads to this agent, as `lictor dns install` has arranged.
    pub fn is_connected(&self) -> bool {
        lock(&self.state).of_file.is_connected
    }

    /// Follows the changes of the file, and never returns.
    pub async fn watch(self: Arc<Self>, supervisor: Supervisor) {
        let reads = supervisor.job(Code::ResolvConfUnreadable);
        let connected = supervisor.job(Code::ResolverDisconnected);
        let start = tokio::time::Instant::now();
        loop {
            let has_port = self.port_53().is_some() || self.settings.load().host.port.is_some();
            // `lictor init` connects the host right after the start.
            next_round(if has_port || start.elapsed() < 2 * CHECK_INTERVAL {
                READ_INTERVAL
            } else {
                CHECK_INTERVAL
            })
            .await;
            let recursors = self.clone();
            // The task fails only if the agent stops.
            let fault = spawn_blocking(move || recursors.read()).await.unwrap_or(Ok(None));
            reads.report(&fault);
            if let Ok(fault) = fault {
                connected.report(&fault.map_or(Ok(()), Err));
            }
        }
    }

    /// Returns a listener that the file can name. It has no ports.
    fn port_53(&self) -> Option<SocketAddr> {
        self.listeners.iter().copied().find(|listener| listener.port() == 53)
    }

    /// Reads the files, and updates the recursors. Returns why the programs of a connected host do not reach this agent.
    fn read(&self) -> io::Result<Option<String>> {
        // The recursors stay after an error, for example while this process has too many open files.
        let (text, connection) = match self.read_files() {
            Err(_) if lock(&self.state).has_configured || self.port_53().is_none() => return Ok(None),
            files => files?,
        };
        let fault = connection.and_then(|connection| connection.check(&text).err());
        let is_own = |addr: &SocketAddr| self.listeners.iter().any(|listener| is_this_agent(listener, addr));
        let recursors = match connection {
            // Containers cannot reach the stub, so the agent passes their queries on.
            Some(Connection { first, .. }) if !is_own(&first) => {
                match self.listeners.contains(&(LINK_ADDRESS, 53).into()) {
                    true => vec![Recursor {
                        addr: first,
                        protocol: RecursorProtocol::Inherited { needs_tcp: false },
                    }],
                    false => vec![Recursor { addr: first, protocol: RecursorProtocol::HostStub }],
                }
            }
            None if !text.contains(MARKER) => Vec::from_iter(self.local_resolver(&text)),
            _ => recursors(&text, &self.listeners),
        };
        let connection = connection.filter(|_| fault.is_none());
        let asked = connection
            .map(|connection| connection.agent)
            .or(name_servers(&text).first().copied().filter(is_own));
        self.follow(Found {
            recursors,
            asked_port: asked.map(|addr| addr.port()),
            is_connected: connection.is_some(),
        });
        Ok(fault)
    }

    /// Returns the first name server if it is another program of this host, which an operator's rule may connect to
    /// the agent. That cannot loop, because the agent keeps refusing queries for outside names.
    fn local_resolver(&self, text: &str) -> Option<Recursor> {
        let addr = *name_servers(text).first().filter(|_| self.uses_local_resolver)?;
        let is_local = addr.ip().is_loopback() || own_addresses().iter().any(|own| own.ip == addr.ip());
        let is_agent = self.listeners.iter().any(|listener| is_this_agent(listener, &addr));
        (is_local && !is_agent).then_some(Recursor { addr, protocol: RecursorProtocol::HostStub })
    }

    /// Returns the text of the file, and the connection of the host if it is one to this agent.
    fn read_files(&self) -> io::Result<(String, Option<Connection>)> {
        let is_own = |addr: &SocketAddr| self.listeners.iter().any(|listener| is_this_agent(listener, addr));
        let former = SocketAddr::from((Ipv4Addr::LOCALHOST, 53));
        let connection = match Connection::parse(&read_text(CONNECTION_PATH)?) {
            None if is_own(&former) && Path::new(BACKUP_PATH).symlink_metadata().is_ok() => {
                Some(Connection { agent: former, first: former })
            }
            connection => connection.filter(|connection| is_own(&connection.agent)),
        };
        let is_needed = connection.is_some() || self.port_53().is_some() || self.uses_local_resolver;
        Ok((if is_needed { read_text(PATH)? } else { String::new() }, connection))
    }

    fn follow(&self, found: Found) {
        let mut state = lock(&self.state);
        if state.of_file == found {
            return;
        }
        if state.of_file.recursors != found.recursors && !state.has_configured {
            tracing::info!(recursors = ?found.recursors, "the recursors follow {PATH}");
        }
        state.of_file = found;
        self.settings.rcu(|settings| {
            let mut settings = Settings::clone(settings);
            state.add_to(&mut settings);
            settings
        });
    }
}

impl State {
    fn add_to(&self, settings: &mut Settings) {
        settings.host.asked_port = self.of_file.asked_port;
        if self.has_configured {
            return;
        }
        let recursion = &mut settings.recursion;
        recursion.recursors.clone_from(&self.of_file.recursors);
        let is_inherited =
            |recursor: &Recursor| matches!(recursor.protocol, RecursorProtocol::Inherited { .. });
        settings.host.has_inherited_recursors = recursion.recursors.iter().any(is_inherited);
        // An operator who has chosen how recursors are asked gets that for these, too.
        let usual = Recursion::default();
        if settings.host.has_inherited_recursors
            && (recursion.strategy, recursion.timeout) != (usual.strategy, usual.timeout)
        {
            for recursor in &mut recursion.recursors {
                recursor.protocol = match recursor.protocol {
                    RecursorProtocol::Inherited { needs_tcp: true } => RecursorProtocol::Tcp,
                    _ => RecursorProtocol::Plain,
                };
            }
        }
    }
}

/// Returns whether the text of the file sets an option that has no value.
pub fn has_option(text: &str, name: &str) -> bool {
    let options = text.lines().filter_map(|line| line.strip_prefix("options"));
    options.flat_map(str::split_whitespace).any(|option| option == name)
}

fn read_text(path: &str) -> io::Result<String> {
    host::settings_file(path, FILE_BYTES_MAX)
}

/// Returns the recursors in the text of the file. The addresses of this agent are left out, because they would be a loop.
fn recursors(text: &str, listeners: &[SocketAddr]) -> Vec<Recursor> {
    let is_own = |addr: &SocketAddr| listeners.iter().any(|listener| is_this_agent(listener, addr));
    let servers = name_servers(text);
    let needs_tcp = has_option(text, "use-vc");
    let mut found = Vec::new();
    if servers.first().is_some_and(is_own) {
        for addr in servers.into_iter().filter(|addr| !is_own(addr) && !addr.ip().is_unspecified()) {
            let recursor = Recursor { addr, protocol: RecursorProtocol::Inherited { needs_tcp } };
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
    fn host_is_connected_only_while_every_query_starts_at_its_first_name_server() {
        let agent = "127.0.0.1:8600".parse().unwrap();
        let connection = Connection { agent, first: "127.0.0.53:53".parse().unwrap() };
        assert_eq!(Connection::parse(&connection.text()), Some(connection));
        for (text, fault) in [
            ("nameserver 127.0.0.53\nnameserver 10.0.0.1", ""),
            ("nameserver 127.0.0.53\noptions rotate", ""),
            ("nameserver 127.0.0.53\nnameserver 10.0.0.1\noptions ndots:2 rotate", "the option rotate"),
            ("nameserver 10.0.0.1\nnameserver 127.0.0.53", "is 10.0.0.1; expected 127.0.0.53"),
            ("", "has no name server"),
        ] {
            let found = connection.check(text).err().unwrap_or_default();
            assert!(found.contains(fault) && found.is_empty() == fault.is_empty(), "{text}: {found}");
        }
    }

    #[test]
    fn strategy_and_timeout_also_apply_to_the_name_servers_of_the_file() {
        let recursors =
            recursors("nameserver 127.0.0.1\nnameserver 10.0.0.2", &["127.0.0.1:53".parse().unwrap()]);
        let state = State { has_configured: false, of_file: Found { recursors, ..Found::default() } };
        for (recursion, expected) in [
            (Recursion::default(), RecursorProtocol::Inherited { needs_tcp: false }),
            (Recursion { timeout: Duration::from_secs(1), ..Recursion::default() }, RecursorProtocol::Plain),
            (
                Recursion { strategy: lictor_dns::Strategy::Random, ..Recursion::default() },
                RecursorProtocol::Plain,
            ),
        ] {
            let mut settings = Settings { recursion, ..Settings::default() };
            state.add_to(&mut settings);
            assert_eq!(settings.recursion.recursors[0].protocol, expected);
        }
    }

    #[test]
    fn name_servers_that_need_tcp_keep_it_with_another_timeout() {
        let text = "nameserver 127.0.0.1\nnameserver 10.0.0.2\noptions use-vc";
        let recursors = recursors(text, &["127.0.0.1:53".parse().unwrap()]);
        let state = State { has_configured: false, of_file: Found { recursors, ..Found::default() } };
        let recursion = Recursion { timeout: Duration::from_secs(1), ..Recursion::default() };
        let mut settings = Settings { recursion, ..Settings::default() };
        state.add_to(&mut settings);
        assert_eq!(settings.recursion.recursors[0].protocol, RecursorProtocol::Tcp);
    }

    #[test]
    fn other_name_servers_are_recursors_only_if_this_agent_comes_first() {
        for (servers, listener, expected) in [
            ("127.0.0.1 10.0.0.2 ::2 10.0.0.2 0.0.0.0 x", "127.0.0.1:53", "[10.0.0.2:53, [::2]:53]"),
            ("127.0.0.1 127.0.0.11", "127.0.0.1:53", "[127.0.0.11:53]"),
            ("127.0.0.1 127.0.0.11 10.255.0.2", "0.0.0.0:53", "[10.255.0.2:53]"),
            ("127.0.0.1 10.0.0.2", "127.0.0.2:53", "[]"),
            ("127.0.0.1 10.0.0.2", "127.0.0.1:8600", "[]"),
            ("10.0.0.2 127.0.0.1", "127.0.0.1:53", "[]"),
        ] {
            let text = format!("nameserver {}", servers.replace(' ', "\nnameserver "));
            let found = recursors(&text, &[listener.parse().unwrap()]);
            assert_eq!(format!("{:?}", Vec::from_iter(found.iter().map(|it| it.addr))), expected, "{text}");
        }
    }
}
