//! Formats the status for people. The most urgent comes first.

use super::layout::Layout;
use crate::{inspect::history, output::count};
use lictor_catalog::is_maintenance_id;
use lictor_client::{
    routes::{Counts, FailingCheck, List, Time},
    status::{Condition, Problem, Server, ServiceHealth, Status},
};
use lictor_cluster::problems::{Kind, Severity};

/// Maximum number of nodes that one line names.
const NAMES_MAX: usize = 10;
/// Maximum number of characters of a check's output.
const OUTPUT_CHARS_MAX: usize = 120;

pub fn describe(status: &Status, layout: Layout, now: Time) -> String {
    let mut sections = vec![
        failing_services(status, layout, now),
        reasons(status, layout),
        problems(&status.problems, layout),
        layout.summary(&summary(status)),
        failing_checks(&status.checks, layout),
        healthy_services(status, layout, now),
    ];
    sections.retain(|section| !section.is_empty());
    sections.join("\n\n")
}

/// Returns a table of the problems, and one of the notes.
pub fn problems(all: &[Problem], layout: Layout) -> String {
    let mut tables = Vec::new();
    for (severity, title) in [(Severity::Problem, "Problem"), (Severity::Note, "Note")] {
        let mut rows = vec![[title, "Node", "Description"].map(String::from)];
        for problem in all.iter().filter(|problem| problem.severity == severity) {
            // Alerts name the kind, but these two say nothing about the subject.
            let is_general = problem.is(Kind::WorkFails) || problem.is(Kind::Unsupported);
            let name = if is_general { &problem.code } else { &problem.kind };
            rows.push([name.clone(), or_dash(&problem.node), problem.text.clone()]);
        }
        tables.extend((rows.len() > 1).then(|| layout.messages(&rows)));
    }
    tables.join("\n\n")
}

fn failing_services(status: &Status, layout: Layout, now: Time) -> String {
    let mut rows = vec![["Status", "Service", "Healthy", "History (UTC)"].map(String::from)];
    for service in &status.service_health.items {
        let condition = match service.condition {
            _ if service.is_planned => "maintenance",
            Condition::Down => "DOWN",
            Condition::Degraded => "degraded",
            Condition::Healthy => continue,
        };
        let since = history::summary(&status.history, service, now).unwrap_or_else(|| {
            match service.unanswered_since {
                Some(time) => format!("no answer since {}", time.short(now)),
                None if !service.reasons.is_empty() => "removed".into(),
                None => "since an unknown time".into(),
            }
        });
        rows.push([condition.into(), service.name.clone(), health(service), since]);
    }
    let lists_all_failing = rows.len() > status.service_health.failing;
    let rest = match (status.services_in_maintenance, lists_all_failing) {
        (0, _) => "failing services",
        (_, true) => "services in maintenance",
        (_, false) => "services that fail or are in maintenance",
    };
    list(&rows, status.unhealthy_services(), rest, layout)
}

fn reasons(status: &Status, layout: Layout) -> String {
    let mut rows = vec![["Service", "Why it is down"].map(String::from)];
    for service in &status.service_health.items {
        rows.extend(service.reasons.iter().map(|reason| [service.name.clone(), reason.clone()]));
    }
    if rows.len() > 1 { layout.messages(&rows) } else { String::new() }
}

fn healthy_services(status: &Status, layout: Layout, now: Time) -> String {
    let List { total, items, .. } = &status.service_health;
    let mut rows = vec![["Service", "Healthy"].map(String::from)];
    for service in items.iter().filter(|service| service.condition == Condition::Healthy) {
        let flapping = history::summary(&status.history, service, now).map(|text| format!(", {text}"));
        rows.push([service.name.clone(), health(service) + &flapping.unwrap_or_default()]);
    }
    list(&rows, total.saturating_sub(status.unhealthy_services()), "services", layout)
}

/// Returns a text such as `3 of 5, sidecars 0 of 5`. Only a passing instance is healthy.
fn health(service: &ServiceHealth) -> String {
    let share = |Counts { instances, passing, critical, maintenance }| {
        let warnings = instances.saturating_sub(passing + critical);
        let mut parts = vec![format!("{passing} of {instances}")];
        parts.extend((warnings > 0).then(|| count(warnings, "warning")));
        parts.extend(
            (maintenance > 0 && !service.is_planned).then(|| format!("{maintenance} in maintenance")),
        );
        parts.join(", ")
    };
    match Condition::of(service.sidecars) {
        Condition::Healthy => share(service.counts),
        _ => format!("{}, sidecars {}", share(service.counts), share(service.sidecars)),
    }
}

fn failing_checks(checks: &List<FailingCheck>, layout: Layout) -> String {
    let mut rows = vec![["Status", "Service", "Instance", "Node", "Check", "Output"].map(String::from)];
    for check in &checks.items {
        let name = if check.name.is_empty() { &check.id } else { &check.name };
        let output = check.output.lines().map(str::trim).find(|line| !line.is_empty()).unwrap_or_default();
        rows.push([
            if is_maintenance_id(&check.id) { "maintenance".into() } else { check.status.clone() },
            or_dash(&check.service_name),
            or_dash(&check.service_id),
            check.node.clone(),
            name.clone(),
            output.chars().take(OUTPUT_CHARS_MAX).collect(),
        ]);
    }
    list(&rows, checks.total, "failing checks", layout)
}

/// Formats a head and the first of `total` rows, and counts the others. The text is empty if there is only the head.
fn list<const N: usize>(rows: &[[String; N]], total: usize, what: &str, layout: Layout) -> String {
    match rows.len() - 1 {
        0 => String::new(),
        shown if shown < total => format!("{}\n... and {} more {what}", layout.list(rows), total - shown),
        _ => layout.list(rows),
    }
}

fn summary(status: &Status) -> Vec<(&'static str, String)> {
    let (replicas, others): (Vec<&Server>, Vec<&Server>) =
        status.servers.iter().partition(|server| server.is_read_replica);
    let (leader, age) = match &*status.leader {
        "" if status.is_cut_off => (
            "NO CONTACT: no server responds to this agent, so it knows of no leader".into(),
            " when this agent last knew a leader",
        ),
        "" => ("NO LEADER: the catalog cannot be changed".into(), " when there last was a leader"),
        leader => (format!("leader {leader}"), ""),
    };
    let alive = match (status.servers.len(), status.leader.is_empty()) {
        (0, true) => "none is known to this agent, or visible to this token (see retry_join)".into(),
        (0, false) => "none is visible to this token".into(),
        _ => count_alive(&others),
    };
    let failed = |servers| name_servers("FAILED", servers, |server| !server.is_alive);
    let joining = name_servers("no vote yet", &others, |server| {
        !status.leader.is_empty() && server.is_alive && server.is_voter == Some(false)
    });
    let healthy =
        |failing: usize, total: usize| format!("{} of {total} healthy{age}", total.saturating_sub(failing));

    let mut lines = vec![
        ("Datacenter", status.datacenter.clone()),
        ("Version", status.version_scope.summary(&status.lictor_version, env!("CARGO_PKG_VERSION"))),
        ("Servers", format!("{alive}, {leader}{}{joining}", failed(&others))),
    ];
    if !replicas.is_empty() {
        lines.push(("Read replicas", count_alive(&replicas) + &failed(&replicas)));
    }
    lines.push(("Nodes", healthy(status.nodes.failing, status.nodes.total)));
    lines.push(("Services", healthy(status.unhealthy_services(), status.service_health.total)));
    let reporting = &status.reporting_nodes;
    if !reporting.is_empty() {
        let names = reporting[..reporting.len().min(NAMES_MAX)].join(", ");
        let more = if reporting.len() > NAMES_MAX { ", ..." } else { "" };
        lines.push((
            "Outdated",
            format!("the health on {names}{more} is newer in DNS than here; run `lictor explain NAME`"),
        ));
    }
    lines
}

fn count_alive(servers: &[&Server]) -> String {
    format!("{} of {} alive", servers.iter().filter(|server| server.is_alive).count(), servers.len())
}

/// Returns the end of a line that names some servers. It is empty if none is selected.
fn name_servers(title: &str, servers: &[&Server], is_selected: impl Fn(&Server) -> bool) -> String {
    let names =
        Vec::from_iter(servers.iter().filter(|server| is_selected(server)).map(|server| &*server.node));
    if names.is_empty() { String::new() } else { format!("; {title}: {}", names.join(", ")) }
}

fn or_dash(name: &str) -> String {
    if name.is_empty() { "-" } else { name }.into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use lictor_cluster::problems::Code;

    const TERMINAL: Layout = Layout { columns: Some(80) };

    #[test]
    fn servers_are_not_counted_if_none_is_known() {
        for (leader, expected) in
            [("", "none is known to this agent"), ("a", "none is visible to this token, leader a")]
        {
            let text = describe(&Status { leader: leader.into(), ..Status::default() }, TERMINAL, Time(0));
            assert!(text.contains(&format!("Servers     {expected}")), "{text}");
        }
    }

    #[test]
    fn outage_is_shown_by_urgency_and_fits_a_terminal() {
        let service = |(name, passing, critical): (&str, usize, usize)| {
            let counts = Counts { instances: passing + critical, passing, critical, maintenance: 0 };
            ServiceHealth {
                name: name.into(),
                condition: Condition::of(counts),
                counts,
                ..ServiceHealth::default()
            }
        };
        let server =
            |(name, is_alive): (&str, bool)| Server { node: name.into(), is_alive, ..Server::default() };
        let check = FailingCheck {
            id: "_nomad-check-7c1f0d3b9a5e4f6c8d2b1a0e9f8c7d6b5a4e3f21".into(),
            name: String::new(),
            status: "critical".into(),
            output: "\n refused\tby peer \nmore".into(),
            node: "oak".into(),
            service_name: "db".into(),
            service_id: "_nomad-task-5b9e1c2a-7d34-4f0b-a1c6-3e8f92d47b10-group-storage-db-postgres".into(),
        };
        let status = Status {
            datacenter: "dc1".into(),
            lictor_version: env!("CARGO_PKG_VERSION").into(),
            service_health: List {
                total: 9,
                failing: 2,
                matching: 9,
                items: [("db", 0, 1), ("web", 4, 2), ("mail", 3, 0)].map(service).into(),
            },
            nodes: List { total: 3, failing: 1, ..List::default() },
            checks: List { total: 5, failing: 5, matching: 5, items: vec![check] },
            servers: [("ash", true), ("elm", false), ("oak", false)].map(server).into(),
            reporting_nodes: vec!["fir".into()],
            problems: vec![
                Problem::new(Code::CheckNotRun, "no agent"),
                Problem { node: "ash".into(), ..Problem::new(Code::ServerDiskFull, "is\nfull") },
                Problem::new(Code::ReloadFailed, "wrong key"),
            ],
            ..Status::default()
        };
        assert_eq!(
            describe(&status, TERMINAL, Time(0)).replace(env!("CARGO_PKG_VERSION"), "1.2.3"),
            "\
Status    Service  Healthy  History (UTC)
DOWN      db       0 of 1   since an unknown time
degraded  web      4 of 6   since an unknown time

Problem        Node  Description
disk_full      ash   is full
reload_failed  -     wrong key

Note           Node  Description
check_not_run  -     no agent

Datacenter  dc1
Version     lictor 1.2.3 on this agent
Servers     1 of 3 alive, NO LEADER: the catalog cannot be changed; FAILED: elm,
            oak
Nodes       2 of 3 healthy when there last was a leader
Services    7 of 9 healthy when there last was a leader
Outdated    the health on fir is newer in DNS than here; run `lictor explain
            NAME`

Status    Service  Instance                    Node  Check
    Output
critical  db       _nomad-task-5b9e1c2a-7d34…  oak   _nomad-check-7c1f0d3b9a5…
    refused by peer
... and 4 more failing checks

Service  Healthy
mail     3 of 3
... and 6 more services"
        );
    }
}
