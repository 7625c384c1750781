//! The session that holds a lock.

use std::time::Duration;

use serde::Deserialize;
use serde_json::json;
use tokio::time::{Instant, sleep_until, timeout};

use super::lease::LOCK_DELAY;
use crate::client::Client;
use lictor_client::{ClientError, Request};

/// TTL of the session. Servers end it at the latest after twice this time without a renewal.
const TTL: Duration = Duration::from_secs(15);
const RENEWAL_PAUSE: Duration = Duration::from_secs(1);

#[derive(Deserialize)]
pub struct Session {
    #[serde(rename = "ID")]
    pub id: String,
    /// Time of the creation or the last renewal.
    #[serde(skip, default = "Instant::now")]
    renewed: Instant,
}

impl Session {
    pub async fn create(client: &Client, name: &str) -> Result<Session, ClientError> {
        let [ttl, lock_delay] = [TTL, LOCK_DELAY].map(|time| format!("{}s", time.as_secs()));
        let body = json!({ "Name": name, "TTL": ttl, "LockDelay": lock_delay });
        client.read(Request::put("/v1/session/create").body(body.to_string())).await
    }

    /// Renews the session regularly. Returns when it has ended, or when it could not be renewed in time.
    pub async fn renew_regularly(&mut self, client: &Client) {
        loop {
            sleep_until(self.renewed + TTL / 2).await;
            if timeout(TTL, self.renew(client)).await != Ok(true) {
                return;
            }
            self.renewed = Instant::now();
        }
    }

    /// Renews the session, with retries after errors. Returns `false` if it no longer exists.
    async fn renew(&self, client: &Client) -> bool {
        loop {
            let request = Request::put(format!("/v1/session/renew/{}", self.id)).deadline(TTL / 3);
            match client.ok(request).await {
                Ok(_) => return true,
                Err(ClientError::Status(404, _)) => return false,
                Err(_) => tokio::time::sleep(RENEWAL_PAUSE).await,
            }
        }
    }

    /// Ends the session. If this fails, the session expires.
    pub async fn destroy(&self, client: &Client) {
        let request = Request::put(format!("/v1/session/destroy/{}", self.id));
        let _ignored = client.ok(request).await;
    }
}
