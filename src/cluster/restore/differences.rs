//! Lists what a restore would add, change and delete. The lists have names, but no values or secrets.

use std::{
    cmp::Ordering,
    collections::{BTreeMap, BTreeSet},
};

use serde::{Deserialize, Serialize};

use lictor_catalog::{AnyRecord, Catalog, Check, Entry, Node, NodeEntry, Service, TABLES, Table, fold_key};

/// The changes of one table.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Difference {
    pub table: String,
    pub added: Names,
    pub changed: Names,
    pub deleted: Names,
}

/// The number of some objects, and the names of the first ones.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Names {
    pub count: usize,
    pub first: Vec<String>,
}

/// Maximum number of names in each list of a restore's report. Further ones are only counted.
const NAMES_MAX: usize = 1000;

/// The tables of access control, with their titles. The tokens come first, because they matter most.
const ACL_TITLES: [(Table, &str); 5] = [
    (Table::AclTokens, Difference::TOKENS),
    (Table::AclPolicies, "Policies"),
    (Table::AclRoles, "Roles"),
    (Table::AclAuthMethods, "Auth methods"),
    (Table::AclBindingRules, "Binding rules"),
];

/// The other declared tables that operators know, with their titles.
const TITLES: [(Table, &str); 6] = [
    (Table::Intentions, "Intentions"),
    (Table::ConfigEntries, "Config entries"),
    (Table::CaState, "Mesh CA"),
    (Table::Queries, "Prepared queries"),
    (Table::Autopilot, "Autopilot"),
    (Table::ExternalPolicy, "External checks"),
];

impl Difference {
    /// Title of the table of tokens.
    pub const TOKENS: &str = "Tokens";

    fn has_changes(&self) -> bool {
        self.added.count + self.changed.count + self.deleted.count > 0
    }
}

impl Names {
    fn add(&mut self, name: impl FnOnce() -> String) {
        self.count += 1;
        if self.first.len() < NAMES_MAX {
            self.first.push(name());
        }
    }
}

/// Returns the folders in which a session holds a key, without those inside another one. A key outside of any folder is its own
/// prefix.
pub(super) fn locked_prefixes(catalog: &Catalog) -> Names {
    let keys = catalog.sessions().flat_map(|session| catalog.locked_keys(session.id));
    let folders: BTreeSet<&[u8]> = keys
        .map(|key| key.iter().rposition(|byte| *byte == b'/').map_or(&key[..], |slash| &key[..=slash]))
        .collect();
    let mut names = Names::default();
    let mut outer: Option<&[u8]> = None;
    for folder in folders {
        if !outer.is_some_and(|outer| outer.ends_with(b"/") && folder.starts_with(outer)) {
            names.add(|| String::from_utf8_lossy(folder).into());
            outer = Some(folder);
        }
    }
    names
}

/// Returns the tables of access control that differ. Indexes do not count.
pub(super) fn of_acls(before: &Catalog, after: &Catalog) -> Vec<Difference> {
    let mut all = of_declared(&ACL_TITLES, [before, after]);
    all.retain(Difference::has_changes);
    all
}

fn of_declared(titles: &[(Table, &str)], both: [&Catalog; 2]) -> Vec<Difference> {
    let mut all = Vec::new();
    for (id, title) in titles {
        for table in TABLES.iter().filter(|table| table.table == *id) {
            let records = both.map(|catalog| (table.records)(catalog).map(|record| (record.key(), record)));
            all.push(compare(title, records, AnyRecord::has_content_of, name_of));
        }
    }
    all
}

/// Returns the tables that differ. Indexes do not count.
pub(super) fn between(before: &Catalog, after: &Catalog) -> Vec<Difference> {
    let both = [before, after];
    let mut all = of_acls(before, after);
    all.extend(of_declared(&TITLES, both));

    let keys = both.map(|catalog| catalog.entries_under(b"").map(|entry| (&entry.key, &**entry)));
    let is_same_key = |old: &&Entry, new: &&Entry| {
        (&old.value, old.flags, old.session) == (&new.value, new.flags, new.session)
    };
    all.push(compare("Keys", keys, is_same_key, |entry| String::from_utf8_lossy(&entry.key).into()));

    let nodes = both.map(|catalog| catalog.nodes().map(|entry| (fold_key(&entry.node().name), entry)));
    all.push(compare(
        "Nodes",
        nodes,
        |old, new| is_same_node(old, new),
        |entry| entry.node().name.to_string(),
    ));

    let instances = both.map(|catalog| {
        let instances = catalog.nodes().flat_map(|entry| entry.instances());
        instances.map(|instance| ((fold_key(&instance.node.name), fold_key(&instance.service.id)), instance))
    });
    all.push(compare(
        "Instances",
        instances,
        |old, new| is_same_service(&old.service, &new.service),
        |instance| format!("{} on {}", instance.service.id, instance.node.name),
    ));

    let checks = both.map(|catalog| {
        catalog.nodes().flat_map(|entry| {
            let node = fold_key(&entry.node().name);
            BTreeMap::from_iter(entry.all_checks().map(|check| ((node.clone(), fold_key(&check.id)), check)))
        })
    });
    all.push(compare(
        "Checks",
        checks,
        |old, new| is_same_check(old, new),
        |check| format!("{} on {}", check.id, check.node),
    ));

    let sessions = both.map(|catalog| catalog.sessions().map(|session| (session.id, session)));
    all.push(compare(
        "Sessions",
        sessions,
        |_, _| true,
        |session| format!("{:?} on {}", session.name, session.node),
    ));

    all.retain(Difference::has_changes);
    all
}

/// Compares the old and the new objects of a table. Both must be sorted by their keys.
fn compare<K: Ord, V>(
    title: &str,
    objects: [impl Iterator<Item = (K, V)>; 2],
    is_same: impl Fn(&V, &V) -> bool,
    name_of: impl Fn(&V) -> String,
) -> Difference {
    let [mut before, mut after] = objects.map(Iterator::peekable);
    let mut difference = Difference { table: title.into(), ..Difference::default() };
    loop {
        let order = match (before.peek(), after.peek()) {
            (Some((old, _)), Some((new, _))) => old.cmp(new),
            _ => Ordering::Equal,
        };
        match (before.next_if(|_| order.is_le()), after.next_if(|_| order.is_ge())) {
            (None, None) => return difference,
            (None, Some((_, new))) => difference.added.add(|| name_of(&new)),
            (Some((_, old)), None) => difference.deleted.add(|| name_of(&old)),
            (Some((_, old)), Some((_, new))) if is_same(&old, &new) => {}
            (Some(_), Some((_, new))) => difference.changed.add(|| name_of(&new)),
        }
    }
}

fn is_same_node(old: &NodeEntry, new: &NodeEntry) -> bool {
    let new = &**new.node();
    *new == Node { created: new.created, modified: new.modified, ..Node::clone(old.node()) }
}

fn is_same_service(old: &Service, new: &Service) -> bool {
    *new == Service { created: new.created, modified: new.modified, ..old.clone() }
}

fn is_same_check(old: &Check, new: &Check) -> bool {
    *new == Check { created: new.created, modified: new.modified, ..old.clone() }
}

pub(crate) fn name_of(record: &AnyRecord) -> String {
    if let Some(entry) = record.config_entry() {
        return format!("{}/{}", entry.kind(), entry.name);
    }
    match record {
        AnyRecord::AclTokens(token) => format!("{} {:?}", token.accessor, token.description),
        AnyRecord::AclPolicies(policy) => policy.name.to_string(),
        AnyRecord::AclRoles(role) => role.name.to_string(),
        AnyRecord::AclAuthMethods(method) => method.name.to_string(),
        AnyRecord::AclBindingRules(rule) => format!("{} of {}", rule.id, rule.auth_method),
        AnyRecord::Queries(query) if query.name.is_empty() => {
            format!("a query for {}", query.service.service)
        }
        AnyRecord::Queries(query) => query.name.to_string(),
        _ => "the settings".into(),
    }
}
