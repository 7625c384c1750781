//! Outages between datacenters.

use std::{
    net::Ipv4Addr,
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

use base64::{Engine, engine::general_purpose::STANDARD};
use hickory_proto::{op::ResponseCode, rr::RecordType};

use crate::support::system::{Instant, thread};
use crate::{
    simulator::links::links,
    site::sleep,
    support::{self, SetOnDrop, ask_with_edns, exchange, host::Host, is_stale, run_cli, try_ask, wait_for},
    world::World,
};

scenarios![
    names_of_other_datacenters_are_answered_through_outages,
    other_datacenter_stays_stale_until_the_new_leader_has_written_failures,
    gossip_key_is_replaced_in_all_datacenters,
    second_datacenter_with_the_same_name_is_refused,
];

/// A datacenter with servers and one client agent, which runs an instance of the service `web`.
struct Datacenter {
    name: &'static str,
    servers: Vec<Host>,
    client: Host,
}

impl Datacenter {
    /// Starts a datacenter whose agents have the addresses 127.0.`network`.1 and following.
    fn start(name: &'static str, network: u8, servers: usize, more: &[&str]) -> Datacenter {
        let host = |name, number| {
            let mut host = Host::new(name);
            host.address = Ipv4Addr::new(127, 0, network, number);
            host
        };
        let names = ["oak", "ash", "elm"].into_iter().zip(1..).take(servers);
        let mut datacenter = Datacenter {
            name,
            servers: names.map(|(name, number)| host(name, number)).collect(),
            client: host("fir", 9),
        };
        for at in 0..servers {
            datacenter.start_server(at, more);
        }
        let own = format!("-datacenter={name}");
        let web = r#"-hcl=service { name = "web" port = 80 }"#;
        let encryption = more.iter().filter(|argument| argument.starts_with("-encrypt="));
        let arguments: Vec<&str> =
            [own.as_str(), web, "-retry-interval=1s"].into_iter().chain(encryption.copied()).collect();
        datacenter.client.start(&datacenter.addresses(), &arguments);
        datacenter.client.wait_for_log("agent running!");
        datacenter.wait_for_answer(&format!("web.service.{name}.consul"), false);
        datacenter
    }

    fn addresses(&self) -> Vec<Ipv4Addr> {
        self.servers.iter().map(|host| host.address).collect()
    }

    fn start_server(&mut self, at: usize, more: &[&str]) {
        let join = self.addresses();
        let own = format!("-datacenter={}", self.name);
        let expect = format!("-bootstrap-expect={}", join.len());
        // Failures are detected sooner than with the defaults.
        let timing =
            r#"-hcl=gossip_wan { probe_interval = "1s" probe_timeout = "500ms" suspicion_mult = 4 }"#;
        let arguments = ["-server", &own, &expect, timing, "-retry-interval=1s"];
        self.servers[at].start(&join, &[&arguments, more].concat());
    }

    fn join(&self, other: &Datacenter) {
        let address = other.servers[0].address.to_string();
        // The other datacenter may not have a leader yet.
        let join = || {
            let (_, _, code) = run_cli(&self.servers[0], &["join", "-wan", &address]);
            (code == 0).then_some(())
        };
        wait_for("a join between datacenters", join, || self.servers[0].log());
    }

    /// Waits until the client agent answers a query with the address of an instance. `stale`: whether the response is
    /// marked as stale.
    fn wait_for_answer(&self, name: &str, stale: bool) {
        let start = Instant::now();
        let found = || {
            let message = ask_with_edns(self.client.dns(), name, RecordType::A);
            (message.answers.len() == 1 && is_stale(&message) == stale).then_some(())
        };
        let state = || {
            let message = ask_with_edns(self.client.dns(), name, RecordType::A);
            let agents = self.servers.iter().chain([&self.client]).filter_map(|host| host.agent.as_ref());
            format!("{message}\n{}", agents.map(|agent| agent.log()).collect::<String>())
        };
        let what = format!("{name} in {}, stale: {stale}", self.name);
        wait_for(&what, found, state);
        println!("{what}: after {:.1?}", start.elapsed());
    }
}

/// Returns the index of the last change of a node or a service.
fn catalog_index(datacenter: &Datacenter) -> u64 {
    let server = datacenter.servers[0].http();
    let indexes = ["/v1/catalog/nodes", "/v1/catalog/services"]
        .map(|path| support::index_in(&exchange(server, "GET", path, "").unwrap().0));
    indexes.into_iter().max().unwrap()
}

/// Drops all packets from one datacenter to another.
fn cut(from: &Datacenter, to: &Datacenter) {
    let hosts = |datacenter: &Datacenter| [datacenter.addresses(), vec![datacenter.client.address]].concat();
    links().cut(&hosts(from), &hosts(to));
}

/// Sends queries until `is_done`, and panics if one of them has no answer.
fn query_until(is_done: &AtomicBool, agent: &Host, name: &str) {
    let (mut queries, mut longest) = (0, Duration::ZERO);
    while !is_done.load(Ordering::Relaxed) {
        let start = Instant::now();
        let response = try_ask(agent.dns(), name, RecordType::A).unwrap();
        longest = longest.max(start.elapsed());
        assert_eq!(response.answers.len(), 1, "query {queries} for {name}: {response}\n{}", agent.log());
        queries += 1;
        thread::park_timeout(Duration::from_millis(10));
    }
    println!("{queries} queries for {name}; the longest took {longest:.1?}");
}

fn names_of_other_datacenters_are_answered_through_outages() {
    let mut north = Datacenter::start("north", 3, 1, &[]);
    let mut south = Datacenter::start("south", 4, 3, &[]);
    let name = "web.service.south.consul";
    let unknown = ask_with_edns(north.client.dns(), name, RecordType::A);
    assert_eq!(unknown.metadata.response_code, ResponseCode::NXDomain, "{unknown}");
    north.join(&south);
    north.wait_for_answer(name, false);
    south.wait_for_answer("web.service.north.consul", false);
    // Client agents may use any server while the other datacenter cannot be reached.
    for server in &south.servers {
        server.wait_for_log("following the catalog of another datacenter: datacenter=north");
    }
    let before = catalog_index(&north);

    // A third datacenter joins, and the leader of the second one is killed, while both receive queries.
    let is_done = AtomicBool::new(false);
    let west = thread::scope(|scope| {
        let done = SetOnDrop(&is_done);
        let names = [name, "web.service.consul", "web.service.north.consul"];
        let north = &north;
        let threads = names.map(|name| scope.spawn(|| query_until(&is_done, &north.client, name)));
        let west = Datacenter::start("west", 5, 1, &["-retry-join-wan=127.0.4.2"]);
        for datacenter in [north, &south] {
            datacenter.wait_for_answer("web.service.west.consul", false);
        }
        west.wait_for_answer("web.service.north.consul", false);
        let leader = south.servers[0].wait_for_voters(&["ash", "elm", "oak"]);
        let leader = south.servers.iter_mut().find(|host| host.name == leader).unwrap();
        leader.kill();
        let rest = south.servers.iter().find(|host| host.agent.is_some()).unwrap();
        rest.wait_for_write("a");
        drop(done);
        for thread in threads {
            thread.join().unwrap();
        }
        west
    });

    // First, packets pass only in one direction between two datacenters, and then in none.
    cut(&south, &north);
    north.wait_for_answer(name, true);
    south.wait_for_answer("web.service.north.consul", true);
    cut(&north, &south);
    north.wait_for_answer("web.service.consul", false);
    north.wait_for_answer("web.service.west.consul", false);
    assert_eq!(catalog_index(&north), before, "nothing was written");
    let log = north.servers[0].log();
    assert!(!log.lines().any(|line| line.contains("failed") && line.contains("member=fir")), "{log}");
    north.servers[0].kill();
    north.start_server(0, &[]);
    north.wait_for_answer("web.service.consul", false);
    north.wait_for_answer(name, true);
    links().cuts.clear();
    north.wait_for_answer(name, false);
    south.wait_for_answer("web.service.north.consul", false);

    south.servers.iter_mut().for_each(Host::kill);
    let last_answer = || {
        let message = ask_with_edns(north.servers[0].dns(), name, RecordType::A);
        (message.answers.len() == 1 && is_stale(&message)).then_some(())
    };
    wait_for("the last known answer", last_answer, || north.servers[0].log());
    drop(west);
}

/// A server that is cut off keeps its old keys, so the operator must learn its name.
fn gossip_key_is_replaced_in_all_datacenters() {
    let [old, new, later] = [1, 2, 3].map(|byte| STANDARD.encode([byte; 32]));
    let encrypt = format!("-encrypt={old}");
    let north = Datacenter::start("north", 3, 1, &[&encrypt]);
    // A server that autopilot has removed counts as left, and the warning names only failed members.
    let keep_failed = "-hcl=autopilot { cleanup_dead_servers = false }";
    let south = Datacenter::start("south", 4, 3, &[&encrypt, keep_failed]);
    north.join(&south);
    let all_have = |key: &str| {
        format!("\nWAN:\n  {key} [4/4]\n\nnorth (LAN):\n  {key} [2/2]\n\nsouth (LAN):\n  {key} [4/4]\n")
    };
    // A member that joins later would miss the new key.
    let list = || run_cli(&north.servers[0], &["keyring", "-list"]);
    wait_for("all members", || list().0.ends_with(&all_have(&old)).then_some(()), || format!("{:?}", list()));
    for step in [["-install", &new], ["-use", &new], ["-remove", &old]] {
        north.servers[0].run(&["keyring", step[0], step[1]]);
    }
    let listed = north.client.run(&["keyring", "-list"]);
    assert!(listed.ends_with(&all_have(&new)), "{listed}");

    links().cut_off(
        south.servers[1].address,
        &[north.addresses(), south.addresses(), vec![south.client.address]].concat(),
    );
    let install = || {
        let (output, errors, _) = run_cli(&north.servers[0], &["keyring", "-install", &later]);
        output + &errors
    };
    let output = install();
    assert!(output.contains("* ash.south: no response"), "{output}");
    let warning = "Warning: these members have failed, and keep their old keys: ash, ash.south";
    wait_for("a warning", || install().contains(warning).then_some(()), install);

    cut(&north, &south);
    let last = STANDARD.encode([4; 32]);
    let (_, errors, code) = run_cli(&north.servers[0], &["keyring", "-install", &last]);
    assert!(code == 1 && errors.contains("south (LAN) error: "), "{errors}");
    let own = north.servers[0].run(&["keyring", "-list", "-local-only"]);
    assert!(own.contains(&last), "the datacenters that can be reached have the key: {own}");
}

fn second_datacenter_with_the_same_name_is_refused() {
    let north = Datacenter::start("north", 3, 1, &[]);
    let south = Datacenter::start("south", 4, 1, &[]);
    north.join(&south);
    let other = Datacenter::start("south", 5, 1, &["-retry-join-wan=127.0.3.1", "-retry-interval-wan=1s"]);
    let text = "belong to two datacenters with the name 'south'";
    other.servers[0].wait_for_log(text);
    north.servers[0].wait_for_log(text);
    north.wait_for_answer("web.service.south.consul", false);
    other.wait_for_answer("web.service.south.consul", false);
}

fn other_datacenter_stays_stale_until_the_new_leader_has_written_failures() {
    World::run(&[(1, 2), (3, 1)], "", |world| {
        let asked = world.agents("dc1");
        let all = world.agents("dc2");
        world.wait_for_web(&asked, "dc2", &all);
        sleep(20);
        world.kill(all[0]);
        world.kill(all[1]);
        sleep(30);
        world.start(all[1]);

        let dead = world.hosts[all[0]].address;
        for _ in 0..40 {
            for at in &asked {
                let problems = world.api(*at).get("/v1/operator/problems").unwrap().to_string();
                let answer = world.api(*at).resolve("web.service.dc2.consul.").unwrap();
                let is_admitted =
                    answer.is_stale && problems.contains("the replica of the datacenter dc2 lags");
                assert!(is_admitted || !answer.addresses.contains(&dead), "host {at}: {answer:?} {problems}");
            }
            sleep(1);
        }
        world.wait_for_web(&asked, "dc2", &all[1..]);
    });
}
