//! Explains to the operator why an address cannot be bound: which process uses it, and what to do. The
//! process is found in `/proc`, as far as this process may read it.

use std::{
    fmt, fs, io,
    net::{IpAddr, SocketAddr},
};

use lictor_io::net::socket_table;
use procfs::process::{FDTarget, all_processes};

/// Process that uses a socket.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Holder {
    /// Process ID and name. `None` if only root may see them.
    pub process: Option<(u32, String)>,
    pub user: String,
}

/// Returns text to append to the error of binding `addr`. It is empty if there is nothing to explain.
/// `protocol` is `TCP` or `UDP`.
pub fn explain(error: &io::Error, protocol: &str, addr: SocketAddr) -> String {
    match error.kind() {
        io::ErrorKind::AddrInUse => {
            let holders = holders(protocol, addr);
            let Some(first) = holders.first() else { return String::new() };
            let all: Vec<String> = holders.iter().map(Holder::to_string).collect();
            // Only root sees the processes of others, but most resolvers run as a user with their own name.
            let name = first.process.as_ref().map_or(&first.user, |(_, name)| name);
            format!(". It is used by {}; {}", all.join(", "), advice(name))
        }
        io::ErrorKind::PermissionDenied => format!(
            ". Binding port {} needs the capability CAP_NET_BIND_SERVICE: use examples/systemd/lictor.service, which has it, or run `setcap cap_net_bind_service=+ep` on the program; or let systemd bind the port with examples/systemd/lictor.socket; or keep port 8600 and run `lictor dns install`, so that the resolver of this host forwards queries to it",
            addr.port()
        ),
        io::ErrorKind::AddrNotAvailable => {
            format!(". No interface of this machine has the address {}", addr.ip())
        }
        _ => String::new(),
    }
}

/// Returns which other program would keep an agent from listening at `addr`, and what to do. A running agent and the
/// sockets that systemd holds for it do not count.
pub fn predict(addr: SocketAddr) -> Option<String> {
    let is_own_name = |name: &str| name.starts_with("lictor") || name == "systemd";
    // Usually the agent itself has the port. The open files of other programs are then not read, because they can be many.
    let is_held_by_agent = |inode| processes(inode, is_own_name).next().is_some();
    if socket_table::tcp()
        .filter(|entry| is_conflicting(entry, addr))
        .all(|entry| is_held_by_agent(entry.inode))
    {
        return None;
    }
    holders("TCP", addr).into_iter().find_map(|holder| {
        let name = match &holder.process {
            Some((_, name)) => name,
            None if holder.user == "systemd-resolve" => &holder.user,
            None => return None,
        };
        let is_own = holder.user == "lictor" || is_own_name(name);
        (!is_own).then(|| format!("{addr} conflicts with a socket of {holder}; {}", advice(name)))
    })
}

/// Returns the processes whose sockets conflict with one at `addr`.
pub fn holders(protocol: &str, addr: SocketAddr) -> Vec<Holder> {
    let sockets =
        if protocol == "TCP" { Vec::from_iter(socket_table::tcp()) } else { socket_table::udp().collect() };
    let conflicting = sockets.iter().filter(|entry| is_conflicting(entry, addr));
    let users = fs::read_to_string("/etc/passwd").unwrap_or_default();
    let mut found: Vec<Holder> = Vec::new();
    for entry in conflicting {
        let user = user_name(&users, entry.uid);
        let known = processes(entry.inode, |_| true)
            .map(|process| Holder { process: Some(process), user: user.clone() });
        let mut known: Vec<Holder> = known.collect();
        if known.is_empty() {
            known.push(Holder { process: None, user });
        }
        known.retain(|holder| !found.contains(holder));
        found.append(&mut known);
    }
    found.truncate(HOLDERS_MAX);
    found
}

/// Maximum number of processes in one error. Further ones are left out.
const HOLDERS_MAX: usize = 3;

impl fmt::Display for Holder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.process {
            Some((pid, name)) => write!(f, "{name} (pid {pid}, user {})", self.user),
            None => write!(f, "a process of user {} (`sudo ss -lntup` shows which)", self.user),
        }
    }
}

/// Returns what to do about a process, by the name that the kernel reports, which has at most 15 characters.
fn advice(name: &str) -> &'static str {
    match name {
        "systemd-resolve" => {
            "use another port for lictor and run `lictor dns install`, so that it forwards queries to lictor; or turn off its stub listener with DNSStubListener=no in /etc/systemd/resolved.conf"
        }
        "dnsmasq" | "unbound" | "named" => {
            "use another port for lictor and run `lictor dns install`, so that it forwards queries to lictor"
        }
        "systemd" => "a .socket unit uses it (see `systemctl list-sockets`): start the service of that unit",
        "lictor" => "another lictor agent is already running",
        _ => "stop it, or use another address or port",
    }
}

fn is_conflicting(socket: &socket_table::SocketEntry, addr: SocketAddr) -> bool {
    socket.listens && conflicts(socket.local, addr)
}

/// Returns whether two sockets with these addresses conflict.
fn conflicts(one: SocketAddr, other: SocketAddr) -> bool {
    let (a, b) = (one.ip().to_canonical(), other.ip().to_canonical());
    let covers =
        |wildcard: IpAddr, ip: IpAddr| wildcard.is_unspecified() && (wildcard.is_ipv6() || ip.is_ipv4());
    one.port() == other.port() && (a == b || covers(a, b) || covers(b, a))
}

/// Returns the name of a user in the text of `/etc/passwd`, or else the ID.
pub fn user_name(passwd: &str, uid: u32) -> String {
    let (uid, mut lines) = (uid.to_string(), passwd.lines());
    let name = lines.find_map(|line| {
        let mut fields = line.split(':');
        let name = fields.next()?;
        (fields.nth(1)? == uid).then_some(name)
    });
    name.map_or(uid.clone(), str::to_string)
}

/// Returns the ID and name of each process that has the socket open. It skips processes with an unwanted name, and
/// those that this process may not inspect.
fn processes(inode: u64, is_wanted: impl Fn(&str) -> bool) -> impl Iterator<Item = (u32, String)> {
    all_processes().into_iter().flatten().flatten().filter_map(move |process| {
        let name = process.stat().ok().map(|stat| stat.comm).filter(|name| is_wanted(name))?;
        let mut files = process.fd().ok()?.flatten();
        files.any(|file| file.target == FDTarget::Socket(inode)).then(|| (process.pid.cast_unsigned(), name))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wildcard_addresses_conflict() {
        let conflicts = |one: &str, other: &str| conflicts(one.parse().unwrap(), other.parse().unwrap());
        for (one, other, expected) in [
            ("127.0.0.1:53", "127.0.0.1:53", true),
            ("127.0.0.1:53", "127.0.0.1:54", false),
            ("127.0.0.1:53", "127.0.0.2:53", false),
            ("127.0.0.1:53", "0.0.0.0:53", true),
            ("[::]:53", "127.0.0.1:53", true),
            ("0.0.0.0:53", "[::1]:53", false),
            ("[::ffff:127.0.0.1]:53", "127.0.0.1:53", true),
        ] {
            assert_eq!(conflicts(one, other), expected, "{one} {other}");
            assert_eq!(conflicts(other, one), expected, "{other} {one}");
        }
    }

    #[test]
    fn user_ids_are_resolved_to_names() {
        let passwd = "root:x:0:0:root:/root:/bin/sh\nresolve:x:101:101::/:/bin/false\n";
        assert_eq!(user_name(passwd, 101), "resolve");
        assert_eq!(user_name(passwd, 7), "7");
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn only_a_socket_of_another_program_is_a_conflict() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let addr = listener.local_addr().unwrap();
        assert_eq!(predict(addr), None, "the name of this process begins with lictor");

        let mut other = std::process::Command::new("cat")
            .stdin(std::process::Stdio::piped())
            .stdout(std::os::fd::OwnedFd::from(listener))
            .spawn()
            .unwrap();
        // The kernel can skip a row of its table while other tests close sockets.
        let conflict = (0..20).find_map(|_| predict(addr));
        other.wait().unwrap();
        assert!(conflict.as_ref().is_some_and(|text| text.contains("a socket of cat (pid")), "{conflict:?}");
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn process_that_uses_a_port_is_found() {
        let udp = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
        let tcp = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        for (protocol, addr) in [("UDP", udp.local_addr().unwrap()), ("TCP", tcp.local_addr().unwrap())] {
            // The kernel can skip a row of its table while other tests close sockets.
            let text = || explain(&io::ErrorKind::AddrInUse.into(), protocol, addr);
            let is_found = (0..20).any(|_| text().contains(&format!("pid {}", std::process::id())));
            assert!(is_found, "{protocol} {addr}: {:?}", holders(protocol, addr));
        }
    }
}
