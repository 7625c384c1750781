//! Writes and removes the checks of a node.
//!
//! Checks are stored in sorted lists: one for the node, and one for each instance. A command first collects its changes,
//! and then replaces each affected list once. So its cost is proportional to the number of checks.

use std::{
    borrow::Cow,
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use ahash::AHashSet;

use super::write::Write;
use crate::{Check, Key, NodeEntry, Status, Table, Topic, fold, fold_key};

/// The list that contains a check: the lower-cased ID of an instance, or `None` for the node.
type Owner = Option<Key>;

/// Changes to the checks of a node that are not in its lists yet.
struct Edits {
    /// The checks that the command names, as they are now, by lower-cased ID and owner.
    current: BTreeMap<(Key, Owner), Arc<Check>>,
    /// Lower-cased IDs of the checks that were written to a list, or removed from it.
    changed: BTreeMap<Owner, AHashSet<Key>>,
    /// Statuses that the changed checks have or had.
    statuses: BTreeSet<Status>,
}

impl Write<'_> {
    /// Writes checks in their order. Each replaces the check with the same ID, also if that has another service.
    pub fn put_checks(&mut self, node: &Key, checks: Vec<Check>) {
        let Some(entry) = self.catalog.nodes.get(node).filter(|_| !checks.is_empty()).cloned() else {
            return;
        };
        let mut edits = Edits::new(&entry, checks.iter().map(|check| &*check.id));
        for check in checks {
            self.put_check(node, &entry, check, &mut edits);
        }
        self.store_checks(node, &entry, edits);
    }

    /// Removes a check, and ends the sessions that depend on it. Does nothing if the check does not exist.
    pub fn remove_check(&mut self, node: &Key, id: &str) {
        let Some(entry) = self.catalog.nodes.get(node).cloned() else { return };
        let (mut edits, key) = (Edits::new(&entry, [id]), Key::from(fold(id)));
        if let Some((owner, _)) = edits.find(&key) {
            self.end_sessions_of_check(node, id);
            self.delete_check(key, owner, &mut edits);
            self.store_checks(node, &entry, edits);
        }
    }

    fn put_check(&mut self, node: &Key, entry: &NodeEntry, mut check: Check, edits: &mut Edits) {
        check.node = entry.node.name.clone();
        let instance = entry.instance(&fold(&check.service_id));
        if let Some(service) = instance.map(|instance| &instance.service) {
            check.service_id = service.id.clone();
            check.service_name = service.name.clone();
            check.service_tags = service.tags.clone();
        }
        if check.status == Status::Critical {
            self.end_sessions_of_check(node, &check.id);
        }
        check.created = self.index;
        let former = edits.find(&fold_key(&check.id));
        if let Some((owner, former)) = &former {
            (check.created, check.modified) = (former.created, former.modified);
            if check == **former {
                return;
            }
            edits.statuses.insert(former.status.clone());
            if former.service_id != check.service_id {
                // The check continues to exist under another service, so sessions that depend on it do not end.
                self.delete_check(fold_key(&check.id), owner.clone(), edits);
            }
        }
        check.modified = self.index;
        let neighbour = self.similar_check(node, entry, instance, &check.id);
        let similar = former.iter().map(|(_, former)| former).chain(&neighbour);
        self.catalog.words.check(&mut check, &similar.map(|other| &**other).collect::<Vec<_>>());
        edits.insert(instance.map(|it| fold_key(&it.service.id)), Arc::new(check));
    }

    fn delete_check(&mut self, id: Key, owner: Owner, edits: &mut Edits) {
        if owner.is_none() {
            self.touch(Table::Services, []);
        }
        edits.remove(id, owner);
    }

    /// Replaces the lists that have changed. `entry` is the node before the command changed its checks.
    fn store_checks(&mut self, node: &Key, entry: &NodeEntry, edits: Edits) {
        let Edits { current, changed, statuses } = edits;
        if changed.is_empty() {
            return;
        }
        // The list of the node comes last, because its change rebuilds all instances.
        for (owner, ids) in changed.into_iter().rev() {
            let instance = owner.as_ref().and_then(|id| entry.instance(id));
            let former = instance.map_or(&entry.checks, |instance| &instance.checks);
            let mut checks: Vec<Arc<Check>> =
                former.iter().filter(|check| !ids.contains(&*fold(&check.id))).cloned().collect();
            checks.extend(ids.into_iter().filter_map(|id| current.get(&(id, owner.clone()))).cloned());
            checks.sort_by(|a, b| a.id.cmp(&b.id));
            match instance {
                Some(instance) => self.replace(entry, instance, checks.into()),
                None => self.set_node_checks(node, checks.into()),
            }
        }
        self.touch(Table::Checks, [Topic::Checks, Topic::NodeChecks(node.clone())]);
        statuses.into_iter().for_each(|status| self.notify(Topic::State(status)));
    }
}

impl Edits {
    /// Finds the stored checks with these IDs.
    fn new<'a>(entry: &NodeEntry, ids: impl IntoIterator<Item = &'a str>) -> Edits {
        let ids: AHashSet<Cow<str>> = ids.into_iter().map(fold).collect();
        let instances = entry.check_owners.candidates(&entry.instances, &mut ids.iter().map(|id| &**id));
        let of_instances = instances.into_iter().map(|it| (Some(&it.service.id), &it.checks));
        let mut current = BTreeMap::new();
        for (owner, checks) in [(None, &entry.checks)].into_iter().chain(of_instances) {
            for check in checks.iter().filter(|check| ids.contains(&*fold(&check.id))) {
                current.entry((fold_key(&check.id), owner.map(fold_key))).or_insert_with(|| check.clone());
            }
        }
        Edits { current, changed: BTreeMap::new(), statuses: BTreeSet::new() }
    }

    /// Returns the check with this lower-cased ID, and its owner.
    fn find(&self, id: &Key) -> Option<(Owner, Arc<Check>)> {
        let ((found, owner), check) = self.current.range((id.clone(), None)..).next()?;
        (found == id).then(|| (owner.clone(), check.clone()))
    }

    fn insert(&mut self, owner: Owner, check: Arc<Check>) {
        let id = fold_key(&check.id);
        self.statuses.insert(check.status.clone());
        self.changed.entry(owner.clone()).or_default().insert(id.clone());
        self.current.insert((id, owner), check);
    }

    fn remove(&mut self, id: Key, owner: Owner) {
        self.changed.entry(owner.clone()).or_default().insert(id.clone());
        self.statuses.extend(self.current.remove(&(id, owner)).map(|check| check.status.clone()));
    }
}
