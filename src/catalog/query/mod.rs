//! Prepared queries: stored service lookups that clients run by name.
//!
//! This file has the records and their table. The module `template` finds the query for a name, `execute` runs it,
//! and `failover` returns the datacenters to search next.

mod execute;
mod failover;
mod patterns;
mod template;

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::{Catalog, Key, Map, Refusal, Table, Topic, fold_key, record::Text, write::Write};

pub use execute::{Exclusion, QueryResult, Source};
pub use template::{InvalidTemplate, QueryNotFound};

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Query {
    pub id: Uuid,
    /// Name by which clients run the query, without regard to case. For a template, the prefix of such names.
    /// May be empty.
    pub name: Text,
    /// The query is deleted when this session ends.
    pub session: Option<Uuid>,
    /// ACL token with which the query runs. If empty, the client's token is used.
    pub token: Text,
    pub template: Template,
    pub service: ServiceQuery,
    /// TTL of DNS responses as written in the request. Empty if none was given.
    pub ttl: Text,
    /// TTL of DNS responses in whole seconds, rounded down.
    pub ttl_secs: Option<u32>,
    pub created: u64,
    pub modified: u64,
}

/// How a query is derived from the name that a client uses. A query whose `kind` is empty is not a template.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Template {
    pub kind: Text,
    pub regexp: Text,
    pub remove_empty_tags: bool,
}

/// Conditions for the instances that a query returns. Lists and maps that were not given are `None`, and are
/// shown as `null`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ServiceQuery {
    pub service: Text,
    pub failover: Failover,
    /// Whether instances with a warning are left out.
    pub only_passing: bool,
    /// IDs of checks that do not affect the result.
    pub ignore_checks: Option<Arc<[Text]>>,
    /// Node name, `_agent` or `_ip`: the instances nearest to that node come first.
    pub near: Text,
    /// Tags that an instance must have. It must not have those that start with `!`.
    pub tags: Option<Arc<[Text]>>,
    pub node_meta: Option<Map<Text>>,
    pub service_meta: Option<Map<Text>>,
    /// Whether to return only instances that accept mesh connections.
    pub connect: bool,
    /// Name of a cluster peer whose instances to return.
    pub peer: Text,
}

/// Where to look if no instance in this datacenter matches.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Failover {
    /// Number of other datacenters to try, starting with the nearest.
    pub nearest: u64,
    /// Datacenters to try after the nearest ones, in this order.
    pub datacenters: Option<Arc<[Text]>>,
    /// Datacenters and cluster peers to try in this order, instead of the other two settings.
    pub targets: Option<Arc<[FailoverTarget]>>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct FailoverTarget {
    pub peer: Text,
    pub datacenter: Text,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum QueryWrite {
    /// Creates a query with a new ID.
    Create(Box<Query>),
    /// Replaces the query with the same ID.
    Update(Box<Query>),
    Delete(Uuid),
}

#[derive(Clone, Default)]
pub(super) struct Queries {
    rows: imbl::OrdMap<Uuid, Arc<Query>>,
    /// Queries and templates by lower-cased name. The only entry without a name is the template that matches
    /// all names.
    by_name: imbl::OrdMap<Key, Uuid>,
    by_session: imbl::OrdSet<(Uuid, Uuid)>,
}

/// The only supported kind of template. The name is Consul's.
pub(super) const PREFIX: &str = "name_prefix_match";

impl Query {
    pub fn is_template(&self) -> bool {
        !self.template.kind.is_empty()
    }

    /// Returns the key in `by_name`, or `None` if the query has neither a name nor a template.
    fn key(&self) -> Option<Key> {
        (!self.name.is_empty() || self.is_template()).then(|| fold_key(&self.name))
    }
}

impl Catalog {
    pub fn query(&self, id: Uuid) -> Option<&Arc<Query>> {
        self.queries.rows.get(&id)
    }

    /// Returns all prepared queries, sorted by ID.
    pub fn queries(&self) -> impl Iterator<Item = &Arc<Query>> {
        self.queries.rows.values()
    }

    pub(super) fn query_by_name(&self, name: &str) -> Option<&Arc<Query>> {
        self.query(*self.queries.by_name.get(name)?)
    }
}

impl Queries {
    pub fn insert(&mut self, query: Arc<Query>) {
        if let Some(key) = query.key() {
            self.by_name.insert(key, query.id);
        }
        if let Some(session) = query.session {
            self.by_session.insert((session, query.id));
        }
        self.rows.insert(query.id, query);
    }

    fn remove(&mut self, id: Uuid) -> Option<Arc<Query>> {
        let query = self.rows.remove(&id)?;
        if let Some(key) = query.key() {
            self.by_name.remove(&key);
        }
        if let Some(session) = query.session {
            self.by_session.remove(&(session, id));
        }
        Some(query)
    }

    /// Checks the invariants of the prepared queries.
    ///
    /// # Panics
    /// If an invariant is violated.
    pub fn assert_consistent(&self, has_session: impl Fn(Uuid) -> bool) {
        let named = self.rows.values().filter(|query| query.key().is_some()).count();
        assert_eq!(self.by_name.len(), named, "`by_name` does not match the queries");
        for query in self.rows.values() {
            let found = query.key().and_then(|key| self.by_name.get(&key));
            assert!(
                query.key().is_none() || found == Some(&query.id),
                "query {} cannot be found by name",
                query.id
            );
            if let Some(session) = query.session {
                assert!(has_session(session), "query {} belongs to a missing session", query.id);
                assert!(self.by_session.contains(&(session, query.id)));
            }
        }
        let bound = self.rows.values().filter(|query| query.session.is_some()).count();
        assert_eq!(self.by_session.len(), bound);
    }
}

impl Write<'_> {
    pub fn query(&mut self, write: QueryWrite) -> Result<(), Refusal> {
        match write {
            QueryWrite::Create(query) => self.put_query(*query),
            QueryWrite::Update(query) if self.catalog.query(query.id).is_none() => {
                Err(Refusal::NoQuery(query.id))
            }
            QueryWrite::Update(query) => self.put_query(*query),
            QueryWrite::Delete(id) => {
                self.catalog.queries.remove(id).ok_or(Refusal::NoQuery(id))?;
                self.touch(Table::Queries, [Topic::Queries, Topic::Query(id)]);
                Ok(())
            }
        }
    }

    /// Writes a query. The index rises even if the query is the same as before.
    fn put_query(&mut self, mut query: Query) -> Result<(), Refusal> {
        let catalog = &self.catalog;
        let holder = query.key().and_then(|key| catalog.query_by_name(&key));
        if holder.is_some_and(|holder| holder.id != query.id) {
            return Err(match query.name.is_empty() {
                true => Refusal::SecondCatchAll,
                false => Refusal::QueryNameTaken(query.name),
            });
        }
        if query.name.parse().is_ok_and(|id: Uuid| catalog.query(id).is_some()) {
            return Err(Refusal::QueryNameIsId(query.name));
        }
        if let Some(session) = query.session.filter(|session| catalog.session(*session).is_none()) {
            return Err(Refusal::NoSession(session.to_string().into()));
        }
        query.created = catalog.query(query.id).map_or(self.index, |former| former.created);
        query.modified = self.index;
        let id = query.id;
        self.catalog.queries.remove(id);
        self.catalog.queries.insert(Arc::new(query));
        self.touch(Table::Queries, [Topic::Queries, Topic::Query(id)]);
        Ok(())
    }

    /// Stores a query as another catalog has it.
    pub fn copy_query(&mut self, query: Arc<Query>) {
        self.touch(Table::Queries, [Topic::Queries, Topic::Query(query.id)]);
        self.catalog.queries.insert(query);
    }

    /// Removes a query, if it exists.
    pub fn remove_query(&mut self, id: Uuid) {
        if self.catalog.queries.remove(id).is_some() {
            self.touch(Table::Queries, [Topic::Queries, Topic::Query(id)]);
        }
    }

    /// Deletes all queries that are bound to a session.
    pub fn delete_queries_of_session(&mut self, session: Uuid) {
        let bound = &self.catalog.queries.by_session;
        let bound = bound.range((session, Uuid::nil())..).take_while(|(of, _)| *of == session);
        let ids: Vec<Uuid> = bound.map(|(_, id)| *id).collect();
        for id in ids {
            self.catalog.queries.remove(id);
            self.touch(Table::Queries, [Topic::Queries, Topic::Query(id)]);
        }
    }
}

#[cfg(test)]
mod tests;
