//! Finds out what has happened to nodes, instances and checks from two versions of the catalog. It does no I/O.

use std::{
    collections::{BTreeSet, HashMap},
    sync::Arc,
};

use lictor_api::http::AgentEvent;
use lictor_catalog::{
    Catalog, Check, Health, Instance, Node, NodeEntry, RowKey, Status, Text, fold, output_or_reason,
};

/// The catalog as it was at the last update. Changes between two updates count as one.
pub struct CatalogChanges {
    former: Option<Catalog>,
    /// Name of this agent's node if the catalog is a replica. A replica lacks the output of checks, and may have newer
    /// registrations of this node than the servers.
    replica_on: Option<Text>,
}

/// Maximum number of events from one update. Further changes are only counted, because reading them takes too long.
const EVENTS_MAX: usize = 100;
/// Maximum length of a check's output in an event.
const OUTPUT_BYTES_MAX: usize = 300;

impl CatalogChanges {
    pub fn new(replica_on: Option<Text>) -> CatalogChanges {
        CatalogChanges { former: None, replica_on }
    }

    /// Returns the index of the catalog at the last update.
    pub fn index(&self) -> u64 {
        self.former.as_ref().map_or(0, Catalog::index)
    }

    /// Returns whether the last update had the catalog of a datacenter.
    pub fn has_catalog(&self) -> bool {
        self.former.as_ref().is_some_and(|former| former.datacenter_id().is_some())
    }

    /// Returns what has happened since the last update. `changed` has the rows that may have changed. `None` means that
    /// they are not known. `own_checks` returns the checks of this agent with their output.
    pub fn update(
        &mut self,
        current: &Catalog,
        changed: Option<BTreeSet<RowKey>>,
        own_checks: impl FnOnce() -> Vec<Arc<Check>>,
    ) -> Vec<AgentEvent> {
        let former = self.former.replace(current.without_other_tables());
        // A server without a datacenter ID has an empty catalog, and a replica has not been received yet.
        let is_new = |former: &Catalog| former.datacenter_id().is_none() && self.replica_on.is_none();
        let is_same = |former: &Catalog| is_new(former) || former.datacenter_id() == current.datacenter_id();
        let Some(former) = former.filter(is_same) else { return Vec::new() };
        let Some(mut changed) = changed.filter(|_| former.index() <= current.index()) else {
            let reason = match self.replica_on {
                Some(_) => "this agent has received the whole catalog again",
                None => "there were too many, or the catalog was restored",
            };
            return vec![gap(&format!("changes may be missing from this list: {reason}; see lictor status"))];
        };
        let mut comparison =
            Comparison { former: &former, current, own_checks: HashMap::new(), is_replica: false };
        if let Some(own) = &self.replica_on {
            let own = fold(own);
            let entries = [former.node(&own), current.node(&own)];
            let instances = entries.iter().flatten().flat_map(|entry| entry.instances());
            changed.extend(instances.map(|it| RowKey::Instance((&*own).into(), fold(&it.service.id).into())));
            changed.insert(RowKey::Node((&*own).into()));
            comparison.own_checks = own_checks().into_iter().map(|own| (own.id.clone(), own)).collect();
            comparison.is_replica = true;
        }
        let mut rows = changed.iter().filter(|row| !row.is_only_index());
        let mut events = Vec::new();
        while events.len() < EVENTS_MAX
            && let Some(row) = rows.next()
        {
            comparison.compare(row, &mut events);
        }
        let left = rows.count();
        if left > 0 {
            let text = format!("{left} more nodes and instances may have changed; see lictor status");
            events.push(gap(&text));
        }
        events
    }
}

struct Comparison<'a> {
    former: &'a Catalog,
    current: &'a Catalog,
    /// Checks of this agent with their output, if the catalog lacks it, by ID.
    own_checks: HashMap<Text, Arc<Check>>,
    is_replica: bool,
}

impl Comparison<'_> {
    fn compare(&self, row: &RowKey, events: &mut Vec<AgentEvent>) {
        match row {
            RowKey::Node(name) => match (self.former.node(name), self.current.node(name)) {
                (None, Some(entry)) => {
                    let node = &entry.node().name;
                    let event = of_node(entry.node(), "", format!("node {node} was registered"));
                    events.push(AgentEvent { health_after: worst_status(entry.checks()), ..event });
                    self.compare_checks(&[], entry.checks(), entry.node(), None, events);
                }
                (Some(entry), None) => events.push(removal(entry)),
                (Some(former), Some(entry)) => {
                    self.compare_checks(former.checks(), entry.checks(), entry.node(), None, events);
                }
                (None, None) => {}
            },
            RowKey::Instance(name, id) => {
                // The removal of a node includes its instances.
                let Some(entry) = self.current.node(name) else { return };
                let former = self.former.node(name).and_then(|entry| entry.instance(id));
                match (former, entry.instance(id)) {
                    (None, Some(instance)) => events.push(registration(instance)),
                    (Some(instance), None) => {
                        let text = format!("{} was removed from {}", instance.service.id, instance.node.name);
                        let event = of_instance(instance, "instance", "", text);
                        events.push(AgentEvent { health_before: worst_status(&instance.checks), ..event });
                    }
                    (Some(former), Some(instance)) => {
                        let (node, checks) = (&instance.node, &instance.checks);
                        self.compare_checks(&former.checks, checks, node, Some(instance), events);
                    }
                    (None, None) => {}
                }
            }
            _ => {}
        }
    }

    /// Adds an event for each check that has another status than before, unless it passed before and still does.
    fn compare_checks(
        &self,
        former: &[Arc<Check>],
        current: &[Arc<Check>],
        node: &Node,
        instance: Option<&Arc<Instance>>,
        events: &mut Vec<AgentEvent>,
    ) {
        // The checks are sorted by ID.
        let find = |checks: &[Arc<Check>], id: &str| {
            checks.binary_search_by(|check| (*check.id).cmp(id)).ok().map(|at| checks[at].clone())
        };
        let (health_before, health_after) = (worst_status(former), worst_status(current));
        let mut add = |check: &Check, status: &'static str, change: String| {
            let name = check.name_or_id();
            let owner = match instance {
                Some(instance) => instance.service.id.to_string(),
                None => format!("node {}", node.name),
            };
            let text = format!("check '{name}' of {owner} {change}");
            let event = match instance {
                Some(instance) => of_instance(instance, "health", status, text),
                None => AgentEvent { kind: "health", ..of_node(node, status, text) },
            };
            events.push(AgentEvent { health_before, health_after, ..event });
        };
        for check in current.iter().filter(|check| check.status != Status::Passing) {
            if find(former, &check.id).is_none_or(|former| former.status != check.status) {
                let output = self.output(check);
                let colon = if output.is_empty() { "" } else { ": " };
                add(check, status_name(check.status.health()), format!("is {}{colon}{output}", check.status));
            }
        }
        for check in former.iter().filter(|check| check.status != Status::Passing) {
            match find(current, &check.id) {
                Some(current) if current.status != Status::Passing => {}
                // A replica lacks checks that pass.
                None if !self.is_replica => add(check, "passing", "was removed".into()),
                _ => add(check, "passing", "is passing".into()),
            }
        }
    }

    /// Returns the first line of a check's output.
    fn output(&self, check: &Check) -> String {
        let own = self.own_checks.get(&check.id).filter(|own| own.node == check.node);
        let output = output_or_reason(own.map_or(check, |own| own));
        let line = output.lines().map(str::trim).find(|line| !line.is_empty()).unwrap_or_default();
        line[..line.floor_char_boundary(OUTPUT_BYTES_MAX)].to_string()
    }
}

fn registration(instance: &Instance) -> AgentEvent {
    let status = worst_status(&instance.checks);
    let mut text = format!("{} was registered on {}", instance.service.id, instance.node.name);
    if status != status_name(Health::Passing) {
        text += &format!(" and is {status}");
    }
    AgentEvent { health_after: status, ..of_instance(instance, "instance", status, text) }
}

fn removal(entry: &NodeEntry) -> AgentEvent {
    // The text does not count the instances, because a token may read the node without them.
    let event = of_node(entry.node(), "", format!("node {} was removed", entry.node().name));
    AgentEvent { health_before: worst_status(entry.checks()), ..event }
}

fn gap(text: &str) -> AgentEvent {
    AgentEvent { is_gap: true, ..AgentEvent::new("agent", text) }
}

fn of_node(node: &Node, status: &'static str, text: String) -> AgentEvent {
    AgentEvent { status, node: node.name.clone(), ..AgentEvent::new("node", text) }
}

fn of_instance(instance: &Instance, kind: &'static str, status: &'static str, text: String) -> AgentEvent {
    let (service, node) = (instance.service.name.clone(), instance.node.name.clone());
    AgentEvent { status, service, node, instance: instance.service.id.clone(), ..AgentEvent::new(kind, text) }
}

fn worst_status(checks: &[Arc<Check>]) -> &'static str {
    status_name(checks.iter().map(|check| check.status.health()).max().unwrap_or(Health::Passing))
}

/// Returns the status of an event. A non-standard status counts as a warning.
fn status_name(health: Health) -> &'static str {
    match health {
        Health::Passing => "passing",
        Health::Warning | Health::Unknown => "warning",
        Health::Critical => "critical",
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use lictor_catalog::{Command, Journal, Register, Service, Target};

    /// A catalog with its journal, and the events that it causes.
    struct Fixture {
        catalog: Catalog,
        journal: Journal,
        changes: CatalogChanges,
    }

    impl Fixture {
        fn new(replica_on: Option<&str>) -> Fixture {
            let changes = CatalogChanges::new(replica_on.map(Text::from));
            let mut fixture = Fixture { catalog: Catalog::default(), journal: Journal::default(), changes };
            fixture.apply(Command::SetDatacenterId(uuid::Uuid::from_u128(1)));
            assert_eq!(fixture.events(), [""; 0]);
            fixture
        }

        fn apply(&mut self, command: Command) {
            let (result, changes) = self.catalog.apply(command);
            result.expect("the command is valid");
            self.journal.add(&changes);
        }

        /// Registers the instance `web-1` on the node `oak` with a check.
        fn register(&mut self, status: &str, output: &str) {
            let node = Node { name: "oak".into(), address: "10.0.0.1".into(), ..Node::default() };
            let service = Service { id: "web-1".into(), name: "web".into(), ..Service::default() };
            let check = Check {
                id: "c1".into(),
                name: "alive".into(),
                service_id: "web-1".into(),
                status: status.into(),
                output: output.into(),
                ..Check::default()
            };
            let (service, checks) = (Some(service), vec![check]);
            let register = Register { node, skip_node_update: false, service, checks };
            self.apply(Command::Register(Box::new(register)));
        }

        fn deregister(&mut self, target: Target) {
            self.apply(Command::Deregister { node: "oak".into(), target });
        }

        fn events(&mut self) -> Vec<String> {
            let rows = self.journal.since(self.changes.index());
            self.events_of(rows)
        }

        fn events_of(&mut self, rows: Option<BTreeSet<RowKey>>) -> Vec<String> {
            let own_check =
                Check { node: "oak".into(), id: "c1".into(), output: "own".into(), ..Check::default() };
            let events = self.changes.update(&self.catalog, rows, || vec![Arc::new(own_check)]);
            events.iter().map(|event| format!("{} {} {}", event.kind, event.status, event.text)).collect()
        }
    }

    #[test]
    fn each_change_of_health_is_one_event() {
        let mut fixture = Fixture::new(None);
        fixture.register("critical", "");
        assert_eq!(
            fixture.events(),
            [
                "node  node oak was registered",
                "instance critical web-1 was registered on oak and is critical"
            ]
        );
        fixture.register("passing", "ok");
        assert_eq!(fixture.events(), ["health passing check 'alive' of web-1 is passing"]);
        fixture.register("passing", "still ok");
        assert_eq!(fixture.events(), [""; 0]);
        fixture.register("critical", "\n queue is full \nmore");
        assert_eq!(fixture.events(), ["health critical check 'alive' of web-1 is critical: queue is full"]);
        fixture.register("critical", "another output");
        assert_eq!(fixture.events(), [""; 0]);
        fixture.register("passing", "");
        fixture.register("warning", "slow");
        assert_eq!(fixture.events(), ["health warning check 'alive' of web-1 is warning: slow"]);
        fixture.deregister(Target::Check("c1".into()));
        assert_eq!(fixture.events(), ["health passing check 'alive' of web-1 was removed"]);
        fixture.deregister(Target::Service("web-1".into()));
        assert_eq!(fixture.events(), ["instance  web-1 was removed from oak"]);
        fixture.register("passing", "");
        fixture.events();
        fixture.deregister(Target::Node);
        assert_eq!(fixture.events(), ["node  node oak was removed"]);
    }

    #[test]
    fn replica_reports_own_checks_with_their_output() {
        let mut fixture = Fixture::new(Some("oak"));
        fixture.register("passing", "");
        fixture.events();
        fixture.register("critical", "");
        // The replica has its own changes before the journal has their rows.
        let events = fixture.events_of(Some(BTreeSet::new()));
        assert_eq!(events, ["health critical check 'alive' of web-1 is critical: own"]);
        fixture.deregister(Target::Check("c1".into()));
        assert_eq!(fixture.events(), ["health passing check 'alive' of web-1 is passing"]);
    }

    #[test]
    fn many_changes_are_summarized() {
        let mut fixture = Fixture::new(None);
        for number in 0..EVENTS_MAX + 7 {
            let node =
                Node { name: format!("n{number}").into(), address: "10.0.0.1".into(), ..Node::default() };
            let register = Register { node, skip_node_update: false, service: None, checks: vec![] };
            fixture.apply(Command::Register(Box::new(register)));
        }
        let events = fixture.events();
        assert_eq!(events.len(), EVENTS_MAX + 1);
        assert!(events[EVENTS_MAX].contains("7 more nodes and instances"), "{}", events[EVENTS_MAX]);
    }
}
