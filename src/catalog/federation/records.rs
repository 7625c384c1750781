//! The tables of a federation. Only servers have them. All times are in nanoseconds since 1970.

use std::{collections::BTreeMap, net::SocketAddr, sync::Arc};

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::{
    AclId, AuthMethod, BindingRule, CaRoots, CaState, Catalog, Mismatch, RecordKey, Text,
    access::host_table,
    acl::{Operation, Resource, Right},
    table::{Distribution, OnRestore, Reader, Record, Stored, indexes_in_fields},
};

/// What this datacenter knows about the primary role and the other datacenters.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Federation {
    /// Name of this datacenter.
    pub own: Text,
    pub role: PrimaryRole,
    /// The primary datacenter and those that have been linked with it, including removed ones.
    pub datacenters: BTreeMap<Text, LinkedDatacenter>,
    /// The last known RPC addresses of the other datacenters, with the newest first.
    pub addresses: BTreeMap<Text, Vec<SocketAddr>>,
    /// The periods in which this datacenter was the primary one, with the newest first.
    pub periods: Vec<Period>,
    /// Index at which this datacenter last took the role over.
    pub promotion_index: u64,
    /// The origin of the global data in a secondary datacenter. `None` before the first copy.
    pub copied: Option<CopyOrigin>,
    /// A version of the primary datacenter that has all own hosts, except those in the outbox.
    pub seen: DataVersion,
    /// The version with the last copied change that must not go back.
    pub needed: DataVersion,
    /// Whether the primary datacenter lacks that change, so that this one waits for an operator.
    pub is_waiting: bool,
    /// What this datacenter has lost when it was deposed, until an operator confirms it.
    pub lost: Option<LostWrites>,
    /// The last global records that this datacenter has deleted as the primary one, with the index of each deletion. The newest
    /// is first.
    pub deletions: Vec<(u64, DeletedKey)>,
    pub created: u64,
    pub modified: u64,
}

/// The datacenter that writes the global data. Of two roles, the greater one wins.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(default)]
pub struct PrimaryRole {
    /// Number of moves. While it is 0, the configuration decides.
    pub epoch: u64,
    pub moved_at: u64,
    pub name: Text,
    pub is_forced: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct LinkedDatacenter {
    pub id: Uuid,
    /// See [`Federation::is_waiting`].
    pub is_waiting: bool,
    /// The copy with which its successor took over, if it was the primary datacenter.
    pub inherited: Option<CopyOrigin>,
}

/// One leadership in the primary datacenter. Its ID is random, because restored servers repeat terms and indexes.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Period {
    pub id: Uuid,
    /// Its last index that this catalog has. `None` while it lasts.
    pub end: Option<u64>,
}

/// Identifies one state of the global data.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct DataVersion {
    pub period: Uuid,
    pub index: u64,
}

/// The writer and the age of global data. Of two copies, the greater one is newer.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(default)]
pub struct CopyOrigin {
    pub role: PrimaryRole,
    /// Index in the datacenter that had this role.
    pub index: u64,
    /// A time at which the data was current.
    pub current_at: u64,
    /// The IDs of the last periods of that datacenter. They show where restored servers have left this history.
    pub periods: Vec<Uuid>,
}

/// The key of a deleted global record. [`RecordKey`] has no stored form for the tables of access control.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum DeletedKey {
    Acl(AclId),
    AuthMethod(Text),
    BindingRule(Uuid),
    Other(RecordKey),
}

/// The writes of a deposed primary datacenter that its successor does not have.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct LostWrites {
    /// The file that still has them, and its server.
    pub backup: String,
    pub count: usize,
    /// Descriptions of the first writes.
    pub first: Vec<String>,
}

/// The data of the primary datacenter that another one uses only after it has taken over.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Inheritance {
    /// The auth methods that create global tokens.
    pub auth_methods: Vec<Arc<AuthMethod>>,
    pub binding_rules: Vec<Arc<BindingRule>>,
    /// The authority of the mesh. A key from an operator is sent only in a planned move.
    pub mesh: Option<(Arc<CaRoots>, Arc<CaState>)>,
    pub created: u64,
    pub modified: u64,
}

/// Names a record whose change the primary datacenter has not merged yet.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct OutboxRow {
    /// The accessor ID of a host's token, the ID of an invitation, or [`OutboxRow::SECRETS`].
    pub id: Uuid,
    /// Whether the primary datacenter may never have had the token, or the own gossip key.
    pub is_new: bool,
    /// Whether the services of the host were changed here.
    pub has_services: bool,
    pub created: u64,
    pub modified: u64,
}

#[derive(Clone, Default)]
pub(crate) struct Tables {
    pub state: Stored<Federation>,
    pub inheritance: Stored<Inheritance>,
    pub outbox: Stored<OutboxRow>,
}

/// Maximum number of periods that a copy names. After the restore of an older backup, all differences count as lost writes.
const COPIED_PERIODS_MAX: usize = 64;

impl Catalog {
    /// Returns `None` until this datacenter has been linked with another one.
    pub fn federation(&self) -> Option<&Arc<Federation>> {
        self.federation.state.get(&())
    }

    pub fn inheritance(&self) -> Option<&Arc<Inheritance>> {
        self.federation.inheritance.get(&())
    }
}

impl Federation {
    pub fn is_primary(&self) -> bool {
        self.role.name == self.own
    }

    /// Returns whether this datacenter has given up the role, and has not copied from its successor yet.
    pub fn has_own_data(&self) -> bool {
        self.copied.as_ref().is_some_and(|copied| copied.role.name == self.own)
    }

    /// Returns the origin of the data that this datacenter has written up to an index.
    pub(super) fn origin(&self, index: u64, now: u64) -> CopyOrigin {
        let periods = self.periods.iter().take(COPIED_PERIODS_MAX).map(|period| period.id).collect();
        CopyOrigin { role: self.role.clone(), index, current_at: now, periods }
    }

    pub(super) fn end_period(&mut self, index: u64) {
        if let Some(period) = self.periods.first_mut() {
            period.end.get_or_insert(index);
        }
    }
}

impl From<&RecordKey> for DeletedKey {
    fn from(key: &RecordKey) -> DeletedKey {
        match key {
            RecordKey::AclAuthMethods(name) => DeletedKey::AuthMethod(name.clone()),
            RecordKey::AclBindingRules(id) => DeletedKey::BindingRule(*id),
            _ => key.acl_id().map_or_else(|| DeletedKey::Other(key.clone()), DeletedKey::Acl),
        }
    }
}

impl OutboxRow {
    /// The ID that represents the version of the secrets.
    pub const SECRETS: Uuid = Uuid::nil();
}

impl Record for Federation {
    type Key = ();
    host_table!("Federation", super::VERSION);

    fn key(&self) {}
}

impl Record for Inheritance {
    type Key = ();
    host_table!("Federation", super::VERSION);

    fn key(&self) {}
}

impl Record for OutboxRow {
    type Key = Uuid;
    host_table!("Federation", super::VERSION);

    fn key(&self) -> Uuid {
        self.id
    }
}
