//! Tests of how the kind of a check is chosen and built from its definition.

use std::time::Duration;

use super::{CheckSpec, text};
use crate::Kind;
use lictor_catalog::syntax::DurationText;

fn duration(secs: i64) -> Option<DurationText> {
    Some(DurationText { nanos: secs * 1_000_000_000, text: format!("{secs}s") })
}

fn base() -> CheckSpec {
    CheckSpec { id: text("c"), ..CheckSpec::default() }
}

/// Each definition has the fields of one kind and of all kinds after it.
#[test]
fn first_of_several_kinds_is_used() {
    type SetFields = fn(&mut CheckSpec);
    let script: SetFields = |spec| spec.args = Some(vec!["true".into()]);
    let docker: SetFields =
        |spec| (spec.docker_container_id, spec.args) = (text("c"), Some(vec!["true".into()]));
    let table: [(&str, SetFields); 8] = [
        ("grpc", |spec| spec.grpc = text("a:1")),
        ("http", |spec| spec.http = text("http://a")),
        ("tcp", |spec| spec.tcp = text("a:1")),
        ("udp", |spec| spec.udp = text("a:1")),
        ("docker", docker),
        ("script", script),
        ("h2ping", |spec| spec.h2ping = text("a:1")),
        ("os_service", |spec| spec.os_service = text("a")),
    ];
    for (at, (name, _)) in table.iter().enumerate() {
        let mut spec = CheckSpec { interval: duration(1), ..base() };
        table[at..].iter().for_each(|(_, set)| set(&mut spec));
        if *name == "script" {
            spec.docker_container_id = None;
        }
        assert_eq!(spec.build().unwrap().kind.name(), *name);
    }
    let ttl = CheckSpec { ttl: duration(1), docker_container_id: text("c"), ..base() };
    assert_eq!(ttl.build().unwrap().kind, Kind::Ttl(Duration::from_secs(1)));
    let no_program =
        CheckSpec { docker_container_id: text("c"), h2ping: text("a:1"), interval: duration(1), ..base() };
    assert_eq!(no_program.build().unwrap().kind.name(), "h2ping", "a docker check needs a program");
    let alias =
        CheckSpec { alias_node: text("n"), docker_container_id: text("c"), interval: duration(1), ..base() };
    assert_eq!(alias.build().unwrap().kind.name(), "alias");
}

#[test]
fn kind_contains_its_options() {
    let every = |spec: CheckSpec| CheckSpec { interval: duration(1), ..spec };
    let kind = |spec: CheckSpec| format!("{:?}", spec.build().unwrap().kind);
    let shell = |args: &[&str]| CheckSpec {
        docker_container_id: text("c"),
        shell: text("/bin/bash"),
        args: Some(args.iter().map(|arg| arg.to_string()).collect()),
        ..base()
    };
    let h2ping = || CheckSpec { h2ping: text("a:1"), tls_skip_verify: Some(true), ..base() };
    let of = |service: &str, node: &str| CheckSpec {
        service_id: text(service),
        alias_service: text("db"),
        alias_node: text(node),
        ..base()
    };
    let tls = "tls: Some(Tls { server_name: \"s\", skip_verify: false }) }";
    let alias = |node: &str, with: bool| {
        format!("Alias(Alias {{ node: {node:?}, service: \"db\", with_node: {with} }})")
    };
    let table = [
        (
            every(CheckSpec {
                grpc: text("a:1/s"),
                grpc_use_tls: Some(true),
                tls_server_name: text("s"),
                ..base()
            }),
            format!("Grpc {{ target: \"a:1/s\", {tls}"),
        ),
        (every(CheckSpec { grpc: text("a:1"), ..base() }), "Grpc { target: \"a:1\", tls: None }".into()),
        (
            every(h2ping()),
            "H2Ping { address: \"a:1\", tls: Some(Tls { server_name: \"\", skip_verify: true }) }".into(),
        ),
        (
            every(CheckSpec { h2ping_use_tls: Some(false), ..h2ping() }),
            "H2Ping { address: \"a:1\", tls: None }".into(),
        ),
        (
            every(shell(&["up && ok"])),
            "Docker { container: \"c\", args: [\"/bin/bash\", \"-c\", \"up && ok\"] }".into(),
        ),
        (every(shell(&["up", "now"])), "Docker { container: \"c\", args: [\"up\", \"now\"] }".into()),
        (of("", ""), alias("", true)),
        (of("web", ""), alias("", false)),
        (of("web", "n"), alias("n", true)),
    ];
    for (spec, expected) in table {
        assert_eq!(kind(spec), expected);
    }
}
