//! Cache of nodes on a client agent, as they were last written or read. It has the node of this agent, and those that
//! alias checks refer to.

use std::{
    collections::{BTreeMap, HashSet},
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering},
    },
};

use arc_swap::ArcSwap;
use bytes::Bytes;
use tokio::sync::watch;

use crate::tokens::agent::AgentTokens;
use lictor_catalog::{
    Catalog, Command, Key, NodeEntry, Register, RowKey, Secret, Service, Target, Text, fold,
};
use lictor_io::mutex::lock;
use lictor_rpc as rpc;
use lictor_rpc::{CallError, Rows};

/// Handle to the cache. Clones share the same cache.
#[derive(Clone)]
pub struct NodeCache(Arc<Shared>);

struct Shared {
    rpc: rpc::Client,
    tokens: AgentTokens,
    own: Key,
    catalog: ArcSwap<Catalog>,
    /// Locked while the catalog is replaced, so that no change is lost.
    writing: Mutex<DigestOverrides>,
    changed: watch::Sender<u64>,
    /// Indexes at which the servers last changed the services of this agent's node, by ID.
    modified: ArcSwap<BTreeMap<Text, u64>>,
    has_reached_a_server: AtomicBool,
}

/// Digests of nodes whose rows differ from the server's, because the local catalog fills in some fields
/// differently. The values are the digest of the local rows and the digest that the server sent.
type DigestOverrides = BTreeMap<Key, (Bytes, Bytes)>;

impl NodeCache {
    pub fn new(rpc: rpc::Client, own: &Text, tokens: AgentTokens) -> Self {
        let (catalog, writing, changed) = (ArcSwap::default(), Mutex::default(), watch::channel(0).0);
        let (own, modified) = (fold(own).into(), ArcSwap::default());
        let has_reached_a_server = false.into();
        NodeCache(Arc::new(Shared {
            rpc,
            tokens,
            own,
            catalog,
            writing,
            changed,
            modified,
            has_reached_a_server,
        }))
    }

    /// Applies commands of this agent before or after they are written on the servers. Returns for each command
    /// whether it changes a row that replicas have.
    pub fn apply(&self, commands: &[Command]) -> Vec<bool> {
        let mut are_copied = Vec::new();
        self.write(|catalog, _| {
            for command in commands {
                // The catalog rejects the same commands as the servers.
                let (_reply, changes) = catalog.apply(command.clone());
                are_copied.push(!changes.rows.iter().all(RowKey::is_only_index));
            }
        });
        are_copied
    }

    /// Replaces this agent's node in the cache by the one in `before`, and then applies the accepted commands to it.
    pub fn correct(&self, before: &Catalog, accepted: &[Command]) {
        self.reset_own_node(before.node(self.own_node()).map(|entry| &**entry), accepted);
    }

    pub(super) fn reset_own_node(&self, before: Option<&NodeEntry>, accepted: &[Command]) {
        self.write(|catalog, _| {
            replace(catalog, self.own_node(), Rows::of(before));
            for command in accepted {
                let (_reply, _changes) = catalog.apply(command.clone());
            }
        });
    }

    pub fn catalog(&self) -> Arc<Catalog> {
        self.0.catalog.load_full()
    }

    /// Returns a receiver that is notified after each change of the cache.
    pub fn changes(&self) -> watch::Receiver<u64> {
        self.0.changed.subscribe()
    }

    /// Returns the lower-case name of this agent's node.
    pub fn own_node(&self) -> &Key {
        &self.0.own
    }

    /// Returns the index that a service of this agent had when a server last sent it. The cache has its own indexes.
    pub(super) fn modified_on_servers(&self, service: &Service) -> u64 {
        self.0.modified.load().get(&service.id).copied().unwrap_or(0)
    }

    /// Returns whether any node has been read since the start.
    pub(super) fn has_reached_a_server(&self) -> bool {
        self.0.has_reached_a_server.load(Ordering::Relaxed)
    }

    /// Reads a node from a server. Nothing is transferred if the node is unchanged. Returns whether the cache has
    /// changed.
    pub async fn refresh(&self, node: &Text) -> Result<bool, CallError> {
        let key: Key = fold(node).into();
        let known = self.expected_digest(&key);
        let rows = self.0.rpc.node(node, &known, self.0.tokens.own()).await?;
        self.0.has_reached_a_server.store(true, Ordering::Relaxed);
        Ok(rows.is_some_and(|rows| self.replace(&key, rows)))
    }

    /// Returns the digest that a server has for this node if all writes of this agent have arrived there.
    fn expected_digest(&self, key: &Key) -> Bytes {
        let overrides = lock(&self.0.writing);
        let here = Rows::digest(self.catalog().node(key).map(|entry| &**entry));
        match overrides.get(key) {
            Some((local_digest, server_digest)) if *local_digest == here => server_digest.clone(),
            _ => here,
        }
    }

    /// Replaces the rows of a node. Returns whether that changed anything.
    fn replace(&self, key: &Key, rows: Rows) -> bool {
        if key == self.own_node() {
            let modified = rows.services.iter().map(|row| (row.service.id.clone(), row.service.modified));
            self.0.modified.store(Arc::new(modified.collect()));
        }
        self.write(|catalog, overrides| {
            let server_digest = rows.own_digest();
            replace(catalog, key, rows);
            let local_digest = Rows::digest(catalog.node(key).map(|entry| &**entry));
            match local_digest == server_digest {
                true => overrides.remove(key),
                false => overrides.insert(key.clone(), (local_digest, server_digest)),
            };
        })
    }

    fn write(&self, change: impl FnOnce(&mut Catalog, &mut DigestOverrides)) -> bool {
        let mut overrides = lock(&self.0.writing);
        let mut catalog = Catalog::clone(&self.catalog());
        let before = catalog.index();
        change(&mut catalog, &mut overrides);
        let is_change = catalog.index() != before;
        if is_change {
            self.0.catalog.store(Arc::new(catalog));
            self.0.changed.send_modify(|count| *count += 1);
        }
        is_change
    }
}

/// Reads a node from another server, without a cache. `None` if that fails, or if there is no such node.
pub async fn read_node(rpc: &rpc::Client, node: &Text, token: Secret) -> Option<Arc<NodeEntry>> {
    let rows = rpc.node(node, &Bytes::new(), token).await.ok()??;
    let key: Key = fold(node).into();
    let mut catalog = Catalog::default();
    replace(&mut catalog, &key, rows);
    catalog.node(&key).cloned()
}

/// Replaces the rows of a node in a catalog.
fn replace(catalog: &mut Catalog, key: &Key, rows: Rows) {
    let deregister = |target| Command::Deregister { node: key.clone(), target };
    let Some(node) = rows.node.clone() else {
        let _gone_already = catalog.apply(deregister(Target::Node));
        return;
    };
    let former = catalog.node(key).cloned();
    let removed = former.iter().flat_map(|entry| removed(entry, &rows));
    let mut commands: Vec<Command> = removed.map(deregister).collect();
    let register = |skip_node_update, service, checks| {
        Command::Register(Box::new(Register { node: node.clone(), skip_node_update, service, checks }))
    };
    commands.push(register(false, None, rows.checks));
    let placed = rows.services.into_iter();
    commands.extend(placed.map(|placed| register(true, Some(placed.service), placed.checks)));
    for command in commands {
        // The servers accepted these rows, so they are valid.
        let _reply = catalog.apply(command);
    }
}

/// Returns the services and checks that are in the catalog but not in the rows.
fn removed(entry: &NodeEntry, rows: &Rows) -> Vec<Target> {
    let services: HashSet<&str> = rows.services.iter().map(|placed| &*placed.service.id).collect();
    let of_services = rows.services.iter().flat_map(|placed| &placed.checks);
    let checks: HashSet<&str> = rows.checks.iter().chain(of_services).map(|check| &*check.id).collect();
    let stored = entry.instances().map(|instance| &instance.service.id);
    let gone_services = stored.filter(|id| !services.contains(&***id)).cloned().map(Target::Service);
    let stored = entry.all_checks().filter(|check| !checks.contains(&*check.id));
    let stays = |id: &str| id.is_empty() || services.contains(id);
    let gone_checks =
        stored.filter(|check| stays(&check.service_id)).map(|check| Target::Check(check.id.clone()));
    gone_services.chain(gone_checks).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use lictor_catalog::{Check, Node, Status};

    fn register(catalog: &mut Catalog, service: &str, checks: &[&str]) {
        let check = |id: &&str| Check {
            id: (*id).into(),
            service_id: service.into(),
            status: Status::Passing,
            ..Check::default()
        };
        let node = Node { name: "Oak".into(), address: "10.0.0.1".into(), ..Node::default() };
        let own = Service { id: service.into(), name: service.into(), ..Service::default() };
        let service = (!service.is_empty()).then_some(own);
        let checks = checks.iter().map(check).collect();
        let register = Register { node, skip_node_update: false, service, checks };
        catalog.apply(Command::Register(Box::new(register))).0.unwrap();
    }

    fn digest(catalog: &Catalog) -> bytes::Bytes {
        Rows::digest(catalog.node("oak").map(|entry| &**entry))
    }

    /// A check keeps the service tags of the time at which it was registered. If its service is registered
    /// again, the local catalog would use the current tags.
    #[tokio::test]
    async fn rows_that_differ_locally_are_fetched_only_once() {
        let mut there = Catalog::default();
        let tagged = |tag: &str, checks: &[&str]| {
            let node = Node { name: "Oak".into(), address: "10.0.0.1".into(), ..Node::default() };
            let tags = [Text::from(tag)].into();
            let service = Some(Service { id: "web".into(), name: "web".into(), tags, ..Service::default() });
            let check = |id: &&str| Check { id: (*id).into(), service_id: "web".into(), ..Check::default() };
            let checks = checks.iter().map(check).collect();
            Command::Register(Box::new(Register { node, skip_node_update: false, service, checks }))
        };
        there.apply(tagged("a", &["c1"])).0.unwrap();
        there.apply(tagged("b", &[])).0.unwrap();
        let stop = tokio_util::sync::CancellationToken::new();
        let settings = rpc::Settings {
            local_address: std::net::Ipv4Addr::LOCALHOST.into(),
            leader_wait: std::time::Duration::from_secs(1),
            time_limit: std::time::Duration::from_secs(1),
            ..rpc::Settings::default()
        };
        let client = rpc::Client::new(settings, stop);
        let node_cache = NodeCache::new(client, &"elm".into(), AgentTokens::default());
        let key = Key::from("oak");
        let rows = |there: &Catalog| Rows::of(there.node("oak").map(|entry| &**entry));
        assert_eq!(rows(&there).own_digest(), digest(&there));
        assert!(node_cache.replace(&key, rows(&there)));
        assert_ne!(digest(&node_cache.catalog()), digest(&there), "the rows must differ for this test");
        assert_eq!(node_cache.expected_digest(&key), digest(&there));
        assert!(!node_cache.replace(&key, rows(&there)), "identical rows are not a change");
        node_cache.apply(&[tagged("c", &[])]);
        assert_ne!(
            node_cache.expected_digest(&key),
            digest(&there),
            "local writes change the expected digest"
        );
        there.apply(tagged("b", &["c1"])).0.unwrap();
        node_cache.replace(&key, rows(&there));
        assert_eq!(
            (node_cache.expected_digest(&key), digest(&node_cache.catalog())),
            (digest(&there), digest(&there))
        );
    }

    /// After the replacement the rows and their digest are those of the server, whatever was in the cache
    /// before.
    #[test]
    fn rows_from_the_server_replace_the_cached_rows() {
        let mut there = Catalog::default();
        register(&mut there, "", &["disk", "serfHealth"]);
        register(&mut there, "web", &["c1"]);
        register(&mut there, "db", &[]);
        let mut here = Catalog::default();
        register(&mut here, "", &["old"]);
        register(&mut here, "web", &["c1", "c2"]);
        register(&mut here, "removed", &["c3"]);
        assert_ne!(digest(&here), digest(&there));
        let rows = Rows::of(there.node("oak").map(|entry| &**entry));
        replace(&mut here, &"oak".into(), rows.clone());
        assert_eq!(digest(&here), digest(&there), "indexes are not part of the digest");
        here.assert_consistent();
        let index = here.index();
        replace(&mut here, &"oak".into(), rows);
        assert_eq!(here.index(), index, "identical rows change nothing");
        replace(&mut here, &"oak".into(), Rows::default());
        assert!(here.node("oak").is_none());
        assert_eq!(digest(&here), digest(&Catalog::default()));
    }
}
