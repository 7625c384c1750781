//! Runs the cases in `tests/dns/*.txt`. Each query is sent over every transport, and must get the same
//! response.
//!
//! A case starts with the catalog of `fixture.txt`, changes it and the settings, and then sends queries:
//!
//! ```text
//! == an SRV record has the addresses of its target   title of the case
//! node ash 10.1.0.11 meta:rack=r7                    catalog: node, service, check, gone (removes a node),
//! fleet, services
//! query 1 geo-pay pay ttl=15                         prepared query with this ID; `regexp=` makes it a
//! template
//! node ash 10.1.0.11 at:eu/a                         region and zone; `at=eu/a` for a service, `set locality eu/a`
//! service api on ash ports=http:80,grpc:90           named ports; the first is the default one
//! coordinate ash 0.5                                 network coordinate of a node, in seconds
//! in dc2 node wan1 10.2.0.21                         any of these lines for the catalog of another datacenter
//! entry {"Kind":…,DNS}                               config entry in JSON; `DNS` is the opt-in to traffic rules
//! silent ash birch                                   hosts that gossip finds silent
//! zones tests/zones                                  directory of zone files; the built-in zones are added
//! set udp_answer_limit 8                             setting
//! clock runs                                         for a case that needs a timer; otherwise no time passes
//! recursor one servfail                              behaviour of a recursor, see tests/support/upstream.rs
//! fallback consul aa                                 behaviour of a server of the fallback, in the same way
//! forward corp.example silent                        behaviour of the recursor for this domain, in the same way
//! ask pay.service.consul SRV                         query; options: edns N, ecs NET, tcp, class CH, from
//! IP, do, rd, ad, cd
//! ----
//! NOERROR aa                                         response code and flags
//! answer pay.service.consul. 0 SRV 1 1 7001 …        records in any order; a final * matches any text
//! count answer 3                                     number of records in a section, if they are not listed
//! edns 8192                                          UDP size in the OPT record of the response
//! ecs 00011400 0a01f0                                client subnet: family, prefix, scope, address
//! ede 20                                             extended error
//! why ash pay answered                               why the service `pay` on the node ash is in the response or not
//! why note prefer selects the level zone…            a note of the explanation
//! ```

mod explanations;
mod rules;
mod three_ways;

use std::{
    collections::BTreeMap,
    fs, mem,
    net::IpAddr,
    pin::Pin,
    sync::{Arc, Weak},
    time::Duration,
};

use arc_swap::{ArcSwap, ArcSwapOption};
use hickory_proto::{
    op::{Edns, Message, MessageType, OpCode, Query},
    rr::{DNSClass, Name, RData, Record, RecordType, rdata::opt::EdnsOption},
};
use lictor_catalog::{
    Catalog, Check, Command, Coordinate, EntryWrite, FailedHosts, Locality, Map, NamedPort, Node,
    NodeCoordinate, Proxy, Query as PreparedQuery, QueryWrite, Register, Secret, Service, ServiceAddress,
    Target, Text, Weights,
};
use lictor_dns::{
    AnswerError, CatalogState, Client, Datacenter, Datacenters, ForwardError, ForwardHandler, ForwardedQuery,
    ForwardedResponse, Forwarder, Forwarding, Freshness, Level, Outcome, PendingCatalog, Published,
    Responder, Rights, Server, ServiceTtl, Settings, StaticZones, Strategy, TokenCatalogs, Transport,
    TransportSettings, UnknownDatacenters, View, ZoneFiles,
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpStream, UdpSocket},
    time::timeout,
};
use tokio_util::sync::CancellationToken;
use uuid::Uuid;

use crate::support::upstream::{Script, Upstream};
use crate::support::{DEADLINE, StoppedClock};

/// A case: catalog, settings, and queries with their expected responses.
struct Case {
    title: String,
    file: String,
    catalog: Catalog,
    /// Catalogs of the other datacenters by their names.
    others: BTreeMap<String, Catalog>,
    settings: Settings,
    /// Names and scripts of the recursors, which are started for the case. The name `stub` is the resolver of the host.
    recursors: Vec<(String, Script)>,
    /// Names and scripts of the fallback's servers.
    fallback: Vec<(String, Script)>,
    /// Domains with their own recursor, and its script.
    forward: Vec<(String, Script)>,
    zones: StaticZones,
    hosts: FailedHosts,
    needs_timers: bool,
    queries: Vec<(Question, Vec<String>)>,
}

#[derive(Clone, Debug)]
struct Question {
    line: String,
    packet: Vec<u8>,
    client: Client,
}

#[tokio::test]
async fn all_cases_get_the_expected_responses() {
    let mut files: Vec<_> = fs::read_dir("tests/dns").unwrap().map(|entry| entry.unwrap().path()).collect();
    files.sort();
    let fixture = fs::read_to_string("tests/dns/fixture.txt").unwrap();
    let servers = Servers::start().await;
    let (mut cases, mut marked, mut failures) = (0, 0, Vec::new());
    let mut explained = explanations::Count::default();
    files.retain(|file| file.extension().is_some_and(|extension| extension == "txt"));
    for file in files.iter().filter(|file| !file.ends_with("fixture.txt")) {
        let text = fs::read_to_string(file).unwrap();
        for mut case in read_cases(&file.display().to_string(), &fixture, &text) {
            cases += 1;
            let (recursors, fallback) = (start(&case.recursors).await, start(&case.fallback).await);
            let addrs = |servers: &[Upstream]| servers.iter().map(|server| server.addr.into()).collect();
            case.settings.recursion.recursors = addrs(&recursors);
            for ((name, _), recursor) in case.recursors.iter().zip(&mut case.settings.recursion.recursors) {
                match name.as_str() {
                    "stub" => recursor.protocol = lictor_dns::RecursorProtocol::HostStub,
                    "use-vc" => recursor.protocol = lictor_dns::RecursorProtocol::Tcp,
                    _ => {}
                }
            }
            case.settings.fallback = addrs(&fallback);
            let forward = start(&case.forward).await;
            let domains = case.forward.iter().zip(&forward);
            let domains = domains.map(|((domain, _), server)| (&**domain, vec![server.addr.into()]));
            case.settings.recursion.set_forward(lictor_dns::DomainRecursors::new(domains));
            let case = case;
            let clock = (!case.needs_timers).then(StoppedClock::stop);
            servers.copied.store(Some(Arc::new(copy_of(&case.catalog))));
            for (question, lines) in &case.queries {
                let (reasons, expected): (Vec<String>, Vec<String>) =
                    lines.iter().cloned().partition(|line| line.starts_with("why "));
                let expected = &expected;
                let replies = match &clock {
                    Some(clock) => clock.run(&case.title, servers.ask_all(&case, question)).await,
                    None => servers.ask_all(&case, question).await,
                };
                for (at, (transport, reply)) in replies.into_iter().enumerate() {
                    let outdated = expected_without_servers(expected, reply.as_deref());
                    let is_marked = outdated.last().is_some_and(|line| STALE.contains(&&**line));
                    marked += usize::from(is_marked);
                    let limited = limited_ttls(&outdated);
                    let expected = match transport {
                        // Records from zone files and recursors keep their TTLs.
                        WITHOUT_SERVERS
                            if compare(reply.as_deref(), &outdated, case.catalog.index()).is_ok() =>
                        {
                            &outdated
                        }
                        WITHOUT_SERVERS => &limited,
                        _ => expected,
                    };
                    let compared = compare(reply.as_deref(), expected, case.catalog.index());
                    let explained = compared.and_then(|()| match &reply {
                        Some(reply) if at < 2 => explained.check(&case, question, reply, &reasons),
                        _ => Ok(()),
                    });
                    if let Err(failure) = explained {
                        let Case { file, title, .. } = &case;
                        failures.push(format!(
                            "{file}: {title}\n  {} over {transport}\n{failure}",
                            question.line
                        ));
                    }
                }
            }
        }
    }
    servers.stop().await;
    assert!(cases > 100 && marked > 20, "{cases} cases were found, and {marked} responses were marked");
    assert!(failures.is_empty(), "{} failures\n\n{}", failures.len(), failures.join("\n\n"));
    explained.assert_enough();
}

async fn start(scripts: &[(String, Script)]) -> Vec<Upstream> {
    let mut servers = Vec::new();
    for (_, script) in scripts {
        servers.push(Upstream::start(script.clone()).await);
    }
    servers
}

fn read_cases(file: &str, fixture: &str, text: &str) -> Vec<Case> {
    let mut cases: Vec<Case> = Vec::new();
    let (mut waiting, mut expected): (Vec<Question>, Option<Vec<String>>) = (Vec::new(), None);
    for line in
        text.lines().chain(["== end"]).map(|line| line.split(" #").next().unwrap_or_default().trim_end())
    {
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        let (title, asked) = (line.strip_prefix("== "), line.strip_prefix("ask "));
        if let (Some(case), true) = (cases.last_mut(), title.or(asked).is_some())
            && let Some(expected) = expected.take()
        {
            case.queries.extend(waiting.drain(..).map(|question| (question, expected.clone())));
        }
        match (title, asked, &mut expected) {
            (Some(title), ..) => {
                assert!(waiting.is_empty(), "{file}: before {title}: a query without an expected response");
                cases.push(Case::new(file, title, fixture));
            }
            (_, Some(asked), _) => waiting.push(question(asked)),
            _ if line == "----" => expected = Some(Vec::new()),
            (.., Some(expected)) => expected.push(line.to_string()),
            _ => cases.last_mut().expect("a case begins with ==").state(line),
        }
    }
    cases.pop();
    cases
}

impl Case {
    fn new(file: &str, title: &str, fixture: &str) -> Self {
        let (catalog, settings) = (Catalog::default(), Settings::default());
        let mut case = Case {
            title: title.into(),
            file: file.into(),
            catalog,
            others: BTreeMap::new(),
            settings,
            zones: StaticZones::default(),
            hosts: FailedHosts::default(),
            recursors: Vec::new(),
            fallback: Vec::new(),
            forward: Vec::new(),
            needs_timers: false,
            queries: Vec::new(),
        };
        fixture
            .lines()
            .filter(|line| !line.is_empty() && !line.starts_with('#'))
            .for_each(|line| case.state(line));
        case
    }

    /// Returns the other datacenters with a replica of each.
    fn datacenters(&self) -> Datacenters {
        let with_replica = |(name, catalog): (&String, &Catalog)| {
            let datacenter = Datacenter::new(name);
            datacenter.catalog.store(Some(Arc::new(copy_of(catalog))));
            Arc::new(datacenter)
        };
        Datacenters::new(self.others.iter().map(with_replica), UnknownDatacenters::Missing)
    }

    /// Runs a line that changes the catalog or the settings.
    fn state(&mut self, line: &str) {
        let words: Vec<&str> = line.split(' ').filter(|word| !word.is_empty()).collect();
        match words.as_slice() {
            ["in", datacenter, ..] => {
                let own =
                    mem::replace(&mut self.catalog, self.others.remove(*datacenter).unwrap_or_default());
                self.state(&words[2..].join(" "));
                self.others.insert((*datacenter).into(), mem::replace(&mut self.catalog, own));
            }
            ["node", name, address, rest @ ..] => self.node(name, address, rest),
            ["service", name, "on", node, rest @ ..] => self.service(name, node, rest),
            ["check", id, "on", node, status] => self.check(id, node, "", status),
            ["check", id, "on", node, "of", service, status] => self.check(id, node, service, status),
            ["gone", node] => {
                let command = Command::Deregister { node: (*node).into(), target: Target::Node };
                self.apply(command);
            }
            ["fleet", count, meta @ ..] => {
                for number in 0..count.parse::<u32>().unwrap() {
                    let name = format!("f{number:04}");
                    self.node(&name, &format!("10.8.{}.{}", number / 200, number % 200 + 1), meta);
                    self.service("fleet", &name, &["port=80"]);
                }
            }
            ["query", id, name, service, rest @ ..] => self.query(id, name, service, rest),
            ["coordinate", node, x] => {
                let mut coordinate = Coordinate::origin();
                Arc::make_mut(&mut coordinate.vec)[0] = x.parse().unwrap();
                let coordinate = NodeCoordinate { node: (*node).into(), segment: "".into(), coordinate };
                self.apply(Command::Coordinates(vec![coordinate]));
            }
            [kind @ ("recursor" | "fallback" | "forward"), name, script @ ..] => {
                let servers = match *kind {
                    "recursor" => &mut self.recursors,
                    "fallback" => &mut self.fallback,
                    _ => &mut self.forward,
                };
                let at = servers.iter().position(|(known, _)| known == name).unwrap_or_else(|| {
                    servers.push(((*name).into(), Script::default()));
                    servers.len() - 1
                });
                servers[at].1.add(&script.join(" "));
            }
            ["services", count] => {
                for number in 0..count.parse::<u32>().unwrap() {
                    self.service(&format!("type-{number:03}"), "birch", &["port=80"]);
                }
            }
            ["entry", ..] => {
                let json = words[1..].join(" ").replace(",DNS", r#","Meta":{"lictor-dns":"true"}"#);
                let write = EntryWrite::parse("dc1", &json).unwrap_or_else(|error| panic!("{line}: {error}"));
                self.apply(Command::ConfigEntries(write));
            }
            ["zones", directory] => {
                let mut files = ZoneFiles::default();
                files.read(&[directory.into()], &["consul."], true);
                self.zones = files.zones(self.recursors.is_empty());
            }
            ["silent", nodes @ ..] => {
                let silent = nodes.iter().map(|node| (lictor_catalog::fold_key(&(*node).into()), None));
                self.hosts = FailedHosts::default().with_silent(silent.collect());
            }
            ["clock", "runs"] => self.needs_timers = true,
            ["set", key, value] => self.set(key, value),
            _ => panic!("{}: {}: not understood: {line}", self.file, self.title),
        }
    }

    fn apply(&mut self, command: Command) {
        let applied = self.catalog.apply(command).0;
        applied.unwrap_or_else(|refusal| panic!("{}: {}: {refusal}", self.file, self.title));
    }

    fn node(&mut self, name: &str, address: &str, rest: &[&str]) {
        let mut node =
            Node { name: spaced(name).as_str().into(), datacenter: "dc1".into(), ..Node::default() };
        node.address = if address == "-" { "".into() } else { address.into() };
        let (mut tags, mut meta) = (Vec::new(), Vec::new());
        for word in rest {
            let (kind, pair) = word.split_once(':').expect("kind:key=value");
            let (key, value) = pair.split_once('=').unwrap_or((pair, ""));
            match kind {
                "tag" => tags.push((key, Text::from(value))),
                "meta" => meta.push((key, Text::from(spaced(value).as_str()))),
                "at" => node.locality = Some(locality(pair).into()),
                "id" => node.id = Some(pair.parse().unwrap()),
                _ => panic!("{word}"),
            }
        }
        node.tagged_addresses = (!tags.is_empty()).then(|| tags.into_iter().collect::<Map<Text>>());
        node.meta = (!meta.is_empty()).then(|| meta.into_iter().collect());
        self.apply(Command::Register(Box::new(Register { node, ..Register::default() })));
    }

    fn service(&mut self, name: &str, node: &str, rest: &[&str]) {
        let mut service = Service { id: name.into(), name: name.into(), ..Service::default() };
        let mut tagged = Vec::new();
        for word in rest {
            let (key, value) = word.split_once('=').expect("key=value");
            match key {
                "id" => service.id = value.into(),
                "port" => service.port = value.parse().unwrap(),
                "ports" => {
                    let named = |(at, text): (usize, &str)| {
                        let (name, port) = text.split_once(':').expect("NAME:PORT");
                        NamedPort { name: name.into(), port: port.parse().unwrap(), default: at == 0 }
                    };
                    service.ports = Vec::from_iter(value.split(',').enumerate().map(named)).into();
                    service.port = service.ports[0].port;
                }
                "address" => service.address = value.into(),
                "tags" => service.tags = value.split(',').map(Text::from).collect(),
                "at" => service.locality = Some(locality(value).into()),
                "kind" => service.kind = value.into(),
                "destination" => {
                    let proxy = Proxy { destination: value.into(), ..Proxy::default() };
                    service.proxy = Some(Arc::new(proxy));
                }
                "weights" => {
                    let (passing, warning) = value.split_once('/').unwrap();
                    service.weights =
                        Weights { passing: passing.parse().unwrap(), warning: warning.parse().unwrap() };
                }
                tag => {
                    let (address, port) = match value.parse::<std::net::SocketAddr>() {
                        Ok(address) => (address.ip().to_string(), address.port()),
                        Err(_) => (value.to_string(), 1),
                    };
                    let address = address.as_str().into();
                    tagged.push((tag.to_string(), ServiceAddress { address, port }));
                }
            }
        }
        service.tagged_addresses = (!tagged.is_empty()).then(|| tagged.into_iter().collect());
        self.on(node, Some(service), vec![]);
    }

    fn query(&mut self, id: &str, name: &str, service: &str, rest: &[&str]) {
        let id = Uuid::from_u128(id.parse().unwrap());
        let mut query = PreparedQuery { id, name: name.into(), ..PreparedQuery::default() };
        query.service.service = service.into();
        for word in rest {
            let (key, value) = word.split_once('=').expect("key=value");
            match key {
                "ttl" => query.ttl_secs = Some(value.parse().unwrap()),
                "near" => query.service.near = value.into(),
                "token" => query.token = value.into(),
                "tags" => query.service.tags = Some(value.split(',').map(Text::from).collect()),
                "only_passing" => query.service.only_passing = value == "true",
                "ignore" => query.service.ignore_checks = Some(value.split(',').map(Text::from).collect()),
                "rack" => query.service.node_meta = Some([("rack", Text::from(value))].into_iter().collect()),
                "connect" => query.service.connect = value == "true",
                "nearest" => query.service.failover.nearest = value.parse().unwrap(),
                "failover" => {
                    let names = value.split(',').map(Text::from).collect();
                    query.service.failover.datacenters = Some(names);
                }
                "regexp" => {
                    query.template.kind = "name_prefix_match".into();
                    query.template.regexp = value.into();
                }
                _ => panic!("{word}"),
            }
        }
        self.apply(Command::Query(QueryWrite::Create(query.into())));
    }

    fn check(&mut self, id: &str, node: &str, service: &str, status: &str) {
        let check =
            Check { id: id.into(), service_id: service.into(), status: status.into(), ..Check::default() };
        self.on(node, None, vec![check]);
    }

    fn on(&mut self, node: &str, service: Option<Service>, checks: Vec<Check>) {
        let node = Node { name: spaced(node).as_str().into(), ..Node::default() };
        self.apply(Command::Register(Box::new(Register { node, skip_node_update: true, service, checks })));
    }

    fn set(&mut self, key: &str, value: &str) {
        let settings = &mut self.settings;
        let secs = |text: &str| match text.strip_suffix("ms") {
            Some(millis) => Duration::from_millis(millis.parse().unwrap()),
            None => Duration::from_secs(text.trim_end_matches('s').parse().unwrap()),
        };
        match key {
            "only_passing" => settings.only_passing = value == "true",
            "enable_truncate" => settings.enable_truncate = value == "true",
            "failover" => settings.failover = value.split(',').map(String::from).collect(),
            "wan_addresses" => settings.wan_addresses = value == "true",
            "disable_compression" => settings.disable_compression = value == "true",
            "node_meta_txt" => settings.node_meta_txt = value == "true",
            "udp_answer_limit" => settings.udp_answer_limit = value.parse().unwrap(),
            "a_record_limit" => settings.a_record_limit = value.parse().unwrap(),
            "zone_of" => settings.authority.datacenter = Some(value.into()),
            "name_servers" => settings.authority.name_servers = value.split(',').map(String::from).collect(),
            "mailbox" => settings.authority.mailbox = Some(value.into()),
            "node" => settings.node = value.into(),
            "locality" => settings.locality = locality(value),
            "prefer" => {
                let pairs = value.split(',').map(|pair| pair.split_once('=').unwrap());
                settings.prefer =
                    pairs.map(|(key, level)| (key.to_string(), Level::from_name(level).unwrap())).collect();
            }
            "alt_domain" => settings.alt_domain = Some(format!("{value}.")),
            "domain" => settings.domain = format!("{value}."),
            "node_ttl" => settings.node_ttl = secs(value),
            "min_ttl" => settings.soa.min_ttl_secs = Some(value.parse().unwrap()),
            "recursor_timeout" => settings.recursion.timeout = secs(value),
            "recursion_negative_ttl_max" => settings.recursion.set_negative_ttl_max(secs(value)),
            "recursor_strategy" => {
                settings.recursion.strategy =
                    if value == "random" { Strategy::Random } else { Strategy::Sequential };
            }
            "recursion_from" => {
                settings.recursion.from = vec![value.parse::<lictor_catalog::Network>().unwrap()]
            }
            "reverse" => {
                settings.reverse = value.split(',').map(|network| network.parse().unwrap()).collect();
            }
            "udp_bytes_max_loopback" => settings.udp_bytes_max_loopback = value.parse().unwrap(),
            "udp_bytes_max_private" => settings.udp_bytes_max_private = value.parse().unwrap(),
            "service_ttl" => {
                let pairs = value.split(',').map(|pair| pair.split_once('=').unwrap());
                settings.service_ttl =
                    pairs.map(|(key, ttl)| (key.to_string(), secs(ttl))).collect::<ServiceTtl>();
            }
            _ => panic!("no such setting: {key}"),
        }
    }
}

/// Parses `REGION/ZONE`.
fn locality(text: &str) -> Locality {
    let (region, zone) = text.split_once('/').expect("region/zone");
    Locality { region: region.into(), zone: zone.into() }
}

/// Replaces `~` by a space, because lines are split at spaces.
fn spaced(word: &str) -> String {
    word.replace('~', " ")
}

/// Parses `NAME TYPE option …` or `hex BYTES …`.
fn question(line: &str) -> Question {
    let words: Vec<&str> = line.split_whitespace().collect();
    let loopback = "127.0.0.1".parse().unwrap();
    let mut client = Client { transport: Transport::Udp, ip: loopback };
    if words[0] == "hex" {
        let digits: String = words[1..].concat();
        let packet =
            (0..digits.len()).step_by(2).map(|at| u8::from_str_radix(&digits[at..at + 2], 16).unwrap());
        return Question { line: line.into(), packet: packet.collect(), client };
    }
    let name = if words[0] == "." { ".".to_string() } else { format!("{}.", words[0].trim_end_matches('.')) };
    let labels = name.trim_end_matches('.').split('.').filter(|label| !label.is_empty());
    let name = Name::from_labels(labels.map(|label| spaced(label).into_bytes())).unwrap();
    let kind = words[1]
        .parse()
        .unwrap_or_else(|_| RecordType::from(words[1].trim_start_matches("TYPE").parse::<u16>().unwrap()));
    let mut query = Query::query(name, kind);
    let mut message = Message::new(4242, MessageType::Query, OpCode::Query);
    let mut options = words[2..].iter();
    let mut edns: Option<Edns> = None;
    while let Some(option) = options.next() {
        match *option {
            "tcp" => client.transport = Transport::Tcp,
            "rd" => message.metadata.recursion_desired = true,
            "ad" => message.metadata.authentic_data = true,
            "cd" => message.metadata.checking_disabled = true,
            "class" => {
                let class = options.next().unwrap();
                query.set_query_class(class.parse().unwrap_or(DNSClass::CH));
            }
            "from" => client.ip = options.next().unwrap().parse::<IpAddr>().unwrap(),
            "edns" => {
                let own = edns.get_or_insert_with(Edns::new);
                own.set_max_payload(options.next().unwrap().parse().unwrap());
            }
            "version" => {
                let version = options.next().unwrap().parse().unwrap();
                edns.get_or_insert_with(Edns::new).set_version(version);
            }
            "do" => {
                edns.get_or_insert_with(Edns::new).set_dnssec_ok(true);
            }
            "ecs" => {
                let subnet = options.next().unwrap().parse().unwrap();
                edns.get_or_insert_with(Edns::new).options_mut().insert(EdnsOption::Subnet(subnet));
            }
            "opcode" => message.metadata.op_code = OpCode::from_u8(options.next().unwrap().parse().unwrap()),
            other => panic!("no such option: {other}"),
        }
    }
    message.add_query(query);
    message.edns = edns;
    Question { line: line.into(), packet: message.to_vec().unwrap(), client }
}

/// Compares a response with the expected lines. `{index}` in them is the index of the catalog.
fn compare(reply: Option<&[u8]>, expected: &[String], index: u64) -> Result<(), String> {
    let expected: Vec<String> =
        expected.iter().map(|line| line.replace("{index}", &index.to_string())).collect();
    let Some(reply) = reply else {
        return if expected == ["silence"] { Ok(()) } else { Err("    no reply".into()) };
    };
    let message = match Message::from_vec(reply) {
        Ok(message) => message,
        Err(error) => return Err(format!("    a malformed response: {error}: {reply:02x?}")),
    };
    let given = given(&message);
    let (counts, mut wanted): (Vec<&String>, Vec<&String>) =
        expected.iter().partition(|line| line.starts_with("count "));
    let counted: Vec<(&str, usize)> = counts
        .iter()
        .map(|line| {
            line["count ".len()..]
                .split_once(' ')
                .map(|(section, count)| (section, count.parse().unwrap()))
                .unwrap()
        })
        .collect();
    let mut left: Vec<&String> = given.iter().collect();
    for (section, count) in &counted {
        let before = left.len();
        left.retain(|line| !line.starts_with(&format!("{section} ")));
        if before - left.len() != *count {
            return Err(format!(
                "    {} of {section}, not {count}\n    {}",
                before - left.len(),
                given.join("\n    ")
            ));
        }
    }
    wanted.retain(|want| {
        let fits = |line: &&String| match want.strip_suffix('*') {
            Some(start) => line.starts_with(start),
            None => line == want,
        };
        match left.iter().position(fits) {
            Some(at) => {
                left.remove(at);
                false
            }
            None => true,
        }
    });
    if wanted.is_empty() && left.is_empty() {
        return Ok(());
    }
    let marked = |mark: &str, lines: &[&String]| {
        lines.iter().map(|line| format!("    {mark} {line}\n")).collect::<String>()
    };
    Err(format!("{}{}", marked("missing", &wanted), marked("extra  ", &left)))
}

/// Describes a response in the format of the expected lines.
fn given(message: &Message) -> Vec<String> {
    let head = &message.metadata;
    // 16 is BADVERS in an OPT record, and BADSIG elsewhere (RFC 6895 §2.3).
    let mut first = match u16::from(head.response_code) {
        16 => "BADVERS".to_string(),
        _ => format!("{:?}", head.response_code).to_uppercase(),
    };
    for (set, word) in [
        (head.authoritative, " aa"),
        (head.truncation, " tc"),
        (head.recursion_available, " ra"),
        (head.recursion_desired, " rd"),
        (head.authentic_data, " ad"),
        (head.checking_disabled, " cd"),
    ] {
        if set {
            first.push_str(word);
        }
    }
    let mut lines = vec![first];
    let sections = [
        ("answer", &message.answers),
        ("authority", &message.authorities),
        ("additional", &message.additionals),
    ];
    for (section, records) in sections {
        lines.extend(records.iter().map(|record| format!("{section} {}", shown(record))));
    }
    if message.queries.is_empty() {
        lines.push("no question".into());
    }
    if let Some(edns) = &message.edns {
        let dnssec = if edns.flags().dnssec_ok { " do" } else { "" };
        lines.push(format!("edns {}{dnssec}", edns.max_payload()));
        for (code, option) in edns.options().as_ref() {
            let bytes: Vec<u8> = Vec::<u8>::try_from(option).unwrap_or_default();
            lines.push(match u16::from(*code) {
                8 => format!("ecs {}", bytes.iter().map(|byte| format!("{byte:02x}")).collect::<String>()),
                15 => format!("ede {}", u16::from_be_bytes([bytes[0], bytes[1]])),
                other => format!("option {other}"),
            });
        }
    }
    lines
}

fn shown(record: &Record) -> String {
    let class =
        if record.dns_class == DNSClass::IN { String::new() } else { format!(" {}", record.dns_class) };
    let data = match &record.data {
        RData::TXT(text) => {
            let strings =
                text.txt_data.iter().map(|string| format!("\"{}\"", String::from_utf8_lossy(string)));
            strings.collect::<Vec<_>>().join(" ")
        }
        data => data.to_string(),
    };
    let line = format!("{} {}{class} {} {data}", record.name, record.ttl, record.record_type());
    line.trim_end().to_string()
}

/// Returns the replica that a client agent has.
fn copy_of(catalog: &Catalog) -> Catalog {
    let mut copy = Catalog::default();
    let rows = catalog.row_keys().filter_map(|key| catalog.replica_row(&key));
    copy.merge(Uuid::nil(), &catalog.indexes(), rows).unwrap();
    copy
}

/// Name of a client agent that reaches no server.
const WITHOUT_SERVERS: &str = "a client agent without servers";
/// Its responses to these queries differ: only servers know distances, and the extended error needs the space of a
/// record.
const DIFFERENT_WITHOUT_SERVERS: [&str; 2] = ["agent.query.consul ", "fleet.service.consul "];

/// Extended errors of responses that may be outdated, and of names that may exist in the meantime.
const STALE: [&str; 2] = ["ede 3", "ede 19"];

/// Returns the expected response with TTLs of at most 30 s.
fn limited_ttls(expected: &[String]) -> Vec<String> {
    let limited = |line: &String| {
        let mut words: Vec<&str> = line.split(' ').collect();
        if words.len() > 3 && words[2].parse().is_ok_and(|ttl: u32| ttl > 30) {
            words[2] = "30";
        }
        words.join(" ")
    };
    expected.iter().map(limited).collect()
}

/// Returns the expected response of a client agent that reaches no server. If it comes from the catalog, it may be
/// marked.
fn expected_without_servers(expected: &[String], reply: Option<&[u8]>) -> Vec<String> {
    let reply = reply.and_then(|reply| Message::from_vec(reply).ok());
    let mark = reply.and_then(|reply| given(&reply).into_iter().find(|line| STALE.contains(&&**line)));
    let expected = expected.iter().filter(|line| mark.is_none() || !line.starts_with("ede "));
    expected.cloned().chain(mark.clone()).collect()
}

/// Queries whose CNAMEs lead from the catalog into a zone file or back. Agents without a catalog do not
/// follow them (`docs/dns/zones.md`).
const BETWEEN_CATALOG_AND_ZONES: [&str; 11] = [
    "green.pay.svc.corp.example ",
    "shop.apps.corp.example ",
    "pay.corp.example ",
    "topay.corp.example ",
    "gone.corp.example ",
    "ext.corp.example ",
    "fleet.corp.example ",
    "db.service.consul ",
    "dbs.service.consul ",
    "nodb.service.consul ",
    "far.node.consul ",
];

type ForwardResult = Pin<Box<dyn Future<Output = Result<ForwardedResponse, ForwardError>> + Send>>;

/// Forwards queries to a server in the same process.
struct LocalForwarder(Arc<ForwardHandler>);

impl Forwarder for LocalForwarder {
    fn ask(&self, query: ForwardedQuery) -> ForwardResult {
        let server = self.0.clone();
        Box::pin(async move {
            let response = server.answer(query).await.map_err(|error| match error {
                AnswerError::InvalidToken(reason) => ForwardError::Forbidden(reason),
                AnswerError::InvalidQuery(reason) => ForwardError::Failed(reason),
            })?;
            response.ok_or_else(|| ForwardError::Failed("the server is starting".into()))
        })
    }
}

struct NoServer;

impl Forwarder for NoServer {
    fn ask(&self, _: ForwardedQuery) -> ForwardResult {
        Box::pin(std::future::ready(Err(ForwardError::Failed("no server responds".into()))))
    }
}

/// The datacenter of the cases, and the others. Each server finds the earlier ones nearer.
const DATACENTERS: [&str; 4] = ["dc1", "dc2", "dc3", "port"];

/// Forwards queries to servers of the [`DATACENTERS`], which are in the same process and have no replicas.
struct DatacenterForwarder(BTreeMap<String, (Published, Arc<ForwardHandler>)>);

/// The forwarder of these servers themselves.
struct Between(Weak<DatacenterForwarder>);

impl DatacenterForwarder {
    fn new() -> Arc<Self> {
        Arc::new_cyclic(|all| {
            let server = |name: &str| {
                let settings = Settings { datacenter: name.into(), ..Settings::default() };
                let settings = Arc::new(ArcSwap::from_pointee(settings));
                let others = DATACENTERS.iter().filter(|other| **other != name);
                let others = others.map(|other| Arc::new(Datacenter::new(other)));
                let datacenters =
                    Arc::new(ArcSwap::from_pointee(Datacenters::new(others, UnknownDatacenters::Missing)));
                let published = Published { settings, datacenters, ..Published::default() };
                let handler =
                    Arc::new(ForwardHandler::new(published.clone(), Arc::new(Between(all.clone()))));
                (name.to_string(), (published, handler))
            };
            DatacenterForwarder(DATACENTERS.map(server).into())
        })
    }
}

impl Forwarder for Between {
    fn ask(&self, query: ForwardedQuery) -> ForwardResult {
        self.0.upgrade().expect("the servers are running").ask(query)
    }
}

impl Forwarder for DatacenterForwarder {
    fn ask(&self, query: ForwardedQuery) -> ForwardResult {
        LocalForwarder(self.0[&*query.datacenter].1.clone()).ask(query)
    }
}

/// DNS servers with different transports. They share the catalog and settings, which are replaced for each
/// case.
struct Servers {
    published: Published,
    batch: std::net::SocketAddr,
    plain: std::net::SocketAddr,
    /// Address of a server that has no replicas of other datacenters.
    without_replicas: std::net::SocketAddr,
    /// Servers of the other datacenters.
    others: Arc<DatacenterForwarder>,
    /// Address of an agent without a catalog, which forwards queries.
    forwarding: std::net::SocketAddr,
    /// The replica on the next two agents.
    copied: Arc<ArcSwapOption<Catalog>>,
    /// Address of a client agent with a replica.
    copying: std::net::SocketAddr,
    /// Address of a client agent with a replica that reaches no server.
    outdated: std::net::SocketAddr,
    stop: CancellationToken,
    tasks: tokio::task::JoinSet<()>,
}

impl Servers {
    async fn start() -> Self {
        let published = Published::default();
        let (stop, mut tasks) = (CancellationToken::new(), tokio::task::JoinSet::new());
        let mut bind = |udp_batch, published: &Published, with: &dyn Fn(Server) -> Server| {
            let transports = TransportSettings::new(&Settings { udp_batch, ..Settings::default() });
            let server =
                Server::bind(&[([127, 0, 0, 1], 0).into()], Default::default(), &transports).unwrap();
            let addr = server.addrs()[0];
            let (published, stop) = (published.clone(), stop.clone());
            let server = with(server);
            tasks.spawn(async move { server.run(published, stop).await.unwrap() });
            addr
        };
        let others = DatacenterForwarder::new();
        let with_others = |server: Server| server.with_datacenter_forwarder(others.clone());
        let (batch, plain) = (bind(true, &published, &with_others), bind(false, &published, &with_others));
        let without_replicas = |unknown| {
            let datacenters = DATACENTERS[1..].iter().map(|name| Arc::new(Datacenter::new(name)));
            Arc::new(ArcSwap::from_pointee(Datacenters::new(datacenters, unknown)))
        };
        let alone = Published {
            datacenters: without_replicas(UnknownDatacenters::Missing),
            counters: Arc::default(),
            ..published.clone()
        };
        let datacenters = without_replicas(UnknownDatacenters::Forwarded);
        let without_replicas = bind(true, &alone, &with_others);
        let none =
            Published { catalog: Arc::default(), counters: Arc::default(), datacenters, ..published.clone() };
        let handler = Arc::new(ForwardHandler::new(alone, others.clone()));
        let with_server = |server: Server| server.with_forwarder(Arc::new(LocalForwarder(handler.clone())));
        let forwarding = bind(true, &none, &with_server);
        let copied = Arc::<ArcSwapOption<Catalog>>::default();
        let copy = Published { catalog: copied.clone(), counters: Arc::default(), ..none };
        let copying = bind(true, &copy, &with_server);
        let freshness = Arc::new(Freshness::new(CatalogState::Stale));
        let old = Published { freshness, counters: Arc::default(), ..copy };
        let outdated = bind(true, &old, &|server| server.with_forwarder(Arc::new(NoServer)));
        Servers {
            published,
            batch,
            plain,
            without_replicas,
            others,
            forwarding,
            copied,
            copying,
            outdated,
            stop,
            tasks,
        }
    }

    /// Sends a query over every transport, and returns the responses.
    async fn ask_all(&self, case: &Case, question: &Question) -> Vec<(&'static str, Option<Vec<u8>>)> {
        let Case { catalog, settings, zones, .. } = case;
        let mut replies = Vec::new();
        let mut silent = false;
        let (datacenters, current) = (case.datacenters(), CatalogState::Current);
        for (name, mut responder) in
            [("precomputed tables", Responder::new(1)), ("the general code", Responder::without_tables(2))]
        {
            let mut out = Vec::new();
            let view =
                View { datacenters: &datacenters, ..View::new(Some(catalog), settings, zones, current) };
            let view = View { failed_hosts: Some(&case.hosts), ..view };
            match responder.respond(&view, &question.client, &question.packet, &mut out) {
                Outcome::Answered => replies.push((name, Some(out))),
                Outcome::NoResponse => replies.push((name, None)),
                // The servers below wait for the missing data, but only loopback reaches them.
                Outcome::Deferred(_) if question.client.ip.is_loopback() => {}
                Outcome::Deferred(_) => replies.push((name, None)),
            }
            silent = replies.last().is_some_and(|(_, reply)| reply.is_none());
        }
        if !question.client.ip.is_loopback() {
            return replies;
        }
        self.published.catalog.store(Some(Arc::new(catalog.clone())));
        self.published.settings.store(Arc::new(settings.clone()));
        self.published.zones.store(Arc::new(zones.clone()));
        self.published.failed_hosts.store(Arc::new(case.hosts.clone()));
        self.published.freshness.set_has_corrections(!case.hosts.is_empty());
        self.published.datacenters.store(Arc::new(datacenters));
        for (name, (published, _)) in &self.others.0 {
            let catalog = if name == "dc1" { Some(catalog) } else { case.others.get(name) };
            let catalog = catalog.cloned().unwrap_or_default();
            published.catalog.store(Some(Arc::new(catalog)));
        }
        let of_zones = case.file.ends_with("/zones.txt");
        let is_forwarded =
            !of_zones || !BETWEEN_CATALOG_AND_ZONES.iter().any(|name| question.line.starts_with(name));
        match question.client.transport {
            Transport::Tcp => {
                replies.push(("TCP", tcp(self.batch, &question.packet, silent).await));
                let reply = tcp(self.without_replicas, &question.packet, silent).await;
                replies.push(("TCP, without replicas of other datacenters", reply));
                replies.push(("TCP, from a copy", tcp(self.copying, &question.packet, silent).await));
                replies.push((WITHOUT_SERVERS, tcp(self.outdated, &question.packet, silent).await));
                if is_forwarded {
                    replies.push(("TCP, forwarded", tcp(self.forwarding, &question.packet, silent).await));
                }
            }
            Transport::Udp => {
                replies.push(("UDP in batches", udp(self.batch, &question.packet, silent).await));
                let reply = udp(self.without_replicas, &question.packet, silent).await;
                replies.push(("UDP, without replicas of other datacenters", reply));
                replies.push(("UDP, from a copy", udp(self.copying, &question.packet, silent).await));
                replies.push((WITHOUT_SERVERS, udp(self.outdated, &question.packet, silent).await));
                replies.push(("UDP packet by packet", udp(self.plain, &question.packet, silent).await));
                if is_forwarded {
                    replies.push(("UDP, forwarded", udp(self.forwarding, &question.packet, silent).await));
                }
            }
        }
        // Client agents have no replicas of other datacenters.
        let is_elsewhere = case.file.ends_with("datacenters.txt");
        if is_elsewhere || DIFFERENT_WITHOUT_SERVERS.iter().any(|name| question.line.starts_with(name)) {
            replies.retain(|(name, _)| *name != WITHOUT_SERVERS);
        }
        replies
    }

    async fn stop(mut self) {
        self.stop.cancel();
        while let Some(ended) = self.tasks.join_next().await {
            ended.unwrap();
        }
    }
}

/// Sends a query over UDP. If no response is expected, a second query shows that the first one did not get
/// any.
async fn udp(server: std::net::SocketAddr, packet: &[u8], silent: bool) -> Option<Vec<u8>> {
    let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    socket.connect(server).await.unwrap();
    socket.send(packet).await.unwrap();
    let known = [0xab, 0xcd, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0];
    if silent {
        socket.send(&known).await.unwrap();
    }
    let mut reply = vec![0; 65535];
    let length = timeout(DEADLINE, socket.recv(&mut reply)).await.expect("a reply in time").unwrap();
    reply.truncate(length);
    (!silent || reply[..2] != known[..2]).then_some(reply)
}

async fn tcp(server: std::net::SocketAddr, packet: &[u8], silent: bool) -> Option<Vec<u8>> {
    let mut stream = TcpStream::connect(server).await.unwrap();
    let framed = |packet: &[u8]| [&(packet.len() as u16).to_be_bytes()[..], packet].concat();
    stream.write_all(&framed(packet)).await.unwrap();
    let known = [0xab, 0xcd, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0];
    if silent {
        stream.write_all(&framed(&known)).await.unwrap();
    }
    let read = async {
        let length = stream.read_u16().await.unwrap();
        let mut reply = vec![0; length.into()];
        stream.read_exact(&mut reply).await.unwrap();
        reply
    };
    let reply = timeout(DEADLINE, read).await.expect("a reply in time");
    (!silent || reply[..2] != known[..2]).then_some(reply)
}

/// An agent without a catalog responds "Not Ready" (RFC 8914). Queries for names outside its zones are
/// refused as always.
#[test]
fn queries_before_the_first_catalog_get_servfail() {
    let ours = question("pay.service.consul A edns 1232");
    let others = question("example.com A");
    let mut out = Vec::new();
    let (settings, zones) = (Settings::default(), StaticZones::default());
    let view = View::new(None, &settings, &zones, CatalogState::Current);
    Responder::new(1).respond(&view, &ours.client, &ours.packet, &mut out);
    compare(Some(&out), &["SERVFAIL aa".into(), "edns 8192".into(), "ede 14".into()], 0).unwrap();
    Responder::new(1).respond(&view, &others.client, &others.packet, &mut out);
    compare(Some(&out), &["REFUSED".into()], 0).unwrap();
}

/// The extended error says that the data may be stale (RFC 8914).
#[test]
fn responses_from_an_outdated_catalog_are_marked() {
    let fixture = fs::read_to_string("tests/dns/fixture.txt").unwrap();
    let case = Case::new("here", "stale", &fixture);
    let (settings, zones) = (Settings::default(), StaticZones::default());
    let view = |state| View::new(Some(&case.catalog), &settings, &zones, state);
    let mut out = Vec::new();
    for (line, ede) in [
        ("cache.service.consul A edns 1232", "ede 3"),
        ("ash.node.consul TXT edns 1232", "ede 3"),
        ("11.0.1.10.in-addr.arpa PTR edns 1232", "ede 3"),
        ("nosvc.service.consul A edns 1232", "ede 19"),
    ] {
        let question = question(line);
        for responder in [&mut Responder::new(1), &mut Responder::without_tables(1)] {
            for (state, is_marked) in [(CatalogState::Current, false), (CatalogState::Stale, true)] {
                responder.respond(&view(state), &question.client, &question.packet, &mut out);
                let given = given(&Message::from_vec(&out).unwrap());
                assert_eq!(given.iter().any(|line| line == ede), is_marked, "{line}, {state:?}: {given:?}");
            }
        }
    }
}

/// While a starting server rebuilds its catalog, a missing name may exist. Resolvers would cache an NXDOMAIN response.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn queries_for_missing_names_wait_until_the_catalog_is_complete() {
    let fixture = fs::read_to_string("tests/dns/fixture.txt").unwrap();
    let case = Case::new("here", "incomplete", &fixture);
    let servers = Servers::start().await;
    let Published { catalog, freshness, counters, .. } = &servers.published;
    catalog.store(Some(Arc::new(Case::new("here", "incomplete", "node ash 10.1.0.11").catalog)));
    freshness.set(CatalogState::Incomplete);
    let ask = |line: &str| {
        let (server, packet) = (servers.batch, question(line).packet);
        tokio::spawn(async move { udp(server, &packet, false).await.unwrap() })
    };
    let expect = async |response: tokio::task::JoinHandle<Vec<u8>>, expected: &str| {
        let given = given(&Message::from_vec(&response.await.unwrap()).unwrap());
        let found = expected.split(", ").all(|line| given.iter().any(|given| given.starts_with(line)));
        assert!(found, "expected {expected}: {given:?}");
    };
    expect(ask("ash.node.consul A edns 1232"), "NOERROR, answer ash.node.consul., ede 3").await;
    expect(ask("no.such.form.consul A"), "NXDOMAIN").await;
    let waiting = [
        (ask("pay.service.consul A"), "NOERROR, answer pay.service.consul."),
        (ask("birch.node.consul A"), "NOERROR, answer birch.node.consul."),
        (ask("12.0.1.10.in-addr.arpa PTR"), "NOERROR, answer 12.0.1.10.in-addr.arpa."),
        (ask("nosvc.service.consul A"), "NXDOMAIN"),
    ];
    let all_wait = async {
        while counters.waiting() < waiting.len() as u64 {
            tokio::task::yield_now().await;
        }
    };
    timeout(DEADLINE, all_wait).await.expect("the queries wait");
    catalog.store(Some(Arc::new(case.catalog)));
    freshness.set(CatalogState::Current);
    for (response, expected) in waiting {
        expect(response, expected).await;
    }
    servers.stop().await;
}

/// The address of a service may be a name in another datacenter.
#[test]
fn aliases_of_services_in_other_datacenters_have_their_addresses() {
    let fixture = fs::read_to_string("tests/dns/fixture.txt").unwrap();
    let mut case = Case::new("here", "aliases", &fixture);
    case.state("service far on ash address=db.service.dc2.consul port=80");
    let (settings, zones, datacenters) = (Settings::default(), StaticZones::default(), case.datacenters());
    let own = View::new(Some(&case.catalog), &settings, &zones, CatalogState::Current);
    let view = View { datacenters: &datacenters, ..own };
    let mut out = Vec::new();
    for (line, expected) in [
        ("far.service.consul A", "answer far.service.consul. 0 A 10.2.0.21"),
        ("far.service.consul SRV", "additional db.service.dc2.consul. 0 A 10.2.0.21"),
    ] {
        let question = question(line);
        for responder in [&mut Responder::new(1), &mut Responder::without_tables(1)] {
            responder.respond(&view, &question.client, &question.packet, &mut out);
            let given = given(&Message::from_vec(&out).unwrap());
            assert!(given.iter().any(|line| line == expected), "{line}: {given:?}");
        }
        // The address is also marked if only the other datacenter cannot be reached.
        let other = datacenters.get("dc2").unwrap();
        other.freshness.set(CatalogState::Stale);
        let question = self::question(&format!("{line} edns 1232"));
        Responder::new(1).respond(&view, &question.client, &question.packet, &mut out);
        other.freshness.set(CatalogState::Current);
        let given = given(&Message::from_vec(&out).unwrap());
        assert!(given.iter().any(|line| line.starts_with("ede 3")), "{line}: {given:?}");

        // A client agent without a replica of the other datacenter asks its server.
        let others = Datacenters::new([Arc::new(Datacenter::new("dc2"))], UnknownDatacenters::Forwarded);
        let view = View { datacenters: &others, ..own };
        let mut client_agent = Responder::new(1).with_forwarding(Forwarding::All);
        let outcome = client_agent.respond(&view, &question.client, &question.packet, &mut out);
        assert!(matches!(outcome, Outcome::Deferred(_)), "{line}: {outcome:?}");
    }
}

/// If no server of a datacenter responds, its last known records are used.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn names_of_an_unreachable_datacenter_are_answered_from_its_replica() {
    struct Unreachable(ForwardError);
    impl Forwarder for Unreachable {
        fn ask(&self, _: ForwardedQuery) -> ForwardResult {
            Box::pin(std::future::ready(Err(self.0.clone())))
        }
    }
    let fixture = fs::read_to_string("tests/dns/fixture.txt").unwrap();
    let case = Case::new("here", "unreachable", &fixture);
    let (stop, mut tasks) = (CancellationToken::new(), tokio::task::JoinSet::new());
    for (error, ede) in
        [(ForwardError::Unreachable, "ede 22"), (ForwardError::Failed("timeout".into()), "ede 23")]
    {
        let (replica, empty) = (case.datacenters(), Datacenter::new("dc3"));
        let replica = replica.get("dc2").unwrap().clone();
        // The replica is too old for `max_stale`, so queries are forwarded first.
        replica.freshness.set(CatalogState::Forwarded);
        let datacenters = Datacenters::new([replica, Arc::new(empty)], UnknownDatacenters::Possible);
        let published = Published {
            catalog: Arc::new(ArcSwapOption::from_pointee(case.catalog.clone())),
            datacenters: Arc::new(ArcSwap::from_pointee(datacenters)),
            ..Published::default()
        };
        let transports = TransportSettings::new(&Settings::default());
        let server = Server::bind(&[([127, 0, 0, 1], 0).into()], Default::default(), &transports).unwrap();
        let (address, forwarder) = (server.addrs()[0], Arc::new(Unreachable(error)));
        let forwarded = ForwardHandler::new(published.clone(), forwarder.clone());
        let (server, stop) = (server.with_datacenter_forwarder(forwarder), stop.clone());
        tasks.spawn(async move { server.run(published, stop).await.unwrap() });
        for (line, expected) in [
            ("db.service.dc2.consul A edns 1232", "NOERROR, answer db.service.dc2.consul., ede 3"),
            ("nosvc.service.dc2.consul A edns 1232", "NXDOMAIN, ede 19"),
            ("db.service.dc3.consul A edns 1232", &format!("SERVFAIL, {ede}")),
            ("db.service.dc4.consul A edns 1232", "SERVFAIL, ede 14"),
            ("pay.service.consul A edns 1232", "NOERROR, answer pay.service.consul."),
        ] {
            let packet = question(line).packet;
            let response = udp(address, &packet, false).await.unwrap();
            let settings = rmp_serde::to_vec_named(&Settings::default()).unwrap();
            let query = ForwardedQuery {
                packet: packet.into(),
                from: Some([127, 0, 0, 1].into()),
                settings: settings.into(),
                ..ForwardedQuery::default()
            };
            // Client agents get the same response.
            let forwarded = forwarded.answer(query).await.unwrap().unwrap().reply;
            for response in [&response[..], &forwarded] {
                let given = given(&Message::from_vec(response).unwrap());
                let found =
                    expected.split(", ").all(|line| given.iter().any(|given| given.starts_with(line)));
                assert!(found, "{line}: expected {expected}: {given:?}");
            }
        }
    }
    stop.cancel();
    while let Some(ended) = tasks.join_next().await {
        ended.unwrap();
    }
}

/// The catalogs that tokens may read.
struct Tokens(BTreeMap<&'static str, Arc<Catalog>>);

impl TokenCatalogs for Tokens {
    fn find(&self, token: Secret) -> PendingCatalog {
        let catalog = self.0.get(&*token.0).cloned().map(Some).ok_or_else(|| "ACL not found".to_string());
        Box::pin(std::future::ready(catalog))
    }

    fn is_own(&self, token: &Secret) -> bool {
        token.0.is_empty()
    }
}

/// The agents may read no instance themselves.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tokens_determine_the_responses_to_forwarded_and_prepared_queries() {
    let queries = "query 1 plain web\nquery 2 captured web token=reader\nquery 3 broken web token=unknown\n\
        query 5 alias alias token=reader\n";
    let catalog = |more: &str| Case::new("here", "tokens", &format!("{more}\n{queries}")).catalog;
    let own = Arc::new(catalog("query 4 hidden web token=reader"));
    let reader = "node ash 10.1.0.11\nservice web on ash port=80\nquery 4 hidden web token=reader\n\
        node secret 10.1.0.99\nservice alias on ash address=secret.node.consul port=80\n\
        service far on ash address=secret.node.dc2.consul port=80";
    let reader = Arc::new(catalog(reader));
    let elsewhere = Case::new("here", "tokens", "in dc2 node secret 10.2.0.99").datacenters();
    let published = Published {
        catalog: Arc::new(ArcSwapOption::from(Some(own.clone()))),
        rights: Rights::OwnToken,
        datacenters: Arc::new(ArcSwap::from_pointee(elsewhere)),
        token_catalogs: Some(Arc::new(Tokens([("", own.clone()), ("reader", reader)].into()))),
        ..Published::default()
    };
    let replica = Published {
        // The token of the client agent may not read all prepared queries.
        catalog: Arc::new(ArcSwapOption::from_pointee(copy_of(&catalog("")))),
        token_catalogs: None,
        ..published.clone()
    };
    let handler = Arc::new(ForwardHandler::new(published.clone(), Arc::new(NoServer)));
    let (stop, mut tasks) = (CancellationToken::new(), tokio::task::JoinSet::new());
    for (agent, published) in [("server", published), ("client agent", replica)] {
        let transports = TransportSettings::new(&Settings::default());
        let server = Server::bind(&[([127, 0, 0, 1], 0).into()], Default::default(), &transports).unwrap();
        let (address, stop) = (server.addrs()[0], stop.clone());
        let server = match agent {
            "server" => server.with_datacenter_forwarder(Arc::new(NoServer)),
            _ => server.with_forwarder(Arc::new(LocalForwarder(handler.clone()))),
        };
        tasks.spawn(async move { server.run(published, stop).await.unwrap() });
        for (name, expected) in [
            ("plain", "NXDOMAIN"),
            ("captured", "NOERROR"),
            ("broken", "SERVFAIL"),
            ("hidden", "NOERROR"),
            ("unknown", "NXDOMAIN"),
        ] {
            let packet = question(&format!("{name}.query.consul A")).packet;
            let response = udp(address, &packet, false).await.unwrap();
            let given = given(&Message::from_vec(&response).unwrap());
            assert!(given[0].starts_with(expected), "{name} at the {agent}: {given:?}");
        }
        // The token of a prepared query reveals only its instances, and not the nodes whose names are their addresses.
        let response = udp(address, &question("alias.query.consul A").packet, false).await.unwrap();
        let given = given(&Message::from_vec(&response).unwrap());
        assert!(!given.iter().any(|line| line.contains("10.1.0.99")), "at the {agent}: {given:?}");
    }
    for (token, expected) in [("", Some("NXDOMAIN")), ("reader", Some("NOERROR")), ("unknown", None)] {
        let query = ForwardedQuery {
            packet: question("web.service.consul A").packet.into(),
            from: Some([127, 0, 0, 1].into()),
            settings: rmp_serde::to_vec_named(&Settings::default()).unwrap().into(),
            token: Some(Secret(token.into())),
            ..ForwardedQuery::default()
        };
        let rcode = match handler.answer(query).await {
            Ok(response) => Some(given(&Message::from_vec(&response.unwrap().reply).unwrap()).remove(0)),
            Err(AnswerError::InvalidToken(_)) => None,
            Err(error) => panic!("{error}"),
        };
        let rcode = rcode.as_deref().and_then(|rcode| rcode.split(' ').next());
        assert_eq!(rcode, expected, "a forwarded query with the token {token:?}");
    }
    // The server has received its replica of `dc2` with its own token.
    let query = ForwardedQuery {
        packet: question("far.service.consul A").packet.into(),
        from: Some([127, 0, 0, 1].into()),
        settings: rmp_serde::to_vec_named(&Settings::default()).unwrap().into(),
        token: Some(Secret("reader".into())),
        ..ForwardedQuery::default()
    };
    let response = handler.answer(query).await.unwrap().unwrap();
    let given = given(&Message::from_vec(&response.reply).unwrap());
    assert!(!given.iter().any(|line| line.contains("10.2.0.99")), "{given:?}");
    stop.cancel();
    while let Some(ended) = tasks.join_next().await {
        ended.unwrap();
    }
}
