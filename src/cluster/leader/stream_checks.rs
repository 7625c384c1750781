//! Decides the status of the checks of the type `xds`, without I/O. A new leader starts all timers again.
//!
//! ```text
//! critical ── a proxy has a stream ──> passing ── no stream for the timeout ──> critical
//! ```
//!
//! A proxy needs a minute to notice that its server is silent. So the timeout is at least [`GRACE`] if the leader has lost
//! the server of the last stream.
//!
//! The check of a node depends on all proxies on that node. The check of an instance depends on the instance itself if
//! it is a proxy, and otherwise on its sidecars.

use std::{
    collections::BTreeSet,
    sync::Arc,
    time::{Duration, Instant},
};

use ahash::{AHashMap, AHashSet};
use uuid::Uuid;

use crate::mesh::proxy_streams::proxy_digest;
use lictor_catalog::{Catalog, Check, Command, Key, NodeEntry, Op, RowKey, RowVerb, Status, fold_key};

/// The nodes that have such checks, by lower-cased name.
#[derive(Default)]
pub struct StreamChecks(AHashMap<Key, WatchedNode>);

struct WatchedNode {
    checks: Vec<WatchedCheck>,
    /// The digest of each proxy, with the instances for which its stream counts.
    proxies: Vec<(Uuid, [Instances; 2])>,
}

struct WatchedCheck {
    check: Arc<Check>,
    timeout: Duration,
    /// The ID and the name of its instance. `None` for a check of the node.
    instance: Option<[Instances; 2]>,
    /// `None` if there is a stream, or if the check is critical.
    missing: Option<Missing>,
}

#[derive(Clone, Copy)]
struct Missing {
    /// Since when no stream was seen.
    since: Instant,
    /// Whether the last stream may have led to a server that the leader has lost.
    has_grace: bool,
}

/// What the leader knows about the streams of a proxy. For a check with several proxies, the greatest value counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Presence {
    Absent,
    /// Its server has just stopped responding to the leader.
    Lost,
    Connected,
}

/// Selects instances on a node, by a lower-cased text.
#[derive(PartialEq, Eq, Hash)]
enum Instances {
    WithId(Key),
    OfService(Key),
}

/// Time that the proxies of a server which the leader has lost get to connect to another one.
const GRACE: Duration = Duration::from_secs(90);

impl StreamChecks {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Reads the nodes again whose rows have changed. Without `changed`, it reads all nodes.
    pub fn follow(&mut self, catalog: &Catalog, changed: Option<BTreeSet<RowKey>>) {
        let Some(changed) = changed else {
            self.0.retain(|name, _| catalog.node(name).is_some());
            return catalog.nodes().for_each(|entry| self.read(fold_key(&entry.node().name), Some(entry)));
        };
        let nodes = changed.into_iter().filter_map(|row| match row {
            RowKey::Node(node) | RowKey::Instance(node, _) | RowKey::NodeChecks(node) => Some(node),
            _ => None,
        });
        for name in nodes.collect::<AHashSet<_>>() {
            let entry = catalog.node(&name);
            self.read(name, entry);
        }
    }

    fn read(&mut self, name: Key, entry: Option<&Arc<NodeEntry>>) {
        let former = self.0.remove(&name).map(|node| node.checks).unwrap_or_default();
        let Some(entry) = entry else { return };
        // A check that was deleted and created again has another index, and so gets a new timer.
        let timers: AHashMap<_, _> =
            former.iter().map(|it| ((&it.check.id, it.check.created), it.missing)).collect();
        let watch = |check: &Arc<Check>| {
            let timeout = check.stream_timeout()?;
            let instance = (!check.service_id.is_empty()).then(|| {
                [
                    Instances::WithId(fold_key(&check.service_id)),
                    Instances::OfService(fold_key(&check.service_name)),
                ]
            });
            let missing = timers.get(&(&check.id, check.created)).copied().flatten();
            Some(WatchedCheck { check: check.clone(), timeout, instance, missing })
        };
        let checks: Vec<_> = entry.all_checks().filter_map(watch).collect();
        if !checks.is_empty() {
            self.0.insert(name, WatchedNode { checks, proxies: proxies(entry) });
        }
    }

    /// Returns the commands for the checks whose status must change. They are returned again until
    /// [`StreamChecks::follow`] has seen the change. `presence_of` gets the digest of a proxy.
    pub fn due(&mut self, presence_of: &dyn Fn(&Uuid) -> Presence, now: Instant) -> Vec<Command> {
        let mut commands = Vec::new();
        for WatchedNode { checks, proxies } in self.0.values_mut() {
            let mut found = AHashMap::<&Instances, Presence>::new();
            for (digest, instances) in proxies.iter() {
                let presence = presence_of(digest);
                for selected in instances {
                    found.entry(selected).and_modify(|it| *it = presence.max(*it)).or_insert(presence);
                }
            }
            for watched in checks {
                let presence = match &watched.instance {
                    Some(instance) => instance.iter().filter_map(|it| found.get(it)).max(),
                    None => found.values().max(),
                };
                commands.extend(watched.observe(presence.copied().unwrap_or(Presence::Absent), now));
            }
        }
        commands
    }
}

impl WatchedCheck {
    fn observe(&mut self, presence: Presence, now: Instant) -> Option<Command> {
        let is_connected = presence == Presence::Connected;
        if is_connected || self.check.status == Status::Critical {
            self.missing = None;
            let passes_now = is_connected && self.check.status != Status::Passing;
            return passes_now
                .then(|| self.set(Status::Passing, "The proxy has an xDS stream to a server".into()));
        }
        let Missing { since, has_grace } =
            *self.missing.get_or_insert(Missing { since: now, has_grace: presence == Presence::Lost });
        let timeout = if has_grace { self.timeout.max(GRACE) } else { self.timeout };
        let output = || format!("The proxy has had no xDS stream to any server for {timeout:?}");
        (now - since >= timeout).then(|| self.set(Status::Critical, output()))
    }

    /// Returns a command that has no effect if the check was changed or deleted in the meantime.
    fn set(&self, status: Status, output: String) -> Command {
        let check = Box::new(Check { status, output: output.into(), ..Check::clone(&self.check) });
        Command::Txn(vec![Op::Check { verb: RowVerb::Cas, check }])
    }
}

fn proxies(entry: &NodeEntry) -> Vec<(Uuid, [Instances; 2])> {
    let proxies = entry.instances().filter_map(|instance| {
        let (id, proxy) = (&instance.service.id, instance.service.proxy.as_ref()?);
        let destination = match &*proxy.settings().ok()?.destination_service_id {
            "" => Instances::OfService(fold_key(&proxy.destination)),
            id => Instances::WithId(fold_key(&id.into())),
        };
        Some((proxy_digest(&entry.node().name, id), [Instances::WithId(fold_key(id)), destination]))
    });
    proxies.collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use lictor_catalog::{Node, Proxy, Register, Service, Target};

    struct Scene {
        catalog: Catalog,
        checks: StreamChecks,
        now: Instant,
    }

    impl Scene {
        /// Creates the node `Pod`. The proxy `p1` names the instance `web1`, and `p2` names only the service `db`.
        #[expect(clippy::disallowed_methods, reason = "a beginning to count from")]
        fn new() -> Scene {
            let mut scene =
                Scene { catalog: Catalog::default(), checks: StreamChecks::default(), now: Instant::now() };
            let service =
                |id: &str, name: &str| Service { id: id.into(), name: name.into(), ..Service::default() };
            let proxy = |id: &str, name: &str, instance: &str| {
                let json =
                    format!(r#"{{"DestinationServiceName":"{name}","DestinationServiceID":"{instance}"}}"#);
                let proxy = Some(Proxy { destination: name.into(), json: json.into() }.into());
                Service { kind: "connect-proxy".into(), proxy, ..service(id, "proxy") }
            };
            let proxies = [proxy("p1", "web", "Web1"), proxy("p2", "db", "")];
            for service in [service("web1", "web"), service("web2", "web"), service("db1", "db")]
                .into_iter()
                .chain(proxies)
            {
                scene.register(Some(service), Vec::new());
            }
            scene
        }

        fn register(&mut self, service: Option<Service>, checks: Vec<Check>) {
            let node = Node { name: "Pod".into(), ..Node::default() };
            let register = Register { node, service, checks, ..Register::default() };
            self.catalog.apply(Command::Register(Box::new(register))).0.unwrap();
        }

        /// Adds a check whose ID is `c-` and the ID of its instance.
        fn add(&mut self, instance: &str, kind: &str, status: Status, definition: Option<&str>) {
            let (id, definition) = (format!("c-{instance}").into(), definition.map(Into::into));
            let check = Check {
                id,
                service_id: instance.into(),
                kind: kind.into(),
                status,
                definition,
                ..Check::default()
            };
            self.register(None, vec![Check { node: "Pod".into(), ..check }]);
        }

        /// Lets time pass, applies what is due with these streams, and returns the passing checks. A proxy with `?`
        /// after its ID has just lost its server.
        fn passing_after(&mut self, secs: u64, streams: &[&str]) -> String {
            self.now += Duration::from_secs(secs);
            self.checks.follow(&self.catalog, Some([RowKey::NodeChecks("pod".into())].into()));
            let presence_of = |digest: &Uuid| match streams
                .iter()
                .find(|id| proxy_digest("pod", id.trim_end_matches('?')) == *digest)
            {
                Some(id) if id.ends_with('?') => Presence::Lost,
                Some(_) => Presence::Connected,
                None => Presence::Absent,
            };
            for command in self.checks.due(&presence_of, self.now) {
                self.catalog.apply(command).0.unwrap();
            }
            let checks =
                self.catalog.node("pod").unwrap().all_checks().filter(|it| it.status == Status::Passing);
            Vec::from_iter(checks.map(|check| &*check.id).collect::<BTreeSet<_>>()).join(" ")
        }
    }

    #[test]
    fn stream_counts_for_its_proxy_its_instance_and_its_node() {
        for (proxy, expected) in [("p1", "c- c-p1 c-web1"), ("p2", "c- c-db1 c-p2"), ("other", "")] {
            let mut scene = Scene::new();
            for instance in ["", "web1", "web2", "db1", "p1", "p2"] {
                scene.add(instance, "xds", Status::Critical, None);
            }
            assert_eq!(scene.passing_after(0, &[proxy]), expected);
        }
    }

    #[test]
    fn check_fails_after_its_timeout_without_a_stream() {
        let mut scene = Scene::new();
        scene.add("web1", "xds", Status::Passing, None);
        scene.add("p1", "xds", Status::Passing, Some(r#"{"Timeout":"1m"}"#));
        scene.add("db1", "ttl", Status::Passing, None);
        for (secs, streams) in [(0, &[][..]), (29, &["p1"]), (1, &[]), (29, &[])] {
            assert_eq!(scene.passing_after(secs, streams), "c-db1 c-p1 c-web1", "a stream restarts the time");
        }
        assert_eq!(scene.passing_after(1, &[]), "c-db1 c-p1");
        assert_eq!(scene.passing_after(30, &[]), "c-db1");
        scene.add("web1", "xds", Status::Passing, None);
        assert_eq!(scene.passing_after(1, &[]), "c-db1 c-web1", "a new registration restarts the time");
        assert_eq!(scene.passing_after(99, &["p1"]), "c-db1 c-p1 c-web1");
        assert_eq!(scene.passing_after(1, &["p1"]), "c-db1 c-p1 c-web1");
        assert!(
            scene.checks.due(&|_| Presence::Connected, scene.now).is_empty(),
            "an unchanged status is not written"
        );
    }

    #[test]
    fn proxies_of_a_lost_server_get_90_seconds_once() {
        let mut scene = Scene::new();
        for instance in ["", "web1", "db1"] {
            scene.add(instance, "xds", Status::Passing, None);
        }
        assert_eq!(scene.passing_after(0, &["p1?"]), "c- c-db1 c-web1");
        assert_eq!(scene.passing_after(30, &[]), "c- c-web1", "other proxies have their own timeout");
        assert_eq!(scene.passing_after(59, &["p1?", "p2?"]), "c- c-web1");
        assert_eq!(scene.passing_after(1, &[]), "", "a second loss adds no time");

        for (secs, streams) in [(0, &["p1"][..]), (0, &["p1?"]), (60, &["p1"]), (0, &[]), (29, &[])] {
            assert_eq!(scene.passing_after(secs, streams), "c- c-web1");
        }
        assert_eq!(scene.passing_after(1, &[]), "", "a proxy that has moved has the usual timeout again");
    }

    #[test]
    fn new_leader_restarts_the_time() {
        let mut scene = Scene::new();
        scene.add("web1", "xds", Status::Passing, None);
        assert_eq!([scene.passing_after(0, &[]), scene.passing_after(29, &[])], ["c-web1"; 2]);
        scene.checks = StreamChecks::default();
        assert_eq!([scene.passing_after(1, &[]), scene.passing_after(29, &[])], ["c-web1"; 2]);
        assert_eq!(scene.passing_after(1, &[]), "");
    }

    #[test]
    fn deleted_check_is_not_written_again() {
        let mut scene = Scene::new();
        scene.add("", "xds", Status::Critical, None);
        scene.checks.follow(&scene.catalog, None);
        let late = scene.checks.due(&|_| Presence::Connected, scene.now).remove(0);
        scene
            .catalog
            .apply(Command::Deregister { node: "pod".into(), target: Target::Check("c-".into()) })
            .0
            .unwrap();
        assert!(scene.catalog.apply(late).0.is_err());
        scene.checks.follow(&scene.catalog, None);
        assert!(scene.checks.is_empty());
    }
}
