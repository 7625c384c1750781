//! Reads of the catalog, including blocking queries.

use std::{
    hash::{DefaultHasher, Hash, Hasher},
    sync::Arc,
    time::Duration,
};

use hyper::{
    StatusCode, Uri,
    header::{HeaderName, HeaderValue},
};
use tokio::time::Instant;
use uuid::Uuid;

use super::{
    Api, Call, Query,
    call::Options,
    empty_prefix::{self, may_read},
};
use crate::http::{
    agent::Pending,
    response::{Body, Form, HttpError, Json, Outcome, Reply, instance_list::List, reply::header},
};
use lictor_catalog::{
    Access, Authorization, Blob, Catalog, Export, Health, Instance, Key, NodeEntry, Status, Table, Topic,
    View,
    acl::{Operation, Resource},
    filter::Shape,
    fold,
};
use lictor_cluster::{
    Consistency,
    auth::Rights,
    watch::{Topics, Until, watch},
};
use lictor_rpc::Failure;

/// What a read returns. This determines its index and the changes that wake it.
pub enum Scope {
    Nodes,
    Services {
        /// Whether only services on nodes with certain metadata are requested.
        by_node: bool,
    },
    Service {
        key: Key,
        access: Access,
        /// Whether the response contains the checks of the instances.
        checks: bool,
    },
    /// A node by name, ID or the start of an ID.
    Node(String),
    NodeChecks(Key),
    ServiceChecks(Key),
    State(String),
    /// All nodes, services and checks.
    Overview,
    Coordinates,
    Coordinate(Key),
    Queries,
    Query(Uuid),
    /// Something that never exists.
    Absent,
    /// The entry of one key.
    Entry(Blob),
    /// All entries whose keys have this prefix.
    Entries {
        prefix: Blob,
        /// Changes of keys that the caller may not read do not count. `None` if access control is disabled.
        authorization: Option<Authorization>,
    },
    /// Records of declared tables. The index is that of the tables, but only changes with these topics end a wait.
    Records {
        tables: &'static [Table],
        topics: Vec<Topic>,
    },
    /// Another scope, and all config entries except intentions.
    WithConfigEntries(Box<Scope>),
    Sessions,
    Session(Uuid),
    NodeSessions(Key),
    /// Objects in one of the tables for access control.
    Acl(Table),
    /// The tables with this name that other datacenters copy.
    Copied(&'static str),
    /// All records of a declared table.
    Table(Table),
}

impl Scope {
    /// Returns the scope of a read of config entries. All kinds have one index.
    pub(crate) fn config_entries(topics: Vec<Topic>) -> Scope {
        Scope::Records { tables: &[Table::ConfigEntries, Table::Intentions], topics }
    }

    /// Returns whether the caller may read everything in this scope, whatever the catalog contains.
    fn is_readable_for(&self, caller: &Authorization) -> bool {
        match self {
            Scope::Nodes
            | Scope::Services { .. }
            | Scope::Service { .. }
            | Scope::Node(_)
            | Scope::NodeChecks(_)
            | Scope::ServiceChecks(_)
            | Scope::State(_) => caller.may_read_services(),
            Scope::Entry(_) | Scope::Entries { .. } => caller.may_all(Resource::Key, Operation::Read),
            _ => false,
        }
    }

    /// Visits the index of each readable node and instance behind a list. A change of one must end a wait even if the list
    /// stays the same, because clients then read other lists.
    fn visit_signalled(&self, view: &View, mut visit: impl FnMut(u64)) {
        let mut visit_node = |entry: &Arc<NodeEntry>| {
            visit(entry.node().modified);
            view.instances_on(entry).for_each(|instance| visit(instance.service.modified));
        };
        match self {
            Scope::State(state) => match failing_status(state) {
                Some(status) => view.failing_checks(&status).for_each(|(entry, _)| visit_node(entry)),
                None => view.nodes().for_each(visit_node),
            },
            Scope::NodeChecks(name) => {
                if let Some(entry) = view.unfiltered().node(name).filter(|entry| view.has_node(entry.node()))
                {
                    visit_node(entry);
                }
            }
            Scope::Services { .. } => {
                let instances = view.services().flat_map(|service| service.instances());
                let readable = instances.filter(|instance| view.has_node(&instance.node));
                readable.for_each(|instance| visit(instance.service.modified));
            }
            Scope::ServiceChecks(name) => {
                for instance in view.instances(Access::Direct, name) {
                    visit(instance.node.modified);
                    visit(instance.service.modified);
                }
            }
            _ => {}
        }
    }
}

impl Call {
    /// Waits for a change if requested, then writes JSON from one version of the catalog.
    ///
    /// # Errors
    /// Fails if a parameter is invalid, or if there is no leader and the response must not be stale.
    pub async fn read(&self, scope: Scope, mut write: impl FnMut(&View, &mut Json) + Send) -> Outcome {
        let mut answer = |view: &View| {
            let mut json = self.json();
            write(view, &mut json);
            Reply::new(StatusCode::OK, Body::Json(json.into_bytes()))
        };
        self.blocking_query(scope)?.respond(&mut answer).await
    }

    /// Responds with the instances of a service that the parameters select, from the cached lists. With `passing`, they
    /// must also pass. `S` has the fields of the parameter `filter`. Waits as `read` does.
    pub fn read_list<S: Shape<Record = Instance> + 'static>(
        &self,
        access: Access,
        form: Form,
        passing: bool,
    ) -> Result<Pending<'static, Outcome>, HttpError> {
        let (key, test): (Key, _) = (fold(&self.rest).into(), self.instance_test::<S>()?);
        let scope = Scope::Service { key: key.clone(), access, checks: form == Form::Health };
        self.read_without_call(scope, move |view| {
            let list = view.unfiltered().service_by(access, &key).map(|service| {
                let may_read_all = view.authorization().is_none_or(Authorization::may_read_services);
                if may_read_all && test.is_none() && !(passing && service.health_counts().is_failing()) {
                    return List::of_all(service, form);
                }
                // The rights come first, so that no parameter reveals anything about hidden instances.
                List::of_selected(service, form, |instance| {
                    (may_read_all || view.has_instance(instance))
                        && (!passing || instance.health == Health::Passing)
                        && test.as_ref().is_none_or(|test| test(instance))
                })
            });
            Reply::new(StatusCode::OK, Body::List(list.unwrap_or_default()))
        })
    }

    /// Works like `read`, but returns any reply. The result does not borrow the call, so it waits with less memory.
    pub fn read_without_call(
        &self,
        scope: Scope,
        mut answer: impl FnMut(&View) -> Reply + Send + 'static,
    ) -> Result<Pending<'static, Outcome>, HttpError> {
        let mut blocking_query = self.blocking_query(scope)?;
        Ok(Box::pin(async move { blocking_query.respond(&mut answer).await }))
    }

    /// Works like `read`, but returns any reply and no header with the consistency mode. Used for keys and sessions.
    pub async fn read_plain(&self, scope: Scope, mut answer: impl FnMut(&View) -> Reply + Send) -> Outcome {
        let mut blocking_query = self.blocking_query(scope)?;
        blocking_query.has_consistency_header = false;
        blocking_query.respond(&mut answer).await
    }

    fn blocking_query(&self, scope: Scope) -> Result<BlockingQuery, HttpError> {
        let options = self.options()?;
        let has_consistency_header =
            !matches!(scope, Scope::Coordinates | Scope::Coordinate(_) | Scope::Entry(_));
        Ok(BlockingQuery {
            api: self.api.clone(),
            rights: self.rights(),
            scope,
            options,
            only_waits: self.only_waits,
            cached: self.may_be_cached,
            has_consistency_header,
        })
    }
}

/// Returns the work of a handler, or its error as work.
pub fn or_error(work: Result<Pending<'static, Outcome>, HttpError>) -> Pending<'static, Outcome> {
    work.unwrap_or_else(|error| Box::pin(std::future::ready(Err(error))))
}

/// A read with parsed parameters. It is small, because thousands of requests may wait at the same time.
struct BlockingQuery {
    api: Arc<Api>,
    rights: Rights,
    scope: Scope,
    options: Options,
    only_waits: bool,
    cached: bool,
    /// Whether the response has a header with the consistency mode.
    has_consistency_header: bool,
}

/// Builds the response from one version of the catalog. All routes share the code that waits, so this is not generic.
type Answer<'a> = &'a mut (dyn FnMut(&View) -> Reply + Send);

/// The response that a client has already.
#[derive(Clone, Copy)]
struct Known {
    digest: u64,
    /// Whether it lacks something that the caller may not read.
    is_filtered: bool,
}

/// Lowest index of the list of nodes at which Consul's Go test server takes an agent as ready.
const READY_INDEX: u64 = 2;

impl BlockingQuery {
    async fn respond(&mut self, answer: Answer<'_>) -> Outcome {
        let known = self.known_response(answer);
        let mut deadline = None;
        let (index, reply) = loop {
            let mut waited = None;
            if deadline.is_none()
                && let Some(wait) = self.wait_on_empty_prefix()
            {
                waited = Some(wait.await?);
            }
            if let Some(view) = waited {
                break (self.scope.index(view.unfiltered()), answer(&view));
            }
            let view = match self.view_without_wait() {
                Some(view) => view,
                None => {
                    let Options { consistency, index, wait } = self.options;
                    let deadline = *deadline.get_or_insert_with(|| Instant::now() + wait + jitter(wait));
                    let until = Until { index, deadline, stop: &self.api.stop };
                    let consistency = if self.cached { Consistency::STALE } else { consistency };
                    watch(&self.api.cluster, &mut self.rights, &self.scope, until, consistency).await?
                }
            };
            let reply = if self.only_waits { Reply::empty() } else { answer(&view) };
            let index = self.scope.index(view.unfiltered());
            let is_hidden = |known| self.is_change_hidden(known, &reply, &view);
            if index <= self.options.index || self.is_over(deadline) || !known.is_some_and(is_hidden) {
                break (index, reply);
            }
            // Something has changed that the caller may not read, so the wait continues.
            self.options.index = index;
        };
        let contact = self.api.cluster.contact();
        let mut reply = reply
            .with_header((const { HeaderName::from_static("x-consul-index") }, index.into()))
            .with_contact(contact)
            .with_header(const { header("x-consul-query-backend", "blocking-query") });
        if self.has_consistency_header {
            let name = const { HeaderName::from_static("x-consul-effective-consistency") };
            reply = reply.with_header((name, HeaderValue::from_static(self.options.consistency.as_str())));
        }
        let is_from_copy = self.api.cluster.replica().is_some();
        Ok(match self.cached {
            true => reply.mark_as_cached(contact.age),
            false if is_from_copy => reply.with_number("age", contact.age.as_secs()),
            false => reply,
        })
    }

    /// Returns the wait of a blocking query for a key prefix in which the caller sees neither keys nor deletions.
    /// `None` for all other requests.
    fn wait_on_empty_prefix(&mut self) -> Option<Pending<'_, Result<View, Failure>>> {
        let Options { consistency, index, wait } = self.options;
        let Scope::Entries { prefix, authorization } = &self.scope else { return None };
        if index == 0 || prefix.is_empty() {
            return None;
        }
        let catalog = self.catalog();
        let is_visible = catalog.key_changes(prefix).any(|(key, _)| may_read(authorization.as_ref(), key));
        if is_visible || catalog.is_parent_deleted_after(prefix, index) {
            return None;
        }
        let until = Until { index, deadline: Instant::now() + wait + jitter(wait), stop: &self.api.stop };
        Some(Box::pin(empty_prefix::wait(&self.api.cluster, &mut self.rights, prefix, until, consistency)))
    }

    /// Returns the response that the client has already, if a change may be hidden from it. Otherwise, each change must
    /// end the wait.
    fn known_response(&self, answer: Answer<'_>) -> Option<Known> {
        let caller = self.rights.authorization.as_ref()?;
        let catalog = self.catalog();
        let may_hide = self.options.index > 0 && !self.only_waits && !self.scope.is_readable_for(caller);
        if !may_hide || self.scope.index(&catalog) > self.options.index {
            return None;
        }
        let caller = caller.with_new_flag();
        let view = View::new(catalog, Some(caller.clone()));
        let digest = self.digest(&answer(&view), &view)?;
        Some(Known { digest, is_filtered: caller.is_filtered() })
    }

    /// Returns whether the caller learns nothing new from a response, because it may not read what has changed.
    fn is_change_hidden(&self, known: Known, reply: &Reply, view: &View) -> bool {
        let is_filtered = |view: &View| view.authorization().is_some_and(Authorization::is_filtered);
        let signalled = view.with_new_flag();
        self.digest(reply, &signalled) == Some(known.digest)
            && (known.is_filtered || is_filtered(view) || is_filtered(&signalled))
    }

    /// Returns a digest of all that the caller learns from a response. `None` if the response has none.
    fn digest(&self, reply: &Reply, view: &View) -> Option<u64> {
        let mut hasher = DefaultHasher::new();
        reply.digest()?.hash(&mut hasher);
        self.scope.visit_signalled(view, |index| index.hash(&mut hasher));
        Some(hasher.finish())
    }

    /// Returns whether the query must respond now, even if nothing has changed.
    fn is_over(&self, deadline: Option<Instant>) -> bool {
        self.api.stop.is_cancelled() || deadline.is_some_and(|deadline| deadline <= Instant::now())
    }

    fn catalog(&self) -> Arc<Catalog> {
        self.api.cluster.read_source().catalog()
    }

    /// Returns the current catalog, unless the query must wait for a change.
    fn view_without_wait(&self) -> Option<View> {
        let (catalog, index) = (self.catalog(), self.options.index);
        (index == 0 || self.scope.index(&catalog) > index)
            .then(|| View::new(catalog, self.rights.authorization.clone()))
    }
}

pub fn is_blocking(uri: &Uri) -> bool {
    uri.query().and_then(Query::parse).is_some_and(|query| query.is_blocking())
}

/// Returns whether clients take the response as a signal to read other lists. A stopping agent must not give it, because
/// Fabio drops all its routes if those reads then fail.
pub fn is_signal(uri: &Uri) -> bool {
    uri.path().starts_with("/v1/health/state/") && is_blocking(uri)
}

/// Returns a random duration up to a sixteenth of `wait`, so that clients which started together do not return
/// together.
pub fn jitter(wait: Duration) -> Duration {
    wait.mul_f64(fastrand::f64() / 16.0)
}

impl Topics for Scope {
    /// Returns the index for the response header. It is never 0, because clients take that as a missing index.
    fn index(&self, catalog: &Catalog) -> u64 {
        let newest = |tables: &[Table]| tables.iter().map(|table| catalog.table_index(*table)).max();
        let index = match self {
            Scope::Nodes => match catalog.table_index(Table::Nodes) {
                // No change of a node is missed, because each later one has a higher index than the catalog.
                1 => Some(catalog.index().min(READY_INDEX)),
                index => Some(index),
            },
            Scope::Services { by_node: false } => newest(&[Table::Services]),
            Scope::Services { by_node: true } => newest(&[Table::Services, Table::Nodes]),
            Scope::Service { key, access, checks } => match catalog.service_by(*access, key) {
                Some(group) => Some(group.index()),
                None if *access == Access::Mesh => Some(catalog.mesh_service_gone()),
                None if catalog.service_gone() > 0 => Some(catalog.service_gone()),
                None if *checks => newest(&[Table::Nodes, Table::Services, Table::Checks]),
                None => newest(&[Table::Nodes, Table::Services]),
            },
            Scope::Node(name) => {
                Some(find_node(catalog, name).map_or(catalog.node_gone(), |entry| entry.index()))
            }
            Scope::Absent => None,
            Scope::Records { tables, .. } => newest(tables),
            Scope::WithConfigEntries(scope) => {
                newest(&[Table::ConfigEntries]).max(Some(scope.index(catalog)))
            }
            // Clients take a list of checks as the signal for all changes of their instances.
            Scope::NodeChecks(_) | Scope::ServiceChecks(_) | Scope::State(_) | Scope::Overview => {
                newest(&[Table::Nodes, Table::Services, Table::Checks])
            }
            Scope::Coordinates | Scope::Coordinate(_) => newest(&[Table::Coordinates]),
            Scope::Queries | Scope::Query(_) => newest(&[Table::Queries]),
            Scope::Entry(key) => Some(catalog.entry_index(key)),
            Scope::Entries { prefix, authorization } => {
                Some(catalog.entries_index(prefix, |key| may_read(authorization.as_ref(), key)))
            }
            Scope::Sessions | Scope::Session(_) | Scope::NodeSessions(_) => newest(&[Table::Sessions]),
            Scope::Acl(table) | Scope::Table(table) => newest(&[*table]),
            Scope::Copied(name) => Export::tables(name).map(|it| catalog.table_index(it.table)).max(),
        };
        index.unwrap_or(0).max(1)
    }

    fn topics(&self, catalog: &Catalog) -> Vec<Topic> {
        match self {
            Scope::Nodes => vec![Topic::Nodes],
            Scope::Services { by_node: false } => vec![Topic::Services],
            Scope::Services { by_node: true } => vec![Topic::Services, Topic::Nodes],
            Scope::Service { key, access: Access::Mesh, .. } => vec![Topic::MeshService(key.clone())],
            Scope::Service { key, .. } if catalog.service(key).is_some() => vec![Topic::Service(key.clone())],
            Scope::Service { key, .. } => vec![Topic::Service(key.clone()), Topic::ServiceGone],
            Scope::Node(name) => match find_node(catalog, name) {
                Some(entry) => vec![Topic::Node(fold(&entry.node().name).into())],
                // A node with this ID may be registered under any name.
                None => vec![Topic::Nodes, Topic::NodeGone],
            },
            Scope::Absent => vec![],
            Scope::Records { topics, .. } => topics.clone(),
            Scope::WithConfigEntries(scope) => {
                [scope.topics(catalog), vec![Table::ConfigEntries.topic()]].concat()
            }
            Scope::NodeChecks(node) => vec![Topic::NodeChecks(node.clone()), Topic::Node(node.clone())],
            Scope::ServiceChecks(key) => vec![Topic::Service(key.clone())],
            Scope::State(state) if state == ANY => vec![Topic::Nodes, Topic::Services, Topic::Checks],
            Scope::State(state) => topics_of_status(catalog, Status::from(state.as_str())),
            Scope::Overview => vec![Topic::Nodes, Topic::Services, Topic::Checks],
            Scope::Coordinates => vec![Topic::Coordinates],
            Scope::Coordinate(node) => vec![Topic::Coordinate(node.clone())],
            Scope::Queries => vec![Topic::Queries],
            Scope::Query(id) => vec![Topic::Query(*id)],
            Scope::Entry(key) => vec![Topic::Kv(key.clone())],
            Scope::Entries { prefix, .. } => vec![Topic::KvTree(prefix.clone())],
            Scope::Sessions => vec![Topic::Sessions],
            Scope::Session(id) => vec![Topic::Session(*id)],
            Scope::NodeSessions(node) => vec![Topic::NodeSessions(node.clone())],
            Scope::Acl(table) => vec![Topic::Acl(*table)],
            Scope::Table(table) => vec![table.topic()],
            Scope::Copied(name) => Export::tables(name).map(|it| it.table.topic()).collect(),
        }
    }
}

/// Returns the topics of the checks with a status, and those of their nodes and instances.
fn topics_of_status(catalog: &Catalog, status: Status) -> Vec<Topic> {
    // A change on a healthy node should not wake the many clients that watch for failures.
    if status != Status::Passing {
        let nodes = catalog.failing_checks_by_node(&status);
        if nodes.len() <= WATCHED_NODES_MAX {
            return nodes.into_keys().map(Topic::Node).chain([Topic::State(status)]).collect();
        }
    }
    vec![Topic::Nodes, Topic::Services, Topic::State(status)]
}

/// Maximum number of single nodes to which a query subscribes. With more, a change of any node wakes it.
const WATCHED_NODES_MAX: usize = 64;

/// Selects checks in any state.
pub const ANY: &str = "any";

/// Returns the status that `/v1/health/state/STATE` selects. `None` for `any` and `passing`.
pub fn failing_status(state: &str) -> Option<Status> {
    let status = Status::from(state);
    (state != ANY && status != Status::Passing).then_some(status)
}

/// Finds a node as [`find_node`] does, if the caller may read it.
pub fn visible_node<'a>(view: &'a View, name: &str) -> Option<&'a Arc<NodeEntry>> {
    find_node(view.unfiltered(), name).filter(|entry| view.has_node(entry.node()))
}

/// Finds a node by name, then by ID, then by the start of an ID if only one node matches.
fn find_node<'a>(catalog: &'a Catalog, name: &str) -> Option<&'a Arc<NodeEntry>> {
    let by_prefix = || {
        let digits = name.replace('-', "");
        (digits.len() >= 2).then(|| catalog.node_by_id_prefix(&digits)).flatten()
    };
    catalog.node(&fold(name)).or_else(by_prefix)
}
