//! Reads the kernel's tables of the sockets in this network namespace, which show the user of each.

use std::{
    fs::File,
    io::{BufRead, BufReader},
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
};

use super::own_addresses;

/// Socket in one line of `/proc/net/{tcp,udp}{,6}`.
#[derive(Debug, PartialEq, Eq)]
pub struct SocketEntry {
    pub local: SocketAddr,
    pub remote: SocketAddr,
    pub listens: bool,
    pub uid: u32,
    /// 0 if no process has the socket, because it is not accepted yet or closed already. `uid` may then be that of root.
    pub inode: u64,
}

/// Who has the other end of a connection.
#[derive(Debug, PartialEq, Eq)]
pub enum Peer {
    OtherHost,
    /// A process of the user with this ID has accepted it.
    User(u32),
    /// The address belongs to this host, but no process is known to have accepted the connection.
    Unknown,
}

/// Returns the sockets of `tcp` or `udp`, for both versions of IP. The kernel may skip a socket while others are closed.
pub fn read(protocol: &str) -> impl Iterator<Item = SocketEntry> {
    // Unlike `/proc/net`, this path also exists in a unit with `ProcSubset=pid`.
    let paths = ["", "6"].map(|version| format!("/proc/self/net/{protocol}{version}"));
    let files = paths.into_iter().filter_map(|path| File::open(path).ok());
    let lines = files.flat_map(|file| BufReader::new(file).lines().map_while(Result::ok));
    lines.filter_map(|line| parse_entry(&line))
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
    accepting_user(own, other, read("tcp")).map_or(Peer::Unknown, Peer::User)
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

fn parse_entry(line: &str) -> Option<SocketEntry> {
    let words: Vec<&str> = line.split_whitespace().collect();
    Some(SocketEntry {
        local: read_address(words.get(1)?)?,
        remote: read_address(words.get(2)?)?,
        listens: *words.get(3)? == "0A",
        uid: words.get(7)?.parse().ok()?,
        inode: words.get(9)?.parse().ok()?,
    })
}

fn read_address(text: &str) -> Option<SocketAddr> {
    let (ip, port) = text.split_once(':')?;
    Some((read_ip(ip)?, u16::from_str_radix(port, 16).ok()?).into())
}

/// Parses an address in hexadecimal: 32-bit words in the byte order of this host.
fn read_ip(hex: &str) -> Option<IpAddr> {
    let word = |at: usize| Some(u32::from_str_radix(hex.get(at * 8..at * 8 + 8)?, 16).ok()?.to_ne_bytes());
    match hex.len() {
        8 => Some(Ipv4Addr::from(word(0)?).into()),
        32 => {
            let bytes: [[u8; 4]; 4] = [word(0)?, word(1)?, word(2)?, word(3)?];
            Some(Ipv6Addr::from(<[u8; 16]>::try_from(bytes.concat()).ok()?).into())
        }
        _ => None,
    }
}

#[cfg(all(test, target_endian = "little"))]
mod tests {
    use super::*;

    const TABLE: &str = "\
  sl  local_address rem_address   st tx_queue rx_queue tr tm->when retrnsmt   uid  timeout inode
   0: 3500007F:0035 00000000:0000 0A 00000000:00000000 00:00000000 00000000   101        0 1525 1 000000009cfe3f92 100 0 0 10 0
   1: 0100007F:A69D 0100007F:0035 06 00000000:00000000 03:00000481 00000000     0        0 0 3 00000000bf945939
   2: short line
   0: 00000000000000000000000001000000:2198 00000000000000000000000000000000:0000 0A 00000000:00000000 00:00000000 00000000     0        0 77 1 0 100 0 0 10 0";

    fn entry(local: &str, remote: &str, listens: bool, uid: u32, inode: u64) -> SocketEntry {
        SocketEntry { local: local.parse().unwrap(), remote: remote.parse().unwrap(), listens, uid, inode }
    }

    #[test]
    fn socket_tables_of_the_kernel_are_parsed() {
        assert_eq!(
            Vec::from_iter(TABLE.lines().filter_map(parse_entry)),
            [
                entry("127.0.0.53:53", "0.0.0.0:0", true, 101, 1525),
                entry("127.0.0.1:42653", "127.0.0.1:53", false, 0, 0),
                entry("[::1]:8600", "[::]:0", true, 0, 77),
            ]
        );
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
