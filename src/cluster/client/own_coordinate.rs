//! Sends the network coordinate of this node from a client agent to a server.

use std::sync::{Mutex, PoisonError};

use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use crate::{catalog::NodeCoordinate, cluster::tokens::agent::AgentTokens, rpc};

/// Latest network coordinate of this node that has not been sent to a server. A lost update is not retried,
/// because a newer one follows.
#[derive(Default)]
pub struct OwnCoordinate {
    latest: Mutex<Option<NodeCoordinate>>,
    updated: Notify,
}

impl OwnCoordinate {
    pub fn put(&self, coordinate: NodeCoordinate) {
        *self.latest.lock().unwrap_or_else(PoisonError::into_inner) = Some(coordinate);
        self.updated.notify_one();
    }

    /// Sends each new coordinate to a server, until `stop`.
    pub async fn run(&self, rpc: &rpc::Client, tokens: &AgentTokens, stop: CancellationToken) {
        while stop.run_until_cancelled(self.updated.notified()).await.is_some() {
            let latest = self.latest.lock().unwrap_or_else(PoisonError::into_inner).take();
            let Some(coordinate) = latest else { continue };
            if let Some(Err(error)) =
                stop.run_until_cancelled(rpc.coordinate(&coordinate, &tokens.own())).await
            {
                tracing::debug!(%error, "failed to send the network coordinate of this node to a server");
            }
        }
    }
}
