//! A lock with several holders.
//!
//! The key `PREFIX/.lock` contains the list of holders and their maximum number. Each client also holds a key
//! `PREFIX/SESSION`, which shows that its session still exists. Clients change the list with check-and-set,
//! and remove holders without such a key. The program of such a holder may still run. So it is removed only after the
//! lock delay of its key, which is over when another session can lock that key.

use std::{collections::BTreeMap, time::Duration};

use base64::{Engine, prelude::BASE64_STANDARD};
use serde::{Deserialize, Serialize};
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

/// Flags that mark the keys as parts of a semaphore. The value is Consul's.
pub const FLAGS: u64 = 16_210_313_421_097_356_768;

pub struct Semaphore {
    key: String,
    prefix: String,
    contender: String,
    limit: u64,
}

/// Content of the key `.lock`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Holders {
    limit: u64,
    holders: BTreeMap<String, bool>,
}

/// The list of holders as it was read.
#[derive(Debug, PartialEq)]
struct HolderList {
    list: Holders,
    /// The holders in the list whose session has ended.
    ended: Vec<String>,
    /// Index of the last change of the list. 0 if it does not exist yet.
    modify_index: u64,
}

impl Semaphore {
    pub fn new(prefix: &str, limit: u64, session: &str) -> Semaphore {
        let prefix = format!("{prefix}/").trim_start_matches('/').to_string();
        Semaphore { key: format!("{prefix}.lock"), contender: format!("{prefix}{session}"), prefix, limit }
    }

    /// Reads all keys below the prefix.
    async fn read(
        &self,
        client: &Client,
        index: u64,
        wait: Duration,
    ) -> Result<(Vec<Entry>, u64), ClientError> {
        read(client, Request::get(path(&self.prefix)).with("recurse", ""), index, wait).await
    }

    async fn write(&self, client: &Client, current: &HolderList) -> Result<bool, ClientError> {
        let list =
            serde_json::to_string(&current.list).map_err(|error| ClientError::Failed(error.to_string()))?;
        let write = Request::put(path(&self.key)).with("cas", current.modify_index.to_string());
        Ok(client.ok(write.with("flags", FLAGS.to_string()).body(list)).await?.is_true())
    }

    /// Deletes the key of a holder whose session has ended, unless its lock delay still runs. Returns whether it did.
    async fn remove_after_delay(
        &self,
        client: &Client,
        holder: &str,
        session: &str,
    ) -> Result<bool, ClientError> {
        let key = path(&format!("{}{holder}", self.prefix));
        let acquire = Request::put(&key).with("acquire", session).with("flags", FLAGS.to_string());
        let is_over = client.ok(acquire).await?.is_true();
        if is_over {
            client.ok(Request::delete(key)).await?;
        }
        Ok(is_over)
    }

    fn holder_list(&self, entries: &[Entry]) -> Result<HolderList, Refusal> {
        let Some(entry) = entries.iter().find(|entry| entry.key == self.key) else {
            return Ok(HolderList {
                list: Holders { limit: self.limit, holders: BTreeMap::new() },
                ended: Vec::new(),
                modify_index: 0,
            });
        };
        if entry.flags != FLAGS {
            return Err(Refusal::Unusable("Existing key does not match semaphore use".into()));
        }
        let bytes = BASE64_STANDARD.decode(entry.value.as_deref().unwrap_or("")).unwrap_or_default();
        let list: Result<Holders, _> = serde_json::from_slice(&bytes);
        let list = list
            .map_err(|error| Refusal::Unusable(format!("{}: found no list of holders: {error}", self.key)))?;
        if list.limit != self.limit {
            let text = format!("semaphore limit conflict (lock: {}, local: {})", list.limit, self.limit);
            return Err(Refusal::Unusable(text));
        }
        let is_alive = |session: &str| {
            let key = format!("{}{session}", self.prefix);
            entries.iter().any(|entry| entry.key == key && entry.session == session)
        };
        let ended = list.holders.keys().filter(|session| !is_alive(session)).cloned().collect();
        Ok(HolderList { list, ended, modify_index: entry.modify_index })
    }
}

impl Protocol for Semaphore {
    fn key(&self) -> &str {
        &self.key
    }

    async fn acquire(&self, client: &Client, session: &str) -> Result<Instant, Refusal> {
        let contend = Request::put(path(&self.contender)).with("acquire", session);
        if !client.ok(contend.with("flags", FLAGS.to_string())).await?.is_true() {
            return Err(Refusal::Unusable("failed to make contender entry".into()));
        }
        let (mut index, mut wait) = (0, WAIT);
        loop {
            let (entries, new_index) = self.read(client, index, wait).await?;
            let mut current = self.holder_list(&entries)?;
            wait = WAIT;
            for holder in &current.ended {
                match self.remove_after_delay(client, holder, session).await? {
                    true => drop(current.list.holders.remove(holder)),
                    // The end of a lock delay changes no key.
                    false => wait = PAUSE,
                }
            }
            current.list.holders.insert(session.into(), true);
            if current.list.holders.len() as u64 > self.limit {
                index = new_index.max(1);
                continue;
            }
            if self.write(client, &current).await? {
                // Unlike locking a key, that write does not show that the session still exists.
                let sent = Instant::now();
                let (is_held, _) = self.is_held(client, session, 0).await?;
                return if is_held { Ok(sent) } else { Err(Refusal::SessionLost) };
            }
            index = 0;
        }
    }

    async fn is_held(&self, client: &Client, session: &str, index: u64) -> Result<(bool, u64), ClientError> {
        let (entries, new_index) = self.read(client, index, CONFIRM_WAIT).await?;
        let current = self.holder_list(&entries);
        let holds = |current: HolderList| {
            current.list.holders.contains_key(session) && !current.ended.iter().any(|ended| ended == session)
        };
        Ok((current.is_ok_and(holds), new_index))
    }

    async fn release(&self, client: &Client, session: &str) -> Result<(), ClientError> {
        loop {
            let (entries, _) = self.read(client, 0, Duration::ZERO).await?;
            let Ok(mut current) = self.holder_list(&entries) else { break };
            if current.list.holders.remove(session).is_none() || self.write(client, &current).await? {
                break;
            }
        }
        client.ok(Request::delete(path(&self.contender))).await.map(drop)
    }

    async fn clean_up(&self, client: &Client) -> Result<bool, Refusal> {
        let (entries, _) = self.read(client, 0, Duration::ZERO).await?;
        if !entries.iter().any(|entry| entry.key == self.key) {
            return Ok(true);
        }
        let in_use = entries.iter().any(|entry| !entry.session.is_empty());
        match self.holder_list(&entries) {
            Ok(current) if current.list.holders.is_empty() && !in_use => {
                let remove = Request::delete(path(&self.key)).with("cas", current.modify_index.to_string());
                Ok(client.ok(remove).await?.is_true())
            }
            _ => Ok(false),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(key: &str, session: &str, value: &str) -> Entry {
        Entry {
            key: key.into(),
            flags: FLAGS,
            modify_index: 7,
            session: session.into(),
            value: Some(BASE64_STANDARD.encode(value)),
            ..Entry::default()
        }
    }

    #[test]
    fn holders_without_a_session_stay_in_the_list() {
        let semaphore = Semaphore::new("p", 2, "c");
        let list = r#"{"Limit":2,"Holders":{"a":true,"b":true}}"#;
        let entries = [entry("p/.lock", "", list), entry("p/a", "a", ""), entry("p/b", "", "")];
        let current = semaphore.holder_list(&entries).unwrap();
        assert_eq!((&current.ended[..], current.modify_index), (&["b".to_string()][..], 7));
        assert_eq!(serde_json::to_string(&current.list).unwrap(), list);
    }

    #[test]
    fn keys_of_other_locks_are_rejected() {
        let refusal = |entry: Entry, limit| {
            Semaphore::new("p", limit, "c").holder_list(&[entry]).unwrap_err().to_string()
        };
        let list = entry("p/.lock", "", r#"{"Limit":2,"Holders":{}}"#);
        assert_eq!(refusal(list.clone(), 3), "semaphore limit conflict (lock: 2, local: 3)");
        let foreign = Entry { flags: 0, ..list };
        assert_eq!(refusal(foreign, 2), "Existing key does not match semaphore use");
        assert!(refusal(entry("p/.lock", "", "x"), 2).starts_with("p/.lock: found no list of holders"));
    }
}
