//! A client of one agent. Its requests return errors instead of panicking, because the agent may be dead or frozen.

use std::{
    collections::BTreeSet,
    io::{self},
    net::{Ipv4Addr, SocketAddr},
    time::Duration,
};

use hickory_proto::{
    op::{Edns, Message, ResponseCode},
    rr::{RData, RecordType},
};
use serde_json::Value;

use crate::support::{exchange_bytes, exchange_tcp, is_stale, query, security::ROOT};

/// Time limit of a request. It is longer than the time for which an agent holds requests without a leader.
const TIMEOUT: Duration = Duration::from_secs(12);

/// The HTTP and DNS listeners of an agent. Their address stays the same when the agent moves, and no fault cuts it.
#[derive(Clone, Copy, Debug)]
pub struct Api(pub Ipv4Addr);

/// The response to a query for addresses.
#[derive(Clone, Debug, PartialEq)]
pub struct Answer {
    pub code: ResponseCode,
    pub addresses: BTreeSet<Ipv4Addr>,
    pub is_stale: bool,
}

impl Api {
    pub fn http(self) -> SocketAddr {
        (self.0, 8500).into()
    }

    /// Sends a request with this token. Returns the status and the body of the response.
    pub fn exchange(self, token: &str, method: &str, path: &str, body: &[u8]) -> io::Result<(u16, Vec<u8>)> {
        exchange_bytes(self.http(), method, path, &format!("X-Consul-Token: {token}\r\n"), body, TIMEOUT)
    }

    /// Sends a request with this token. Returns the body if the status is 200, and otherwise what went wrong.
    pub fn send_as(self, token: &str, method: &str, path: &str, body: &[u8]) -> Result<Vec<u8>, String> {
        match self.exchange(token, method, path, body) {
            Ok((200, body)) => Ok(body),
            Ok((status, body)) => {
                Err(format!("{method} {path}: {status} {}", String::from_utf8_lossy(&body)))
            }
            Err(error) => Err(format!("{method} {path}: {error}")),
        }
    }

    /// Sends a request with all rights. Returns the JSON of the response, or null if it has none.
    pub fn send(self, method: &str, path: &str, body: &str) -> Result<Value, String> {
        Ok(serde_json::from_slice(&self.send_as(ROOT, method, path, body.as_bytes())?).unwrap_or_default())
    }

    pub fn get(self, path: &str) -> Result<Value, String> {
        self.send("GET", path, "")
    }

    pub fn put(self, path: &str, body: &str) -> Result<Value, String> {
        self.send("PUT", path, body)
    }

    /// Sends a DNS query with EDNS over TCP.
    pub fn ask(self, name: &str, kind: RecordType) -> Result<Message, String> {
        let mut query = query(name, kind);
        query.set_edns(Edns::new());
        exchange_tcp((self.0, 8600).into(), &query.to_vec().unwrap(), TIMEOUT)
            .map_err(|error| format!("query for {name}: {error}"))
    }

    /// Asks for the IPv4 addresses of a name.
    pub fn resolve(self, name: &str) -> Result<Answer, String> {
        Ok(Answer::of(&self.ask(name, RecordType::A)?))
    }
}

impl Answer {
    pub fn of(response: &Message) -> Answer {
        let addresses = response.answers.iter().filter_map(|record| match &record.data {
            RData::A(address) => Some(address.0),
            _ => None,
        });
        let code = response.metadata.response_code;
        Answer { code, addresses: addresses.collect(), is_stale: is_stale(response) }
    }
}
