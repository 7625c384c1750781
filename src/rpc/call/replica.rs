//! The calls that ask for a replica of the catalog. Each has a connection of its own.

use std::{net::SocketAddr, time::Duration};

use futures_util::future::BoxFuture;
use hyper::rt::Executor;
use tokio::time::{sleep, timeout};

use super::{Client, PEER_WAIT, ReplicaDials};
use crate::{call_error::CallError, replica::ReplicaRequest, replica_connection::ReplicaStream};
use lictor_catalog::Text;

/// Maximum number of times that [`Client::prepare_replicas`] asks each server.
const PREPARE_ATTEMPTS: usize = 60;
/// Pause between the attempts of [`Client::prepare_replicas`].
const PREPARE_PAUSE: Duration = Duration::from_secs(1);

impl Client {
    /// Asks a server for a replica of its catalog, or for the changes since an index. Each server is tried once.
    /// The servers in `avoided` are tried last, in this order.
    pub fn replica<'a>(
        &'a self,
        request: ReplicaRequest,
        avoided: &'a [SocketAddr],
    ) -> BoxFuture<'a, Result<ReplicaStream, CallError>> {
        Box::pin(async move { ReplicaDials::default().ask_each(self, request, avoided).await })
    }

    /// Asks all servers to create a replica of another datacenter, in the background. A server that refuses, because it
    /// does not know the datacenter yet, is asked again.
    pub fn prepare_replicas(&self, datacenter: &Text) {
        let request = ReplicaRequest {
            is_preparation: true,
            datacenter: datacenter.clone(),
            ..ReplicaRequest::default()
        };
        let (client, mut accepted) = (self.clone(), Vec::new());
        self.shared.tasks.execute(async move {
            for _ in 0..PREPARE_ATTEMPTS {
                let mut asked = accepted.clone();
                while let Some(server) = client.server_except(&asked) {
                    let open = ReplicaStream::open(client.connector(), server, &request);
                    match timeout(PEER_WAIT, open).await.unwrap_or(Err(CallError::TimedOut)) {
                        Ok(_) => accepted.push(server),
                        Err(error) => tracing::debug!(
                            %server, %error, "a server cannot prepare the replica of another datacenter"
                        ),
                    }
                    asked.push(server);
                }
                if accepted.len() == asked.len() {
                    return;
                }
                sleep(PREPARE_PAUSE).await;
            }
        });
    }
}
