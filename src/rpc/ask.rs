//! Sends a request that has a connection of its own to several servers: to one after the other, or to all at once.
//!
//! [`Client::addresses`](crate::Client::addresses) returns the table of servers in the order for that.

use std::{collections::BTreeSet, fmt, net::SocketAddr, time::Duration};

use futures_util::stream::FuturesUnordered;
use tokio::time::timeout;

/// The time limit for each server.
#[derive(Clone, Copy)]
pub struct Wait(pub Duration);

/// The failure of each server that was asked. It is empty if no server is known.
#[derive(Debug, Default, PartialEq)]
pub struct Unanswered(pub Vec<(SocketAddr, String)>);

impl Wait {
    /// For a request that a server passes on. It ends before the host gives up.
    pub const RELAYED: Wait = Wait(Duration::from_secs(3));
    /// For a request that a server answers without waiting for a leader.
    pub const DIRECT: Wait = Wait(Duration::from_secs(4));
    /// For a request that a server may pass on to several others, or hold for 7 s while it has no leader.
    pub const HELD: Wait = Wait(Duration::from_secs(10));

    /// Limits one request. It may have had an effect even if it fails.
    pub async fn limit<T>(
        self,
        server: SocketAddr,
        request: impl Future<Output = Result<T, String>>,
    ) -> Result<T, String> {
        timeout(self.0, request).await.map_err(|_| format!("the server {server} did not respond in time"))?
    }
}

/// Asks one server after the other, and returns the first success.
pub async fn ask_any<T, F: Future<Output = Result<T, String>>>(
    servers: &[SocketAddr],
    wait: Wait,
    ask: impl Fn(SocketAddr) -> F,
) -> Result<T, Unanswered> {
    let mut failures = Vec::new();
    for &server in servers {
        match wait.limit(server, ask(server)).await {
            Ok(response) => return Ok(response),
            Err(error) => failures.push((server, error)),
        }
    }
    Err(Unanswered(failures))
}

/// Asks all servers at once, and returns their results as they arrive.
pub fn ask_all<T, F: Future<Output = Result<T, String>>>(
    servers: &[SocketAddr],
    wait: Wait,
    ask: impl Fn(SocketAddr) -> F,
) -> FuturesUnordered<impl Future<Output = Result<T, String>>> {
    servers.iter().map(|&server| wait.limit(server, ask(server))).collect()
}

impl fmt::Display for Unanswered {
    /// Writes each reason once, so that the text does not change with the order of the servers.
    fn fmt(&self, formatter: &mut fmt::Formatter) -> fmt::Result {
        let reasons = BTreeSet::from_iter(self.0.iter().map(|(_, reason)| reason.as_str()));
        let text = Vec::from_iter(reasons).join("; ");
        formatter.write_str(if text.is_empty() { "no server is known" } else { &text })
    }
}

#[cfg(test)]
mod tests {
    use futures_util::StreamExt;

    use super::*;

    fn servers(ports: &[u16]) -> Vec<SocketAddr> {
        ports.iter().map(|port| ([127, 0, 0, 1], *port).into()).collect()
    }

    /// Port 1 hangs, port 2 fails, and the others respond with their number.
    async fn ask(server: SocketAddr) -> Result<u16, String> {
        match server.port() {
            1 => std::future::pending().await,
            2 => Err("no leader".into()),
            port => Ok(port),
        }
    }

    #[tokio::test(start_paused = true)]
    async fn first_success_counts_and_failures_are_listed_once() {
        for (ports, expected) in [
            (&[1, 2, 4, 3][..], Ok(4)),
            (&[2, 1, 2], Err("no leader; the server 127.0.0.1:1 did not respond in time")),
            (&[], Err("no server is known")),
        ] {
            let result = ask_any(&servers(ports), Wait::DIRECT, ask).await;
            assert_eq!(result.map_err(|error| error.to_string()), expected.map_err(String::from));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn server_that_hangs_delays_no_other_result() {
        let results: Vec<_> = ask_all(&servers(&[1, 3]), Wait::DIRECT, ask).map(Result::ok).collect().await;
        assert_eq!(results, [Some(3), None]);
    }
}
