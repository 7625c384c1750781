//! Compares responses from precomputed tables with those of the general code, for random catalogs, queries
//! and settings.
//!
//! Response codes, flags and counts must be equal. If a response contains only some of the instances, all of
//! them must be known to the general code. A failure prints its seed.

use std::{
    collections::BTreeSet,
    net::{IpAddr, Ipv4Addr},
    time::Duration,
};

use hickory_proto::{
    op::{Edns, Message, MessageType, OpCode, Query},
    rr::{DNSClass, Name, Record, RecordType, rdata::opt::EdnsOption},
};
use lictor_catalog::{Catalog, Check, Command, Node, Register, Service, ServiceAddress, Weights};
use lictor_dns::{CatalogState, Client, Responder, Settings, StaticZones, Transport, View};

const SERVICES: [&str; 4] = ["web", "Api", "fleet", "one"];
const TAGS: [&str; 4] = ["blue", "Green", "v1.2", "primary"];

fn pick<'a>(random: &mut fastrand::Rng, choices: &[&'a str]) -> &'a str {
    choices[random.usize(..choices.len())]
}

fn any_catalog(random: &mut fastrand::Rng) -> Catalog {
    let mut catalog = Catalog::default();
    let nodes = [3, 20, 700][random.usize(..3)];
    // Most catalogs have precomputed records for all instances. In the others, some instances have none.
    let odd = random.u8(..4) == 0;
    let dual = random.u8(..3) == 0;
    let even = random.bool();
    for number in 0..nodes {
        let v4 = format!("10.0.{}.{}", number / 250, number % 250 + 1);
        let mut node = Node { name: format!("node-{number:04}").as_str().into(), ..Node::default() };
        node.address = match random.u8(..20) {
            0 if odd => "edge.example.net".into(),
            1 if odd => "".into(),
            2 => format!("fd00::{number:x}").as_str().into(),
            _ => v4.as_str().into(),
        };
        if odd && random.u8(..20) == 0 {
            node.name = format!(
                "{}.{}.{}.{}.{number:04}",
                "a".repeat(63),
                "b".repeat(63),
                "c".repeat(63),
                "d".repeat(40)
            )
            .into();
        }
        if random.u8(..20) == 0 {
            node.tagged_addresses = Some(
                [("lan_ipv4", format!("10.7.{}.1", number % 250).as_str().into())].into_iter().collect(),
            );
        } else if dual && random.bool() {
            let tagged =
                [("lan_ipv4", v4.as_str().into()), ("lan_ipv6", format!("fd10::{number:x}").as_str().into())];
            node.tagged_addresses = Some(tagged.into_iter().collect());
        }
        if random.bool() {
            node.meta = Some([("rack", "r7".into()), ("zone", "a`b".into())].into_iter().collect());
        }
        for copy in 0..random.usize(1..4) {
            let command = any_registration(random, node.clone(), number, copy, [odd, even]);
            catalog.apply(command).0.expect("the registration is valid");
        }
    }
    catalog
}

fn any_registration(
    random: &mut fastrand::Rng,
    node: Node,
    number: usize,
    copy: usize,
    [odd, even]: [bool; 2],
) -> Command {
    let mut service = Service {
        id: format!("s{copy}").as_str().into(),
        name: pick(random, &SERVICES).into(),
        port: random.u16(8000..8003),
        tags: TAGS.iter().filter(|_| random.bool()).map(|tag| (*tag).into()).collect(),
        weights: match random.u8(..4) {
            _ if even => Weights::default(),
            0 => Weights { passing: random.i32(-1..3), warning: random.i32(0..70_000) },
            _ => Weights { passing: random.i32(1..3), warning: 1 },
        },
        ..Service::default()
    };
    if !even {
        // Instances with the same target and port are one SRV record, which may have the weight of any of
        // them.
        service.port = (8000 + 3 * number + copy) as u16;
    }
    service.address = match random.u8(..24) {
        0 if odd => "shop.example.org".into(),
        1 if odd && random.u8(..16) == 0 => "web.service.consul".into(),
        1 if odd => "node-0001.node.consul".into(),
        2 | 3 => "10.9.0.5".into(),
        4 => format!("fd20::{number:x}").as_str().into(),
        5 => "::ffff:10.4.1.5".into(),
        _ => "".into(),
    };
    if random.u8(..8) == 0 {
        let tagged = ServiceAddress { address: "10.8.0.1".into(), port: 1 };
        service.tagged_addresses =
            Some([(pick(random, &["lan_ipv4", "lan_ipv6"]), tagged)].into_iter().collect());
    }
    let status = pick(random, &["passing", "passing", "passing", "warning", "critical", "odd"]);
    let check = Check {
        id: format!("c{copy}").as_str().into(),
        service_id: service.id.clone(),
        status: status.into(),
        ..Check::default()
    };
    Command::Register(Box::new(Register {
        node,
        skip_node_update: false,
        service: Some(service),
        checks: vec![check],
    }))
}

fn any_settings(random: &mut fastrand::Rng) -> Settings {
    Settings {
        alt_domain: random.bool().then(|| "corp.test.".to_string()),
        service_ttl: [("*".to_string(), Duration::from_secs(5)), ("API".to_string(), Duration::from_secs(9))]
            .into_iter()
            .collect(),
        only_passing: random.bool(),
        // TC then shows whether the size limited the response.
        enable_truncate: true,
        udp_answer_limit: [0, 3, 8][random.usize(..3)],
        a_record_limit: [0, 0, 0, 2][random.usize(..4)],
        node_meta_txt: random.bool(),
        udp_bytes_max_loopback: [512, 1232, 4096][random.usize(..3)],
        ..Settings::default()
    }
}

fn any_question(random: &mut fastrand::Rng) -> (Vec<u8>, Client) {
    let service = pick(random, &["web", "WEB", "api", "fleet", "one", "none"]);
    let tag = pick(random, &["", "", "", "blue.", "GREEN.", "v1.2.", "no.", "blue.green.", "primary.BLUE."]);
    let zone = pick(random, &["consul.", "CONSUL.", "dc1.consul.", "corp.test."]);
    let name = match random.u8(..4) {
        0 => format!("_{service}._tcp.service.{zone}"),
        1 if zone.starts_with("dc1") => format!("{tag}{service}.{zone}"),
        _ => format!("{tag}{service}.service.{zone}"),
    };
    let kinds =
        [RecordType::A, RecordType::A, RecordType::AAAA, RecordType::SRV, RecordType::ANY, RecordType::TXT];
    let mut message = Message::new(random.u16(..), MessageType::Query, OpCode::Query);
    let mut query = Query::query(Name::from_ascii(&name).unwrap(), kinds[random.usize(..kinds.len())]);
    query.set_query_class(DNSClass::IN);
    message.add_query(query);
    if random.bool() {
        let mut edns = Edns::new();
        edns.set_max_payload([100, 512, 1232, 4096][random.usize(..4)]);
        if random.bool() {
            let subnet = pick(random, &["10.1.0.0/21", "fd10::/61"]).parse().unwrap();
            edns.options_mut().insert(EdnsOption::Subnet(subnet));
        }
        message.edns = Some(edns);
    }
    let transport = if random.u8(..4) == 0 { Transport::Tcp } else { Transport::Udp };
    (message.to_vec().unwrap(), Client { transport, ip: IpAddr::V4(Ipv4Addr::LOCALHOST) })
}

fn shown(records: &[Record]) -> Vec<String> {
    let mut shown: Vec<String> = records.iter().map(|record| record.to_string()).collect();
    shown.sort();
    shown
}

/// A response: the part that does not depend on random choices, and the records.
struct Described {
    fixed: String,
    sections: [Vec<String>; 2],
    cut: bool,
}

fn describe(
    responder: &mut Responder,
    catalog: &Catalog,
    settings: &Settings,
    client: &Client,
    packet: &[u8],
) -> Described {
    let mut out = Vec::new();
    responder.respond(
        &View::new(Some(catalog), settings, &StaticZones::default(), CatalogState::Current),
        client,
        packet,
        &mut out,
    );
    let mut message = Message::from_vec(&out).expect("hickory can parse the response");
    // Instances on several nodes may share an address and a port. Their one SRV record comes with the TXT
    // records of any of these nodes.
    if message.answers.iter().any(|record| record.to_string().contains(".addr.")) {
        message.additionals.retain(|record| record.record_type() != RecordType::TXT);
    }
    let counts = [message.answers.len(), message.additionals.len()];
    let edns = message.edns.as_ref().map(|edns| (edns.max_payload(), edns.options().clone()));
    Described {
        fixed: format!("{:?} {:?} {edns:?} {:?}", message.metadata, counts, shown(&message.authorities)),
        sections: [shown(&message.answers), shown(&message.additionals)],
        cut: message.metadata.truncation,
    }
}

#[test]
fn precomputed_tables_and_general_code_give_the_same_responses() {
    let (mut compared, mut chosen) = (0, 0);
    for seed in 0..24 {
        let mut random = fastrand::Rng::with_seed(seed);
        let catalog = any_catalog(&mut random);
        let uneven = catalog.nodes().any(|home| home.node().name.len() > 200);
        let (mut fast, mut plain) = (Responder::new(seed), Responder::without_tables(seed + 1));
        for _ in 0..120 {
            let settings = any_settings(&mut random);
            let (packet, client) = any_question(&mut random);
            let context = || {
                let question = Message::from_vec(&packet).unwrap();
                format!("seed {seed}: {} {settings:?} {client:?} {:?}", question.queries[0], question.edns)
            };
            let left = describe(&mut fast, &catalog, &settings, &client, &packet);
            let right = describe(&mut plain, &catalog, &settings, &client, &packet);
            compared += 1;
            // If an alias leads to `web`, both responses have random instances of that service.
            let leads_on = left.sections[0].iter().any(|record| record.ends_with(" web.service.consul."));
            if left.sections[0] == right.sections[0] && !leads_on {
                // Metadata are written completely or not at all, which depends on the chosen instances.
                assert_eq!(left.sections, right.sections, "{}", context());
                assert_eq!(left.fixed, right.fixed, "{}", context());
                continue;
            }
            chosen += 1;
            let answers = |response: &Described| response.sections[0].len();
            let kind = Message::from_vec(&packet).unwrap().queries[0].query_type();
            // One of several aliases is chosen at random, and each leads to a different number of records.
            let aliased = |response: &Described| response.sections[0].iter().any(|it| it.contains("CNAME"));
            if aliased(&left) || aliased(&right) {
                assert!(aliased(&left) && aliased(&right), "{}", context());
                continue;
            } else if matches!(kind, RecordType::SRV | RecordType::ANY) && (left.cut || right.cut) {
                // The number of records that fit depends on the size of those that were drawn. If one of them
                // fills half of the message, the numbers cannot be compared.
                let (few, many) = (answers(&left).min(answers(&right)), answers(&left).max(answers(&right)));
                assert!(uneven || 2 * few >= many, "{few} and {many}; {}", context());
            } else {
                assert_eq!((answers(&left), left.cut), (answers(&right), right.cut), "{}", context());
            }
            let known = is_known(&left.sections, &catalog, &settings, &packet);
            assert!(
                known,
                "{:?} has records that the general code cannot give; {}",
                left.sections,
                context()
            );
            // Each node has its own SRV records, so two nodes may have the same one.
            let distinct: BTreeSet<&String> =
                left.sections[0].iter().filter(|it| !it.contains("SRV")).collect();
            let addresses = left.sections[0].iter().filter(|it| !it.contains("SRV")).count();
            assert_eq!(distinct.len(), addresses, "each record once; {}", context());
        }
    }
    assert!(
        compared > chosen * 3 / 2 && chosen > 150,
        "only {chosen} of {compared} responses contain a choice of instances"
    );
}

/// Returns whether the general code can give all of these records. It chooses among aliases and equal records
/// at random, so it may need several attempts.
fn is_known(sections: &[Vec<String>; 2], catalog: &Catalog, settings: &Settings, packet: &[u8]) -> bool {
    let settings = Settings { a_record_limit: 0, udp_answer_limit: 0, ..settings.clone() };
    let client = Client { transport: Transport::Tcp, ip: IpAddr::V4(Ipv4Addr::LOCALHOST) };
    let mut unlimited = Message::from_vec(packet).unwrap();
    unlimited.edns.get_or_insert_default();
    let packet = &unlimited.to_vec().unwrap();
    let [answers, additional] = sections;
    // An SRV record has 8 random addresses of its target. This service has too many to see all of them.
    let additional = additional.iter().filter(|record| !record.starts_with("web.service.consul."));
    let sections = [answers.iter().collect::<Vec<_>>(), additional.collect()];
    let mut seen: [BTreeSet<String>; 2] = Default::default();
    // An instance with the name of a node or of `web` lowers the TTL of all addresses, but a limited response may not have
    // drawn it.
    let service_ttl =
        [("*", 5), ("api", 9), ("web", 60)].map(|(name, secs)| (name.into(), Duration::from_secs(secs)));
    let lasting_nodes = Settings { node_ttl: Duration::from_secs(60), ..settings.clone() };
    let lasting_hosts = Settings { service_ttl: service_ttl.into_iter().collect(), ..lasting_nodes.clone() };
    (0..60).any(|seed| {
        let more =
            describe(&mut Responder::without_tables(seed), catalog, &settings, &client, packet).sections;
        seen.iter_mut().zip(more).for_each(|(seen, more)| seen.extend(more));
        for lasting in [&lasting_nodes, &lasting_hosts].into_iter().filter(|_| seed > 0) {
            let [answers, _] =
                describe(&mut Responder::without_tables(seed), catalog, lasting, &client, packet).sections;
            seen[0].extend(answers);
        }
        // A response with all instances may be too large for TXT records.
        let has_texts = seen[1].iter().any(|record| record.contains(" TXT "));
        let known = |seen: &BTreeSet<String>, record: &String| {
            seen.contains(record) || !has_texts && record.contains(" TXT ")
        };
        sections.iter().zip(&seen).all(|(section, seen)| section.iter().all(|record| known(seen, record)))
    })
}

/// If a response has one of several instances, each of them is chosen in proportion to its weight, and never
/// with weight 0.
#[test]
fn instances_are_chosen_in_proportion_to_their_weight() {
    const ROUNDS: u32 = 20_000;
    for instances in [4, 700] {
        let mut catalog = Catalog::default();
        for number in 0..instances {
            let weight = [0, 1, 3, 6][number % 4];
            let node = Node {
                name: format!("n{number}").as_str().into(),
                address: format!("10.{weight}.{}.{}", number / 250, number % 250).as_str().into(),
                ..Node::default()
            };
            let weights = Weights { passing: weight, warning: 1 };
            let service = Service { id: "web".into(), name: "web".into(), weights, ..Service::default() };
            let register = Register { node, service: Some(service), ..Register::default() };
            catalog.apply(Command::Register(Box::new(register))).0.unwrap();
        }
        let settings = Settings { udp_answer_limit: 1, ..Settings::default() };
        let mut message = Message::new(1, MessageType::Query, OpCode::Query);
        message.add_query(Query::query(Name::from_ascii("web.service.consul.").unwrap(), RecordType::A));
        let packet = message.to_vec().unwrap();
        let client = Client { transport: Transport::Udp, ip: IpAddr::V4(Ipv4Addr::LOCALHOST) };
        let zones = StaticZones::default();
        let view = View::new(Some(&catalog), &settings, &zones, CatalogState::Current);
        let rounds = if instances > 100 { ROUNDS / 10 } else { ROUNDS };
        for (name, mut responder) in
            [("precomputed tables", Responder::new(1)), ("the general code", Responder::without_tables(2))]
        {
            let (mut counts, mut out) = ([0u32; 7], Vec::new());
            for _ in 0..rounds {
                responder.respond(&view, &client, &packet, &mut out);
                counts[usize::from(out[out.len() - 3])] += 1;
            }
            for (weight, expected) in [(0, 0.0), (1, 0.1), (3, 0.3), (6, 0.6)] {
                let share = f64::from(counts[weight]) / f64::from(rounds);
                let is_fair = if weight == 0 { share == 0.0 } else { (share - expected).abs() < 0.03 };
                assert!(
                    is_fair,
                    "weight {weight}, {instances} instances: chosen with probability {share} by {name}"
                );
            }
        }
    }
}
