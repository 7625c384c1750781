//! Converts the file of `consul snapshot save` into a catalog, and lists what is left out.
//!
//! ```text
//! state.bin ─packed─> records ─fields─> bodies ─nodes, store, acls, entries, authority─> rows ─> Catalog
//! ```
//!
//! The file has a header, and then records that each consist of a byte with the type and one value of MessagePack. They
//! can refer to later ones, so references are resolved at the end.

mod acls;
mod authority;
mod entries;
mod fields;
#[cfg(any(test, debug_assertions))]
pub mod fuzz;
mod nodes;
mod omissions;
mod packed;
mod store;

use std::{
    collections::BTreeMap,
    io::{BufReader, Read},
};

pub use entries::ProtocolChange;
pub use omissions::Omission;

use self::{
    omissions::{Loss, Omissions, named},
    packed::{Item, PackedError},
};
use crate::Decoders;
use lictor_catalog::{
    AclWrite, AnyRecord, Catalog, Command, ConsulOrigin, Indexes, Mismatch, Row, TABLES, Text,
};
use lictor_raft::{ArchiveError, ArchiveHead, read_consul_archive};

/// A snapshot of Consul that has been read and verified.
pub struct Snapshot {
    pub head: ArchiveHead,
    /// Size of `state.bin`.
    pub bytes: u64,
    records: Records,
}

/// The servers whose catalog a snapshot replaces.
pub struct Destination<'a> {
    pub datacenter: &'a Text,
    pub has_acls: bool,
    pub catalog: &'a Catalog,
}

#[derive(Default)]
struct Records {
    /// The highest index of a table.
    last_index: u64,
    nodes: nodes::Nodes,
    store: store::Store,
    acls: acls::Acls,
    entries: entries::Entries,
    authority: authority::Authority,
    /// Number of records of each type that is left out.
    skipped: BTreeMap<u8, u64>,
    omissions: Omissions,
}

/// Maximum number of records. A snapshot with more is rejected.
const RECORDS_MAX: u64 = 1 << 24;
/// Types of the records for peering: peers, their roots and their secrets.
const PEERING: [u8; 3] = [35, 38, 40];

impl Snapshot {
    /// Reads an archive of at most `bytes_max` bytes after decompression.
    ///
    /// # Errors
    /// If it is damaged, or exceeds a limit.
    pub fn read(from: &mut dyn Read, bytes_max: u64, decoders: &Decoders) -> Result<Snapshot, ArchiveError> {
        let mut records = Records::default();
        let (head, bytes) = read_consul_archive(from, bytes_max, &mut |state| records.read(state, decoders))?;
        Ok(Snapshot { head, bytes, records })
    }

    /// Returns the services that have another protocol in lictor than in Consul.
    pub fn protocol_changes(&self) -> Vec<ProtocolChange> {
        self.records.entries.protocol_changes()
    }

    /// Returns the catalog, and what it lacks. Without a destination, the list has only what no server can keep.
    ///
    /// # Errors
    /// If the records contradict each other.
    pub fn convert(self, to: Option<&Destination>) -> Result<(Catalog, Vec<Omission>), ArchiveError> {
        self.records.convert(&self.head, to).map_err(|mismatch| ArchiveError::Damaged(mismatch.to_string()))
    }
}

impl Records {
    fn read(&mut self, state: &mut dyn Read, decoders: &Decoders) -> Result<(), String> {
        let mut state = BufReader::new(state);
        let header = Item::read(&mut state).map_err(|error| format!("the header of state.bin: {error}"))?;
        self.last_index = header.number("LastIndex");
        for number in 1..=RECORDS_MAX + 1 {
            let mut kind = [0];
            if state.read(&mut kind).map_err(|error| error.to_string())? == 0 {
                return Ok(());
            }
            let added = Item::read(&mut state).and_then(|record| self.add(kind[0], record, decoders));
            added.map_err(|error| {
                format!("record {number} of state.bin, with the type {}: {error}", kind[0])
            })?;
        }
        Err(format!("state.bin has more than {RECORDS_MAX} records"))
    }

    fn add(&mut self, kind: u8, record: Item, decoders: &Decoders) -> Result<(), PackedError> {
        let omissions = &mut self.omissions;
        match (kind, &record) {
            (0, Item::Map(_)) => self.nodes.add(record, decoders, omissions),
            (2, Item::Map(_)) => self.store.add_entry(record, omissions),
            (3, Item::Map(_)) => self.store.add_session(&record, omissions),
            (5, Item::Map(_)) => self.store.add_tombstone(&record),
            (7, Item::Map(_)) => self.store.add_query(&record, decoders, omissions),
            (9, Item::Map(_)) => self.store.set_autopilot(&record, omissions),
            (12, Item::Map(_)) => self.entries.add_legacy(record, omissions),
            (13, Item::Map(_)) => self.authority.add_root(&record, omissions),
            (14, Item::Map(_)) => self.authority.add_key(&record),
            (15, Item::Map(_)) => self.authority.set_config(&record),
            (16, _) if record.text("Key") == "acl-token-bootstrap" => {
                self.acls.bootstrapped = Some(record.number("Value"));
            }
            (17, Item::Map(_)) => self.acls.add_token(&record, omissions),
            (19, Item::Map(_)) => self.acls.add_policy(&record, omissions),
            (22, Item::Bytes(_)) => self.entries.add(&record, omissions)?,
            (23, Item::Map(_)) => self.acls.add_role(&record, omissions),
            (25, Item::Map(_)) => self.acls.add_rule(&record, omissions),
            (27, Item::Map(_)) => self.acls.add_method(&record, decoders, omissions),
            (32, Item::Map(_)) => self.nodes.add_virtual_address(&record, omissions),
            // Coordinates, which agents send again, and the bookkeeping of Consul's servers: indexes of tables, unfinished
            // writes, addresses of gateways, flags, and the counter of virtual addresses.
            (6 | 16 | 29 | 30 | 31 | 33, _) => {}
            _ => *self.skipped.entry(kind).or_default() += 1,
        }
        Ok(())
    }

    fn convert(
        self,
        head: &ArchiveHead,
        to: Option<&Destination>,
    ) -> Result<(Catalog, Vec<Omission>), Mismatch> {
        let Records { last_index, nodes, mut store, acls, entries, authority, skipped, mut omissions } = self;
        for (kind, count) in skipped {
            let object = format!("the records of type {kind} ({count})");
            match PEERING.contains(&kind) {
                true => omissions.add(Loss::Other, &object, "lictor has no peering"),
                false => omissions.add(Loss::Access, &object, "lictor does not know what they are for"),
            }
        }
        let has_mesh = !entries.is_empty() || !authority.is_empty();
        if let Some(to) = to {
            to.check(&nodes.datacenter, acls.is_bootstrapped(), has_mesh, &mut omissions);
        }
        // Clients of blocking queries have seen indexes up to that of the log.
        let index = head.index.max(last_index);
        let datacenter = to.map_or(&nodes.datacenter, |to| to.datacenter).clone();
        // The ID ends with the time in milliseconds.
        let saved_at = head.id.rsplit('-').next().and_then(|it| it.parse::<i64>().ok()).unwrap_or(0) / 1000;
        let mut authority = authority.into_rows(&datacenter, saved_at, &mut omissions);
        if let Some(to) = to.filter(|_| has_mesh && authority.is_empty()) {
            // The restore of a catalog without an authority would keep the current entries and intentions.
            authority = to.authority();
        }
        let with_sessions = store.check_sessions(&nodes, &mut omissions);
        let source = if nodes.datacenter.is_empty() { &datacenter } else { &nodes.datacenter };
        let rows = [Row::Indexes(indexes(source, index))]
            .into_iter()
            .chain(nodes.into_rows(&datacenter, index, &with_sessions))
            .chain(store.into_rows(&mut omissions))
            .chain(acls.into_rows(&mut omissions))
            .chain(entries.into_rows(&datacenter, &mut omissions))
            .chain(authority);
        let mut catalog = Catalog::from_rows(rows.map(Ok::<_, Mismatch>))?;
        if catalog.has_acls() {
            // Otherwise only the next leader would add and update the built-in policies.
            let now = saved_at.unsigned_abs().saturating_mul(1_000_000_000);
            let (prepared, _) = catalog.apply(Command::Acl(AclWrite::prepare(now)));
            prepared.map_err(|refusal| Mismatch::Record(refusal.to_string()))?;
        }
        Ok((catalog, omissions.into_list()))
    }
}

impl Destination<'_> {
    /// Adds what has no effect on these servers. `datacenter` is that of the snapshot.
    fn check(&self, datacenter: &Text, has_acls: bool, has_mesh: bool, omissions: &mut Omissions) {
        if has_acls && !self.has_acls {
            let reason =
                "these servers do not have acl { enabled = true }, so every client may do everything";
            omissions.add(Loss::Access, "access control", reason);
        }
        if !datacenter.is_empty() && datacenter != self.datacenter {
            let reason = format!(
                "these servers are in {:?}, where what is limited to it does not apply",
                self.datacenter
            );
            omissions.add(
                if has_acls { Loss::Access } else { Loss::Other },
                &named("datacenter", datacenter),
                reason,
            );
        }
        if has_mesh && self.catalog.ca_state().is_some_and(|state| state.intermediate.is_some()) {
            let reason = "this datacenter gets them from the primary one";
            omissions.add(Loss::Other, "the certificate authority, config entries and intentions", reason);
        }
    }

    fn authority(&self) -> Vec<Row> {
        let roots = self.catalog.ca_roots().cloned().map(AnyRecord::CaRoots);
        roots
            .into_iter()
            .chain(self.catalog.ca_state().cloned().map(AnyRecord::CaState))
            .map(Row::Record)
            .collect()
    }
}

/// Returns indexes with which every table has last changed at `index`. `datacenter` is that of the snapshot.
fn indexes(datacenter: &Text, index: u64) -> Indexes {
    Indexes {
        index,
        nodes: index,
        services: index,
        checks: index,
        service_gone: index,
        node_gone: index,
        mesh_service_gone: index,
        kv: index,
        tombstones: index,
        sessions: index,
        coordinates: index,
        queries: index,
        autopilot: index,
        acl_tokens: index,
        acl_policies: index,
        acl_roles: index,
        acl_auth_methods: index,
        acl_binding_rules: index,
        restore: 0,
        consul_origin: Some(ConsulOrigin { datacenter: datacenter.clone(), index }),
        tables: TABLES.iter().map(|table| (table.id.into(), index)).collect(),
    }
}
