//! Tests the schedule, the selection and repeated registrations with a catalog, and without I/O.

use std::time::{Duration, Instant};

use super::{
    repetition::keep_results,
    schedule::Schedule,
    selection::{EXTERNAL_META, NotRun, why_not_run},
    watched::{Finding, Second},
};
use crate::now;
use lictor_catalog::{Catalog, Check, Command, Map, Node, Register, SERF_HEALTH, Service, Status, Text};
use lictor_check::{Forbidden, GuardedResult, ProbeResult};

const TCP: &str = r#"{"Interval":"10s","TCP":"192.0.2.7:80"}"#;

struct Leader {
    catalog: Catalog,
    schedule: Schedule,
    now: Instant,
}

impl Leader {
    fn new(definition: &str, status: Status) -> Leader {
        let schedule = Schedule::new(now(), fastrand::Rng::with_seed(1));
        let mut leader = Leader { catalog: Catalog::default(), schedule, now: now() };
        leader.apply(registration(definition, status));
        leader
    }

    fn apply(&mut self, command: Command) {
        self.catalog.apply(command).0.unwrap();
        self.schedule.follow(&self.catalog, None, self.now);
    }

    /// Runs the next probe 10 s later. Returns whether another server was asked, and whether something was written.
    fn probe(&mut self, own: GuardedResult, other: Option<Status>) -> (bool, bool) {
        self.now += Duration::from_secs(10);
        let probe = self.schedule.next_probe(self.now).expect("a probe is due");
        let is_asked = probe.needs_second(&own);
        let second = other.map_or(Second::Unavailable, |status| Second::Found(result(status)));
        let second = if is_asked { second } else { Second::NotAsked };
        let command = self.schedule.record(probe.number, Finding { own, second, may_remove: true }, self.now);
        (is_asked, command.map(|command| self.apply(command)).is_some())
    }

    fn status(&self) -> Option<Status> {
        Some(self.catalog.node("rds")?.all_checks().next()?.status.clone())
    }
}

fn registration(definition: &str, status: Status) -> Command {
    let meta = Some(Map::from_iter([(EXTERNAL_META, Text::from("true"))]));
    let node = Node { name: "rds".into(), address: "192.0.2.7".into(), meta, ..Node::default() };
    let service = Some(Service { name: "pay".into(), ..Service::default() });
    let definition = Some(definition.into());
    let check = Check { id: "up".into(), service_id: "pay".into(), status, definition, ..Check::default() };
    Command::Register(Register { node, service, checks: vec![check], ..Register::default() }.into())
}

fn result(status: Status) -> ProbeResult {
    ProbeResult { output: status.to_string(), status }
}

fn probed(status: Status) -> GuardedResult {
    GuardedResult::Probed(result(status))
}

#[test]
fn failure_counts_unless_another_server_contradicts_it() {
    use Status::{Critical, Passing, Warning};
    for (other, expected) in
        [(Some(Passing), Passing), (Some(Warning), Warning), (Some(Critical), Critical), (None, Critical)]
    {
        let mut leader = Leader::new(TCP, Passing);
        assert_eq!(leader.probe(probed(Passing), None), (false, true));
        assert_eq!(leader.probe(probed(Passing), None), (false, false));
        assert!(leader.probe(probed(Critical), other.clone()).0);
        assert_eq!(leader.schedule.faults(leader.now).disputed, None);
        assert!(!leader.probe(probed(Critical), other).1);
        assert_eq!(leader.schedule.faults(leader.now).disputed.is_some(), expected != Critical);
        assert_eq!(leader.status(), Some(expected));
    }
}

#[test]
fn target_that_only_another_server_reaches_returns_within_a_minute() {
    let mut leader = Leader::new(TCP, Status::Passing);
    leader.probe(probed(Status::Critical), Some(Status::Critical));
    for _ in 0..5 {
        assert_eq!(leader.probe(probed(Status::Critical), Some(Status::Passing)), (false, false));
    }
    assert_eq!(leader.probe(probed(Status::Critical), Some(Status::Passing)), (true, true));
    assert_eq!(leader.status(), Some(Status::Passing));
}

#[test]
fn status_changes_only_after_the_number_of_failures_in_the_definition() {
    let mut leader = Leader::new(&TCP.replace('}', r#","FailuresBeforeCritical":3}"#), Status::Critical);
    leader.probe(probed(Status::Passing), None);
    for expected in [Status::Passing, Status::Passing, Status::Critical] {
        leader.probe(probed(Status::Critical), None);
        assert_eq!(leader.status(), Some(expected));
    }
}

#[test]
fn result_for_a_former_definition_is_dropped() {
    let mut leader = Leader::new(TCP, Status::Passing);
    let later = leader.now + Duration::from_secs(1);
    let probe = leader.schedule.next_probe(later).unwrap();
    leader.apply(registration(&TCP.replace("80", "81"), Status::Passing));
    let finding = Finding { own: probed(Status::Critical), second: Second::Unavailable, may_remove: true };
    assert_eq!(leader.schedule.record(probe.number, finding, later), None);
    assert!(leader.schedule.next_probe(later).is_some(), "the new definition runs at once");
}

#[test]
fn check_keeps_its_status_if_it_is_refused_or_hindered() {
    let mut leader = Leader::new(TCP, Status::Passing);
    leader.probe(GuardedResult::Hindered, None);
    assert_eq!(leader.schedule.faults(leader.now).late, 1);
    let forbidden = GuardedResult::Forbidden(Forbidden::Network([192, 0, 2, 7].into()));
    assert_eq!(leader.probe(forbidden.clone(), None), (false, true));
    assert_eq!(leader.probe(forbidden, None), (false, false));
    assert!(!leader.probe(GuardedResult::NoAddress(result(Status::Critical)), None).1);
    assert_eq!(leader.status(), Some(Status::Passing));
    assert_eq!(leader.schedule.faults(leader.now).late, 0);
    assert_eq!(leader.schedule.faults(leader.now + Duration::from_secs(40)).late, 1);
}

#[test]
fn instance_is_removed_after_it_was_critical_without_a_pause() {
    let definition = r#"{"Interval":"10s","DeregisterCriticalServiceAfter":"1m0s","TCP":"192.0.2.7:80"}"#;
    let mut leader = Leader::new(definition, Status::Passing);
    for status in [vec![Status::Critical; 6], vec![Status::Passing], vec![Status::Critical; 6]].concat() {
        leader.probe(probed(status), None);
    }
    assert_eq!(leader.status(), Some(Status::Critical));
    leader.probe(probed(Status::Critical), None);
    assert_eq!(leader.catalog.node("rds").unwrap().instance_count(), 0);
    assert!(leader.schedule.is_empty());
}

#[test]
fn only_a_registration_with_the_same_probe_keeps_the_status() {
    let (script, other_port) = (r#"{"ScriptArgs":["true"]}"#, TCP.replace("80", "81"));
    for (former, definition, is_kept) in [
        (TCP, TCP, true),
        (TCP, &*TCP.replace("10s", "20s"), true),
        (TCP, &*other_port, false),
        (script, script, false),
    ] {
        let mut leader = Leader::new(former, Status::Critical);
        let mut command = registration(definition, Status::Passing);
        keep_results(&mut command, &leader.catalog);
        leader.apply(command);
        assert_eq!(leader.status() == Some(Status::Critical), is_kept, "{definition}");
    }
}

#[test]
fn servers_run_only_probes_of_marked_nodes_without_an_agent() {
    type Change = fn(&mut Register);
    let with_agent: Change =
        |register| register.checks.push(Check { id: SERF_HEALTH.into(), ..Check::default() });
    let copied: Change =
        |register| (register.checks[0].definition, register.checks[0].kind) = (None, "tcp".into());
    let cases: [(&str, Change, bool, Option<NotRun>); 6] = [
        (TCP, |_| {}, true, None),
        (TCP, |register| register.node.meta = None, false, Some(NotRun::NodeNotMarked)),
        (TCP, with_agent, false, None),
        (TCP, copied, false, Some(NotRun::NoDefinition)),
        (r#"{"Interval":"1s","ScriptArgs":["true"]}"#, |_| {}, false, Some(NotRun::NeedsAgent)),
        (r#"{"Timeout":"5s"}"#, |_| {}, false, None),
    ];
    for (at, (definition, change, is_run, expected)) in cases.into_iter().enumerate() {
        let Command::Register(mut register) = registration(definition, Status::Passing) else {
            unreachable!()
        };
        change(&mut register);
        let mut leader = Leader::new(TCP, Status::Passing);
        leader.apply(Command::Register(register));
        let entry = leader.catalog.node("rds").unwrap();
        let check = &entry.instance("pay").unwrap().checks[0];
        assert_eq!(why_not_run(check, entry, &leader.catalog, true), expected, "case {at}");
        assert_eq!(!leader.schedule.is_empty(), is_run, "case {at}");
    }
}
