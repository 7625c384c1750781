//! Sessions, which can hold locks on keys. A session ends with its node, when one of its checks becomes
//! critical or is removed, or when it expires. The leader measures the TTL and proposes a command that ends
//! the session.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::{Catalog, Key, Refusal, Status, Table, Text, Topic, command::write::Write, fold, fold_key};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Session {
    pub id: Uuid,
    pub name: Text,
    /// Name of the node.
    pub node: Text,
    /// Requested lock delay in nanoseconds. Negative values mean no delay. The maximum is
    /// [`LOCK_DELAY_MAX_NANOS`](super::kv::LOCK_DELAY_MAX_NANOS).
    pub lock_delay: i64,
    pub behavior: Behavior,
    /// TTL as written in the request. Empty if the session has none.
    pub ttl: Text,
    /// TTL in nanoseconds, or 0 if the session has none.
    pub ttl_nanos: u64,
    /// IDs of checks on the node that must not become critical. `None` is shown as `null`.
    pub node_checks: Option<Arc<[Text]>>,
    pub service_checks: Option<Arc<[SessionCheck]>>,
    /// IDs of checks from the deprecated `Checks` field of Consul's API. They are used in addition to
    /// `node_checks`.
    pub checks: Option<Arc<[Text]>>,
    pub created: u64,
    pub modified: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SessionCheck {
    pub id: Text,
    pub namespace: Text,
}

/// What happens to the keys that a session has locked when it ends.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Behavior {
    #[default]
    Release,
    Delete,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SessionWrite {
    Create(Box<Session>),
    Destroy(Uuid),
}

#[derive(Clone, Default)]
pub(crate) struct Sessions {
    rows: imbl::OrdMap<Uuid, Arc<Session>>,
    by_node: imbl::OrdSet<(Key, Uuid)>,
    /// Sessions by node and check ID.
    by_check: imbl::OrdSet<(Key, Key, Uuid)>,
}

impl Default for Session {
    fn default() -> Self {
        Session {
            id: Uuid::nil(),
            name: Text::default(),
            node: Text::default(),
            lock_delay: 0,
            behavior: Behavior::default(),
            ttl: Text::default(),
            ttl_nanos: 0,
            node_checks: None,
            service_checks: None,
            checks: None,
            created: 0,
            modified: 0,
        }
    }
}

impl Session {
    /// Returns the IDs of all checks on which the session depends.
    pub fn all_checks(&self) -> impl Iterator<Item = &Text> {
        let of_services = self.service_checks.iter().flat_map(|checks| checks.iter().map(|check| &check.id));
        self.node_checks.iter().chain(&self.checks).flat_map(|ids| ids.iter()).chain(of_services)
    }

    fn check_keys(&self) -> impl Iterator<Item = (Key, Key, Uuid)> {
        let node = fold_key(&self.node);
        self.all_checks().map(move |check| (node.clone(), fold_key(check), self.id))
    }
}

impl Behavior {
    pub fn as_str(self) -> &'static str {
        match self {
            Behavior::Release => "release",
            Behavior::Delete => "delete",
        }
    }
}

impl Catalog {
    pub fn session(&self, id: Uuid) -> Option<&Arc<Session>> {
        self.sessions.rows.get(&id)
    }

    /// Returns all sessions, sorted by ID.
    pub fn sessions(&self) -> impl Iterator<Item = &Arc<Session>> {
        self.sessions.rows.values()
    }

    /// Returns the sessions of a node, sorted by ID. `node` must be lower-cased (see [`fold`]).
    pub fn node_sessions(&self, node: &str) -> impl Iterator<Item = &Arc<Session>> {
        let node = Key::from(node);
        let from = (node.clone(), Uuid::nil());
        let ids = self.sessions.by_node.range(from..).take_while(move |(other, _)| *other == node);
        ids.filter_map(|(_, id)| self.session(*id))
    }

    /// Returns the IDs of the checks on which the sessions of a node depend.
    pub fn session_checks(&self, node: &str) -> Vec<Text> {
        let node = fold(node);
        let ids = self.node_sessions(&node).flat_map(|session| session.all_checks().cloned());
        std::collections::BTreeSet::from_iter(ids).into_iter().collect()
    }
}

impl Sessions {
    pub fn insert(&mut self, session: Arc<Session>) {
        self.remove(session.id);
        self.by_node.insert((fold_key(&session.node), session.id));
        self.by_check.extend(session.check_keys());
        self.rows.insert(session.id, session);
    }

    fn remove(&mut self, id: Uuid) -> Option<Arc<Session>> {
        let session = self.rows.remove(&id)?;
        self.by_node.remove(&(fold_key(&session.node), id));
        for key in session.check_keys() {
            self.by_check.remove(&key);
        }
        Some(session)
    }

    fn with_check(&self, node: &Key, check: &str) -> Vec<Uuid> {
        let check = Key::from(&*fold(check));
        let from = (node.clone(), check.clone(), Uuid::nil());
        let ids = self.by_check.range(from..).take_while(|(on, id, _)| on == node && *id == check);
        ids.map(|(_, _, session)| *session).collect()
    }

    /// Checks the invariants of the sessions.
    ///
    /// # Panics
    /// If an invariant is violated.
    pub fn assert_consistent(&self, has_check: impl Fn(&Key, &Key) -> bool, has_node: impl Fn(&Key) -> bool) {
        assert_eq!(self.by_node.len(), self.rows.len());
        assert!(self.by_node.iter().all(|(node, id)| has_node(node) && self.rows.contains_key(id)));
        assert!(
            self.by_check
                .iter()
                .all(|(node, check, id)| { has_check(node, check) && self.rows.contains_key(id) })
        );
        let check_keys: imbl::OrdSet<_> =
            self.rows.values().flat_map(|session| session.check_keys()).collect();
        assert_eq!(check_keys, self.by_check, "`by_check` does not match the sessions");
    }
}

impl Write<'_> {
    /// Creates a session.
    ///
    /// # Errors
    /// If its node or one of its checks does not exist, or if a check is critical.
    pub fn create_session(&mut self, mut session: Session) -> Result<(), Refusal> {
        let Some(node_entry) = self.catalog.node(&fold(&session.node)) else {
            return Err(Refusal::NoSuchNode);
        };
        let checks = node_entry.find_checks(session.all_checks().map(|id| &**id));
        for id in session.all_checks() {
            match checks.get(&fold(id)) {
                None => return Err(Refusal::NoSuchCheck(id.clone())),
                Some(check) if check.status == Status::Critical => {
                    return Err(Refusal::CriticalCheck(id.clone()));
                }
                Some(_) => {}
            }
        }
        if self.catalog.session(session.id).is_some() {
            return Ok(());
        }
        (session.created, session.modified) = (self.index(), self.index());
        self.touch_session(&session);
        self.catalog.sessions.insert(Arc::new(session));
        Ok(())
    }

    /// Ends a session, and releases or deletes the keys that it has locked. Does nothing if the session does
    /// not exist.
    pub fn destroy_session(&mut self, id: Uuid) {
        let Some(session) = self.catalog.sessions.remove(id) else { return };
        let delay = u64::try_from(session.lock_delay).unwrap_or(0);
        self.release_locks(id, session.behavior == Behavior::Delete, delay);
        self.delete_queries_of_session(id);
        self.touch_session(&session);
    }

    /// Ends all sessions that depend on a check, because it became critical or is removed.
    pub(crate) fn end_sessions_of_check(&mut self, node: &Key, check: &str) {
        for id in self.catalog.sessions.with_check(node, check) {
            self.destroy_session(id);
        }
    }

    pub(crate) fn end_sessions_of_node(&mut self, node: &Key) {
        let ids: Vec<Uuid> = self.catalog.node_sessions(node).map(|session| session.id).collect();
        for id in ids {
            self.destroy_session(id);
        }
    }

    fn touch_session(&mut self, session: &Session) {
        let node = fold_key(&session.node);
        self.touch(Table::Sessions, [Topic::Sessions, Topic::Session(session.id), Topic::NodeSessions(node)]);
    }
}
