//! Converts between records and the rows, topics and commands that the tables up to version 4 have of their own. Later
//! tables share the variants `Record` and `Table`, so they need nothing in this file.
//!
//! These functions only choose an encoding. They do not decide who receives a record.

use super::{AnyRecord, Export, RecordKey, Table};
use crate::{AclExport, AclId, AclRow, AclWrite, Command, Indexes, ReplicaRow, Row, RowKey, Topic};

/// The last version whose tables have encodings of their own.
pub const OWN_ENCODINGS_VERSION: u32 = 4;
/// Name of the tables for access control.
pub const ACLS: &str = "ACLs";

impl Table {
    /// Returns the topic of all changes of a declared table.
    pub fn topic(self) -> Topic {
        use Table::*;
        match self {
            Coordinates => Topic::Coordinates,
            Queries => Topic::Queries,
            Autopilot => Topic::Autopilot,
            AclTokens | AclPolicies | AclRoles | AclAuthMethods | AclBindingRules => Topic::Acl(self),
            _ => Topic::Table(self),
        }
    }
}

impl RecordKey {
    /// Returns the topic of the changes of this record, if its table has such topics.
    pub(crate) fn topic(&self) -> Option<Topic> {
        use RecordKey::*;
        match self {
            Coordinates((node, _)) => Some(Topic::Coordinate(node.clone())),
            Queries(id) => Some(Topic::Query(*id)),
            AclTokens(id) | AclPolicies(id) | AclRoles(id) | AclBindingRules(id) => {
                Some(Topic::AclObject(*id))
            }
            Autopilot(()) | AclAuthMethods(_) => None,
            _ => Some(Topic::Record(self.clone())),
        }
    }

    pub(crate) fn acl_id(&self) -> Option<AclId> {
        match *self {
            RecordKey::AclPolicies(id) => Some(AclId::Policy(id)),
            RecordKey::AclRoles(id) => Some(AclId::Role(id)),
            RecordKey::AclTokens(id) => Some(AclId::Token(id)),
            _ => None,
        }
    }
}

impl From<AclId> for RecordKey {
    fn from(id: AclId) -> RecordKey {
        match id {
            AclId::Policy(id) => RecordKey::AclPolicies(id),
            AclId::Role(id) => RecordKey::AclRoles(id),
            AclId::Token(id) => RecordKey::AclTokens(id),
        }
    }
}

impl Indexes {
    /// Returns the field of a table. `None` for a later table, whose index is in `tables`.
    pub(crate) fn field(&mut self, table: Table) -> Option<&mut u64> {
        Some(match table {
            Table::Nodes => &mut self.nodes,
            Table::Services => &mut self.services,
            Table::Checks => &mut self.checks,
            Table::Kv => &mut self.kv,
            Table::Tombstones => &mut self.tombstones,
            Table::Sessions => &mut self.sessions,
            Table::Coordinates => &mut self.coordinates,
            Table::Queries => &mut self.queries,
            Table::Autopilot => &mut self.autopilot,
            Table::AclTokens => &mut self.acl_tokens,
            Table::AclPolicies => &mut self.acl_policies,
            Table::AclRoles => &mut self.acl_roles,
            Table::AclAuthMethods => &mut self.acl_auth_methods,
            Table::AclBindingRules => &mut self.acl_binding_rules,
            _ => return None,
        })
    }
}

impl From<AnyRecord> for Row {
    fn from(record: AnyRecord) -> Row {
        match record {
            AnyRecord::Coordinates(coordinate) => Row::Coordinate(coordinate),
            AnyRecord::Queries(query) => Row::Query(query),
            AnyRecord::Autopilot(autopilot) => Row::Autopilot(autopilot),
            AnyRecord::AclPolicies(policy) => Row::Acl(AclRow::Policy(policy)),
            AnyRecord::AclRoles(role) => Row::Acl(AclRow::Role(role)),
            AnyRecord::AclAuthMethods(method) => Row::Acl(AclRow::AuthMethod(method)),
            AnyRecord::AclBindingRules(rule) => Row::Acl(AclRow::BindingRule(rule)),
            AnyRecord::AclTokens(token) => Row::Acl(AclRow::Token(token)),
            later => Row::Record(later),
        }
    }
}

impl Row {
    /// Returns the record in this row, if it belongs to a declared table.
    pub fn record(&self) -> Option<AnyRecord> {
        match self {
            Row::Coordinate(coordinate) => Some(AnyRecord::Coordinates(coordinate.clone())),
            Row::Query(query) => Some(AnyRecord::Queries(query.clone())),
            Row::Autopilot(autopilot) => Some(AnyRecord::Autopilot(autopilot.clone())),
            Row::Acl(row) => row.clone().into_record(),
            Row::Record(record) => Some(record.clone()),
            _ => None,
        }
    }
}

impl AclRow {
    pub(crate) fn into_record(self) -> Option<AnyRecord> {
        match self {
            AclRow::Policy(policy) => Some(AnyRecord::AclPolicies(policy)),
            AclRow::Role(role) => Some(AnyRecord::AclRoles(role)),
            AclRow::AuthMethod(method) => Some(AnyRecord::AclAuthMethods(method)),
            AclRow::BindingRule(rule) => Some(AnyRecord::AclBindingRules(rule)),
            AclRow::Token(token) => Some(AnyRecord::AclTokens(token)),
            AclRow::Bootstrapped(_) => None,
        }
    }

    pub(crate) fn of(record: AnyRecord) -> Option<AclRow> {
        if let Row::Acl(row) = record.into() { Some(row) } else { None }
    }
}

impl From<RecordKey> for RowKey {
    fn from(key: RecordKey) -> RowKey {
        if let RecordKey::Queries(id) = key { RowKey::Query(id) } else { RowKey::Record(key) }
    }
}

impl ReplicaRow {
    /// Returns the row of a record, or the row that says that it does not exist.
    pub(crate) fn of_record(key: &RecordKey, record: Option<AnyRecord>) -> ReplicaRow {
        match (key, record) {
            (_, Some(AnyRecord::Queries(query))) => ReplicaRow::Query(query),
            (_, Some(later)) => ReplicaRow::Record(later),
            (RecordKey::Queries(id), None) => ReplicaRow::NoQuery(*id),
            (later, None) => ReplicaRow::NoRecord(later.clone()),
        }
    }
}

impl Command {
    /// Returns the command that deletes and replaces copies in the tables with this name.
    pub fn copy(name: &str, deleted: Vec<RecordKey>, records: Vec<AnyRecord>) -> Command {
        if name != ACLS {
            return Command::Records { deleted, records };
        }
        let deleted = deleted.iter().filter_map(RecordKey::acl_id).collect();
        Command::Acl(AclWrite::Copy { deleted, rows: records.into_iter().filter_map(AclRow::of).collect() })
    }
}

impl From<AclExport> for Export {
    fn from(AclExport { indexes, objects, rows, tokens_denied, denied_accessors }: AclExport) -> Export {
        let keys = objects.into_iter().map(|(id, modified)| (id.into(), modified)).collect();
        let records = rows.into_iter().filter_map(AclRow::into_record).collect();
        Export { indexes: indexes.into(), keys, records, tokens_denied, denied_accessors }
    }
}

impl From<Export> for AclExport {
    fn from(Export { indexes, keys, records, tokens_denied, denied_accessors }: Export) -> AclExport {
        let objects = keys.iter().filter_map(|(key, modified)| Some((key.acl_id()?, *modified))).collect();
        let rows = records.into_iter().filter_map(AclRow::of).collect();
        AclExport {
            indexes: indexes.try_into().unwrap_or_default(),
            objects,
            rows,
            tokens_denied,
            denied_accessors,
        }
    }
}
