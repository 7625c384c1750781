//! Sends DNS queries to check whether lictor can be reached through the resolver, and other names still resolve.

use std::{
    io,
    net::{SocketAddr, UdpSocket},
    time::Duration,
};

use lictor_io::net::unspecified_address;

/// Time limit of a test query. The C library waits as long.
const REPLY_WAIT: Duration = Duration::from_secs(5);
/// Number of attempts. A restarted resolver may need a moment.
const TRIES: usize = 10;
/// Number of attempts for an outside name after a change. The agent needs a second to notice its new recursors.
const OUTSIDE_TRIES: usize = 30;
/// Number of attempts without a response after which no further one is made.
const TIMEOUTS_MAX: usize = 2;
const BETWEEN_TRIES: Duration = Duration::from_millis(300);
const A: u16 = 1;
const SOA: u16 = 6;
const AXFR: u16 = 252;
const NOTIMP: u8 = 4;
const TIMEOUT: &str = "timeout";

/// A name outside the catalog that resolves before the change, and must still do so afterwards.
pub struct OutsideName {
    pub name: String,
    /// Whether names below it get a response, too. They are in no cache, so a forwarding loop makes them fail.
    has_subdomains: bool,
}

impl OutsideName {
    /// Asks servers for a name until one of them knows whether it exists.
    ///
    /// # Errors
    /// Returns the problem of each server.
    pub fn find(servers: &[SocketAddr], name: &str) -> Result<OutsideName, String> {
        let mut problems = Vec::new();
        for server in servers {
            match repeat(2, || query(*server, name, A, true)) {
                Ok(()) => {
                    let has_subdomains = query(*server, &new_subdomain(name), A, true).is_ok();
                    return Ok(OutsideName { name: name.into(), has_subdomains });
                }
                Err(problem) => problems.push(format!("{server}: {problem}")),
            }
        }
        Err(problems.join(", "))
    }

    /// Checks that the name resolves at a server.
    ///
    /// # Errors
    /// Returns the problem of the last attempt.
    pub fn query(&self, server: SocketAddr) -> Result<(), String> {
        repeat(OUTSIDE_TRIES, || {
            query(server, &self.name, A, true)?;
            if self.has_subdomains { query(server, &new_subdomain(&self.name), A, true) } else { Ok(()) }
        })
    }
}

fn new_subdomain(name: &str) -> String {
    format!("lictor-test-{:08x}.{name}", fastrand::u32(..))
}

/// Returns whether a server has the SOA record of a zone at the first attempt.
pub fn has_zone(server: SocketAddr, zone: &str) -> bool {
    query(server, zone, SOA, false).is_ok()
}

/// Queries the SOA record of a zone, with several attempts.
///
/// # Errors
/// Returns the problem of the last attempt.
pub fn query_soa(server: SocketAddr, zone: &str) -> Result<(), String> {
    repeat(TRIES, || query(server, zone, SOA, false))
}

/// Repeats a check, because a reloaded program may need a moment.
pub fn eventually(check: impl Fn() -> Result<(), String>) -> Result<(), String> {
    repeat(TRIES, check)
}

fn repeat(tries: usize, attempt: impl Fn() -> Result<(), String>) -> Result<(), String> {
    let (mut failed, mut timeouts) = (0, 0);
    while let Err(problem) = attempt() {
        (failed, timeouts) = (failed + 1, timeouts + usize::from(problem == TIMEOUT));
        if failed == tries || timeouts == TIMEOUTS_MAX {
            return Err(problem);
        }
        std::thread::sleep(BETWEEN_TRIES);
    }
    Ok(())
}

/// Sends one query. With `may_be_missing`, a response that denies the name or its records is a success, too.
fn query(server: SocketAddr, name: &str, qtype: u16, may_be_missing: bool) -> Result<(), String> {
    let id = fastrand::u16(..);
    let reply = exchange(server, &encode_query(id, name, qtype)).map_err(|error| display_error(&error))?;
    check_response(&reply, id, may_be_missing)
}

/// Returns whether a lictor agent is authoritative for a zone, without retries.
///
/// The agent answers a request for a zone transfer with NOTIMP in its own zones. It refuses all others and
/// never forwards them, so that the response cannot come from a recursor.
///
/// # Errors
/// The reason why there was no response.
pub fn is_authoritative(server: SocketAddr, zone: &str) -> Result<bool, String> {
    let reply = exchange(server, &encode_query(0, zone, AXFR)).map_err(|error| display_error(&error))?;
    Ok(reply.get(3).is_some_and(|flags| flags & 15 == NOTIMP))
}

fn exchange(server: SocketAddr, query: &[u8]) -> io::Result<Vec<u8>> {
    let socket = UdpSocket::bind(unspecified_address(server))?;
    socket.set_read_timeout(Some(REPLY_WAIT))?;
    socket.connect(server)?;
    socket.send(query)?;
    let mut reply = vec![0; 4096];
    let length = socket.recv(&mut reply)?;
    reply.truncate(length);
    Ok(reply)
}

fn display_error(error: &io::Error) -> String {
    match error.kind() {
        io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut => TIMEOUT.into(),
        io::ErrorKind::ConnectionRefused => "connection refused".into(),
        _ => error.to_string(),
    }
}

fn encode_query(id: u16, zone: &str, qtype: u16) -> Vec<u8> {
    // Recursion desired, one query.
    let mut packet = [&id.to_be_bytes()[..], &[1, 0, 0, 1, 0, 0, 0, 0, 0, 0]].concat();
    for label in zone.split('.').filter(|label| !label.is_empty()) {
        packet.push(label.len().min(63) as u8);
        packet.extend_from_slice(&label.as_bytes()[..label.len().min(63)]);
    }
    packet.push(0);
    packet.extend_from_slice(&qtype.to_be_bytes());
    packet.extend_from_slice(&[0, 1]);
    packet
}

fn check_response(reply: &[u8], id: u16, may_be_missing: bool) -> Result<(), String> {
    let Some(head) = reply.first_chunk::<12>() else { return Err("response too short".into()) };
    if u16::from_be_bytes([head[0], head[1]]) != id || head[2] & 0x80 == 0 {
        return Err("response to another query".into());
    }
    match (head[3] & 15, u16::from_be_bytes([head[6], head[7]])) {
        (0 | 3, _) if may_be_missing => Ok(()),
        (0, 0) => Err("response without records".into()),
        (0, _) => Ok(()),
        (2, _) => Err("SERVFAIL".into()),
        (3, _) => Err("NXDOMAIN, so another server answered".into()),
        (5, _) => Err("REFUSED".into()),
        (code, _) => Err(format!("response code {code}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_matching_response_with_records_is_accepted() {
        let reply = |flags: u8, code: u8, answers: u8| [0, 7, flags, code, 0, 1, 0, answers, 0, 0, 0, 0];
        assert_eq!(check_response(&reply(0x81, 0, 1), 7, false), Ok(()));
        for (reply, fault) in [
            (reply(0x81, 0, 0), "without records"),
            (reply(0x81, 0x82, 0), "SERVFAIL"),
            (reply(0x81, 3, 0), "NXDOMAIN"),
            (reply(1, 0, 1), "another query"),
        ] {
            assert!(check_response(&reply, 7, false).unwrap_err().contains(fault), "{fault}");
        }
        assert!(
            check_response(&reply(0x81, 0, 1), 8, false).is_err()
                && check_response(&[0; 11], 0, false).is_err()
        );
        assert!(
            check_response(&reply(0x81, 3, 0), 7, true).is_ok()
                && check_response(&reply(0x81, 5, 0), 7, true).is_err()
        );
        assert_eq!(encode_query(7, "a.bc", SOA)[12..], [1, b'a', 2, b'b', b'c', 0, 0, 6, 0, 1]);
    }
}
