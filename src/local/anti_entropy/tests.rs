//! Tests of anti-entropy with a catalog in memory.

mod tags;

use std::time::Duration;

use super::*;
use crate::{Change, Source};
use lictor_catalog::{Catalog, Map, NamedPort, Ports, Secret, Status, syntax::DurationText};
use lictor_check::{CheckSpec, Definition, ServiceDefinition, ServiceSpec};
use lictor_cluster::TokenPurpose;

/// A catalog and the registrations of one agent.
struct World {
    catalog: Catalog,
    local: Local,
    node: Node,
    now: Instant,
    tokens: AgentTokens,
    /// Secrets of tokens without rights.
    refused: Vec<&'static str>,
}

impl World {
    #[expect(clippy::disallowed_methods, reason = "any moment will do")]
    fn new() -> Self {
        let node = Node { name: "Oak".into(), address: "10.0.0.1".into(), ..Node::default() };
        let (tokens, refused) = (AgentTokens::default(), Vec::new());
        World {
            catalog: Catalog::default(),
            local: Local::default(),
            node,
            now: Instant::now(),
            tokens,
            refused,
        }
    }

    /// Compares, applies the commands, and returns them as text. Then checks that nothing differs.
    fn sync(&mut self, scope: Scope) -> Vec<String> {
        let writes = self.difference(scope);
        let shown = writes.iter().map(|write| describe(&write.command)).collect();
        for write in writes {
            self.apply(write.command.clone());
            if let Some(service) = write.written_service() {
                self.local.tags_written(&fold(&service.id).into(), service, self.catalog.index());
            }
        }
        assert_eq!(self.difference(Scope::Changed), []);
        shown
    }

    fn difference(&mut self, scope: Scope) -> Vec<Write> {
        let entry = self.catalog.node("oak").map(|entry| &**entry);
        if scope == Scope::Everything {
            adopt_tags(&mut self.local, entry, |service| service.modified, self.now);
        }
        difference(&mut self.local, &self.node, entry, scope, &self.tokens, self.now)
    }

    /// Compares, and writes what the tokens may write. Returns the commands with their tokens; `!` means that the
    /// command was refused, and a second token follows after `/`.
    fn sync_with_tokens(&mut self, scope: Scope) -> Vec<String> {
        let mut shown = Vec::new();
        for write in self.difference(scope) {
            let secrets = [Some(&write.token), write.other_token.as_ref()].into_iter().flatten();
            let secrets: Vec<&str> = secrets.map(|token| &*token.secret.0).collect();
            let is_refused = secrets.iter().all(|secret| self.refused.contains(secret));
            let mark = if is_refused { "!" } else { "" };
            shown.push(format!("{mark}{} by {}", describe(&write.command), secrets.join("/")));
            if is_refused {
                self.local.refusals.add(write.item(), write.refusal("no".into()), self.now);
            } else {
                self.local.written(&write.item());
                self.apply(write.command);
            }
        }
        shown
    }

    fn apply(&mut self, command: Command) {
        let (reply, _) = self.catalog.apply(command);
        reply.unwrap();
    }

    /// Writes to the catalog as another client would.
    fn write(&mut self, service: Option<Service>, checks: Vec<Check>) {
        let checks = checks.into_iter().map(|check| Check { node: "Oak".into(), ..check }).collect();
        let node = self.node.clone();
        let register = Register { node, skip_node_update: true, service, checks };
        self.apply(Command::Register(Box::new(register)));
    }

    fn register(&mut self, service: ServiceDefinition) {
        self.local.register_service(service, Source::Api, false);
    }

    fn update(&mut self, id: &str, status: Status, output: &str, delay_secs: u64) -> bool {
        let delay = Duration::from_secs(delay_secs);
        self.local.update_check(id, status, output, self.now, delay).unwrap()
    }
}

fn describe(command: &Command) -> String {
    match command {
        Command::Register(register) => {
            let checks: Vec<&str> = register.checks.iter().map(|check| &*check.id).collect();
            let node = if register.skip_node_update { "" } else { "node" };
            let service = register.service.as_ref().map_or("", |service| &*service.id);
            format!("+{node}{service} {}", checks.join(" ")).trim_end().to_string()
        }
        Command::Deregister { target: Target::Service(id), .. } => format!("-{id}"),
        Command::Deregister { target: Target::Check(id), .. } => format!("- {id}"),
        Command::Deregister { target: Target::Node, .. } => "-node".into(),
        other => format!("{other:?}"),
    }
}

fn ttl(id: &str) -> CheckSpec {
    let ttl = Some(DurationText { nanos: 30_000_000_000, text: "30s".into() });
    CheckSpec { id: Some(id.into()), ttl, ..CheckSpec::default() }
}

fn service(name: &str, checks: &[&str]) -> ServiceSpec {
    let checks = checks.iter().map(|id| ttl(id)).collect();
    ServiceSpec { name: Some(name.into()), checks, ..ServiceSpec::default() }
}

fn node_check(id: &str) -> Definition {
    ttl(id).build().unwrap()
}

fn web() -> ServiceDefinition {
    service("web", &["c1", "c2"]).build().unwrap()
}

const NONE: [&str; 0] = [];

#[test]
fn registrations_are_written_once() {
    let mut world = World::new();
    world.register(web());
    world.local.register_check(node_check("disk"), Source::Api).unwrap();
    assert_eq!(world.sync(Scope::Everything), ["+node", "+web c1 c2", "+ disk"]);
    assert_eq!(world.sync(Scope::Everything), NONE);
    world.register(web());
    assert_eq!(world.sync(Scope::Changed), NONE, "an identical registration changes nothing");
    world.register(service("web", &["c1"]).build().unwrap());
    assert_eq!(world.sync(Scope::Changed), NONE, "the other check of the service stays");
    world.local.register_service(service("web", &["c1"]).build().unwrap(), Source::Api, true);
    assert_eq!(world.sync(Scope::Changed), ["- c2"]);
    world.local.deregister_service("WEB").unwrap();
    assert_eq!(world.sync(Scope::Changed), ["-web"]);
    world.local.deregister_check("disk").unwrap();
    assert_eq!(world.sync(Scope::Changed), ["- disk"]);
}

#[test]
fn only_the_service_and_its_differing_checks_are_written_again() {
    let mut world = World::new();
    world.register(web());
    world.sync(Scope::Everything);
    let port = ServiceSpec { port: Some(81), ..service("web", &["c1"]) };
    world.register(port.build().unwrap());
    world.update("c2", Status::Passing, "", 0);
    assert_eq!(world.sync(Scope::Changed), ["+web c2"]);
    let tags = ServiceSpec { port: Some(81), tags: Some(vec!["new".into()]), ..service("web", &[]) };
    world.register(tags.build().unwrap());
    assert_eq!(world.sync(Scope::Changed), ["+web c1 c2"], "checks carry a copy of the tags");
    assert_eq!(world.sync(Scope::Everything), NONE);
}

#[test]
fn new_status_is_written_at_once_and_new_output_later() {
    let mut world = World::new();
    world.register(web());
    world.sync(Scope::Everything);
    assert!(!world.update("c1", Status::Critical, "", 300), "nothing changed");
    assert!(world.update("c1", Status::Passing, "up", 300));
    assert_eq!(world.sync(Scope::Changed), ["+ c1"]);

    assert!(world.update("c1", Status::Passing, "fine", 300), "the output is written later");
    assert!(!world.update("c1", Status::Passing, "finer", 300), "the time of the write does not change");
    assert_eq!(world.local.next_due(), Some(world.now + Duration::from_secs(300)));
    assert_eq!(world.sync(Scope::Changed), NONE);
    assert_eq!(world.sync(Scope::Everything), NONE, "a full comparison does not write it earlier");
    world.now += Duration::from_secs(300);
    assert_eq!(world.sync(Scope::Changed), ["+ c1"]);
    let entry = world.catalog.node("oak").unwrap();
    assert_eq!(&*entry.instance("web").unwrap().checks[0].output, "finer", "the latest output is written");
    assert_eq!(world.local.next_due(), None);

    world.update("c1", Status::Passing, "slow", 300);
    assert!(world.update("c1", Status::Warning, "slower", 300));
    assert_eq!(world.sync(Scope::Changed), ["+ c1"]);
    assert_eq!(world.local.next_due(), None, "the output was written with the status");
}

#[test]
fn first_output_of_a_check_is_written_at_once() {
    let mut world = World::new();
    world.register(web());
    world.sync(Scope::Everything);
    assert!(world.update("c1", Status::Critical, "connection refused", 300), "its status was critical");
    assert_eq!(world.sync(Scope::Changed), ["+ c1"]);
    let entry = world.catalog.node("oak").unwrap();
    assert_eq!(&*entry.instance("web").unwrap().checks[0].output, "connection refused");

    // A client that reports with and without a note in turn does not cause a write each time.
    world.update("c1", Status::Critical, "", 300);
    world.update("c1", Status::Critical, "connection refused", 300);
    assert_eq!(world.sync(Scope::Changed), NONE);
}

/// The agent is the authority for its node, except for what servers register there.
#[test]
fn full_comparison_reverts_changes_by_others() {
    let mut world = World::new();
    world.register(web());
    world.sync(Scope::Everything);
    let port = Service { port: 99, ..web().service };
    let foreign = Service { id: "x".into(), name: "x".into(), ..Service::default() };
    let check =
        |id: &str, service: &str| Check { id: id.into(), service_id: service.into(), ..Check::default() };
    let server_service = Service { id: SERVERS.into(), name: SERVERS.into(), ..Service::default() };
    world.write(Some(port), vec![check("odd", "web"), check("stray", ""), check(SERF_HEALTH, "")]);
    world.write(Some(foreign), vec![check("of-x", "x")]);
    world.write(Some(server_service), vec![check("of-consul", "consul")]);
    assert_eq!(world.sync(Scope::Changed), NONE);
    assert_eq!(world.sync(Scope::Everything), ["+web", "-x", "- odd", "- stray"]);

    world.apply(Command::Deregister { node: "oak".into(), target: Target::Check("c1".into()) });
    assert_eq!(world.sync(Scope::Everything), ["+ c1"]);
    world.apply(Command::Deregister { node: "oak".into(), target: Target::Node });
    assert_eq!(world.sync(Scope::Everything), ["+node", "+web c1 c2"]);
    world.node.meta = Some([("rack", "7")].into_iter().map(|(k, v)| (k, v.into())).collect::<Map<_>>());
    assert_eq!(world.sync(Scope::Changed), ["+node"]);
    world.node.address = "10.0.0.2".into();
    assert_eq!(world.sync(Scope::Everything), NONE, "the leader writes the address");
}

#[test]
fn tags_from_the_catalog_are_kept_with_enable_tag_override() {
    let mut world = World::new();
    let open = || ServiceSpec { enable_tag_override: Some(true), ..service("web", &["c1"]) }.build().unwrap();
    world.register(open());
    world.sync(Scope::Everything);
    let tagged = Service { tags: ["green".into()].into(), port: 99, ..open().service };
    world.write(Some(tagged), vec![]);
    assert_eq!(world.sync(Scope::Everything), ["+web c1"], "the port is restored, the tags stay");
    assert_eq!(world.local.service("web").unwrap().tags[..], ["green".into()]);
    assert_eq!(world.sync(Scope::Everything), NONE);
    world.local.reload(vec![open()], vec![]);
    world.register(open());
    assert_eq!(world.sync(Scope::Everything), NONE, "an identical definition keeps the tags");
    let own = ServiceSpec { tags: Some(vec!["blue".into()]), ..service("web", &["c1"]) };
    world.register(ServiceSpec { enable_tag_override: Some(true), ..own }.build().unwrap());
    assert_eq!(world.sync(Scope::Changed), ["+web c1"], "a new definition replaces the tags");
}

#[test]
fn check_can_move_to_another_service_and_ids_ignore_case() {
    let mut world = World::new();
    world.register(web());
    world.register(service("db", &[]).build().unwrap());
    world.sync(Scope::Everything);
    world.register(service("db", &["C2"]).build().unwrap());
    assert_eq!(world.sync(Scope::Changed), ["+ C2"]);
    assert_eq!(world.sync(Scope::Everything), NONE);
    world.register(ServiceSpec { id: Some("WEB".into()), ..service("web", &["c1"]) }.build().unwrap());
    world.sync(Scope::Changed);
    assert_eq!(world.sync(Scope::Everything), NONE);
}

fn with_token(name: &str, token: &str, checks: &[&str]) -> ServiceDefinition {
    ServiceSpec { token: Some(Secret(token.into())), ..service(name, checks) }.build().unwrap()
}

fn check_with_token(id: &str, service: &str, token: &str) -> Definition {
    let token = Some(Secret(token.into()));
    CheckSpec { service_id: Some(service.into()), token, ..ttl(id) }.build().unwrap()
}

impl World {
    fn set_token(&self, purpose: TokenPurpose, secret: &str) {
        self.tokens.set(purpose, Secret(secret.into()));
    }

    fn wait(&mut self, secs: u64) {
        self.now += Duration::from_secs(secs);
    }
}

/// A registration uses its own token, then that for registrations in files, then the default token.
#[test]
fn each_command_has_the_token_of_its_registration() {
    let mut world = World::new();
    let files = || vec![with_token("file", "", &["f1"]), with_token("own", "own", &["o1"])];
    world.local.reload(files(), vec![check_with_token("disk", "", ""), check_with_token("cpu", "", "cpu")]);
    world.register(with_token("api", "", &["a1"]));
    world.register(with_token("web", "web", &["w1"]));
    for (id, service, token) in
        [("w2", "web", ""), ("w3", "web", "other"), ("ram", "", ""), ("net", "", "net")]
    {
        world.local.register_check(check_with_token(id, service, token), Source::Api).unwrap();
    }
    world.local.apply(Change::Maintain { service: None, reason: "".into() }).unwrap();
    let expected = |own, file, default| {
        [
            format!("+node by {own}"),
            format!("+api a1 by {default}"),
            format!("+file f1 by {file}"),
            "+own o1 by own".into(),
            "+web w1 w2 by web".into(),
            format!("+ _node_maintenance by {own}"),
            "+ cpu by cpu".into(),
            format!("+ disk by {file}"),
            "+ net by net".into(),
            format!("+ ram by {default}"),
            "+ w3 by other".into(),
        ]
    };
    let settings = [
        (None, ("", "", "")),
        (Some((TokenPurpose::Default, "default")), ("default", "default", "default")),
        (Some((TokenPurpose::ConfigFileRegistration, "file")), ("default", "file", "default")),
        (Some((TokenPurpose::Agent, "agent")), ("agent", "file", "default")),
    ];
    for (setting, (own, file, default)) in settings {
        if let Some((purpose, secret)) = setting {
            world.set_token(purpose, secret);
        }
        world.catalog = Catalog::default();
        assert_eq!(world.sync_with_tokens(Scope::Everything), expected(own, file, default), "{setting:?}");
    }
}

#[test]
fn refused_service_is_written_again_later_with_its_checks() {
    let mut world = World::new();
    world.refused = vec!["bad"];
    world.register(with_token("web", "bad", &["w1"]));
    world.register(with_token("api", "good", &["a1"]));
    assert_eq!(
        world.sync_with_tokens(Scope::Everything),
        ["+node by ", "+api a1 by good", "!+web w1 by bad"],
        "the other registrations are written"
    );
    world.update("w1", Status::Passing, "", 0);
    assert_eq!(world.sync_with_tokens(Scope::Changed), NONE, "the check waits for its service");
    assert_eq!(
        world.sync_with_tokens(Scope::Everything),
        NONE,
        "a full comparison does not repeat it earlier"
    );
    for secs in [2, 4, 8, 16, 32, 60, 60] {
        assert_eq!(world.local.next_due(), Some(world.now + Duration::from_secs(secs)));
        world.wait(secs);
        assert_eq!(world.sync_with_tokens(Scope::Changed), ["!+web w1 by bad"]);
    }
    world.refused.clear();
    world.wait(60);
    assert_eq!(world.sync_with_tokens(Scope::Changed), ["+web w1 by bad"]);
    assert_eq!((world.local.next_due(), world.local.refusals.is_empty()), (None, true));
    assert_eq!(world.catalog.node("oak").unwrap().instance("web").unwrap().checks[0].status, Status::Passing);
}

#[test]
fn new_token_is_tried_at_once() {
    let mut world = World::new();
    world.refused = vec!["bad", "worse"];
    world.register(with_token("web", "bad", &["w1"]));
    world.sync_with_tokens(Scope::Everything);
    world.register(with_token("web", "worse", &["w1"]));
    assert!(world.local.has_changes(), "this wakes the task that writes registrations");
    assert_eq!(world.sync_with_tokens(Scope::Changed), ["!+web w1 by worse"]);
    world.register(with_token("web", "good", &[]));
    assert_eq!(world.sync_with_tokens(Scope::Changed), ["+web w1 by good"]);

    // The token of a service is also that of its checks.
    world.refused.push("good");
    world.update("w1", Status::Passing, "", 0);
    assert_eq!(world.sync_with_tokens(Scope::Changed), ["!+ w1 by good"]);
    world.register(with_token("web", "best", &[]));
    assert_eq!(world.sync_with_tokens(Scope::Changed), ["+ w1 by best"]);
}

#[test]
fn refused_node_is_written_again_later() {
    let mut world = World::new();
    world.refused = vec![""];
    world.register(with_token("web", "web", &[]));
    assert_eq!(world.sync_with_tokens(Scope::Everything), ["!+node by ", "+web by web"]);
    world.node.meta = Some([("rack", "7")].into_iter().map(|(k, v)| (k, v.into())).collect::<Map<_>>());
    assert_eq!(world.sync_with_tokens(Scope::Changed), NONE);
    world.set_token(TokenPurpose::Agent, "agent");
    world.local.refusals.repeat_all(world.now);
    assert_eq!(world.sync_with_tokens(Scope::Changed), ["+node by agent"]);
    assert!(world.local.refusals.is_empty());
}

/// The agent removes registrations with its own token, because their tokens may be deleted. It tries the token of the
/// registration only if its own token is refused.
#[test]
fn removals_use_the_token_of_the_agent() {
    let mut world = World::new();
    world.set_token(TokenPurpose::Agent, "agent");
    world.register(with_token("web", "web", &["w1"]));
    world.register(with_token("api", "api", &["a1", "a2"]));
    world.sync_with_tokens(Scope::Everything);
    world.local.deregister_service("web").unwrap();
    world.local.deregister_check("a1").unwrap();
    assert_eq!(world.sync_with_tokens(Scope::Changed), ["-web by agent/web", "- a1 by agent/api"]);

    world.refused = vec!["agent", "api"];
    world.local.deregister_service("api").unwrap();
    assert_eq!(world.sync_with_tokens(Scope::Changed), ["!-api by agent/api"]);
    let refusal = world.local.refusals.iter().next().unwrap();
    assert_eq!(
        (refusal.subject(), refusal.token.to_string()),
        ("removal of service api".into(), "acl.tokens.agent".into())
    );
    world.wait(2);
    assert_eq!(world.sync_with_tokens(Scope::Changed), ["!-api by agent/api"]);
    world.refused = vec!["agent"];
    world.wait(4);
    assert_eq!(world.sync_with_tokens(Scope::Changed), ["-api by agent/api"]);
    assert!(world.local.refusals.is_empty());
}

/// The catalog may already lack a service whose removal was refused, or that was removed before it was written.
#[test]
fn unnecessary_writes_are_not_repeated() {
    let mut world = World::new();
    world.refused = vec!["bad"];
    world.register(with_token("web", "bad", &["w1"]));
    world.sync_with_tokens(Scope::Everything);
    world.local.deregister_service("web").unwrap();
    assert_eq!(world.sync_with_tokens(Scope::Changed), NONE);
    assert!(world.local.refusals.is_empty());

    world.set_token(TokenPurpose::Agent, "bad");
    let foreign = Service { id: "x".into(), name: "x".into(), ..Service::default() };
    world.write(Some(foreign), vec![]);
    assert_eq!(world.sync_with_tokens(Scope::Everything), ["!-x by bad"]);
    world.apply(Command::Deregister { node: "oak".into(), target: Target::Service("x".into()) });
    world.wait(2);
    assert_eq!(world.sync_with_tokens(Scope::Changed), NONE);
    assert!(world.local.refusals.is_empty());
}

/// If all refused writes were repeated together, a client that registers something would wait for them.
#[test]
fn only_some_refused_writes_are_repeated_together() {
    let mut world = World::new();
    world.refused = vec!["bad"];
    (10..50).for_each(|number| world.register(with_token(&format!("s{number}"), "bad", &[])));
    assert_eq!(world.sync_with_tokens(Scope::Everything).len(), 1 + 40);
    world.wait(2);
    let repeated: Vec<usize> = (0..4).map(|_| world.sync_with_tokens(Scope::Changed).len()).collect();
    assert_eq!(repeated, [16, 16, 8, 0]);
}

#[test]
fn refusals_of_a_service_are_logged_once_a_minute() {
    let mut world = World::new();
    world.register(with_token("web", "bad", &["w1"]));
    world.register(with_token("api", "bad", &[]));
    let writes = world.difference(Scope::Everything);
    let mut add =
        |at: usize, now| world.local.refusals.add(writes[at].item(), writes[at].refusal("no".into()), now);
    let later = |secs| world.now + Duration::from_secs(secs);
    let table = [
        (1, 0, true),
        (2, 0, true),
        (1, 2, false),
        (2, 59, false),
        (1, 60, true),
        (1, 61, false),
        (2, 61, true),
    ];
    for (at, secs, is_logged) in table {
        assert_eq!(add(at, later(secs)), is_logged, "{} after {secs} s", writes[at].service);
    }
}

#[test]
fn many_changed_checks_of_a_service_are_written_in_few_commands() {
    let mut world = World::new();
    let mut register = |notes: &str| {
        let ttl = Some(DurationText { nanos: 1_000_000_000, text: "1s".into() });
        let checks = (0..600).map(|_| CheckSpec {
            ttl: ttl.clone(),
            notes: Some(notes.into()),
            ..CheckSpec::default()
        });
        let spec =
            ServiceSpec { name: Some("web".into()), checks: checks.collect(), ..ServiceSpec::default() };
        world.local.register_service(spec.build().unwrap(), Source::Api, false);
        let writes = world.sync(Scope::Changed).len();
        assert_eq!(world.difference(Scope::Everything), []);
        writes
    };
    assert_eq!((register("first"), register("second")), (2, 2), "the node and the service, then two parts");
}

#[test]
fn missing_named_ports_are_written_again() {
    let mut world = World::new();
    let ports = Ports::from(vec![NamedPort { name: "http".into(), port: 81, default: true }]);
    world.register(ServiceSpec { ports: ports.clone(), port: None, ..service("web", &[]) }.build().unwrap());
    let stored = |world: &World| world.catalog.node("oak").unwrap().instance("web").unwrap().service.clone();
    world.sync(Scope::Everything);
    let service = Some(Service { ports: Ports::default(), ..Service::clone(&stored(&world)) });
    world.apply(Command::Register(
        Register { node: world.node.clone(), service, ..Register::default() }.into(),
    ));
    assert_eq!(world.sync(Scope::Everything).len(), 1);
    assert_eq!(stored(&world).ports, ports);
    assert_eq!(world.difference(Scope::Everything), []);
}
