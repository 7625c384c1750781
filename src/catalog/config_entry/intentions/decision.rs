//! Decides whether a service may connect to another one. Agents and proxies use the same function.

use std::{cmp::Reverse, collections::BTreeMap};

use ahash::AHashMap;
use serde::{Deserialize, Serialize};

use super::{Action, IntentionSource, Permission, WILDCARD};
use crate::{
    Text,
    config_entry::{ConfigEntry, fields::fields},
    filter::{Field, Found, Kind, Shape},
};

fields! {
    /// One source together with its destination, as the API shows it.
    pub struct Intention {
        id: Text = "ID",
        description: Text,
        source_namespace: Text = "SourceNS",
        source_name: Text,
        destination_namespace: Text = "DestinationNS",
        destination_name: Text,
        source_type: Text,
        action: Action,
        permissions: Vec<Permission>,
        meta: BTreeMap<Text, Text>,
        precedence: u8,
        created_at: Text,
        updated_at: Text,
        create_index: u64,
        modify_index: u64,
    }
}

/// All intentions that apply to one destination, and the default policy. Its JSON form is the response of
/// `/v1/agent/connect/intentions/:service`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", from = "ListFields")]
pub struct IntentionList {
    default_allow: bool,
    /// Sorted by precedence.
    intentions: Vec<Intention>,
    /// Position of the first intention of each source, by its name.
    #[serde(skip)]
    positions: AHashMap<Text, usize>,
}

/// The encoded fields of a list. Both are required, so that another response is never taken for an empty list.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct ListFields {
    default_allow: bool,
    intentions: Vec<Intention>,
}

/// Whether a connection is allowed, and why.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct ConnectionDecision<'a> {
    pub is_allowed: bool,
    /// The intention that decided. `None` if the default policy did.
    pub intention: Option<&'a Intention>,
}

impl Intention {
    pub(super) fn new(source: &IntentionSource, entry: &ConfigEntry) -> Intention {
        let namespace = Text::from("default");
        Intention {
            id: source.legacy_id.clone(),
            description: source.description.clone(),
            source_namespace: namespace.clone(),
            source_name: source.name.clone(),
            destination_namespace: namespace,
            destination_name: entry.name.clone(),
            source_type: source.r#type.clone(),
            action: source.action,
            permissions: source.permissions.clone(),
            meta: if source.legacy_id.is_empty() { entry.meta.clone() } else { source.legacy_meta.clone() },
            precedence: source.precedence,
            created_at: source.legacy_create_time.clone(),
            updated_at: source.legacy_update_time.clone(),
            create_index: entry.created,
            modify_index: entry.modified,
        }
    }

    /// Sorts intentions as the API lists them: by precedence, then by destination and source.
    pub(super) fn sort(intentions: &mut [Intention]) {
        fn key(it: &Intention) -> (Reverse<u8>, &str, &str) {
            (Reverse(it.precedence), &it.destination_name, &it.source_name)
        }
        intentions.sort_by(|a, b| key(a).cmp(&key(b)));
    }
}

impl Shape for Intention {
    type Record = Intention;

    fn field(path: &[&str]) -> Option<Field<Intention>> {
        match path {
            ["ID"] => Field::text(|it: &Intention| &it.id),
            ["Description"] => Field::text(|it: &Intention| &it.description),
            ["SourceNS"] => Field::text(|it: &Intention| &it.source_namespace),
            ["SourceName"] => Field::text(|it: &Intention| &it.source_name),
            ["DestinationNS"] => Field::text(|it: &Intention| &it.destination_namespace),
            ["DestinationName"] => Field::text(|it: &Intention| &it.destination_name),
            ["SourceType"] => Field::text(|it: &Intention| &it.source_type),
            ["Action"] => Field::text(|it: &Intention| it.action.as_str()),
            ["Precedence"] => Field::number(|it: &Intention| it.precedence.into()),
            ["Permissions"] => Field::new(Kind::List, |it: &Intention, holds| {
                holds(Found::List { is_empty: it.permissions.is_empty() })
            }),
            ["Meta"] => Field::new(Kind::Keys, |it: &Intention, holds| {
                holds(Found::Keys { is_empty: it.meta.is_empty(), has: &|key| it.meta.contains_key(key) })
            }),
            ["Meta", key] => {
                let key = key.to_string();
                Field::new(Kind::Text, move |it: &Intention, holds| {
                    holds(it.meta.get(&*key).map_or(Found::Missing, |value| Found::Text(value)))
                })
            }
            _ => None,
        }
    }
}

impl IntentionList {
    pub fn new(default_allow: bool, mut intentions: Vec<Intention>) -> IntentionList {
        Intention::sort(&mut intentions);
        // The first intention of a source is inserted last, so it remains.
        let positions = intentions.iter().enumerate().rev().map(|(at, it)| (it.source_name.clone(), at));
        IntentionList { default_allow, positions: positions.collect(), intentions }
    }

    pub fn allows_by_default(&self) -> bool {
        self.default_allow
    }

    /// Denies the connections to which no intention applies.
    pub fn deny_by_default(&mut self) {
        self.default_allow = false;
    }

    /// Returns the intentions that decide for a source with a name. All other sources are treated like the wildcard.
    pub fn deciding(&self) -> impl Iterator<Item = &Intention> {
        self.intentions.iter().filter(|it| {
            let first = self.decide(&it.source_name).intention;
            &*it.source_name != WILDCARD && first.is_some_and(|first| std::ptr::eq(first, *it))
        })
    }

    /// Decides whether the service `source` may connect. The time does not depend on the number of intentions.
    ///
    /// An intention with permissions denies, because a connection has no request that could match them.
    pub fn decide(&self, source: &str) -> ConnectionDecision<'_> {
        let positions = [self.positions.get(source), self.positions.get(WILDCARD)];
        let intention = positions.into_iter().flatten().min().map(|at| &self.intentions[*at]);
        let is_allowed = intention.map_or(self.default_allow, |it| it.action == Action::Allow);
        ConnectionDecision { is_allowed, intention }
    }
}

impl From<ListFields> for IntentionList {
    fn from(fields: ListFields) -> IntentionList {
        IntentionList::new(fields.default_allow, fields.intentions)
    }
}

impl ConnectionDecision<'_> {
    /// Returns the reason in Consul's words.
    pub fn reason(&self) -> String {
        let Some(intention) = self.intention else { return "Default behavior configured by ACLs".into() };
        let Intention { source_name, destination_name, precedence, .. } = intention;
        let (layer, effect) = match intention.permissions.len() {
            0 => ("L4", format!("Action: {}", intention.action.as_str().to_ascii_uppercase())),
            count => ("L7", format!("Permissions: {count}")),
        };
        format!(
            "Matched {layer} intention: default/{source_name} => default/{destination_name} (Precedence: {precedence}, {effect})"
        )
    }
}
