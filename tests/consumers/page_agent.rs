//! Tests what the web page shows about the agent that serves it, and the links of Consul's UI.

use hickory_proto::rr::RecordType;
use serde_json::json;

use crate::{
    page::{assert_accessible, assert_no_errors, open, start},
    support::{Agent, Folder, ask, ask_tcp, authority::Authority, fresh_address, host::Host},
};

const SOA: &str = "@ 60 SOA ns hostmaster 7 60 60 60 60\n@ NS ns\nns A 192.0.2.1\n";

#[test]
fn dns_view_shows_queries_recursors_cache_and_zones() {
    let zones = Folder::new();
    zones.write("outside.test.zone", SOA);
    zones.write("own/corp.test.zone", SOA);
    zones.write("own/broken.test.zone", &format!("{SOA}www A nothing\n"));
    let serve = |path: &str| format!(r#"-hcl=lictor {{ dns {{ zones = ["{}/{path}"] }} }}"#, zones.display());
    let recursor = Agent::start(&["-dev", &serve("outside.test.zone")]);
    let silent = fresh_address();
    let forward = format!(r#"-hcl=lictor {{ dns {{ forward = {{ "lost.test" = ["{silent}:8600"] }} }} }}"#);
    let agent = start(&[&serve("own"), &forward, &format!("-recursor={}", recursor.dns())]);
    let Some(page) = open(&agent, "?view=dns") else { return };
    page.wait_for_text("There are no queries yet.");
    page.wait_for_text("no result yet");

    ask_tcp(agent.dns(), "blue.WEB.service.consul", RecordType::A);
    for name in ["ns.outside.test", "ns.outside.test", "wbe.service.consul", "a.lost.test"] {
        ask(agent.dns(), name, RecordType::A);
    }
    page.run("await page.reload()");
    let text = page.wait_for_text("a.lost.test A\tSERVFAIL");
    let rows = page.run("return await page.locator('.latest tbody tr').allInnerTexts()");
    let expected = [
        " udp\twbe.service.consul A\tNXDOMAIN",
        " udp\tns.outside.test A\t192.0.2.1",
        " udp\tns.outside.test A\t192.0.2.1 after ",
        " tcp\tblue.web.service.consul A\t10.0.0.1",
    ];
    for (row, expected) in rows.as_array().unwrap()[1..].iter().zip(expected) {
        assert!(
            row.as_str().unwrap().contains(expected) && row.to_string().contains("127."),
            "{expected}: {text}"
        );
    }
    for wanted in [
        "all other names\tanswered its last query",
        "in a row",
        "1 of 3 (33 %)",
        "corp.test\tzone file with 3 records, serial 7",
        "broken.test\tits file has errors",
    ] {
        page.wait_for_text(wanted);
    }
    assert_accessible(&page);
    page.run(
        "await page.fill('#search', 'nxdomain'); await page.waitForSelector('.latest tbody tr:only-child')",
    );
    page.run("await page.click('.latest a')");
    page.wait_for_text("This name does not exist.");
    assert_no_errors(&page);
}

#[test]
fn agent_view_shows_listeners_certificates_and_backups() {
    let (folder, expired) = (Folder::new(), Authority::new().issue_expired(&["localhost"]));
    folder.write("https.pem", &expired.certificate);
    folder.write("key.pem", &expired.key);
    let (certificate, key) = (folder.join("https.pem"), folder.join("key.pem"));
    let https = format!(
        "-hcl=ports {{ https = 8501 }} tls {{ https {{ cert_file = {certificate:?}, key_file = {key:?} }} }}"
    );
    let mut server = Host::new("oak");
    let no_backups = "-hcl=lictor { backup { enabled = false } }";
    server.start(&[], &["-server", "-bootstrap-expect=1", "-ui", &https, no_backups]);
    server.wait_for_write("ready");
    let Some(page) = open(&server, "?view=agent") else { return };
    let address = server.address;
    for wanted in [
        &format!("HTTP\t{address}:8500\tnot encrypted"),
        &format!("HTTPS\t{address}:8501\tTLS\n"),
        &format!("RPC\t{address}:8300\tTLS with client certificates"),
        &format!("Gossip\t{address}:8301\tgossip key"),
        "Connections to servers use TLS, and verify the authority and the name.",
        "https.pem\texpired ",
        "agent.pem\texpires in ",
        "authority for RPC",
        "It is on, and denies what no rule decides.",
        "This server makes no scheduled backups.",
    ] {
        page.wait_for_text(wanted);
    }
    assert_accessible(&page);

    let last =
        json!({"File": "dc1-oak.snap", "Time": "2026-12-28T07:36:47Z", "AgeSeconds": 10_800, "Bytes": 5_312});
    let backup = json!({"Directory": "/backups", "IntervalSeconds": 3_600, "Keep": 48, "Last": last,
        "Error": "the disk is full", "Upload": {"Done": false, "Error": "exit status 1"}});
    page.run(&format!("await page.route('**/v1/agent/backup', (route) => route.fulfill({{ json: {backup} }})); await page.reload()"));
    let text = page.wait_for_text("The last backup is 3 hours old.");
    assert!(["the disk is full", "exit status 1", "5.2 KiB"].iter().all(|it| text.contains(it)), "{text}");
    assert_no_errors(&page);
}

#[test]
fn header_and_list_of_servers_show_the_version_of_lictor() {
    let agent = start(&[]);
    let Some(page) = open(&agent, "") else { return };
    let version = env!("CARGO_PKG_VERSION");
    page.wait_for_text(&format!("server test-1 in dc1, lictor {version}"));
    page.wait_for_text(&format!("leader\t{version}"));

    // The list has the version of each server, and not that of the agent that serves the page.
    let members = json!([{"Name": "test-1", "Status": 1, "Tags": {"role": "consul", "lictor": "0.1.0"}}]);
    page.run(&format!(
        "await page.route(/agent.members/, (route) => route.fulfill({{ json: {members} }})); await page.reload()"
    ));
    let text = page.wait_for_text("leader\t0.1.0");
    assert!(text.contains(&format!("in dc1, lictor {version}")), "{text}");
    assert_accessible(&page);
    assert_no_errors(&page);
}

#[test]
fn links_of_consul_open_their_views() {
    let agent = start(&["-ui-content-path=/consul/"]);
    agent.put_ok("/v1/kv/app/a%20b.conf", "value of the key");
    let Some(page) = open(&agent, "dc1/services/web/instances") else { return };
    page.wait_for_text("web-3");
    for (path, title) in [
        ("/ui/dc1/services", "Services"),
        ("/consul/dc1/services/web", "web"),
        ("/ui/dc1/nodes/test-1/health-checks", "test-1"),
        ("/ui/dc1/kv/app/", "app/"),
        ("/ui/dc1/kv/app/a%20b.conf/edit", "a b.conf"),
        ("/ui/dc1/intentions", "Intentions"),
        ("/ui/dc1/acls/tokens", "Access"),
    ] {
        let code = format!(
            "await page.goto(new URL('{path}', page.url()).href); return await page.innerText('#title')"
        );
        assert_eq!(page.run(&code), title, "{path}");
    }
    assert_no_errors(&page);
}
