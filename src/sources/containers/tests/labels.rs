//! Tests of the instances and messages that follow from labels.

use serde_json::Value;

use super::{HOST, OF_COMPOSE, container, details};
use crate::containers::{
    Report, Settings,
    instances::{self, Found},
};
use lictor_catalog::Status;
use lictor_check::Kind;
use lictor_local::Copied;

fn read(settings: &Settings, details: &Value) -> (Vec<Found>, Report) {
    instances::read(&container(details).unwrap(), settings, HOST)
}

fn line(Copied { service, probes, health }: &Copied) -> String {
    let mut words = vec![format!("{} {} {}:{}", service.id, service.name, service.address, service.port)];
    words.extend(service.ports.iter().map(|it| format!("{}={}", it.name, it.port)));
    words.extend(service.tags.iter().map(|tag| format!("#{tag}")));
    let meta = service.meta.iter().flat_map(|meta| meta.iter());
    words.extend(
        meta.filter(|(key, _)| !key.ends_with("-source")).map(|(key, value)| format!("{key}={value}")),
    );
    words.extend(probes.iter().map(|probe| match &probe.kind {
        Kind::Http { url, .. } if probe.container_port.is_some() => format!("{url} {}", probe.interval_text),
        Kind::Tcp { address: target, .. } | Kind::Grpc { target, .. } => {
            format!("{} {target}", probe.kind.name())
        }
        other => panic!("{other:?}"),
    }));
    words.extend((health.status != Status::Passing).then(|| "critical".into()));
    words.join(" ")
}

/// Returns the instances, and then each fault after `!` and each note after `?`, with the service that `explain` has them for.
fn text(settings: &Settings, details: &Value) -> String {
    let (found, report) = read(settings, details);
    let mut parts = Vec::from_iter(found.iter().map(|found| line(&found.instance)));
    for (sign, messages) in [('!', &report.faults), ('?', &report.notes)] {
        for message in messages {
            let rest = message.text.strip_prefix(&format!("the container {} ", report.name)).unwrap();
            parts.push(format!("{sign}{} {rest}", message.service));
        }
    }
    parts.join("; ")
}

#[track_caller]
fn check(cases: &[(&Settings, &str, &str)]) {
    let wrong = cases.iter().filter_map(|(settings, words, expected)| {
        let details = details(words);
        let (found, own) = (text(settings, &details), container(&details).unwrap());
        let has_all_labels =
            read(settings, &details).1.labels.len() == own.labels.len() + own.environment.len();
        (found != *expected || !has_all_labels)
            .then(|| format!("{words}\n  expected {expected}\n     found {found}\n"))
    });
    let wrong: String = wrong.collect();
    assert!(wrong.is_empty(), "these differ, or lack the result of a label:\n{wrong}");
}

/// Returns the default settings, those for Compose, and those with a network.
fn settings() -> [Settings; 3] {
    let plain = Settings::default();
    [
        plain.clone(),
        Settings { compose: true, ..plain.clone() },
        Settings { network: Some("podman".into()), ..plain },
    ]
}

#[test]
fn labels_become_instances() {
    let [plain, compose, network] = settings();
    #[rustfmt::skip]
    check(&[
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
        (&plain, "80:8080 $NAME=api NAME=", ""),
        (&plain, "80:8080 NAME=api CHECK_TCP=false", "container:web api :8080"),
        (&plain, "80:8080 80_NAME=api 22_NAME=ssh 22_IGNORE=true", "container:web:80 api :8080"),
        (&plain, "53:5353 53/udp:5353 NAME=dns CHECK_TCP=true", "container:web dns :5353 #udp tcp 10.0.0.1:5353"),
        (&plain, "53/udp:5353 53_NAME=dns", "container:web:53 dns :5353 #udp"),
        (&plain, "53:5353 53/udp:5354 NAME=dns 53_UDP_NAME=dns-udp CHECK_TCP=1", "container:web:53:udp dns-udp :5354 #udp tcp 10.0.0.1:5353; container:web dns :5353 tcp 10.0.0.1:5353"),
        (&plain, "53:127.0.0.1:5353 53/udp:5354 53_NAME=dns", "container:web:53 dns :5354 #udp"),
        (&plain, "80:8080 project NAME=api", "container:web api :8080"),
        (&compose, "80:8080 compose project TAGS=v1", "container:web shop :8080 #v1 #mall compose-project=mall"),
        (&compose, "80:8080 compose project NAME=api TAGS=mall", "container:web api :8080 #mall"),
        (&network, "8080 5005 NAME=api CHECK_HTTP=/ 5005_IGNORE=true", "container:web api 10.88.0.2:8080 http://10.88.0.2:8080/ 10s"),
    ]);
}

#[test]
fn wrong_label_is_a_fault_and_costs_at_most_its_port() {
    let [plain, _, network] = settings();
    let other = Settings { network: Some("other".into()), ..plain.clone() };
    #[rustfmt::skip]
    check(&[
        (&plain, "80:8080 NAME=api CHECK_HTTP=@other.example/", r#"container:web api :8080 critical; !api is not healthy as api: SERVICE_CHECK_HTTP is "@other.example/"; expected a path such as /health"#),
        (&plain, "80:8080 81:8081 NAME=api 81_NAME=admin $81_CHECK_SCRIPT=reboot", r#"container:web:81 admin :8081 critical; container:web api :8080; !admin is not healthy as admin: a key is "SERVICE_81_CHECK_SCRIPT"; expected a check of the kind HTTP, HTTPS, TCP or GRPC"#),
        (&plain, "80:8080 NAME=api CHECK_TTL=30s CHECK_TCP=true", r#"container:web api :8080 tcp 10.0.0.1:8080; !api is registered as api without one of its labels: a key is "SERVICE_CHECK_TTL"; expected a check of the kind HTTP, HTTPS, TCP or GRPC"#),
        (&plain, "80:8080 NAME=api CHECK_HTTP=/ CHECK_HTTP_METHOD=PUT", r#"container:web api :8080 critical; !api is not healthy as api: SERVICE_CHECK_HTTP_METHOD is "PUT"; expected GET or HEAD"#),
        (&plain, "53/udp:5353 NAME=dns CHECK_TCP=true", "container:web dns :5353 #udp critical; !dns is not healthy as dns: SERVICE_CHECK_TCP needs a port for TCP"),
        (&network, "NAME=api CHECK_TCP=true", "container:web api 10.88.0.2:0 critical; !api is not healthy as api: SERVICE_CHECK_TCP needs a port for TCP"),
        (&plain, "80:8080 NAME=api CHECK_HTTP=/ CHECK_INTERVAL=5", r#"container:web api :8080 http://10.0.0.1:8080/ 10s; !api is registered as api without one of its labels: SERVICE_CHECK_INTERVAL is "5"; expected a duration such as 10s, up to 24h"#),
        (&plain, "80:8080 81:8081 NAME=api 81_NAME=a.b 81_TAGS=x", r#"container:web api :8080; ! is not registered: SERVICE_81_NAME is "a.b"; expected a name of up to 63 letters, digits, - and _, other than consul"#),
        (&plain, "80:8080 NAME=Consul", r#"!Consul is not registered as Consul: SERVICE_NAME is "Consul"; expected a name of up to 63 letters, digits, - and _, other than consul"#),
        (&plain, "80:8080 NAME=api ID=consul", r#"container:web api :8080; !api is registered as api without one of its labels: SERVICE_ID is "consul"; expected up to 255 printable characters without spaces, other than consul"#),
        (&plain, "80:8080 NAME=api TAGS=a\u{7}", r#"container:web api :8080; !api is registered as api without one of its labels: SERVICE_TAGS is "a\u{7}"; expected up to 64 tags of up to 255 printable characters, with commas between"#),
        (&plain, "host NAME=api", "!api is not registered as api: its engine reports no port; expected one in a label such as SERVICE_80_NAME"),
        (&plain, "80:8080 22_NAME=ssh", "!ssh is not registered as ssh: SERVICE_22_NAME has no port: port 22 is not published; add -p 22, or SERVICE_22_IGNORE=true"),
        (&plain, "80:127.0.0.1:8080 NAME=api", "!api is not registered as api: port 80 is published at 127.0.0.1:8080, which other hosts cannot reach"),
        (&plain, "80:8080 NAME=api 80_IGNORE=true", "!api is not registered as api: its labels ignore all its ports"),
        (&plain, "80 NAME=api", "!api is not registered as api: it publishes no port; expected one with -p, or the network of lictor.containers.network"),
        (&other, "80 NAME=api", "!api is not registered as api: it publishes no port, and has no address in the network other; its networks are [podman]"),
    ]);
    let found = text(&plain, &details("80:8080 NAME=api a.b=1 TEAM=x"));
    assert!(found.starts_with("container:web api :8080 team=x; !api is registered as api without one of its labels: SERVICE_a.b: "), "{found}");
}

#[test]
fn label_without_an_effect_is_a_note_that_says_what_to_add() {
    let [plain, compose, network] = settings();
    #[rustfmt::skip]
    check(&[
        (&plain, "80:8080 81:8081 22 80_NAME=api 81_NAME=admin $22_NAME=ssh $22_CHECK_TCP=true", "container:web:80 api :8080; container:web:81 admin :8081; ?ssh has no use for SERVICE_22_CHECK_TCP, SERVICE_22_NAME: port 22 is not published; add -p 22, or SERVICE_22_IGNORE=true"),
        (&plain, "80:8080 81:127.0.0.1:8081 80_NAME=api 81_NAME=admin", "container:web:80 api :8080; ?admin has no use for SERVICE_81_NAME: port 81 is published at 127.0.0.1:8081, which other hosts cannot reach"),
        (&plain, "80:8080 81:127.0.0.1:8081 80_NAME=api NAME=admin", "container:web:80 api :8080; ?admin has no use for SERVICE_NAME: port 81 is published at 127.0.0.1:8081, which other hosts cannot reach"),
        (&network, "8080 5005 NAME=api CHECK_HTTP=/", "container:web api 10.88.0.2:5005 5005=5005 8080=8080 http://10.88.0.2:5005/ 10s; ?api has several ports, and SERVICE_CHECK_HTTP checks only 5005, the default port of api; for 8080, add SERVICE_5005_IGNORE=true, or else write SERVICE_5005_CHECK_HTTP"),
        (&plain, "80:8080 443:8443 NAME=api 443_TAGS=tls 443_SNI=on", "container:web api :8080 80=8080 443=8443; ?api has no use for SERVICE_443_SNI, SERVICE_443_TAGS: port 443 is not the default port of api; add SERVICE_443_NAME=api-443"),
        (&plain, "80:8080 81:8081 80_NAME=api 81_CHECK_TCP=true", "container:web:80 api :8080; ?api has no use for SERVICE_81_CHECK_TCP: port 81 is not registered; add SERVICE_81_NAME=api-81"),
        (&plain, "53:5353 53/udp:5354 NAME=dns", "container:web dns :5353; ?dns publishes port 53 differently for UDP, which dns leaves out; add SERVICE_53_UDP_NAME=dns-udp"),
        (&plain, "80:8080 81:10.0.0.7:8081 NAME=api", "container:web api :8080; ?api has ports that api leaves out, first 81, because an instance has one address and at most 64 ports; add SERVICE_81_NAME=api-81"),
        (&plain, "80:8080 CHECK_HTTP=/ TAGS=a TEAM=x", "?box has no use for SERVICE_CHECK_HTTP, SERVICE_TAGS: it has no name, so it is not registered; add SERVICE_NAME=box"),
        (&plain, "80:8080 80_NAME=api ID=one", "container:web:80 api :8080; ?api has no use for SERVICE_ID: a port with its own name needs its own ID; write SERVICE_80_ID"),
        (&plain, "80:8080 NAME=api CHECK_INTERVAL=3s", "container:web api :8080; ?api has no use for SERVICE_CHECK_INTERVAL: no check that runs has this setting; add a check such as SERVICE_CHECK_HTTP=/health"),
        (&plain, "80:8080 NAME=api CHECK_TCP=other.example:22", "container:web api :8080 tcp 10.0.0.1:8080; ?api is checked at its port 80, whatever SERVICE_CHECK_TCP names; set it to true"),
        (&plain, "80:8080 NAME=api LICTOR-SOURCE=none", "container:web api :8080; ?api has no use for SERVICE_LICTOR-SOURCE: lictor sets this key; remove the label"),
        (&compose, "80 compose CHECK_TCP=true", "?shop has no use for SERVICE_CHECK_TCP: it publishes no port; expected one with -p, or the network of lictor.containers.network"),
    ]);
}

#[test]
fn keys_in_lower_case_count_unless_they_would_change_a_registration() {
    let [plain, compose, _] = settings();
    let held = "in lower case, it changes nothing that is registered without it; write";
    #[rustfmt::skip]
    check(&[
        (&plain, "80:8080 NAME=api check_ttl=30s", "container:web api :8080 check_ttl=30s; ?api has no use for SERVICE_check_ttl: it is no check of the kind HTTP, HTTPS, TCP or GRPC"),
        (&plain, "80:8080 name=api $tags=a id=one check_http=/up", "one api :8080 #a http://10.0.0.1:8080/up 10s"),
        (&plain, "80:8080 name=api ignore=1", ""),
        (&plain, "80:8080 81:8081 80_NAME=api $81_Name=admin", "container:web:80 api :8080; container:web:81 admin :8081"),
        (&plain, "80:8080 NAME=api tags=a", "container:web api :8080 #a tags=a"),
        (&plain, "80:8080 NAME=api name=other", &*format!("container:web api :8080 name=other; ?api has no use for SERVICE_name: {held} SERVICE_NAME")),
        (&plain, "80:8080 NAME=api $80_name=other", &*format!("container:web api :8080; ?api has no use for SERVICE_80_name: {held} SERVICE_80_NAME")),
        (&plain, "80:8080 NAME=api $ignore=1", &*format!("container:web api :8080; ?api has no use for SERVICE_ignore: {held} SERVICE_IGNORE")),
        (&compose, "80:8080 compose $name=api", &*format!("container:web shop :8080; ?shop has no use for SERVICE_name: {held} SERVICE_NAME")),
    ]);
}

#[test]
fn network_of_the_configuration_may_have_the_prefix_of_the_project() {
    for (recorded, address) in OF_COMPOSE.into_iter().zip(["172.18.0.2", "10.89.0.2"]) {
        let mut details: Value = serde_json::from_str(recorded).unwrap();
        // Only the image has this port, so it is not the default one.
        details["Config"]["ExposedPorts"]["22/tcp"] = serde_json::json!({});
        let found = |compose, network: &str| {
            let settings = Settings { compose, network: Some(network.into()), socket: None };
            let instances = read(&settings, &details).0.into_iter().map(|found| found.instance.service);
            instances
                .map(|own| format!("{} {}:{} {:?}", own.name, own.address, own.port, own.tags))
                .collect::<String>()
        };
        assert_eq!(found(true, "backend"), format!(r#"web {address}:80 ["shop"]"#));
        assert_eq!(found(true, "shop_backend"), format!(r#"web {address}:22 ["shop"]"#));
        assert!(found(true, "end").starts_with("web :3"), "another network has the published port");
        assert_eq!(found(false, "backend"), "");
    }
}

#[test]
fn report_has_the_result_of_each_label_and_no_secret() {
    let words = "80:8080 $NAME=old $PASSWORD=secret $CHECK_CMD=secret NAME=api TAGS=a TEAM=x CHECK_TCP=1 CHECK_TIMEOUT=1s";
    let (_, report) = read(&Settings::default(), &details(words));
    let results = Vec::from_iter(report.labels.iter().map(|label| format!("{} {}", label.key, label.result)));
    let expected = [
        r#"SERVICE_CHECK_CMD not used: a key is "SERVICE_CHECK_CMD"; expected a check of the kind HTTP, HTTPS, TCP or GRPC"#,
        "SERVICE_NAME not used: another label with this key takes precedence",
        "SERVICE_PASSWORD not used: a variable never becomes metadata",
        "SERVICE_CHECK_TCP the check TCP on port 80 of api",
        "SERVICE_CHECK_TIMEOUT a setting for the checks of api",
        "SERVICE_NAME the service api, with the ID container:web",
        "SERVICE_TAGS the tags of api",
        "SERVICE_TEAM the metadata team of api",
    ];
    assert_eq!(results, expected);
    assert!(!format!("{report:?}").contains("secret"));
}

#[test]
fn container_with_too_many_labels_or_faults_has_few_messages() {
    let with = |count: usize| {
        let labels: String = (1..count).map(|number| format!(" CHECK_{number}=x")).collect();
        let (found, report) = read(&Settings::default(), &details(&format!("80:8080 NAME=api{labels}")));
        (found.len(), report.faults.len())
    };
    assert_eq!([with(256), with(257)], [(1, 16), (0, 1)]);
}

#[test]
fn labels_cannot_replace_the_source() {
    let (found, _) = read(&Settings::default(), &details("80:8080 NAME=api LICTOR-SOURCE=none"));
    assert_eq!(found[0].instance.service.source(), Some("container web"));
}
