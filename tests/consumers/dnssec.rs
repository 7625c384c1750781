//! Tests of signed responses with the validating resolvers Unbound and BIND.
#![cfg(target_os = "linux")]

use std::{
    collections::HashSet,
    fs,
    net::{Ipv4Addr, SocketAddr},
    os::unix::fs::PermissionsExt,
    sync::atomic::{AtomicBool, AtomicUsize, Ordering},
    thread,
};

use hickory_proto::{
    op::{Message, ResponseCode},
    rr::{Name, RecordType},
};

use crate::{
    resolvers::{free_address, start_server},
    support::{
        Agent, DEADLINE, Folder, Process, SetOnDrop, ask_tcp, authority::Authority, exchange_tcp,
        exchange_udp, fresh_address, lictor_path, piped, query_with_edns, require, run, run_cli, spawn,
        unbound::long_timeouts, wait_for,
    },
};

const ZONE: &str = "sd.corp.example";
const DOMAIN: &str = "-domain=sd.corp.example";
const WEB: &str = r#"service { name = "web", address = "10.1.2.3", port = 80 }"#;
const WEB_NAME: &str = "web.service.sd.corp.example.";
/// Instances of the service `many`. They do not fit into one response.
const MANY: usize = 100;

/// The keys `a` and `b`, and the files of resolvers that trust both.
struct Keys(Folder);

struct Resolver {
    process: Process,
    at: SocketAddr,
}

impl Keys {
    fn new() -> Keys {
        let keys = Keys(Folder::new());
        keys.lictor("dns key create a.pem");
        keys.lictor("dns key create b.pem");
        assert_eq!(fs::metadata(keys.0.join("a.pem")).unwrap().permissions().mode() & 0o777, 0o600);
        keys
    }

    fn lictor(&self, line: &str) -> String {
        run(piped(lictor_path()).args(line.split(' ')).current_dir(&self.0)).success()
    }

    fn config(&self, signing: &str, published: &[&str]) -> String {
        let published: Vec<_> = published.iter().map(|key| self.0.join(format!("{key}.pub"))).collect();
        let file = self.0.join(format!("{signing}.pem"));
        format!("lictor {{ dns {{ dnssec {{ key_file = {file:?}, publish = {published:?} }} }} }}\n")
    }

    /// Starts Unbound and BIND, which send their queries for the zone to these agents. They send none to other hosts.
    fn resolvers(&self, agents: &[Ipv4Addr]) -> [Resolver; 2] {
        let records = ["a.pem", "b.pub"].map(|key| self.lictor(&format!("dns key show -zone={ZONE} {key}")));
        self.0.write("anchors", &records.concat());
        let (folder, unbound_at) = (self.0.display(), free_address());
        let stubs: String = agents.iter().map(|agent| format!(" stub-addr: {agent}@8600\n")).collect();
        self.0.write(
            "unbound.conf",
            &format!(
                "server:\n interface: 127.0.0.1\n port: {}\n username: \"\"\n chroot: \"\"\n directory: \"{folder}\"\n \
                 pidfile: \"\"\n use-syslog: no\n do-ip6: no\n do-not-query-localhost: no\n val-log-level: 2\n \
                 trust-anchor-file: anchors\n{}remote-control:\n control-enable: no\n\
                 stub-zone:\n name: \".\"\n{stubs}stub-zone:\n name: \"{ZONE}\"\n{stubs}",
                unbound_at.port(),
                long_timeouts()
            ),
        );
        let unbound =
            start_server(unbound_at, piped("unbound").args(["-d", "-c"]).arg(self.0.join("unbound.conf")));
        let anchors = records.map(|record| {
            let (numbers, digest) = record.trim().split_once(" IN DS ").unwrap().1.rsplit_once(' ').unwrap();
            format!("{ZONE} static-ds {numbers} \"{digest}\";")
        });
        let (servers, bind_at): (String, _) =
            (agents.iter().map(|it| format!("{it}; ")).collect(), free_address());
        self.0.write("root.zone", ". 60 SOA ns. ns. 1 60 60 60 60\n. 60 NS ns.\nns. 60 A 127.0.0.1\n");
        self.0.write(
            "named.conf",
            &format!(
                "options {{ directory \"{folder}\"; pid-file none; session-keyfile none; port 8600; notify no;\n \
                 listen-on port {} {{ 127.0.0.1; }}; listen-on-v6 {{ none; }}; dnssec-validation yes; }};\n\
                 controls {{ }};\ntrust-anchors {{ {} }};\nzone \".\" {{ type primary; file \"root.zone\"; }};\n\
                 zone \"{ZONE}\" {{ type static-stub; server-addresses {{ {servers}}}; }};\n",
                bind_at.port(),
                anchors.concat()
            ),
        );
        let bind = start_server(bind_at, piped("named").args(["-g", "-c"]).arg(self.0.join("named.conf")));
        [Resolver { process: unbound, at: unbound_at }, Resolver { process: bind, at: bind_at }]
    }
}

impl Resolver {
    /// Returns the response, which the resolver must have validated.
    fn ask(&self, name: &str, kind: RecordType) -> Message {
        let response = ask_signed(self.at, name, kind);
        assert!(response.metadata.authentic_data, "{name} {kind}: {response}\n{}", self.process.log());
        response
    }
}

fn query_with_do(name: &str, kind: RecordType) -> Message {
    // The labels may have any bytes.
    let mut query = query_with_edns(".", kind);
    query.queries[0].set_name(Name::from_labels(name.split_terminator('.').map(str::as_bytes)).unwrap());
    query.edns.as_mut().unwrap().set_dnssec_ok(true);
    query
}

/// Sends a query with DO, and repeats it over TCP if the response is truncated.
fn ask_signed(server: SocketAddr, name: &str, kind: RecordType) -> Message {
    let query = query_with_do(name, kind);
    let response = exchange_udp(server, &query, DEADLINE).unwrap();
    match response.metadata.truncation {
        true => exchange_tcp(server, &query.to_vec().unwrap(), DEADLINE).unwrap(),
        false => response,
    }
}

/// Returns the data of the answer records without the signatures, sorted and in lower case.
fn data(message: &Message) -> Vec<String> {
    let records = message.answers.iter().filter(|record| record.record_type() != RecordType::RRSIG);
    let mut data: Vec<String> = records.map(|record| record.data.to_string().to_lowercase()).collect();
    data.sort();
    data
}

fn reload(agent: &Agent, config: &str) {
    agent.folder.write("keys.hcl", config);
    assert_eq!(run_cli(agent, &["reload"]).2, 0, "{}", agent.log());
}

/// Starts a server without a key. It has the catalog of `docs/connect/names.md`, and the services `mixed` and `many`.
fn server_with_catalog(page: &str) -> Agent {
    let example = page.split_once("```hcl\n").unwrap().1.split_once("```").unwrap().0;
    let many = (0..MANY).map(|at| {
        format!("services {{ id = \"m{at}\", name = \"many\", address = \"10.9.0.{at}\", port = 1 }}\n")
    });
    let more = many.collect::<String>() + "services { name = \"mixed\", port = 80 }";
    let server = Agent::start_with(&["-dev", DOMAIN, "-node=Oak"], &[("a.hcl", example), ("b.hcl", &more)]);
    for command in page.lines().filter_map(|line| line.strip_prefix("$ curl -X ")) {
        let (request, body) = command.split_once(" -d '").unwrap();
        let (method, path) = request.split_once(" http://127.0.0.1:8500").unwrap();
        assert_eq!(server.request(method, path, body.trim_end_matches('\'')).0, 200, "{command}");
    }
    register(&server, "mixed");
    // `web.query` is missing. Unbound asks for it first, and would deny all names below it.
    let dotted = r#"{"Name": "geo.web", "Service": {"Service": "web"}}"#;
    assert_eq!(server.request("POST", "/v1/query", dotted).0, 200);
    let count = |services: &serde_json::Value| services.as_object().map_or(0, |services| services.len());
    let is_complete =
        || count(&server.get("/v1/catalog/node/Oak")["Services"]) > count(&server.get("/v1/agent/services"));
    wait_for("all services in the catalog", || is_complete().then_some(()), || server.log());
    server
}

fn register(server: &Agent, service: &str) {
    let service = format!(r#"{{"Service": "{service}", "Port": 80}}"#);
    server.put_ok(
        "/v1/catalog/register",
        &format!(r#"{{"Node": "ash", "Address": "10.0.0.7", "Service": {service}}}"#),
    );
}

/// Only a client agent has the key. It answers from its replica, with the responses of a server, and from a stale replica.
#[test]
fn resolvers_validate_all_names_of_a_client_agent() {
    require!("unbound", "named");
    let (keys, page) = (Keys::new(), fs::read_to_string("docs/connect/names.md").unwrap());
    let mut server = server_with_catalog(&page);
    let (join, config) = (format!("-retry-join={}", server.address), keys.config("a", &[]));
    let agent =
        spawn(fresh_address(), "elm", &["-server=false", "-bootstrap=false", DOMAIN, &join]).running();
    reload(&agent, &config);
    let many = format!("many.service.{ZONE}.");
    let has_replica = || (agent.metric("lictor_replica_bytes") > 0.0).then_some(());
    wait_for("the replica", has_replica, || agent.log());
    let resolvers = keys.resolvers(&[agent.address]);

    let names =
        page.lines().filter_map(|line| line.strip_prefix("| `")?.split_once('`')?.0.strip_suffix("consul"));
    let unusual = ["mixed.service.", "nope.service.", "a.b.nope.node.", "nope.query.", "geo.web.query."];
    let mut questions = Vec::new();
    for name in names.chain(unusual).map(|name| format!("{name}{ZONE}.")) {
        // The resolvers must not deny a type because of the NSEC record for an earlier one.
        for kind in [RecordType::AAAA, RecordType::A, RecordType::SRV, RecordType::TXT] {
            let expected = ask_tcp(server.dns(), &name, kind);
            questions.push((name.clone(), kind, expected.metadata.response_code, data(&expected)));
        }
    }
    assert!(questions.len() > 100);
    let check_names = |resolver: &Resolver, is_forwarded: bool| {
        for (name, kind, code, expected) in &questions {
            let response = resolver.ask(name, *kind);
            // An agent that does not use its replica cannot know whether a prepared query is below this name.
            if is_forwarded && name.starts_with("nope.query.") {
                assert!(
                    data(&response).is_empty() && response.metadata.response_code != ResponseCode::ServFail
                );
                continue;
            }
            assert_eq!(
                (response.metadata.response_code, &data(&response)),
                (*code, expected),
                "{name} {kind}"
            );
        }
        for kind in [RecordType::A, RecordType::SRV] {
            assert!((10..MANY).contains(&data(&resolver.ask(&many, kind)).len()), "{kind}");
        }
        assert_eq!(data(&resolver.ask(&format!("{ZONE}."), RecordType::SOA)).len(), 1);
    };
    for (at, resolver) in resolvers.iter().enumerate() {
        check_names(resolver, false);
        assert_eq!(data(&resolver.ask(&format!("{ZONE}."), RecordType::NS)).len(), 1);
        let drawn: HashSet<String> =
            (0..1000).flat_map(|_| data(&resolver.ask(&many, RecordType::A))).collect();
        assert!(drawn.len() > MANY / 2);
        let (service, name) = (format!("new{at}"), format!("new{at}.service.{ZONE}."));
        let missing = resolver.ask(&name, RecordType::A);
        assert_eq!(missing.metadata.response_code, ResponseCode::NXDomain);
        assert!(
            missing.authorities.iter().all(|record| record.ttl <= 1),
            "a new service is found soon: {missing}"
        );
        register(&server, &service);
        wait_for(&name, || data(&resolver.ask(&name, RecordType::A)).pop(), || resolver.process.log());
        let longest =
            [("a", 63), ("b", 63), ("c", 63), ("d", 37)].map(|(it, count)| it.repeat(count)).join(".");
        for label in ["web\0", "*.other", &longest] {
            assert!(resolver.ask(&format!("{label}.service.{ZONE}."), RecordType::A).answers.is_empty());
        }
        assert_eq!(data(&resolver.ask(WEB_NAME, RecordType::A)).len(), 2);
    }

    reload(&agent, &format!("{config} dns_config {{ allow_stale = false }}"));
    let forwarded = || agent.metric("lictor_dns_duration_seconds_count{source=\"forwarded\"}");
    let before = forwarded();
    let is_forwarded =
        || (!resolvers[0].ask(&many, RecordType::A).answers.is_empty() && forwarded() > before).then_some(());
    wait_for("forwarded queries", is_forwarded, || agent.log());
    resolvers.iter().for_each(|resolver| check_names(resolver, true));

    reload(&agent, &config);
    agent.wait_for_addresses(WEB_NAME, 2, false);
    server.kill();
    agent.wait_for_addresses(WEB_NAME, 2, true);
    for resolver in &resolvers {
        assert_eq!(data(&resolver.ask(&format!("printer.node.{ZONE}."), RecordType::A)), ["10.0.0.9"]);
        let missing = resolver.ask(&format!("gone.service.{ZONE}."), RecordType::A);
        assert_eq!(missing.metadata.response_code, ResponseCode::NXDomain);
    }
}

#[test]
fn rollover_causes_no_failure_and_reveals_no_key() {
    require!("unbound", "named");
    let keys = Keys::new();
    let files = [("keys.hcl", &*keys.config("a", &[])), ("web.hcl", WEB)];
    let agents = [(); 2].map(|()| Agent::start_with(&["-dev", DOMAIN, "-log-level=trace"], &files));
    let published =
        |agent: &Agent| data(&ask_signed(agent.dns(), &format!("{ZONE}."), RecordType::DNSKEY)).len();
    for agent in &agents {
        agent.wait_for_answers(WEB_NAME, RecordType::A, &["A 10.1.2.3"]);
        assert_eq!(published(agent), 1);
        reload(agent, &keys.config("a", &["b"]));
        assert_eq!(published(agent), 2);
    }
    // Starting the resolvers now replaces the wait for the TTL of the DNSKEY records.
    let resolvers = keys.resolvers(&[agents[0].address, agents[1].address]);
    let (rounds, is_done) = (AtomicUsize::new(0), AtomicBool::new(false));
    thread::scope(|scope| {
        let _stop = SetOnDrop(&is_done);
        let queries = scope.spawn(|| {
            while !is_done.load(Ordering::Relaxed) {
                let missing = format!("x{}.service.{ZONE}.", rounds.fetch_add(1, Ordering::Relaxed));
                for resolver in &resolvers {
                    assert_eq!(data(&resolver.ask(WEB_NAME, RecordType::A)), ["10.1.2.3"]);
                    assert_eq!(
                        resolver.ask(&missing, RecordType::A).metadata.response_code,
                        ResponseCode::NXDomain
                    );
                }
            }
        });
        let wait_for_queries = || {
            let goal = rounds.load(Ordering::Relaxed) + 10;
            let is_reached =
                || (rounds.load(Ordering::Relaxed) > goal || queries.is_finished()).then_some(());
            wait_for("queries", is_reached, String::new);
        };
        wait_for_queries();
        for config in [keys.config("b", &["a"]), keys.config("b", &[])] {
            for agent in &agents {
                reload(agent, &config);
                wait_for_queries();
            }
        }
    });
    let agent = &agents[0];
    agent.folder.write("keys.hcl", &keys.config("missing", &[]));
    assert_ne!(run_cli(agent, &["reload"]).2, 0);
    let tag = keys.lictor(&format!("dns key show -zone={ZONE} b.pub")).split(' ').nth(3).unwrap().to_string();
    let response = ask_signed(agent.dns(), WEB_NAME, RecordType::A);
    assert!(response.answers[1].data.to_string().contains(&format!(" {tag} {ZONE}. ")), "{response}");

    fs::write(agent.folder.join("snapshot.gz"), agent.request_bytes("GET", "/v1/snapshot", b"").1).unwrap();
    let snapshot = run(piped("zcat").arg(agent.folder.join("snapshot.gz"))).success();
    let shown = [agent.log(), agent.get("/v1/agent/self").to_string(), snapshot].concat();
    for key in ["a.pem", "b.pem"].map(|file| fs::read_to_string(keys.0.join(file)).unwrap()) {
        // The second line of data has most of the private number.
        assert!(!shown.contains(key.lines().nth(2).unwrap()));
    }
}

/// The second agent is the fallback of the first, and has no key.
#[test]
fn responses_are_signed_on_every_transport() {
    require!("kdig", "delv");
    let (keys, address) = (Keys::new(), fresh_address());
    let fallback = Agent::start_with(&["-dev", DOMAIN], &[("old.hcl", &WEB.replace("web", "old"))]);
    let tls = Authority::new().write_agent_files(&keys.0, address);
    let dns = format!(
        r#"udp_batch = false, fallback = ["{}"], tls {{ listen = ["{address}:8853"] }}"#,
        fallback.dns()
    );
    let more = format!("lictor {{ dns {{ {dns} }} }} ports {{ https = 8501 }} {WEB}");
    let files = [("a.hcl", &*tls), ("b.hcl", &*more), ("keys.hcl", &*keys.config("a", &[]))];
    let agent = Agent::start_at(address, &["-dev", DOMAIN], &files);
    let old = WEB_NAME.replace("web", "old");
    [WEB_NAME, &old].iter().for_each(|name| agent.wait_for_answers(name, RecordType::A, &["A 10.1.2.3"]));
    let output = |line: &str| {
        let (program, arguments) = line.split_once(' ').unwrap();
        run(piped(program).arg(format!("@{address}")).args(arguments.split(' ')).current_dir(&keys.0)).text()
    };
    for transport in ["8600", "8600 +tcp", "8853 +tls-ca=ca.pem +padding", "8501 +https +tls-ca=ca.pem"] {
        let text = output(&format!("kdig -p {transport} +dnssec {WEB_NAME} {old}"));
        assert_eq!(text.matches("RRSIG\tA 13 5 0 ").count(), 2, "{transport}: {text}");
    }
    let record = keys.lictor(&format!("dns key show -zone={ZONE} a.pub"));
    let (numbers, digest) = record.trim().split_once(" IN DS ").unwrap().1.rsplit_once(' ').unwrap();
    keys.0.write("anchor", &format!("trust-anchors {{ {ZONE} static-ds {numbers} \"{digest}\"; }};"));
    for question in [format!("{old} SRV"), format!("{old} AAAA"), format!("none.service.{ZONE} A")] {
        let text = output(&format!("delv -p 8600 -a anchor +root={ZONE} {question}"));
        assert!(text.contains("fully validated"), "{question}: {text}");
    }
}
