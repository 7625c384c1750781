//! Kills an agent while several clients change registrations and report the status of checks. After the restart, all
//! confirmed changes must be registrations, and each change must be registrations completely or not at all.
//!
//! `LICTOR_KILL_ROUNDS` is the number of kills (default: 4), and `LICTOR_FUZZ_SEED` repeats a run.

use std::{
    collections::BTreeMap,
    env, fs,
    net::SocketAddr,
    sync::atomic::{AtomicUsize, Ordering},
    thread,
};

use fastrand::Rng;
use serde_json::Value;

use crate::support::{Agent, Folder, try_request, wait_for};

/// A service or a node check with its checks, or `None` if it is not registered.
type Entry = Option<Registered>;

#[derive(Clone, Debug, Default, PartialEq)]
struct Registered {
    /// Number of the registration. It is stored in the service and in its checks, so that mixed parts are detected.
    version: u64,
    /// Checks by ID.
    checks: BTreeMap<String, Check>,
    maintenance: Option<String>,
}

#[derive(Clone, Debug, Default, PartialEq)]
struct Check {
    version: u64,
    report: Option<String>,
}

/// A client with its own services and checks, and the states that each of them may have after a kill.
struct Client {
    random: Rng,
    entries: BTreeMap<String, Vec<Entry>>,
    version: u64,
}

const CLIENTS: u64 = 4;

impl Client {
    fn new(seed: u64, number: u64) -> Client {
        let ids = (0..3).map(|entry| format!("s{number}-{entry}")).chain([format!("n{number}")]);
        let entries = ids.map(|id| (id, vec![None])).collect();
        Client { random: Rng::with_seed(seed ^ number), entries, version: 0 }
    }

    /// Sends changes until the agent is killed. A change without a response may or may not have been made.
    fn work(&mut self, agent: SocketAddr, confirmed: &AtomicUsize) {
        loop {
            let ids: Vec<&String> = self.entries.keys().collect();
            let id = ids[self.random.usize(..ids.len())].clone();
            let before = self.entries[&id][0].clone();
            let (path, body, after) = self.change(&id, before.clone());
            match try_request(agent, "PUT", &path, &body) {
                Ok((200, _)) => {
                    self.entries.insert(id, vec![after]);
                    confirmed.fetch_add(1, Ordering::SeqCst);
                }
                Ok((0, _)) | Err(_) => {
                    self.entries.insert(id, vec![before, after]);
                    return;
                }
                Ok((status, text)) => panic!("{path} {body}: {status} {text}"),
            }
        }
    }

    /// Returns the path and body of a random request, and the expected state after it.
    fn change(&mut self, id: &str, before: Entry) -> (String, String, Entry) {
        self.version += 1;
        let version = self.version;
        let is_service = id.starts_with('s');
        let Some(mut entry) = before.filter(|_| self.random.u8(..4) > 0) else {
            return if is_service { self.register(id) } else { self.register_check(id) };
        };
        match self.random.u8(..4) {
            0 if is_service => (format!("/v1/agent/service/deregister/{id}"), String::new(), None),
            0 => (format!("/v1/agent/check/deregister/{id}"), String::new(), None),
            1 if is_service => self.register(id),
            2 if is_service => {
                let (on, reason) = (self.random.bool(), format!("r{version}"));
                let path = format!("/v1/agent/service/maintenance/{id}?enable={on}&reason={reason}");
                entry.maintenance = if on { entry.maintenance.or(Some(reason)) } else { None };
                (path, String::new(), Some(entry))
            }
            _ => match entry.checks.iter_mut().next() {
                Some((check, status)) => {
                    status.report = Some(format!("w{version}"));
                    let path = format!("/v1/agent/check/warn/{check}?note=w{version}");
                    (path, String::new(), Some(entry))
                }
                None => self.register(id),
            },
        }
    }

    /// Registers a service and replaces its checks. Checks that already existed keep their status. Maintenance mode
    /// ends.
    fn register(&mut self, id: &str) -> (String, String, Entry) {
        let version = self.version;
        let former = self.entries[id][0].clone().unwrap_or_default().checks;
        let mut checks = BTreeMap::new();
        for letter in ["a", "b"] {
            if self.random.bool() {
                let check = format!("{id}-{letter}");
                let report = former.get(&check).and_then(|check| check.report.clone());
                checks.insert(check, Check { version, report });
            }
        }
        let list =
            checks.keys().map(|check| format!(r#"{{"CheckID":"{check}","TTL":"1h","Notes":"{version}"}}"#));
        let list = list.collect::<Vec<_>>().join(",");
        let body = format!(r#"{{"Name":"{id}","Meta":{{"v":"{version}"}},"Checks":[{list}]}}"#);
        let path = "/v1/agent/service/register?replace-existing-checks".into();
        (path, body, Some(Registered { version, checks, maintenance: None }))
    }

    fn register_check(&mut self, id: &str) -> (String, String, Entry) {
        let version = self.version;
        let report = self.entries[id][0].as_ref().and_then(|entry| entry.checks[id].report.clone());
        let checks = BTreeMap::from([(id.to_string(), Check { version, report })]);
        let body = format!(r#"{{"Name":"{id}","TTL":"1h","Notes":"{version}"}}"#);
        let entry = Registered { checks, ..Registered::default() };
        ("/v1/agent/check/register".into(), body, Some(entry))
    }

    /// Compares the state after the restart with the allowed ones. The next round continues with the current state.
    fn compare(&mut self, registrations: &mut BTreeMap<String, Registered>, context: &str) {
        for (id, allowed) in &mut self.entries {
            let found = registrations.remove(id);
            assert!(allowed.contains(&found), "{context}: {id} is {found:?}, expected one of {allowed:?}");
            *allowed = vec![found];
        }
    }
}

/// Returns the registrations of the agent by the ID of the service or node check.
fn registrations(agent: &Agent) -> BTreeMap<String, Registered> {
    let text = |value: &Value| value.as_str().unwrap_or_default().to_string();
    let number = |value: &Value| text(value).parse::<u64>().unwrap();
    let mut registrations = BTreeMap::new();
    for (id, service) in agent.get("/v1/agent/services").as_object().unwrap() {
        let version = number(&service["Meta"]["v"]);
        registrations.insert(id.clone(), Registered { version, ..Registered::default() });
    }
    for (id, check) in agent.get("/v1/agent/checks").as_object().unwrap() {
        let service = text(&check["ServiceID"]);
        let of = registrations.entry(if service.is_empty() { id.clone() } else { service }).or_default();
        if check["Type"] == "maintenance" {
            of.maintenance = Some(text(&check["Notes"]));
            continue;
        }
        let report = match (text(&check["Status"]).as_str(), text(&check["Output"])) {
            ("critical", output) if output.is_empty() => None,
            ("warning", output) => Some(output),
            other => panic!("{id}: {other:?}"),
        };
        of.checks.insert(id.clone(), Check { version: number(&check["Notes"]), report });
    }
    registrations
}

/// Whether the catalog and the agent have the same services.
fn is_in_sync(agent: &Agent) -> bool {
    let own = agent.get("/v1/agent/services");
    let mut own: Vec<&str> = own.as_object().unwrap().keys().map(String::as_str).chain(["consul"]).collect();
    own.sort();
    let node = agent.get("/v1/catalog/node/test-1");
    node["Services"].as_object().is_some_and(|services| services.keys().map(String::as_str).eq(own))
}

#[test]
fn confirmed_changes_survive_a_kill() {
    let number = |name: &str| env::var(name).ok().and_then(|number| number.parse::<u64>().ok());
    let seed = number("LICTOR_FUZZ_SEED").unwrap_or_else(|| fastrand::u64(..));
    println!("LICTOR_FUZZ_SEED={seed}");
    let mut random = Rng::with_seed(seed);
    let mut clients: Vec<Client> = (0..CLIENTS).map(|number| Client::new(seed, number)).collect();
    let data = Folder::new();
    let flag = data.data_flag();
    let start = || Agent::start(&["-server", "-bootstrap-expect=1", &flag]);
    let mut agent = start();
    let mut total = 0;
    for round in 0..number("LICTOR_KILL_ROUNDS").unwrap_or(4) {
        let (confirmed, enough) = (AtomicUsize::new(0), random.usize(1..150));
        thread::scope(|scope| {
            for client in &mut clients {
                let (http, confirmed) = (agent.http(), &confirmed);
                scope.spawn(move || client.work(http, confirmed));
            }
            while confirmed.load(Ordering::SeqCst) < enough {
                thread::yield_now();
            }
            agent.signal("KILL");
        });
        total += confirmed.into_inner();
        drop(agent);
        agent = start();
        let (mut registrations, context) = (registrations(&agent), format!("seed {seed}, round {round}"));
        wait_for("the same services in the catalog", || is_in_sync(&agent).then_some(()), || agent.log());
        clients.iter_mut().for_each(|client| client.compare(&mut registrations, &context));
        assert!(registrations.is_empty(), "{context}: these were not registered: {registrations:?}");
        // The last line of the journal may be incomplete. It was not confirmed, and the file is moved to `quarantine`.
        let aside = fs::read_dir(data.join("quarantine")).into_iter().flatten();
        let aside: Vec<_> = aside.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
        assert!(aside.iter().all(|name| name.starts_with("checks-state-journal")), "{context}: {aside:?}");
    }
    println!("{total} changes were confirmed");
    drop(agent);
}
