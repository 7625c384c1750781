//! Asks the servers for a replica in rounds. A request to a slow server stays open, so that server gets no second one.

use std::{
    collections::BTreeMap,
    future::poll_fn,
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    task::Poll,
    time::Duration,
};

use tokio::time::{Instant, timeout, timeout_at};

use super::{Client, PEER_WAIT};
use crate::{
    call_error::CallError,
    dialer::HANDSHAKE_WAIT,
    message::Pending,
    replica::ReplicaRequest,
    replica_connection::{ReplicaStream, not_connected},
};

/// The attempts to get one stream. Dropping this closes their connections.
#[derive(Default)]
pub struct ReplicaDials {
    request: ReplicaRequest,
    open: BTreeMap<SocketAddr, Pending<Result<ReplicaStream, CallError>>>,
    /// The stream that a slow server has sent during a pause.
    accepted: Option<ReplicaStream>,
    /// Whether a server has got a handshake since the last pause.
    has_connected: Arc<AtomicBool>,
    /// Number of failed rounds that have cost a handshake.
    retries: u32,
}

impl ReplicaDials {
    /// Asks one server after the other, and returns the first stream. The servers in `avoided` are tried last, in this order.
    pub async fn ask_each(
        &mut self,
        client: &Client,
        request: ReplicaRequest,
        avoided: &[SocketAddr],
    ) -> Result<ReplicaStream, CallError> {
        if request != self.request {
            *self = ReplicaDials { request, ..ReplicaDials::default() };
        }
        client.shared.counters.calls.add(1);
        let result = match self.accepted.take() {
            Some(stream) => Ok(stream),
            None => self.run_round(client, avoided).await,
        };
        client.shared.counters.failed.add(result.is_err().into());
        client.shared.report(result.as_ref().err());
        result
    }

    /// Waits for the next round: for at least `least`, or until a slow server accepts the request.
    pub async fn pause(&mut self, client: &Client, least: Duration) {
        let mut pause = least;
        // A round that has reached no server has cost them nothing, so a host that was cut off returns quickly.
        if self.has_connected.swap(false, Relaxed) {
            pause = pause.max(client.retry_pause(self.retries));
            self.retries = self.retries.saturating_add(1);
        }
        self.accepted = self.wait(None, pause).await.ok();
    }

    async fn run_round(
        &mut self,
        client: &Client,
        avoided: &[SocketAddr],
    ) -> Result<ReplicaStream, CallError> {
        let mut tried = avoided.to_vec();
        let mut last = CallError::NoServers;
        let mut avoided = avoided.iter().copied().filter(|server| client.has_server(*server));
        while let Some(server) = client.server_except(&tried).or_else(|| avoided.next()) {
            tried.push(server);
            let error = match self.ask(client, server).await {
                Ok(stream) => return Ok(stream),
                Err(error) => error,
            };
            // If a server has rejected the token, report that, even if other servers cannot be reached.
            if !matches!(last, CallError::Forbidden(_)) {
                last = error;
            }
            client.server_failed(server);
        }
        Err(last)
    }

    /// Asks a server, unless it still has the request of an earlier round. The stream may come from a server that was asked before.
    async fn ask(&mut self, client: &Client, server: SocketAddr) -> Result<ReplicaStream, CallError> {
        if self.open.contains_key(&server) {
            return Err(CallError::TimedOut);
        }
        let attempt = connect(client.clone(), server, self.request.clone(), self.has_connected.clone());
        self.open.insert(server, Box::pin(attempt));
        self.wait(Some(server), PEER_WAIT + client.spread()).await
    }

    /// Waits until any server accepts the request, or the `awaited` one fails.
    async fn wait(
        &mut self,
        awaited: Option<SocketAddr>,
        limit: Duration,
    ) -> Result<ReplicaStream, CallError> {
        let deadline = Instant::now() + limit;
        loop {
            let next = poll_fn(|context| {
                let mut polls = self
                    .open
                    .iter_mut()
                    .map(|(server, attempt)| attempt.as_mut().poll(context).map(|result| (*server, result)));
                polls.find(Poll::is_ready).unwrap_or(Poll::Pending)
            });
            let (server, result) = timeout_at(deadline, next).await.map_err(|_| CallError::TimedOut)?;
            self.open.remove(&server);
            if result.is_ok() || Some(server) == awaited {
                return result;
            }
        }
    }
}

async fn connect(
    client: Client,
    server: SocketAddr,
    request: ReplicaRequest,
    has_connected: Arc<AtomicBool>,
) -> Result<ReplicaStream, CallError> {
    let dialer = &client.shared.dialer;
    let failed = |error| not_connected(server, error);
    let socket =
        timeout(PEER_WAIT, dialer.open(server)).await.map_err(|_| CallError::TimedOut)?.map_err(failed)?;
    has_connected.store(true, Relaxed);
    let connection = dialer.handshake(socket, server).await.map_err(failed)?;
    let accepted = timeout(HANDSHAKE_WAIT, ReplicaStream::request(connection, server, &request)).await;
    let stream = accepted.unwrap_or(Err(CallError::TimedOut))?;
    let expected = client.shared.expected_datacenter.load().as_deref().copied();
    if stream.datacenter_id().zip(expected).is_some_and(|(id, own)| id != own) {
        return Err(CallError::Refused(format!("the server {server} has another datacenter ID")));
    }
    Ok(stream)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn slow_server_keeps_its_request_in_the_next_round() {
        let client = Client::new(Default::default(), Default::default());
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let server = listener.local_addr().unwrap();
        let (respond, response) = tokio::sync::oneshot::channel();
        let mut dials = ReplicaDials::default();
        dials.open.insert(server, Box::pin(async { response.await.unwrap() }));
        assert!(dials.ask(&client, server).await.is_err());
        assert!(!respond.is_closed(), "the request was replaced");
    }

    #[tokio::test(start_paused = true)]
    async fn only_rounds_with_a_handshake_get_the_long_pauses() {
        let client = Client::new(Default::default(), Default::default());
        client.update(&[], 5000);
        let mut dials = ReplicaDials::default();
        for (has_connected, secs) in [(true, 3..12), (false, 1..2), (true, 7..23), (true, 15..46)] {
            dials.has_connected.store(has_connected, Relaxed);
            let start = Instant::now();
            dials.pause(&client, Duration::from_secs(1)).await;
            assert!(secs.contains(&start.elapsed().as_secs()), "{:?} is not in {secs:?}", start.elapsed());
        }
    }
}
