//! Accepts the connections of the application, and passes each one to an endpoint of its upstream.

use std::{
    io,
    sync::{Arc, Mutex},
    time::Duration,
};

use tokio::{
    sync::watch,
    time::{Instant, timeout},
};

use super::{
    credentials::Credentials,
    follow::{WAIT, follow},
    settings::Outbound,
    shared::{Latest, Limit, Shared},
    socket::{Address, OnFailure},
};
use crate::{client::Client, failure::Failure};
use lictor_client::{ClientError, Request, Response};
use lictor_io::{
    mutex::lock,
    net::{
        Permit, reason,
        relay::{Secured, Stream, relay},
        tls::HandshakeLog,
    },
};
use lictor_mesh::{
    Upstream, UpstreamTarget,
    balance::{Failures, attempts},
};

struct Listener {
    settings: Outbound,
    shared: Arc<Shared>,
    upstream: Latest<Upstream>,
    failures: Mutex<Failures>,
    /// Log of failed connections. Each listener has its own, because it limits the number of lines.
    log: HandshakeLog,
}

/// How long a connection waits for the first certificate and the first endpoints of a proxy that has just started.
const START_WAIT: Duration = Duration::from_secs(10);
/// Time for connecting and the handshake, unless the upstream or its resolver has a timeout.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Time after which a connection tries no further endpoint.
const ATTEMPTS_LIMIT: Duration = Duration::from_secs(30);

/// Accepts connections, and returns only if the address cannot be bound.
pub async fn listen(
    client: &Client,
    settings: Outbound,
    shared: Arc<Shared>,
    on_failure: OnFailure,
) -> Failure {
    let acceptor = match settings.listen.bind(on_failure).await {
        Ok(acceptor) => acceptor,
        Err(failure) => return failure,
    };
    tracing::info!(upstream = settings.name, address = %settings.listen, "Accepting connections for an upstream");
    let (sender, upstream) = watch::channel(None);
    let connections = Limit::new(settings.connections_max);
    let listener = Arc::new(Listener {
        settings,
        shared,
        upstream,
        failures: Mutex::default(),
        log: HandshakeLog::default(),
    });
    let Outbound { name, is_query, datacenter, .. } = &listener.settings;
    let request = |index| {
        Request::get(format!("/v1/agent/connect/upstream/{name}"))
            .with_any("datacenter", Some(datacenter).filter(|name| !name.is_empty()))
            .with_any("type", is_query.then_some("prepared_query"))
            .newer_than(index, WAIT)
    };
    let receive = |result: Result<Response, ClientError>| {
        let response = result?;
        sender.send_replace(Some(Arc::new(response.read()?)));
        Ok(response.index)
    };
    let accept = async {
        let (workers, log) = (&listener.shared.workers, &listener.log);
        loop {
            let (stream, _) = acceptor.accept(&workers.runtime).await;
            match connections.acquire().and_then(|own| Ok([own, workers.connections.acquire()?])) {
                Ok(permits) => workers.spawn(listener.clone().run(stream, permits)),
                Err(error) => log.warn(None, &format!("Refused a connection to {name:?}: {error}")),
            }
        }
    };
    let subject = format!("the endpoints of {name:?}");
    tokio::select! {
        never = follow(client, &subject, &request, &receive) => match never {},
        failure = accept => failure,
    }
}

impl Listener {
    async fn run(self: Arc<Self>, plain: Stream, _permits: [Permit; 2]) {
        let result = match self.connect().await {
            Ok(secured) => relay(plain, secured).await.map_err(|error| error.to_string()),
            Err(error) => Err(error),
        };
        if let Err(error) = result {
            self.log.warn(None, &format!("A connection to {:?} failed: {error}", self.settings.name));
        }
    }

    /// Connects to the first endpoint that accepts the connection and has the right identity.
    async fn connect(&self) -> Result<Secured, String> {
        let credentials = first(&self.shared.credentials).await.ok_or("the proxy has no certificate yet")?;
        let upstream = first(&self.upstream).await.ok_or("the agent has not sent its endpoints yet")?;
        let (start, mut error) = (Instant::now(), "it has no healthy endpoint".to_string());
        let attempts = attempts(&upstream, &lock(&self.failures), start, &mut fastrand::Rng::new());
        for (target, endpoint) in attempts {
            if start.elapsed() > ATTEMPTS_LIMIT {
                break;
            }
            let address = Address::Tcp(endpoint.address.to_string(), endpoint.port);
            let result = self.attempt(&credentials, target, &address).await;
            lock(&self.failures).record(endpoint, result.is_ok(), Instant::now());
            match result {
                Ok(secured) => return Ok(secured),
                Err(failure) => error = format!("{address}: {}", reason(&failure)),
            }
            tracing::debug!(upstream = self.settings.name, error, "An endpoint failed");
        }
        Err(error)
    }

    async fn attempt(
        &self,
        credentials: &Credentials,
        target: &UpstreamTarget,
        address: &Address,
    ) -> io::Result<Secured> {
        let of_resolver = Some(Duration::from_millis(target.connect_timeout_ms)).filter(|it| !it.is_zero());
        let limit = self.settings.connect_timeout.or(of_resolver).unwrap_or(CONNECT_TIMEOUT);
        let connect = async {
            credentials
                .connect(address.connect().await?, &target.sni, &target.datacenter, &target.service)
                .await
        };
        timeout(limit, connect).await?
    }
}

/// Returns the latest value, and waits for a short time if there is none yet.
async fn first<T>(latest: &Latest<T>) -> Option<Arc<T>> {
    let mut latest = latest.clone();
    timeout(START_WAIT, latest.wait_for(Option::is_some)).await.ok()?.ok()?.clone()
}
