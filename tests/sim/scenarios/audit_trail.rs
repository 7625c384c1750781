//! Tests that the audit logs of servers show who has made a change, which way it took, and who has read secrets.

use std::{collections::BTreeSet, fs};

use serde_json::{Value, json};

use crate::{
    site::{Site, servers, sleep},
    support::{audit::AuditFiles, security::ROOT, wait_for},
    world::{Host, World, accessor, token},
};

scenarios![
    servers_name_the_caller_of_each_change_at_a_client_agent,
    delayed_and_refused_writes_keep_their_callers,
    lines_of_a_forwarded_request_share_an_id,
    each_response_with_secrets_gets_a_line,
    restarted_agent_quotes_a_torn_last_line,
];

const OTHER: &str = "00000000-0000-4000-8000-100000099995";

fn turn_on(site: &Site, admin: &str) -> AuditFiles {
    let files = AuditFiles::new();
    site.folder.write("audit.hcl", &files.config(""));
    assert_eq!(site.request(admin, "PUT", "/v1/agent/reload", "").0, 200);
    files
}

/// Runs `action`, and returns the lines that each log gets meanwhile.
fn new_lines(logs: &[AuditFiles], action: impl FnOnce()) -> Vec<Vec<Value>> {
    sleep(1);
    let before = Vec::from_iter(logs.iter().map(|files| files.lines().len()));
    action();
    sleep(1);
    logs.iter().zip(before).map(|(files, before)| files.lines().split_off(before)).collect()
}

fn is_write_of_agent(line: &Value) -> bool {
    line["operation"] == "RPC Register" || line["operation"] == "RPC Deregister"
}

fn servers_name_the_caller_of_each_change_at_a_client_agent() {
    let servers = servers();
    let (oak, admin) = (&servers[0], servers[0].token("admin"));
    let ash = Site::joined("ash", &[&oak.invite(&[])]);
    let logs = servers.each_ref().map(|server| turn_on(server, &admin));
    let own: Value = serde_json::from_str(&oak.request(&admin, "GET", "/v1/acl/token/self", "").1).unwrap();
    let admin_id = &own["AccessorID"];
    let writes = |action: &dyn Fn()| {
        let lines = Vec::from_iter(new_lines(&logs, action).concat().into_iter().filter(is_write_of_agent));
        assert!(!lines.is_empty());
        lines
    };
    let change = |site: &Site, path: &str| {
        let put =
            || assert_eq!(site.request(&admin, "PUT", &format!("/v1/agent/{path}"), "").0, 200, "{path}");
        for line in writes(&put) {
            assert_eq!(
                (&line["stated_accessors"], &line["via"]),
                (&json!([admin_id]), &json!(site.name)),
                "{line}"
            );
            assert!(line["accessor"].is_string() && line["accessor"] != *admin_id, "{line}");
        }
    };
    let maintain = |site: &Site, flags: &[&str]| {
        let command = || drop(site.run(&[&["maint", "-token", &admin], flags].concat()).success());
        for line in writes(&command) {
            assert_eq!(line["stated_accessors"], json!([admin_id]), "{flags:?}: {line}");
        }
    };
    for flags in
        [&["-enable"][..], &["-disable"], &["-enable", "-service=web"], &["-disable", "-service=web"]]
    {
        maintain(&ash, flags);
    }
    maintain(&servers[1], &["-enable"]);

    ash.folder.write("web.hcl", r#"service { name = "web" port = 81 check { id = "c" ttl = "20s" } }"#);
    change(&ash, "reload");
    ash.folder.write("meta.hcl", r#"node_meta { rack = "a" }"#);
    change(&ash, "reload");
    change(&ash, "check/pass/c");
    for line in writes(&|| sleep(25)) {
        assert_eq!(line["stated_accessors"], Value::Null, "the check expires without a caller: {line}");
    }
    change(&ash, "check/deregister/c");
    change(&ash, "service/deregister/web");
    for line in writes(&|| ash.agent.as_ref().unwrap().signal("HUP")) {
        assert_eq!(line["stated_accessors"], Value::Null, "a signal has no caller: {line}");
    }
}

fn delayed_and_refused_writes_keep_their_callers() {
    let files = AuditFiles::new();
    let prepare =
        |host: &mut Host| host.config = if host.is_server { files.config("") } else { String::new() };
    World::run_with(&[(1, 1)], prepare, |world| {
        let (server, client) = (world.api(0), world.api(1));
        let root = server.get("/v1/acl/token/self").unwrap()["AccessorID"].clone();
        let rights = json!({"ServiceIdentities": [{"ServiceName": "mail"}]});
        server.put("/v1/acl/token", &token(OTHER, rights).to_string()).unwrap();
        let register =
            |body: &str| client.send_as(OTHER, "PUT", "/v1/agent/service/register", body.as_bytes()).unwrap();
        let wait_for_line = |world: &mut World, expected: Value| {
            world.wait(&expected.to_string(), |_| files.find(&expected).pop().ok_or_else(|| files.text()))
        };
        register(r#"{"Name":"mail"}"#);
        client.get("/v1/agent/self").unwrap();

        // One write has the changes of two callers.
        world.kill(0);
        register(r#"{"Name":"mail","Port":25}"#);
        client.put("/v1/agent/service/maintenance/mail?enable=true", "").unwrap();
        client.put("/v1/agent/service/deregister/web", "").unwrap();
        sleep(200);
        world.start(0);
        wait_for_line(
            world,
            json!({"operation": "RPC Register", "stated_accessors": [root, accessor(OTHER)], "result": "ok"}),
        );
        wait_for_line(
            world,
            json!({"operation": "RPC Deregister", "stated_accessors": [root], "result": "ok"}),
        );

        // The token of the service is gone, so the agent removes the instance with its own one.
        client.put("/v1/agent/service/maintenance/mail?enable=false", "").unwrap();
        server.send("DELETE", &format!("/v1/acl/token/{}", accessor(OTHER)), "").unwrap();
        client.put("/v1/agent/service/maintenance/mail?enable=true", "").unwrap();
        let objects = json!([{"node": "dc1-c1", "instance": "mail"}]);
        let removal = wait_for_line(world, json!({"operation": "RPC Deregister", "objects": objects}));
        assert_eq!(removal["stated_accessors"], json!([root]));
        assert_eq!(removal["accessor"], accessor(&world.hosts[1].token));
        sleep(200);
        let retried = files.find(&json!({"operation": "RPC Register", "result": "denied"})).pop().unwrap();
        assert_eq!(retried["stated_accessors"], json!([root]), "{retried}");

        // A change that needs no write does not get a later one.
        let check = |time: &str| json!({"ID": "c", "Name": "c", "TTL": "20s", "Status": "passing", "DeregisterCriticalServiceAfter": time});
        client.put("/v1/agent/check/register", &check("1h").to_string()).unwrap();
        client.put("/v1/agent/check/register", &check("2h").to_string()).unwrap();
        sleep(25);
        let writes = files.find(&json!({"objects": [{"node": "dc1-c1"}, {"check": "c"}]}));
        let stated = Vec::from_iter(writes.iter().map(|line| &line["stated_accessors"]));
        assert_eq!(stated, [&json!([root]), &Value::Null]);
    });
}

fn lines_of_a_forwarded_request_share_an_id() {
    let logs = [(); 6].map(|()| AuditFiles::new());
    let names = ["dc1-s1", "dc1-s2", "dc1-s3", "dc1-c1", "dc2-s1", "dc2-c1"];
    let prepare = |host: &mut Host| {
        host.config = logs[names.iter().position(|name| *name == host.name).unwrap()].config("");
    };
    World::run_with(&[(3, 1), (1, 1)], prepare, |world| {
        let (leader, [client, remote_server, remote_client]) = (world.leader("dc1"), [3, 4, 5]);
        let follower = (leader + 1) % 3;
        let mut seen = BTreeSet::new();
        // Sends a request to the first agent. All of them must have a line with a new ID.
        let mut follow = |agents: &[usize], token: &str, method: &str, path: &str| {
            let lines = new_lines(&logs, || drop(world.api(agents[0]).exchange(token, method, path, b"")));
            let is_request = |line: &&Value| {
                line["operation"]
                    .as_str()
                    .is_some_and(|operation| format!("{method} {path}").starts_with(operation))
            };
            let id = lines[agents[0]].iter().find(is_request).expect(path)["request"].as_str().unwrap();
            assert!(id.len() == 16 && seen.insert(id.to_string()), "{id}");
            for at in agents {
                assert!(lines[*at].iter().any(|line| line["request"] == id), "{path} at {at}: {lines:#?}");
            }
            assert!(
                lines.iter().flatten().filter(is_request).all(|line| line["request"] == id),
                "{lines:#?}"
            );
        };
        follow(&[follower, leader], ROOT, "PUT", "/v1/kv/a");
        follow(&[client, leader], ROOT, "PUT", "/v1/kv/a");
        follow(&[remote_client, remote_server, leader], ROOT, "PUT", "/v1/kv/a?dc=dc1");
        follow(&[client, remote_server], "", "GET", "/v1/kv/a?dc=dc2");
        follow(&[remote_client, remote_server, leader], ROOT, "GET", "/v1/acl/tokens?dc=dc1");
        follow(&[client, leader], ROOT, "PUT", "/v1/agent/maintenance?enable=true");
        follow(&[follower, leader], ROOT, "PUT", "/v1/agent/maintenance?enable=true");

        // An agent without a log passes the ID on.
        fs::write(world.hosts[remote_server].folder.join("c.hcl"), "").unwrap();
        world.api(remote_server).put("/v1/agent/reload", "").unwrap();
        follow(&[remote_client, leader], ROOT, "PUT", "/v1/kv/a?dc=dc1");
    });
}

fn each_response_with_secrets_gets_a_line() {
    let logs = [(); 2].map(|()| AuditFiles::new());
    let prepare = |host: &mut Host| host.config = logs[usize::from(!host.is_server)].config("");
    World::run_with(&[(1, 1)], prepare, |world| {
        let api = world.api(1);
        let policy =
            json!({"Name": "reader", "Rules": r#"acl = "read" query_prefix "" { policy = "read" }"#});
        api.put("/v1/acl/policy", &policy.to_string()).unwrap();
        api.put("/v1/acl/token", &token(OTHER, json!({"Policies": [{"Name": "reader"}]})).to_string())
            .unwrap();
        let query = json!({"Name": "q", "Token": ROOT, "Service": {"Service": "web"}});
        let query = api.send("POST", "/v1/query", &query.to_string()).unwrap();
        let (query, other) = (query["ID"].as_str().unwrap(), accessor(OTHER));
        let secrets = [ROOT, OTHER, &world.hosts[0].token, &world.hosts[1].token];

        // `rights.txt` has a request for each route. Streams are left out, because they have no end.
        let is_stream = |path: &str| {
            path.starts_with("/v1/agent/monitor") || path.starts_with("/v1/agent/metrics/stream")
        };
        let table = include_str!("../../http/rights.txt").replace("$query", query);
        let requests = table.lines().map(|line| Vec::from_iter(line.split_whitespace()));
        let reads = requests.filter(|words| words.get(1) == Some(&"GET")).map(|words| words[2].to_string());
        let further = [
            "/v1/acl/tokens?hide-secrets".into(),
            format!("/v1/acl/token/{other}"),
            format!("/v1/acl/token/{other}?expanded=true"),
            "/v1/internal/acl/export?tokens".into(),
            "/v1/query/q/explain".into(),
            "/v1/query/q/execute".into(),
        ];
        let mut revealing = BTreeSet::new();
        for path in reads.chain(further).filter(|path| !is_stream(path)) {
            for caller in [ROOT, OTHER] {
                let mut response = (0, Vec::new());
                let lines = new_lines(&logs, || response = api.exchange(caller, "GET", &path, b"").unwrap());
                let body = String::from_utf8_lossy(&response.1);
                // An archive is compressed.
                let has_secrets = secrets.iter().any(|secret| body.contains(secret))
                    || body.contains(r#""SecretID":"anonymous""#)
                    || path == "/v1/snapshot" && response.0 == 200;
                for lines in lines {
                    let lines = Vec::from_iter(lines.iter().filter(|line| line["secrets"] == true));
                    assert_eq!(lines.len(), usize::from(has_secrets), "{path} with {caller}: {body}");
                    for line in lines {
                        assert!(
                            line["result"] == "ok" && line["accessor"].as_str().unwrap().len() == other.len(),
                            "{line}"
                        );
                        revealing.insert(line["operation"].as_str().unwrap().replace("GET /v1/", ""));
                    }
                }
            }
        }
        let expected = [
            "acl/token/",
            "acl/token/self",
            "acl/tokens",
            "internal/acl/export",
            "query",
            "query/",
            "snapshot",
        ];
        assert_eq!(Vec::from_iter(revealing), expected);
        logs[0].wait_for(json!({"operation": "GET /v1/acl/token/", "objects": [{"token": other}]}));
        api.put(&format!("/v1/acl/token/{other}"), "{}").unwrap();
        logs[0].wait_for(json!({"operation": "PUT /v1/acl/token/", "secrets": true}));
        logs.iter().for_each(|files| files.assert_lacks(&secrets));
    });
}

fn restarted_agent_quotes_a_torn_last_line() {
    let mut oak = Site::joined("oak", &[]);
    let files = turn_on(&oak, &oak.token("admin"));
    files.wait_for(json!({"event": "started"}));
    sleep(5);
    oak.agent = None;
    fs::write(&files.paths()[0], files.text() + r#"{"time":"20"#).unwrap();
    oak.start();
    let has_started = || (files.find(&json!({"event": "started"})).len() == 2).then_some(());
    wait_for("the second start", has_started, || files.text());
    assert_eq!(files.find(&json!({"event": "torn", "text": r#"{"time":"20"#})).len(), 1);
}
