//! Tests of the audit log: what its lines contain, which agents write them, and that missing ones are reported.

use std::{fs, io::Write, os::unix::fs::PermissionsExt, time::Duration};

use serde_json::{Value, json};

use crate::{
    support::{
        Agent, DEADLINE,
        audit::AuditFiles,
        exchange_bytes,
        host::Host,
        jwt::Issuer,
        run,
        security::{GOSSIP_KEY, ROOT},
        system::{TcpStream, thread},
        wait_for,
    },
    world::{World, accessor, token},
};

scenarios![
    each_route_that_writes_or_denies_gets_a_line,
    lines_name_their_objects_and_have_no_secrets,
    servers_record_the_writes_of_agents_without_a_log,
    missing_lines_are_reported_in_the_file_the_metrics_and_the_status,
    reload_starts_moves_and_stops_the_log,
];

const UNKNOWN: &str = "99999999-0000-4000-8000-00000000abcd";
const WRITER: &str = "00000000-0000-4000-8000-100000099996";
const ANONYMOUS: &str = "00000000-0000-0000-0000-000000000002";
/// Is sent wherever a request has a value or another text that is no name.
const VALUE: &str = "c3dvcmRmaXNo";

fn server(config: &str) -> Host {
    let mut host = Host::new("oak");
    host.start(&[], &["-server", "-bootstrap-expect=1", &format!("-hcl={config}")]);
    host.wait_for_log("agent running!");
    host.wait_for_write("ready");
    host
}

fn send(agent: &Agent, token: &str, method: &str, path: &str, body: &str) -> (u16, Value) {
    let header = format!("Authorization: Bearer {token}\r\n");
    let (status, body) =
        exchange_bytes(agent.http(), method, path, &header, body.as_bytes(), DEADLINE).unwrap();
    (status, serde_json::from_slice(&body).unwrap_or_default())
}

fn sleep(secs: u64) {
    thread::park_timeout(Duration::from_secs(secs));
}

/// Sends a request, and returns the new lines of its route.
fn lines_of(agent: &Agent, files: &AuditFiles, token: &str, request: [&str; 3]) -> (u16, Vec<Value>) {
    let ([method, path, body], before) = (request, files.text().len());
    let (status, _) = send(agent, token, method, path, body);
    thread::park_timeout(Duration::from_millis(100));
    let is_of_route = |line: &Value| {
        line["operation"].as_str().is_some_and(|operation| format!("{method} {path}").starts_with(operation))
    };
    let text = files.text();
    (
        status,
        text[before..].lines().map(|line| serde_json::from_str(line).unwrap()).filter(is_of_route).collect(),
    )
}

/// `rights.txt` has a request for each route and method, as a test of the route table shows.
fn each_route_that_writes_or_denies_gets_a_line() {
    const READS: [&str; 6] = [
        "/v1/snapshot/dry-run",
        "/v1/acl/templated-policy/preview/",
        "/v1/internal/acl/authorize",
        "/connect/authorize",
        "/v1/discovery-chain/",
        r#""Verb":"get"#,
    ];
    let files = AuditFiles::new();
    let oak = server(&files.config("denied_per_second = 1000"));
    let table = include_str!("../../http/rights.txt").replace("$session", UNKNOWN).replace("$query", UNKNOWN);
    for case in table.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        let words: Vec<&str> = case.split_whitespace().collect();
        let request = [words[1], words[2], &words[3..].join(" ")];
        let is_read =
            words[1] == "GET" && words[2] != "/v1/snapshot" || READS.iter().any(|it| case.contains(it));
        let (status, lines) = lines_of(&oak, &files, UNKNOWN, request);
        assert_eq!(lines.len(), usize::from(status == 403 || !is_read), "{case}: {status} {lines:?}");
        if status == 403 {
            assert_eq!(
                (&lines[0]["result"], &lines[0]["accessor"]),
                (&json!("denied"), &json!("unknown")),
                "{case}"
            );
        }
        if words[1] != "GET" && words[2] != "/v1/agent/leave" {
            let (status, lines) = lines_of(&oak, &files, ROOT, request);
            assert_eq!(lines.len(), usize::from(status == 403 || !is_read), "{case}: {status} {lines:?}");
            assert!(lines.iter().all(|line| line["status"] == status), "{case}: {status} {lines:?}");
        }
    }
    assert_eq!(lines_of(&oak, &files, ROOT, ["GET", "/v1/kv/ready?stale", ""]).1, [] as [Value; 0]);
    send(&oak, ROOT, "PUT", "/v1/agent/leave", "");
    files.wait_for(json!({"event": "stopped"}));
    assert_eq!(files.find(&json!({"operation": "PUT /v1/agent/leave", "result": "ok"})).len(), 1);
    files.assert_lacks(&[ROOT, UNKNOWN]);
}

/// Each case has the token, the request, and the result with the objects of its line. `#` is any fingerprint.
const CASES: &str = r##"
    root   PUT /v1/kv/a?token=$root $value                  => ok [{"key":"a"}]
    root   PUT /v1/kv/a?cas=1&dc=dc1 $value                 => unchanged [{"dc":"dc1","key":"a"}]
    root   PUT /v1/kv/lock/$session?acquire=$session $value => ok [{"acquire":"#","key":"lock/#"}]
    root   PUT /v1/kv/tokens/$writer $value                 => ok [{"key":"tokens/#"}]
    root   PUT /v1/kv/a?flags=$value $value                 => failed [{"key":"a"}]
    root   DELETE /v1/kv/?recurse                           => ok [{"recurse":"true"}]
    writer PUT /v1/kv/a $value                              => denied [{"key":"a"}]
    writer GET /v1/kv/a                                     => denied [{"key":"a"}]
    root   PUT /v1/txn [{"KV":{"Verb":"get-or-empty","Key":"b"}},{"kv":{"verb":"set","Key":"x","KEY":"b","Value":"$value"}}] => ok [{"key":"b","verb":"set"},{"key":"b","verb":"get-or-empty"}]
    root   PUT /v1/txn [{"KV":{"Verb":"lock","Key":"a\n{\"b\u2028","Session":"$session"}}] => ok [{"key":"a\n{\"b\u2028","session":"#","verb":"lock"}]
    root   PUT /v1/txn [{"KV":{"Verb":"cas","Key":"b","Index":1}}] => failed [{"key":"b","verb":"cas"}]
    writer PUT /v1/txn [{"Node":{"Verb":"delete","Node":{"Node":"oak"}}}] => denied [{"node":"oak","verb":"delete"}]
    writer PUT /v1/txn [{"KV":{"Verb":"check-not-exists","Key":"b"}}] => denied [{"key":"b","verb":"check-not-exists"}]
    root   PUT /v1/txn {"$value":1}                         => failed []
    root   PUT /v1/catalog/register {"Node":"ash","Address":"a","Service":{"Service":"db","ID":"db1","Meta":{"a":"$value"}},"Checks":[{"CheckID":"c","Output":"$value"}]} => ok [{"instance":"db1","node":"ash","service":"db"},{"check":"c"}]
    root   PUT /v1/agent/service/register {"Name":"web","$value":1} => failed [{"service":"web"}]
    root   PUT /v1/agent/check/register {"Name":"c","TTL":"1h","Notes":"$value"} => ok [{"name":"c"}]
    root   PUT /v1/agent/check/pass/c?note=$value           => ok [{"check":"c"}]
    root   PUT /v1/config {"kind":"service-defaults","Name":"x","Meta":{"a":"$value"}} => ok [{"entry":"service-defaults/x"}]
    root   PUT /v1/config [{"Kind":"service-defaults","Name":"x","Delete":true},{"Kind":"service-defaults","Name":"y"}] => ok [{"entry":"service-defaults/x","verb":"delete"},{"entry":"service-defaults/y"}]
    root   PUT /v1/event/fire/deploy $value                 => ok [{"event":"deploy"}]
    root   PUT /v1/session/renew/$session                   => ok [{"session":"#"}]
    root   PUT /v1/session/destroy/$session                 => ok [{"session":"#"}]
    other  GET /v1/session/info/$session                    => denied [{"session":"#"}]
    other  GET /v1/query/$query/execute                     => denied [{"query":"#"}]
    root   DELETE /v1/query/$query                          => ok [{"query":"#"}]
    root   POST /v1/operator/keyring {"Key":"$key"}         => ok []
    root   PUT /v1/agent/token/dns {"Token":"$writer"}      => ok [{"purpose":"dns"}]
    root   PUT /v1/agent/token/$value {}                    => failed [{"purpose":"#"}]
    root   DELETE /v1/acl/token/$writer                     => failed [{"token":"#"}]
    root   DELETE /v1/acl/invitation/$value                 => failed [{"invitation":"#"}]
    writer DELETE /v1/acl/token/$accessor                   => denied [{"token":"$accessor"}]
    root   POST /v1/acl/login {"AuthMethod":"pods","BearerToken":"$value"} => denied [{"auth_method":"pods"}]
    root   GET /v1/snapshot                                 => ok []
    root   PUT /v1/snapshot $value                          => failed []
    root   DELETE /v1/acl/token/$accessor                   => ok [{"token":"$accessor"}]
    writer PUT /v1/kv/a $value                              => denied [{"key":"a"}]
"##;

fn lines_name_their_objects_and_have_no_secrets() {
    let (files, issuer) = (AuditFiles::new(), Issuer::new());
    let oak = server(&files.config(""));
    wait_for(
        "the authority",
        || (oak.request("GET", "/v1/connect/ca/roots", "").0 == 200).then_some(()),
        || oak.log(),
    );
    let create = |method, path, body: Value, key: &str| {
        let (status, response) = send(&oak, ROOT, method, path, &body.to_string());
        response[key].as_str().unwrap_or_else(|| panic!("{path}: {status}")).to_string()
    };
    let session = create("PUT", "/v1/session/create", json!({"NodeChecks": []}), "ID");
    let query =
        create("POST", "/v1/query", json!({"Name": "q", "Token": ROOT, "Service": {"Service": "a"}}), "ID");
    create("PUT", "/v1/acl/token", token(WRITER, json!({})), "AccessorID");
    let config = json!({"JWTValidationPubKeys": [issuer.public_key_pem()], "JWTSupportedAlgs": ["ES256"], "BoundAudiences": ["aud"]});
    create("PUT", "/v1/acl/auth-method", json!({"Name": "pods", "Type": "jwt", "Config": config}), "Name");
    create(
        "PUT",
        "/v1/acl/binding-rule",
        json!({"AuthMethod": "pods", "BindType": "service", "BindName": "db"}),
        "ID",
    );
    files.wait_for(json!({"operation": "PUT /v1/acl/binding-rule"}));
    files.wait_for(json!({"operation": "PUT /v1/acl/token", "objects": [{"new_token": accessor(WRITER)}]}));

    let variables = [
        ("$root", ROOT),
        ("$writer", WRITER),
        ("$accessor", &accessor(WRITER)),
        ("$value", VALUE),
        ("$session", &session),
        ("$query", &query),
        ("$key", GOSSIP_KEY),
    ];
    let cases = variables.iter().fold(CASES.to_string(), |text, (name, value)| text.replace(name, value));
    for case in cases.lines().filter(|line| !line.trim().is_empty()) {
        let (request, expected) = case.split_once(" => ").unwrap();
        let (words, (result, objects)) =
            (Vec::from_iter(request.split_whitespace()), expected.split_once(' ').unwrap());
        let token = [("root", ROOT), ("writer", WRITER)]
            .iter()
            .find(|it| it.0 == words[0])
            .map_or(UNKNOWN, |it| it.1);
        let (_, lines) = lines_of(&oak, &files, token, [words[1], words[2], &words[3..].concat()]);
        let [line] = &lines[..] else { panic!("{case}: {lines:?}") };
        let found = line["objects"].to_string();
        let parts =
            found.split("sha256:").enumerate().map(|(at, part)| &part[if at == 0 { 0 } else { 16 }..]);
        let found: Value = serde_json::from_str(&Vec::from_iter(parts).join("#")).unwrap();
        assert_eq!(
            (&line["result"], found),
            (&json!(result), serde_json::from_str(objects).unwrap()),
            "{case}"
        );
    }
    files.wait_for(json!({"operation": "PUT /v1/kv/", "accessor": accessor(WRITER), "error": "denied"}));
    files.wait_for(json!({"operation": "PUT /v1/kv/", "accessor": "unknown", "error": "unknown-token"}));
    let of_session =
        |operation| files.wait_for(json!({"operation": operation}))["objects"][0]["session"].clone();
    assert_eq!(of_session("PUT /v1/session/create"), of_session("PUT /v1/session/destroy/"));

    let jwt = issuer.sign(&json!({}));
    let secret =
        create("POST", "/v1/acl/login", json!({"AuthMethod": "pods", "BearerToken": jwt}), "SecretID");
    let login = files.wait_for(json!({"operation": "POST /v1/acl/login", "result": "ok"}));
    send(&oak, &secret, "POST", "/v1/acl/logout", "");
    let logout = files.wait_for(json!({"operation": "POST /v1/acl/logout", "result": "ok"}));
    assert_eq!(logout["accessor"], login["objects"][0]["new_token"], "the deleted token is still named");

    let many = Vec::from_iter((0..128).map(|at| json!({"KV": {"Verb": "set", "Key": format!("k{at}")}})));
    let txn = |token| {
        lines_of(&oak, &files, token, ["PUT", "/v1/txn?dc=dc1", &json!(many).to_string()]).1.remove(0)
    };
    assert_eq!(txn(ROOT)["objects"][127], json!({"verb": "set", "key": "k127", "dc": "dc1"}));
    assert_eq!(txn(UNKNOWN)["more_objects"], 112);
    // Consul's legacy routes have secrets in their paths.
    send(&oak, ROOT, "PUT", &format!("/v1/acl/destroy/{WRITER}"), "");
    exchange_bytes(oak.http(), "PUT", "/v1/kv/proxied", "X-Forwarded-For: 192.0.2.7\r\n", b"", DEADLINE)
        .unwrap();
    let proxied = files.wait_for(json!({"objects": [{"key": "proxied"}], "client": "192.0.2.7"}));
    assert!(proxied["address"].is_string() && proxied["address"] != proxied["client"], "{proxied}");
    assert_eq!(proxied["accessor"], oak.get(&format!("/v1/acl/token/self?token={ROOT}"))["AccessorID"]);
    files.assert_lacks(&[
        ROOT,
        WRITER,
        UNKNOWN,
        VALUE,
        "swordfish",
        GOSSIP_KEY,
        &session,
        &query,
        &jwt,
        &secret,
        "\u{2028}",
    ]);
}

fn servers_record_the_writes_of_agents_without_a_log() {
    let files = [(); 6].map(|()| AuditFiles::new());
    let names = ["dc1-s1", "dc1-s2", "dc1-s3", "dc1-c1", "dc1-c2", "dc2-s1"];
    let prepare = |host: &mut crate::world::Host| {
        let at = names.iter().position(|name| *name == host.name).unwrap();
        host.config = if at == 3 || at == 5 { String::new() } else { files[at].config("") };
    };
    World::run_with(&[(3, 2), (1, 0)], prepare, |world| {
        let (leader, [hidden, audited, remote]) = (world.leader("dc1"), [3, 4, 5]);
        let (address, at_leader) = (|at: usize| world.hosts[at].address.to_string(), &files[leader]);
        let rights = json!({"ServiceIdentities": [{"ServiceName": "mail"}]});
        world.api(hidden).put("/v1/acl/token", &token(WRITER, rights).to_string()).unwrap();
        at_leader
            .wait_for(json!({"objects": [{"new_token": accessor(WRITER)}], "via": "dc1-c1", "result": "ok"}));
        world.api(remote).put("/v1/kv/far?dc=dc1", VALUE).unwrap();
        at_leader
            .wait_for(json!({"objects": [{"dc": "dc1", "key": "far"}], "via": "dc2-s1", "result": "ok"}));
        let on_any_server = |expected: Value| {
            let found = || files[..3].iter().find_map(|files| files.find(&expected).pop());
            wait_for(&expected.to_string(), found, || at_leader.text())
        };
        on_any_server(json!({"via": "dc2-s1", "address": address(remote)}));
        assert!(world.api(hidden).send_as("", "GET", "/v1/kv/far", b"").is_err());
        on_any_server(json!({"operation": "GET /v1/kv/", "accessor": ANONYMOUS, "address": address(hidden)}));

        // The agent itself writes registrations, requests certificates and checks tokens.
        let send =
            |at, token, method, path, body: &str| world.api(at).send_as(token, method, path, body.as_bytes());
        send(hidden, WRITER, "PUT", "/v1/agent/service/register", r#"{"Name":"mail"}"#).unwrap();
        let objects = json!([{"node": "dc1-c1", "service": "mail", "instance": "mail"}]);
        let expected = json!({"operation": "RPC Register", "accessor": accessor(WRITER), "objects": objects});
        assert_eq!(at_leader.wait_for(expected)["result"], "ok");
        send(hidden, WRITER, "GET", "/v1/agent/connect/ca/leaf/mail", "").unwrap();
        let signed = at_leader
            .wait_for(json!({"operation": "RPC Sign", "accessor": accessor(WRITER), "result": "ok"}));
        assert!(signed["objects"][0]["certificate"].as_str().unwrap().ends_with("/svc/mail"), "{signed}");
        send(hidden, WRITER, "PUT", "/v1/agent/service/deregister/mail", "").unwrap();
        at_leader.wait_for(
            json!({"operation": "RPC Deregister", "objects": [{"node": "dc1-c1", "instance": "mail"}]}),
        );
        send(hidden, UNKNOWN, "PUT", "/v1/agent/reload", "").unwrap_err();
        on_any_server(json!({"operation": "RPC Token", "result": "denied", "address": address(hidden)}));

        // A client agent asks a server for the accessor, and reads the response that it passes on.
        send(audited, WRITER, "PUT", "/v1/txn", r#"[{"KV":{"Verb":"set","Key":"a"}}]"#).unwrap_err();
        files[audited].wait_for(json!({"accessor": accessor(WRITER), "result": "denied", "status": 409}));
        assert_eq!(world.api(audited).put("/v1/kv/far?cas=1", ""), Ok(json!(false)));
        files[audited].wait_for(json!({"objects": [{"key": "far"}], "result": "unchanged"}));
        let created = world.api(audited).put("/v1/acl/token", "{}").unwrap();
        files[audited].wait_for(json!({"objects": [{"new_token": created["AccessorID"]}]}));
        sleep(40);
        for files in &files[..3] {
            assert_eq!(files.find(&json!({"operation": "RPC Coordinate", "result": "ok"})), [] as [Value; 0]);
        }

        // The leader cannot confirm this write before its client has gone.
        let followers: Vec<_> = world.servers("dc1").into_iter().filter(|at| *at != leader).collect();
        world.switch_off(&followers);
        let mut stream = TcpStream::connect(world.api(leader).http()).unwrap();
        let head = format!(
            "PUT /v1/kv/gone HTTP/1.1\r\nHost: a\r\nX-Consul-Token: {ROOT}\r\nContent-Length: 0\r\n\r\n"
        );
        stream.write_all(head.as_bytes()).unwrap();
        thread::park_timeout(Duration::from_millis(100));
        drop(stream);
        let gone =
            at_leader.wait_for(json!({"objects": [{"key": "gone"}], "result": "unknown", "status": null}));
        assert_eq!(gone["accessor"].as_str().map(str::len), Some(ROOT.len()), "{gone}");
        let tokens = world.hosts.iter().map(|host| &*host.token);
        let secrets = Vec::from_iter(tokens.chain([
            ROOT,
            WRITER,
            UNKNOWN,
            VALUE,
            created["SecretID"].as_str().unwrap(),
        ]));
        files.iter().for_each(|files| files.assert_lacks(&secrets));
    });
}

fn missing_lines_are_reported_in_the_file_the_metrics_and_the_status() {
    let files = AuditFiles::new();
    let prepare = |host: &mut crate::world::Host| {
        host.config = if host.is_server { String::new() } else { files.config("denied_per_second = 1") };
    };
    World::run_with(&[(1, 1)], prepare, |world| {
        let (server, client) = (world.api(0), world.api(1));
        let wait_for_status = |world: &mut World, text: &str| {
            world.wait(text, |world| {
                let status = run(&mut world.cli(0, &["status"]));
                let is_expected = status.is_success() == text.is_empty() && status.text().contains(text);
                is_expected.then_some(()).ok_or(status.text())
            });
        };
        let missing = |reason: &str| {
            let notices = files.find(&json!({"event": "missing"}));
            let in_file: u64 = notices.iter().map(|line| line["lines"][reason].as_u64().unwrap()).sum();
            let metrics = client.send_as(ROOT, "GET", "/v1/agent/metrics?format=prometheus", b"").unwrap();
            let metric = format!("lictor_audit_missing_total{{reason=\"{reason}\"}} {in_file}\n");
            assert!(String::from_utf8(metrics).unwrap().contains(&metric), "the metrics lack {metric}");
            usize::try_from(in_file).unwrap()
        };
        let count = |operation: &str, result: &str| {
            files.find(&json!({"operation": operation, "result": result})).len()
        };
        for _ in 0..30 {
            client.send_as("", "PUT", "/v1/kv/a", b"").unwrap_err();
            client.put("/v1/kv/a", "").unwrap();
        }
        wait_for_status(world, "because denied requests exceeded lictor.audit.denied_per_second");
        sleep(2);
        assert_eq!((count("PUT /v1/kv/", "ok"), count("PUT /v1/kv/", "denied") + missing("rate")), (30, 30));
        assert!(missing("rate") > 0);

        // These transactions fail, so together they may use half of the queue.
        world.fill_disk(1, 0);
        let large = json!(vec![json!({"KV": {"Verb": "set", "Key": "k".repeat(500)}}); 129]).to_string();
        client.put("/v1/kv/before", "").unwrap();
        wait_for_status(world, "the audit log cannot be written");
        (0..35).for_each(|_| drop(client.put("/v1/txn", &large).unwrap_err()));
        client.put("/v1/kv/after", "").unwrap();
        assert_eq!(server.get("/v1/kv/after").unwrap()[0]["Key"], "after", "writes do not wait for the log");
        wait_for_status(world, "because the file could not be written");
        world.free_disk(1);
        sleep(5);
        ["before", "after"]
            .into_iter()
            .for_each(|key| drop(files.wait_for(json!({"objects": [{"key": key}]}))));
        let lost = missing("disk");
        assert!(lost > 0 && count("PUT /v1/txn", "failed") + lost == 35, "{lost}");
        sleep(300);
        wait_for_status(world, "");
    });
}

fn reload_starts_moves_and_stops_the_log() {
    let (first, second) = (AuditFiles::new(), AuditFiles::new());
    World::run(&[(1, 0)], "", |world| {
        let (api, config) = (world.api(0), world.hosts[0].folder.join("c.hcl"));
        let reload = |text: &str| {
            fs::write(&config, text).unwrap();
            api.put("/v1/agent/reload", "")
        };
        let write = |key: &str| {
            api.put(&format!("/v1/kv/{key}"), "").unwrap();
            sleep(1);
        };
        let story = |files: &AuditFiles| {
            let word = |line: &Value| {
                let words = [&line["event"], &line["objects"][0]["key"], &line["result"]];
                words.into_iter().find_map(Value::as_str).unwrap().to_string()
            };
            Vec::from_iter(files.lines().iter().map(word)).join(" ")
        };
        write("off");
        reload(&first.config("")).unwrap();
        write("a");
        let error = reload(r#"lictor { audit { file = "/nonexistent/audit.log" } }"#).unwrap_err();
        assert!(error.contains("lictor.audit.file: cannot open /nonexistent/audit.log"), "{error}");
        write("b");
        reload(&second.config("")).unwrap();
        write("c");
        reload("").unwrap();
        write("off");
        assert_eq!(story(&first), "started a failed b stopped");
        assert_eq!(story(&second), "started ok c stopped ok", "a reload that stops the log is recorded");

        reload(&first.config("rotate_bytes = 1, rotate_max_files = 2")).unwrap();
        ["d", "e", "f", "g"].into_iter().for_each(write);
        assert_eq!((story(&first), first.paths().len()), ("e f g".into(), 3));
        for path in first.paths() {
            assert_eq!(fs::metadata(path).unwrap().permissions().mode() & 0o777, 0o600);
        }
    });
}
