//! The command that writes and deletes a set of config entries, and the rules that depend on several entries.

use std::{collections::BTreeSet, sync::Arc};

use serde::{Deserialize, Serialize};

use super::{ChainOptions, ConfigEntry, EntryKind, IntentionsEntry, ServiceIntentions, is_http};
use crate::{
    Answer, Catalog, Key, OwnedRight, Refusal, Text,
    acl::{Operation, Resource},
    command::write::Write,
    fold_key,
};

/// Changes that are applied together. If a condition is not met or the result is invalid, none has an effect.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct EntryWrite {
    /// Name of this datacenter, for which chains are compiled.
    pub datacenter: Text,
    pub changes: Vec<EntryChange>,
}

/// Writes or deletes one entry.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct EntryChange {
    pub kind: EntryKind,
    pub name: Text,
    /// The new entry, which is normalized. `None` deletes the entry.
    pub entry: Option<Arc<ConfigEntry>>,
    /// If set, the index of the last change of the entry must equal this. For a write, 0 means that it must not exist.
    pub cas: Option<u64>,
}

impl EntryChange {
    pub fn put(entry: ConfigEntry) -> EntryChange {
        EntryChange { kind: entry.kind(), name: entry.name.clone(), entry: Some(entry.into()), cas: None }
    }

    pub fn delete(kind: EntryKind, name: &str) -> EntryChange {
        EntryChange { kind, name: name.into(), entry: None, cas: None }
    }

    fn is_condition_met(&self, catalog: &Catalog) -> bool {
        self.cas.is_none_or(|index| match catalog.config_entry(self.kind, &self.name) {
            // A client that repeats a write after a timeout finds its own entry.
            Some(stored) => {
                let is_equal =
                    |new: &Arc<ConfigEntry>| (&new.meta, &new.body) == (&stored.meta, &stored.body);
                stored.modified == index || self.entry.as_ref().is_some_and(is_equal)
            }
            None => index == 0 && self.entry.is_some(),
        })
    }
}

impl EntryWrite {
    /// Returns the command that writes the entries of a text in HCL or JSON.
    ///
    /// # Errors
    /// If the text has no valid entries.
    pub fn parse(datacenter: &str, text: &str) -> Result<EntryWrite, String> {
        let mut entries = ConfigEntry::parse_file("entries", text)?;
        entries.iter_mut().try_for_each(ConfigEntry::normalize)?;
        Ok(EntryWrite {
            datacenter: datacenter.into(),
            changes: entries.into_iter().map(EntryChange::put).collect(),
        })
    }

    /// Returns the rights to write each entry, and to read the services to which it sends traffic.
    pub(crate) fn rights(&self) -> Vec<OwnedRight> {
        let mut rights = Vec::new();
        for EntryChange { kind, name, entry, .. } in &self.changes {
            let own = kind.right(Operation::Write, name);
            rights.extend(own.map(|right| OwnedRight::new(right.resource, right.operation, right.name)));
            let others: BTreeSet<&Text> = entry.iter().flat_map(|entry| entry.services()).collect();
            rights.extend(
                others.into_iter().map(|name| OwnedRight::new(Resource::Service, Operation::Read, &**name)),
            );
        }
        rights
    }

    pub fn only_deletes(&self) -> bool {
        self.changes.iter().all(|change| change.entry.is_none())
    }
}

impl Write<'_> {
    /// Applies changes together. The answer is [`Answer::NotDone`] if the condition of one is not met.
    pub(crate) fn change_entries(
        &mut self,
        datacenter: Text,
        changes: Vec<EntryChange>,
    ) -> Result<Answer, Refusal> {
        if !changes.iter().all(|change| change.is_condition_met(self.catalog)) {
            return Ok(Answer::NotDone);
        }
        let result = self.catalog.with_changes(&changes);
        let options = ChainOptions { datacenter, ..ChainOptions::default() };
        for service in result.affected_services(self.catalog, &changes) {
            result.check_service(&service, &options).map_err(Refusal::Record)?;
        }
        self.store_changes(&changes);
        Ok(Answer::Done)
    }

    fn store_changes(&mut self, changes: &[EntryChange]) {
        for EntryChange { kind, name, entry, .. } in changes {
            match entry {
                Some(entry) => self.put_config_entry(ConfigEntry::clone(entry)),
                None => self.delete_config_entry(*kind, name),
            }
        }
    }

    /// Writes an entry without looking at the others.
    pub(crate) fn put_config_entry(&mut self, entry: ConfigEntry) {
        let (kind, name) = (entry.kind(), fold_key(&entry.name));
        if kind == EntryKind::Intentions {
            let former = self.catalog.intentions.get(&name).cloned();
            self.put(IntentionsEntry(entry), former.as_deref());
        } else {
            let former = self.catalog.config_entries.get(&(kind, name)).cloned();
            self.put(entry, former.as_deref());
        }
    }

    fn delete_config_entry(&mut self, kind: EntryKind, name: &str) {
        self.delete(kind.key(name));
    }
}

impl Catalog {
    /// Returns a copy with these changes, which are not checked.
    pub(super) fn with_changes(&self, changes: &[EntryChange]) -> Catalog {
        let mut result = self.clone();
        Write::new(&mut result).store_changes(changes);
        result
    }

    pub(super) fn global_protocol(&self) -> Option<&str> {
        self.proxy_defaults()?.protocol()
    }

    /// Returns the services whose chains or intentions may have become invalid since the catalog `before`. Their number
    /// does not depend on unrelated entries.
    pub(super) fn affected_services(&self, before: &Catalog, changes: &[EntryChange]) -> BTreeSet<Key> {
        let (mut affected, mut waiting) = (BTreeSet::new(), Vec::new());
        for change in changes {
            match change.kind {
                EntryKind::Mesh | EntryKind::ProxyDefaults | EntryKind::Intentions => {}
                _ => waiting.push(fold_key(&change.name)),
            }
        }
        while let Some(service) = waiting.pop() {
            if affected.insert(service.clone()) {
                waiting.extend(self.config_entries.lookups.of(&service).cloned());
            }
        }
        let intentions = changes.iter().filter(|change| change.kind == EntryKind::Intentions);
        affected.extend(intentions.map(|change| fold_key(&change.name)));
        if self.global_protocol() != before.global_protocol() {
            let kinds = [EntryKind::Intentions, EntryKind::Resolver, EntryKind::Router, EntryKind::Splitter];
            let entries = kinds.into_iter().flat_map(|kind| self.config_entries(kind));
            affected.extend(entries.map(|entry| fold_key(&entry.name)));
        }
        affected
    }

    /// Checks that a service has a chain, and the protocol that its intentions need.
    fn check_service(&self, service: &Key, options: &ChainOptions) -> Result<(), String> {
        self.check_chain(service, options).map_err(|error| error.to_string())?;
        let protocol = self.protocol(service);
        if !is_http(protocol)
            && self.service_intentions(service).is_some_and(ServiceIntentions::has_permissions)
        {
            return Err(format!(
                "service {service:?} has protocol {protocol:?}, which is incompatible with L7 intentions permissions"
            ));
        }
        Ok(())
    }
}
