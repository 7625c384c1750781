//! Tests the verdict with given facts.

use serde_json::{from_value, json};

use super::{
    Condition, Facts, Member,
    OverallStatus::{Failing, Healthy, Unknown},
    Problem, Status,
};
use crate::routes::{
    CheckHistory, FailingCheck, HealthNumbers, Maintenance, NameOutage, ServiceSummary, Time,
};
use lictor_catalog::Level;
use lictor_cluster::problems::{Code, Severity};

fn member(name: &str, role: &str, status: u8) -> Member {
    let tags = json!({"role": role, "port": "8300", "lictor": "0.4.0"});
    from_value(json!({"Name": name, "Addr": name, "Port": 8301, "Tags": tags, "Status": status})).unwrap()
}

/// Returns the status of a healthy datacenter with one server, after a change of its facts.
fn judge(change: impl FnOnce(&mut Facts)) -> Status {
    let mut facts =
        Facts { leader: Some("oak:8300".into()), voters: Some(vec!["oak:8300".into()]), ..Facts::default() };
    facts.pool.members.push(member("oak", "consul", 1));
    change(&mut facts);
    Status::judge(facts)
}

#[test]
fn verdict_about_lictor_leaves_out_only_the_checks_of_users() {
    let verdicts = |status: Status| [status.verdict, status.lictor_verdict];
    assert_eq!(verdicts(judge(|_| {})), [Healthy, Healthy]);
    assert_eq!(verdicts(judge(|facts| facts.overview.checks.failing = 1)), [Failing, Healthy]);
    assert_eq!(verdicts(judge(|facts| facts.leader = None)), [Failing, Failing]);
    assert_eq!(
        verdicts(judge(|facts| facts.pool.members.push(member("elm", "consul", 4)))),
        [Failing, Failing]
    );
    assert_eq!(verdicts(judge(|facts| facts.pool.members.clear())), [Unknown, Unknown]);
    let with_failed_agent = judge(|facts| {
        facts.pool.members.push(member("fir", "node", 4));
        facts.overview.nodes.failing = 1;
    });
    assert_eq!(verdicts(with_failed_agent), [Failing, Failing]);
    for (code, expected) in [
        (Code::TooFewHealthy, [Failing, Healthy]),
        (Code::ReloadFailed, [Failing, Failing]),
        (Code::ReplicaNearLimit, [Healthy, Healthy]),
        (Code::Unknown, [Unknown, Unknown]),
    ] {
        let status = judge(|facts| facts.server_problems.push(Problem::new(code, "")));
        assert_eq!(verdicts(status), expected, "{code:?}");
    }
}

#[test]
fn another_datacenter_is_judged_by_its_own_agents() {
    for (check, expected) in [("serfHealth", Failing), ("disk", Healthy)] {
        let status = judge(|facts| {
            facts.agent_problems.push(Problem::new(Code::ReloadFailed, "text"));
            facts.overview.nodes.total = 1;
            facts.overview.nodes.failing = 1;
            facts.overview.checks.items.push(FailingCheck { id: check.into(), ..FailingCheck::default() });
            facts.forget_own_datacenter();
        });
        assert_eq!(status.lictor_verdict, expected, "{check}");
    }
}

#[test]
fn problems_of_servers_get_a_severity_and_are_listed_once() {
    let status = judge(|facts| {
        facts.agent_problems.push(Problem::new(Code::ReloadFailed, "text"));
        let list =
            [("work_fails", "reload_failed"), ("security_ignored", "security_ignored"), ("later", "later")]
                .map(|(kind, code)| json!({"Kind": kind, "Code": code, "Node": "", "Text": "text"}));
        facts.server_problems = from_value(json!(list)).unwrap();
    });
    let found = Vec::from_iter(status.problems.iter().map(|problem| (&*problem.code, problem.severity)));
    assert_eq!(
        found,
        [
            ("reload_failed", Severity::Problem),
            ("security_ignored", Severity::Note),
            ("later", Severity::Problem)
        ]
    );
}

#[test]
fn number_of_voters_is_recognized_by_its_code() {
    assert!(Problem::new(Code::OnlyTwoVoters, "reworded").concerns_other_servers("oak"));
    assert!(!Problem::new(Code::ServerStalled, "only two servers vote").concerns_other_servers("oak"));
}

#[test]
fn service_is_down_since_its_last_instance_failed_and_degraded_since_the_first() {
    let service = |name: &str, passing, critical| ServiceSummary {
        name: name.into(),
        numbers: HealthNumbers {
            instances: passing + critical,
            passing,
            critical,
            ..HealthNumbers::default()
        },
        ..ServiceSummary::default()
    };
    let check = |(service, node, time): (&str, &str, i64)| CheckHistory {
        service: service.into(),
        node: node.into(),
        status: Level::Critical,
        since: Time(time),
        ..CheckHistory::default()
    };
    let status = judge(|facts| {
        let sidecars = Some(HealthNumbers { instances: 1, critical: 1, ..HealthNumbers::default() });
        let api = ServiceSummary { sidecars, sidecar_names: vec!["proxy".into()], ..service("api", 1, 0) };
        facts.folded.services.items = vec![service("web", 4, 2), service("db", 0, 2), api];
        let failures = [
            ("web", "ash", 2),
            ("web", "elm", 1),
            ("db", "ash", 3),
            ("db", "elm", 4),
            ("db", "ash", 5),
            ("proxy", "ash", 6),
        ];
        facts.history = failures.map(check).into();
        facts.history[1].status = Level::Warning;
    });
    let services = status.service_health.items.iter();
    let found =
        services.map(|service| (&*service.name, service.condition, service.cause.as_ref().unwrap().since.0));
    assert_eq!(
        Vec::from_iter(found),
        [("db", Condition::Down, 4), ("api", Condition::Down, 6), ("web", Condition::Degraded, 1)]
    );
}

#[test]
fn maintenance_neither_hides_a_failure_nor_is_its_cause() {
    let service = |name: &str, critical, maintenance| ServiceSummary {
        name: name.into(),
        numbers: HealthNumbers { instances: 3, passing: 3 - critical, critical, maintenance, warning: 0 },
        ..ServiceSummary::default()
    };
    let change = |(service, node, id, time): (&str, &str, &str, i64)| CheckHistory {
        service: service.into(),
        node: node.into(),
        check: id.into(),
        status: Level::Critical,
        since: Time(time),
        ..CheckHistory::default()
    };
    let check = |id: &str| FailingCheck { id: id.into(), ..FailingCheck::default() };
    let status = judge(|facts| {
        facts.folded.services.items = vec![service("old", 3, 3), service("web", 2, 1)];
        facts.history = [
            ("old", "ash", "_node_maintenance", 1),
            ("web", "ash", "_node_maintenance", 1),
            ("web", "ash", "stopped", 2),
            ("web", "elm", "http", 3),
        ]
        .map(change)
        .into();
        facts.overview.checks.failing = 3;
        facts.overview.checks.items = vec![check("_node_maintenance"), check("stopped")];
        facts.folded.checks.failing = 1;
        facts.folded.checks.items = vec![check("http")];
    });
    let services = status.service_health.items.iter();
    let found =
        services.map(|service| (&*service.name, service.is_planned, service.cause.as_ref().unwrap().since.0));
    assert_eq!(Vec::from_iter(found), [("web", false, 3), ("old", true, 1)]);
    assert_eq!(
        Vec::from_iter(status.checks.items.iter().map(|check| &check.id)),
        ["http", "_node_maintenance"]
    );
    assert!(!status.fails_only_by_maintenance);

    let planned = judge(|facts| facts.overview.checks.failing = 1);
    assert!(planned.verdict == Failing && planned.fails_only_by_maintenance);
    assert!(!judge(|facts| facts.leader = None).fails_only_by_maintenance);
}

#[test]
fn services_in_maintenance_are_counted_if_a_server_only_lists_them() {
    let numbers = |maintenance| json!({"Instances": 2, "Passing": 0, "Warning": 0, "Critical": 2, "Maintenance": maintenance});
    let services = [2, 1].map(|maintenance| {
        let mut service = numbers(maintenance);
        service["Name"] = "web".into();
        service["Sidecars"] = numbers(2);
        service
    });
    let checks = json!({"Total": 0, "Failing": 0, "Matching": 0, "Items": []});
    let status = judge(|facts| {
        facts.folded.maintenance = from_value(json!({"Checks": checks, "Services": services})).unwrap()
    });
    assert_eq!(status.services_in_maintenance, 1);
}

#[test]
fn service_in_maintenance_fails_if_its_name_has_no_answer() {
    let status = judge(|facts| {
        let numbers = HealthNumbers { instances: 2, passing: 1, critical: 1, maintenance: 1, warning: 0 };
        facts.folded.services.items =
            vec![ServiceSummary { name: "web".into(), numbers, ..Default::default() }];
        facts.folded.maintenance = Some(Maintenance { planned: 1, ..Maintenance::default() });
        facts.name_outages =
            vec![NameOutage { service: "web".into(), instances: 2, ..NameOutage::default() }];
    });
    assert_eq!((status.service_health.failing, status.services_in_maintenance), (1, 0));
    assert!(status.service_health.items[0].is_failing() && !status.fails_only_by_maintenance);
}
