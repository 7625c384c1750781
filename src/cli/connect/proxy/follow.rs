//! Follows a value of the agent with blocking queries.

use std::{convert::Infallible, time::Duration};

use tokio::time::sleep;

use super::awaited::Awaited;
use crate::client::Client;
use lictor_client::{ClientError, Request, Response};
use lictor_io::backoff::Backoff;

/// Maximum time of a blocking query.
pub const WAIT: Duration = Duration::from_secs(60);
/// Pauses after consecutive errors. They are short, because the agent is on the same host.
pub const RETRY: Backoff = Backoff::doubling(Duration::from_millis(50), Duration::from_secs(1));

/// Sends requests for ever. `request` gets the index of the last response, or 0 after an error. `receive` uses a result,
/// and returns its index. `subject` is the name of the value in the log.
pub async fn follow(
    client: &Client,
    subject: &str,
    request: &dyn Fn(u64) -> Request,
    receive: &dyn Fn(Result<Response, ClientError>) -> Result<u64, ClientError>,
) -> Infallible {
    let (mut index, mut failures, mut logged) = (0, 0, None);
    let mut awaited = Some(Awaited::new(subject));
    loop {
        match receive(client.ok(request(index)).await) {
            Ok(new_index) => {
                awaited = None;
                if logged.take().is_some() {
                    tracing::info!("Received {subject} from the agent");
                }
                // An agent that stops does not wait.
                if index == new_index.max(1) {
                    sleep(RETRY.first).await;
                }
                (index, failures) = (new_index.max(1), 0);
            }
            Err(error) => {
                awaited.get_or_insert_with(|| Awaited::new(subject));
                let status = if let ClientError::Status(code, _) = error { code } else { 0 };
                if logged.replace(status) != Some(status) {
                    tracing::warn!(%error, "Failed to read {subject}; retrying");
                }
                sleep(RETRY.pause(failures)).await;
                (index, failures) = (0, failures.saturating_add(1));
            }
        }
    }
}
