//! Tests that OpenSSL and Go accept the certificates of the service mesh, also after a rotation and in a secondary
//! datacenter.

use std::{fs, time::Duration};

use serde_json::{Value, json};

use crate::support::{Agent, Folder, Process, installed, piped, require, run, wait_for};

/// Starts the servers of the primary datacenter `north` and of `south`, without access control.
fn two_datacenters() -> [Agent; 2] {
    let primary = r#"-hcl=primary_datacenter = "north""#;
    let north = Agent::start(&["-dev", "-datacenter=north", primary]);
    let join = format!("-retry-join-wan={}", north.address);
    let south = Agent::start(&["-dev", "-datacenter=south", primary, &join]);
    [north, south]
}

/// Waits until an agent has the active root of the primary datacenter. Returns a leaf with its chain, and the roots.
fn leaf_and_roots(agent: &Agent, primary: &Agent) -> (String, String) {
    let active = primary.get("/v1/connect/ca/roots")["ActiveRootID"].clone();
    let current = || {
        let roots: Value =
            serde_json::from_str(&agent.request("GET", "/v1/agent/connect/ca/roots", "").1).ok()?;
        (roots["ActiveRootID"] == active).then_some(roots)
    };
    let roots = wait_for("the active root", current, || agent.log());
    let roots =
        roots["Roots"].as_array().unwrap().iter().map(|root| root["RootCert"].as_str().unwrap()).collect();
    (agent.get("/v1/agent/connect/ca/leaf/web")["CertPEM"].as_str().unwrap().into(), roots)
}

fn openssl(folder: &Folder, arguments: &str) -> String {
    run(piped("openssl").current_dir(&**folder).args(arguments.split(' '))).success()
}

#[test]
fn openssl_accepts_each_chain_during_a_rotation_to_its_own_root() {
    require!("openssl");
    let ([north, south], folder) = (two_datacenters(), Folder::new());
    let mut peers = vec![leaf_and_roots(&north, &north), leaf_and_roots(&south, &north)];
    let usage = "-addext keyUsage=critical,keyCertSign -addext basicConstraints=critical,CA:TRUE";
    let create = |subject: &str, more: &str| {
        let key = "-newkey ec -pkeyopt ec_paramgen_curve:P-384 -nodes -keyout key.pem";
        openssl(&folder, &format!("req -x509 {key} -out root.pem -days 900 -subj {subject} {usage}{more}"));
        let [root, key] = ["root.pem", "key.pem"].map(|name| fs::read_to_string(folder.join(name)).unwrap());
        let body = json!({"Provider": "consul", "Config": {"RootCert": root, "PrivateKey": key}});
        north.request("PUT", "/v1/connect/ca/configuration", &body.to_string())
    };
    let (status, text) = create("/CN=a", ",pathlen:0");
    assert!(status == 500 && text.contains("pathlen:0"), "{text}");
    assert_eq!(create("/DC=com/DC=example/OU=a/OU=b/CN=Corp-CA", ""), (200, String::new()));
    peers.extend([leaf_and_roots(&north, &north), leaf_and_roots(&south, &north)]);

    let lengths: Vec<usize> =
        peers.iter().map(|(leaf, _)| leaf.matches("BEGIN CERTIFICATE").count()).collect();
    assert_eq!(lengths, [1, 2, 2, 3]);
    let verify = |leaf: &str, roots: &str| {
        folder.write("leaf.pem", leaf);
        folder.write("roots.pem", roots);
        for purpose in ["sslclient", "sslserver"] {
            openssl(
                &folder,
                &format!(
                    "verify -x509_strict -purpose {purpose} -CAfile roots.pem -untrusted leaf.pem leaf.pem"
                ),
            );
        }
    };
    for (leaf, _) in &peers {
        verify(leaf, &peers[0].1);
        verify(leaf, &peers[3].1);
    }
    verify(&peers[3].0, &fs::read_to_string(folder.join("root.pem")).unwrap());
    let issuer = openssl(&folder, "x509 -in leaf.pem -noout -issuer");
    assert!(issuer.contains("sec-"), "the intermediate has a name: {issuer}");
}

#[test]
fn peers_with_gos_tls_connect_during_a_rotation() {
    let Some(client) = installed("clients/go/client") else { return };
    let [north, south] = two_datacenters();
    let mut client = piped(client);
    client
        .env("LICTOR_CLIENT_TEST", "authority")
        .args([north.address.to_string(), south.address.to_string()]);
    let output = Process::start(&mut client).finish(Duration::from_secs(180));
    assert!(output.is_success() && output.stdout.ends_with("done\n"), "{}\n{}", output.text(), south.log());
}
