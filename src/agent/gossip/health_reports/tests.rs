//! Tests of what an agent reports, and of how long other agents apply it.

use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, Instant},
};

use uuid::Uuid;

use super::{
    Receiver,
    sender::{Sender, TAG},
};
use lictor_catalog::{
    Catalog, Check, Command, Health, HealthReport, Key, Node, Register, SERF_HEALTH, Service, Text,
};
use lictor_cluster::node::agent_node::VERSION_META;
use lictor_gossip::{Member, Members, Status};

const NODE: Uuid = Uuid::from_u128(1);
const IDS: [&str; 5] = ["a", "b", "c", "d", "e"];
const LETTERS: [(char, Health); 4] =
    [('p', Health::Passing), ('w', Health::Warning), ('?', Health::Unknown), ('c', Health::Critical)];

/// Reads one letter for the health of each of [`IDS`]. `-` means that there is no such instance.
fn healths(text: &str) -> BTreeMap<Key, Health> {
    let health = |letter| LETTERS.iter().find(|it| it.0 == letter).map(|it| it.1);
    IDS.iter().zip(text.chars()).filter_map(|(id, it)| Some(((*id).into(), health(it)?))).collect()
}

fn report(text: &str) -> HealthReport {
    HealthReport::new(NODE, healths(text).iter().map(|(id, health)| (&**id, *health)), false)
}

/// Returns the opposite of [`healths`].
fn letters(report: &HealthReport) -> String {
    let letter = |id| LETTERS.iter().find(|it| Some(it.1) == report.health(id)).map_or('-', |it| it.0);
    IDS.map(letter).iter().collect::<String>().trim_end_matches('-').into()
}

/// Returns a catalog with these instances on the node `oak`.
fn catalog(text: &str) -> Catalog {
    let mut catalog = Catalog::default();
    for (id, health) in healths(text) {
        let meta = Some([(VERSION_META, Text::from("1.16.4"))].into_iter().collect());
        let node =
            Node { id: Some(NODE), name: "oak".into(), address: "10.0.0.1".into(), meta, ..Node::default() };
        let status = format!("{health:?}").to_lowercase().as_str().into();
        let checks = vec![Check { id: id.clone(), service_id: id.clone(), status, ..Check::default() }];
        let service = Some(Service { id, name: "web".into(), ..Service::default() });
        let register = Register { node, service, checks, ..Register::default() };
        catalog.apply(Command::Register(register.into())).0.unwrap();
    }
    catalog
}

/// A step has the time in seconds, `leader` or `none`, the own instances, those in the catalog, and the expected report.
#[test]
fn agent_reports_what_may_differ_while_it_reaches_no_leader() {
    let cases = [
        ("denied or slow writes", "", "0 leader pp pp; 1 leader cp pp; 90 leader cp pp"),
        ("election", "", "0 leader pp pp; 20 none cp pp; 21 none cp pp; 22 leader cp pp; 23 none cp pp"),
        ("nothing differs", "", "0 leader pcw pcw; 20 none pcw pcw; 90 none pcw pcw"),
        ("failure and recovery", "", "0 leader pcpp pcpp; 20 none cpwp pcpp; 22 none cpwp pcpp cpw"),
        ("known failures fill", "", "0 leader pcp pcp; 20 none pcp pcp; 30 none ccp pcp cc"),
        ("change back", "", "0 leader p p; 20 none p p; 30 none c p c; 40 none p p p; 900 none p p p"),
        (
            "removal",
            "",
            "0 leader pp pp; 20 none p pp; 900 none p pp -c; 901 none p? pp -c; 902 none pp pp -p",
        ),
        ("new and removed again", "", "0 leader p p; 20 none pp p; 30 none pp p; 31 none p p"),
        ("recent write", "", "0 leader c c; 10 leader p p; 20 none p p; 22 none p p p"),
        ("old write", "", "0 leader c c; 4 leader p p; 20 none p p; 22 none p p"),
        ("hidden instances", "", "0 leader pc?p -; 20 none pc?p -; 30 none cpp - cppc"),
        (
            "end",
            "",
            "0 leader p p; 20 none c p; 22 none c p c; 30 leader c p c; 31 leader c c; 32 leader p c",
        ),
        (
            "end without a write",
            "",
            "0 none c p; 2 none c p c; 30 leader c p c; 39 leader c p c; 40 leader c p",
        ),
        ("start", "", "0 none ???? pcpc; 5 none ???? pcpc; 6 none pc?? pcpc; 7 none pccp pcpc -ccp"),
        ("restart", "cpc", "0 none ???? pcpp cpc; 2 none ???? pcpp cpc; 3 none pcc? pcpp pcc"),
        ("new check", "", "0 leader p p; 1 leader ? c; 20 none ? c; 30 none ? c; 31 none p c p"),
        ("restart with a leader", "c", "0 leader ? p; 20 none ? p; 30 none ? p"),
    ];
    for (title, saved, steps) in cases {
        let (mut sender, start) =
            (Sender::new(NODE, (!saved.is_empty()).then(|| report(saved))), Instant::now());
        for step in steps.split("; ") {
            let words: Vec<&str> = step.split(' ').collect();
            let (now, stored) = (start + Duration::from_secs(words[0].parse().unwrap()), catalog(words[3]));
            let stored = stored.node("oak").map(|node| &**node);
            let draft = sender.update(&healths(words[2]), stored, words[1] == "none", now);
            let found = draft.map(|draft| letters(&draft.report(5).0));
            assert_eq!(found.as_deref(), words.get(4).copied(), "{title}: {step}");
        }
    }
}

#[test]
fn full_report_has_failures_first_or_lists_the_other_instances() {
    for (own, stored, expected) in [
        ("pppcc", "cccpp", ("---cc", 3)),
        ("cppcp", "cccpp", ("-p-c", 1)),
        ("cccpp", "ppppp", ("cccpp", 0)),
        ("cccc?", "ppppp", ("cccc", 0)),
    ] {
        let (mut sender, start, stored) = (Sender::new(NODE, None), Instant::now(), catalog(stored));
        let mut update = |now| sender.update(&healths(own), stored.node("oak").map(|it| &**it), true, now);
        update(start);
        let (report, missing) = update(start + Duration::from_secs(2)).unwrap().report(2);
        assert_eq!((&*letters(&report), missing), expected, "{own}");
        assert!(report.to_string().len() <= 11);
    }
}

fn members(status: &str, text: &str) -> Members {
    let id = if status == "replaced" { Uuid::from_u128(2) } else { NODE };
    let status = match status {
        "alive" | "replaced" => Status::Alive,
        "failed" => Status::Failed,
        "left" => Status::Left,
        _ => return Members::new(),
    };
    let tag = (text != "-").then(|| (TAG.into(), report(text).to_string().into()));
    let tags = Arc::new(tag.into_iter().chain([("id".into(), id.to_string().into())]).collect());
    let address = ([10, 0, 0, 1], 8301).into();
    Members::unit("oak".into(), Arc::new(Member { name: "oak".into(), address, status, tags, generation: 1 }))
}

/// A step has the time in seconds, the status of a member and its report, the state and the content of the catalog, and
/// whether a report applies.
#[test]
fn report_applies_until_the_catalog_has_its_changes() {
    let cases = [
        ("current catalog", "0 alive c current p no; 1 alive c stale p yes"),
        (
            "write",
            "0 alive c stale p yes; 1 alive c current p yes; 2 alive c current c no; 3 alive c current p no",
        ),
        ("no write", "0 alive c stale p yes; 9 alive c current p yes; 10 alive c current p no"),
        ("sender ends first", "0 alive c stale p yes; 1 alive - stale p yes; 900 alive - stale p yes"),
        (
            "write on its way",
            "0 alive c stale p yes; 1 alive - lagging p yes; 6 alive - lagging p yes; 7 alive - current p no",
        ),
        (
            "old report",
            "0 alive c stale p yes; 1 alive - stale p yes; 3 alive - current p no; 4 alive - stale p no",
        ),
        (
            "failed",
            "0 failed c stale p yes; 5 failed c current p yes; 6 failed c current c no; 7 failed c stale p no; 8 alive c stale p yes",
        ),
        ("restart after a failure", "0 alive c stale p yes; 1 left c stale p yes; 2 alive - stale p yes"),
        ("left after a recovery", "0 alive p stale c yes; 1 left p stale c no"),
        ("new report of a removed member", "0 left - stale p no; 1 left c stale p no"),
        ("pruned", "0 alive c stale p yes; 1 pruned - stale p no"),
        ("another host", "0 alive c stale p yes; 1 replaced - stale p no"),
    ];
    for (title, steps) in cases {
        let (mut receiver, start, mut has_reports) = (Receiver::default(), Instant::now(), false);
        for step in steps.split("; ") {
            let words: Vec<&str> = step.split(' ').collect();
            let now = start + Duration::from_secs(words[0].parse().unwrap());
            receiver.follow(members(words[1], words[2]), now);
            let confirmed = (words[3] != "stale").then_some(if words[3] == "lagging" { start } else { now });
            let is_stale = receiver.compare(confirmed, [&catalog(words[4])].into_iter(), now);
            has_reports =
                receiver.take_changed([].into_iter()).map_or(has_reports, |hosts| hosts.has_reports());
            assert_eq!(is_stale, words[5] == "yes", "{title}: {step}");
            assert!(has_reports == is_stale || words[3] == "current", "{title}: {step}");
        }
    }
}

#[test]
fn dns_server_gets_a_new_value_only_if_a_failure_or_a_report_has_changed() {
    let (mut receiver, now) = (Receiver::default(), Instant::now());
    let steps =
        [("alive", "-"), ("failed", "-"), ("left", "-"), ("alive", "-"), ("alive", "c"), ("alive", "c")];
    let is_empty = steps.map(|(status, text)| {
        receiver.follow(members(status, text), now);
        receiver.take_changed([].into_iter()).map(|hosts| hosts.is_empty())
    });
    assert_eq!(is_empty, [None, Some(false), None, Some(true), Some(false), None]);
}

/// Returns a catalog with one passing instance on `oak`, whose `serfHealth` has this status.
fn catalog_with_agent(status: &str) -> Catalog {
    let mut catalog = catalog("p");
    let node = Node::clone(catalog.node("oak").unwrap().node());
    let checks = vec![Check { id: SERF_HEALTH.into(), status: status.into(), ..Check::default() }];
    catalog.apply(Command::Register(Register { node, checks, ..Register::default() }.into())).0.unwrap();
    catalog
}

/// A step has the status of a member and its report, the state of the catalog and its `serfHealth`, and whether responses
/// from a current catalog would be corrected.
#[test]
fn failure_corrects_a_current_catalog_until_that_agrees() {
    let cases = [
        ("with a leader", "alive - current passing no; failed - current passing no"),
        (
            "in an outage",
            "alive - stale passing no; failed - stale passing yes; failed - current passing yes; failed - current critical no",
        ),
        (
            "before an outage",
            "alive - current passing no; left - current passing no; left - stale passing yes",
        ),
        ("before the start", "failed - current passing yes; left - current passing yes"),
        ("old catalog", "failed - stale critical yes; failed - current passing yes"),
        (
            "alive again",
            "failed - stale passing yes; alive - current passing no; failed - current passing no",
        ),
        ("report of a failure", "alive c current passing yes; alive - current passing no"),
        ("report of a recovery", "alive p current passing no; alive w current passing no"),
        (
            "failure after a report",
            "alive c current passing yes; failed c current passing yes; failed c current critical no",
        ),
        ("pruned", "failed - stale passing yes; pruned - current passing no"),
    ];
    for (title, steps) in cases {
        let (mut receiver, mut now, mut is_corrected) = (Receiver::default(), Instant::now(), false);
        for step in steps.split("; ") {
            let words: Vec<&str> = step.split(' ').collect();
            receiver.follow(members(words[0], words[1]), now);
            now += Duration::from_secs(1);
            receiver.compare(
                (words[2] == "current").then_some(now),
                [&catalog_with_agent(words[3])].into_iter(),
                now,
            );
            is_corrected = receiver
                .take_changed([].into_iter())
                .map_or(is_corrected, |hosts| hosts.corrections().is_some());
            assert_eq!(is_corrected, words[4] == "yes", "{title}: {step}");
            assert!(receiver.is_idle() || words[3] == "passing" || words[2] == "stale", "{title}: {step}");
        }
    }
}

#[test]
fn member_is_cut_off_while_its_report_differs_from_a_current_catalog() {
    let (mut receiver, start) = (Receiver::default(), Instant::now());
    for (secs, report, is_current, stored, expected) in [
        (0, "c", true, "p", true),
        (1, "p", true, "c", true),
        (2, "c", true, "c", false),
        (3, "c", false, "p", false),
        (12, "c", true, "p", false),
        (13, "c", true, "p", true),
        (14, "-", true, "p", false),
    ] {
        let now = start + Duration::from_secs(secs);
        receiver.follow(members("alive", report), now);
        receiver.compare(is_current.then_some(start), [&catalog(stored)].into_iter(), now);
        assert_eq!(!receiver.cut_off().is_empty(), expected, "after {secs} s");
    }
}

/// A step has the status of a member and its report, and whether its instance is healthy although its node has failed.
#[test]
fn only_a_signed_report_from_after_a_failure_overrides_it() {
    let catalog = catalog_with_agent("critical");
    for (are_signed, steps) in [
        (false, "alive p no"),
        (true, "alive - no; alive c no; alive p yes; alive - yes"),
        (true, "alive p yes; failed p no; alive - no; alive p yes; left p no; alive - no"),
    ] {
        let mut receiver = Receiver::default();
        let mut hosts = lictor_catalog::FailedHosts::default();
        for step in steps.split("; ") {
            let words: Vec<&str> = step.split(' ').collect();
            receiver.follow(members(words[0], words[1]), Instant::now());
            receiver.set_signed(are_signed, Instant::now());
            hosts = receiver.take_changed([].into_iter()).unwrap_or(hosts);
            let copy = hosts.apply_reports(catalog.service("web").unwrap());
            let is_healthy =
                copy.is_some_and(|web| web.instances().any(|instance| instance.health == Health::Passing));
            assert_eq!(is_healthy, words[2] == "yes", "{step} in {steps}");
        }
    }
}
