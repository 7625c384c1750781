//! The certificate authority of the service mesh: one table with its public roots, and one with its private key and
//! settings. Each has one record, and only servers have them. All times are in seconds since 1970.

mod roots;
mod settings;

use std::{collections::BTreeMap, sync::Arc};

use serde::{Deserialize, Serialize};

use super::{
    Answer, Catalog, Command, Mismatch, Refusal, Secret, Table, Text,
    config_entry::ConfigEntry,
    table::{Distribution, OnRestore, Reader, Record, Stored, indexes_in_fields},
};
use crate::{
    acl::{Operation, Resource, Right},
    command::write::Write,
};

pub use roots::{CaRoot, CaRoots};
pub use settings::{CaSettings, KeyKind};

/// The private part of the authority.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct CaState {
    /// The datacenter that this authority signs for.
    pub datacenter: Text,
    /// Number of writes so far. It says which of two versions of an authority is the newer one.
    pub revision: u64,
    /// ID of the first root that this datacenter has created. It distinguishes authorities with the same `ClusterID`.
    pub first_root: Text,
    pub settings: CaSettings,
    /// The private key that signs leaves, as PEM.
    pub key: Secret,
    /// Whether an operator has provided the key.
    pub is_own_key: bool,
    /// The certificate of the key in a secondary datacenter. In the primary one, that is the active root.
    pub intermediate: Option<Intermediate>,
    /// IDs of former roots, each with the time until which it is trusted.
    pub retired: BTreeMap<Text, i64>,
    /// Life of leaves in each secondary datacenter that has an intermediate of the active root.
    pub secondary_leaf_secs: BTreeMap<Text, i64>,
    /// Time until which leaves can be valid that were signed before their life was shortened.
    pub longer_leaves_end: i64,
    pub created: u64,
    pub modified: u64,
}

/// The certificate with which a secondary datacenter signs leaves.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Intermediate {
    pub certificate: Text,
    /// The life of leaves that was reported to the primary datacenter with the request.
    pub leaf_secs: i64,
}

/// Replaces both records of the authority.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct SetCa {
    /// [`Catalog::ca_index`] of the version that was changed. With another index, nothing is written.
    pub cas: u64,
    pub roots: CaRoots,
    pub state: CaState,
}

/// The tables of the authority.
#[derive(Clone, Default)]
pub(super) struct Ca {
    pub roots: Stored<CaRoots>,
    pub state: Stored<CaState>,
}

impl Record for CaRoots {
    type Key = ();
    type Lookups = ();

    const NAME: &'static str = "ConnectCA";
    const VERSION: u32 = 5;
    const READERS: &'static [Reader] = &[Reader::Everyone];
    const DISTRIBUTION: Distribution<Self> = Distribution::SERVERS_ONLY;
    // The snapshot has already received the authority that `restore_ca` has chosen.
    const ON_RESTORE: OnRestore<Self> = OnRestore::GoesBack;

    fn key(&self) {}

    fn right(&self, operation: Operation) -> Option<Right<'_>> {
        (operation != Operation::Read).then(|| Right::new(Resource::Operator, operation, ""))
    }

    fn check(&self, _: &Catalog) -> Result<(), Mismatch> {
        let is_marked = self.roots.iter().all(|root| root.active == (root.id == self.active_root_id));
        match self.active().is_some() && is_marked && !self.trust_domain.is_empty() {
            true => Ok(()),
            false => Err(Mismatch::Record(
                "the certificate authority needs a trust domain and one active root".into(),
            )),
        }
    }

    /// Each root has indexes of its own.
    fn indexes(&self) -> [u64; 2] {
        [0, 0]
    }

    fn set_indexes(&mut self, _: [u64; 2]) {}
}

impl Record for CaState {
    type Key = ();
    type Lookups = ();

    const NAME: &'static str = "ConnectCAConfig";
    const VERSION: u32 = 5;
    const READERS: &'static [Reader] = &[Reader::All(Resource::Operator, Operation::Write)];
    const DISTRIBUTION: Distribution<Self> = Distribution::SERVERS_ONLY;
    const ON_RESTORE: OnRestore<Self> = OnRestore::GoesBack;

    fn key(&self) {}

    fn right(&self, _: Operation) -> Option<Right<'_>> {
        Some(Right::new(Resource::Operator, Operation::Write, ""))
    }

    fn check(&self, catalog: &Catalog) -> Result<(), Mismatch> {
        match catalog.ca_roots() {
            Some(_) => self.settings.check().map_err(Mismatch::Record),
            None => Err(Mismatch::Record("the certificate authority has a key, but no roots".into())),
        }
    }

    indexes_in_fields!();
}

impl Catalog {
    /// Returns the roots of the authority. `None` until it has been created, and in replicas.
    pub fn ca_roots(&self) -> Option<&Arc<CaRoots>> {
        self.ca.roots.get(&())
    }

    pub fn ca_state(&self) -> Option<&Arc<CaState>> {
        self.ca.state.get(&())
    }

    /// Returns the trust domain of the authority. `None` until it has been created, and in replicas.
    pub fn trust_domain(&self) -> Option<&str> {
        self.ca_roots().map(|roots| &*roots.trust_domain)
    }

    /// Returns the index of the last write to the authority.
    pub fn ca_index(&self) -> u64 {
        self.table_index(Table::CaState)
    }

    /// Gives a restored catalog the config entries of `current`, if the snapshot is not their source: in a secondary
    /// datacenter, and if the snapshot is from before the mesh. The certificates of running services stay valid then, and
    /// must not outlast the intentions that restrict them.
    pub(super) fn keep_config_entries(&mut self, current: &Catalog) -> Result<(), Refusal> {
        let is_kept = |own: &Arc<CaState>| own.intermediate.is_some() || self.ca_state().is_none();
        let export = current
            .ca_state()
            .filter(|own| is_kept(own))
            .and_then(|_| current.export(ConfigEntry::NAME, 0, None));
        let Some(export) = export else { return Ok(()) };
        let (deleted, records) = export.difference(ConfigEntry::NAME, self);
        self.apply(Command::Records { deleted, records }).0.map(drop)
    }

    /// Chooses the authority of a catalog that is restored at `index` and replaces `current`.
    ///
    /// Running services have certificates of the current authority. So it stays if the snapshot has none, or an older
    /// version of it, or that of another datacenter in the same mesh. A secondary datacenter has nothing to gain from
    /// any version, because it gets everything from the primary one.
    pub(super) fn restore_ca(&mut self, current: &Catalog, index: u64) {
        let is_kept = match (current.ca_state(), self.ca_state()) {
            (_, None) => true,
            (None, Some(_)) => false,
            (Some(own), Some(restored)) => {
                let is_same = restored.first_root.is_empty() || restored.first_root == own.first_root;
                let is_earlier = is_same && own.revision >= restored.revision;
                own.intermediate.is_some()
                    || current.trust_domain() == self.trust_domain()
                        && (own.datacenter != restored.datacenter || is_earlier)
            }
        };
        if is_kept {
            self.ca = current.ca.clone();
        }
        for table in [Table::CaRoots, Table::CaState] {
            self.tables[table as usize] = if is_kept { current.table_index(table) } else { index };
        }
    }
}

impl Write<'_> {
    pub(super) fn set_ca(&mut self, SetCa { cas, mut roots, mut state }: SetCa) -> Result<Answer, Refusal> {
        if cas != self.catalog.ca_index() {
            return Ok(Answer::NotDone);
        }
        roots.check(self.catalog).map_err(|invalid| Refusal::Record(invalid.to_string()))?;
        state.settings.check().map_err(Refusal::Record)?;
        let (former_roots, former) = (self.catalog.ca_roots().cloned(), self.catalog.ca_state().cloned());
        for root in &mut roots.roots {
            let stored = former_roots.as_ref().and_then(|former| former.root(&root.id));
            (root.create_index, root.modify_index) =
                stored.map_or((self.index, 0), |it| (it.create_index, it.modify_index));
            if stored != Some(&*root) {
                root.modify_index = self.index;
            }
        }
        state.revision = former.as_ref().map_or(1, |former| former.revision.saturating_add(1));
        self.put(roots, former_roots.as_deref());
        self.put(state, former.as_deref());
        Ok(Answer::Done)
    }
}
