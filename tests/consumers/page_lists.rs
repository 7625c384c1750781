//! Tests the lists of the web page: the services with their sidecars and filters, and lists that rights leave empty.

use serde_json::{Value, json};

use crate::{
    page::{assert_accessible, assert_no_errors, open, start, wait_for_element},
    support::{Agent, browser::Page, wait_for},
};

/// Registers an instance on the node `ash`, with a check that has this status.
pub(crate) fn register(agent: &Agent, id: &str, status: &str, mut service: Value) {
    service["ID"] = id.into();
    let check = json!({"CheckID": id, "ServiceID": id, "Status": status});
    let body = json!({"Node": "ash", "Address": "10.0.0.9", "Service": service, "Check": check});
    agent.put_ok("/v1/catalog/register", &body.to_string());
}

pub(crate) fn sidecar(name: &str) -> Value {
    let proxy = json!({"DestinationServiceName": name});
    json!({"Service": format!("{name}-sidecar-proxy"), "Kind": "connect-proxy", "Port": 1, "Proxy": proxy})
}

/// Waits until the elements that a selector finds have these texts. All white space counts as one space.
pub(crate) fn wait_for_texts(page: &Page, selector: &str, expected: &[&str]) {
    let code = format!(
        r"return (await page.locator('{selector}').allInnerTexts()).map((text) => text.trim().replace(/\s+/g, ' '))"
    );
    let has_texts = || (page.run(&code) == json!(expected)).then_some(());
    wait_for(&format!("{expected:?}"), has_texts, || page.run(&code).to_string());
}

pub(crate) fn go(page: &Page, query: &str) {
    page.run(&format!("await page.goto(new URL('?{query}', page.url()).href)"));
}

#[test]
fn services_have_their_sidecars_and_can_be_filtered() {
    let agent = start(&[]);
    for (id, status, service) in [
        ("api-1", "critical", json!({"Service": "api", "Tags": ["blue-2"]})),
        ("api-2", "passing", json!({"Service": "api"})),
        ("api-proxy", "passing", sidecar("api")),
        ("cache", "warning", json!({"Service": "cache", "Meta": {"external-source": "docker"}})),
        ("db", "critical", json!({"Service": "db"})),
        ("web-proxy", "critical", sidecar("web")),
    ] {
        register(&agent, id, status, service);
    }
    let Some(page) = open(&agent, "?view=services") else { return };
    let rows = [
        "✕ db 0 of 1 healthy",
        "✕ web blue 3 of 3 healthy sidecars: 0 of 1 healthy",
        "! api 1 sidecar blue-2 1 of 2 healthy",
        "! cache docker 0 of 1 healthy, 1 warning",
        "✓ consul 1 of 1 healthy",
    ];
    wait_for_texts(&page, "tbody tr", &rows);
    assert_accessible(&page);
    for (action, names) in [
        ("selectOption('[aria-label=Order]', 'instances')", "web api cache consul db"),
        ("selectOption('[aria-label=Health]', 'warning')", "api cache"),
        ("selectOption('[aria-label=Source]', 'docker')", "cache"),
        ("goto(new URL('?view=services&sort=name&search=BLUE', page.url()).href)", "api web"),
        ("click('.tags >> text=\"blue\"')", "web"),
        ("selectOption('[aria-label=Health]', 'passing')", ""),
    ] {
        page.run(&format!("await page.{action}"));
        wait_for_texts(&page, ".column-name a", &names.split_whitespace().collect::<Vec<_>>());
    }
    go(&page, "service=web");
    page.run("await page.click('text=sidecars: 0 of 1 healthy')");
    wait_for_element(&page, ".instances >> text=web-proxy");
    // Older servers ignore the parameters that they do not know.
    page.run(
        "await page.route(/catalog.overview/, (route) =>
            route.continue({ url: route.request().url().replace(/(fold|sidecars|node_details)=/, 'unknown=') }))",
    );
    go(&page, "view=services");
    page.wait_for_text("web-sidecar-proxy");
    assert_eq!(page.run("return await page.locator('main select').count()"), 0);
    go(&page, "view=nodes");
    page.wait_for_text("ash\t10.0.0.9\t6 instances");
    assert_eq!(page.run("return await page.locator('main select').count()"), 0);
    assert_no_errors(&page);
}

#[test]
fn empty_lists_say_that_rights_are_missing() {
    const ROOT: &str = "11111111-2222-4333-8444-555555555555";
    const LIMITED: &str = "00000001-1111-4000-8000-000000000000";
    let acls = format!(
        r#"acl {{ enabled = true, default_policy = "deny", tokens {{ initial_management = "{ROOT}" }} }}"#
    );
    let agent = Agent::start(&["-dev", "-hcl", &acls]);
    let send = |method, path: &str, body: Value| {
        let path = format!("{path}?token={ROOT}");
        let send =
            || Some(agent.request(method, &path, &body.to_string())).filter(|(status, _)| *status == 200);
        wait_for(&path, send, || agent.log());
    };
    send("PUT", "/v1/kv/app/a", json!(1));
    let intentions =
        json!({"Kind": "service-intentions", "Name": "db", "Sources": [{"Name": "web", "Action": "deny"}]});
    send("PUT", "/v1/config", intentions);
    send("PUT", "/v1/acl/policy", json!({"Name": "nodes", "Rules": r#"node_prefix "" { policy = "read" }"#}));
    let policies = json!([{"Name": "nodes"}]);
    let accessor = "00000001-2222-4000-8000-000000000000";
    send("PUT", "/v1/acl/token", json!({"AccessorID": accessor, "SecretID": LIMITED, "Policies": policies}));
    let Some(page) = open(&agent, "") else { return };
    page.run("await page.click('text=Continue without a token')");
    page.wait_for_text("No check fails that you may read.");
    let assert_reason = |views: &str, reason: &str| {
        for view in views.split(' ') {
            go(&page, view);
            let text = page.wait_for_text(reason);
            assert!(!text.contains("There are no"), "{view}: {text}");
        }
    };
    assert_reason("view=services view=nodes", "What needs a token is left out.");
    assert_reason("view=keys folder=app/ view=intentions", "This needs a token with the permission");
    assert_accessible(&page);

    // The page does not ask for a token if the anonymous one may read the node.
    send("PUT", "/v1/acl/token/00000000-0000-0000-0000-000000000002", json!({"Policies": policies}));
    assert_reason("view=services", "Without a token, permissions may be missing.");

    page.run(&format!(
        "await page.click('header >> text=Sign in'); await page.fill('#token', '{LIMITED}');
        await page.keyboard.press('Enter')"
    ));
    page.wait_for_text("What your token may not read is left out.");
    assert_reason("view=keys view=intentions service=consul", "What your token may not read is left out.");
    go(&page, "folder=app/");
    page.wait_for_text("There are no keys that your token may read.");

    // An instance and a sidecar on a hidden node leave no trace in the row of their service.
    let copied = json!({"Service": "web", "Meta": {"external-source": "docker"}});
    for (node, service) in [("ash", json!({"Service": "web"})), ("elm", copied), ("elm", sidecar("web"))] {
        send("PUT", "/v1/catalog/register", json!({"Node": node, "Address": "10.0.0.9", "Service": service}));
    }
    let rules = r#"node "ash" { policy = "read" } service_prefix "" { policy = "read" }"#;
    send("PUT", "/v1/acl/policy", json!({"Name": "ash", "Rules": rules}));
    send("PUT", &format!("/v1/acl/token/{accessor}"), json!({"Policies": [{"Name": "ash"}]}));
    go(&page, "view=services");
    wait_for_texts(&page, "tbody tr", &["✓ web 1 of 1 healthy"]);
    assert_eq!(page.run("return await page.isVisible('[aria-label=Source]')"), false);

    send("DELETE", &format!("/v1/acl/token/{accessor}"), Value::Null);
    let text = page.wait_for_text("Forget token");
    assert!(text.contains("Your token was deleted") && !text.contains("There are no"), "{text}");
    assert_no_errors(&page);
}

#[test]
fn axe_finds_nothing_in_any_view() {
    let agent = start(&[]);
    let mut proxy = sidecar("web");
    proxy["Proxy"]["Upstreams"] = json!([{"DestinationName": "db", "LocalBindPort": 9}]);
    register(&agent, "web-proxy", "warning", proxy);
    register(&agent, "db", "critical", json!({"Service": "db", "Tags": ["v1"], "Meta": {"team": "a"}}));
    agent.put_ok("/v1/kv/app/a", "1");
    agent.put_ok("/v1/connect/intentions/exact?source=web&destination=db", r#"{"Action":"deny"}"#);
    agent.answers("db.service.consul", hickory_proto::rr::RecordType::A);
    let Some(page) = open(&agent, "") else { return };
    assert_accessible(&page);
    // The test of the services covers their list.
    let views = "view=nodes service=web node=ash name=db.service.consul folder=app/ key=app/a folder=&create \
        view=config view=datacenters view=intentions";
    for view in views.split(' ') {
        go(&page, view);
        assert_accessible(&page);
    }
    page.run("await page.click('text=Delete'); await page.waitForSelector('dialog')");
    assert_accessible(&page);
    // The check can fail.
    page.run("await page.evaluate(() => document.querySelector('dialog').append(document.createElement('button')))");
    assert!(page.barriers().to_string().contains("light: button-name"));
}
