//! Turns a status into a list of what is wrong, and separates planned work from faults. It does no I/O.
//!
//! The status decides what is listed, because it respects the token of the watch. The catalog only adds why an item fails.

use std::{collections::BTreeMap, fmt::Display, sync::Arc};

use serde::{Deserialize, Serialize};

use lictor_catalog::{
    Access, Catalog, Check, HOST_SHUTDOWN, Health, NODE_MAINTENANCE, SERF_HEALTH, Text, fold,
    is_maintenance_id,
};
use lictor_client::status::{Condition, Problem, ServiceHealth, Status};
use lictor_cluster::problems::{Code, Kind};

/// What one round of a watch has found.
#[derive(Default)]
pub struct Observation {
    pub findings: BTreeMap<Subject, Finding>,
    /// Whether the state of the datacenter is outdated or partly unknown, so that nothing is known to have ended.
    pub is_partial: bool,
    /// The groups of which the status lists only a part.
    pub truncated: Vec<Group>,
}

/// The identity of an outage, which stays the same while its description changes.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Subject {
    pub group: Group,
    /// The code of a problem, or the ID of a node's check. Like the names, it is empty where it does not apply.
    pub code: String,
    pub service: String,
    pub node: String,
}

/// The sorts of outages, the most urgent first.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Group {
    /// There is no leader, no server or no status.
    Datacenter,
    Down,
    Node,
    /// The problems of one kind.
    Problem(String),
    Degraded,
}

pub struct Finding {
    pub text: String,
    /// One of these must last for the finding to be reported. Without any, it only keeps a reported outage from ending.
    pub causes: Vec<Cause>,
    /// Whether only a few failed lookups show it. Its timer runs, but it is not reported unless they continue.
    pub is_brief: bool,
}

/// One reason for a finding. Each has its own timer, so that instances which restart one after another do not add up.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Cause {
    /// The node and the ID of an instance. Both are empty for the subject as a whole.
    pub node: Text,
    pub instance: Text,
    /// Whether a planned reboot may be the reason.
    pub is_reboot: bool,
}

/// Maximum number of failing instances that are timed for one service. Further ones are timed once these have recovered.
const CAUSES_MAX: usize = 100;
/// The service that all servers have.
const SERVER_SERVICE: &str = "consul";

impl Observation {
    pub fn of_status(status: &Status, catalog: &Catalog) -> Observation {
        let unknown = status.problems.iter().find(|problem| problem.is(Kind::Unknown));
        let mut observation = match unknown {
            _ if status.leader.is_empty() => Observation::partial(describe_no_leader(status), false),
            Some(problem) => Observation::partial(problem.text.clone(), false),
            None => Observation::default(),
        };
        observation.add_services(status, catalog);
        observation.add_nodes(status, catalog);
        // Without a leader, most problems only follow from that.
        if !status.leader.is_empty() {
            observation.add_problems(status, catalog);
        }
        observation
    }

    pub fn unreadable(error: &dyn Display) -> Observation {
        Observation::partial(format!("the status cannot be read: {error}"), false)
    }

    /// Returns the observation of a client agent that reaches no server. `replica` says whether they were shut down.
    pub fn without_servers(replica: &Catalog) -> Observation {
        let is_reboot = replica.service(SERVER_SERVICE).is_some_and(|servers| {
            servers
                .instances()
                .all(|server| server.node_checks.iter().any(|check| *check.id == *HOST_SHUTDOWN))
        });
        Observation::partial("no server responds to this client agent".into(), is_reboot)
    }

    /// Returns whether the subject would be among the findings if it still failed.
    pub fn covers(&self, subject: &Subject) -> bool {
        !self.is_partial && !self.truncated.contains(&subject.group)
    }

    fn partial(text: String, is_reboot: bool) -> Observation {
        let mut observation = Observation { is_partial: true, ..Observation::default() };
        observation.add(Subject::new(Group::Datacenter), text, vec![Cause::whole(is_reboot)]);
        observation
    }

    fn add(&mut self, subject: Subject, text: String, causes: Vec<Cause>) -> &mut Finding {
        self.findings.entry(subject).or_insert(Finding { text, causes, is_brief: false })
    }

    fn add_services(&mut self, status: &Status, catalog: &Catalog) {
        let services = &status.service_health;
        if status.unhealthy_services() > services.items.len() {
            self.truncated.push(Group::Degraded);
            if services.items.iter().all(|service| service.condition == Condition::Down) {
                self.truncated.push(Group::Down);
            }
        }
        for service in services.items.iter().filter(|service| service.condition != Condition::Healthy) {
            let subject = |group| Subject { service: fold(&service.name).into(), ..Subject::new(group) };
            let causes = failing_instances(catalog, &service.name);
            let describe =
                |condition| describe_service(service, condition, failing_node(status, service, &causes));
            if service.condition == Condition::Down {
                let is_maintenance = causes.is_empty() && service.reasons.is_empty();
                let is_reboot = !causes.is_empty() && causes.iter().all(|cause| cause.is_reboot);
                let cause = (!is_maintenance).then(|| Cause::whole(is_reboot));
                self.add(subject(Group::Down), describe("down"), Vec::from_iter(cause)).is_brief =
                    service.is_brief;
            }
            if service.condition == Condition::Down && !service.is_brief {
                self.add(subject(Group::Degraded), String::new(), Vec::new());
            } else if !causes.is_empty() {
                self.add(subject(Group::Degraded), describe("degraded"), causes);
            }
        }
        // After a day, a name without an answer is only a note. That does not resolve its outage.
        for note in status.problems.iter().filter(|note| note.code == Code::NameWithoutAnswer.row().name) {
            let service = fold(note.service.as_deref().unwrap_or_default()).into();
            self.add(Subject { service, ..Subject::new(Group::Down) }, String::new(), Vec::new());
        }
    }

    fn add_nodes(&mut self, status: &Status, catalog: &Catalog) {
        if status.nodes.failing > status.nodes.items.len() {
            self.truncated.push(Group::Node);
        }
        for node in status.nodes.items.iter().map(|summary| &summary.node) {
            let Some(entry) = catalog.node(&fold(node)) else { continue };
            let causes = Vec::from_iter(Cause::of_checks(entry.checks().iter()));
            for check in entry.checks().iter().filter(|check| check.status.health() != Health::Passing) {
                let (id, text) = match &*check.id {
                    HOST_SHUTDOWN => {
                        (SERF_HEALTH, format!("the host {node} was shut down and has not returned"))
                    }
                    SERF_HEALTH => (SERF_HEALTH, format!("the host {node} does not respond")),
                    id if id == NODE_MAINTENANCE || check.is_for_report() => continue,
                    id => (id, format!("the check {id} of the host {node} is {}", check.status.as_str())),
                };
                self.add(Subject::of_node(node, id), text, causes.clone());
            }
        }
    }

    fn add_problems(&mut self, status: &Status, catalog: &Catalog) {
        // A message about a failed delivery would arrive only when it is no longer true.
        let is_wanted =
            |problem: &&Problem| problem.is_fault() && problem.code != Code::NotificationFailed.row().name;
        for problem in status.problems.iter().filter(is_wanted) {
            let group = Group::Problem(problem.kind.clone());
            if problem.is_count() {
                self.truncated.push(group);
                continue;
            }
            let service = fold(problem.failing_service().unwrap_or_default()).into_owned();
            let outage = Subject { service: service.clone(), ..Subject::new(Group::Down) };
            let absence = Subject::of_node(&problem.node, SERF_HEALTH);
            let causes = if self.findings.contains_key(&outage) || self.findings.contains_key(&absence) {
                // The message about the service or the host covers this problem.
                Vec::new()
            } else if problem.code == Code::TooFewHealthy.row().name
                && has_failing_instance(catalog, &service)
            {
                failing_instances(catalog, &service)
            } else {
                // The catalog does not say whether the only server of another datacenter reboots.
                vec![Cause::whole(problem.concerns_other_datacenter())]
            };
            let text = match problem.node.as_str() {
                "" => problem.text.clone(),
                node => format!("{node}: {}", problem.text),
            };
            self.add(
                Subject { group, code: problem.code.clone(), service, node: problem.node.clone() },
                text,
                causes,
            );
        }
    }
}

impl Subject {
    pub fn new(group: Group) -> Subject {
        Subject { group, code: String::new(), service: String::new(), node: String::new() }
    }

    fn of_node(node: &str, check_id: &str) -> Subject {
        Subject { code: check_id.into(), node: node.into(), ..Subject::new(Group::Node) }
    }
}

impl Cause {
    fn whole(is_reboot: bool) -> Cause {
        Cause { is_reboot, ..Cause::default() }
    }

    /// Returns the cause for a failing node or instance with these checks. `None` in maintenance mode.
    fn of_checks<'a>(checks: impl Iterator<Item = &'a Arc<Check>>) -> Option<Cause> {
        let mut is_reboot = false;
        for check in checks {
            if *check.id == *HOST_SHUTDOWN {
                is_reboot = true;
            } else if is_maintenance_id(&check.id) {
                return None;
            }
        }
        Some(Cause::whole(is_reboot))
    }
}

/// Returns a cause for each failing instance or sidecar of a service that is not in maintenance mode.
fn failing_instances(catalog: &Catalog, service: &str) -> Vec<Cause> {
    let key = fold(service);
    let entries =
        [Access::Direct, Access::Mesh].into_iter().filter_map(|access| catalog.service_by(access, &key));
    let failing = entries
        .flat_map(|entry| entry.instances())
        .filter(|instance| instance.health_without_role() != Health::Passing);
    let causes = failing.filter_map(|instance| {
        // A sidecar fails while its instance is in maintenance mode.
        let target = instance.service.proxy.as_ref().and_then(|proxy| {
            let settings: serde_json::Value = serde_json::from_str(&proxy.json).ok()?;
            let id = fold(settings["DestinationServiceID"].as_str()?);
            catalog.node(&fold(&instance.node.name))?.instance(&id)
        });
        let checks_of_target = target.into_iter().flat_map(|target| target.checks.iter());
        let cause = Cause::of_checks(instance.all_checks().chain(checks_of_target))?;
        Some(Cause { node: instance.node.name.clone(), instance: instance.service.id.clone(), ..cause })
    });
    causes.take(CAUSES_MAX).collect()
}

fn has_failing_instance(catalog: &Catalog, service: &str) -> bool {
    catalog.service(service).is_some_and(|entry| entry.health_counts().is_failing())
}

/// Returns a node on which the service fails, and not only because of maintenance mode. It is one that the status names.
fn failing_node<'a>(status: &'a Status, service: &'a ServiceHealth, causes: &[Cause]) -> Option<&'a Text> {
    let history = status.history.iter().filter(|check| check.service.eq_ignore_ascii_case(&service.name));
    let mut nodes = service.cause.iter().chain(history).map(|check| &check.node);
    nodes.find(|node| causes.iter().any(|cause| cause.node == **node))
}

/// Describes a failing service. It leaves out the output of checks, which may be confidential.
fn describe_service(service: &ServiceHealth, condition: &str, node: Option<&Text>) -> String {
    let ServiceHealth { name, counts, sidecars, .. } = service;
    let mut parts =
        Vec::from_iter(service.reasons.iter().map(|reason| reason.trim_end_matches('.').to_string()));
    for (counts, what) in [(counts, "instances"), (sidecars, "sidecars")] {
        if counts.passing < counts.instances {
            parts.push(format!("{} of {} {what} are healthy", counts.passing, counts.instances));
        }
    }
    parts.extend(node.map(|node| format!("a check fails on {node}")));
    format!("{name} is {condition}: {}", parts.join("; "))
}

fn describe_no_leader(status: &Status) -> String {
    let failed =
        Vec::from_iter(status.servers.iter().filter(|server| !server.is_alive).map(|server| &*server.node));
    let text = "this server knows no leader, so it cannot change the catalog";
    if failed.is_empty() { text.into() } else { format!("{text}; failed servers: {}", failed.join(", ")) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn note_about_a_name_keeps_its_outage_open_without_starting_one() {
        let note = Problem { service: Some("DB".into()), ..Problem::new(Code::NameWithoutAnswer, "") };
        let status = Status { leader: "oak".into(), problems: vec![note], ..Status::default() };
        let findings = Observation::of_status(&status, &Catalog::default()).findings;
        assert_eq!(findings[&Subject { service: "db".into(), ..Subject::new(Group::Down) }].causes, []);
    }
}
