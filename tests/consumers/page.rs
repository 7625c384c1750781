//! Tests the web page `/ui/` in headless Chromium, against real agents.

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

fn start(arguments: &[&str]) -> Agent {
    Agent::start_with(&[&["-dev"], arguments].concat(), &[WEB])
}

/// Waits until an element of the page is visible. `selector` is one of Playwright.
fn wait_for_element(page: &Page, selector: &str) {
    page.run(&format!("await page.waitForSelector('{selector}')"));
}

/// Waits until the element with this ID has the keyboard focus.
fn wait_for_focus(page: &Page, id: &str) {
    page.run(&format!("await page.waitForFunction(() => document.activeElement.id === '{id}')"));
}

fn report(agent: &Agent, status: &str, output: &str) {
    let body = json!({"Status": status, "Output": output}).to_string();
    assert_eq!(agent.request("PUT", "/v1/agent/check/update/queue", &body).0, 200);
}

fn open(agent: &Agent, query: &str) -> Option<Page> {
    Page::open(&format!("http://{}/ui/{query}", agent.http()))
}

/// Checks that the scripts of the page ran without an error, and that no request violated the security policy.
fn assert_no_errors(page: &Page) {
    assert_eq!(page.run("return errors"), json!([]));
}

#[test]
fn page_shows_why_an_instance_is_missing() {
    let agent = start(&[]);
    report(&agent, "critical", "queue is full");
    let Some(page) = open(&agent, "") else { return };
    // The failing check and its output are visible at once.
    page.wait_for_text("queue is full");
    // A click on the service explains its DNS name.
    page.run("await page.click('table[aria-label=Services] >> text=web')");
    let text = page.wait_for_text("DNS leaves out 1 of 3 instances.");
    let row = text.lines().find(|line| line.contains("web-3")).expect("the instance is listed");
    assert!(row.contains("left out") && row.contains("queue is full"), "{row}");
    assert!(text.contains("web.service.consul. 0 A 10.0.0.1"), "{text}");
    wait_for_element(&page, "table[aria-label=Servers] >> text=leader");
    assert_no_errors(&page);
}

#[test]
fn page_says_that_old_data_may_be_outdated() {
    let agent = start(&[]);
    let Some(page) = open(&agent, "?name=web.service.consul") else { return };
    page.wait_for_text("The response has all 3 instances.");
    page.wait_for_text("No check fails.");
    page.run(
        "await page.route(/overview|explain/, (route) => route.fulfill({ status: 502, body: '<html></html>' }))",
    );
    report(&agent, "critical", "queue is full");
    for section in ["main > p", "section[aria-labelledby=dns] > p"] {
        let text = "This data may be outdated: the response has the status 502";
        wait_for_element(&page, &format!("{section}[role=alert] >> text={text}"));
    }
    let text = page.wait_for_text("The response has all 3 instances.");
    assert!(text.contains("No check fails."), "the last data remains: {text}");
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
        "await page.route(/operator.problems/, (route) => route.fulfill({ status: 500, body: 'No leader' }))",
    );
    page.wait_for_text("The state of the servers is not known: No leader");
}

#[test]
fn page_shows_another_datacenter() {
    let north = start(&["-datacenter=north"]);
    let join = format!("-retry-join-wan={}", north.address);
    let _south = Agent::start(&["-dev", "-datacenter=south", "-node=elm", &join, "-retry-interval-wan=1s"]);
    let joined = || (north.get("/v1/catalog/datacenters") == json!(["north", "south"])).then_some(());
    wait_for("both datacenters", joined, || north.log());
    let Some(page) = open(&north, "") else { return };
    wait_for_element(&page, "table[aria-label=Nodes] >> text=test-1");
    // The data of the other datacenter arrives later.
    page.run(
        "const isReleased = new Promise((resolve) => (page.release = resolve));
        await page.route(/overview/, (route) => isReleased.then(() => route.continue()));
        await page.click('nav >> text=south')",
    );
    wait_for_focus(&page, "datacenter");
    assert_eq!(page.run("return await page.isVisible('table[aria-label=Nodes]')"), false);
    page.run("page.release()");
    wait_for_element(&page, "table[aria-label=Nodes] >> text=elm");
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
    report(&agent, "passing", "queue is empty");
    page.wait_for_text("The response has all 3 instances.");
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
    wait_for_focus(&page, "dns");
    page.run("await page.goBack()");
    page.wait_for_text("This name does not exist.");
    assert_eq!(page.run("return await page.inputValue('#name')"), "wbe.service.consul");
    // Links that remove themselves move the focus to another element.
    for (link, focused) in
        [("test-1", "node"), ("Close", "nodes"), ("Show the keys", "keys"), ("Close", "keys")]
    {
        page.run(&format!("await page.press('a >> text={link}', 'Enter')"));
        wait_for_focus(&page, focused);
    }
    assert_no_errors(&page);
}

#[test]
fn page_fits_a_phone() {
    let agent = start(&[]);
    report(&agent, "critical", &format!("queue is full: {}", "x".repeat(200)));
    let Some(page) = open(&agent, "?name=web.service.consul&node=test-1") else { return };
    page.run("await page.setViewportSize({ width: 360, height: 640 })");
    page.wait_for_text("Instances on test-1");
    page.wait_for_text("DNS leaves out 1 of 3 instances.");
    assert_eq!(page.run("return await page.evaluate(() => document.documentElement.scrollWidth)"), 360);
}

#[test]
fn long_lists_have_pages_and_a_search() {
    let services: String = (10..30).map(|number| format!("service {{ name = \"s{number}\" }}\n")).collect();
    let agent = start(&["-hcl", &services]);
    let Some(page) = open(&agent, "") else { return };
    // The other services are `consul` and `web`.
    page.wait_for_text("1 to 15 of 22");
    // The names are also in the list of recent changes.
    let services = || page.run("return await page.innerText('table[aria-label=Services]')").to_string();
    assert!(!services().contains("s29"));
    page.run("await page.click('text=Next')");
    wait_for_focus(&page, "services_from");
    page.run("await page.waitForSelector('table[aria-label=Services] >> text=s29')");
    page.run("await page.fill('main > input', 'S1')");
    page.run("await page.waitForSelector('table[aria-label=Services] >> text=s10')");
    assert!(!services().contains("s29"));
    assert_no_errors(&page);
}

#[test]
fn keys_are_shown_as_text() {
    let agent = start(&[]);
    assert_eq!(agent.request("PUT", "/v1/kv/app/motd", "<img src=x onerror=alert(1)>").0, 200);
    let Some(page) = open(&agent, "") else { return };
    for link in ["Show the keys", "app/", "motd"] {
        page.run(&format!("await page.click('text={link}')"));
    }
    page.wait_for_text("<img src=x onerror=alert(1)>");
    assert_no_errors(&page);
}

#[test]
fn page_asks_for_a_token() {
    let secret = "11111111-2222-4333-8444-555555555555";
    let purposes = ["initial_management", "agent", "dns", "config_file_service_registration"];
    let tokens = purposes.map(|purpose| format!("{purpose} = \"{secret}\"")).join(", ");
    let acls = format!(r#"acl {{ enabled = true, default_policy = "deny", tokens {{ {tokens} }} }}"#);
    let agent = start(&["-hcl", &acls]);
    let Some(page) = open(&agent, "?name=web.service.consul") else { return };
    let text = page.wait_for_text("This agent needs a token.");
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
    let text = page.wait_for_text("Forget token");
    assert!(!text.contains("may not read"), "{text}");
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
    wait_for_element(&page, "table[aria-label=Services] >> text=api");
    assert_eq!(page.run("return await page.isVisible('[role=alert]')"), false);
}

#[test]
fn page_is_served_from_the_program_or_a_directory() {
    let agent = start(&[]);
    let (head, body) = exchange(agent.http(), "GET", "/ui/", "").unwrap();
    assert!(head.starts_with("http/1.1 200") && head.contains("content-type: text/html"), "{head}");
    assert!(head.contains("default-src 'none'; script-src 'self';") && body.contains("page.js"), "{head}");
    for path in ["/", "/ui", "/ui/dc1/services"] {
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
    assert_eq!(agent.request("GET", "/ui/", "").0, 404);
    let (status, text) = agent.request("GET", "/", "");
    assert!(status == 200 && text.contains("ui_config.enabled"), "{status} {text}");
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
