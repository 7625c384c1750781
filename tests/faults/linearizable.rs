//! Tests that the key-value store is linearizable: all clients see the effects of their requests in one common order,
//! which agrees with the times of the requests. The agent is killed and restarted meanwhile.
//!
//! `LICTOR_KILL_ROUNDS` is the number of kills (default: 3), and `LICTOR_FUZZ_SEED` repeats a run.

use std::{
    collections::BTreeMap,
    env, fs,
    net::SocketAddr,
    sync::{
        Mutex,
        atomic::{AtomicU64, AtomicUsize, Ordering},
    },
    thread,
};

use fastrand::Rng;
use serde_json::Value;

use crate::{
    history::{Event, Operation, is_linearizable},
    support::{Agent, Folder, try_request},
};

const CLIENTS: u64 = 8;
const KEYS: [&str; 4] = ["a", "a/b", "c", "d"];

/// State that all clients share: a logical clock, unique values, and the history of each key.
#[derive(Default)]
struct Shared {
    clock: AtomicU64,
    values: AtomicU64,
    responses: AtomicUsize,
    seen: Mutex<BTreeMap<&'static str, Vec<Event>>>,
}

impl Shared {
    fn now(&self) -> u64 {
        self.clock.fetch_add(1, Ordering::SeqCst)
    }

    fn new_value(&self) -> u64 {
        self.values.fetch_add(1, Ordering::SeqCst) + 1
    }

    fn end_unconfirmed(&self) {
        let now = self.now();
        let mut seen = self.seen.lock().unwrap();
        for event in seen.values_mut().flatten().filter(|event| !event.confirmed) {
            event.until = event.until.min(now);
        }
    }

    /// Returns the history of a key, and starts a new one with the current value. No other client may be running.
    fn restart_history(&self, key: &'static str, value: Option<u64>) -> Vec<Event> {
        let operation = value.map_or(Operation::Delete, Operation::Write);
        let now = Event { from: self.now(), until: self.now(), confirmed: true, operation };
        self.seen.lock().unwrap().insert(key, vec![now]).unwrap_or_default()
    }

    fn record(&self, key: &'static str, event: Event) {
        self.seen.lock().unwrap().entry(key).or_default().push(event);
    }
}

struct Client<'a> {
    random: Rng,
    agent: SocketAddr,
    shared: &'a Shared,
}

impl Client<'_> {
    /// Sends requests until the agent is killed.
    fn work(&mut self) {
        while self.step().is_some() {
            self.shared.responses.fetch_add(1, Ordering::SeqCst);
        }
    }

    fn step(&mut self) -> Option<()> {
        let key = KEYS[self.random.usize(..KEYS.len())];
        match self.random.u8(..8) {
            0..=2 => self.read(key).map(|_| ()),
            3 | 4 => {
                let value = self.shared.new_value();
                self.write(key, Operation::Write(value), "PUT", "", &value.to_string())
            }
            5 | 6 => {
                let (from, index) = self.read(key)?;
                let to = self.shared.new_value();
                let swap = |done| Operation::Swap { from, to, done };
                self.write(key, swap(true), "PUT", &format!("?cas={index}"), &to.to_string())
            }
            _ => self.write(key, Operation::Delete, "DELETE", "", ""),
        }
    }

    /// Returns the value and index of a key, or `(None, 0)` if it does not exist. The outer `None` means that there was
    /// no response.
    fn read(&mut self, key: &'static str) -> Option<(Option<u64>, u64)> {
        let from = self.shared.now();
        let mode = if self.random.bool() { "?consistent" } else { "" };
        let (status, body) = try_request(self.agent, "GET", &format!("/v1/kv/{key}{mode}"), "").ok()?;
        let found = match status {
            200 => entry(&body),
            404 => (None, 0),
            0 => return None,
            other => panic!("{other} {body}"),
        };
        self.shared.record(
            key,
            Event { from, until: self.shared.now(), confirmed: true, operation: Operation::Read(found.0) },
        );
        Some(found)
    }

    /// Sends a write and records its result. Returns `None` if there was no response.
    fn write(
        &self,
        key: &'static str,
        operation: Operation,
        method: &str,
        flags: &str,
        body: &str,
    ) -> Option<()> {
        let from = self.shared.now();
        let answer = try_request(self.agent, method, &format!("/v1/kv/{key}{flags}"), body);
        let until = self.shared.now();
        let (confirmed, operation) = match (&answer, operation) {
            (Ok((200, swapped)), Operation::Swap { from, to, .. }) => {
                (true, Operation::Swap { from, to, done: swapped == "true" })
            }
            (Ok((200, _)), operation) => (true, operation),
            (Ok((0, _)) | Err(_), operation) => (false, operation),
            (Ok(other), _) => panic!("{other:?}"),
        };
        self.shared.record(
            key,
            Event { from, until: if confirmed { until } else { u64::MAX }, confirmed, operation },
        );
        confirmed.then_some(())
    }
}

/// Returns the value and index from a response with one key.
fn entry(body: &str) -> (Option<u64>, u64) {
    let entries: Value = serde_json::from_str(body).unwrap();
    let entry = &entries[0];
    let text = base64::Engine::decode(&base64::prelude::BASE64_STANDARD, entry["Value"].as_str().unwrap());
    let value = String::from_utf8(text.unwrap()).unwrap().parse().unwrap();
    (Some(value), entry["ModifyIndex"].as_u64().unwrap())
}

#[test]
fn keys_are_linearizable_although_the_agent_is_killed() {
    let number = |name: &str| env::var(name).ok().and_then(|number| number.parse::<u64>().ok());
    let seed = number("LICTOR_FUZZ_SEED").unwrap_or_else(|| fastrand::u64(..));
    println!("LICTOR_FUZZ_SEED={seed}");
    let mut random = Rng::with_seed(seed);
    let data = Folder::new();
    let flag = data.data_flag();
    let start = || Agent::start(&["-server", "-bootstrap-expect=1", &flag]);
    let shared = Shared::default();
    let mut agent = start();
    let client = |agent: &Agent, number| {
        let random = Rng::with_seed(seed.wrapping_mul(31).wrapping_add(number));
        Client { random, agent: agent.http(), shared: &shared }
    };
    for round in 0..number("LICTOR_KILL_ROUNDS").unwrap_or(3) {
        let enough = shared.responses.load(Ordering::SeqCst) + random.usize(100..400);
        thread::scope(|scope| {
            for number in 0..CLIENTS {
                let mut client = client(&agent, round * CLIENTS + number);
                scope.spawn(move || client.work());
            }
            while shared.responses.load(Ordering::SeqCst) < enough {
                thread::yield_now();
            }
            agent.signal("KILL");
        });
        drop(agent);
        // Writes without a response cannot take effect after the kill.
        shared.end_unconfirmed();
        agent = start();
        let mut late = client(&agent, u64::MAX);
        for key in KEYS {
            let (value, _) = late.read(key).expect("the agent is running");
            let seen = shared.restart_history(key, value);
            assert!(is_linearizable(&seen), "seed {seed}, round {round}: {key}: {seen:#?}");
        }
    }
    let last = client(&agent, u64::MAX);
    for key in KEYS {
        let value = shared.new_value();
        last.write(key, Operation::Write(value), "PUT", "", &value.to_string())
            .expect("the agent is running");
    }
    agent.signal("KILL");
    drop(agent);
    // There is no snapshot yet, so a server that responses before applying its log would return "not found". This
    // checks that such a read is detected.
    assert_eq!(fs::read_dir(data.join("raft/snapshots")).unwrap().count(), 0);
    for key in KEYS {
        let (from, until, operation) = (shared.now(), shared.now(), Operation::Read(None));
        shared.record(key, Event { from, until, confirmed: true, operation });
        let seen = shared.restart_history(key, None);
        assert!(!is_linearizable(&seen), "seed {seed}: {key}: a read of an outdated value must be detected");
    }
    println!("{} requests", shared.responses.load(Ordering::SeqCst));
}
