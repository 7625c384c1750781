//! A lock with one holder: a session that has acquired the key `PREFIX/.lock`.

use std::time::Duration;

use tokio::time::Instant;

use super::{
    lease::CONFIRM_WAIT,
    protocol::{PAUSE, Protocol, Refusal, WAIT, read},
};
use crate::{
    client::Client,
    kv::{Entry, path},
};
use lictor_client::{ClientError, Request};

/// Flags that mark the key as a mutex. The value is Consul's.
const FLAGS: u64 = 3_304_740_253_564_472_344;

pub struct Mutex {
    key: String,
}

impl Mutex {
    pub fn new(prefix: &str) -> Mutex {
        Mutex { key: format!("{prefix}/.lock").trim_start_matches('/').into() }
    }

    async fn read(
        &self,
        client: &Client,
        index: u64,
        wait: Duration,
    ) -> Result<(Option<Entry>, u64), ClientError> {
        let (entries, new_index) = read(client, Request::get(path(&self.key)), index, wait).await?;
        Ok((entries.into_iter().next(), new_index))
    }
}

impl Protocol for Mutex {
    fn key(&self) -> &str {
        &self.key
    }

    async fn acquire(&self, client: &Client, session: &str) -> Result<Instant, Refusal> {
        let (mut index, mut wait) = (0, WAIT);
        loop {
            let (entry, new_index) = self.read(client, index, wait).await?;
            match entry {
                Some(entry) if entry.flags != FLAGS => {
                    return Err(Refusal::Unusable("Existing key does not match lock use".into()));
                }
                Some(entry) if !entry.session.is_empty() && entry.session != session => {
                    (index, wait) = (new_index.max(1), WAIT)
                }
                _ => {
                    let sent = Instant::now();
                    let acquire = Request::put(path(&self.key)).with("acquire", session);
                    if client.ok(acquire.with("flags", FLAGS.to_string())).await?.is_true() {
                        return Ok(sent);
                    }
                    // Either another client was faster, which changes the key, or the previous holder was
                    // lost and the servers reject new ones for a while.
                    (index, wait) = (new_index.max(1), PAUSE);
                }
            }
        }
    }

    async fn is_held(&self, client: &Client, session: &str, index: u64) -> Result<(bool, u64), ClientError> {
        let (entry, new_index) = self.read(client, index, CONFIRM_WAIT).await?;
        Ok((entry.is_some_and(|entry| entry.session == session), new_index))
    }

    async fn release(&self, client: &Client, session: &str) -> Result<(), ClientError> {
        let release = Request::put(path(&self.key)).with("release", session);
        client.ok(release.with("flags", FLAGS.to_string())).await.map(drop)
    }

    async fn clean_up(&self, client: &Client) -> Result<bool, Refusal> {
        let (entry, _) = self.read(client, 0, Duration::ZERO).await?;
        match entry {
            None => Ok(true),
            Some(entry) if entry.flags != FLAGS || !entry.session.is_empty() => Ok(false),
            Some(entry) => {
                let remove = Request::delete(path(&self.key)).with("cas", entry.modify_index.to_string());
                Ok(client.ok(remove).await?.is_true())
            }
        }
    }
}
