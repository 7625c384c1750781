//! Reads the kernel's tables of the sockets in this network namespace, which show the user of each.

use std::net::SocketAddr;

use procfs::{net::TcpState, process::Process};

use super::own_addresses;

/// A TCP or UDP socket.
#[derive(Debug, PartialEq, Eq)]
pub struct SocketEntry {
    pub local: SocketAddr,
    pub remote: SocketAddr,
    pub listens: bool,
    pub uid: u32,
    /// 0 if no process has the socket, because it is not accepted yet or closed already. `uid` may then be that of root.
    pub inode: u64,
}

type Table<T> = fn(&Process) -> procfs::ProcResult<Vec<T>>;

/// Who has the other end of a connection.
#[derive(Debug, PartialEq, Eq)]
pub enum Peer {
    OtherHost,
    /// A process of the user with this ID has accepted it.
    User(u32),
    /// The address belongs to this host, but no process is known to have accepted the connection.
    Unknown,
}

/// Returns the TCP sockets of IPv4 and IPv6. The kernel may skip a socket while others are closed.
pub fn tcp() -> impl Iterator<Item = SocketEntry> {
    read([Process::tcp, Process::tcp6]).map(|entry| SocketEntry {
        local: entry.local_address,
        remote: entry.remote_address,
        listens: entry.state == TcpState::Listen,
        uid: entry.uid,
        inode: entry.inode,
    })
}

/// Works like [`tcp`] for UDP, where each socket listens.
pub fn udp() -> impl Iterator<Item = SocketEntry> {
    read([Process::udp, Process::udp6]).map(|entry| SocketEntry {
        local: entry.local_address,
        remote: entry.remote_address,
        listens: true,
        uid: entry.uid,
        inode: entry.inode,
    })
}

/// Unlike `/proc/net`, the tables of this process also exist in a unit with `ProcSubset=pid`.
fn read<T>(tables: [Table<T>; 2]) -> impl Iterator<Item = T> {
    tables.into_iter().filter_map(|table| table(&Process::myself().ok()?).ok()).flatten()
}

/// Finds the other end of the TCP connection from `own` to `other`. The user of the listener would prove nothing, because
/// a process can accept a connection and then leave the port to another one.
pub(super) fn find_peer(own: SocketAddr, other: SocketAddr) -> Peer {
    // `has_address` is not used, because with `ip_nonlocal_bind` it is true for every address.
    let ip = other.ip().to_canonical();
    if !ip.is_loopback() && other.ip() != own.ip() && !own_addresses().iter().any(|address| address.ip == ip)
    {
        return Peer::OtherHost;
    }
    accepting_user(own, other, tcp()).map_or(Peer::Unknown, Peer::User)
}

fn accepting_user(
    own: SocketAddr,
    other: SocketAddr,
    mut table: impl Iterator<Item = SocketEntry>,
) -> Option<u32> {
    let plain = |address: SocketAddr| (address.ip().to_canonical(), address.port());
    let is_other_end =
        |entry: &SocketEntry| (plain(entry.local), plain(entry.remote)) == (plain(other), plain(own));
    table.find(|entry| entry.inode != 0 && is_other_end(entry)).map(|entry| entry.uid)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(local: &str, remote: &str, listens: bool, uid: u32, inode: u64) -> SocketEntry {
        SocketEntry { local: local.parse().unwrap(), remote: remote.parse().unwrap(), listens, uid, inode }
    }

    #[test]
    fn peer_is_the_user_that_has_accepted_the_connection() {
        for (own, other, expected) in [
            ("127.0.0.1:1", "127.0.0.1:8500", Some(1000)),
            ("127.0.0.1:2", "127.0.0.1:8500", None),
            ("127.0.0.1:3", "127.0.0.1:8500", None),
            ("10.0.0.1:4", "10.0.0.1:8500", Some(7)),
            ("10.0.0.1:4", "10.0.0.2:8500", None),
        ] {
            let table = [
                entry("127.0.0.1:8500", "0.0.0.0:0", true, 0, 10),
                entry("127.0.0.1:1", "127.0.0.1:8500", false, 0, 11),
                entry("127.0.0.1:8500", "127.0.0.1:1", false, 1000, 12),
                entry("127.0.0.1:8500", "127.0.0.1:2", false, 0, 0),
                entry("[::ffff:10.0.0.1]:8500", "[::ffff:10.0.0.1]:4", false, 7, 13),
            ];
            let found = accepting_user(own.parse().unwrap(), other.parse().unwrap(), table.into_iter());
            assert_eq!(found, expected, "from {own} to {other}");
        }
    }
}
