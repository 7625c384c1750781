//! Brings back the keys with a prefix. It reads a batch of current keys, and then writes with check-and-set. Taking a lock
//! changes the index of a key, so no write can hit a key that was locked in between.

use std::{collections::BTreeMap, slice, sync::Arc};

use base64::{Engine, prelude::BASE64_STANDARD};
use serde::Deserialize;

use super::{
    decision::{Decision, Mode},
    source::Source,
};
use crate::{
    client::Client,
    failure::{Failure, Outcome},
    import::write::commit,
    kv::{self, transfer::fits_in_path},
    lock::semaphore,
    output::{count, print, print_error, report},
};
use lictor_catalog::{Behavior, Catalog, Entry, config_entry::to_json};
use lictor_client::{ClientError, Request};
use lictor_consul::import::plan::{BYTES_MAX, OPERATIONS_MAX};

struct Recovery<'a> {
    client: &'a Client,
    mode: Mode,
    counts: BTreeMap<Decision, usize>,
    /// Number of keys that have a result.
    done: usize,
    all: usize,
}

/// A key of the snapshot.
struct Saved {
    entry: Arc<Entry>,
    /// The key as a JSON string.
    quoted_key: String,
    /// The value in base64.
    value: String,
}

struct Write<'a> {
    saved: &'a Saved,
    /// The index that the key must still have. 0 means that it must not exist.
    index: u64,
    decision: Decision,
}

#[derive(Deserialize)]
struct ReadResults {
    #[serde(rename = "Results")]
    results: Vec<ReadResult>,
}

#[derive(Deserialize)]
struct ReadResult {
    #[serde(rename = "KV")]
    entry: kv::Entry,
}

/// Number of keys that are listed for each result. Further ones are only counted, except in a dry run.
const LISTED_MAX: usize = 20;
/// Number of keys between two lines about the progress.
const PROGRESS_KEYS: usize = 10_000;
/// Number of failed keys at which the command gives up.
const FAILURES_MAX: usize = 100;

pub async fn recover(client: &Client, mut source: Source, prefix: &str, mode: Mode) -> Outcome {
    if source.key_count == 0 {
        return Err(source.lacks(&format!("key with the prefix {prefix:?}")));
    }
    let mut recovery = Recovery { client, mode, counts: BTreeMap::new(), done: 0, all: source.key_count };
    let outcome = recovery.run(&mut source, prefix).await;
    for (decision, keys) in &recovery.counts {
        print(format_args!("{}: {}", mode.title(*decision), count(*keys, "key")))?;
    }
    outcome?;
    match recovery.counts.get(&Decision::Failed) {
        Some(keys) => {
            Err(Failure::new(format!("Error recovering keys: {} could not be written", count(*keys, "key"))))
        }
        None => Ok(()),
    }
}

impl Recovery<'_> {
    async fn run(&mut self, source: &mut Source, prefix: &str) -> Outcome {
        let interrupted = |error| {
            Failure::new(format!("Error recovering keys: {error}\nIt is safe to run the command again."))
        };
        let catalog = source.catalog.clone();
        let mut batch = Vec::new();
        let mut batch_bytes = 0;
        for entry in source.entries(prefix.as_bytes())? {
            let entry = entry?;
            if belongs_to_session(&catalog, &entry) {
                self.record(&entry, Decision::OfSession);
                continue;
            }
            let Ok(key) = str::from_utf8(&entry.key) else {
                self.fail(&entry, "its name is not UTF-8");
                continue;
            };
            let saved =
                Saved { quoted_key: to_json(&key), value: BASE64_STANDARD.encode(&*entry.value), entry };
            let bytes = saved.quoted_key.len() + saved.value.len();
            if batch.len() == OPERATIONS_MAX || batch_bytes + bytes > BYTES_MAX {
                self.recover_batch(&batch).await.map_err(interrupted)?;
                batch.clear();
                batch_bytes = 0;
            }
            batch.push(saved);
            batch_bytes += bytes;
        }
        self.recover_batch(&batch).await.map_err(interrupted)
    }

    async fn recover_batch(&mut self, batch: &[Saved]) -> Result<(), ClientError> {
        if batch.is_empty() {
            return Ok(());
        }
        // Compare with the current keys.
        let mut writes = Vec::new();
        for (saved, current) in batch.iter().zip(read(self.client, batch).await?) {
            let decision = saved.compare(&current, self.mode);
            if self.mode.writes(decision) {
                writes.push(Write { saved, index: current.modify_index, decision });
            } else {
                self.record(&saved.entry, decision);
            }
        }
        // Write them together.
        let operations: Vec<String> = writes.iter().map(Write::operation).collect();
        if writes.len() > 1 && commit(self.client, &operations).await?.is_none() {
            writes.iter().for_each(|write| self.record(&write.saved.entry, write.decision));
            return Ok(());
        }
        // A rejected transaction changes nothing, and one key must not hold up the others.
        for write in &writes {
            match write.send_alone(self.client).await? {
                Ok(decision) => self.record(&write.saved.entry, decision),
                Err(reason) if self.counts.get(&Decision::Failed) >= Some(&FAILURES_MAX) => {
                    return Err(ClientError::Failed(reason));
                }
                Err(reason) => self.fail(&write.saved.entry, &reason),
            }
        }
        Ok(())
    }

    fn fail(&mut self, entry: &Entry, reason: &str) {
        print_error(format_args!("Cannot write {:?}: {reason}", entry.key.to_string()));
        self.record(entry, Decision::Failed);
    }

    /// Counts the result of a key, and shows the progress.
    fn record(&mut self, entry: &Entry, decision: Decision) {
        let keys = self.counts.entry(decision).or_default();
        *keys += 1;
        let is_listed = match decision {
            Decision::Equal | Decision::Failed => false,
            _ => self.mode.is_dry_run || *keys <= LISTED_MAX,
        };
        if is_listed {
            report(format_args!("{}: {:?}", self.mode.title(decision), entry.key.to_string()));
        }
        self.done += 1;
        if self.done.is_multiple_of(PROGRESS_KEYS) {
            print_error(format_args!("{} of {} keys done", self.done, self.all));
        }
    }
}

impl Saved {
    fn compare(&self, current: &kv::Entry, mode: Mode) -> Decision {
        if !current.session.is_empty() || current.flags == semaphore::FLAGS {
            return Decision::Locked;
        }
        let is_equal =
            current.flags == self.entry.flags && current.value.as_deref().unwrap_or("") == self.value;
        mode.decide((current.modify_index > 0).then_some(is_equal))
    }
}

impl Write<'_> {
    fn operation(&self) -> String {
        let Saved { entry, quoted_key, value } = self.saved;
        let flags = entry.flags;
        let index = self.index;
        format!(
            r#"{{"KV":{{"Verb":"cas","Key":{quoted_key},"Value":"{value}","Flags":{flags},"Index":{index}}}}}"#
        )
    }

    /// Writes only this key. The inner error says why the servers have rejected it.
    async fn send_alone(&self, client: &Client) -> Result<Result<Decision, String>, ClientError> {
        let entry = &self.saved.entry;
        let key = entry.key.to_string();
        if !fits_in_path(&key) {
            return Ok(match commit(client, [&self.operation()]).await? {
                None => Ok(self.decision),
                Some(rejection) if rejection.is_outdated => Ok(Decision::Changed),
                Some(rejection) => Err(rejection.text),
            });
        }
        // The largest values do not fit into a transaction.
        let request = Request::put(kv::path(&key))
            .with("cas", self.index.to_string())
            .with("flags", entry.flags.to_string());
        match client.ok(request.body(entry.value.to_vec())).await {
            Ok(response) if response.is_true() => Ok(Ok(self.decision)),
            Ok(_) => Ok(Ok(Decision::Changed)),
            Err(ClientError::Status(400 | 413, text)) => Ok(Err(text)),
            Err(error) => Err(error),
        }
    }
}

/// Returns whether a key of the snapshot would have ended with its session, or is a part of a semaphore.
fn belongs_to_session(snapshot: &Catalog, entry: &Entry) -> bool {
    let is_deleted_with =
        |id| snapshot.session(id).is_none_or(|session| session.behavior == Behavior::Delete);
    // Some libraries write the list of a semaphore's holders without the flags.
    let lists_holders = entry.key.ends_with(b".lock") && entry.value.to_string().contains(r#""Holders""#);
    entry.session.is_some_and(is_deleted_with) || entry.flags == semaphore::FLAGS || lists_holders
}

/// Returns the current entry of each key. That of a missing key has the index 0.
async fn read(client: &Client, batch: &[Saved]) -> Result<Vec<kv::Entry>, ClientError> {
    match read_together(client, batch).await {
        // The current values are too large for one response.
        Err(ClientError::Status(413, _)) => {}
        result => return result,
    }
    let mut entries = Vec::new();
    for saved in batch {
        entries.extend(read_together(client, slice::from_ref(saved)).await?);
    }
    Ok(entries)
}

async fn read_together(client: &Client, batch: &[Saved]) -> Result<Vec<kv::Entry>, ClientError> {
    let operation =
        |saved: &Saved| format!(r#"{{"KV":{{"Verb":"get-or-empty","Key":{}}}}}"#, saved.quoted_key);
    let operations: Vec<String> = batch.iter().map(operation).collect();
    let request = Request::put("/v1/txn").body(format!("[{}]", operations.join(",")));
    let ReadResults { results } = client.read(request).await?;
    if results.len() != batch.len() {
        return Err(
            client.refusal(403, "Permission denied: the token needs key:write for all these keys".into())
        );
    }
    Ok(results.into_iter().map(|result| result.entry).collect())
}
