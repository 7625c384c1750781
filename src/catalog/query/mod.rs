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

use super::{
    Answer, Catalog, Key, Map, Mismatch, Refusal, fold_key,
    table::{
        AnyRecord, Distribution, Lookups, OnRestore, Reader, Record, RecordKey, ToReplicas, indexes_in_fields,
    },
};
use crate::{
    Text,
    acl::{Operation, Resource, Right},
    command::write::Write,
};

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

#[derive(Clone, Default, PartialEq)]
pub struct QueryLookups {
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
    fn name_key(&self) -> Option<Key> {
        (!self.name.is_empty() || self.is_template()).then(|| fold_key(&self.name))
    }
}

impl Catalog {
    pub fn query(&self, id: Uuid) -> Option<&Arc<Query>> {
        self.queries.get(&id)
    }

    /// Returns all prepared queries, sorted by ID.
    pub fn queries(&self) -> impl Iterator<Item = &Arc<Query>> {
        self.queries.values()
    }

    pub(super) fn query_by_name(&self, name: &str) -> Option<&Arc<Query>> {
        self.query(*self.queries.lookups.by_name.get(name)?)
    }
}

impl Record for Query {
    type Key = Uuid;
    type Lookups = QueryLookups;

    const NAME: &'static str = "PreparedQueries";
    const VERSION: u32 = 2;
    const READERS: &'static [Reader] =
        &[Reader::Each(Resource::Query), Reader::All(Resource::Acl, Operation::Write)];
    const DISTRIBUTION: Distribution<Self> = Distribution {
        to_replicas: Some(ToReplicas {
            strip: |query| {
                let token = if query.token.is_empty() { Text::default() } else { Query::HIDDEN_TOKEN.into() };
                Query { session: None, token, ..query.clone() }
            },
            digest: |query, fields| {
                fields.id(query.id);
                fields.texts([&query.name, &query.template.regexp, &query.service.service, &query.ttl]);
                fields.texts(query.service.tags.iter().flat_map(|tags| tags.iter()));
                fields.number(query.modified);
            },
        }),
        from_primary: None,
    };
    const ON_RESTORE: OnRestore<Self> = OnRestore::StaysIf(|query| query.session.is_some());

    fn key(&self) -> Uuid {
        self.id
    }

    /// A client that knows the ID of a query without a name needs less, see [`Catalog::right_for_query`].
    fn right(&self, operation: Operation) -> Option<Right<'_>> {
        Some(match self.name.is_empty() && !self.is_template() {
            true => Right::new(Resource::Acl, Operation::Write, ""),
            false => Right::new(Resource::Query, operation, &*self.name),
        })
    }

    fn check(&self, catalog: &Catalog) -> Result<(), Mismatch> {
        let holder = self.name_key().and_then(|key| catalog.query_by_name(&key));
        if let Some(other) = holder.filter(|other| other.id != self.id) {
            return Err(Mismatch::Record(format!("the queries {} and {} have one name", other.id, self.id)));
        }
        let is_missing = self.session.is_some_and(|session| catalog.session(session).is_none());
        if is_missing { Err(Mismatch::NoSessionOf(self.id)) } else { Ok(()) }
    }

    indexes_in_fields!();
}

impl Lookups<Query> for QueryLookups {
    fn add(&mut self, query: &Query) -> bool {
        self.by_session.extend(query.session.map(|session| (session, query.id)));
        query.name_key().is_none_or(|key| self.by_name.insert(key, query.id).is_none())
    }

    fn remove(&mut self, query: &Query) {
        if let Some(key) = query.name_key() {
            self.by_name.remove(&key);
        }
        if let Some(session) = query.session {
            self.by_session.remove(&(session, query.id));
        }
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
            QueryWrite::Delete(id) => match self.delete(RecordKey::Queries(id)) {
                Answer::NotDone => Err(Refusal::NoQuery(id)),
                _ => Ok(()),
            },
        }
    }

    /// Writes a query. The index rises even if the query is the same as before.
    fn put_query(&mut self, mut query: Query) -> Result<(), Refusal> {
        let catalog = &self.catalog;
        let holder = query.name_key().and_then(|key| catalog.query_by_name(&key));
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
        self.store(AnyRecord::Queries(Arc::new(query)));
        Ok(())
    }

    /// Deletes all queries that are bound to a session.
    pub fn delete_queries_of_session(&mut self, session: Uuid) {
        let bound = &self.catalog.queries.lookups.by_session;
        let bound = bound.range((session, Uuid::nil())..).take_while(|(of, _)| *of == session);
        let ids: Vec<Uuid> = bound.map(|(_, id)| *id).collect();
        for id in ids {
            self.delete(RecordKey::Queries(id));
        }
    }
}

#[cfg(test)]
mod tests;
