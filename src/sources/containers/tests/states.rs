//! Tests of the states and events of containers.

use std::time::{Duration, Instant};

use serde_json::{Value, json};

use super::{HOST, OF_COMPOSE, container, details};
use crate::containers::{
    Report, Settings, container::Container, engine::List, event::Event, tracker::Tracker,
};

fn list(ids: &[&str]) -> List {
    ids.iter().map(|id| (id.to_string(), format!("name-of-{id}"))).collect()
}

fn signalled(signal: &str, minutes: u32) -> String {
    let what = format!("the container is stopping: it has got the signal {signal}");
    format!("{what}, so it stays out for {minutes} minutes or until it restarts")
}

fn messages(reports: &[Report]) -> Vec<&str> {
    reports
        .iter()
        .flat_map(|report| report.faults.iter().chain(&report.notes))
        .map(|own| &*own.text)
        .collect()
}

/// Returns the outputs of the wanted instances, after the tracker has inspected what it wants to.
fn outputs(tracker: &mut Tracker, result: &Result<Option<Container>, String>) -> String {
    while let Some(id) = tracker.next_inspection() {
        tracker.inspected(id, result.clone());
    }
    tracker.wanted(Instant::now()).0.values().map(|it| &*it.health.output).collect()
}

/// Returns an event of the container `1`, some seconds after its start and at a time when that was `now` seconds ago.
fn event(kind: &str, action: &str, attributes: Value, [at, now]: [i64; 2]) -> Event {
    let started = container(&details("80")).unwrap().started.unwrap().to_utc();
    let [at, now] = [at, now].map(|secs| started + chrono::TimeDelta::seconds(secs));
    let actor = json!({"ID": "1", "Attributes": attributes});
    let message =
        json!({"Type": kind, "Action": action, "Actor": actor, "timeNano": at.timestamp_nanos_opt()});
    Event::read(message.to_string().as_bytes(), now).unwrap()
}

#[test]
fn only_a_recent_stop_signal_takes_a_container_out() {
    for (stop_signal, signal, times, is_stopping) in [
        ("SIGQUIT", "3", [100, 100], true),
        ("SIGQUIT", "9", [100, 100], true),
        ("SIGRTMIN+3", "37", [100, 100], true),
        ("15", "1", [100, 100], false),
        // The clock was set back.
        ("15", "15", [-3600, -3600], true),
        // These are repeated after a restart of the agent.
        ("15", "15", [100, 640], true),
        ("15", "15", [100, 700], false),
        ("15", "15", [-1, 1], false),
    ] {
        let (mut tracker, mut web) = (Tracker::new(Settings::default(), HOST), details("80:8080 NAME=api"));
        web["Config"]["StopSignal"] = stop_signal.into();
        tracker.event(event("container", "kill", json!({"signal": signal}), times), Instant::now());
        tracker.listed(list(&["1"]), true);
        assert!(!tracker.is_complete());
        let expected = if is_stopping { signalled(signal, 10) } else { "the container is running".into() };
        assert_eq!(outputs(&mut tracker, &Ok(container(&web))), expected, "{signal} {times:?}");
        let later = tracker.wanted(Instant::now() + Duration::from_secs(600)).0;
        assert!(
            tracker.is_complete() && &*later["container:web"].health.output == "the container is running"
        );
    }
}

#[test]
fn restart_ends_the_effect_of_a_stop_signal() {
    let (mut tracker, mut web) = (Tracker::new(Settings::default(), HOST), details("80:8080 NAME=api"));
    tracker.event(event("container", "kill", json!({"signal": "15"}), [5, 5]), Instant::now());
    assert_eq!(outputs(&mut tracker, &Ok(container(&web))), signalled("15", 10));
    web["State"]["StartedAt"] = "2030-01-01T00:00:00Z".into();
    tracker.event(event("container", "start", json!({}), [6, 6]), Instant::now());
    assert_eq!(outputs(&mut tracker, &Ok(container(&web))), "the container is running");
}

#[test]
fn result_of_a_health_check_is_read_again_with_the_next_list() {
    let (mut tracker, mut web) = (Tracker::new(Settings::default(), HOST), details("80:8080 NAME=api"));
    tracker.listed(list(&["1"]), true);
    outputs(&mut tracker, &Ok(container(&web)));
    tracker.event(event("container", "health_status", json!({}), [5, 5]), Instant::now());
    assert_eq!(outputs(&mut tracker, &Ok(container(&web))), "the container is running");
    web["State"]["Health"] = json!({"Status": "unhealthy"});
    tracker.listed(list(&["1"]), false);
    assert_eq!(outputs(&mut tracker, &Ok(container(&web))), "the container is unhealthy");
}

#[test]
fn events_of_networks_name_their_container() {
    assert_eq!(event("network", "connect", json!({"container": "of-docker"}), [0, 0]).id, "of-docker");
    assert_eq!(event("network", "connect", json!({"network": "of-podman"}), [0, 0]).id, "1");
}

#[test]
fn failed_inspection_removes_only_a_container_that_is_not_listed() {
    let (mut tracker, now) = (Tracker::new(Settings::default(), HOST), Instant::now());
    let (started, failed) = (|| event("container", "start", json!({}), [0, 0]), Err("timeout".into()));
    tracker.listed(list(&[]), true);
    tracker.event(started(), now);
    outputs(&mut tracker, &Ok(container(&details("80:8080 NAME=api"))));
    tracker.event(started(), now);
    assert_eq!((&*outputs(&mut tracker, &failed), tracker.errors().count()), ("the container is running", 1));
    tracker.listed(list(&[]), false);
    assert_eq!((&*outputs(&mut tracker, &failed), tracker.errors().count()), ("", 0));
}

#[test]
fn longer_stop_timeout_of_a_container_applies() {
    let (mut tracker, mut web) = (Tracker::new(Settings::default(), HOST), details("80:8080 NAME=api"));
    web["Config"]["StopTimeout"] = 3600.into();
    tracker.event(event("container", "kill", json!({"signal": "15"}), [5, 3000]), Instant::now());
    assert_eq!(outputs(&mut tracker, &Ok(container(&web))), signalled("15", 60));
}

#[test]
fn restart_before_the_first_inspection_ends_the_effect_of_a_stop_signal() {
    let (mut tracker, web) = (Tracker::new(Settings::default(), HOST), details("80:8080 NAME=api"));
    let arrival = Instant::now();
    tracker.event(event("container", "kill", json!({"signal": "15"}), [-1, -1]), arrival);
    outputs(&mut tracker, &Ok(container(&web)));
    let later = tracker.wanted(arrival + Duration::from_secs(2)).0;
    assert_eq!(&*later["container:web"].health.output, "the container is running");
}

#[test]
fn states_of_all_engines_are_understood() {
    for (status, is_running, health, expected) in [
        ("running", true, "healthy", Some("the container is healthy")),
        ("running", true, "", Some("the container is running")),
        ("running", false, "reset", Some("the container is stopping")),
        ("stopping", false, "healthy", Some("the container is stopping")),
        ("running", true, "stopped", Some("the health check of the container has the status \"stopped\"")),
        ("paused", true, "healthy", Some("the container is paused")),
        ("frozen", true, "healthy", Some("the container has the unknown state \"frozen\"")),
        ("restarting", true, "healthy", None),
        ("exited", false, "reset", None),
        ("initialized", false, "", None),
    ] {
        let mut web = details("80:8080 NAME=api");
        web["State"] = json!({"Status": status, "Running": is_running, "Health": {"Status": health}});
        let found =
            container(&web).map(|own| own.health.map_or_else(|why| why.as_str().to_string(), Into::into));
        assert_eq!(found.as_deref(), expected, "{}", web["State"]);
    }
}

#[test]
fn container_that_cannot_be_inspected_is_named_and_delays_no_other_for_long() {
    let mut tracker = Tracker::new(Settings::default(), HOST);
    for is_complete in [false, false, true, true] {
        tracker.listed(list(&["1"]), false);
        outputs(&mut tracker, &Err("status 500".into()));
        assert_eq!(tracker.is_complete(), is_complete);
    }
    let report = &tracker.wanted(Instant::now()).1[0];
    assert_eq!((&*report.name, report.reason.as_deref()), ("name-of-1", Some("status 500")));
}

#[test]
fn older_container_keeps_an_id_until_it_stops() {
    let mut tracker = Tracker::new(Settings::default(), HOST);
    for (id, name, created) in [("0", "new", "2030-01-01T00:00:00Z"), ("1", "old", "2029-01-01T00:00:00Z")] {
        let mut it = details("80:8080 NAME=api ID=one");
        (it["Name"], it["Created"]) = (name.into(), created.into());
        tracker.inspected(id.into(), Ok(container(&it)));
    }
    let (wanted, reports) = tracker.wanted(Instant::now());
    assert_eq!(wanted["one"].service.source(), Some("container old"));
    assert_eq!(
        messages(&reports),
        [r#"the container new is not registered as api: the container old has its ID "one""#]
    );

    tracker.event(event("container", "kill", json!({"signal": "15"}), [5, 5]), Instant::now());
    let (wanted, reports) = tracker.wanted(Instant::now());
    assert_eq!((wanted["one"].service.source(), messages(&reports)), (Some("container new"), vec![]));
}

#[test]
fn projects_that_share_a_name_get_a_note() {
    let mut tracker = Tracker::new(Settings { compose: true, ..Settings::default() }, HOST);
    let mut add = |name: &str, project: &str, label: &str| {
        let mut it = details(&format!("80:8080 compose NAME={label}"));
        (it["Name"], it["Config"]["Labels"]["com.docker.compose.project"]) = (name.into(), project.into());
        tracker.inspected(name.into(), Ok(container(&it)));
        let (wanted, reports) = tracker.wanted(Instant::now());
        (wanted.len(), messages(&reports).concat())
    };
    add("a-1", "a", "");
    assert_eq!(add("a-2", "a", ""), (2, String::new()));
    let note = "the container b-1 of the project b shares the name shop with the project a; ask for b.shop.service, or add SERVICE_NAME";
    assert_eq!(add("b-1", "b", ""), (3, note.into()));
    assert_eq!(add("b-1", "b", "shop"), (3, String::new()));
}

#[test]
fn network_without_any_container_gets_a_note() {
    let settings = Settings { compose: true, network: Some("backend".into()), socket: None };
    let mut tracker = Tracker::new(settings, HOST);
    tracker.inspected("1".into(), Ok(container(&details("80 compose project"))));
    let notes = messages(&tracker.wanted(Instant::now()).1).concat();
    assert!(notes.contains("its networks are [podman]; no container is in backend"), "{notes}");

    tracker.inspected("2".into(), Ok(container(&serde_json::from_str(OF_COMPOSE[0]).unwrap())));
    assert!(!messages(&tracker.wanted(Instant::now()).1).concat().contains("no container"));
}

#[test]
fn container_with_a_wrong_label_leaves_its_id_to_a_newer_one() {
    let mut tracker = Tracker::new(Settings::default(), HOST);
    for (name, year, label) in [("new", 2030, "TAGS=a"), ("old", 2029, "CHECK_SCRIPT=true")] {
        let mut it = details(&format!("80:8080 NAME=api ID=one {label}"));
        (it["Name"], it["Created"]) = (name.into(), format!("{year}-01-01T00:00:00Z").into());
        tracker.inspected(name.into(), Ok(container(&it)));
    }
    assert_eq!(tracker.wanted(Instant::now()).0["one"].service.source(), Some("container new"));
}

#[test]
fn container_without_a_stop_timeout_stays_out_until_it_restarts() {
    let (mut tracker, mut web) = (Tracker::new(Settings::default(), HOST), details("80:8080 NAME=api"));
    web["Config"]["StopTimeout"] = (-1).into();
    tracker.event(event("container", "kill", json!({"signal": "15"}), [5, 5]), Instant::now());
    let output = outputs(&mut tracker, &Ok(container(&web)));
    assert!(output.ends_with("the signal 15, so it stays out until it restarts"), "{output}");
}
