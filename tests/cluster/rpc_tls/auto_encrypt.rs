//! Tests of client agents that get their certificates from the servers.

use std::os::unix::fs::PermissionsExt;

use super::*;
use crate::support::{clock::Clock, piped, require, run, run_cli, security::ROOT};

const ACLS: &str = r#"enabled = true default_policy = "deny""#;

/// Returns the status and the body of a request with the token that has all rights.
fn as_root(agent: &Agent, method: &str, path: &str, body: &str) -> (u16, String) {
    agent.request(method, &format!("{path}?token={ROOT}"), body)
}

fn json_as_root(agent: &Agent, method: &str, path: &str, body: &str) -> serde_json::Value {
    let response = || as_root(agent, method, path, body);
    let succeeded = || Some(response()).filter(|(status, _)| *status == 200);
    serde_json::from_str(&wait_for(path, succeeded, || format!("{:?}", response())).1).unwrap()
}

/// Returns the certificate that an HTTPS listener presents.
fn https_certificate(host: &Host) -> String {
    let address = format!("{}:8501", host.address);
    let shown = || {
        let script = r#"openssl s_client -connect "$0" </dev/null 2>/dev/null | openssl x509"#;
        let output = run(piped("sh").args(["-c", script, &address]));
        output.is_success().then(|| output.success())
    };
    wait_for("a certificate for HTTPS", shown, || host.agent.as_ref().unwrap().log())
}

#[test]
fn client_agent_gets_stores_and_replaces_its_certificate() {
    require!("openssl");
    let certificates = Certificates::create(&["-server"]);
    let server = start_server(&format!(
        r#"{} acl {{ {ACLS} tokens {{ initial_management = "{ROOT}" }} }} auto_encrypt {{ allow_tls = true }}"#,
        certificates.hcl("dc1-server", VERIFY_ALL)
    ));
    let hcl = format!(
        r#"{} ports {{ https = 8501 }} acl {{ {ACLS} enable_token_persistence = true }}
        auto_encrypt {{ tls = true dns_san = ["c.example"] ip_san = ["10.0.0.9"] }}"#,
        certificates.hcl("", "")
    );
    let mut host = Host::unsecured("fir");
    let start = |host: &mut Host| {
        host.kill();
        host.start(&[server.address], &["-hcl", &hcl]);
        host.wait_for_log("agent running!");
    };
    let set_token_for = |node: &str, client: &Agent| {
        let body = format!(r#"{{"NodeIdentities": [{{"NodeName": "{node}", "Datacenter": "dc1"}}]}}"#);
        let secret = &json_as_root(&server, "PUT", "/v1/acl/token", &body)["SecretID"];
        let path = "/v1/agent/token/agent?token=recovery";
        client.put_ok(path, &format!(r#"{{"Token": {secret}}}"#));
    };
    host.start(
        &[server.address],
        &["-hcl", &hcl, "-hcl", r#"acl { tokens { agent_recovery = "recovery" } }"#],
    );

    // The agent needs the right to write its node.
    let client = host.agent.as_ref().unwrap();
    client.wait_for_log("lacks permission 'node:write'");
    let (status, body) = as_root(client, "GET", "/v1/catalog/datacenters", "");
    assert!(status != 200 && body.contains("no certificate yet"), "{status} {body}");
    set_token_for("fir", client);
    assert_eq!(json_as_root(client, "GET", "/v1/catalog/datacenters", "")[0], "dc1");
    let first = https_certificate(&host);
    let described = certificate::describe_pem(first.as_bytes());
    let roots = server.get("/v1/connect/ca/roots");
    let uri = format!("URI:spiffe://{}/agent/client/dc/dc1/id/fir", roots["TrustDomain"].as_str().unwrap());
    for expected in
        ["subject \n", "days 3\n", "DNS:localhost", "DNS:c.example", "IP:127.0.0.1", "IP:10.0.0.9", &uri]
    {
        assert!(described.contains(expected), "{expected}: {described}");
    }

    // After a restart it uses the stored certificate, which stays valid when the root changes.
    client.wait_for_log("received a certificate");
    let file = host.data.join("auto-encrypt.pem");
    assert_eq!(fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o600);
    let rotation = r#"{"Provider": "consul", "Config": {"PrivateKeyType": "ec", "PrivateKeyBits": 384}}"#;
    assert_eq!(as_root(&server, "PUT", "/v1/connect/ca/configuration", rotation).0, 200);
    start(&mut host);
    json_as_root(host.agent.as_ref().unwrap(), "GET", "/v1/catalog/datacenters", "");
    assert_eq!(https_certificate(&host), first);

    // The servers reject the leaf of a service, and the agent replaces it.
    let leaf = json_as_root(&server, "GET", "/v1/agent/connect/ca/leaf/web", "");
    let [key, chain] = ["PrivateKeyPEM", "CertPEM"].map(|name| leaf[name].as_str().unwrap());
    let stored = fs::read_to_string(&file).unwrap();
    fs::write(&file, format!("{}\n{key}{chain}", stored.lines().next().unwrap())).unwrap();
    start(&mut host);
    server.wait_for_log("only those of this datacenter's client agents are accepted");
    json_as_root(host.agent.as_ref().unwrap(), "GET", "/v1/catalog/datacenters", "");
    let second = https_certificate(&host);
    assert!(second != first && certificate::describe_pem(second.as_bytes()).contains(&uri), "{second}");
}

#[test]
fn operator_gives_an_agent_without_a_certificate_its_first_token() {
    let certificates = Certificates::create(&["-server"]);
    let server = start_server(&format!(
        r#"{} acl {{ {ACLS} tokens {{ initial_management = "{ROOT}" }} }} auto_encrypt {{ allow_tls = true }}"#,
        certificates.hcl("dc1-server", VERIFY_ALL)
    ));
    let weak = json_as_root(&server, "PUT", "/v1/acl/token", "{}");
    let hcl = format!("{} acl {{ {ACLS} }} auto_encrypt {{ tls = true }}", certificates.hcl("", ""));
    for (name, words) in [("elm", &["acl", "set-agent-token", "agent", ROOT][..]), ("fir", &["reload"])] {
        let client = start_client(&server, name, &hcl);
        client.wait_for_log("lacks permission 'node:write'");
        client.folder.write("token.hcl", &format!(r#"acl {{ tokens {{ agent = "{ROOT}" }} }}"#));
        let with = |token: &str| run_cli(&client, &[words, &[&format!("-token={token}")]].concat());
        for token in ["", "unknown", weak["SecretID"].as_str().unwrap()] {
            assert!(with(token).1.contains("403"), "{token}: {:?}", with(token));
        }
        assert!(!client.log().contains("received a certificate"), "{}", client.log());
        wait_for(name, || (with(ROOT).2 == 0).then_some(()), || format!("{:?}", with(ROOT)));
        client.wait_for_log("received a certificate");
    }
}

#[test]
fn certificates_of_an_agent_and_its_services_are_renewed_by_their_age() {
    let certificates = Certificates::create(&["-server"]);
    let [mut server, mut client] = ["oak", "fir"].map(Host::unsecured);
    let Some(clock) = Clock::new() else { return };
    (server.environment, client.environment) = (clock.environment(), clock.environment());
    let hcl = format!("{} auto_encrypt {{ allow_tls = true }}", certificates.hcl("dc1-server", VERIFY_ALL));
    server.start(&[], &["-server", "-bootstrap-expect=1", "-hcl", &hcl]);
    let hcl = format!("{} auto_encrypt {{ tls = true }}", certificates.hcl("", ""));
    let boot = |client: &mut Host, hours: i64| {
        client.kill();
        clock.set_offset_secs(hours * 3600);
        client.start(&[server.address], &["-hcl", &hcl]);
        client.wait_for_log("agent running!");
        json_as_root(client, "GET", "/v1/catalog/datacenters", "");
    };
    let own = |client: &Host| fs::read(client.data.join("auto-encrypt.pem")).unwrap();
    let leaf = |client: &Host| {
        json_as_root(client, "GET", "/v1/agent/connect/ca/leaf/web", "")["SerialNumber"].clone()
    };
    server.wait_for_log("agent running!");
    boot(&mut client, 0);
    client.wait_for_log("received a certificate");
    let first = (own(&client), leaf(&client));
    let is_stored = || {
        let mut names = fs::read_dir(client.data.join("mesh")).ok()?.flatten().map(|file| file.file_name());
        names.find(|name| name.to_str().is_some_and(|name| name.starts_with("leaf") && !name.contains('.')))
    };
    wait_for("the stored leaf", is_stored, || client.log());

    // Certificates are valid for 72 h, and are due after 60 to 90 % of that.
    boot(&mut client, 42);
    assert_eq!((own(&client), leaf(&client)), first);
    boot(&mut client, 66);
    client.wait_for_log("received a certificate");
    assert_ne!(own(&client), first.0);
    wait_for("a new leaf", || (leaf(&client) != first.1).then_some(()), || client.log());

    let second = own(&client);
    clock.set_offset_secs(132 * 3600);
    wait_for(
        "a renewal after a jump of the clock",
        || (own(&client) != second).then_some(()),
        || client.log(),
    );
}

#[test]
fn other_agents_get_no_certificate_and_no_response() {
    let certificates = Certificates::create(&["-server"]);
    let secured = certificates.hcl("dc1-server", VERIFY_ALL);
    let automatic = |more| format!("{} auto_encrypt {{ tls = true {more} }}", certificates.hcl("", ""));
    let server = start_server(&format!("{secured} auto_encrypt {{ allow_tls = true }}"));
    let anonymous = start_client(&server, "yew", &certificates.hcl("", VERIFY_NAME));
    let impostor = start_client(&server, "ash", &automatic(r#"dns_san = ["*.DC1.consul"]"#));
    let other_server = start_server(&secured);
    let unwanted = start_client(&other_server, "elm", &automatic(""));
    wait_for_response(&anonymous, 500, "tls: certificate required");
    wait_for_response(&impostor, 500, "*.DC1.consul");
    wait_for_response(&unwanted, 500, "set auto_encrypt { allow_tls = true } there");
    let problems = unwanted.request("GET", "/v1/agent/metrics?format=prometheus", "").1;
    assert!(problems.contains(r#"lictor_problems{kind="certificate_not_renewed"} 1"#), "{problems}");
}
