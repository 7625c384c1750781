//! Reads a catalog over HTTP, and follows its changes with a blocking query for each service. Consul sends only the
//! services that change.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    time::Duration,
};

use futures_util::{
    future::LocalBoxFuture,
    stream::{FuturesUnordered, StreamExt},
};
use serde::de::DeserializeOwned;
use tokio::time::sleep;

use crate::{client::Client, output::count};
use lictor_client::{ClientError, Request, Response};
use lictor_consul::import::{
    plan::{Catalog, SERVERS},
    rows::{Instance, Node},
};
use lictor_io::backoff::Backoff;

/// Follows the catalog of one agent.
pub struct Follower<'a> {
    client: &'a Client,
    /// Whether the catalog lacks what cannot be read or copied. Otherwise it lacks only services whose names no path can
    /// contain, because these are never copies.
    skips_services: bool,
    requests: FuturesUnordered<LocalBoxFuture<'a, (List, Result<Response, ClientError>)>>,
    /// Services that are requested, or wait for a connection.
    followed: BTreeSet<String>,
    waiting: VecDeque<String>,
    /// Number of requests for services that are in progress.
    connections: usize,
    nodes: Option<ListResponse<Vec<Node>>>,
    names: Option<ListResponse<BTreeMap<String, Vec<String>>>>,
    services: BTreeMap<String, ListResponse<Vec<Instance>>>,
    /// Lists whose last request failed, and the number of consecutive failures.
    failures: BTreeMap<List, u32>,
    /// Services that cannot be copied, at least not all of their instances, with the reason.
    problems: BTreeMap<String, String>,
    /// Number of the instances of each service that cannot be copied. The catalog lacks them.
    invalid_counts: BTreeMap<String, usize>,
}

/// A list that the HTTP API returns.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum List {
    Nodes,
    /// The names of all services.
    Names,
    /// The instances of a service.
    Service(String),
}

/// The last response to a request.
struct ListResponse<T> {
    index: u64,
    is_filtered: bool,
    value: T,
}

/// What a response has changed.
#[derive(Debug, Default, PartialEq)]
pub struct Event {
    /// Whether the catalog has older data than before: it was restored, or its state was lost.
    pub is_reset: bool,
    /// Why requests fail, or `Ok` if all of them succeed again. `None` if that has not changed. The last known data
    /// stays.
    pub connection: Option<Result<(), String>>,
    /// Why a service cannot be copied, at least not all of its instances. `None` if that has not changed.
    pub problem: Option<String>,
}

/// Maximum number of blocking queries for services. Consul accepts 200 connections from one address.
const CONNECTIONS_MAX: usize = 96;
/// Maximum time of a blocking query.
const WAIT: Duration = Duration::from_secs(300);
/// If there are more services than connections, each service is requested about this often.
const ROUND: Duration = Duration::from_secs(10);
/// Minimum time between two responses for the same list, so that a service that changes all the time causes little
/// load.
const PAUSE: Duration = Duration::from_millis(500);
/// Minimum sum of a request's timeout and the pause before it, if there are more services than connections.
const TURN_MIN: Duration = Duration::from_millis(250);
/// Pauses after failed requests for a list.
const RETRY: Backoff = Backoff::doubling(Duration::from_secs(2), Duration::from_secs(30));

impl<'a> Follower<'a> {
    pub fn new(client: &'a Client, skips_services: bool) -> Follower<'a> {
        let mut follower = Follower {
            client,
            skips_services,
            requests: FuturesUnordered::new(),
            followed: BTreeSet::new(),
            waiting: VecDeque::new(),
            connections: 0,
            nodes: None,
            names: None,
            services: BTreeMap::new(),
            failures: BTreeMap::new(),
            problems: BTreeMap::new(),
            invalid_counts: BTreeMap::new(),
        };
        follower.request(List::Nodes, Duration::ZERO);
        follower.request(List::Names, Duration::ZERO);
        follower
    }

    /// Reads the catalog of lictor once.
    ///
    /// # Errors
    /// If a request fails.
    pub async fn read_once(client: &'a Client) -> Result<Follower<'a>, String> {
        let mut follower = Follower::new(client, false);
        while !follower.has_catalog() {
            follower.next().await.connection.transpose()?;
        }
        Ok(follower)
    }

    /// Waits for the next event. The call can be cancelled without losing one.
    pub async fn next(&mut self) -> Event {
        loop {
            let Some((list, result)) = self.requests.next().await else {
                return std::future::pending().await;
            };
            let is_service = matches!(list, List::Service(_));
            self.connections -= usize::from(is_service);
            let had_failures = !self.failures.is_empty();
            let mut event = None;
            // Consul responds with 403 or 429 to all requests if the token is invalid or there are too many requests.
            let agent_works = matches!(result, Ok(_) | Err(ClientError::Status(400..=402 | 404..=428, _)));
            // A path with `//` is redirected, and one with unprintable characters is rejected.
            let has_no_path = matches!(result, Err(ClientError::Status(300..=400, _)));
            let stored = result.and_then(|response| self.store(&list, &response));
            let (stored, pause) = match (stored, &list) {
                (Err(_), List::Service(name)) if has_no_path => {
                    let problem =
                        format!("cannot copy the service {name:?}, because no URL can contain its name");
                    (Ok(self.set_problem(name, problem)), RETRY.max)
                }
                (Err(error), List::Service(name)) if agent_works && self.skips_services => {
                    let problem =
                        format!("cannot read the service {name}, so its copies stay unchanged: {error}");
                    (Ok(self.set_problem(name, problem)), RETRY.max)
                }
                (stored, _) => (stored, PAUSE),
            };
            let pause = match stored {
                Ok(changed) => {
                    event = changed;
                    self.failures.remove(&list);
                    if had_failures && self.failures.is_empty() {
                        event.get_or_insert_default().connection = Some(Ok(()));
                    }
                    pause
                }
                Err(error) => {
                    if !had_failures {
                        event = Some(Event { connection: Some(Err(error.to_string())), ..Event::default() });
                    }
                    let count = self.failures.entry(list.clone()).or_default();
                    *count += 1;
                    RETRY.pause(*count - 1)
                }
            };
            if event.as_ref().is_some_and(|event| event.is_reset) {
                // The other lists are from the lost state. There is no catalog until all of them were read again.
                *self = Follower::new(self.client, self.skips_services);
                return Event { is_reset: true, connection: had_failures.then_some(Ok(())), problem: None };
            }
            match list {
                List::Service(name) if !self.has_service(&name) => {
                    self.followed.remove(&name);
                    self.services.remove(&name);
                    self.problems.remove(&name);
                    self.invalid_counts.remove(&name);
                    self.failures.remove(&List::Service(name));
                }
                List::Service(name) if pause == PAUSE => self.waiting.push_back(name),
                other => self.request(other, pause),
            }
            while self.connections < CONNECTIONS_MAX
                && let Some(name) = self.waiting.pop_front()
            {
                let is_known = self.services.contains_key(&name);
                let pause = if is_known { times(self.names_count()).0 } else { Duration::ZERO };
                self.request(List::Service(name), pause);
            }
            if let Some(event) = event {
                return event;
            }
        }
    }

    /// Returns the catalog, or `None` until each list was requested once.
    pub fn catalog(&self) -> Option<Catalog<'_>> {
        let (nodes, names) = (self.nodes.as_ref()?, self.names.as_ref()?);
        if !self.has_catalog() {
            return None;
        }
        let unread = names.value.keys().filter(|name| self.is_unread(name));
        let services = self.services.values().map(|read| (read.index, &*read.value));
        let mut catalog = Catalog::new(&nodes.value, services);
        catalog.unread_services = unread.map(|name| name.to_lowercase()).collect();
        catalog.invalid_instances = self.invalid_counts.values().sum();
        Some(catalog)
    }

    fn has_catalog(&self) -> bool {
        let is_pending = |name: &String| self.is_unread(name) && !self.problems.contains_key(name);
        // Services are requested in the order of their names, so the last ones are most likely pending.
        self.nodes.is_some()
            && self.names.as_ref().is_some_and(|names| !names.value.keys().rev().any(is_pending))
    }

    fn is_unread(&self, service: &str) -> bool {
        service != SERVERS && !self.services.contains_key(service)
    }

    /// Returns whether the access token does not permit reading the whole catalog.
    pub fn is_filtered(&self) -> bool {
        self.nodes.as_ref().is_some_and(|read| read.is_filtered)
            || self.names.as_ref().is_some_and(|read| read.is_filtered)
            || self.services.values().any(|read| read.is_filtered)
    }

    fn has_service(&self, name: &str) -> bool {
        self.names.as_ref().is_some_and(|names| names.value.contains_key(name))
    }

    /// Starts a request after a pause. It waits for a change if the list is known and its last request succeeded.
    fn request(&mut self, list: List, pause: Duration) {
        let path = match &list {
            List::Nodes => "/v1/catalog/nodes".into(),
            List::Names => "/v1/catalog/services".into(),
            List::Service(name) => format!("/v1/health/service/{name}"),
        };
        let is_service = matches!(list, List::Service(_));
        self.connections += usize::from(is_service);
        let wait = if is_service { times(self.names_count()).1 } else { WAIT };
        let index = if self.failures.contains_key(&list) { 0 } else { self.index(&list) };
        let (client, request) = (self.client, Request::get(path).newer_than(index, wait));
        self.requests.push(Box::pin(async move {
            sleep(pause).await;
            (list, client.ok(request).await)
        }));
    }

    /// Requests these services next, because they were probably changed. Those that are being requested respond by
    /// themselves.
    pub fn refresh<'n>(&mut self, services: impl IntoIterator<Item = &'n String>) {
        let services: BTreeSet<&String> = services.into_iter().collect();
        let waiting = std::mem::take(&mut self.waiting).into_iter();
        let (first, others): (Vec<_>, Vec<_>) = waiting.partition(|name| services.contains(name));
        self.waiting = first.into_iter().chain(others).collect();
    }

    fn names_count(&self) -> usize {
        self.names.as_ref().map_or(0, |names| names.value.len())
    }

    fn index(&self, list: &List) -> u64 {
        match list {
            List::Nodes => self.nodes.as_ref().map_or(0, |read| read.index),
            List::Names => self.names.as_ref().map_or(0, |read| read.index),
            List::Service(name) => self.services.get(name).map_or(0, |read| read.index),
        }
    }

    /// Stores a response. Returns `None` if it is not new.
    fn store(&mut self, list: &List, response: &Response) -> Result<Option<Event>, ClientError> {
        let (before, index) = (self.index(list), response.index.max(1));
        if before == index && !self.failures.contains_key(list) {
            return Ok(None);
        }
        match list {
            List::Nodes => self.nodes = Some(read(index, response)?),
            List::Service(name) => {
                let mut instances: ListResponse<Vec<Instance>> = read(index, response)?;
                // This response may come before those for the other lists, and must not remove the copies.
                if index < before && instances.value.is_empty() {
                    return Ok(Some(Event { is_reset: true, ..Event::default() }));
                }
                let is_invalid = |instance: &mut Instance| self.skips_services && instance.fault().is_some();
                let invalid: Vec<Instance> = instances.value.extract_if(.., is_invalid).collect();
                self.invalid_counts.insert(name.clone(), invalid.len());
                self.services.insert(name.clone(), instances);
                let Some(fault) = invalid.first().and_then(Instance::fault) else {
                    self.problems.remove(name);
                    return Ok(Some(Event::default()));
                };
                let problem = format!(
                    "cannot copy {} of the service {name}, because of {fault}",
                    count(invalid.len(), "instance")
                );
                return Ok(Some(self.set_problem(name, problem).unwrap_or_default()));
            }
            List::Names => {
                let names: ListResponse<BTreeMap<String, Vec<String>>> = read(index, response)?;
                self.services.retain(|name, _| names.value.contains_key(name));
                for name in names.value.keys().filter(|name| *name != SERVERS) {
                    if self.followed.insert(name.clone()) {
                        self.waiting.push_back(name.clone());
                    }
                }
                self.names = Some(names);
            }
        }
        Ok(Some(Event { is_reset: index < before, ..Event::default() }))
    }

    /// Stores why a service cannot be copied. Returns `None` if that is known.
    fn set_problem(&mut self, service: &str, problem: String) -> Option<Event> {
        let before = self.problems.insert(service.into(), problem.clone());
        (before.as_ref() != Some(&problem)).then(|| Event { problem: Some(problem), ..Event::default() })
    }
}

/// Returns the pause before a request for a service, and the maximum time of this request.
fn times(services: usize) -> (Duration, Duration) {
    let rounds = u32::try_from(services / CONNECTIONS_MAX).unwrap_or(u32::MAX - 1);
    if rounds == 0 {
        return (PAUSE, WAIT);
    }
    let turn = (ROUND / (rounds + 1)).max(TURN_MIN);
    let pause = PAUSE.min(turn / 2);
    (pause, turn - pause)
}

fn read<T: DeserializeOwned>(index: u64, response: &Response) -> Result<ListResponse<T>, ClientError> {
    Ok(ListResponse { index, is_filtered: response.is_filtered, value: response.read()? })
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::client::{TlsFlags, TokenSource};

    fn client() -> Client {
        let token = TokenSource { token: None, token_file: None };
        Client::other("127.0.0.1:1".into(), token, TlsFlags::default()).unwrap()
    }

    fn response(index: u64, is_filtered: bool, body: &Value) -> Response {
        Response {
            code: 200,
            index,
            is_filtered,
            denies_by_default: false,
            error_kind: None,
            warning: None,
            undo: None,
            body: body.to_string().into(),
        }
    }

    #[test]
    fn catalog_is_filtered_while_any_list_is() {
        let client = client();
        let mut follower = Follower::new(&client, true);
        for (index, list) in [(1, List::Nodes), (3, List::Names), (5, List::Service("web".into()))] {
            let body = if list == List::Names { json!({"web": []}) } else { json!([]) };
            assert!(!follower.is_filtered());
            follower.store(&list, &response(index, true, &body)).unwrap();
            assert!(follower.is_filtered(), "{list:?}");
            follower.store(&list, &response(index + 1, false, &body)).unwrap();
        }
        assert!(!follower.is_filtered());
    }

    #[test]
    fn service_that_is_gone_at_a_lower_index_shows_a_lost_state() {
        let client = client();
        let (mut follower, web) = (Follower::new(&client, true), List::Service("web".into()));
        for (index, is_reset) in [(9, false), (10, false), (2, true)] {
            let event = follower.store(&web, &response(index, false, &json!([]))).unwrap();
            assert_eq!(event, Some(Event { is_reset, ..Event::default() }), "{index}");
        }
    }

    #[test]
    fn changed_services_are_requested_first() {
        let client = client();
        let mut follower = Follower::new(&client, true);
        let names = json!({"a": [], "b": [], "c": [], "d": []});
        follower.store(&List::Names, &response(1, false, &names)).unwrap();
        follower.refresh(&["c".to_string(), "d".to_string(), "x".to_string()]);
        assert_eq!(follower.waiting, ["c", "d", "a", "b"]);
    }

    #[test]
    fn all_services_are_requested_within_the_documented_time() {
        for (services, secs) in [(97, 10), (1000, 10), (3000, 10), (20_000, 60)] {
            let (pause, wait) = times(services as usize);
            let round = (pause + wait) * services / u32::try_from(CONNECTIONS_MAX).unwrap();
            assert!(round <= Duration::from_secs(secs), "{services} services take {round:?}");
        }
    }
}
