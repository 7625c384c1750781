//! Reads the global data of a datacenter, and finds the steps with which another one copies it.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::{
    copy_decision::{CopyDecision, CopyFacts, decide},
    records::{CopyOrigin, DataVersion, Inheritance, LinkedDatacenter, LostWrites},
};
use crate::{
    ACLS, AclExport, AclId, AclRow, AgentsAuthority, AnyRecord, Catalog, Export, Invitation, RecordKey,
    Rotation, Table, Text, Topic,
};

/// All that secondary datacenters copy, at one index.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct GlobalData {
    pub version: DataVersion,
    pub origin: CopyOrigin,
    /// See [`Federation::promotion_index`](super::Federation::promotion_index).
    pub(super) promotion_index: u64,
    pub(super) datacenters: BTreeMap<Text, LinkedDatacenter>,
    pub acls: AclExport,
    /// The other tables that are declared as copied, by name.
    tables: BTreeMap<String, Export>,
    /// `None` if none has changed.
    invitations: Option<Vec<Arc<Invitation>>>,
    pub authority: Arc<AgentsAuthority>,
    pub(super) inheritance: Inheritance,
}

/// A part of a copy. A large copy is stored in several commands.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum CopyStep {
    DeleteAcl(AclId),
    PutAcl(AclRow),
    Delete(RecordKey),
    Put(AnyRecord),
    /// Revokes the local tokens that could read the new secrets of this rotation. `listed` has the hosts in the outbox that the
    /// source has, too.
    LockOut {
        rotation: Rotation,
        listed: BTreeSet<Uuid>,
    },
    Authority(Arc<AgentsAuthority>),
    Lost(LostWrites),
    End(Box<CopyEnd>),
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct CopyEnd {
    pub(super) version: DataVersion,
    /// `None` if the datacenter keeps its own data, and waits for an operator.
    pub(super) origin: Option<CopyOrigin>,
    /// Whether the copy has a change that must not go back.
    pub(super) is_needed: bool,
    pub(super) datacenters: BTreeMap<Text, LinkedDatacenter>,
}

impl Catalog {
    /// Returns the version of the global data that this datacenter has written.
    pub fn data_version(&self) -> DataVersion {
        let period = self.federation().and_then(|federation| federation.periods.first());
        let index = global_tables().map(|table| self.table_index(table)).fold(self.restore_index, u64::max);
        DataVersion { period: period.map(|period| period.id).unwrap_or_default(), index }
    }

    /// Returns whether this datacenter has written a version, and has not lost it with its servers or disks.
    pub fn includes(&self, version: DataVersion) -> bool {
        let mut periods = self.federation().into_iter().flat_map(|federation| &federation.periods);
        periods.any(|period| period.id == version.period && version.index <= period.end.unwrap_or(self.index))
    }

    /// Returns the global data for the datacenter `reader`, which has it up to the index `since`. `now` is in nanoseconds since 1970.
    pub fn global_data(&self, reader: &Text, since: u64, now: u64) -> Option<GlobalData> {
        let federation = self.federation()?;
        let version = self.data_version();
        let origin = match federation.is_primary() {
            true => federation.origin(version.index, now),
            false => federation.copied.clone()?,
        };
        // A restore brings records back with their former indexes.
        let since = if since < self.restore_index { 0 } else { since };
        let others = Export::names().into_iter().filter(|name| *name != ACLS);
        let has_invitations = since == 0 || self.table_index(Table::Invitations) > since;
        Some(GlobalData {
            version,
            origin,
            promotion_index: federation.promotion_index,
            datacenters: federation.datacenters.clone(),
            acls: self.export_after(ACLS, since, None).into(),
            tables: others.map(|name| (name.into(), self.export_after(name, since, None))).collect(),
            invitations: has_invitations.then(|| self.acls.invitations.values().cloned().collect()),
            authority: self.agents_authority()?.clone(),
            inheritance: match self.inheritance() {
                Some(stored) => Inheritance::clone(stored),
                None => self.own_inheritance(federation.role.name == *reader),
            },
        })
    }

    pub(super) fn own_inheritance(&self, is_for_successor: bool) -> Inheritance {
        let is_global = |name: &Text| self.auth_method(name).is_some_and(|method| method.is_global());
        let state = self
            .ca_state()
            .filter(|state| state.intermediate.is_none() && (is_for_successor || !state.is_own_key));
        Inheritance {
            auth_methods: self.auth_methods().filter(|method| method.is_global()).cloned().collect(),
            binding_rules: self
                .binding_rules()
                .filter(|rule| is_global(&rule.auth_method))
                .cloned()
                .collect(),
            mesh: self.ca_roots().cloned().zip(state.cloned()),
            ..Inheritance::default()
        }
    }
}

impl GlobalData {
    /// Returns the topics of the changes of the global data.
    pub fn topics() -> Vec<Topic> {
        global_tables().map(Table::topic).chain([Topic::Everything]).collect()
    }

    /// Returns the steps that store this copy in a secondary catalog. There are none if nothing differs. `has_needed` says whether
    /// the source includes [`Federation::needed`](super::Federation::needed).
    pub fn steps(&self, catalog: &Catalog, has_needed: bool) -> Vec<CopyStep> {
        let Some(federation) = catalog.federation() else { return Vec::new() };
        let (deleted, records) = self.difference(catalog);
        let inheritance = Some(AnyRecord::Inheritance(self.inheritance.clone().into()))
            .filter(|new| catalog.differs_from(new));
        let decision = decide(&CopyFacts {
            is_same_writer: federation.copied.as_ref().is_some_and(|copied| copied.role == self.origin.role),
            has_needed,
            replaces_what_matters: self.changes_what_matters(catalog, &deleted, &records),
            adds_what_matters: GlobalData::adds_what_matters(catalog, &federation.own, &records),
        });
        let waits = decision == CopyDecision::Wait;

        let mut steps = if waits {
            records.into_iter().filter(|record| cannot_go_back(catalog, record)).map(CopyStep::put).collect()
        } else {
            self.ordered_steps(catalog, deleted, records.into_iter().chain(inheritance))
        };
        // The secrets come after the removals, so that no removed host can fetch them. A rotation needs the tokens, too.
        let may_follow = !waits || !self.authority.shared.rotation.is_running();
        if may_follow
            && catalog.agents_authority().map(|own| &**own) != Some(&catalog.adopted(&self.authority))
        {
            steps.push(CopyStep::Authority(self.authority.clone()));
        }

        let is_needed = decision == CopyDecision::StoreAndNeed;
        let is_state_new = waits != federation.is_waiting || self.datacenters != federation.datacenters;
        if is_needed || is_state_new || !steps.is_empty() {
            let origin = (!waits).then(|| self.origin.clone());
            let end =
                CopyEnd { version: self.version, origin, is_needed, datacenters: self.datacenters.clone() };
            steps.push(CopyStep::End(end.into()));
        }
        steps
    }

    /// Revokes tokens first. Other records are deleted last, so that no rule that denies something is missing in between.
    fn ordered_steps(
        &self,
        catalog: &Catalog,
        deleted: Vec<RecordKey>,
        records: impl Iterator<Item = AnyRecord>,
    ) -> Vec<CopyStep> {
        let (tokens, others): (Vec<_>, Vec<_>) =
            deleted.into_iter().partition(|key| matches!(key, RecordKey::AclTokens(_)));
        let mut steps = Vec::from_iter(tokens.into_iter().map(CopyStep::delete));
        let rotation = &self.authority.shared.rotation;
        if rotation.lock_outs() > catalog.rotation().lock_outs() {
            let listed = self.acls.objects.iter().filter_map(|(id, _)| match id {
                AclId::Token(id) if catalog.outbox().contains_key(id) => Some(*id),
                _ => None,
            });
            steps.push(CopyStep::LockOut { rotation: rotation.clone(), listed: listed.collect() });
        }
        steps.extend(records.map(CopyStep::put));
        steps.extend(others.into_iter().map(CopyStep::delete));
        steps
    }

    /// Returns what a catalog must delete and write, apart from the authority and the inheritance.
    pub(super) fn difference(&self, catalog: &Catalog) -> (Vec<RecordKey>, Vec<AnyRecord>) {
        let (mut deleted, mut records) = Export::from(self.acls.clone()).difference(ACLS, catalog);
        // In a rotation, a host's token must give up its secret directly before the paired token takes it.
        records.sort_by_key(|record| match record {
            AnyRecord::AclTokens(token) => {
                Some((token.accessor.as_u128() >> 1, token.host.as_ref().is_some_and(|host| host.is_former)))
            }
            _ => None,
        });
        for (name, export) in &self.tables {
            let (more_deleted, more_records) = export.difference(name, catalog);
            deleted.extend(more_deleted);
            records.extend(more_records);
        }
        if let Some(invitations) = &self.invitations {
            let ids = BTreeSet::from_iter(invitations.iter().map(|invitation| invitation.id));
            deleted.extend(
                catalog
                    .acls
                    .invitations
                    .keys()
                    .filter(|id| !ids.contains(id))
                    .copied()
                    .map(RecordKey::Invitations),
            );
            records.extend(
                invitations
                    .iter()
                    .cloned()
                    .map(AnyRecord::Invitations)
                    .filter(|new| catalog.differs_from(new)),
            );
        }
        (deleted, records)
    }
}

impl CopyStep {
    fn put(record: AnyRecord) -> CopyStep {
        AclRow::of(record.clone()).map_or(CopyStep::Put(record), CopyStep::PutAcl)
    }

    fn delete(key: RecordKey) -> CopyStep {
        key.acl_id().map_or(CopyStep::Delete(key), CopyStep::DeleteAcl)
    }
}

/// Returns whether a record is a new host or invitation, or the end of one. A datacenter copies those even while it waits.
fn cannot_go_back(catalog: &Catalog, record: &AnyRecord) -> bool {
    let is_new = catalog.record(&record.key()).is_none();
    match record {
        AnyRecord::AclTokens(token) => token.host.as_ref().is_some_and(|host| {
            let fits = catalog.check_links(&token.links, &token.roles).is_ok();
            host.is_removed || is_new && fits && !host.is_for_replication && !host.is_former
        }),
        AnyRecord::Invitations(invitation) => is_new || invitation.is_revoked,
        _ => false,
    }
}

fn global_tables() -> impl Iterator<Item = Table> {
    let declared = Export::names().into_iter().flat_map(Export::tables).map(|table| table.table);
    declared.chain([
        Table::AclAuthMethods,
        Table::AclBindingRules,
        Table::AgentsAuthority,
        Table::CaState,
        Table::Federation,
        Table::Invitations,
    ])
}
