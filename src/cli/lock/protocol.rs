//! What the two kinds of lock have in common.

use std::time::Duration;

use tokio::time::Instant;

use crate::{
    client::Client,
    kv::{self, Entry},
};
use lictor_client::{ClientError, Request};

/// Maximum time of a blocking query.
pub const WAIT: Duration = Duration::from_secs(15);
/// Time until the next attempt. After the session of a holder was lost, servers reject new ones for a while.
pub const PAUSE: Duration = Duration::from_secs(5);

/// Reason why the lock cannot be acquired.
#[derive(Debug, thiserror::Error)]
pub enum Refusal {
    #[error("{0}")]
    Client(#[from] ClientError),
    /// The key exists for another purpose, or the lock cannot be used.
    #[error("{0}")]
    Unusable(String),
    #[error("the session was lost")]
    SessionLost,
}

impl Refusal {
    /// Returns whether the agent or the servers are unavailable, so that a later attempt can succeed.
    pub fn is_temporary(&self) -> bool {
        matches!(self, Refusal::Client(ClientError::Failed(_) | ClientError::Status(429 | 500.., _)))
    }
}

/// How sessions share the lock.
pub trait Protocol {
    /// Returns the key that clients of the lock agree on.
    fn key(&self) -> &str;

    /// Waits until the session holds the lock. Returns when the request was sent that confirmed this. After an error,
    /// it can be repeated with the same session.
    async fn acquire(&self, client: &Client, session: &str) -> Result<Instant, Refusal>;

    /// Returns whether the session holds the lock, and the index. Waits a short time for a change after `index`.
    async fn is_held(&self, client: &Client, session: &str, index: u64) -> Result<(bool, u64), ClientError>;

    async fn release(&self, client: &Client, session: &str) -> Result<(), ClientError>;

    /// Deletes the key unless another client uses it. Returns whether it is gone.
    async fn clean_up(&self, client: &Client) -> Result<bool, Refusal>;
}

/// Reads keys, and waits until they are newer than `index`. The read is consistent, because a stale one could
/// show an old holder.
pub async fn read(
    client: &Client,
    request: Request,
    index: u64,
    wait: Duration,
) -> Result<(Vec<Entry>, u64), ClientError> {
    kv::read(client, request.with("consistent", "").newer_than(index, wait)).await
}
