//! Accepts connections from the mesh, and passes those that the intentions allow to the service.

use std::{convert::Infallible, io, net::IpAddr, sync::Arc};

use tokio::{sync::watch, time::timeout};

use super::{
    follow::{WAIT, follow},
    settings::Inbound,
    shared::{Latest, Limit, Shared},
    socket::OnFailure,
};
use crate::{client::Client, failure::Failure};
use lictor_catalog::config_entry::IntentionList;
use lictor_client::{ClientError, Request, Response};
use lictor_io::net::{
    ClientLimiter, ClientLimits, Permit, reason,
    relay::{Stream, relay},
    tls::HandshakeLog,
};

struct Listener {
    settings: Inbound,
    shared: Arc<Shared>,
    connections: Limit,
    /// Log of failed connections. Each listener has its own, because it limits the number of lines.
    log: HandshakeLog,
}

/// Publishes the intentions of a service. If the token loses the right to read them, they become unknown, because the
/// proxy would not learn of one that denies.
pub async fn follow_intentions(
    client: &Client,
    service: &str,
    intentions: &watch::Sender<Option<Arc<IntentionList>>>,
) -> Infallible {
    let publish = |new: Option<Arc<IntentionList>>| {
        // Each change wakes all connections.
        if *intentions.borrow() != new {
            intentions.send_replace(new);
        }
    };
    let receive = |result: Result<Response, ClientError>| {
        if let Err(ClientError::Status(403, _)) = result {
            publish(None);
        }
        let response = result?;
        publish(Some(Arc::new(response.read()?)));
        Ok(response.index)
    };
    let request =
        |index| Request::get(format!("/v1/agent/connect/intentions/{service}")).newer_than(index, WAIT);
    follow(client, "the intentions", &request, &receive).await
}

/// Accepts connections, and returns only if the address cannot be bound. It is bound once the certificate and the
/// intentions are known, so that the check of the proxy does not pass earlier.
pub async fn listen(settings: Inbound, shared: Arc<Shared>, on_failure: OnFailure) -> Failure {
    // The senders outlive all listeners.
    drop(shared.credentials.clone().wait_for(Option::is_some).await);
    drop(shared.intentions.clone().wait_for(Option::is_some).await);
    let acceptor = match settings.listen.bind(on_failure).await {
        Ok(acceptor) => acceptor,
        Err(failure) => return failure,
    };
    tracing::info!(address = %settings.listen, "Accepting connections from the mesh");
    let (connections, log) = (Limit::new(settings.connections_max), HandshakeLog::default());
    let listener = Arc::new(Listener { settings, shared, connections, log });
    let (workers, log) = (&listener.shared.workers, &listener.log);
    // Clients without a certificate must not use up the capacity.
    let (handshakes, max) = (Arc::<ClientLimiter>::default(), workers.connections.max);
    let limits = ClientLimits { all: max / 2, per_client: max / 8 };
    loop {
        let (stream, client) = acceptor.accept(&workers.runtime).await;
        let handshake =
            handshakes.acquire(client, limits).map_err(|_| "too many handshakes are running".to_string());
        match handshake.and_then(|handshake| Ok((handshake, workers.connections.acquire()?))) {
            Ok((handshake, permit)) => {
                workers.spawn(listener.clone().run(stream, client, [handshake, permit]))
            }
            Err(error) => log.warn(client, &format!("Refused a connection: {error}")),
        }
    }
}

impl Listener {
    async fn run(self: Arc<Self>, stream: Stream, client: Option<IpAddr>, [handshake, _permit]: [Permit; 2]) {
        if let Err(text) = self.serve(stream, handshake).await {
            self.log.warn(client, &text);
        }
    }

    async fn serve(&self, stream: Stream, handshake: Permit) -> Result<(), String> {
        let Some(credentials) = self.shared.credentials.borrow().clone() else { return Ok(()) };
        let accepted = timeout(self.settings.handshake_timeout, credentials.accept(stream)).await;
        drop((handshake, credentials));
        let (secured, source) = match accepted.unwrap_or_else(|elapsed| Err(elapsed.into())) {
            Ok(accepted) => accepted,
            // Health checks close the connection without a handshake.
            Err(error)
                if matches!(error.kind(), io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset) =>
            {
                return Ok(());
            }
            Err(error) => return Err(format!("Refused a connection: {}", reason(&error))),
        };
        let refused = |why: String| format!("Refused a connection from {source:?}: {why}");
        let mut intentions = self.shared.intentions.clone();
        decide(&mut intentions, &source).map_err(refused)?;
        let _permit = self.connections.acquire().map_err(refused)?;
        let service =
            self.settings.service.as_ref().ok_or_else(|| refused("the service has no port".into()))?;
        let carry = async {
            let connected = timeout(self.settings.connect_timeout, service.connect()).await;
            let failed =
                |error| refused(format!("cannot connect to the service at {service}: {}", reason(&error)));
            let plain = connected.unwrap_or_else(|elapsed| Err(elapsed.into())).map_err(failed)?;
            relay(plain, secured)
                .await
                .map_err(|error| format!("A connection from {source:?} failed: {error}"))
        };
        tokio::select! {
            biased;
            why = denial(&mut intentions, &source) => Err(format!("Closed a connection from {source:?}: {why}")),
            result = carry => result,
        }
    }
}

/// Returns why the current intentions deny connections from a service, if they do.
fn decide(intentions: &mut Latest<IntentionList>, source: &str) -> Result<(), String> {
    let intentions = intentions.borrow_and_update();
    let verdict = intentions.as_ref().ok_or("the intentions are unknown")?.decide(source);
    if verdict.is_allowed { Ok(()) } else { Err(verdict.reason()) }
}

/// Waits until changed intentions deny connections from a service, and returns why.
async fn denial(intentions: &mut Latest<IntentionList>, source: &str) -> String {
    while intentions.changed().await.is_ok() {
        if let Err(why) = decide(intentions, source) {
            return why;
        }
    }
    "the proxy no longer belongs to this service".into()
}
