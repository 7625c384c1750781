//! Tests that the web page has one verdict, which is that of `lictor status`.

use serde_json::json;

use crate::{
    page::{assert_accessible, assert_no_errors, open, report, start, wait_for_element},
    page_access::use_token,
    page_lists::{go, register, sidecar, wait_for_texts},
    support::{Agent, browser::Page, run_cli, security::ROOT, wait_for},
};

/// Waits for a verdict in the overview, and in the title and the icon of the tab.
fn wait_for_verdict(page: &Page, text: &str, color: &str) {
    page.wait_for_text(text);
    let label = text.split(':').next().unwrap();
    page.run(&format!(
        "await page.waitForFunction(() =>
            document.title === '{label} · dc1 · lictor' && document.querySelector('[rel=icon]').href.includes('{color}'))"
    ));
}

#[test]
fn maintenance_of_many_services_hides_no_outage() {
    let agent = start(&[]);
    let Some(page) = open(&agent, "") else { return };
    wait_for_verdict(&page, "Healthy: nothing fails", "1a7a3c");
    let node = json!({"Node": "big", "Address": "10.0.0.8", "Check": {"CheckID": "_node_maintenance", "Status": "critical"}});
    agent.put_ok("/v1/catalog/register", &node.to_string());
    let set = |number| json!({"Service": {"Verb": "set", "Node": "big", "Service": {"ID": format!("a{number}"), "Service": format!("a{number}")}}});
    for operations in Vec::from_iter((0..600).map(set)).chunks(128) {
        agent.put_ok("/v1/txn", &json!(operations).to_string());
    }
    wait_for_verdict(&page, "In maintenance: nothing else fails", "1f5fc4");

    register(&agent, "zoo", "critical", json!({"Service": "zoo"}));
    wait_for_verdict(&page, "Failing: 1 service down or degraded", "bd2626");
    wait_for_texts(&page, r#"[aria-label="Failing services"] .column-service"#, &["zoo down"]);
    wait_for_texts(&page, ".tiles > :first-child", &["Services 603 1 failing"]);
    assert_accessible(&page);
    let (text, ..) = run_cli(&agent, &["status"]);
    let first = Vec::from_iter(text.lines().skip(1).take(2).flat_map(|line| line.split_whitespace().take(2)));
    assert_eq!(first, ["DOWN", "zoo", "maintenance", "a0"], "{text}");
    assert!(text.contains("... and 551 more services in maintenance"), "{text}");

    go(&page, "view=services&health=failing");
    wait_for_texts(&page, ".column-name a", &["zoo"]);
    page.run("await page.selectOption('[aria-label=Health]', 'maintenance')");
    page.wait_for_text("1 to 20 of 600");
    assert_no_errors(&page);
}

#[test]
fn service_fails_since_its_failure_and_not_since_a_maintenance() {
    let agent = start(&[]);
    let wait_for_check = |id: &str| {
        let history = || agent.get("/v1/health/history/checks?service=web");
        let find = || history()["Checks"].as_array()?.iter().find(|check| check["CheckID"] == id).cloned();
        wait_for(id, find, || history().to_string())["Since"].clone()
    };
    agent.put_ok("/v1/agent/service/maintenance/web-1?enable=true", "");
    let planned = wait_for_check("_service_maintenance:web-1");
    report(&agent, "critical", "queue is full");
    let failed = wait_for_check("queue");
    assert_ne!(planned, failed);
    let Some(page) = open(&agent, "") else { return };
    assert_eq!(page.run("return await page.getAttribute('.column-failing-since time', 'datetime')"), failed);

    go(&page, "service=web");
    wait_for_element(&page, ".summary:has-text(\"web-3\") >> text=critical since");
    wait_for_element(&page, ".summary:has-text(\"web-1\") >> text=in maintenance since");

    // A time that cannot be loaded again disappears.
    page.run("await page.route(/history.checks/, (route) => route.fulfill({ status: 500, body: 'failed' }))");
    page.run("await page.waitForSelector('.summary .since', { state: 'detached' })");
    let sections = ["Instances", "Used by", "Recent health", "DNS names", "Upstreams and downstreams"];
    wait_for_texts(&page, "section h2", &sections);
}

#[test]
fn warning_does_not_count_as_passing_time() {
    let agent = start(&["-hcl=dns_config { only_passing = true }"]);
    register(&agent, "db", "warning", json!({"Service": "db"}));
    let Some(page) = open(&agent, "?service=db") else { return };
    wait_for_texts(&page, ".track + .note", &["0 % passing", "0 % passing"]);
}

#[test]
fn service_that_is_down_has_no_green_bar() {
    let agent = start(&[]);
    register(&agent, "web-proxy", "critical", sidecar("web"));
    let Some(page) = open(&agent, "") else { return };
    for view in ["view=overview", "view=services&search=web", "service=web"] {
        go(&page, view);
        page.wait_for_text("sidecars: 0 of 1 healthy");
        let color =
            "return await page.$eval('.shares > .passing', (bar) => getComputedStyle(bar).backgroundColor)";
        assert_eq!(page.run(color), "rgb(195, 201, 210)", "{view}");
    }
    go(&page, "service=nope");
    let text = page.wait_for_text("No service with this name is registered in dc1.");
    assert!(!text.contains("nope.service.consul"), "{text}");
}

#[test]
fn long_summary_of_health_fits_its_card_on_a_phone() {
    let agent = start(&[]);
    let statuses = [["passing"; 5].as_slice(), &["warning"; 2], &["critical"; 3]].concat();
    for (number, status) in statuses.into_iter().enumerate() {
        register(&agent, &format!("db-{number}"), status, json!({"Service": "db"}));
    }
    let check = json!({"CheckID": "_service_maintenance:db-9", "ServiceID": "db-9", "Status": "critical"});
    agent.put_ok(
        "/v1/catalog/register",
        &json!({"Node": "ash", "Address": "10.0.0.9", "Check": check}).to_string(),
    );
    let Some(page) = open(&agent, "") else { return };
    page.run("await page.setViewportSize({ width: 320, height: 640 })");
    for view in ["view=overview", "view=services", "view=nodes", "service=db"] {
        go(&page, view);
        page.wait_for_text("5 of 10 healthy, 2 warnings, 1 in maintenance");
        let code = "return await page.$$eval('section, main', (all) => all.filter((box) => box.scrollWidth > box.clientWidth).length)";
        assert_eq!(page.run(code), 0, "{view}");
    }
}

#[test]
fn limited_token_gets_neither_a_red_box_nor_a_verdict_for_everything() {
    const NODES: &str = "00000002-1111-4000-8000-000000000000";
    const KEYS: &str = "00000001-1111-4000-8000-000000000000";
    let acls = format!(
        r#"acl {{ enabled = true, default_policy = "deny", tokens {{ initial_management = "{ROOT}" }} }}"#
    );
    let agent = Agent::start(&["-dev", "-hcl", &acls]);
    let put = |path: &str, body: serde_json::Value| {
        agent.put_ok(&format!("{path}?token={ROOT}"), &body.to_string())
    };
    put("/v1/kv/motd", json!(1));
    put("/v1/acl/policy", json!({"Name": "keys", "Rules": r#"key_prefix "" { policy = "write" }"#}));
    put("/v1/acl/token", json!({"SecretID": KEYS, "Policies": [{"Name": "keys"}]}));
    let Some(page) = open(&agent, "") else { return };
    use_token(&page, KEYS);
    wait_for_verdict(&page, "Not known: no failure is visible", "5c6572");
    assert_accessible(&page);
    assert_eq!(page.run("return await page.locator('.failure, .problem').count()"), 0);
    page.run("await page.click('nav >> text=Keys'); await page.waitForSelector('text=motd')");
    assert_eq!(page.run("return await page.locator('.alert, .problem').count()"), 0);

    put("/v1/acl/policy", json!({"Name": "nodes", "Rules": r#"node_prefix "" { policy = "read" }"#}));
    put("/v1/acl/token", json!({"SecretID": NODES, "Policies": [{"Name": "nodes"}]}));
    go(&page, "view=overview");
    use_token(&page, NODES);
    page.wait_for_text("Healthy: nothing fails that you may read");
}
