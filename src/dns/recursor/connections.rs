//! Keeps encrypted connections to recursors open. All queries to a recursor share one connection.
//!
//! Each connection has a task, which opens it, sends the queries and assigns the responses to them.

use std::{
    collections::HashMap,
    io,
    sync::{Arc, Mutex},
    time::Duration,
};

use futures_util::FutureExt;
use hickory_net::NetError;
use tokio::{
    runtime::Handle,
    sync::{mpsc, oneshot},
    time,
};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use super::encrypted::{Connection, Exchange};
use crate::settings::{Protocol, Recursor};
use lictor_io::{
    mutex::lock,
    net::{
        self,
        tls::{self, HandshakeLog, Tls},
    },
};

/// The open connections to recursors.
pub struct Connections {
    runtime: Handle,
    tasks: TaskTracker,
    stop: CancellationToken,
    tls: Option<Arc<Tls>>,
    /// Queues of the connections' tasks.
    queues: Mutex<HashMap<Recursor, mpsc::Sender<Exchange>>>,
    log: HandshakeLog,
}

/// Maximum number of queries in the queue of a connection. Further ones wait until there is space.
const QUEUE_MAX: usize = 256;
/// Time limit for opening a connection. Queries may give up before, and later ones use the connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

impl Connections {
    pub fn new(runtime: Handle, tasks: TaskTracker, stop: CancellationToken, tls: Option<Arc<Tls>>) -> Self {
        Connections { runtime, tasks, stop, tls, queues: Mutex::default(), log: HandshakeLog::default() }
    }

    /// Closes the connections to all recursors except these, as soon as their queries have responses.
    pub fn retain(&self, recursors: &[&Recursor]) {
        lock(&self.queues).retain(|recursor, _| recursors.contains(&recursor));
    }

    /// Sends a query and returns the response. The caller must limit the time.
    pub async fn exchange(
        self: &Arc<Self>,
        recursor: &Recursor,
        query: Vec<u8>,
        timeout: Duration,
    ) -> io::Result<Vec<u8>> {
        // Recursors close unused connections, possibly while a query is on its way.
        for _ in 0..2 {
            let (response, received) = oneshot::channel();
            let exchange = Exchange { query: query.clone(), response, timeout };
            if self.queue(recursor).send(exchange).await.is_ok()
                && let Ok(response) = received.await
            {
                return response.inspect_err(|error| {
                    // For example an HTTP status. Other errors say that there is no connection, and are logged
                    // elsewhere.
                    if matches!(error.kind(), io::ErrorKind::Other | io::ErrorKind::InvalidData) {
                        self.log
                            .warn(None, &format!("no usable response from the recursor {recursor}: {error}"));
                    }
                });
            }
        }
        Err(io::ErrorKind::ConnectionAborted.into())
    }

    /// Returns the queue of the connection to a recursor. Starts to open a connection if there is none.
    fn queue(self: &Arc<Self>, recursor: &Recursor) -> mpsc::Sender<Exchange> {
        let mut queues = lock(&self.queues);
        if let Some(queue) = queues.get(recursor).filter(|queue| !queue.is_closed()) {
            return queue.clone();
        }
        let (queue, exchanges) = mpsc::channel(QUEUE_MAX);
        queues.insert(recursor.clone(), queue.clone());
        let (connections, recursor) = (self.clone(), recursor.clone());
        let task = async move {
            let stop = connections.stop.clone();
            stop.run_until_cancelled(connections.serve(&recursor, exchanges)).await;
        };
        self.tasks.spawn_on(task.boxed(), &self.runtime);
        queue
    }

    /// Opens a connection and uses it until one side closes it.
    async fn serve(&self, recursor: &Recursor, mut exchanges: mpsc::Receiver<Exchange>) {
        let error = match time::timeout(CONNECT_TIMEOUT, self.connect(recursor)).await {
            Ok(Ok(connection)) => {
                connection.serve(exchanges).await;
                return tracing::debug!(%recursor, "the connection to a recursor was closed");
            }
            Ok(Err(error)) => error.kind(),
            Err(_) => io::ErrorKind::TimedOut,
        };
        exchanges.close();
        while let Some(exchange) = exchanges.recv().await {
            let _gave_up = exchange.response.send(Err(error.into()));
        }
    }

    async fn connect(&self, recursor: &Recursor) -> io::Result<Connection> {
        let clients = self.tls.as_ref().map_or_else(Arc::default, |tls| tls.current().recursors.clone());
        let stream = net::Stream::connect(recursor.addr).await?;
        stream.close_if_peer_dies()?;
        let connected = match &recursor.protocol {
            Protocol::Plain | Protocol::Tcp | Protocol::HostStub | Protocol::Inherited { .. } => {
                Connection::tls(stream, clients.for_tls(), recursor.addr.ip().into()).await
            }
            Protocol::Tls(name) => Connection::tls(stream, clients.for_tls(), name.clone()).await,
            Protocol::Https(name, uri) => {
                Connection::https(stream, clients.for_https(), name.clone(), uri).await
            }
        };
        connected.map_err(|error| {
            self.log.add(&recursor.to_string(), None, &describe(&error));
            io::ErrorKind::ConnectionAborted.into()
        })
    }
}

/// Returns why the handshake with a recursor failed.
fn describe(error: &NetError) -> String {
    let NetError::Io(error) = error else { return error.to_string() };
    match error.get_ref().and_then(|inner| inner.downcast_ref()) {
        Some(rustls::Error::InvalidCertificate(error)) => format!(
            "{}; recursors are verified with the authorities that the system trusts, and with lictor.dns.tls.recursor_ca_file",
            tls::certificate_error(error)
        ),
        _ => tls::explain(error),
    }
}
