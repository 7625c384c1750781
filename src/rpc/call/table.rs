//! Lets the users of a client read and update its table of servers.

use std::{net::SocketAddr, time::Duration};

use tokio::time::Instant;

use super::Client;

impl Client {
    /// Moves a server that does not respond to the end of the list.
    pub fn server_failed(&self, address: SocketAddr) {
        self.shared.servers().failed(address, Instant::now().into_std());
    }

    /// Returns the server that the next call uses.
    pub fn next_server(&self) -> Option<SocketAddr> {
        self.server_except(&[])
    }

    /// Returns the server that the next call would use without some servers.
    pub fn server_except(&self, tried: &[SocketAddr]) -> Option<SocketAddr> {
        self.shared.servers().pick(tried, Instant::now().into_std()).map(|server| server.address)
    }

    /// Returns all servers, with the best one first.
    pub fn addresses(&self) -> Vec<SocketAddr> {
        let mut all = Vec::new();
        while let Some(server) = self.server_except(&all) {
            all.push(server);
        }
        all
    }

    /// Returns the server that the next call uses, unless it has failed recently.
    pub fn preferred_server(&self) -> Option<SocketAddr> {
        self.shared.servers().preferred(Instant::now().into_std())
    }

    /// Sets the servers that announce by gossip that they have no leader.
    pub fn set_leaderless(&self, servers: Vec<SocketAddr>) {
        self.shared.servers().leaderless = servers;
    }

    pub fn leaderless(&self) -> Vec<SocketAddr> {
        self.shared.servers().leaderless.clone()
    }

    /// Records that a server has postponed the handshake of a request with a connection of its own.
    pub fn server_postponed(&self, address: SocketAddr) {
        self.shared.dialer.redial().postpone(address, Instant::now(), fastrand::f64());
    }

    /// Returns the random pause after a round of handshakes without success. It grows with the datacenter and with `retries`.
    pub fn retry_pause(&self, retries: u32) -> Duration {
        self.shared.dialer.redial().pause(retries, Instant::now(), fastrand::f64())
    }

    /// Returns the random delay of a handshake after an event that many agents notice together. It is zero in a small datacenter.
    pub fn spread(&self) -> Duration {
        self.shared.dialer.redial().spread(fastrand::f64())
    }

    pub fn has_server(&self, address: SocketAddr) -> bool {
        self.shared.servers().contains(address)
    }

    /// Records the duration of a read that did not wait for a change, or `None` if it has failed.
    pub fn read_ended(&self, duration: Option<Duration>) {
        self.shared.servers().read_ended(duration, Instant::now().into_std());
    }

    /// Returns the duration that 95 % of those reads did not exceed.
    pub fn usual_read_time(&self) -> Duration {
        self.shared.servers().usual_read_time()
    }

    /// Returns the time of the last such read, if it has failed.
    pub fn failed_read(&self) -> Option<Instant> {
        self.shared.servers().failed_read.map(Instant::from_std)
    }
}
