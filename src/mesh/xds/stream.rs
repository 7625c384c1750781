//! The loop of one stream: waits for requests of Envoy and for changes of its inputs.

use std::{
    convert::Infallible,
    future::pending,
    net::IpAddr,
    pin::Pin,
    sync::{Arc, Mutex},
    time::Duration,
};

use ahash::AHashMap;
use bytes::Bytes;
use futures_util::{FutureExt, future::BoxFuture, stream::unfold};
use http_body_util::{BodyExt, StreamBody};
use hyper::{HeaderMap, body::Frame};
use tokio::{sync::watch, time::sleep};
use tokio_util::sync::WaitForCancellationFutureOwned;
use tonic::{Status, body::Body};

use super::{
    delta::Rejection,
    gather::{Gathering, Obstacle},
    inputs::{Inputs, Reading},
    log_fallback::LogFallback,
    service::Xds,
    status::{Authorized, StreamState},
    wire::{Decoder, Identity, Request, Response},
};
use crate::Subject;
use lictor_catalog::{Secret, Service, Text};
use lictor_cluster::OpenStream;
use lictor_io::mutex::lock;

pub(super) struct Stream {
    xds: Arc<Xds>,
    /// Identifies the stream in the registry.
    key: u64,
    state: Arc<Mutex<StreamState>>,
    requests: Body,
    decoder: Decoder,
    /// `None` before the first request.
    identity: Option<Identity>,
    inputs: Inputs,
    log: LogFallback,
    /// The names of the resources that each list of endpoints has. A change of such a list affects only them.
    endpoints: AHashMap<Arc<Subject>, Vec<Text>>,
    /// The service with the proxy's ID on this agent.
    local: Option<Arc<Service>>,
    /// Reports changes of `local`. `None` if the proxy is on another node.
    local_changes: Option<watch::Receiver<u64>>,
    /// Shows the leader that a proxy without an agent is alive.
    presence: Option<OpenStream>,
    /// Completes when a proxy without an agent must leave this server, because the server may be cut off.
    departure: Option<BoxFuture<'static, &'static str>>,
    stopped: Pin<Box<WaitForCancellationFutureOwned>>,
}

/// Time limit for the first request. After it, the stream ends.
const FIRST_REQUEST_LIMIT: Duration = Duration::from_secs(30);

impl Xds {
    /// Returns the body of the response to a call of `DeltaAggregatedResources`, with its trailers. It checks the token
    /// itself. The stream has no task and no queue: it runs while the connection can take more of this body.
    pub fn stream(self: &Arc<Self>, token: Secret, peer: Option<IpAddr>, requests: Body) -> Body {
        let first = Some(Box::new(Stream::new(self.clone(), token, peer, requests)));
        let frames = unfold(first, |stream| async move {
            let mut stream = stream?;
            let (frame, stream) = match stream.next().await {
                Ok(message) => (Frame::data(message), Some(stream)),
                Err(status) => {
                    let mut trailers = HeaderMap::new();
                    // The text is percent-encoded, so it is always a valid header.
                    let _is_valid = status.add_header(&mut trailers);
                    (Frame::trailers(trailers), None)
                }
            };
            Some((Ok::<_, Infallible>(frame), stream))
        });
        Body::new(StreamBody::new(frames))
    }
}

impl Stream {
    pub fn new(xds: Arc<Xds>, token: Secret, peer: Option<IpAddr>, requests: Body) -> Stream {
        let state = Arc::new(Mutex::new(StreamState { peer, ..StreamState::default() }));
        let key = lock(&xds.registry).add(state.clone());
        Stream {
            key,
            state,
            requests,
            decoder: Decoder::default(),
            identity: None,
            inputs: Inputs::new(xds.mesh.clone(), token),
            log: LogFallback::default(),
            endpoints: AHashMap::new(),
            local: None,
            local_changes: None,
            presence: None,
            departure: None,
            stopped: Box::pin(xds.stop.clone().cancelled_owned()),
            xds,
        }
    }

    /// Returns the next gRPC message, or the status with which the stream ends.
    pub async fn next(&mut self) -> Result<Bytes, Status> {
        let mut deadline = self.identity.is_none().then(|| Box::pin(sleep(FIRST_REQUEST_LIMIT)));
        loop {
            if let Some(message) = lock(&self.state).delta.next().map(Response::encode) {
                self.xds.responses.add(1);
                return Ok(message);
            }
            deadline.take_if(|_| self.identity.is_some());
            tokio::select! {
                biased;
                () = &mut self.stopped => return Err(Status::unavailable("the agent stops")),
                reason = or_never(self.departure.as_mut()) => return Err(Status::resource_exhausted(reason)),
                reason = or_never(self.presence.as_ref().map(OpenStream::must_move)) => {
                    return Err(Status::resource_exhausted(reason));
                }
                reading = self.inputs.changed() => self.apply_changes(reading)?,
                _ = or_never(self.local_changes.as_mut().map(watch::Receiver::changed)) => {
                    if self.read_registration() {
                        self.configure()?;
                    }
                }
                frame = self.requests.frame() => self.receive(frame)?,
                () = or_never(deadline.as_mut()) => {
                    return Err(Status::deadline_exceeded("the proxy has sent no xDS request"));
                }
            }
        }
    }

    fn receive(&mut self, frame: Option<Result<Frame<Bytes>, Status>>) -> Result<(), Status> {
        let Some(data) = frame.transpose()?.and_then(|frame| frame.into_data().ok()) else {
            return Err(Status::ok(""));
        };
        self.decoder.push(&data);
        while let Some(request) = self.decoder.next()? {
            if self.identity.is_none() {
                self.start(&request)?;
            }
            let rejection = lock(&self.state).delta.receive(request)?;
            let reasons = rejection.as_ref().map(|_| lock(&self.state).delta.listener_rejections());
            if reasons.is_some_and(|reasons| self.log.reject(reasons)) {
                self.configure()?;
            }
            if let Some((Rejection { kind, name, reason }, identity)) = rejection.zip(self.identity.as_ref())
            {
                self.xds.rejections.add(1);
                let (proxy, name, reason) = (&*identity.id, &*name, &*reason);
                tracing::warn!(proxy, ?kind, name, reason, "Envoy has rejected a part of its configuration");
            }
        }
        Ok(())
    }

    /// Finds out from the first request which proxy this is.
    fn start(&mut self, request: &Request) -> Result<(), Status> {
        let identity = Identity::decode(request.node.clone())?;
        if identity.node.is_empty()
            || identity.node.eq_ignore_ascii_case(&self.xds.cluster.identity().node_name)
        {
            self.local_changes = Some(self.xds.registrations.changes());
        } else if let Some(server) = self.xds.cluster.server() {
            self.departure = Some(server.proxy_streams().departures().due(lock(&self.state).peer).boxed());
        }
        lock(&self.state).identity = identity.clone();
        self.identity = Some(identity);
        self.read_registration();
        self.configure()
    }

    /// Reads the registration on this agent. Returns whether it has changed.
    fn read_registration(&mut self) -> bool {
        let identity = self.identity.as_ref().filter(|_| self.local_changes.is_some());
        let local = identity.and_then(|identity| self.xds.registrations.service(&identity.id));
        std::mem::replace(&mut self.local, local) != self.local
    }

    /// Applies this change and those that have already followed it.
    fn apply_changes(&mut self, first: Reading) -> Result<(), Status> {
        let (mut next, mut is_outdated) = (Some(first), false);
        while let Some(reading) = next {
            match self.endpoints.get(&reading.subject).filter(|_| reading.snapshot.is_some()) {
                Some(names) => {
                    let mut state = lock(&self.state);
                    names.iter().for_each(|name| state.delta.replace(self.xds.endpoints(name, &reading)));
                }
                None => is_outdated = true,
            }
            next = is_outdated.then(|| self.inputs.changed().now_or_never()).flatten();
        }
        if is_outdated { self.configure() } else { Ok(()) }
    }

    /// Computes the whole configuration again.
    fn configure(&mut self) -> Result<(), Status> {
        let Some(identity) = &self.identity else { return Ok(()) };
        let mut gathering = Gathering::new(&self.xds, &mut self.inputs);
        let (result, proxy) = (gathering.run(identity, self.local.as_ref(), &mut self.log), gathering.proxy);
        self.inputs.remove_unused();
        let mut state = lock(&self.state);
        match result {
            Ok(gathered) => {
                state.delta.configure(gathered.config);
                (self.endpoints, state.warnings, state.obstacle) =
                    (gathered.endpoints, gathered.warnings, None);
            }
            Err(Obstacle::Wait(reason)) => (self.endpoints, state.obstacle) = (AHashMap::new(), Some(reason)),
            Err(Obstacle::Refuse(status)) => {
                drop(state);
                if lock(&self.xds.registry).set_refusal(identity, Some(status.message())) {
                    let (proxy, reason) = (&*identity.id, status.message());
                    tracing::warn!(proxy, reason, "an Envoy proxy gets no configuration");
                }
                return Err(status);
            }
        }
        if state.proxy != proxy {
            let open = |Authorized { node, id, .. }: &Authorized| {
                Some(self.xds.cluster.server()?.proxy_streams().open(node.as_ref()?, id))
            };
            (self.presence, state.proxy) = (proxy.as_ref().and_then(open), proxy);
            drop(state);
            lock(&self.xds.registry).set_refusal(identity, None);
        }
        Ok(())
    }
}

impl Drop for Stream {
    fn drop(&mut self) {
        lock(&self.xds.registry).remove(self.key);
    }
}

/// Waits for a future. Without one, it never returns.
async fn or_never<T>(future: Option<impl Future<Output = T>>) -> T {
    match future {
        Some(future) => future.await,
        None => pending().await,
    }
}
