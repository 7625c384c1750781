//! Tests of the versions that named ports need.

use crate::{Catalog, Command, NamedPort, Node, Op, Refusal, Register, Restore, RowVerb, Service, Target};

fn service(name: &str, has_ports: bool) -> Service {
    let ports = Vec::from_iter(has_ports.then(|| NamedPort { name: "http".into(), port: 80, default: true }));
    Service { id: "a".into(), name: name.into(), port: 80, ports: ports.into(), ..Service::default() }
}

fn register(service: Service) -> Command {
    let node = Node { name: "ash".into(), ..Node::default() };
    Command::Register(Box::new(Register { node, service: Some(service), ..Register::default() }))
}

#[test]
fn catalog_and_its_rows_need_version_7_only_while_an_instance_has_named_ports() {
    let mut catalog = Catalog::default();
    for (command, version) in [
        (register(service("web", false)), 2),
        (register(service("web", true)), 7),
        (register(service("renamed", true)), 7),
        (register(service("renamed", false)), 2),
        (register(service("web", true)), 7),
        (Command::Deregister { node: "ash".into(), target: Target::Node }, 2),
    ] {
        catalog.apply(command).0.unwrap();
        catalog.assert_consistent();
        let loaded = Catalog::from_rows::<crate::Mismatch>(catalog.rows().map(Ok)).unwrap();
        let restore =
            Command::Restore(Restore::Rows { id: uuid::Uuid::nil(), rows: catalog.rows().collect() });
        assert_eq!([catalog.version(), loaded.version(), restore.version()], [version; 3]);
    }
}

#[test]
fn commands_without_their_named_ports_have_their_earlier_versions() {
    let commands = |has_ports| {
        let web = service("web", has_ports);
        let set = Op::Service { verb: RowVerb::Set, node: "ash".into(), service: web.clone().into() };
        let permitted = Command::Permitted { command: register(web.clone()).into(), rights: Vec::new() };
        [register(web), Command::Txn(vec![set]), permitted]
    };
    assert_eq!(commands(true).each_ref().map(Command::version), [7; 3]);
    assert_eq!(commands(false).each_ref().map(Command::version), [1, 2, 4]);
}

#[test]
fn service_whose_port_is_not_its_default_one_is_rejected() {
    let reply = Catalog::default().apply(register(Service { port: 0, ..service("web", true) })).0;
    let text = "port: found 0; expected no port beside ports, or the default one, which is 80";
    assert_eq!(reply, Err(Refusal::Record(text.into())));
}
