//! Tests of labels, and of the state of containers, with a recorded response of podman.

use std::{
    net::IpAddr,
    time::{Duration, Instant},
};

use serde_json::{Value, json};

use super::{
    Settings, Socket,
    container::Container,
    labels,
    tracker::{Event, Tracker},
};
use lictor_check::Kind;
use lictor_cluster::local::Copied;

const HOST: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(10, 0, 0, 1));

/// Returns a container from words: `KEY=VALUE` is a label without `SERVICE_`, and `$KEY=VALUE` a variable. `80:8080` and
/// `80:127.0.0.1:8080` publish port 80, and `80` only exposes it. `host` and `compose` set the network and a service.
fn details(words: &str) -> Value {
    let mut it: Value =
        serde_json::from_str(include_str!("../../../tests/corpus/sources/container.json")).unwrap();
    (it["Config"]["Labels"], it["Config"]["ExposedPorts"], it["NetworkSettings"]["Ports"]) =
        (json!({}), json!({}), json!({}));
    for word in words.split(' ') {
        match (word.split_once('='), &word.split(':').collect::<Vec<_>>()[..]) {
            (Some(_), _) if word.starts_with('$') => {
                it["Config"]["Env"].as_array_mut().unwrap().push(word.replace('$', "SERVICE_").into())
            }
            (Some((key, value)), _) => it["Config"]["Labels"][format!("SERVICE_{key}")] = value.into(),
            (_, ["host"]) => it["HostConfig"]["NetworkMode"] = "host".into(),
            (_, ["compose"]) => it["Config"]["Labels"]["com.docker.compose.service"] = "shop".into(),
            (_, [port]) => it["Config"]["ExposedPorts"][port] = json!({}),
            (_, [port, ip @ .., outer]) => {
                it["NetworkSettings"]["Ports"][port] = json!([{"HostIp": ip.concat(), "HostPort": outer}])
            }
            _ => unreachable!(),
        }
    }
    it
}

fn container(details: &Value) -> Option<Container> {
    Container::new(serde_json::from_value(details.clone()).unwrap())
}

fn line(Copied { service, probes, .. }: &Copied) -> String {
    let mut words = vec![format!("{} {} {}:{}", service.id, service.name, service.address, service.port)];
    words.extend(service.ports.iter().map(|it| format!("{}={}", it.name, it.port)));
    words.extend(service.tags.iter().map(|tag| format!("#{tag}")));
    let meta = service.meta.iter().flat_map(|meta| meta.iter());
    words.extend(
        meta.filter(|(key, _)| !key.ends_with("-source")).map(|(key, value)| format!("{key}={value}")),
    );
    words.extend(probes.iter().map(|probe| match &probe.kind {
        Kind::Http { url, follow_redirects: false, .. } => format!("{url} {}", probe.interval_text),
        Kind::Tcp { address: target, .. } | Kind::Grpc { target, .. } => {
            format!("{} {target}", probe.kind.name())
        }
        other => panic!("{other:?}"),
    }));
    words.join(" ")
}

#[test]
fn labels_become_instances_or_errors() {
    let plain = Settings::default();
    let compose = Settings { compose: true, ..plain.clone() };
    let network = Settings { network: Some("podman".into()), ..plain.clone() };
    #[rustfmt::skip]
    let cases = [
        (&plain, "80:8080", ""),
        (&plain, "80:8080 NAME=api", "container:web api :8080"),
        (&plain, "80:8080 $NAME=api $PASSWORD=secret REGION=eu", "container:web api :8080 region=eu"),
        (&plain, "80:8080 $NAME=old NAME=api ID=api-1 TAGS=a,b\\,c,,", "api-1 api :8080 #a #b,c"),
        (&plain, "80:8080 NAME=api IGNORE=anything", ""),
        (&plain, "80:8080 NAME=api IGNORE=false", "container:web api :8080"),
        (&plain, "80:8080 443:8443 53/udp:5353 NAME=api", "container:web api :8080 80=8080 443=8443 53=5353"),
        (&plain, "80:8080 443:8443 NAME=api 80_IGNORE=true", "container:web api :8443"),
        (&plain, "80:8080 81:8081 NAME=api 81_NAME=admin TAGS=a 81_TAGS=b", "container:web:81 admin :8081 #b; container:web api :8080 #a"),
        (&plain, "80:10.0.0.7:8080 NAME=api", "container:web api 10.0.0.7:8080"),
        (&plain, "80:127.0.0.1:8080 81:8081 NAME=api", "container:web api :8081"),
        (&plain, "host 80 NAME=api", "container:web api :80"),
        (&plain, "host 9000_NAME=api", "container:web:9000 api :9000"),
        (&plain, "80:8080 compose", ""),
        (&compose, "80:8080 compose", "container:web shop :8080"),
        (&compose, "80 compose", ""),
        (&compose, "80:127.0.0.1:8080 compose", ""),
        (&network, "80:8080 NAME=api CHECK_TCP=true", "container:web api 10.88.0.2:80 tcp 10.88.0.2:80"),
        (&network, "NAME=api", "container:web api 10.88.0.2:0"),
        (&plain, "80:8080 NAME=api CHECK_HTTP=/up CHECK_INTERVAL=3s", "container:web api :8080 http://10.0.0.1:8080/up 3s"),
        (&plain, "80:8080 NAME=api CHECK_HTTPS=//other.example/", "container:web api :8080 https://10.0.0.1:8080//other.example/ 10s"),
        (&plain, "80:8080 81:8081 NAME=api 81_CHECK_GRPC=a.B", "container:web api :8080 80=8080 81=8081 grpc 10.0.0.1:8081/a.B"),
        (&plain, "80:8080 NAME=api CHECK_HTTP=@other.example/", r#"SERVICE_CHECK_HTTP is "@other.example/"; expected a path such as /health"#),
        (&plain, "80:8080 NAME=api CHECK_TCP=other.example:22", r#"SERVICE_CHECK_TCP is "other.example:22"; expected true or false"#),
        (&plain, "80:8080 NAME=api $CHECK_SCRIPT=reboot", r#"a key is "SERVICE_CHECK_SCRIPT"; expected a check of the kind HTTP, HTTPS, TCP or GRPC"#),
        (&plain, "80:8080 NAME=api CHECK_HTTP=/ CHECK_HTTP_METHOD=PUT", r#"SERVICE_CHECK_HTTP_METHOD is "PUT"; expected GET or HEAD"#),
        (&plain, "80:8080 NAME=api CHECK_TCP=1 CHECK_TIMEOUT=5", r#"SERVICE_CHECK_TIMEOUT is "5"; expected a duration such as 10s, up to 24h"#),
        (&plain, "80:8080 NAME=Consul", r#"SERVICE_NAME is "Consul"; expected a name of up to 63 letters, digits, - and _, other than consul"#),
        (&plain, "80:8080 NAME=api ID=consul", r#"SERVICE_ID is "consul"; expected up to 255 printable characters without spaces, other than consul"#),
        (&plain, "host NAME=api", "its engine reports no port; expected one in a label such as SERVICE_80_NAME"),
        (&plain, "80:8080 22_NAME=ssh", "SERVICE_22_NAME needs -p 22"),
        (&plain, "80:127.0.0.1:8080 NAME=api", "port 80 is published at 127.0.0.1:8080, which other hosts cannot reach"),
        (&plain, "80 NAME=api", "it publishes no port; expected one with -p, or the network of lictor.containers.network"),
    ];
    for (settings, words, expected) in cases {
        let found = match labels::instances(&container(&details(words)).unwrap(), settings, HOST) {
            Ok(found) => found.iter().map(|it| line(&it.instance)).collect::<Vec<_>>().join("; "),
            Err(fault) => fault.text.strip_prefix("the container web is not registered: ").unwrap().into(),
        };
        assert_eq!(found, expected, "{words}");
    }
}

#[test]
fn labels_cannot_replace_the_source() {
    let container = container(&details("80:8080 NAME=api LICTOR-SOURCE=none")).unwrap();
    let found = labels::instances(&container, &Settings::default(), HOST).unwrap();
    assert_eq!(found[0].instance.service.source(), Some("container web"));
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
    Event::new(serde_json::from_value(message).unwrap(), now).unwrap()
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
        ("15", "15", [100, 120], true),
        ("15", "15", [100, 130], false),
        ("15", "15", [-1, 1], false),
    ] {
        let (mut tracker, mut web) = (Tracker::new(Settings::default(), HOST), details("80:8080 NAME=api"));
        web["Config"]["StopSignal"] = stop_signal.into();
        tracker.event(event("container", "kill", json!({"signal": signal}), times), Instant::now());
        tracker.listed(["1".into()].into(), true);
        assert!(!tracker.is_complete());
        let expected = if is_stopping { "the container is stopping" } else { "the container is running" };
        assert_eq!(outputs(&mut tracker, &Ok(container(&web))), expected, "{signal} {times:?}");
        let later = tracker.wanted(Instant::now() + Duration::from_secs(30)).0;
        assert!(
            tracker.is_complete() && &*later["container:web"].health.output == "the container is running"
        );
    }
}

#[test]
fn restart_ends_the_effect_of_a_stop_signal() {
    let (mut tracker, mut web) = (Tracker::new(Settings::default(), HOST), details("80:8080 NAME=api"));
    tracker.event(event("container", "kill", json!({"signal": "15"}), [5, 5]), Instant::now());
    assert_eq!(outputs(&mut tracker, &Ok(container(&web))), "the container is stopping");
    web["State"]["StartedAt"] = "2030-01-01T00:00:00Z".into();
    tracker.event(event("container", "start", json!({}), [6, 6]), Instant::now());
    assert_eq!(outputs(&mut tracker, &Ok(container(&web))), "the container is running");
}

#[test]
fn result_of_a_health_check_is_read_again_with_the_next_list() {
    let (mut tracker, mut web) = (Tracker::new(Settings::default(), HOST), details("80:8080 NAME=api"));
    tracker.listed(["1".into()].into(), true);
    outputs(&mut tracker, &Ok(container(&web)));
    tracker.event(event("container", "health_status", json!({}), [5, 5]), Instant::now());
    assert_eq!(outputs(&mut tracker, &Ok(container(&web))), "the container is running");
    web["State"]["Health"] = json!({"Status": "unhealthy"});
    tracker.listed(["1".into()].into(), false);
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
    tracker.listed([].into(), true);
    tracker.event(started(), now);
    outputs(&mut tracker, &Ok(container(&details("80:8080 NAME=api"))));
    tracker.event(started(), now);
    assert_eq!((&*outputs(&mut tracker, &failed), tracker.errors.len()), ("the container is running", 1));
    tracker.listed([].into(), false);
    assert_eq!((&*outputs(&mut tracker, &failed), tracker.errors.len()), ("", 0));
}

#[test]
fn older_container_keeps_an_id() {
    let mut tracker = Tracker::new(Settings::default(), HOST);
    for (name, created) in [("a-new", "2030-01-01T00:00:00Z"), ("b-old", "2029-01-01T00:00:00Z")] {
        let mut it = details("80:8080 NAME=api ID=one");
        (it["Name"], it["Created"]) = (name.into(), created.into());
        tracker.inspected(name.into(), Ok(container(&it)));
    }
    let (wanted, faults) = tracker.wanted(Instant::now());
    assert_eq!(wanted["one"].service.source(), Some("container b-old"));
    assert_eq!(
        faults[0].text,
        r#"the container a-new is not registered: the container b-old has its ID "one""#
    );
}

#[test]
fn sockets_are_paths_or_tcp_addresses() {
    assert_eq!("unix:///run/a.sock".parse(), Ok(Socket::Unix("/run/a.sock".into())));
    assert_eq!("tcp://[::1]:2375".parse(), Ok(Socket::Tcp { host: "::1".into(), port: 2375 }));
    assert!(["ssh://host", "tcp://host", "docker.sock"].iter().all(|text| text.parse::<Socket>().is_err()));
}
