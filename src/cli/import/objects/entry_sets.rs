//! Writes the config entries that `lictor import` copies. They are sent as sets, because they depend on each other.

use super::kinds::Object;
use crate::client::Client;
use lictor_client::{ClientError, Request};

/// Maximum size of the entries in one request. It is below the limit of an agent for a body.
const SET_BYTES_MAX: usize = 400 << 10;

/// Writes entries, which may depend on each other. Returns those that lictor rejects, each with the reason.
pub async fn write_entries<'a>(
    client: &Client,
    mut entries: Vec<(&'a Object, String)>,
) -> Result<Vec<(&'a Object, String)>, ClientError> {
    loop {
        let (mut rejected, mut sets) = (Vec::new(), vec![&entries[..]]);
        // A set that is too large or invalid is divided until each rejected entry is alone.
        while let Some(set) = sets.pop().filter(|set| !set.is_empty()) {
            match (set, write_set(client, set).await?) {
                (_, None) => {}
                ([entry], Some(error)) => rejected.push((entry.clone(), error)),
                (_, Some(_)) => sets.extend([&set[set.len() / 2..], &set[..set.len() / 2]]),
            }
        }
        if rejected.len() == entries.len() {
            return Ok(rejected.into_iter().map(|((object, _), error)| (object, error)).collect());
        }
        // They may have needed an entry that was written later.
        entries = rejected.into_iter().map(|(entry, _)| entry).collect();
    }
}

/// Writes entries together. Returns the reason if they were not written.
async fn write_set(client: &Client, set: &[(&Object, String)]) -> Result<Option<String>, ClientError> {
    let items: Vec<&str> = set.iter().map(|(_, json)| &**json).collect();
    let body = match items[..] {
        [item] => item.to_string(),
        _ if items.iter().map(|item| item.len() + 1).sum::<usize>() > SET_BYTES_MAX => {
            return Ok(Some("the set is too large".into()));
        }
        _ => format!("[{}]", items.join(",")),
    };
    // The servers warn of entries that no proxy follows. That is expected here, because the proxies move later.
    let written =
        client.send(Request::put("/v1/config").body(body)).await.and_then(|response| match response.code {
            200 => Ok(()),
            code => Err(client.refusal(code, response.text())),
        });
    match written {
        Ok(_) => Ok(None),
        Err(ClientError::Status(code, text)) => Ok(Some(format!("{text} (status {code})"))),
        Err(error) => Err(error),
    }
}
