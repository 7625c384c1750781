//! Tests `lictor ui` and the routes for its link, with real agents from `lictor init`.

use std::{fs, net::SocketAddr, path::Path};

use serde_json::{Value, json};

use crate::support::{
    Agent, DEADLINE, Finished, audit::AuditFiles, exchange, exchange_bytes, lictor_path, piped, run,
    site::Site, wait_for,
};

const REDEEM: &str = "/v1/agent/sign-in/redeem";

fn http(site: &Site) -> SocketAddr {
    (site.address, 8500).into()
}

/// Sends a request with a token, which may be empty.
fn send(site: &Site, token: &str, method: &str, path: &str, body: &str) -> (u16, String) {
    let header = format!("X-Consul-Token: {token}\r\n");
    let (status, body) =
        exchange_bytes(http(site), method, path, &header, body.as_bytes(), DEADLINE).unwrap();
    (status, String::from_utf8_lossy(&body).into_owned())
}

fn json_of((status, body): (u16, String)) -> Value {
    assert_eq!(status, 200, "{body}");
    serde_json::from_str(&body).unwrap()
}

fn key_file(site: &Site, name: &str) -> String {
    fs::read_to_string(site.folder.join("keys").join(name)).unwrap().trim().into()
}

/// Runs `sudo lictor ui`.
fn ui(site: &Site, flags: &[&str]) -> Finished {
    run(site.command(&["ui"]).args(flags).env("SUDO_USER", "ada"))
}

/// Returns the code in the link to this agent.
fn code_in(site: &Site, printed: &str) -> String {
    let start = format!("http://{}/ui/#code=", http(site));
    let code = printed.lines().find_map(|line| line.trim().strip_prefix(&start));
    code.unwrap_or_else(|| panic!("no link in {printed}")).into()
}

fn redeem(site: &Site, code: &str) -> (u16, String) {
    send(site, "", "POST", REDEEM, &json!({"Code": code}).to_string())
}

/// Runs the command and opens its link. Returns the code and the token.
fn sign_in(site: &Site, flags: &[&str]) -> [String; 2] {
    let printed = ui(site, flags).success();
    let code = code_in(site, &printed);
    let token = json_of(redeem(site, &code))["SecretID"].as_str().unwrap().to_string();
    assert!(!printed.contains(&token), "{printed}");
    [code, token]
}

/// Returns the content of all files below a directory.
fn all_files(directory: &Path) -> String {
    let read = |path: &Path| match path.is_dir() {
        true => all_files(path),
        false => String::from_utf8_lossy(&fs::read(path).unwrap_or_default()).into_owned(),
    };
    fs::read_dir(directory).unwrap().flatten().map(|entry| read(&entry.path())).collect()
}

#[test]
fn link_signs_in_once_at_each_kind_of_agent_and_leaves_no_secret_in_a_log() {
    let audits = [(); 3].map(|()| AuditFiles::new());
    let start = |name, arguments: &[&str], audit: &AuditFiles| {
        Site::start_with(
            name,
            arguments,
            &[("logs.hcl", &format!("log_level = \"TRACE\"\n{}", audit.config("")))],
        )
    };
    let oak = start("oak", &[], &audits[0]);
    let ash = start("ash", &[&oak.invite(&[])], &audits[1]);
    let far = start("far", &[&oak.invite(&["-datacenter=dc2"])], &audits[2]);
    let admin = key_file(&oak, "admin.token");
    let admin_file = format!("-token-file={}", oak.folder.join("keys/admin.token").display());

    // The output has the link, the tunnel, and the end of the token.
    let printed = ui(&oak, &[]).success();
    assert!(printed.contains(&format!("  ssh -N -L 8500:{} ada@{}\n", http(&oak), oak.address)), "{printed}");
    assert!(printed.contains("within 5 minutes") && !printed.contains(&admin), "{printed}");
    let code = code_in(&oak, &printed);
    assert_eq!(redeem(&ash, &code).0, 403, "only the agent of the link has the code");
    let (head, body) = exchange(http(&oak), "POST", REDEEM, &json!({"Code": code}).to_string()).unwrap();
    assert!(head.contains("cache-control: no-store"), "{head}");
    let token = json_of((200, body))["SecretID"].as_str().unwrap().to_string();
    let own = json_of(send(&oak, &token, "GET", "/v1/acl/token/self", ""));
    let [created, expires] = ["CreateTime", "ExpirationTime"].map(|key| own[key].as_str().unwrap());
    assert!(printed.contains(&format!("expires at {} UTC", expires[..19].replace('T', " "))), "{printed}");
    let hour = |time: &str| time[11..13].parse::<u32>().unwrap();
    assert_eq!((hour(created) + 8) % 24, hour(expires));
    for wrong in [&code, "00000000000000000000000000000000", "", "x"] {
        assert_eq!(redeem(&oak, wrong).0, 403, "{wrong:?}");
    }
    let mut codes = vec![code];
    let mut tokens = vec![admin, token];

    // A host without admin.token says what to do.
    let refused = ui(&ash, &[]);
    assert_eq!((refused.code, &*refused.stdout), (Some(1), ""));
    assert!(
        refused.stderr.contains("on the host with admin.token") && refused.stderr.contains("-token-file"),
        "{refused:?}"
    );

    // Each token works at once. The second datacenter is the first to need the policy for reading.
    for site in [&far, &ash] {
        let [code, token] = sign_in(site, &[&admin_file, "-read-only", "-ttl=10m"]);
        assert!(json_of(send(site, &token, "GET", "/v1/catalog/services?stale", ""))["consul"].is_array());
        assert_eq!(send(site, &token, "PUT", "/v1/kv/a", "1").0, 403);
        codes.push(code);
        tokens.push(token);

        let [code, token] = sign_in(site, &[&admin_file]);
        assert_eq!(send(site, &token, "PUT", "/v1/kv/a", "1"), (200, "true".into()));
        // Another datacenter accepts the token when it has copied it.
        let in_dc2 = || send(site, &token, "GET", "/v1/kv/a?dc=dc2&raw", "");
        wait_for("dc2", || (in_dc2() == (200, "1".into())).then_some(()), || in_dc2().1);
        codes.push(code);
        tokens.push(token);
    }

    // The audit log names the token of a sign-in by its accessor, and no log has a secret.
    let objects = json!([{"token": own["AccessorID"]}]);
    audits[0].wait_for(json!({"operation": "PUT /v1/agent/sign-in", "objects": objects}));
    audits[0].wait_for(json!({"operation": format!("POST {REDEEM}"), "objects": objects}));
    for (site, audit) in [&oak, &ash, &far].into_iter().zip(&audits) {
        assert_eq!(send(site, "", "PUT", "/v1/agent/check/pass/last-request", "").0, 404);
        audit.wait_for(json!({"objects": [{"check": "last-request"}]}));
        site.agent.as_ref().unwrap().wait_for_log("last-request");
        let (log, files) = (site.log(), all_files(&site.folder));
        assert!(log.contains(REDEEM), "the log has the requests");
        for secret in codes.iter().chain(&tokens) {
            audit.assert_lacks(&[secret]);
            assert_eq!(log.lines().find(|line| line.contains(secret)), None);
        }
        assert!(codes.iter().all(|code| !files.contains(code)), "a code is on the disk of {}", site.name);
    }
}

/// Returns the paths of the API in the scripts of the page, up to their first variable part.
fn paths_of_the_page() -> Vec<String> {
    let scripts = all_files(Path::new("src/api/http/page"));
    let path = |rest: &str| {
        let end = rest.find(|letter: char| !letter.is_ascii_lowercase() && !"/-".contains(letter));
        format!("/v1/{}", &rest[..end.unwrap_or(rest.len())])
    };
    scripts.split("/v1/").skip(1).map(path).filter(|path| path != "/v1/").collect()
}

#[test]
fn read_only_token_shows_every_view_but_no_secret() {
    let oak = Site::start_with("oak", &[], &[("web.hcl", "service { name = \"web\" port = 80 }")]);
    let admin = key_file(&oak, "admin.token");
    let write = |method, path, body: Value| json_of(send(&oak, &admin, method, path, &body.to_string()));
    let id = |created: Value| created["ID"].as_str().unwrap().to_string();
    let session = id(write("PUT", "/v1/session/create", json!({"NodeChecks": []})));
    let query =
        id(write("POST", "/v1/query", json!({"Name": "q", "Token": admin, "Service": {"Service": "web"}})));
    write("PUT", "/v1/kv/a", json!(1));
    write("PUT", "/v1/connect/intentions/exact?source=a&destination=web", json!({"Action": "allow"}));
    let keyring = json_of(send(&oak, &admin, "GET", "/v1/operator/keyring", ""));
    let gossip_key = keyring[0]["Keys"].as_object().unwrap().keys().next().unwrap();
    let secrets =
        [&admin, &key_file(&oak, "host.token"), gossip_key, &oak.invite(&[]), &session, "PRIVATE KEY"];
    let [_, token] = sign_in(&oak, &["-read-only"]);

    // `rights.txt` has a request for each route.
    let table = include_str!("../http/rights.txt").replace("$session", &session).replace("$query", &query);
    let (of_page, mut views) = (paths_of_the_page(), 0);
    for line in table.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        let words: Vec<&str> = line.split_whitespace().collect();
        let (needed, method, path) = (words[0], words[1], words[2]);
        let is_stream =
            ["/v1/agent/monitor", "/v1/agent/metrics/stream"].iter().any(|start| path.starts_with(start));
        if method != "GET" || is_stream {
            continue;
        }
        let (status, body) = send(&oak, &token, "GET", path, "");
        assert!(status == 403 || !needed.contains("keyring"), "{line}: {body}");
        for secret in secrets.iter().filter(|secret| !path.contains(**secret)) {
            assert!(!body.contains(*secret), "{line} shows {secret}: {body}");
        }
        if of_page.iter().any(|start| path.starts_with(start)) {
            let separator = if path.contains('?') { '&' } else { '?' };
            let (head, _) =
                exchange(http(&oak), "GET", &format!("{path}{separator}token={token}"), "").unwrap();
            assert!(
                status != 403 && !head.contains("filtered-by-acls"),
                "the page needs {line}: {head}\n{body}"
            );
            views += 1;
        }
    }
    assert!(views > 30, "{views} requests of the page were found");
    for path in ["/v1/kv/a", "/v1/acl/token", "/v1/agent/sign-in", "/v1/agent/maintenance?enable=true"] {
        assert_eq!(send(&oak, &token, "PUT", path, "{}").0, 403, "{path}");
    }

    // A policy with other rules is not passed off as read-only.
    run(&mut oak.command(&["acl", "policy", "update", "-name=ui-read-only", r#"-rules=keyring = "read""#]))
        .success();
    assert!(ui(&oak, &["-read-only"]).stderr.contains("lictor acl policy delete -name ui-read-only"));
    run(&mut oak.command(&["acl", "policy", "delete", "-name=ui-read-only"])).success();
    sign_in(&oak, &["-read-only"]);
}

#[test]
fn command_that_fails_leaves_no_token() {
    let oak = Site::start_with("oak", &[], &[("page.hcl", "ui_config { enabled = false }")]);
    let admin = key_file(&oak, "admin.token");
    let count = |path| json_of(send(&oak, &admin, "GET", path, "")).as_array().unwrap().len();
    let objects = || ["/v1/acl/tokens", "/v1/acl/policies"].map(count);
    let fails_with = |flag: &str, text: &str| {
        let before = objects();
        let failed = ui(&oak, &[flag]);
        assert!(failed.code == Some(1) && failed.stderr.contains(text), "{failed:?}");
        assert_eq!(objects(), before);
        failed.stderr
    };

    // The advice for a page that is off works.
    let advice = fails_with("-read-only", "sudo lictor reload");
    oak.folder.write("page.hcl", advice.trim_end().lines().last().unwrap());
    run(&mut oak.command(&["reload"])).success();
    let [_, token] = sign_in(&oak, &["-ttl=1h"]);
    fails_with("-ttl=0s", "expected at least 1m");
    let (https, before) = (format!("-http-addr=https://{}:8501", oak.address), objects());
    let authority = format!("-ca-file={}", oak.folder.join("keys/ca.pem").display());
    let failed = ui(&oak, &[&https, &authority, &oak.admin_flag()]);
    assert!(failed.stderr.contains("A browser cannot load the web UI") && objects() == before, "{failed:?}");

    // The agent takes only tokens that expire, and only from callers that could create them.
    let hand_over = |caller: &str, secret: &str| {
        send(&oak, caller, "PUT", "/v1/agent/sign-in", &json!({"SecretID": secret}).to_string())
    };
    for lasting in [&admin, ""] {
        assert_eq!(hand_over(&admin, lasting), (400, "SecretID: expected a token that expires".into()));
    }
    assert_eq!(hand_over(&admin, "99999999-0000-4000-8000-000000000000").0, 409);
    for caller in ["", &key_file(&oak, "host.token")] {
        assert_eq!(hand_over(caller, &token).0, 403);
    }

    // The table has a limit.
    assert_eq!((0..100).filter(|_| hand_over(&admin, &token).0 == 200).count(), 64);
    fails_with("-ttl=1h", "Too many links");
}

#[test]
fn link_has_no_code_without_access_control() {
    let agent = Agent::start(&["-dev"]);
    let printed = run(piped(lictor_path()).args(["ui", &format!("-http-addr={}", agent.http())])).success();
    assert!(
        printed.contains(&format!("  http://{}/ui/\n", agent.http())) && !printed.contains("code"),
        "{printed}"
    );
    assert_eq!(agent.request("POST", REDEEM, r#"{"Code":"x"}"#).0, 403);
}
