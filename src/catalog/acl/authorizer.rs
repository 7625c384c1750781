//! Merges the rules of a token's policies, and decides what they permit.
//!
//! For each resource there is a table of names, sorted by their bytes. Names with the same prefix are next to each
//! other, after the prefix itself. Therefore, one binary search finds the last name that is not greater than the
//! requested one. The longest matching prefix is that name or one of its parents, to which the arrows point:
//!
//! ```text
//! "" <─── "a/" <─┬─ "a/x"
//!                └─ "a/y/" <─── "a/y/z"
//! ```

use std::{
    collections::BTreeMap,
    sync::{Arc, OnceLock},
};

use uuid::Uuid;

use super::{Level, Match, Operation, Resource, Right, Rule, Rules};

/// The merged rules of a token.
#[derive(Clone, Debug)]
pub struct Authorizer {
    tables: [Arc<Table>; Resource::ALL.len()],
    default_policy: DefaultPolicy,
    /// The policies that were merged.
    policies: Vec<NamedRules>,
    /// Digests of the rules for reading services and prepared queries. They are computed when they are first needed.
    pub(crate) read_digests: OnceLock<[Uuid; 2]>,
}

/// What is permitted if no rule applies. The right to read or write ACLs always needs a rule.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DefaultPolicy {
    Allow,
    Deny,
}

impl DefaultPolicy {
    pub const ALL: [DefaultPolicy; 2] = [DefaultPolicy::Allow, DefaultPolicy::Deny];

    /// Returns the name in the configuration.
    pub fn as_str(self) -> &'static str {
        match self {
            DefaultPolicy::Allow => "allow",
            DefaultPolicy::Deny => "deny",
        }
    }
}

/// Rules with the name of their policy, or of the identity that they belong to.
#[derive(Clone, Debug)]
pub struct NamedRules {
    pub policy: Arc<str>,
    pub rules: Arc<Rules>,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Decision<'a> {
    pub allowed: bool,
    /// The rule that decided, and the name of its policy. `None` if the default policy decided.
    pub rule: Option<(&'a Rule, &'a Arc<str>)>,
}

/// The rules for one resource.
#[derive(Clone, Debug, Default)]
struct Table {
    /// Sorted by name.
    names: Vec<NameRules>,
    /// The same rules with lower-cased names. `None` if all names are in lower case, or if case matters.
    folded: Option<Box<Table>>,
}

/// The rules for one name, and for all names that start with it.
#[derive(Clone, Debug)]
struct NameRules {
    /// The name or prefix. It is not a `Box`, because `memcmp` is slow with the dangling pointer of an empty one.
    name: Arc<str>,
    exact: Option<MergedRule>,
    prefix: Option<MergedRule>,
    /// Position of the longest other name that is a prefix of this one and has a rule for prefixes.
    parent: Option<usize>,
}

/// Result of merging all rules for the same names.
#[derive(Clone, Debug)]
struct MergedRule {
    level: Level,
    /// One of the merged rules that has this level, and its policy.
    rule: Rule,
    policy: Arc<str>,
}

/// Rules with the names of their policies.
type RulesOfPolicies<'a> = Vec<(&'a Rule, &'a Arc<str>)>;

impl Authorizer {
    /// Merges the rules of all policies. Their order has no effect on decisions.
    pub fn new(policies: &[NamedRules], default_policy: DefaultPolicy) -> Authorizer {
        let tables = Resource::ALL.map(|resource| Arc::new(Table::new(policies, resource)));
        Authorizer { tables, default_policy, policies: policies.to_vec(), read_digests: OnceLock::new() }
    }

    /// Merges these rules with those of further policies. Both results share the tables of the resources for which
    /// `others` have no rules.
    pub(crate) fn with(&self, others: &[NamedRules]) -> Authorizer {
        let policies = [&self.policies[..], others].concat();
        let tables = Resource::ALL.map(|resource| match rules_for(others, resource).next() {
            Some(_) => Arc::new(Table::new(&policies, resource)),
            None => self.tables[resource as usize].clone(),
        });
        Authorizer { tables, default_policy: self.default_policy, policies, read_digests: OnceLock::new() }
    }

    /// Returns the number of names in the tables that no other authorizer shares, as a measure of its memory.
    pub(crate) fn own_names(&self) -> usize {
        self.tables.iter().filter(|table| Arc::strong_count(table) == 1).map(|table| table.names.len()).sum()
    }

    /// Decides whether the token has a right.
    ///
    /// Rules compare names by case, but the catalog ignores the case of most names. Therefore a name with capital
    /// letters must be permitted as it is written and also in lower case. Otherwise, a token that may not write the
    /// service `pay` could write it as `PAY`.
    pub fn may(&self, right: &Right<'_>) -> Decision<'_> {
        let resource = match right.resource {
            // While there are no rules for these two, those for the operator apply.
            Resource::Mesh | Resource::Peering if self.table(right.resource).names.is_empty() => {
                Resource::Operator
            }
            resource => resource,
        };
        let name = if resource.has_names() { right.name } else { b"" };
        let default = resource != Resource::Acl && self.default_policy == DefaultPolicy::Allow;
        let table = self.table(resource);
        let right = Right { resource, name, ..*right };
        let decision = table.decide(&right, default);
        if !decision.allowed || !resource.ignores_case() {
            return decision;
        }
        let has_upper_case = name.iter().any(u8::is_ascii_uppercase);
        match (&table.folded, has_upper_case) {
            (None, false) => decision,
            (Some(folded), false) => folded.decide(&right, default),
            (folded, true) => {
                let table = folded.as_deref().unwrap_or(table);
                table.decide(&Right { name: &name.to_ascii_lowercase(), ..right }, default)
            }
        }
    }

    /// Returns whether the token has a right to all objects of a resource, whatever their names are.
    pub fn may_all(&self, resource: Resource, operation: Operation) -> bool {
        if !resource.has_names() {
            return self.may(&Right::new(resource, operation, "")).allowed;
        }
        let table = self.table(resource);
        // An exact rule for the empty name permits nothing else.
        let covering = table.position(b"").and_then(|at| table.prefix_rule(at, b""));
        let is_default = resource != Resource::Acl && self.default_policy == DefaultPolicy::Allow;
        let mut rules = table.names.iter().flat_map(|entry| entry.exact.iter().chain(&entry.prefix));
        decision(covering, operation, is_default).allowed && rules.all(|rule| permits(rule.level, operation))
    }

    /// Returns whether the token may read any object of a resource.
    pub(crate) fn may_read_any(&self, resource: Resource) -> bool {
        self.may_any(resource, Operation::Read)
    }

    /// Returns whether the token has a right to at least one object of a resource.
    pub(crate) fn may_any(&self, resource: Resource, operation: Operation) -> bool {
        self.table(resource).decide_any(operation, self.default_policy == DefaultPolicy::Allow).allowed
    }

    /// Returns the rules that decide which objects of a resource the token may read: names, and whether reading is
    /// allowed. The first one is the default. Tokens with the same result may read the same objects.
    pub fn read_rules(&self, resource: Resource) -> Vec<(&str, Match, bool)> {
        let (table, default) = (self.table(resource), self.default_policy == DefaultPolicy::Allow);
        let allows = |rule: &MergedRule| permits(rule.level, Operation::Read);
        let mut rules = vec![("", Match::Prefix, default)];
        for entry in &table.names {
            let inherited =
                entry.parent.and_then(|at| table.names[at].prefix.as_ref()).map_or(default, allows);
            let prefix = entry.prefix.as_ref().map(|rule| (Match::Prefix, allows(rule), inherited));
            let inherited = entry.prefix.as_ref().map_or(inherited, allows);
            let exact = entry.exact.as_ref().map(|rule| (Match::Exact, allows(rule), inherited));
            // If case matters, a rule that repeats a shorter one can still change the decision for the lower-cased
            // name.
            let is_needed = |allowed, inherited| allowed != inherited || table.folded.is_some();
            let needed = [prefix, exact].into_iter().flatten();
            let needed = needed.filter(|(_, allowed, inherited)| is_needed(*allowed, *inherited));
            rules.extend(needed.map(|(matches, allowed, _)| (&*entry.name, matches, allowed)));
        }
        rules
    }

    fn table(&self, resource: Resource) -> &Table {
        &self.tables[resource as usize]
    }
}

impl Table {
    fn new(policies: &[NamedRules], resource: Resource) -> Table {
        let rules: RulesOfPolicies = rules_for(policies, resource).collect();
        let has_upper_case =
            rules.iter().any(|(rule, _)| rule.name.bytes().any(|byte| byte.is_ascii_uppercase()));
        let folded = (resource.ignores_case() && has_upper_case)
            .then(|| Box::new(Table { names: merge(&rules, resource, true), folded: None }));
        Table { names: merge(&rules, resource, false), folded }
    }

    fn decide(&self, right: &Right<'_>, default: bool) -> Decision<'_> {
        match (right.resource, right.operation, right.name) {
            (_, Operation::WritePrefix, prefix) => self.decide_write_prefix(prefix, default),
            // This name means the intentions of all services.
            (Resource::Intention, Operation::Write, b"*") => self.decide_write_prefix(b"", default),
            (Resource::Intention, _, b"*") => self.decide_any(Operation::Read, default),
            (_, operation, name) => decision(self.find(name), operation, default),
        }
    }

    /// Returns the rule for a name: the exact one, or else the one with the longest prefix.
    fn find(&self, name: &[u8]) -> Option<&MergedRule> {
        let at = self.position(name)?;
        let entry = &self.names[at];
        let exact = entry.exact.as_ref().filter(|_| entry.name.as_bytes() == name);
        exact.or_else(|| self.prefix_rule(at, name))
    }

    /// Returns the rule with the longest prefix of `name`. `at` is the position of the last name that is not greater.
    fn prefix_rule(&self, at: usize, name: &[u8]) -> Option<&MergedRule> {
        self.names[longest_prefix(&self.names, at, name)?].prefix.as_ref()
    }

    /// Returns the position of the last name that is not greater than this one.
    fn position(&self, name: &[u8]) -> Option<usize> {
        self.names.partition_point(|entry| entry.name.as_bytes() <= name).checked_sub(1)
    }

    /// Decides whether all names with a prefix may be written. The rule for the whole prefix must permit it, and so
    /// must all rules for names that start with it.
    fn decide_write_prefix(&self, prefix: &[u8], default: bool) -> Decision<'_> {
        let first = self.names.partition_point(|entry| entry.name.as_bytes() < prefix);
        let below = self.names[first..].iter().take_while(|entry| entry.name.as_bytes().starts_with(prefix));
        let mut rules = below.flat_map(|entry| entry.exact.iter().chain(&entry.prefix));
        if let Some(rule) = rules.find(|rule| !permits(rule.level, Operation::Write)) {
            return decision(Some(rule), Operation::Write, default);
        }
        let covering = self.position(prefix).and_then(|at| self.prefix_rule(at, prefix));
        decision(covering, Operation::Write, default)
    }

    /// Decides whether any name may be read.
    fn decide_any(&self, operation: Operation, default: bool) -> Decision<'_> {
        let mut rules = self.names.iter().flat_map(|entry| entry.exact.iter().chain(&entry.prefix));
        let permitting = rules.find(|rule| permits(rule.level, operation));
        decision(permitting.or_else(|| self.prefix_rule(self.position(b"")?, b"")), operation, default)
    }
}

/// Returns the rules that decide about a resource, with the names of their policies.
fn rules_for(policies: &[NamedRules], resource: Resource) -> impl Iterator<Item = (&Rule, &Arc<str>)> {
    let source = if resource == Resource::Intention { Resource::Service } else { resource };
    let rules = policies.iter().flat_map(|policy| policy.rules.0.iter().map(|rule| (rule, &policy.policy)));
    rules.filter(move |(rule, _)| rule.resource == source)
}

fn decision(rule: Option<&MergedRule>, operation: Operation, default: bool) -> Decision<'_> {
    Decision {
        allowed: rule.map_or(default, |rule| permits(rule.level, operation)),
        rule: rule.map(|merged| (&merged.rule, &merged.policy)),
    }
}

fn permits(level: Level, operation: Operation) -> bool {
    match operation {
        Operation::Read => level != Level::Deny,
        Operation::List => matches!(level, Level::List | Level::Write),
        Operation::Write | Operation::WritePrefix => level == Level::Write,
    }
}

/// Merges the rules for the same names, and returns them sorted by name. If `fold` is true, names are compared in lower
/// case.
fn merge(rules: &[(&Rule, &Arc<str>)], resource: Resource, fold: bool) -> Vec<NameRules> {
    let mut groups: BTreeMap<(Arc<str>, Match), RulesOfPolicies> = BTreeMap::new();
    for (rule, policy) in rules {
        let name = if fold { rule.name.to_ascii_lowercase().into() } else { Arc::from(&*rule.name) };
        groups.entry((name, rule.matches)).or_default().push((rule, policy));
    }
    let mut names: Vec<NameRules> = Vec::with_capacity(groups.len());
    for ((name, matches), group) in groups {
        if names.last().is_none_or(|last| last.name != name) {
            let last = names.len().checked_sub(1);
            let parent = last.and_then(|last| longest_prefix(&names, last, name.as_bytes()));
            names.push(NameRules { name, exact: None, prefix: None, parent });
        }
        let Some(entry) = names.last_mut() else { continue };
        let slot = if matches == Match::Exact { &mut entry.exact } else { &mut entry.prefix };
        *slot = if resource == Resource::Intention { merge_intentions(&group) } else { merge_levels(&group) };
    }
    names
}

/// Returns the position of the longest prefix of `name` that has a rule for prefixes. `at` is the position of the last
/// name that is not greater than `name`.
fn longest_prefix(names: &[NameRules], mut at: usize, name: &[u8]) -> Option<usize> {
    loop {
        let entry = &names[at];
        if entry.prefix.is_some() && name.starts_with(entry.name.as_bytes()) {
            return Some(at);
        }
        at = entry.parent?;
    }
}

fn merge_levels(group: &[(&Rule, &Arc<str>)]) -> Option<MergedRule> {
    strictest(group.iter().map(|(rule, policy)| (rule.level, *rule, *policy)))
}

/// Merges the levels for intentions. If no rule has one, the merged level of the service determines it.
fn merge_intentions(group: &[(&Rule, &Arc<str>)]) -> Option<MergedRule> {
    let given = group.iter().filter_map(|(rule, policy)| Some((rule.intentions?, *rule, *policy)));
    strictest(given).or_else(|| {
        let merged = merge_levels(group)?;
        let level = if merged.level == Level::Deny { Level::Deny } else { Level::Read };
        Some(MergedRule { level, ..merged })
    })
}

/// Returns the rule with the highest level. Among equal ones, the first policy by name is returned, so that the result
/// does not depend on the order of the policies.
fn strictest<'a>(rules: impl Iterator<Item = (Level, &'a Rule, &'a Arc<str>)>) -> Option<MergedRule> {
    let strictest =
        rules.min_by(|(a, _, a_policy), (b, _, b_policy)| b.cmp(a).then_with(|| a_policy.cmp(b_policy)));
    strictest.map(|(level, rule, policy)| MergedRule { level, rule: rule.clone(), policy: policy.clone() })
}
