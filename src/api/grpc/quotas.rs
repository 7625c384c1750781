//! Decides which clients the limits for one address apply to, and reports each client that a limit refuses.

use std::{net::IpAddr, time::Duration};

use tokio::{sync::watch, time::timeout};
use tonic::Status;

use lictor_cluster::problems::Code;
use lictor_io::{net::tls::HandshakeLog, supervisor::Supervisor};

#[derive(Default)]
pub struct Quotas {
    /// The addresses of the listeners and of this host. A program on this host connects from the address to which it connects.
    own_addresses: Vec<IpAddr>,
    log: HandshakeLog,
    latest_refusal: watch::Sender<String>,
}

/// Time for which a refusal is a problem of the agent. gRPC libraries try again after at most 144 s.
const PROBLEM_TIME: Duration = Duration::from_secs(150);

impl Quotas {
    pub fn new(own_addresses: Vec<IpAddr>) -> Quotas {
        Quotas { own_addresses, ..Quotas::default() }
    }

    /// Returns the address of a client on another host. All programs on this host share their addresses, so `None` is
    /// returned for them.
    pub fn foreign_address(&self, client: Option<IpAddr>) -> Option<IpAddr> {
        client.filter(|address| !address.is_loopback() && !self.own_addresses.contains(address))
    }

    /// Reports that a limit refuses a client, and returns the status for it. `reason` must have no text of the client.
    pub fn refuse(&self, client: Option<IpAddr>, reason: &str) -> Status {
        self.log.warn(client, &format!("gRPC: refusing a client: {reason}"));
        let client = client.map_or_else(|| "a Unix socket".into(), |address| address.to_string());
        self.latest_refusal.send_replace(format!("the last one came from {client}: {reason}"));
        Status::resource_exhausted(reason)
    }

    /// Makes recent refusals a problem of the agent. Never returns.
    pub async fn report(&self, supervisor: &Supervisor) {
        let job = supervisor.job(Code::GrpcClientsRefused);
        let mut refusals = self.latest_refusal.subscribe();
        loop {
            if timeout(PROBLEM_TIME, refusals.changed()).await.is_ok() {
                job.failed(&*refusals.borrow_and_update());
                job.escalate();
            } else {
                job.succeeded();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_clients_on_other_hosts_have_a_foreign_address() {
        let quotas = Quotas::new(vec![[10, 0, 0, 1].into()]);
        for own in ["127.0.0.1", "127.0.0.9", "::1", "10.0.0.1", "a Unix socket"] {
            assert_eq!(quotas.foreign_address(own.parse().ok()), None, "{own}");
        }
        let other = Some([10, 0, 0, 2].into());
        assert_eq!(quotas.foreign_address(other), other);
    }
}
