//! Reads the events that the servers keep about restores, deletions and lost locks, for `lictor events`.

use std::time::Duration;

use serde_json::json;

use crate::{
    client::Client,
    failure::Outcome,
    output::{print_error, print_exact, print_line},
};
use lictor_client::{ClientError, Request, routes::Event};

/// Time limit for each request. It is short, because the agent's own events are needed most during an outage.
const SERVER_WAIT: Duration = Duration::from_secs(2);

/// Returns the events, oldest first. If they cannot be read, it says so and returns none.
pub async fn read_or_warn(client: &Client) -> Vec<Event> {
    read(client).await.unwrap_or_else(|error| {
        print_error(format_args!("Restores, deletions and lost locks are left out: {error}"));
        Vec::new()
    })
}

/// Asks the leader, which has the newest events, or else any server.
pub async fn read(client: &Client) -> Result<Vec<Event>, ClientError> {
    let request = || Request::get("/v1/operator/events").deadline(SERVER_WAIT);
    match client.read(request().for_administrator()).await {
        // `admin.token` may be outdated.
        Err(ClientError::Status(403, _)) => client.read(request().with("stale", "")).await,
        Err(ClientError::Failed(_) | ClientError::Status(500.., _)) => {
            client.read(request().for_administrator().with("stale", "")).await
        }
        result => result,
    }
}

/// Prints an event of the servers or of the agent.
pub fn print(event: &Event, is_json: bool) -> Outcome {
    let Event { time, status, text, .. } = event;
    if is_json { print_exact(json!(event)) } else { print_line(format!("{time}  {status:<8}  {text}")) }
}
