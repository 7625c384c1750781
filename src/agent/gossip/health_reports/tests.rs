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
    written::{self, WrittenFailures},
};
use lictor_catalog::{
    Catalog, Check, Command, Health, HealthReport, Key, Node, Register, SERF_HEALTH, Service, Text,
};
use lictor_cluster::node::agent_node::VERSION_META;
use lictor_gossip::{Member, Members, Status, Timing, sim::Sim};
use lictor_io::health_timers::EVIDENCE_INTERVAL;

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

/// Returns the state of an agent whose start no member can have missed.
fn long_running(turn: f64, now: Instant) -> WrittenFailures {
    let mut written = WrittenFailures::new(NODE, turn, now - Duration::from_secs(600));
    written.update(false, 1, now);
    written
}

/// A step has the time in seconds, whether a member is cut off, the own instances, and the expected list. The pool has 100
/// members, and this agent has the last turn.
#[test]
fn agent_lists_its_written_failures_only_for_a_member_that_is_cut_off() {
    let cases = [
        ("no member is cut off", "0 no pc; 900 no pc"),
        ("nothing has failed", "0 yes pw; 900 yes pw"),
        ("new failure", "0 no pc; 50 yes pc; 51 yes pc -c"),
        ("old failure", "0 no pc; 300 yes pc; 305 yes pc; 306 yes pc -c"),
        ("next failure", "0 yes pc; 1 yes pc -c; 2 yes cc -c; 6 yes cc -c; 7 yes cc cc"),
        ("recovery", "0 yes c; 1 yes c c; 2 yes p c; 3 yes p; 4 yes c; 8 yes c; 9 yes c c"),
        (
            "recent start",
            "0 no pc; 60 yes pc; 61 yes pc -cccc; 900 yes pc -cccc; 901 yes pcp -cccc; 902 yes pcp -c-cc",
        ),
        ("old start", "0 no p; 300 no p; 301 yes p; 900 yes p"),
        ("check without a result", "0 yes c?; 1 yes c? c; 20 yes ?? c; 90 yes ?? c"),
        ("removal", "0 no pp; 1 no p; 60 yes p; 61 yes p -c; 900 yes p -c; 990 yes p -c"),
        ("old removal", "0 no pp; 1 no p; 301 no p; 302 yes p; 900 yes p"),
        ("end", "0 yes c; 1 yes c c; 20 no c c; 26 no c"),
    ];
    for (title, steps) in cases {
        let start = Instant::now();
        let mut written = if title.ends_with("start") {
            WrittenFailures::new(NODE, 1.0, start)
        } else {
            long_running(1.0, start)
        };
        for step in steps.split("; ") {
            let words: Vec<&str> = step.split(' ').collect();
            let now = start + Duration::from_secs(words[0].parse().unwrap());
            written.track(&healths(words[2]), now);
            written.update(words[1] == "yes", 100, now);
            assert_eq!(written.sent().map(letters).as_deref(), words.get(3).copied(), "{title}: {step}");
        }
    }
}

#[test]
fn long_list_has_the_latest_failures_or_the_other_instances() {
    for (healthy, lists_first) in [(24, true), (25, false)] {
        let start = Instant::now();
        let mut written = long_running(0.0, start);
        let mut own =
            BTreeMap::from_iter((0..healthy + 40).map(|id| (Key::from(id.to_string()), Health::Passing)));
        for id in 0..40 {
            own.insert(id.to_string().into(), Health::Critical);
            written.track(&own, start + Duration::from_secs(id));
        }
        written.update(true, 3, start + Duration::from_secs(40));
        let list = written.sent().unwrap().failures().unwrap();
        let has_failed = |id| list.health(id) == Some(Health::Critical);
        assert_eq!(
            ["0", "16", "39", "40"].map(has_failed),
            [lists_first, true, true, false],
            "{healthy} healthy"
        );
    }
}

/// Every host has an old failure, and some have a new one. Later, a check on all hosts fails at once, and then flaps.
#[test]
fn hosts_of_a_large_pool_spread_their_lists() {
    for members in [1000, 5000] {
        let start = Instant::now();
        let mut sent_in_second = [0; 400];
        let mut latest_new = 0;
        for host in 0..members {
            let mut written = long_running(host as f64 / members as f64, start);
            let has_new_failure = host % 100 == 99;
            written.track(&healths(if has_new_failure { "cp" } else { "cc" }), start);
            let mut first = None;
            for (second, sent) in sent_in_second.iter_mut().enumerate() {
                let now = start + Duration::from_secs(600 + second as u64);
                let own = if second < 100 { "ccp" } else { ["ccc", "ccp"][second / 200 * second % 2] };
                written.track(&healths(own), now);
                if written.update(true, members, now) {
                    *sent += 1;
                    first = first.or(Some(second));
                }
            }
            latest_new = latest_new.max(first.filter(|_| has_new_failure).unwrap_or(0));
        }
        let most = sent_in_second.chunks(10).map(|seconds| seconds.iter().sum::<usize>() / 10).max().unwrap();
        println!("{members} members: a new failure within {latest_new} s, and at most {most} lists a second");
        assert!(latest_new <= members / 100 && most <= 120, "{members} members");
    }
}

/// The first member announces its fault. Every tenth host has an old failure, and every hundredth a new one.
#[test]
#[ignore = "a measurement: cargo test --profile second-tier -p lictor-agent lists_reach -- --ignored --nocapture"]
fn lists_reach_the_agent_that_is_cut_off() {
    for members in [10, 1000, 5000] {
        let mut sim = Sim::pool(members, 1, Timing::lan());
        let start = sim.now;
        let is_new = |host: usize| host % 100 == 9;
        let with_failure = |host: usize| {
            let mut written = long_running(fastrand::Rng::with_seed(host as u64).f64(), start);
            written.track(&healths("c"), if is_new(host) { start } else { start - Duration::from_secs(600) });
            (host, written)
        };
        let mut hosts = BTreeMap::from_iter((9..members).step_by(10).map(with_failure));
        sim.with(0, |machine, now| machine.set_tag(Member::CUT_OFF_TAG.into(), Some("1".into()), now))
            .unwrap();
        let (mut new_after, mut all_after) = (Duration::ZERO, Duration::ZERO);
        while !hosts.is_empty() {
            sim.run(EVIDENCE_INTERVAL);
            for (host, written) in &mut hosts {
                if written.update(sim.members(*host)["node-0"].announces_cut_off(), members, sim.now) {
                    let list = written.sent().map(|list| list.to_string().into());
                    sim.with(*host, |machine, now| machine.set_tag(written::TAG.into(), list, now)).unwrap();
                }
            }
            all_after = sim.now - start;
            if hosts.keys().any(|host| is_new(*host)) {
                new_after = all_after;
            }
            hosts.retain(|host, _| sim.members(0)[&*sim.nodes[*host].name].tag(written::TAG).is_none());
        }
        println!(
            "{members} members: the new failures arrive within {new_after:?}, and all within {all_after:?}"
        );
        assert_eq!(sim.false_failures, []);
    }
}

#[test]
fn only_an_agent_that_is_cut_off_applies_a_list_of_written_failures() {
    let mut oak = Member::clone(&members("alive", "-")["oak"]);
    Arc::make_mut(&mut oak.tags).insert(written::TAG.into(), report("cp").to_string().into());
    let catalog = catalog("pc");
    let mut receiver = Receiver::default();
    receiver.follow(Members::unit("oak".into(), Arc::new(oak)), Instant::now());
    for is_cut_off in [false, true, false] {
        receiver.set_cut_off(is_cut_off);
        let hosts = receiver.take_changed([].into_iter()).unwrap_or_default();
        let copy = hosts.apply_reports(catalog.service("web").unwrap());
        assert_eq!(copy.map(|web| web.health_counts().critical), is_cut_off.then_some(2));
    }
}
