//! Tests of the certificate authority of the service mesh: its API, its secrets, restores, upgrades and a secondary
//! datacenter.

use std::{fs, io::Read, path::Path};

use serde_json::{Value, json};
use x509_parser::{extensions::ParsedExtension, pem::parse_x509_pem};

use crate::support::{
    Agent, DEADLINE, certificate::describe_pem, exchange, exchange_bytes, host::Host, index_in, run_cli,
    wait_for,
};

const ROOTS: &str = "/v1/connect/ca/roots";
const SETTINGS: &str = "/v1/connect/ca/configuration";
const ALONE: &[&str] = &["-server", "-bootstrap-expect=1"];

fn configure(agent: &Agent, config: Value) {
    assert_eq!(agent.put_ok(SETTINGS, &json!({"Provider": "consul", "Config": config}).to_string()), "");
}

/// Waits until an agent returns this number of roots, of which the last one is active.
fn wait_for_roots(agent: &Agent, count: usize) -> Value {
    let get = || agent.request("GET", ROOTS, "").1;
    let is_complete = |roots: &Value| roots["Roots"][count - 1]["Active"] == true;
    wait_for("the roots", || serde_json::from_str(&get()).ok().filter(is_complete), || get() + &agent.log())
}

fn leaf(agent: &Agent, name: &str) -> String {
    agent.get(&format!("/v1/agent/connect/ca/leaf/{name}"))["CertPEM"].as_str().unwrap().into()
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap()
}

/// Returns whether a file below a directory contains a text.
fn contains(path: &Path, wanted: &str) -> bool {
    if let Ok(entries) = fs::read_dir(path) {
        return entries.flatten().any(|entry| contains(&entry.path(), wanted));
    }
    let (stored, mut unpacked) = (fs::read(path).unwrap_or_default(), Vec::new());
    let _is_gzip = flate2::read::GzDecoder::new(&*stored).read_to_end(&mut unpacked);
    [stored, unpacked].iter().any(|bytes| String::from_utf8_lossy(bytes).contains(wanted))
}

/// Checks that a leaf of `web` has the properties that Consul gives it.
fn check_leaf(pem: &str, root: &Value, domain: &str) {
    let expected = [
        "subject \n",
        "days 3\nauthority false\nkey 256 bits\n",
        "usage Digital Signature, Key Encipherment, Data Encipherment, Key Agreement\n",
        "server, client Some((true, true))\n",
        &format!("names [\"URI:spiffe://{domain}/ns/default/dc/dc1/svc/web\"]\n"),
    ];
    let described = describe_pem(pem.as_bytes());
    assert!(expected.iter().all(|line| described.contains(line)), "{described}");
    assert_eq!(pem.matches("BEGIN CERTIFICATE").count(), 1);
    let (_, block) = parse_x509_pem(pem.as_bytes()).unwrap();
    let leaf = block.parse_x509().unwrap();
    assert!(leaf.subject_alternative_name().unwrap().unwrap().critical, "the subject is empty");
    let signer = leaf.extensions().iter().find_map(|extension| match extension.parsed_extension() {
        ParsedExtension::AuthorityKeyIdentifier(id) => Some(format!("{:x}", id.key_identifier.as_ref()?)),
        _ => None,
    });
    assert_eq!(json!(signer), root["SigningKeyID"]);
}

#[test]
fn new_datacenter_has_a_root_that_settings_can_replace() {
    let agent = Agent::start(&["-dev"]);
    let roots = wait_for_roots(&agent, 1);
    let (root, domain) = (&roots["Roots"][0], text(&roots["TrustDomain"]));
    let uuid: uuid::Uuid = domain.strip_suffix(".consul").unwrap().parse().unwrap();
    assert_eq!((text(&root["ID"]).len(), text(&root["SigningKeyID"]).len()), (59, 95));
    for (key, value) in [
        ("ID", roots["ActiveRootID"].clone()),
        ("Name", json!("Consul CA Primary Cert")),
        ("ExternalTrustDomain", json!(uuid)),
        ("IntermediateCerts", Value::Null),
        ("PrivateKeyType", json!("ec")),
        ("PrivateKeyBits", json!(256)),
    ] {
        assert_eq!(root.get(key), Some(&value), "{key}");
    }
    let described = describe_pem(text(&root["RootCert"]).as_bytes());
    let (subject, names) = (
        format!(".consul.ca.{}.consul\nissuer CN=pri-", &domain[..8]),
        format!("[\"URI:spiffe://{domain}\"]"),
    );
    for expected in
        [&subject, &names, "days 3650.0", "authority true", "Digital Signature, Key Cert Sign, CRL Sign"]
    {
        assert!(described.contains(expected), "{expected}: {described}");
    }
    let (head, pem) = exchange(agent.http(), "GET", &format!("{ROOTS}?pem=true"), "").unwrap();
    assert!(head.contains("application/pem-certificate-chain") && pem == text(&root["RootCert"]), "{head}");
    let invalid = agent.request("GET", &format!("{ROOTS}?pem=x"), "");
    assert_eq!(invalid, (400, "The 'pem' query parameter must be a boolean value".into()));

    // Neither a leaf nor equal settings are a write.
    let settings = agent.get(SETTINGS);
    check_leaf(&leaf(&agent, "web"), root, domain);
    agent.put_ok(SETTINGS, &settings.to_string());
    assert_eq!(agent.get(SETTINGS), settings);

    configure(&agent, json!({"LeafCertTTL": "48h"}));
    assert_eq!(agent.get(ROOTS), roots);
    assert!(describe_pem(leaf(&agent, "short").as_bytes()).contains("days 2\n"));

    let index = index_in(&exchange(agent.http(), "GET", ROOTS, "").unwrap().0);
    let rotated = std::thread::scope(|scope| {
        let changed = scope.spawn(|| agent.get(&format!("{ROOTS}?index={index}")));
        configure(&agent, json!({"PrivateKeyType": "rsa", "PrivateKeyBits": 2048}));
        changed.join().unwrap()
    });
    let [old, new] = [0, 1].map(|at| &rotated["Roots"][at]);
    assert_eq!((&rotated["TrustDomain"], &rotated["ActiveRootID"]), (&roots["TrustDomain"], &new["ID"]));
    assert_eq!(json!([old["ID"], old["Active"], old["IntermediateCerts"]]), json!([root["ID"], false, null]));
    assert_eq!(
        json!([new["Active"], new["PrivateKeyType"], new["PrivateKeyBits"]]),
        json!([true, "rsa", 2048])
    );
    assert!(leaf(&agent, "new").ends_with(text(&new["IntermediateCerts"][0])));

    configure(&agent, json!({"PrivateKeyType": "rsa", "CSRMaxPerSecond": 0.001}));
    let sign = |name: &str| agent.request("GET", &format!("/v1/agent/connect/ca/leaf/{name}"), "");
    let limited = (429, "Rate limit reached, try again later".to_string());
    assert!([sign("first"), sign("second")].contains(&limited));
}

#[test]
fn invalid_settings_are_rejected() {
    let agent = Agent::start(&["-dev"]);
    wait_for_roots(&agent, 1);
    let before = agent.get(SETTINGS);
    for (config, error) in [
        (r#"{"LeafCertTTL":"30m"}"#, "leaf cert TTL must be greater or equal than 1h0m0s"),
        (r#"{"LeafCertTTL":"9000h"}"#, "leaf cert TTL must be less than 8760h0m0s"),
        (r#"{"IntermediateCertTTL":"1h"}"#, "Intermediate Cert TTL must be greater or equal than 3h"),
        (
            r#"{"IntermediateCertTTL":"100h"}"#,
            "Intermediate Cert TTL must be greater or equal than 3 * LeafCertTTL (>=216h0m0s).",
        ),
        (
            r#"{"RootCertTTL":"10h"}"#,
            "root cert TTL is set and is not greater than intermediate cert ttl. root cert ttl: 10h0m0s, intermediate cert ttl: 8760h0m0s",
        ),
        (r#"{"PrivateKeyType":"dsa"}"#, "private key type must be either 'ec' or 'rsa'"),
        (r#"{"PrivateKeyType":"rsa","PrivateKeyBits":1024}"#, "RSA key length must be 2048 or 4096 bits"),
        (
            r#"{"PrivateKeyBits":521}"#,
            "EC keys with 521 bits are not supported by lictor; expected 256 or 384 bits",
        ),
        (r#"{"RootCert":"abc"}"#, "must provide a private key when providing a root cert"),
        (
            r#"{"LeafCertTL":"1h"}"#,
            r#"error decoding config: unknown key "LeafCertTL"; did you mean "LeafCertTTL"?"#,
        ),
        (
            r#"{"CSRMaxPerSecond":-1}"#,
            r#"error decoding config: CSRMaxPerSecond: found "-1"; expected a number that is not negative"#,
        ),
    ] {
        let found = agent.request("PUT", SETTINGS, &format!(r#"{{"Provider":"consul","Config":{config}}}"#));
        assert_eq!(found, (500, format!("error configuring provider: {error}")));
    }
    for (body, status, error) in [
        (r#"{"Provider":"x","Config":{}}"#, 500, r#"could not initialize provider: unknown CA provider "x""#),
        (r#"{"Provider":"consul","Nope":1}"#, 400, r#"Request decode failed: json: unknown field "Nope""#),
        (
            r#"{"Provider":"consul","State":{"a":"b"}}"#,
            400,
            "Provider State is read-only. It must be omitted or identical to the current value",
        ),
    ] {
        let found = agent.request("PUT", SETTINGS, body);
        assert!(found.0 == status && found.1.starts_with(error), "{found:?}");
    }
    assert_eq!(agent.get(SETTINGS), before);
}

#[test]
fn exported_root_can_start_another_mesh_and_unsupported_provider_starts_none() {
    let first = Agent::start(&["-dev"]);
    let root = wait_for_roots(&first, 1)["Roots"][0].clone();
    let (exported, _, code) = run_cli(&first, &["connect", "ca", "export"]);
    assert!(code == 0 && exported.starts_with(text(&root["RootCert"])) && exported.contains("PRIVATE KEY"));
    first.wait_for_log("exported the private key of the root");

    let config = json!({"connect": {"ca_config": {"root_cert": exported, "private_key": exported, "leaf_cert_ttl": "24h"}}});
    let second = Agent::start_with(&["-dev"], &[("connect.json", &config.to_string())]);
    assert_eq!(wait_for_roots(&second, 1)["ActiveRootID"], root["ID"]);
    let settings = second.get(SETTINGS);
    assert_eq!(
        json!([settings["Config"]["RootCert"], settings["Config"]["LeafCertTTL"]]),
        json!([root["RootCert"], "24h"])
    );
    assert!(!format!("{settings}{}{}", second.get("/v1/agent/self"), second.log()).contains("PRIVATE KEY"));

    let off = Agent::start(&["-dev", r#"-hcl=connect { ca_provider = "vault" }"#]);
    off.wait_for_log("the service mesh is off");
    assert_eq!(
        off.request("GET", ROOTS, ""),
        (500, "Connect must be enabled in order to use this endpoint".into())
    );
}

#[test]
fn own_root_near_its_end_is_reported_until_it_is_replaced() {
    let agent = Agent::start(&["-dev"]);
    wait_for_roots(&agent, 1);
    let (key, mut params) = (rcgen::KeyPair::generate().unwrap(), rcgen::CertificateParams::default());
    params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    params.not_after = rcgen::date_time_ymd(chrono::Datelike::year(&chrono::Utc::now()) + 2, 1, 1);
    let root = params.self_signed(&key).unwrap().pem();
    for (config, is_reported) in
        [(json!({"RootCert": root, "PrivateKey": key.serialize_pem()}), true), (json!({}), false)]
    {
        configure(&agent, config);
        let status = || run_cli(&agent, &["status"]).0;
        let is_current =
            || (status().contains("the configured root is near its end") == is_reported).then_some(());
        wait_for("the status", is_current, status);
    }
}

#[test]
fn restore_gives_new_servers_the_authority_but_does_not_undo_a_rotation() {
    let (old, new) = (Agent::start(&["-dev"]), Agent::start(&["-dev"]));
    let roots = wait_for_roots(&old, 1);
    wait_for_roots(&new, 1);
    let snapshot = old.request_bytes("GET", "/v1/snapshot", b"").1;
    assert_eq!(new.request_bytes("PUT", "/v1/snapshot", &snapshot).0, 200);
    assert_eq!(new.get(ROOTS), roots);
    assert!(leaf(&new, "web").contains("BEGIN CERTIFICATE"));

    configure(&old, json!({"PrivateKeyBits": 384}));
    let rotated = old.get(ROOTS);
    assert_eq!(old.request_bytes("PUT", "/v1/snapshot", &snapshot).0, 200);
    assert_eq!(old.get(ROOTS), rotated);
}

#[test]
fn secondary_datacenter_follows_a_rotation_and_no_key_leaves_the_servers() {
    let [mut north, mut south, mut client] = ["oak", "elm", "fir"].map(Host::new);
    north.start(&[], &[ALONE, &["-datacenter=north", "-log-level=trace"]].concat());
    north.wait_for_log("agent running!");
    let first = wait_for_roots(&north, 1);
    (south.primary, client.primary) = (Some("north"), Some("north"));
    let join = format!("-retry-join-wan={}", north.address);
    let flags = [ALONE, &["-datacenter=south", &join]].concat();
    south.start(&[], &flags);
    client.start(&[south.address], &["-datacenter=south"]);
    client.wait_for_log("agent running!");
    let own = wait_for_roots(&client, 1);
    assert_eq!((&own["TrustDomain"], &own["ActiveRootID"]), (&first["TrustDomain"], &first["ActiveRootID"]));
    assert_ne!(own["Roots"][0]["SigningKeyID"], first["Roots"][0]["SigningKeyID"]);
    // Roots need no token, and tokens are copied independently of them.
    south.wait_for_write("ready");
    assert!(leaf(&client, "web").ends_with(text(&own["Roots"][0]["IntermediateCerts"][0])));
    let elsewhere = client.get("/v1/agent/connect/ca/leaf/web?dc=north");
    assert!(describe_pem(text(&elsewhere["CertPEM"]).as_bytes()).contains("/dc/north/svc/web"));

    let status = |method, path| {
        let anonymous = "X-Consul-Token: anonymous\r\n";
        exchange_bytes(client.http(), method, path, anonymous, b"", DEADLINE).unwrap().0
    };
    assert_eq!([status("GET", ROOTS), status("GET", SETTINGS)], [200, 403]);
    assert_eq!(client.request("POST", "/v1/connect/ca/export", "").0, 400);
    let exported: Value =
        serde_json::from_str(&client.request("POST", "/v1/connect/ca/export?dc=north", "").1).unwrap();
    let own_root =
        client.request("PUT", SETTINGS, &json!({"Provider": "consul", "Config": exported}).to_string());
    assert!(own_root.1.ends_with("can be set only in the primary datacenter north"), "{own_root:?}");

    // The secondary datacenter misses the rotation, and catches up after its restart.
    south.kill();
    configure(&north, json!({"PrivateKeyBits": 384}));
    south.start(&[], &flags);
    assert_eq!(wait_for_roots(&client, 2)["ActiveRootID"], north.get(ROOTS)["ActiveRootID"]);
    assert_eq!(leaf(&client, "db").matches("BEGIN CERTIFICATE").count(), 3);

    let key = text(&exported["PrivateKey"]).lines().nth(2).unwrap();
    assert!(contains(&north.data, key));
    south.wait_for_addresses("oak.node.north.consul", 1, false);
    let replica = south.data.join("datacenters/north.snapshot");
    wait_for("a stored replica", || replica.exists().then_some(()), || south.log());
    assert!(!contains(&south.data, key) && !contains(&client.data, "BEGIN PRIVATE KEY"));
    assert!([&north, &south, &client].iter().all(|host| !host.log().contains(key)));

    north.kill();
    assert_eq!(leaf(&client, "cache").matches("BEGIN CERTIFICATE").count(), 3);
}
