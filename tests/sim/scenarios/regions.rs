//! What the scenarios about the primary datacenter share: small datacenters, cuts between them, and an operator's commands.

use std::net::Ipv4Addr;

use serde_json::{Value, json};

use crate::{
    simulator::{links::links, now},
    site::{Site, addresses, sleep},
    support::{Finished, fresh_address, run},
};

pub const WEB_IN_DC1: &str = "web.service.dc1.consul.";
pub const WEB_IN_DC2: &str = "web.service.dc2.consul.";
pub const WEB_IN_DC3: &str = "web.service.dc3.consul.";

/// Longest time that [`eventually`] waits.
const WAIT_MILLIS: u64 = 150_000;

/// A global token.
pub struct Token {
    pub accessor: String,
    pub secret: String,
}

impl Token {
    /// Creates a token with the identity of a service, which is also its description.
    #[track_caller]
    pub fn create(site: &Site, service: &str) -> Token {
        Token::create_with(site, &["-service-identity", service, "-description", service])
    }

    #[track_caller]
    pub fn create_with(site: &Site, flags: &[&str]) -> Token {
        Token::from_json(&run_json(site, &[&["acl", "token", "create", "-format=json"], flags].concat()))
    }

    pub fn from_json(created: &Value) -> Token {
        Token {
            accessor: created["AccessorID"].as_str().unwrap().into(),
            secret: created["SecretID"].as_str().unwrap().into(),
        }
    }

    #[track_caller]
    pub fn revoke(&self, site: &Site) {
        site.run(&["acl", "token", "delete", "-accessor-id", &self.accessor]).success();
    }

    pub fn works(&self, site: &Site) -> bool {
        site.request(&self.secret, "GET", "/v1/catalog/nodes", "").0 == 200
    }

    /// Waits until the catalog of a host's datacenter has this token, or no longer has it.
    #[track_caller]
    pub fn wait_until_stored(&self, site: &Site, is_expected: bool) {
        wait_for_output(site, &["acl", "token", "list"], |list| {
            list.is_success() && list.stdout.contains(&self.accessor) == is_expected
        });
    }
}

/// Returns the only servers of `dc1`, `dc2` and so on. Each has `admin.token`, and answers for all datacenters.
pub fn regions<const N: usize>() -> [Site; N] {
    let mut servers = vec![Site::joined("oak", &[])];
    for (name, datacenter) in [("far", "dc2"), ("box", "dc3")].into_iter().take(N - 1) {
        let server = Site::joined(name, &[&servers[0].invite(&["-datacenter", datacenter])]);
        copy_admin_token(&servers[0], &server);
        servers.push(server);
    }
    for (server, name) in servers.iter().zip([WEB_IN_DC1, WEB_IN_DC2, WEB_IN_DC3]) {
        servers.iter().for_each(|asked| wait_for_name(asked, name, &[server]));
    }
    sleep(15);
    servers.try_into().ok().unwrap()
}

pub fn copy_admin_token(from: &Site, to: &Site) {
    to.folder.write("keys/admin.token", &from.token("admin"));
}

/// Cuts these hosts off from all others, including those that the scenario adds later. Recent writes are copied first.
pub fn isolate(hosts: &[&Site]) {
    sleep(2);
    isolate_at_once(hosts);
}

pub fn isolate_at_once(hosts: &[&Site]) {
    let newest = fresh_address().to_bits();
    let mut others = Vec::from_iter((newest - 32..newest + 32).map(Ipv4Addr::from));
    others.retain(|other| hosts.iter().all(|host| host.address != *other));
    hosts.iter().for_each(|host| links().cut_off(host.address, &others));
}

/// Ends an agent without a last packet.
pub fn switch_off(host: &mut Site) {
    isolate(&[host]);
    host.agent = None;
}

/// Ends all cuts, and starts an agent.
pub fn switch_on(host: &mut Site) {
    links().heal();
    host.restart();
}

/// Runs `lictor operator primary move`, and returns its output.
#[track_caller]
pub fn move_role(site: &Site, arguments: &[&str]) -> String {
    try_move(site, arguments).success()
}

pub fn try_move(site: &Site, arguments: &[&str]) -> Finished {
    site.run(&[&["operator", "primary", "move", "-yes"], arguments].concat())
}

#[track_caller]
pub fn confirm(site: &Site) {
    site.run(&["operator", "primary", "confirm", "-yes"]).success();
}

/// Waits until these hosts name a datacenter as the primary one.
#[track_caller]
pub fn wait_for_primary(hosts: &[&Site], datacenter: &str) {
    for host in hosts {
        wait_for_output(host, &["operator", "primary", "show", "-format=json"], |shown| {
            serde_json::from_str::<Value>(&shown.stdout).is_ok_and(|role| role["Primary"] == datacenter)
        });
    }
}

/// Checks that a global write through each server reaches all the others, and that no server reports a problem.
#[track_caller]
pub fn assert_united(servers: &[&Site]) {
    for server in servers {
        // `lictor status` gives a short outage some time before it reports it.
        wait_for_output(server, &["hosts"], Finished::is_success);
        wait_for_output(server, &["status"], Finished::is_success);
    }
    for writer in servers {
        let token = Token::create(writer, "probe");
        for server in servers {
            token.wait_until_stored(server, true);
        }
    }
}

/// Returns the problem or note with this code in `lictor status`.
pub fn problem(site: &Site, code: &str) -> Option<Value> {
    let status = site.run(&["status", "-format=json"]);
    let status: Value = serde_json::from_str(&status.stdout).ok()?;
    status["Problems"].as_array()?.iter().find(|problem| problem["Code"] == code).cloned()
}

/// Waits until `lictor status` reports a problem, and returns its text.
#[track_caller]
pub fn wait_for_code(site: &Site, code: &str) -> String {
    eventually(code, || problem(site, code).is_some(), || site.run(&["status"]).text());
    let found = problem(site, code).unwrap();
    assert_eq!(found["Severity"], "problem", "{found}");
    found["Text"].as_str().unwrap().into()
}

/// Returns whether a datacenter's own catalog has a valid token of this host. The token must not have been rotated.
pub fn accepts_host(server: &Site, host: &Site) -> bool {
    let (status, tokens) = server.request(&server.token("admin"), "GET", "/v1/acl/tokens", "");
    assert_eq!(status, 200, "{tokens}");
    let secret = host.token("host");
    tokens.contains(&secret)
        && server.request(&secret, "GET", "/v1/catalog/nodes", "").1.contains(server.name)
}

/// Returns whether the intentions of a host's datacenter let `web` connect to `db`.
#[track_caller]
pub fn allows_web(site: &Site) -> bool {
    let checked = site.run(&["intention", "check", "web", "db"]);
    assert!(matches!(checked.code, Some(0 | 1)), "{}", checked.text());
    checked.is_success()
}

/// Adds a host without starting its agent.
pub fn admit(name: &'static str, invitation: &str) -> Site {
    let host = Site::new(name);
    run(&mut host.init(&[invitation])).success();
    host
}

#[track_caller]
pub fn run_json(site: &Site, words: &[&str]) -> Value {
    let finished = site.run(words);
    finished.success();
    serde_json::from_str(&finished.stdout).expect(&finished.stdout)
}

/// Sends a read that must succeed, with the administrator's token.
#[track_caller]
pub fn read(site: &Site, path: &str) -> Value {
    let (status, text) = site.request(&site.token("admin"), "GET", path, "");
    assert_eq!(status, 200, "{path} at {}: {text}", site.name);
    serde_json::from_str(&text).unwrap()
}

#[track_caller]
pub fn assert_fails(finished: &Finished, text: &str) {
    assert!(!finished.is_success() && finished.text().contains(text), "expected {text:?}: {finished:?}");
}

#[track_caller]
pub fn wait_for_name(site: &Site, name: &str, hosts: &[&Site]) {
    let expected = addresses(hosts);
    let state = || json!({"at": site.name, "found": site.resolve(name), "expected": expected}).to_string();
    eventually(name, || site.resolve(name) == expected, state);
}

#[track_caller]
pub fn wait_for_output(site: &Site, words: &[&str], is_expected: impl Fn(&Finished) -> bool) {
    let what = format!("`{}` at {}", words.join(" "), site.name);
    eventually(&what, || is_expected(&site.run(words)), || site.run(words).text());
}

/// Waits for a condition. It asks only once a second, because these waits are long and each command costs real time.
#[track_caller]
pub fn eventually(what: &str, condition: impl Fn() -> bool, state: impl Fn() -> String) {
    let deadline = now() + WAIT_MILLIS;
    while !condition() {
        assert!(now() < deadline, "timeout while waiting for {what}; state: {}", state());
        sleep(1);
    }
}
