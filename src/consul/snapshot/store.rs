//! Converts keys, sessions, prepared queries and the settings of autopilot.

use std::collections::BTreeMap;

use ahash::AHashSet;
use uuid::Uuid;

use super::{
    fields::{decode, decode_with, parse_id},
    nodes::Nodes,
    omissions::{Loss, Omissions, named},
    packed::Item,
};
use crate::Decoders;
use lictor_catalog::{
    Autopilot, Behavior, Blob, Entry, Key, Query, Row, Session, SessionCheck, Text, fold_key,
    syntax::{decode::keys, parse_duration},
};

#[derive(Default)]
pub struct Store {
    entries: BTreeMap<Blob, Entry>,
    tombstones: BTreeMap<Blob, u64>,
    sessions: BTreeMap<Uuid, Session>,
    queries: BTreeMap<Uuid, Query>,
    autopilot: Option<Autopilot>,
}

keys! {
    struct EntryRecord { flags: u64, lock_index: u64, session: String }

    struct SessionRecord {
        id: String = "ID",
        name: Text,
        node: Text,
        behavior: String,
        lock_delay: i64,
        ttl: Text = "TTL",
        node_checks: Option<Vec<Text>>,
        service_checks: Option<Vec<SessionCheckRecord>>,
        checks: Option<Vec<Text>>,
    }

    struct SessionCheckRecord { id: Text = "ID", namespace: Text }

    struct AutopilotRecord {
        cleanup_dead_servers: bool,
        last_contact_threshold: i64,
        max_trailing_logs: u64,
        min_quorum: u64,
        server_stabilization_time: i64,
        redundancy_zone_tag: Text,
        disable_upgrade_migration: bool,
        upgrade_version_tag: Text,
    }
}

impl Store {
    pub fn add_entry(&mut self, mut record: Item, omissions: &mut Omissions) {
        let object = named("key", &record.text("Key"));
        let [key, value] = ["Key", "Value"].map(|name| Blob::from(record.take(name).bytes()));
        let Some(EntryRecord { flags, lock_index, session }) =
            decode(&record, &object, Loss::Other, omissions)
        else {
            return;
        };
        let ([created, modified], session) = (record.indexes(), session.parse().ok());
        self.entries.insert(key.clone(), Entry { key, value, flags, session, lock_index, created, modified });
    }

    /// Adds a deleted key. Without it, the index of its prefixes would fall.
    pub fn add_tombstone(&mut self, record: &Item) {
        self.tombstones.insert(record.get("Key").bytes().into(), record.number("ModifyIndex"));
    }

    pub fn add_session(&mut self, record: &Item, omissions: &mut Omissions) {
        let object = named("session", &record.text("ID"));
        let Some(fields) = decode::<SessionRecord>(record, &object, Loss::Other, omissions) else { return };
        if let Some(session) = omissions.unless(Loss::Other, &object, fields.build(record.indexes())) {
            self.sessions.insert(session.id, session);
        }
    }

    pub fn add_query(&mut self, record: &Item, decoders: &Decoders, omissions: &mut Omissions) {
        let object = format!("{} ({})", named("prepared query", &record.text("Name")), record.text("ID"));
        // Without a query, its name may match a template that returns other instances, with the rights of another token.
        if let Some(mut query) = decode_with(record, &object, Loss::Access, omissions, decoders.query) {
            [query.created, query.modified] = record.indexes();
            self.queries.insert(query.id, query);
        }
    }

    pub fn set_autopilot(&mut self, record: &Item, omissions: &mut Omissions) {
        let [created, modified] = record.indexes();
        let fields = decode(record, "the settings of autopilot", Loss::Other, omissions);
        self.autopilot = fields.map(|fields: AutopilotRecord| Autopilot {
            cleanup_dead_servers: fields.cleanup_dead_servers,
            last_contact_threshold_nanos: fields.last_contact_threshold.max(0),
            max_trailing_logs: fields.max_trailing_logs,
            min_quorum: fields.min_quorum,
            server_stabilization_nanos: fields.server_stabilization_time.max(0),
            redundancy_zone_tag: fields.redundancy_zone_tag,
            disable_upgrade_migration: fields.disable_upgrade_migration,
            upgrade_version_tag: fields.upgrade_version_tag,
            created,
            modified,
        });
    }

    /// Leaves out the sessions that lack their node or a check. Returns the nodes of the others.
    pub fn check_sessions(&mut self, nodes: &Nodes, omissions: &mut Omissions) -> AHashSet<Key> {
        let lost =
            self.sessions.extract_if(.., |_, session| !nodes.is_healthy(&session.node, session.all_checks()));
        for (id, _) in lost {
            let reason = "its node or one of its checks is missing or critical, so its locks are released";
            omissions.add(Loss::Other, &named("session", &id.to_string()), reason);
        }
        self.sessions.values().map(|session| fold_key(&session.node)).collect()
    }

    pub fn into_rows(mut self, omissions: &mut Omissions) -> impl Iterator<Item = Row> + use<> {
        let is_lost = |session: &Uuid| !self.sessions.contains_key(session);
        for (id, _) in self.queries.extract_if(.., |_, query| query.session.as_ref().is_some_and(is_lost)) {
            omissions.add(Loss::Other, &named("prepared query", &id.to_string()), "its session is left out");
        }
        for entry in self.entries.values_mut() {
            entry.session.take_if(|session| is_lost(session));
        }
        let sessions = self.sessions.into_values().map(|session| Row::Session(session.into()));
        sessions
            .chain(self.entries.into_values().map(|entry| Row::Entry(entry.into())))
            .chain(self.tombstones.into_iter().map(|(key, index)| Row::Tombstone { key, index }))
            .chain(self.queries.into_values().map(|query| Row::Query(query.into())))
            .chain(self.autopilot.map(|autopilot| Row::Autopilot(autopilot.into())))
    }
}

impl SessionRecord {
    fn build(self, [created, modified]: [u64; 2]) -> Result<Session, String> {
        let behavior = match &*self.behavior {
            "" | "release" => Behavior::Release,
            "delete" => Behavior::Delete,
            other => return Err(format!("its behavior is {other:?}; expected \"release\" or \"delete\"")),
        };
        let ttl_nanos = if self.ttl.is_empty() { 0 } else { parse_duration(&self.ttl)?.nanos };
        let check = |SessionCheckRecord { id, namespace }| SessionCheck { id, namespace };
        Ok(Session {
            id: parse_id(&self.id)?,
            name: self.name,
            node: self.node,
            lock_delay: self.lock_delay,
            behavior,
            ttl: self.ttl,
            ttl_nanos: ttl_nanos.try_into().unwrap_or(0),
            node_checks: self.node_checks.map(Into::into),
            service_checks: self.service_checks.map(|checks| checks.into_iter().map(check).collect()),
            checks: self.checks.map(Into::into),
            created,
            modified,
        })
    }
}
