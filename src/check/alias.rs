//! Alias checks: they take over the worst status of the checks of another service or node.
//!
//! If a target is itself an alias check of this agent, its own targets are evaluated instead of its stored
//! status. Otherwise aliases that refer to each other would keep each other critical, or change their status
//! forever.

use std::collections::{BTreeSet, HashMap, VecDeque};

use super::{Alias, probe::ProbeResult};
use lictor_catalog::{
    Catalog, Check, HOST_SHUTDOWN, Key, RESTORED_SERF_HEALTH, SERF_HEALTH, Status, Text, Topic, fold,
};

/// The alias checks of this agent, by lower-case ID.
pub type Aliases = HashMap<Key, Alias>;

/// Result of an alias check, and what to subscribe to.
#[derive(Debug, PartialEq, Eq)]
pub struct AliasResult {
    pub result: ProbeResult,
    /// Whether the target is not in the catalog.
    pub is_missing: bool,
    /// The topics whose changes may change the result, sorted.
    pub topics: Vec<Topic>,
}

/// Evaluates the alias check `id` (in lower case). `own` is the name of this agent's node.
pub fn evaluate(catalog: &Catalog, own: &Text, aliases: &Aliases, id: &Key, alias: &Alias) -> AliasResult {
    let mut evaluation = Evaluation::default();
    evaluation.visited.insert(id.clone());
    evaluation.pending.push_back((None, alias.clone()));
    while let Some((name, alias)) = evaluation.pending.pop_front() {
        evaluation.visit(catalog, own, aliases, name, &alias);
    }
    evaluation.finish()
}

#[derive(Default)]
struct Evaluation {
    /// IDs of the aliases that were found already.
    visited: BTreeSet<Key>,
    /// Aliases that must be evaluated: first the requested one, without a name, then those that it refers to,
    /// with the name of their check.
    pending: VecDeque<(Option<Text>, Alias)>,
    topics: BTreeSet<(Key, bool)>,
    has_checks: bool,
    missing: Option<String>,
    critical: Option<String>,
    warning: Option<String>,
}

impl Evaluation {
    fn visit(&mut self, catalog: &Catalog, own: &Text, aliases: &Aliases, name: Option<Text>, alias: &Alias) {
        let is_own = alias.node.is_empty() || alias.node.eq_ignore_ascii_case(own);
        let node: Key = fold(if alias.node.is_empty() { own } else { &alias.node }).into();
        self.topics.extend([(node.clone(), false), (node.clone(), true)]);
        let node_entry = catalog.node(&node);
        let instance = node_entry.and_then(|node| node.instance(&fold(&alias.service)));
        let missing = match (node_entry, instance) {
            (_, None) if !alias.service.is_empty() => {
                Some(format!("Service {} could not be found on node {}", alias.service, alias.node))
            }
            (None, _) => Some(format!("Node {} could not be found", alias.node)),
            _ => None,
        };
        if let Some(missing) = missing {
            match name {
                None => self.missing = Some(missing),
                Some(name) => {
                    self.critical.get_or_insert(failing(&name, &missing));
                }
            }
            return;
        }
        let node_checks =
            node_entry.into_iter().filter(|_| alias.with_node).flat_map(|node| node.checks().iter());
        // An alias of this agent's own node ignores the check that gossip maintains, unless it names the
        // node. Consul's agent does not have this check either.
        let node_checks = node_checks.filter(|check| !(alias.node.is_empty() && &*check.id == SERF_HEALTH));
        // This check fails once Consul's agent has stopped, and stays until this agent has written its node.
        let node_checks = node_checks.filter(|check| !(is_own && &*check.id == RESTORED_SERF_HEALTH));
        // The programs still run at the start of a shutdown, so their sessions must stay.
        let node_checks = node_checks.filter(|check| &*check.id != HOST_SHUTDOWN);
        for check in node_checks.chain(instance.into_iter().flat_map(|instance| instance.checks.iter())) {
            let id = fold(&check.id);
            match aliases.get(&*id).filter(|_| is_own) {
                Some(other) if self.visited.insert(id.into()) => {
                    self.pending.push_back((Some(check.name.clone()), other.clone()));
                }
                Some(_) => {}
                None => self.count(check),
            }
        }
    }

    fn count(&mut self, check: &Check) {
        self.has_checks = true;
        let worse = match check.status {
            Status::Critical => &mut self.critical,
            Status::Warning => &mut self.warning,
            Status::Passing | Status::Other(_) => return,
        };
        worse.get_or_insert_with(|| failing(&check.name, &check.output));
    }

    fn finish(self) -> AliasResult {
        let is_missing = self.missing.is_some();
        let (status, output) = match (self.missing.or(self.critical), self.warning) {
            (Some(critical), _) => (Status::Critical, critical),
            (None, Some(warning)) => (Status::Warning, warning),
            (None, None) if self.has_checks => (Status::Passing, "All checks passing.".into()),
            (None, None) => (Status::Passing, "No checks found.".into()),
        };
        let topic = |(node, of_checks)| if of_checks { Topic::NodeChecks(node) } else { Topic::Node(node) };
        let topics = self.topics.into_iter().map(topic).collect();
        AliasResult { result: ProbeResult { status, output }, is_missing, topics }
    }
}

fn failing(name: &str, output: &str) -> String {
    format!("Aliased check {name:?} failing: {output}")
}

#[cfg(test)]
mod tests {
    use super::*;
    use lictor_catalog::{Command, Node, Register, Service};

    /// Builds a catalog. Each check has a node, an ID, the ID of its service or none, a status and an output.
    fn catalog(checks: &[(&str, &str, &str, &str, &str)]) -> Catalog {
        let mut catalog = Catalog::default();
        for (node, service) in [("own", "web"), ("own", "db"), ("own", "bare"), ("far", "web")] {
            let node = Node { name: node.into(), address: "10.0.0.1".into(), ..Node::default() };
            let service = Service { id: service.into(), name: service.into(), ..Service::default() };
            register(&mut catalog, Register { node, service: Some(service), ..Register::default() });
        }
        for (node, id, service_id, status, output) in checks {
            let node = Node { name: (*node).into(), address: "10.0.0.1".into(), ..Node::default() };
            let check = Check {
                node: node.name.clone(),
                id: (*id).into(),
                name: format!("n-{id}").into(),
                status: Status::from(*status),
                service_id: (*service_id).into(),
                output: (*output).into(),
                ..Check::default()
            };
            register(&mut catalog, Register { node, checks: vec![check], ..Register::default() });
        }
        catalog
    }

    fn register(catalog: &mut Catalog, register: Register) {
        catalog.apply(Command::Register(Box::new(register))).0.expect("a plain registration");
    }

    fn alias(node: &str, service: &str, with_node: bool) -> Alias {
        Alias { node: node.into(), service: service.into(), with_node }
    }

    fn evaluated(catalog: &Catalog, aliases: &Aliases, id: &str, alias: &Alias) -> (char, String) {
        let AliasResult { result, .. } = evaluate(catalog, &"Own".into(), aliases, &id.into(), alias);
        (result.status.as_str().chars().next().unwrap(), result.output)
    }

    #[test]
    fn alias_has_the_worst_status_of_its_targets() {
        let catalog = catalog(&[
            ("own", SERF_HEALTH, "", "passing", ""),
            ("own", "disk", "", "warning", "full"),
            ("own", "web-1", "web", "passing", ""),
            ("own", "db-1", "db", "warning", "slow"),
            ("own", "db-2", "db", "critical", "gone"),
            ("far", SERF_HEALTH, "", "critical", "Agent not live or unreachable"),
            ("far", "web-1", "web", "odd", ""),
        ]);
        let far = "Aliased check \"n-serfHealth\" failing: Agent not live or unreachable";
        let table = [
            (alias("", "web", false), 'p', "All checks passing."),
            (alias("", "WEB", true), 'w', "Aliased check \"n-disk\" failing: full"),
            (alias("", "db", false), 'c', "Aliased check \"n-db-2\" failing: gone"),
            (alias("", "bare", false), 'p', "No checks found."),
            (alias("", "x", false), 'c', "Service x could not be found on node "),
            (alias("OWN", "", true), 'w', "Aliased check \"n-disk\" failing: full"),
            (alias("far", "web", true), 'c', far),
            (alias("far", "web", false), 'p', "All checks passing."),
            (alias("far", "x", true), 'c', "Service x could not be found on node far"),
            (alias("nowhere", "x", true), 'c', "Service x could not be found on node nowhere"),
            (alias("nowhere", "", true), 'c', "Node nowhere could not be found"),
        ];
        for (alias, status, output) in table {
            assert_eq!(
                evaluated(&catalog, &Aliases::new(), "a", &alias),
                (status, output.into()),
                "{alias:?}"
            );
        }
        let passing = self::catalog(&[("own", SERF_HEALTH, "", "critical", "")]);
        let own = alias("", "bare", true);
        assert_eq!(evaluated(&passing, &Aliases::new(), "a", &own), ('p', "No checks found.".into()));
    }

    /// All aliases are stored as critical. This must not keep them critical.
    #[test]
    fn alias_of_an_alias_evaluates_the_final_targets() {
        let catalog = catalog(&[
            ("own", "self", "", "critical", "stale"),
            ("own", "to-db", "web", "critical", "stale"),
            ("own", "to-web", "db", "critical", "stale"),
            ("own", "db-1", "db", "warning", "slow"),
            ("own", "to-x", "bare", "passing", "stale"),
        ]);
        let aliases: Aliases = [
            ("self", alias("", "web", true)),
            ("to-db", alias("", "db", false)),
            ("to-web", alias("", "web", false)),
            ("to-x", alias("", "x", false)),
        ]
        .into_iter()
        .map(|(id, alias)| (id.into(), alias))
        .collect();
        let table = [
            ("self", 'w', "Aliased check \"n-db-1\" failing: slow"),
            ("to-db", 'w', "Aliased check \"n-db-1\" failing: slow"),
            ("to-web", 'w', "Aliased check \"n-db-1\" failing: slow"),
        ];
        for (id, status, output) in table {
            assert_eq!(evaluated(&catalog, &aliases, id, &aliases[id]), (status, output.into()), "{id}");
        }
        let bare = alias("", "bare", false);
        let missing = "Aliased check \"n-to-x\" failing: Service x could not be found on node ";
        assert_eq!(evaluated(&catalog, &aliases, "other", &bare), ('c', missing.into()));
        let alone = self::catalog(&[("own", "self", "", "critical", "stale")]);
        assert_eq!(evaluated(&alone, &aliases, "self", &aliases["self"]), ('p', "No checks found.".into()));
    }

    #[test]
    fn alias_subscribes_to_all_nodes_it_depends_on() {
        let catalog = catalog(&[("own", "to-far", "web", "passing", "")]);
        let aliases = Aliases::from([("to-far".into(), alias("FAR", "", true))]);
        let result = evaluate(&catalog, &"Own".into(), &aliases, &"a".into(), &alias("", "web", false));
        let of = |node: &str| [Topic::Node(node.into()), Topic::NodeChecks(node.into())];
        assert_eq!(result.topics, [of("far"), of("own")].concat());
    }
}
