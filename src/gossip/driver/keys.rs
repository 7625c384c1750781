//! Changes of the keyring in a running pool. An operation is sent to all members as a query. Each member
//! responds after its keyring file is durable. Changes are made one after the other, so that the speed of a
//! disk does not affect their order.

use std::{
    collections::{HashMap, VecDeque},
    path::{Path, PathBuf},
};

use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;

use crate::{Encryption, Key, Keyring, Operation, Query, Report, keyring::KeyringReply};
use lictor_catalog::Text;
use lictor_io::atomic_file;

/// Name of the queries that carry keyring operations.
pub const QUERY: &str = "keyring";

/// Payload of a query. New versions may be added; members that do not know them respond with an error.
#[derive(Serialize, Deserialize)]
enum KeyringQuery {
    V1(Operation),
}

#[derive(Serialize, Deserialize)]
enum KeyringResponse {
    V1(KeyringReply),
}

/// The recipient of an operation's result.
pub enum Recipient {
    Member(Query),
    Caller(oneshot::Sender<Report>),
}

/// Operations that wait for the disk, and queries that wait for other members.
pub struct KeyringOperations {
    file: Option<PathBuf>,
    waiting: VecDeque<(Operation, Recipient)>,
    writing: Option<(Keyring, Recipient)>,
    /// Keys from the servers that are being saved. The other members go on meanwhile, so further ones do not wait for that.
    saving: Option<Keyring>,
    /// Unfinished reports, by query ID.
    pending_reports: HashMap<u64, PendingReport>,
    queries: u64,
}

struct PendingReport {
    report: Report,
    reply: oneshot::Sender<Report>,
}

/// An action that the driver must take.
pub enum Step {
    /// Write the keyring to its file, then call [`KeyringOperations::on_file_written`].
    Write(PathBuf, String),
    /// Use this keyring from now on.
    Use(Keyring),
    Respond(Query, Vec<u8>),
}

/// Maximum number of waiting operations; further ones are rejected.
const WAITING_MAX: usize = 64;
const REPORTS_MAX: usize = 64;

impl KeyringOperations {
    pub fn new(file: Option<PathBuf>) -> KeyringOperations {
        KeyringOperations {
            file,
            waiting: VecDeque::new(),
            writing: None,
            saving: None,
            pending_reports: HashMap::new(),
            queries: 0,
        }
    }

    /// Starts a query that runs an operation on all members. `report` names these members. Returns the query's ID and
    /// payload, or `None` if too many are running.
    pub fn start_query(
        &mut self,
        operation: Operation,
        report: Report,
        reply: oneshot::Sender<Report>,
        own: &Text,
    ) -> Option<(u64, Vec<u8>)> {
        self.pending_reports.retain(|_, pending| !pending.reply.is_closed());
        if self.pending_reports.len() >= REPORTS_MAX {
            respond(
                Recipient::Caller(reply),
                KeyringReply::Refused("too many keyring operations are running; try again later".into()),
                own,
            );
            return None;
        }
        let payload = encode(&KeyringQuery::V1(operation));
        self.queries += 1;
        self.pending_reports.insert(self.queries, PendingReport { report, reply });
        Some((self.queries, payload))
    }

    /// Handles a member's response. After the last response, the report is sent to the caller.
    pub fn on_response(&mut self, query: u64, from: &Text, payload: &[u8], keyring: &Keyring) {
        let Some(pending) = self.pending_reports.get_mut(&query) else { return };
        let result = postcard::from_bytes(payload).map_or_else(
            |_| {
                KeyringReply::Refused(
                    "this agent cannot read the member's response; do both run the same version?".into(),
                )
            },
            |KeyringResponse::V1(result)| result,
        );
        let resolve =
            |key: Key| keyring.keys().iter().find(|own| own.fingerprint() == key).cloned().unwrap_or(key);
        let result = match result {
            KeyringReply::Keys(keys) => KeyringReply::Keys(keys.into_iter().map(resolve).collect()),
            refused => refused,
        };
        pending.report.add(from, result);
        if pending.report.answered >= pending.report.members {
            self.finish_query(query);
        }
    }

    pub fn finish_query(&mut self, query: u64) {
        if let Some(PendingReport { report, reply }) = self.pending_reports.remove(&query) {
            let _caller_gone = reply.send(report);
        }
    }

    /// Handles a query from another member or this one.
    pub fn on_query(&mut self, query: Query, keyring: &Keyring, own: &Text) -> Vec<Step> {
        match postcard::from_bytes(&query.payload) {
            Ok(KeyringQuery::V1(operation)) if !matches!(operation, Operation::Replace(_)) => {
                self.enqueue(operation, Recipient::Member(query), keyring, own)
            }
            _ => {
                let why = KeyringReply::Refused(
                    "this member cannot read the request; do both agents run the same version?".into(),
                );
                vec![Step::Respond(query, encode(&KeyringResponse::V1(why)))]
            }
        }
    }

    pub fn enqueue(
        &mut self,
        operation: Operation,
        to: Recipient,
        keyring: &Keyring,
        own: &Text,
    ) -> Vec<Step> {
        if self.waiting.len() >= WAITING_MAX {
            let why = "too many keyring operations wait for the disk; try again later".into();
            return Vec::from_iter(respond(to, KeyringReply::Refused(why), own));
        }
        self.waiting.push_back((operation, to));
        self.process_queue(keyring, own)
    }

    /// Handles the result of writing the keyring's file.
    pub fn on_file_written(
        &mut self,
        outcome: Result<(), String>,
        keyring: &Keyring,
        own: &Text,
    ) -> Vec<Step> {
        if let Some(saved) = self.saving.take() {
            if let Err(error) = outcome {
                tracing::error!(%error, "cannot save the gossip keyring; its file is unchanged");
            }
            let write = (saved != *keyring).then(|| self.save(keyring)).flatten();
            return write.into_iter().chain(self.process_queue(keyring, own)).collect();
        }
        let Some((after, to)) = self.writing.take() else { return Vec::new() };
        let mut steps = Vec::new();
        let now = match outcome {
            Ok(()) => {
                steps.extend(respond(to, KeyringReply::Keys(after.keys().to_vec()), own));
                // The new keyring is used before the response is sent, because the receiver may use the new
                // key at once.
                steps.insert(0, Step::Use(after.clone()));
                after
            }
            Err(error) => {
                tracing::error!(%error, "cannot save the gossip keyring; its file is unchanged");
                steps.extend(respond(to, KeyringReply::Refused(error), own));
                keyring.clone()
            }
        };
        steps.extend(self.process_queue(&now, own));
        steps
    }

    /// Starts to save keys that are in use, unless a write is running.
    fn save(&mut self, keyring: &Keyring) -> Option<Step> {
        let file = self.file.clone().filter(|_| self.saving.is_none())?;
        Some(Step::Write(file, self.saving.insert(keyring.clone()).json()))
    }

    fn process_queue(&mut self, keyring: &Keyring, own: &Text) -> Vec<Step> {
        let (mut steps, mut now) = (Vec::new(), keyring.clone());
        while self.writing.is_none() {
            let Some((operation, to)) = self.waiting.pop_front() else { break };
            match (now.after(&operation), &self.file) {
                (Err(refusal), _) => {
                    steps.extend(respond(to, KeyringReply::Refused(refusal.to_string()), own))
                }
                (Ok(after), Some(file)) if after != now && !matches!(operation, Operation::Replace(_)) => {
                    if self.saving.is_some() {
                        self.waiting.push_front((operation, to));
                        break;
                    }
                    steps.push(Step::Write(file.clone(), after.json()));
                    self.writing = Some((after, to));
                }
                (Ok(after), _) => {
                    if after != now {
                        steps.push(Step::Use(after.clone()));
                        steps.extend(self.save(&after));
                        now = after;
                    }
                    steps.extend(respond(to, KeyringReply::Keys(now.keys().to_vec()), own));
                }
            }
        }
        steps
    }
}

/// Answers a query on a member that gets its keys from the servers. A removed host can still decrypt the response, so it has
/// only fingerprints.
pub fn answer_under_control(query: Query, keyring: &Keyring) -> Step {
    let reply = match postcard::from_bytes(&query.payload) {
        Ok(KeyringQuery::V1(Operation::List)) => {
            KeyringReply::Keys(keyring.keys().iter().map(Key::fingerprint).collect())
        }
        _ => KeyringReply::Refused("this member takes its keys only from the servers".into()),
    };
    Step::Respond(query, encode(&KeyringResponse::V1(reply)))
}

fn respond(to: Recipient, result: KeyringReply, own: &Text) -> Option<Step> {
    match to {
        Recipient::Member(query) => Some(Step::Respond(query, encode(&KeyringResponse::V1(result)))),
        Recipient::Caller(reply) => {
            let mut report = Report::new([own.clone()].into(), Vec::new());
            report.add(own, result);
            let _caller_gone = reply.send(report);
            None
        }
    }
}

fn encode(value: &impl Serialize) -> Vec<u8> {
    postcard::to_vec(value).expect("serializing to memory does not fail")
}

/// Loads the keyring of a pool from its file. If there is none, it is created with the configured key. With
/// `expects_other_keys`, it is no surprise if the file lacks that key.
///
/// # Errors
/// If the file cannot be read or written, or its content is invalid.
pub fn load_keyring(encryption: &Encryption, expects_other_keys: bool) -> Result<Keyring, String> {
    let from_key = Keyring::new(encryption.key.clone());
    let Some(path) = &encryption.keyring else { return Ok(from_key) };
    match read(path)? {
        Some(saved) => {
            let differs = |key: &Key| !saved.keys().contains(key);
            if encryption.key.as_ref().is_some_and(differs) && !expects_other_keys {
                tracing::warn!(path = %path.display(), "the configured gossip key is not used, because the \
                     keyring file has other keys; install the key, or remove the file before the start");
            }
            Ok(saved)
        }
        None if from_key.is_empty() => Ok(from_key),
        None => atomic_file::write(path, from_key.json().as_bytes()).map(|()| from_key),
    }
}

fn read(path: &Path) -> Result<Option<Keyring>, String> {
    let Some(bytes) = atomic_file::read(path)? else { return Ok(None) };
    Keyring::parse(&bytes).map(Some).map_err(|fault| format!("{}: {fault}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(byte: u8) -> Key {
        Key::from_bytes(vec![byte; 16]).unwrap()
    }

    fn ask(
        keys: &mut KeyringOperations,
        operation: Operation,
        keyring: &Keyring,
    ) -> (Vec<Step>, oneshot::Receiver<Report>) {
        let (reply, answer) = oneshot::channel();
        (keys.enqueue(operation, Recipient::Caller(reply), keyring, &"oak".into()), answer)
    }

    /// The second change starts when the first one is saved, and is based on its result.
    #[test]
    fn keyring_changes_are_written_one_after_the_other() {
        let (mut keys, own) = (KeyringOperations::new(Some("serf/local.keyring".into())), Text::from("oak"));
        let ring = Keyring::new(Some(key(1)));
        let (steps, mut installed) = ask(&mut keys, Operation::Install(key(2)), &ring);
        assert!(matches!(&steps[..], [Step::Write(_, json)] if json.matches('=').count() == 4));
        let (steps, mut used) = ask(&mut keys, Operation::Use(key(2)), &ring);
        assert!(steps.is_empty() && installed.try_recv().is_err());
        let steps = keys.on_file_written(Ok(()), &ring, &own);
        let [Step::Use(ring), Step::Write(..)] = &steps[..] else { panic!("{}", steps.len()) };
        assert_eq!(installed.try_recv().unwrap().keys.len(), 2);
        assert!(used.try_recv().is_err());
        let steps = keys.on_file_written(Ok(()), ring, &own);
        assert!(matches!(&steps[..], [Step::Use(ring)] if ring.primary() == Some(&key(2))));
        assert_eq!(used.try_recv().unwrap().primary, [(key(2).base64(), 1)].into());
    }

    #[test]
    fn operation_fails_if_the_file_cannot_be_written() {
        let (mut keys, own) = (KeyringOperations::new(Some("serf/local.keyring".into())), Text::from("oak"));
        let ring = Keyring::new(Some(key(1)));
        let (_, mut installed) = ask(&mut keys, Operation::Install(key(2)), &ring);
        assert!(keys.on_file_written(Err("no space left".into()), &ring, &own).is_empty());
        assert_eq!(installed.try_recv().unwrap().refused[&own], "no space left");
        // Operations that change nothing do not write the file.
        let (steps, mut listed) = ask(&mut keys, Operation::List, &ring);
        assert!(steps.is_empty() && listed.try_recv().unwrap().keys.len() == 1);
    }

    #[test]
    fn number_of_waiting_operations_is_limited() {
        let mut keys = KeyringOperations::new(Some("serf/local.keyring".into()));
        let ring = Keyring::new(Some(key(1)));
        let mut waiting: Vec<_> =
            (2..=100).map(|byte| ask(&mut keys, Operation::Install(key(byte)), &ring).1).collect();
        let refused = waiting.iter_mut().filter_map(|answer| answer.try_recv().ok()).count();
        assert_eq!(refused, 99 - 1 - WAITING_MAX);
    }

    #[test]
    fn query_ends_with_the_last_response_or_its_timeout() {
        let (mut keys, own) = (KeyringOperations::new(None), Text::from("oak"));
        let result = encode(&KeyringResponse::V1(KeyringReply::Keys(vec![key(1)])));
        let new_report = || Report::new(["elm".into(), "oak".into()].into(), Vec::new());
        let (reply, mut answer) = oneshot::channel();
        let (first, payload) = keys.start_query(Operation::List, new_report(), reply, &own).unwrap();
        assert!(matches!(postcard::from_bytes(&payload), Ok(KeyringQuery::V1(Operation::List))));
        keys.on_response(first, &"oak".into(), &result, &Keyring::default());
        keys.on_response(first, &"elm".into(), b"\xff", &Keyring::default());
        let report = answer.try_recv().unwrap();
        assert_eq!((report.answered, report.refused.len()), (2, 1));
        let (reply, mut answer) = oneshot::channel();
        let (second, _) = keys.start_query(Operation::List, new_report(), reply, &own).unwrap();
        keys.on_response(second, &"oak".into(), &result, &Keyring::default());
        keys.on_response(first, &"elm".into(), &result, &Keyring::default());
        keys.finish_query(second);
        let report = answer.try_recv().unwrap();
        assert_eq!(report.error().as_deref(), Some("1/2 nodes reported success"));
        assert_eq!(report.silent, ["elm".into()].into());
        assert!(keys.pending_reports.is_empty());
    }
}
