//! Tests the web page `/ui/` in headless Chromium, against real agents.

use hickory_proto::rr::RecordType;
use serde_json::json;

use crate::support::{self, Agent, Folder, browser::Page, exchange, wait_for};

/// Three instances of `web`. The third has a check.
const WEB: (&str, &str) = (
    "web.hcl",
    r#"
    service { name = "web", id = "web-1", address = "10.0.0.1", port = 80, tags = ["blue"] }
    service { name = "web", id = "web-2", address = "10.0.0.2", port = 80 }
    service {
        name = "web"
        id = "web-3"
        address = "10.0.0.3"
        port = 80
        check { id = "queue", name = "queue length", ttl = "1h", status = "passing" }
    }
    "#,
);

/// Starts an agent, and waits until its services are in the catalog. It writes them only once it is running.
pub(crate) fn start(arguments: &[&str]) -> Agent {
    let agent = Agent::start_with(&[&["-dev"], arguments].concat(), &[WEB]);
    let has_services = || {
        let (own, node) = (agent.get("/v1/agent/services"), agent.get("/v1/catalog/node/test-1"));
        own.as_object()?.keys().all(|id| node["Services"][id].is_object()).then_some(())
    };
    wait_for("the services of the agent in the catalog", has_services, || agent.log());
    agent
}

/// Waits until an element of the page is visible. `selector` is one of Playwright.
pub(crate) fn wait_for_element(page: &Page, selector: &str) {
    page.run(&format!("await page.waitForSelector('{selector}')"));
}

/// Waits until the element with this ID has the keyboard focus.
fn wait_for_focus(page: &Page, id: &str) {
    page.run(&format!("await page.waitForFunction(() => document.activeElement.id === '{id}')"));
}

pub(crate) fn report(agent: &Agent, status: &str, output: &str) {
    let body = json!({"Status": status, "Output": output}).to_string();
    assert_eq!(agent.request("PUT", "/v1/agent/check/update/queue", &body).0, 200);
}

/// Waits until the history has a failure of `web`.
fn wait_for_recorded_failure(agent: &Agent) {
    let is_recorded = || {
        let history = agent.get("/v1/health/history?service=web");
        history["Events"].as_array()?.iter().any(|event| event["After"] == "critical").then_some(())
    };
    wait_for("the failure in the history", is_recorded, || agent.get("/v1/agent/events").to_string());
}

pub(crate) fn open(agent: &Agent, query: &str) -> Option<Page> {
    Page::open(&format!("http://{}/ui/{query}", agent.http()))
}

/// Checks that the scripts of the page ran without an error, and that no request violated the security policy.
/// The browser also reports each response with an error status, which the page handles itself.
pub(crate) fn assert_no_errors(page: &Page) {
    assert_eq!(
        page.run("return errors.filter((text) => !text.includes('responded with a status'))"),
        json!([])
    );
}

/// Waits until the view has loaded, and checks that axe-core finds nothing in it, in the light and in the dark theme.
pub(crate) fn assert_accessible(page: &Page) {
    wait_for_element(page, "#title, #token");
    page.run("await page.waitForSelector('.loading', { state: 'detached' })");
    assert_eq!(page.barriers(), json!([]), "{}", page.run("return page.url()"));
}

#[test]
fn page_shows_why_an_instance_is_missing() {
    let agent = start(&[]);
    report(&agent, "critical", "queue is full");
    let Some(page) = open(&agent, "") else { return };
    // The failing check and its output are visible at once.
    page.wait_for_text("queue is full");
    wait_for_element(&page, "table[aria-label=Servers] >> text=leader");
    page.run("await page.click('table[aria-label=\"Failing checks\"] >> text=web')");
    page.run("await page.click('text=What does DNS answer?')");
    let text = page.wait_for_text("DNS leaves out 1 of 3 instances.");
    let row = text.lines().find(|line| line.contains("web-3")).expect("the instance is listed");
    assert!(row.contains("left out") && row.contains("queue is full"), "{row}");
    assert!(text.contains("web.service.consul. 0 A 10.0.0.1"), "{text}");
    assert_no_errors(&page);
}

#[test]
fn overview_has_the_order_and_the_counts_of_the_command() {
    let agent = start(&[]);
    report(&agent, "critical", "queue is full");
    let worker =
        json!({"Name": "worker", "Port": 1, "Check": {"TTL": "1h"}, "Connect": {"SidecarService": {}}});
    agent.put_ok("/v1/agent/service/register", &worker.to_string());
    let check =
        json!({"Name": "alive", "Status": "passing", "Definition": {"TCP": "127.0.0.1:1", "Interval": "1h"}});
    agent.put_ok(
        "/v1/catalog/register",
        &json!({"Node": "nas", "Address": "127.0.0.1", "Check": check}).to_string(),
    );
    let Some(page) = open(&agent, "") else { return };
    wait_for_element(&page, "tr:has(.mark.critical):has(time) >> text=0 of 1 healthy");
    wait_for_element(&page, "tr:has(.mark.warning):has(time) >> text=2 of 3 healthy");

    let assert_order = |text: &str, parts: &[&str]| {
        let text = Vec::from_iter(text.split_whitespace()).join(" ");
        let places = Vec::from_iter(parts.iter().map(|part| text.find(part)));
        assert!(places[0].is_some() && places.is_sorted(), "{places:?} in {text}");
    };
    assert_order(
        &page.wait_for_text("never checked"),
        &["Services 3 2 failing", "worker down", "web degraded", "never checked", "queue is full"],
    );
    assert_order(
        &support::run_cli(&agent, &["status"]).0,
        &[
            "DOWN worker 0 of 1",
            "degraded web 2 of 3",
            "never checked",
            "Services 1 of 3 healthy",
            "queue is full",
        ],
    );
    assert_accessible(&page);
    assert_no_errors(&page);
}

#[test]
fn page_says_that_data_is_loading_or_outdated() {
    let agent = start(&[]);
    let Some(page) = open(&agent, "") else { return };
    page.wait_for_text("No check fails.");
    page.run(
        "const isReleased = new Promise((resolve) => (page.release = resolve));
        await page.route(/service.web/, (route) => isReleased.then(() => route.continue()));
        await page.click('nav >> text=Services');
        await page.click('table[aria-label=Services] >> text=web')",
    );
    wait_for_element(&page, "section[aria-label=Instances] >> text=Loading…");
    page.run("page.release()");
    page.wait_for_text("3 of 3 healthy");
    page.run(
        "await page.route(/service.web/, (route) => route.fulfill({ status: 502, body: '<html></html>' }))",
    );
    // The event makes the page load its data again. It must not change `web`, because a request may still be running.
    agent.put_ok("/v1/agent/service/register", r#"{"Name":"db"}"#);
    let text = page.wait_for_text("This data may be outdated: the response has the status 502");
    assert!(text.contains("3 of 3 healthy"), "the last data remains: {text}");
}

#[test]
fn page_shows_problems_and_says_if_they_are_not_known() {
    let folder = Folder::new();
    let data = folder.data_flag();
    let agent = Agent::start(&[
        "-server",
        "-bootstrap",
        "-ui",
        &data,
        "-hcl",
        r#"lictor { free_bytes_min = 9000000000000000 }"#,
    ]);
    let Some(page) = open(&agent, "") else { return };
    let text = page.wait_for_text("the disk of this server is almost full");
    assert_eq!(text.matches("almost full, so").count(), 1, "{text}");
    page.run(
        "await page.route(/agent.status/, (route) => route.fulfill({ status: 500, body: 'No leader' }))",
    );
    page.wait_for_text("The state of the servers is not known: No leader");
    page.wait_for_text("the disk of this server is almost full");

    let mut status = agent.get("/v1/agent/status");
    status["Problems"]
        .as_array_mut()
        .unwrap()
        .push(json!({"Kind": "later", "Severity": "note", "Text": "no token"}));
    page.run(&format!("await page.route(/agent.status/, (route) => route.fulfill({{ json: {status} }}))"));
    wait_for_element(&page, "[aria-label=Notes]:not(.failure) >> text=no token");
    wait_for_element(&page, "[aria-label=Problems].failure >> text=almost full");
}

#[test]
fn views_work_for_another_datacenter() {
    let north = start(&["-datacenter=north"]);
    let join = format!("-retry-join-wan={}", north.address);
    let south = Agent::start(&["-dev", "-datacenter=south", "-node=elm", &join, "-retry-interval-wan=1s"]);
    let joined = || (north.get("/v1/catalog/datacenters") == json!(["north", "south"])).then_some(());
    wait_for("both datacenters", joined, || north.log());
    south.put_ok("/v1/agent/service/register", r#"{"Name":"db","Check":{"TTL":"1h"}}"#);
    // The query starts a replica.
    north.wait_for_answers("elm.node.south.consul", RecordType::A, &[&format!("A {}", south.address)]);
    let Some(page) = open(&north, "?view=datacenters") else { return };
    for text in ["1 service down or degraded", "Round trip", "s old"] {
        wait_for_element(&page, &format!("section[aria-label=south] >> text={text}"));
    }
    page.run("await page.click('nav >> text=Nodes')");
    wait_for_element(&page, "table[aria-label=Nodes] >> text=test-1");
    // The data of the other datacenter arrives later.
    page.run(
        "const isReleased = new Promise((resolve) => (page.release = resolve));
        await page.route(/catalog.overview/, (route) => isReleased.then(() => route.continue()));
        await page.selectOption('[aria-label=Datacenter]', 'south')",
    );
    page.wait_for_text("Loading…");
    assert_eq!(page.run("return await page.isVisible('table[aria-label=Nodes]')"), false);
    page.run("page.release(); await page.click('table[aria-label=Nodes] >> text=elm')");
    let text = page.wait_for_text("elm.node.south.consul");
    assert!(!text.contains("Start maintenance"), "it is the node of another agent: {text}");
    page.wait_for_text("run this on elm: sudo lictor maint -service=db -enable");
    page.wait_for_text("db was registered on elm");
    page.run(
        "await page.click('nav >> text=Keys'); await page.click('text=New key');
        await page.fill('#key', 'a'); await page.click('text=Create')",
    );
    page.wait_for_text("Created a.");
    assert_eq!([&north, &south].map(|agent| agent.request("GET", "/v1/kv/a", "").0), [404, 200]);

    // The explained name follows the datacenter.
    page.run("await page.goto(new URL('?name=web.service.consul', page.url()).href)");
    for (datacenter, name, text) in [
        ("south", "web.service.south.consul", "This name does not exist."),
        ("north", "web.service.consul", "The response has all 3 instances."),
    ] {
        page.run(&format!("await page.selectOption('[aria-label=Datacenter]', '{datacenter}')"));
        page.wait_for_text(text);
        assert_eq!(page.run("return await page.inputValue('#name')"), name);
    }

    // A dialog writes to its own datacenter, even after Back.
    page.run(
        "await page.click('nav >> text=Intentions');
        await page.selectOption('[aria-label=Datacenter]', 'south');
        await page.click('text=New intention');
        await page.fill('[name=source]', '*'); await page.fill('[name=destination]', 'db');
        await page.goBack(); await page.waitForURL(/dc=south/);
        await page.waitForSelector('dialog .alert', { state: 'detached' });
        await page.click('dialog button.primary')",
    );
    page.wait_for_text("Created the intention * → db.");
    assert_eq!(page.run("return await page.inputValue('[aria-label=Datacenter]')"), "south");
    assert_no_errors(&page);
}

#[test]
fn missing_record_type_is_not_explained_by_access_rights() {
    let consul = start(&[]);
    let fallback = format!("lictor {{ dns {{ fallback = \"{}\" }} }}", consul.dns());
    let agent = Agent::start(&["-dev", "-hcl", &fallback]);
    let Some(page) = open(&agent, "?name=web.service.consul&type=AAAA") else { return };
    page.wait_for_text("There is no record of this type.");
}

#[test]
fn changes_appear_without_a_reload_and_with_one_waiting_request() {
    let agent = start(&[]);
    report(&agent, "critical", "queue is full");
    let Some(page) = open(&agent, "?name=web.service.consul") else { return };
    page.wait_for_text("DNS leaves out 1 of 3 instances.");
    // The overview shows the events of the agent, which compares the catalog once a second.
    let events = || agent.get("/v1/agent/events").to_string();
    wait_for("the failure in the events", || events().contains("is critical").then_some(()), events);
    report(&agent, "passing", "queue is empty");
    page.wait_for_text("The response has all 3 instances.");
    page.run("await page.click('nav >> text=Overview')");
    page.wait_for_text("No check fails.");
    wait_for_element(&page, "table[aria-label=\"Recent changes\"] >> text=queue");
    let waiting = || {
        let paths = page.run("return [...requests].map((request) => new URL(request.url()).pathname)");
        (paths == json!(["/v1/agent/events"])).then_some(())
    };
    wait_for("only one request to wait", waiting, || page.run("return requests.size").to_string());
    // A hidden tab has no waiting request.
    page.run(
        "await page.evaluate(() => {
            Object.defineProperty(document, 'hidden', { value: true });
            document.dispatchEvent(new Event('visibilitychange'));
        })",
    );
    wait_for("no request to wait", || (page.run("return requests.size") == 0).then_some(()), String::new);
    assert_no_errors(&page);
}

#[test]
fn page_can_be_used_by_keyboard_and_history() {
    let agent = start(&[]);
    let Some(page) = open(&agent, "") else { return };
    page.wait_for_text("No check fails.");
    page.run(
        "await page.keyboard.press('/'); await page.keyboard.type('wbe'); await page.keyboard.press('Enter')",
    );
    page.wait_for_text("This name does not exist.");
    assert_eq!(page.run("return new URL(page.url()).search"), "?name=wbe.service.consul");
    // The next focus after the button is the suggested name.
    page.run("await page.focus('text=Explain'); await page.keyboard.press('Tab'); await page.keyboard.press('Enter')");
    page.wait_for_text("web.service.consul. 0 A 10.0.0.1");
    wait_for_focus(&page, "name");
    page.run("await page.goBack()");
    page.wait_for_text("This name does not exist.");
    assert_eq!(page.run("return await page.inputValue('#name')"), "wbe.service.consul");
    // The heading of a new view gets the focus.
    for link in ["Nodes", "test-1", "Keys"] {
        page.run(&format!("await page.press('a >> text={link}', 'Enter')"));
        wait_for_element(&page, &format!("h1:focus >> text={link}"));
    }
    page.run("await page.keyboard.press('/')");
    wait_for_focus(&page, "name");
    assert_no_errors(&page);
}

#[test]
fn each_view_fits_a_phone_and_shows_names_as_text() {
    let agent = start(&[]);
    let name = format!("<img src=x onerror=alert(1)>{}", "x".repeat(60));
    let proxy = json!({"DestinationServiceName": "web", "Upstreams": [{"DestinationName": name, "LocalBindPort": 9}]});
    let check =
        json!({"Name": name, "CheckID": "c", "ServiceID": name, "Status": "critical", "Output": name});
    let intentions =
        json!({"Kind": "service-intentions", "Name": "web", "Sources": [{"Name": name, "Action": "deny"}]});
    let ports = json!([{"Name": "p".repeat(63), "Port": 1, "Default": true}]);
    for service in [
        json!({"Service": name, "Tags": [name], "Meta": {"a": name}, "Ports": ports}),
        json!({"Service": "proxy", "Kind": "connect-proxy", "Port": 1, "Proxy": proxy}),
    ] {
        let body = json!({"Node": name, "Address": name, "Service": service, "Check": check});
        agent.put_ok("/v1/catalog/register", &body.to_string());
    }
    agent.put_ok("/v1/config", &intentions.to_string());
    let encoded = name.replace('<', "%3C").replace('>', "%3E").replace(' ', "%20");
    agent.put_ok(&format!("/v1/kv/{encoded}"), &name);
    let Some(page) = open(&agent, "?view=datacenters") else { return };
    page.run("await page.setViewportSize({ width: 360, height: 640 })");
    let views = "view=overview view=services view=nodes view=intentions view=keys view=config service=web service=$ node=$ key=$ name=$";
    for view in views.split(' ') {
        page.run(&format!("await page.goto(new URL('?{}', page.url()).href)", view.replace('$', &encoded)));
        if view == "view=config" {
            page.run("await page.click('summary')");
        }
        page.wait_for_text(if view == "name=$" { "Explain" } else { "<img src=x onerror=alert(1)>" });
        let found = page.run(
            "await page.waitForSelector('.loading', { state: 'detached' });
            return await page.evaluate(() => [document.documentElement.scrollWidth, document.images.length])",
        );
        assert_eq!(found, json!([360, 0]), "{view}");
    }
    assert_no_errors(&page);
}

#[test]
fn service_has_details_names_and_a_timeline() {
    let agent = start(&[]);
    let Some(page) = open(&agent, "?service=web") else { return };
    page.wait_for_text("3 of 3 healthy");
    report(&agent, "critical", "queue is full");
    wait_for_element(&page, "section[aria-label=Instances] li:first-child pre >> text=queue is full");
    wait_for_element(&page, ".track[aria-label*=day][aria-label$=critical]");
    wait_for_element(&page, ".track[aria-label*=week][aria-label$=critical]");
    page.wait_for_text("critical since ");
    page.wait_for_text(" % passing");
    wait_for_recorded_failure(&agent);
    report(&agent, "passing", "");
    wait_for_element(&page, ".track[aria-label$=\"critical, then passing\"]");
    let names = page.run("return await page.locator('.names code').allInnerTexts()");
    let expected = [
        "web.service.consul",
        "web.service.dc1.consul",
        "_web._tcp.service.consul",
        "blue.web.service.consul",
    ];
    assert_eq!(names, json!(expected));
    page.run("await page.click('[aria-label=\"Copy blue.web.service.consul\"]')");
    page.wait_for_text("Copied blue.web.service.consul");
    page.run("await page.focus('#search'); await page.keyboard.press('Control+V')");
    page.wait_for_text("Nothing matches the search.");
    assert_eq!(page.run("return await page.inputValue('#search')"), "blue.web.service.consul");
    assert_no_errors(&page);
}

#[test]
fn service_shows_its_named_ports() {
    let agent = start(&[]);
    let ports = json!([{"Name": "http", "Port": 80, "Default": true}, {"Name": "grpc", "Port": 9090}]);
    agent.put_ok("/v1/agent/service/register", &json!({"Name": "api", "Ports": ports}).to_string());
    let Some(page) = open(&agent, "?service=api") else { return };
    wait_for_element(&page, "section[aria-label=Instances] .summary >> text=grpc 9090");
    // The details of a passing instance are closed at first.
    assert_eq!(page.run("return await page.isVisible('.details')"), false);
    page.run("await page.press('[aria-label=\"Details of api\"]', 'Enter')");
    wait_for_element(&page, ".details >> text=Start maintenance");
    page.wait_for_text("api.service.grpc.port.consul");
    assert_no_errors(&page);
}

#[test]
fn reverse_name_of_a_node_has_its_record() {
    let agent = start(&[]);
    for (node, address) in [("ash", "10.1.2.3"), ("elm", "fd00:1::a:5")] {
        agent.put_ok("/v1/catalog/register", &json!({"Node": node, "Address": address}).to_string());
        let Some(page) = open(&agent, &format!("?node={node}")) else { return };
        page.run("await page.click('.names >> text=arpa')");
        page.wait_for_text(&format!("PTR {node}.node.dc1.consul."));
    }
}

#[test]
fn graph_has_intentions_and_splits() {
    let sidecar = |name: &str, upstream: &str| {
        format!(
            r#"-hcl=service {{ name = "{name}", port = 1, connect {{ sidecar_service {{ proxy {{
                upstreams {{ destination_name = "{upstream}", local_bind_port = 9000 }} }} }} }} }}"#
        )
    };
    let agent = start(&[&sidecar("shop", "cart"), &sidecar("cart", "web")]);
    let entries = json!([
        {"Kind": "proxy-defaults", "Name": "global", "Config": {"protocol": "http"}},
        {"Kind": "service-splitter", "Name": "web", "Splits": [{"Weight": 90}, {"Weight": 10, "Service": "next"}]},
        {"Kind": "service-intentions", "Name": "next", "Sources": [{"Name": "*", "Action": "deny"}]},
        {"Kind": "service-intentions", "Name": "cart", "Sources": [{"Name": "shop", "Action": "deny"}]},
    ]);
    agent.put_ok("/v1/config", &entries.to_string());
    let Some(page) = open(&agent, "?service=cart") else { return };
    page.wait_for_text("partly allowed");
    wait_for_element(&page, ".inbound path.critical:not(.unused) >> xpath=..");
    let side =
        |name: &str| page.run(&format!("return (await page.innerText('ul.{name}')).split(/\\s+/).join(' ')"));
    assert_eq!(side("downstreams"), "✓ shop 1 of 1 healthy denied by shop → cart");
    assert_eq!(side("upstreams"), "✓ web 3 of 3 healthy partly allowed 90% web allowed 10% next denied");
    assert_no_errors(&page);
}

#[test]
fn chart_has_the_queries_of_this_agent() {
    let agent = start(&[]);
    let Some(page) = open(&agent, "?view=dns") else { return };
    page.wait_for_text("This agent has answered no query in the last hour.");
    for name in ["web.service.consul", "wbe.service.consul"] {
        agent.answers(name, RecordType::A);
    }
    page.run("await page.reload()");
    for selector in [
        ".bars .code-noerror",
        ".legend >> text=NXDOMAIN",
        "[aria-label=\"Most frequent names\"] >> text=web.service.consul",
    ] {
        wait_for_element(&page, selector);
    }
    page.run("await page.click('[aria-label=\"Most frequent missing names\"] >> text=wbe.service.consul')");
    page.wait_for_text("This name does not exist.");
    assert_no_errors(&page);
}

#[test]
fn dns_statistics_say_that_they_cover_one_agent() {
    let agent = start(&[]);
    agent.answers("web.service.consul", RecordType::A);
    for view in ["?view=overview", "?view=dns"] {
        let Some(page) = open(&agent, view) else { return };
        let text = page.run("return await page.innerText('section:has(.chart)')").to_string();
        assert!(text.contains("only this agent (test-1), not the whole datacenter"), "{view}: {text}");
        assert_no_errors(&page);
    }
}

#[test]
fn long_lists_have_pages_and_a_search() {
    let services: String = (10..30).map(|number| format!("service {{ name = \"s{number}\" }}\n")).collect();
    let agent = start(&["-hcl", &services]);
    let Some(page) = open(&agent, "?view=services") else { return };
    // The other services are `consul` and `web`.
    page.wait_for_text("1 to 20 of 22");
    let services = || page.run("return await page.innerText('table[aria-label=Services]')").to_string();
    assert!(!services().contains("s29"));
    page.run("await page.click('text=Next')");
    wait_for_focus(&page, "from");
    page.run("await page.waitForSelector('table[aria-label=Services] >> text=s29')");
    page.run("await page.fill('#search', 'S1')");
    page.run("await page.waitForSelector('table[aria-label=Services] >> text=s10')");
    assert!(!services().contains("s29"));
    assert_no_errors(&page);
}

#[test]
fn ten_thousand_instances_are_loaded_in_parts() {
    let agent = start(&[]);
    agent.put_ok("/v1/catalog/register", r#"{"Node":"ash","Address":"10.0.0.9"}"#);
    let set = |number| {
        let service = json!({"ID": format!("big-{number:04}"), "Service": "big"});
        json!({"Service": {"Verb": "set", "Node": "ash", "Service": service}})
    };
    for operations in (0..10_000).map(set).collect::<Vec<_>>().chunks(128) {
        agent.put_ok("/v1/txn", &json!(operations).to_string());
    }
    let check = r#"{"Node":"ash","Address":"10.0.0.9","Check":{"CheckID":"c","ServiceID":"big-7777","Status":"critical"}}"#;
    agent.put_ok("/v1/catalog/register", check);
    for view in ["?service=big", "?node=ash"] {
        let Some(page) = open(&agent, view) else { return };
        let text = page.wait_for_text("1 to 20 of 10,000");
        assert!(text.contains("9,999 of 10,000 healthy"), "{text}");
        wait_for_element(&page, ".instances > li:first-child >> text=big-7777");
        page.run("await page.click('[aria-label=\"Pages of instances\"] >> text=Next')");
        wait_for_element(&page, ".instances > li:first-child >> text=big-0019");
        page.run("await page.fill('#search', 'BIG-9999')");
        wait_for_element(&page, ".instances > li:only-child >> text=big-9999");
        let largest = page.run(
            "return await page.evaluate(() =>
                Math.max(...performance.getEntriesByType('resource').map((entry) => entry.decodedBodySize)))",
        );
        assert!(largest.as_u64().unwrap() < 500_000, "a response has {largest} bytes");
    }
}

#[test]
fn page_asks_for_a_token() {
    let secret = "11111111-2222-4333-8444-555555555555";
    let purposes = ["initial_management", "agent", "dns", "config_file_service_registration"];
    let tokens = purposes.map(|purpose| format!("{purpose} = \"{secret}\"")).join(", ");
    let acls = format!(r#"acl {{ enabled = true, default_policy = "deny", tokens {{ {tokens} }} }}"#);
    let agent = Agent::start_with(&["-dev", "-hcl", &acls], &[WEB]);
    let Some(page) = open(&agent, "?name=web.service.consul") else { return };
    let text = page.wait_for_text("sudo lictor ui");
    assert!(!text.contains("10.0.0.1"), "{text}");
    let enter = |token: &str| {
        page.run(&format!("await page.fill('#token', '{token}'); await page.keyboard.press('Enter')"));
    };
    enter("1111…");
    page.wait_for_text("A token has only ASCII characters, and no spaces.");
    enter("1111");
    page.wait_for_text("This agent does not know the token.");
    enter(secret);
    page.wait_for_text("web.service.consul. 0 A 10.0.0.1");
    page.run("await page.click('text=Sign out')");
    page.wait_for_text("sudo lictor ui");

    // An anonymous token that may read only keys needs no sign-in.
    let put = |path: &str, body: serde_json::Value| {
        agent.put_ok(&format!("{path}?token={secret}"), &body.to_string())
    };
    put("/v1/kv/app/motd", json!(1));
    put("/v1/acl/policy", json!({"Name": "keys", "Rules": r#"key_prefix "app/" { policy = "read" }"#}));
    put("/v1/acl/token/00000000-0000-0000-0000-000000000002", json!({"Policies": [{"Name": "keys"}]}));
    page.run("await page.goto(new URL('?view=keys', page.url()).href)");
    wait_for_element(&page, "table[aria-label=Keys] >> text=app/");
}

#[test]
fn page_says_that_the_agent_does_not_respond() {
    let agent = start(&[]);
    let Some(page) = open(&agent, "") else { return };
    page.wait_for_text("No check fails.");
    let address = agent.address;
    drop(agent);
    let text = page.wait_for_text("The agent does not respond.");
    assert!(text.contains("No check fails."), "the last data remains: {text}");
    let _agent = Agent::start_at(address, &["-dev"], &[("api.hcl", "service { name = \"api\" }")]);
    page.run("await page.click('nav >> text=Services')");
    wait_for_element(&page, "table[aria-label=Services] >> text=api");
    page.run("await page.waitForSelector('[role=alert]', { state: 'detached' })");
}

#[test]
fn page_is_served_from_the_program_or_a_directory() {
    let agent = start(&[]);
    let (head, body) = exchange(agent.http(), "GET", "/ui/", "").unwrap();
    assert!(head.starts_with("http/1.1 200") && head.contains("content-type: text/html"), "{head}");
    assert!(head.contains("default-src 'none'; script-src 'self';") && body.contains("page.js"), "{head}");
    for path in ["/", "/ui", "/ui/settings"] {
        let (head, _) = exchange(agent.http(), "GET", path, "").unwrap();
        assert!(head.contains("location: /ui/\r\n"), "{path}: {head}");
    }
    let folder = Folder::new();
    folder.write("index.html", "another page");
    let agent = start(&[&format!("-ui-dir={}", folder.display())]);
    assert_eq!(agent.request("GET", "/ui/", ""), (200, "another page".into()));
    assert_eq!(agent.request("GET", "/ui/page.js", "").0, 404);
    // A reload applies a changed setting.
    agent.folder.write("ui.hcl", "ui_config { enabled = false }");
    assert_eq!(agent.request("PUT", "/v1/agent/reload", "").0, 200);
    for path in ["/ui", "/ui/", "/ui/dc1/services"] {
        let (status, text) = agent.request("GET", path, "");
        assert!(status == 404 && text.contains("ui_config { enabled = true }"), "{path}: {status} {text}");
    }
    let (status, text) = agent.request("GET", "/", "");
    assert!(status == 200 && text.contains("ui_config { enabled = true }"), "{status} {text}");
}

#[test]
fn agent_in_dev_mode_prints_commands_that_work() {
    let agent = start(&[]);
    agent.wait_for_log(&format!("    http://{}/ui/\n", agent.http()));
    let log = agent.log();
    let commands: Vec<&str> = log.lines().filter_map(|line| line.strip_prefix("    lictor ")).collect();
    assert_eq!(commands.len(), 2, "{log}");
    for command in commands {
        let (out, err, code) = support::run_cli(&agent, &command.split(' ').collect::<Vec<_>>());
        assert_eq!(code, 0, "lictor {command}: {out}{err}");
    }
}
