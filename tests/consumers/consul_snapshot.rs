//! Restores a snapshot of the program `consul`, and compares the responses of both programs. With `LICTOR_EXPECT=write`,
//! the snapshot replaces `tests/corpus/consul/1.7.3.snap`.

use std::{
    env, fs,
    net::{SocketAddr, TcpStream},
    path::Path,
};

use chrono::DateTime;
use hickory_proto::rr::RecordType;
use serde_json::{Value, json};

use crate::{
    consul::{Consul, WITH_MESH, command, datacenter, program, start_agent},
    support::{
        Folder, Process, exchange, fresh_address, index_in, piped, request, require, run, run_cli,
        security::ROOT, try_request, wait_for,
    },
};

const READER: &str = "0a1b2c3d-0000-4000-8000-00000000000a";
/// Requests whose responses must be equal.
const PATHS: &str = "/v1/catalog/node/db-1 /v1/health/node/db-1 /v1/health/service/db /v1/health/connect/db
    /v1/catalog/service/shop /v1/health/checks/shop /v1/kv/?recurse /v1/kv/app/?keys /v1/kv/lock /v1/session/list /v1/query
    /v1/query/near/execute /v1/query/any-db/execute /v1/operator/autopilot/configuration
    /v1/acl/tokens /v1/acl/roles /v1/acl/policy/name/app /v1/acl/token/self
    /v1/config/proxy-defaults /v1/config/service-defaults /v1/config/service-resolver /v1/config/service-splitter
    /v1/config/service-router /v1/connect/intentions /v1/connect/intentions/check?source=web&destination=db
    /v1/connect/intentions/check?source=mail&destination=db /v1/connect/ca/roots";

/// Starts the client agent `fir` with the service `shop`.
fn start_client(program: &Path, server: &Consul, data: &Folder) -> Process {
    let address = fresh_address();
    let settings = format!(
        r#"disable_update_check = true
        acl {{ enabled = true, tokens {{ default = "{ROOT}" }} }}
        service {{ name = "shop", address = "10.0.0.9", port = 80, check {{ ttl = "1h", status = "passing" }} }}"#
    );
    let mut agent = command(program, server.http);
    agent.args(["agent", "-node=fir", "-log-level=warn", &data.data_flag(), "-hcl", &settings]);
    agent.args([
        format!("-bind={address}"),
        format!("-client={address}"),
        format!("-retry-join={}", server.http.ip()),
    ]);
    let process = start_agent(&mut agent, || TcpStream::connect((address, 8500)).is_ok());
    let has_checks = || {
        let checks = server.send("GET", "/v1/health/node/fir", &"");
        (checks.as_array()?.len() == 2).then_some(())
    };
    wait_for("Consul's client agent", has_checks, || process.log());
    process
}

/// Writes objects of all kinds. Returns a leaf of the root before a rotation.
fn fill(consul: &Consul) -> Value {
    let put = |path: &str, body: Value| consul.send("PUT", path, &body);
    let check = json!({
        "CheckID": "port", "Name": "Port", "Status": "warning", "Notes": "n", "Output": "slow", "ServiceID": "db",
        "Definition": {"HTTP": "http://10.0.0.5", "Interval": "10s", "Header": {"A": ["b"]}},
    });
    let upstream =
        json!({"DestinationName": "web", "LocalBindPort": 9000, "Config": {"connect_timeout_ms": 5}});
    for (service, checks) in [
        (
            json!({"Service": "db", "Port": 5432, "Tags": ["main"], "Meta": {"v": "1"}, "Weights": {"Passing": 3}}),
            json!([check]),
        ),
        (
            json!({"Service": "db-proxy", "Kind": "connect-proxy", "Port": 21000, "Proxy": {"DestinationServiceName": "db", "Upstreams": [upstream]}}),
            json!([]),
        ),
    ] {
        let node = json!({
            "Node": "db-1", "Address": "10.0.0.5", "TaggedAddresses": {"wan": "192.0.2.5"}, "NodeMeta": {"rack": "a"},
            "Service": service, "Checks": checks,
        });
        put("/v1/catalog/register", node);
    }
    let set = |key: &str| json!({"KV": {"Verb": "set", "Key": key, "Flags": u64::MAX, "Value": "/wA="}});
    put("/v1/txn", json!([set("app/a"), set("app/deleted"), set("other")]));
    consul.send("DELETE", "/v1/kv/app/deleted", &"");
    let session = put("/v1/session/create", json!({"Name": "leader", "Node": "fir", "LockDelay": "3s"}));
    let lock = format!("/v1/kv/lock?token={ROOT}&acquire={}", session["ID"].as_str().unwrap());
    assert_eq!(request(consul.http, "PUT", &lock, "mine").1.trim(), "true");
    put(
        "/v1/session/create",
        json!({"Node": "db-1", "NodeChecks": ["port"], "TTL": "1h", "Behavior": "delete"}),
    );
    for query in [
        json!({"Name": "near", "Token": ROOT, "Service": {"Service": "db", "Tags": ["main"]}, "DNS": {"TTL": "9s"}}),
        json!({"Name": "any-", "Template": {"Type": "name_prefix_match"}, "Service": {"Service": "${name.suffix}"}}),
        json!({"Session": session["ID"], "Service": {"Service": "db", "Failover": {"NearestN": 2}}}),
    ] {
        consul.send("POST", "/v1/query", &query);
    }
    put("/v1/acl/policy", json!({"Name": "app", "Rules": r#"key_prefix "app/" { policy = "read" }"#}));
    let deleted = put("/v1/acl/policy", json!({"Name": "deleted"}));
    put("/v1/acl/role", json!({"Name": "reader", "Policies": [{"Name": "app"}]}));
    let token = json!({
        "SecretID": READER, "Roles": [{"Name": "reader"}], "Policies": [{"Name": "deleted"}],
        "ServiceIdentities": [{"ServiceName": "web"}],
    });
    put("/v1/acl/token", token);
    put("/v1/acl/token", json!({"Local": true, "ExpirationTTL": "1h"}));
    consul.send("DELETE", &format!("/v1/acl/policy/{}", deleted["ID"].as_str().unwrap()), &"");
    let route = json!({"Match": {"HTTP": {"PathPrefix": "/a"}}, "Destination": {"Service": "api", "RequestTimeout": "3s"}});
    let splits = json!([{"Weight": 33.33, "ServiceSubset": "v1"}, {"Weight": 66.67}]);
    for entry in [
        json!({"Kind": "proxy-defaults", "Name": "global", "Config": {"protocol": "http", "n": 5}}),
        json!({"Kind": "service-defaults", "Name": "db", "Protocol": "tcp"}),
        json!({"Kind": "service-resolver", "Name": "web", "Subsets": {"v1": {"Filter": "Service.Meta.v == 1"}}, "ConnectTimeout": "9s"}),
        json!({"Kind": "service-splitter", "Name": "web", "Splits": splits}),
        json!({"Kind": "service-router", "Name": "web", "Routes": [route]}),
    ] {
        put("/v1/config", entry);
    }
    for (source, action) in [("web", "allow"), ("*", "deny")] {
        let intention =
            json!({"SourceName": source, "DestinationName": "db", "Action": action, "Meta": {"a": "b"}});
        consul.send("POST", "/v1/connect/intentions", &intention);
    }
    let path = format!("/v1/agent/connect/ca/leaf/web?token={ROOT}");
    let leaf = || try_request(consul.http, "GET", &path, "").ok().filter(|(status, _)| *status == 200);
    let leaf = serde_json::from_str(&wait_for("a leaf", leaf, String::new).1).unwrap();
    // Each change of the key is a rotation. Without a key, Consul generates one.
    let key = run(piped("openssl").args(["ecparam", "-genkey", "-noout", "-name", "prime256v1"])).success();
    for key in [&*key, ""] {
        let config = json!({"LeafCertTTL": "48h", "IntermediateCertTTL": "8760h", "PrivateKey": key});
        put("/v1/connect/ca/configuration", json!({"Provider": "consul", "Config": config}));
    }
    leaf
}

/// Returns the index and the body of a response.
fn get(http: SocketAddr, path: &str) -> (u64, Value) {
    let path = format!("{path}{}token={ROOT}", if path.contains('?') { '&' } else { '?' });
    let (head, body) = exchange(http, "GET", &path, "").unwrap();
    let head = head.to_lowercase();
    let index = if head.contains("x-consul-index") { index_in(&head) } else { 0 };
    let mut body: Value = serde_json::from_str(&body).unwrap_or_else(|_| panic!("{path}: {body}"));
    // The order of tokens differs.
    body.as_array_mut().into_iter().for_each(|items| items.sort_by_key(|it| it["AccessorID"].to_string()));
    (index, body)
}

/// Adds the places where lictor's response lacks a value of Consul's. It has further fields, as later versions do.
fn compare(place: &str, consul: &Value, lictor: &Value, differences: &mut Vec<String>) {
    let time = |value: &Value| DateTime::parse_from_rfc3339(value.as_str()?).ok();
    let is_empty = |value: &Value| {
        [json!(null), json!(""), json!(0), json!(false), json!([]), json!({})].contains(value)
    };
    // This version does not save the indexes of nodes. In lictor, the intentions of a destination share theirs, and a
    // proxy is modified when it gets its virtual address.
    let has = |key| consul.get(key).is_some();
    let has_other_indexes =
        has("Node") && has("Meta") || has("SourceName") || consul["Kind"] == "connect-proxy";
    let is_ignored =
        |key: &str| ["Hash", "Index"].contains(&key) || has_other_indexes && key.ends_with("Index");
    match (consul, lictor) {
        (Value::Object(members), _) => {
            for (key, value) in members.iter().filter(|(key, _)| !is_ignored(key)) {
                compare(&format!("{place} {key}"), value, &lictor[key], differences);
            }
        }
        (Value::Array(items), Value::Array(others)) if items.len() == others.len() => {
            items.iter().zip(others).for_each(|(item, other)| compare(place, item, other, differences));
        }
        _ if consul == lictor || is_empty(consul) && is_empty(lictor) => {}
        _ if time(consul).is_some() && time(consul) == time(lictor) => {}
        _ => differences.push(format!("{place}: Consul has {consul}, lictor has {lictor}")),
    }
}

fn assert_trusted(leaf: &Value, roots: &Value) {
    let folder = Folder::new();
    let roots = roots["Roots"].as_array().unwrap().iter().map(|root| root["RootCert"].as_str().unwrap());
    fs::write(folder.join("roots"), String::from_iter(roots)).unwrap();
    fs::write(folder.join("leaf"), leaf["CertPEM"].as_str().unwrap()).unwrap();
    run(piped("openssl").current_dir(&folder).args([
        "verify",
        "-CAfile",
        "roots",
        "-untrusted",
        "leaf",
        "leaf",
    ]))
    .success();
}

#[test]
fn lictor_responds_like_the_consul_whose_snapshot_it_has_restored() {
    require!("openssl");
    let Some(program) = program() else { return };
    let (consul, folder) = (Consul::start(&program), Folder::new());
    let (server, lictor) = datacenter(WITH_MESH);
    let client = start_client(&program, &consul, &folder);
    let old_leaf = fill(&consul);
    let file = folder.join("consul.snap").display().to_string();
    let snapshot = |http, verb| {
        run(command(&program, http).env("CONSUL_HTTP_TOKEN", ROOT).args(["snapshot", verb, &file])).success()
    };
    let expected: Vec<_> = PATHS.split_whitespace().map(|path| (path, get(consul.http, path))).collect();
    let old_roots = get(consul.http, "/v1/connect/ca/roots").1;
    assert_eq!(old_roots["Roots"].as_array().unwrap().len(), 3);
    let bootstrap = |http| {
        let text = request(http, "PUT", "/v1/acl/bootstrap", "").1;
        text.split_once("reset index: ").and_then(|(_, rest)| rest.split_once(')')).unwrap().0.to_string()
    };
    let reset_index = bootstrap(consul.http);
    snapshot(consul.http, "save");
    if env::var("LICTOR_EXPECT").is_ok_and(|value| value == "write") {
        fs::copy(&file, "tests/corpus/consul/1.7.3.snap").unwrap();
    }
    drop((client, consul));

    let left_out = "Left out:\n- the instance \"consul\" on the node \"old\": it is a server of Consul\n";
    assert!(lictor.run(&["snapshot", "inspect", &file]).ends_with(&format!("\n\n{left_out}")));
    let rule =
        "The whole snapshot applies, including its nodes, sessions and locks, because it is from Consul.\n";
    let (output, errors, code) = run_cli(&lictor, &["snapshot", "restore", &file]);
    assert_eq!((&*output, code), ("Restored snapshot\n", 0));
    assert!(errors.starts_with(&format!("{rule}{left_out}To undo this restore")), "{errors}");
    let has_mesh =
        || server.request("GET", "/v1/catalog/connect/db", "").1.contains("consul-virtual").then_some(());
    wait_for("virtual addresses", has_mesh, || server.log());
    let mut differences = Vec::new();
    for (path, (index, body)) in &expected {
        let (new_index, new_body) = get(server.http(), path);
        compare(path, body, &new_body, &mut differences);
        differences.extend(
            (new_index < *index).then(|| format!("{path}: the index falls from {index} to {new_index}")),
        );
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
    assert_eq!(bootstrap(server.http()), reset_index);
    let status = |key| lictor.request("GET", &format!("/v1/kv/{key}?token={READER}"), "").0;
    assert_eq!(["app/a", "app/deleted", "other"].map(status), [200, 404, 403]);
    lictor.wait_for_answers("near.query.consul.", RecordType::A, &["A 10.0.0.5"]);
    lictor.wait_for_answers("shop.service.consul.", RecordType::A, &["A 10.0.0.9"]);
    lictor.wait_for_answers("consul.service.consul.", RecordType::A, &[&format!("A {}", server.address)]);

    assert_trusted(&old_leaf, &server.get("/v1/connect/ca/roots"));
    assert_trusted(&lictor.get("/v1/agent/connect/ca/leaf/db"), &old_roots);
    assert_eq!(server.get("/v1/connect/ca/configuration")["Config"]["LeafCertTTL"], "48h");

    // Consul's own command works, too. A restore does not undo a rotation by lictor.
    server.put_ok("/v1/connect/ca/configuration", r#"{"Provider":"consul","Config":{"PrivateKeyBits":384}}"#);
    server.put_ok("/v1/kv/app/a", "changed");
    assert_eq!(snapshot(lictor.http(), "restore"), "Restored snapshot\n");
    assert_eq!(server.get("/v1/kv/app/a")[0]["Value"], "/wA=");
    assert_eq!(server.get("/v1/connect/ca/roots")["Roots"].as_array().unwrap().len(), 4);
}
