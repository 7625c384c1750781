//! Measures what access control costs: CPU time for each DNS query and each HTTP read, compared with an agent without
//! access control, and the latency of the ACL API with 10,000 tokens and 1,000 policies. Each agent runs in its own
//! process.
//!
//! ```text
//! cargo bench --bench agent -- acls
//! ```

use std::{
    io,
    net::{Ipv4Addr, UdpSocket},
    thread,
    time::{Duration, Instant},
};

use serde_json::{Value, json};

use crate::support::{
    Client, Outcome, Served, jwt::Issuer, least_of_rounds, micros_per_exchange, put_all, query_packet,
};

const OPEN: Ipv4Addr = Ipv4Addr::new(127, 0, 8, 61);
const SECURED: Ipv4Addr = Ipv4Addr::new(127, 0, 8, 62);
/// Secret of the token with all rights.
const ROOT: &str = "5c3a7ae2-1f34-4e0c-9a54-0d8f3b1c2e77";
const CLIENTS: usize = 8;
const QUERIES: usize = 64_000;
const READS: usize = 16_000;
const TOKENS: usize = 10_000;
const POLICIES: usize = 1_000;
/// Number of requests whose median is printed.
const SAMPLES: usize = 21;

pub fn run() -> Outcome<()> {
    let acls = format!(
        r#"acl {{ enabled = true, default_policy = "deny", tokens {{ initial_management = "{ROOT}", default = "{ROOT}" }} }}"#
    );
    let start = |address, config: &str| -> Outcome<Served> {
        let agent = Served::agent_at(address, &["-server", "-bootstrap", &format!("-hcl={config}")])?;
        // The leader creates the first token shortly after its election.
        while Client::connect(agent.http)?.get("/v1/catalog/nodes")?.starts_with(b"ACL") {
            thread::sleep(Duration::from_millis(20));
        }
        agent.register("web", 3, 0)?;
        agent.register("db", 3, 0)?;
        Ok(agent)
    };
    let (open, secured) = (start(OPEN, "")?, start(SECURED, &acls)?);
    println!("{:<34}{:>12}{:>12}{:>8}", "CPU time in us", "without", "with ACLs", "ratio");
    compare("DNS query, may read everything", &open, &secured, dns)?;
    compare("HTTP read, may read everything", &open, &secured, |agent| http(agent, ""))?;
    let mut client = Client::connect(secured.http)?;
    let rules = r#"service "web" { policy = "read" } node_prefix "" { policy = "read" }"#;
    client.put("/v1/acl/policy", &json!({ "Name": "web", "Rules": rules }))?;
    let token = client.put("/v1/acl/token", &json!({ "Policies": [{ "Name": "web" }] }))?;
    let secret = token["SecretID"].as_str().ok_or("the response has no secret")?;
    let parameter = format!("&token={secret}");
    compare("HTTP read, may read one service", &open, &secured, |agent| http(agent, &parameter))?;
    client.ask("PUT", "/v1/agent/token/default", &json!({ "Token": secret }).to_string())?;
    compare("DNS query, may read one service", &open, &secured, dns)?;
    client.ask(
        "PUT",
        &format!("/v1/agent/token/default?token={ROOT}"),
        &json!({ "Token": ROOT }).to_string(),
    )?;
    drop(open);
    measure_api(&secured, &mut client)
}

/// Prints the least CPU time of several rounds for both agents.
fn compare(
    what: &str,
    open: &Served,
    secured: &Served,
    measure: impl Fn(&Served) -> Outcome<f64>,
) -> Outcome<()> {
    let [without, with] = least_of_rounds(5, || Ok([measure(open)?, measure(secured)?]))?;
    println!("{what:<34}{without:>12.2}{with:>12.2}{:>8.2}", with / without);
    Ok(())
}

/// Returns the CPU time of an agent for a DNS query.
fn dns(agent: &Served) -> Outcome<f64> {
    let query = query_packet(1, "web.service.consul", 1);
    measure(agent, QUERIES, || {
        let socket = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0))?;
        socket.connect((agent.http.ip(), 8600))?;
        let (query, mut response) = (query.clone(), vec![0; 4096]);
        Ok(move || {
            socket.send(&query)?;
            let length = socket.recv(&mut response)?;
            let has_answers = length > 12 && response[7] == 3;
            if has_answers { Ok(()) } else { Err(io::Error::other("the response lacks addresses")) }
        })
    })
}

/// Returns the CPU time of an agent for an HTTP request.
fn http(agent: &Served, parameter: &str) -> Outcome<f64> {
    let path = format!("/v1/health/service/web?passing{parameter}");
    measure(agent, READS, || {
        let (mut client, path) = (Client::connect(agent.http)?, path.clone());
        Ok(move || match client.get(&path)?.len() {
            0..100 => Err(io::Error::other("the response lacks instances")),
            _ => Ok(()),
        })
    })
}

/// Returns the CPU time of an agent for each exchange, while several clients send requests.
fn measure<E: FnMut() -> io::Result<()> + Send>(
    agent: &Served,
    times: usize,
    connect: impl Fn() -> io::Result<E>,
) -> Outcome<f64> {
    let clients: Vec<E> = (0..CLIENTS).map(|_| connect()).collect::<io::Result<_>>()?;
    micros_per_exchange(&agent.process, clients, times / CLIENTS)
}

/// Prints the latency of requests to the ACL API with many tokens.
fn measure_api(agent: &Served, client: &mut Client) -> Outcome<()> {
    for at in 0..POLICIES {
        let rules = format!(r#"service "s{at}" {{ policy = "write" }}"#);
        client.put("/v1/acl/policy", &json!({ "Name": format!("p{at}"), "Rules": rules }))?;
    }
    put_all(agent.http, CLIENTS, TOKENS, &|at| {
        let policy = format!("p{}", at % POLICIES);
        ("/v1/acl/token".into(), json!({ "Policies": [{ "Name": policy }] }).to_string())
    })?;
    let issuer = Issuer::new();
    let config = json!({ "JWTValidationPubKeys": [issuer.public_key_pem()], "BoundAudiences": ["aud"], "ClaimMappings": { "sub": "user" } });
    client.put("/v1/acl/auth-method", &json!({ "Name": "ci", "Type": "jwt", "Config": config }))?;
    let rule = json!({ "AuthMethod": "ci", "BindType": "service", "BindName": "${value.user}" });
    client.put("/v1/acl/binding-rule", &rule)?;
    let login = json!({ "AuthMethod": "ci", "BearerToken": issuer.sign(&json!({ "sub": "bob" })) });
    println!("\nmedian latency with {TOKENS} tokens and {POLICIES} policies");
    for (what, method, path, body) in [
        ("list of all tokens", "GET", "/v1/acl/tokens", &Value::Null),
        ("list of all policies", "GET", "/v1/acl/policies", &Value::Null),
        ("login", "POST", "/v1/acl/login", &login),
        // The response is an error, because this agent has an initial token. The checks before it are the same.
        ("bootstrap", "PUT", "/v1/acl/bootstrap", &Value::Null),
    ] {
        let body = if body.is_null() { String::new() } else { body.to_string() };
        let mut millis = Vec::new();
        for _ in 0..SAMPLES {
            let start = Instant::now();
            client.ask(method, path, &body)?;
            millis.push(start.elapsed().as_secs_f64() * 1e3);
        }
        millis.sort_by(f64::total_cmp);
        println!("{what:<34}{:>10.1} ms", millis[SAMPLES / 2]);
    }
    Ok(())
}
