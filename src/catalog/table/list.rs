//! The list of all tables, and the types that are generated from it.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::{Declaration, Record, Stored};
use crate::Catalog;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Table {
    Nodes,
    Services,
    Checks,
    Kv,
    Tombstones,
    Sessions,
    Coordinates,
    Queries,
    Autopilot,
    AclTokens,
    AclPolicies,
    AclRoles,
    AclAuthMethods,
    AclBindingRules,
    CaRoots,
    CaState,
    ConfigEntries,
    Intentions,
    VirtualPool,
    VirtualAddresses,
    Invitations,
    AgentsAuthority,
    KubernetesNames,
    ExternalPolicy,
    Federation,
    Inheritance,
    Outbox,
    #[cfg(test)]
    Notes,
}

impl Table {
    pub(crate) const UNDECLARED: [Table; 6] =
        [Table::Nodes, Table::Services, Table::Checks, Table::Kv, Table::Tombstones, Table::Sessions];
    pub(crate) const COUNT: usize = Table::UNDECLARED.len() + TABLES.len();
}

/// A type of records that is in the list. Only `tables!` implements this.
pub trait Listed: Record {
    const TABLE: Table;
    const ID: &'static str;

    fn stored(catalog: &Catalog) -> &Stored<Self>;
    fn stored_mut(catalog: &mut Catalog) -> &mut Stored<Self>;
    fn any(record: Arc<Self>) -> AnyRecord;
    fn any_key(key: Self::Key) -> RecordKey;
}

macro_rules! tables {
    ($($(#[cfg($cfg:meta)])? $(#[serde($serde:meta)])? $table:ident($record:ty) in $($field:ident).+,)*) => {
        /// The declared tables, in the order of their rows in a snapshot.
        pub const TABLES: &[Declaration] = &[$($(#[cfg($cfg)])? Declaration::of::<$record>(),)*];

        /// A record of any declared table.
        #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
        pub enum AnyRecord {
            $($(#[cfg($cfg)])? $(#[serde($serde)])? $table(Arc<$record>),)*
        }

        /// A declared table, and a key in it.
        #[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        pub enum RecordKey {
            $($(#[cfg($cfg)])? $(#[serde($serde)])? $table(<$record as Record>::Key),)*
        }

        $($(#[cfg($cfg)])?
        impl Listed for $record {
            const TABLE: Table = Table::$table;
            const ID: &'static str = stringify!($table);

            fn stored(catalog: &Catalog) -> &Stored<Self> {
                &catalog.$($field).+
            }
            fn stored_mut(catalog: &mut Catalog) -> &mut Stored<Self> {
                &mut catalog.$($field).+
            }
            fn any(record: Arc<Self>) -> AnyRecord {
                AnyRecord::$table(record)
            }
            fn any_key(key: Self::Key) -> RecordKey {
                RecordKey::$table(key)
            }
        })*

        /// Evaluates an expression for the content of an `AnyRecord` or a `RecordKey`. In it, `R` is the type of the
        /// records of that table.
        macro_rules! with_type {
            ($kind:ident, $value:expr, $content:pat => $body:expr) => {
                match $value {
                    $($(#[cfg($cfg)])?
                    $kind::$table($content) => {
                        #[allow(dead_code)]
                        type R = $record;
                        $body
                    })*
                }
            };
        }
        pub(super) use with_type;
    };
}

// Each line has the variant of `Table`, the type of the records, and their field in `Catalog`. The name of the variant
// is stored. `serde(skip)` marks the tables that have rows and commands of their own, see `own_encodings`.
tables! {
    #[serde(skip)] Coordinates(crate::NodeCoordinate) in coordinates,
    #[serde(skip)] Queries(crate::Query) in queries,
    #[serde(skip)] Autopilot(crate::Autopilot) in autopilot,
    #[serde(skip)] AclPolicies(crate::Policy) in acls.policies,
    #[serde(skip)] AclRoles(crate::Role) in acls.roles,
    #[serde(skip)] AclAuthMethods(crate::AuthMethod) in acls.auth_methods,
    #[serde(skip)] AclBindingRules(crate::BindingRule) in acls.binding_rules,
    #[serde(skip)] AclTokens(crate::Token) in acls.tokens,
    CaRoots(crate::CaRoots) in ca.roots,
    CaState(crate::CaState) in ca.state,
    ConfigEntries(crate::config_entry::ConfigEntry) in config_entries,
    Intentions(crate::config_entry::IntentionsEntry) in intentions,
    VirtualPool(crate::store::virtual_ip::VirtualPool) in virtual_pool,
    VirtualAddresses(crate::store::virtual_ip::VirtualAddress) in virtual_addresses,
    Invitations(crate::Invitation) in acls.invitations,
    AgentsAuthority(crate::AgentsAuthority) in acls.authority,
    KubernetesNames(crate::KubernetesName) in kubernetes_names,
    ExternalPolicy(crate::ExternalPolicy) in external_policy,
    Federation(crate::federation::Federation) in federation.state,
    Inheritance(crate::federation::Inheritance) in federation.inheritance,
    Outbox(crate::federation::OutboxRow) in federation.outbox,
    #[cfg(test)] Notes(crate::table::note::Note) in notes,
}
