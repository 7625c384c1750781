//! Tests the changes that the web page makes: keys, intentions and the maintenance mode.

use base64::{Engine, prelude::BASE64_STANDARD};
use serde_json::json;

use crate::{
    page::{assert_accessible, assert_no_errors, open, start, wait_for_element},
    support::{
        Agent,
        browser::Page,
        host::{Host, addresses, three_servers},
        wait_for,
    },
};

pub(crate) fn click(page: &Page, button: &str) {
    page.run(&format!("await page.getByRole('button', {{ name: '{button}', exact: true }}).last().click()"));
}

pub(crate) fn fill(page: &Page, selector: &str, text: &str) {
    page.run(&format!("await page.fill('{selector}', {})", json!(text)));
}

pub(crate) fn value(agent: &Agent, key: &str) -> Vec<u8> {
    agent.request_bytes("GET", &format!("/v1/kv/{key}?raw"), b"").1
}

#[test]
fn key_is_created_and_deleted_after_a_question() {
    let agent = start(&[]);
    agent.put_ok("/v1/kv/app/old", "1");
    let Some(page) = open(&agent, "?view=keys") else { return };
    page.run("await page.click('text=app/'); await page.click('text=New key')");
    fill(&page, "#value", "2");
    for (key, message) in [
        ("app/old", "The key app/old exists already."),
        ("app/x/../old", "no part of it may be empty"),
        ("app/a b?#%é", "Created app/a b?#%é."),
    ] {
        fill(&page, "#key", key);
        click(&page, "Create");
        page.wait_for_text(message);
    }
    let key = "app/a%20b%3F%23%25%C3%A9";
    assert_eq!([value(&agent, "app/old"), value(&agent, key)], [b"1", b"2"]);
    click(&page, "Delete");
    page.wait_for_text("Delete the key app/a b?#%é?");
    // The question was about the former value.
    agent.put_ok(&format!("/v1/kv/{key}"), "33");
    click(&page, "Delete");
    page.wait_for_text("Nothing was deleted");
    page.run("await page.keyboard.press('Escape')");
    page.wait_for_text("2 bytes, index");
    click(&page, "Delete");
    click(&page, "Delete");
    page.wait_for_text("Deleted app/a b?#%é.");
    assert_eq!(agent.get("/v1/kv/?keys"), json!(["app/old"]));
    assert_no_errors(&page);
}

#[test]
fn two_editors_of_a_key_lose_nothing() {
    let agent = start(&[]);
    agent.put_ok("/v1/kv/motd", "old");
    let (Some(first), Some(second)) = (open(&agent, "?key=motd"), open(&agent, "?key=motd")) else { return };
    fill(&first, "#value", "first");
    fill(&second, "#value", "second");
    click(&first, "Save");
    first.wait_for_text("Saved motd.");
    click(&second, "Save");
    second.wait_for_text("Nothing was saved");
    assert_eq!(value(&agent, "motd"), b"first");
    // The unsaved value remains while another view is open.
    second.run(
        "await page.click('nav >> text=Nodes'); await page.waitForSelector('table'); await page.goBack()",
    );
    wait_for_element(&second, "[aria-label=Conflict] pre >> text=first");
    assert_eq!(second.run("return await page.inputValue('#value')"), "second");
    fill(&second, "#value", "first and second");
    click(&second, "Replace it with my value");
    second.wait_for_text("Saved motd.");
    assert_eq!(value(&agent, "motd"), b"first and second");
    fill(&second, "#value", "third");
    assert_eq!(agent.request("DELETE", "/v1/kv/motd", "").0, 200);
    click(&second, "Save");
    click(&second, "Create it with my value");
    second.wait_for_text("5 bytes, index");
    assert_eq!(value(&agent, "motd"), b"third");
    assert_no_errors(&second);
}

#[test]
fn editing_keeps_all_other_bytes_and_the_flags() {
    let agent = start(&[]);
    let binary: Vec<u8> = (0..=255).cycle().take(512 * 1024 - 2).collect();
    // Each case has a value, the text that is appended in the editor, and the bytes that this text means.
    let cases: [(&[u8], &str, &[u8]); 5] = [
        ("\u{feff}é\t\n".as_bytes(), "x\n", b"x\n"),
        (b"a\r\nb", "\nc", b"\r\nc"),
        (b"a\r\nb\n\r", "eA==", b"x"),
        (b"a\xffb", "eA==", b"x"),
        (&binary, "AP8=", b"\0\xff"),
    ];
    let Some(page) = open(&agent, "") else { return };
    for (at, (old, text, added)) in cases.into_iter().enumerate() {
        assert_eq!(agent.request_bytes("PUT", &format!("/v1/kv/{at}?flags={}", u64::MAX), old).0, 200);
        page.run(&format!(
            "await page.goto(new URL('?key={at}', page.url()).href);
            await page.press('#value', 'Control+End');
            await page.keyboard.insertText({})",
            json!(text)
        ));
        click(&page, "Save");
        page.wait_for_text("Saved");
        assert!(value(&agent, &at.to_string()) == [old, added].concat(), "case {at}");
        assert_eq!(agent.get(&format!("/v1/kv/{at}"))[0]["Flags"], u64::MAX);
    }
    let load = |bytes: &str| {
        page.run(&format!(
            "await page.waitForSelector('#value:not([readonly])');
            await page.setInputFiles('[type=file]', {{ name: 'a', mimeType: 'text/plain', buffer: {bytes} }})"
        ));
        page.wait_for_text("not saved");
        click(&page, "Save");
    };
    load("Buffer.alloc(512 * 1024 + 1, 'a'.repeat(99) + '\\n')");
    page.wait_for_text("too large");
    click(&page, "Discard changes");
    load("Buffer.from([0, 13, 200])");
    page.wait_for_text("3 bytes, index");
    let downloaded = page.run(
        "const [download] = await Promise.all([page.waitForEvent('download'), page.click('text=Download')]);
        return Buffer.concat(await (await download.createReadStream()).toArray()).toString('base64')",
    );
    assert_eq!(downloaded, BASE64_STANDARD.encode([0, 13, 200]));
}

#[test]
fn intentions_are_created_edited_and_deleted() {
    let agent = start(&[]);
    let path = "/v1/connect/intentions/exact?source=web&destination=db";
    let Some(page) = open(&agent, "?view=intentions") else { return };
    for message in ["Created the intention web → db.", "The intention web → db exists already."] {
        click(&page, "New intention");
        fill(&page, "[name=source]", "web");
        fill(&page, "[name=destination]", "db");
        page.run("await page.selectOption('[name=Action]', 'deny')");
        page.run("await page.waitForSelector('#services [value=web]', { state: 'attached' })");
        page.run("await page.check('text=Create the intention anyway')");
        click(&page, "Create");
        page.wait_for_text(message);
    }
    click(&page, "Cancel");
    assert_eq!(agent.get(path)["Action"], "deny");
    click(&page, "Edit");
    let rules = json!([{"Action": "allow", "HTTP": {"PathPrefix": "/a"}}]);
    agent.put_ok("/v1/config", r#"{"Kind":"service-defaults","Name":"db","Protocol":"http"}"#);
    agent.put_ok(path, &json!({"Permissions": rules}).to_string());
    click(&page, "Save");
    page.wait_for_text("Nothing was done, because another client has changed this intention.");
    click(&page, "Cancel");
    page.wait_for_text("1 rule for requests");
    click(&page, "Edit");
    fill(&page, "[name=Description]", "only /a");
    click(&page, "Save");
    wait_for_element(&page, "td >> text=only /a");
    assert_eq!(agent.get(path)["Permissions"], rules);
    click(&page, "Delete");
    page.wait_for_text("Delete the intention web → db?");
    click(&page, "Delete");
    page.wait_for_text("There are no intentions.");
    assert_no_errors(&page);
}

#[test]
fn secured_client_agent_names_missing_rights_and_makes_permitted_changes() {
    const LIMITED: &str = "00000001-1111-4000-8000-000000000000";
    let [mut server, mut client] = ["oak", "ash"].map(Host::new);
    let join = [server.address];
    server.start(&join, &["-server", "-bootstrap-expect=1"]);
    client.start(&join, &["-ui"]);
    client.wait_for_write("app/a");
    client.put_ok("/v1/agent/service/register", r#"{"Name":"web"}"#);
    client.put_ok("/v1/agent/service/register", r#"{"Name":"secret"}"#);
    let rules = r#"node_prefix "" { policy = "read" } service "web" { policy = "write" } key_prefix "" { policy = "read" }"#;
    client.put_ok("/v1/acl/policy", &json!({"Name": "limited", "Rules": rules}).to_string());
    client.put_ok(
        "/v1/acl/token",
        &json!({"SecretID": LIMITED, "Policies": [{"Name": "limited"}]}).to_string(),
    );
    let Some(page) = open(&client, "?node=ash") else { return };
    page.wait_for_text("2 of 2 healthy");
    click(&page, "Start maintenance");
    fill(&page, "[name=reason]", "new disk");
    click(&page, "Start maintenance");
    page.wait_for_text("0 of 2 healthy");
    assert_eq!(client.get("/v1/agent/checks")["_node_maintenance"]["Notes"], "new disk");

    click(&page, "Sign in");
    fill(&page, "#token", LIMITED);
    click(&page, "Sign in");
    let text = page.wait_for_text("0 of 1 healthy");
    assert!(!text.contains("secret") && text.contains("What your token may not read is left out."), "{text}");
    click(&page, "End maintenance");
    click(&page, "End maintenance");
    page.wait_for_text("Your token lacks the permission node:write on \"ash\".");
    click(&page, "Cancel");
    page.run("await page.click('.instances >> a:text(\"web\")')");
    for (button, is_on) in [("Start maintenance", true), ("End maintenance", false)] {
        click(&page, button);
        click(&page, button);
        // The message about the node may still be shown, so the text has the name.
        page.wait_for_text(if is_on { "of web has started." } else { "of web has ended." });
        assert_eq!(client.get("/v1/agent/checks")["_service_maintenance:web"].is_object(), is_on);
    }
    page.run("await page.goto(new URL('?key=app/a', page.url()).href)");
    fill(&page, "#value", "x");
    click(&page, "Save");
    page.wait_for_text("Your token lacks the permission key:write on \"app/a\".");
    assert_no_errors(&page);
}

#[test]
fn page_warns_of_a_lost_server_and_changes_maintenance_without_a_leader() {
    let (mut servers, mut client) = (three_servers(), Host::new("fir"));
    client.start(&addresses(&servers), &["-ui"]);
    client.wait_for_write("a");
    let Some(page) = open(&client, "") else { return };
    wait_for_element(&page, "table[aria-label=Servers] >> text=oak");
    let warning = "Only two servers vote";
    assert!(!page.wait_for_text("Failing now").contains(warning));
    servers[0].kill();
    page.wait_for_text(warning);

    let has_node = || servers[2].get("/v1/catalog/node/fir?stale").is_object().then_some(());
    wait_for("the node at the last server", has_node, || servers[2].log());
    page.run("await page.goto(new URL('?node=fir', page.url()).href)");
    page.wait_for_text("Start maintenance");
    servers[1].kill();
    click(&page, "Start maintenance");
    click(&page, "Start maintenance");
    page.wait_for_text("The maintenance of fir has started.");
    page.wait_for_text("End maintenance");

    page.run("await page.click('nav >> text=Overview')");
    page.wait_for_text("voter without a leader");
    let servers_text =
        || page.run("return await page.locator('table[aria-label=Servers]').allInnerTexts()").to_string();
    let has_failed = || Some(servers_text()).filter(|text| text.contains("does not respond"));
    let text = wait_for("the dead server in the list", has_failed, servers_text);
    assert!(!text.contains("follower"), "{text}");
}

#[test]
fn page_says_if_a_write_is_slow_or_its_result_is_not_known() {
    let agent = start(&[]);
    agent.put_ok("/v1/kv/motd", "old");
    let Some(page) = open(&agent, "?key=motd") else { return };
    fill(&page, "#value", "new");
    // Only stale reads succeed. A write fails with the error that the test passes to `page.fail`.
    page.run(
        r"await page.route(/v1.(kv|catalog)/, async (route) => {
            const isWrite = route.request().method() === 'PUT';
            if (!isWrite && route.request().url().includes('stale')) return route.continue();
            const [body, kind] = isWrite ? await page.failure : ['No cluster leader', 'no-leader'];
            await route.fulfill({ status: 500, body, headers: { 'X-Lictor-Error': kind } });
        })",
    );
    for (error, message) in [
        (["leadership lost while committing log", "may-have-happened"], "not known whether it was made"),
        (
            ["rpc error making call: stream closed before anything was sent", "other"],
            "before anything was sent",
        ),
    ] {
        page.run("page.failure = new Promise((resolve) => (page.fail = resolve))");
        click(&page, "Save");
        page.wait_for_text("Waiting for the response…");
        page.run(&format!("page.fail({})", json!(error)));
        page.wait_for_text(message);
    }
    // After a write, the page asks the leader first.
    page.run("await page.click('nav >> text=Nodes')");
    wait_for_element(&page, "table[aria-label=Nodes], .problem");
    assert_eq!(page.run("return await page.isVisible('table[aria-label=Nodes]')"), true);
}

#[test]
fn read_only_page_offers_no_changes() {
    let agent = start(&["-hcl=ui_config { read_only = true }"]);
    agent.put_ok("/v1/kv/a", "1");
    agent.put_ok("/v1/connect/intentions/exact?source=web&destination=db", r#"{"Action":"allow"}"#);
    let Some(page) = open(&agent, "") else { return };
    for (view, loaded) in [
        ("key=a", "#value[readonly]"),
        ("view=keys", "table"),
        ("folder=&create", "text=This page is read-only."),
        ("view=intentions", "table"),
        ("node=test-1", ".instances >> text=web-1"),
    ] {
        page.run(&format!("await page.goto(new URL('?{view}', page.url()).href)"));
        wait_for_element(&page, loaded);
        // The button for maintenance would be in the details of an instance.
        page.run("for (const button of await page.$$('main [aria-expanded=false]')) await button.click()");
        let buttons = page.run("return await page.locator('main button:not([aria-expanded]), .button.primary').allTextContents()");
        let reads = |button: &serde_json::Value| button == "Copy" || button == "Download";
        assert!(buttons.as_array().unwrap().iter().all(reads), "{view}: {buttons}");
    }
}

#[test]
fn maintenance_and_standby_are_not_shown_as_failures() {
    let agent = Agent::start(&["-dev"]);
    for (id, status) in [("db-1", "passing"), ("db-2", "critical")] {
        let check = json!({"TTL": "1h", "Status": status});
        let instance = json!({"Name": "db", "ID": id, "Meta": {"lictor-role": "primary"}, "Check": check});
        agent.put_ok("/v1/agent/service/register", &instance.to_string());
    }
    agent.put_ok(
        "/v1/agent/service/register",
        r#"{"Name": "web", "Check": {"TTL": "1h", "Status": "passing"}}"#,
    );
    let Some(page) = open(&agent, "") else { return };
    page.wait_for_text("web was registered on test-1");
    agent.put_ok("/v1/agent/service/maintenance/web?enable=true&reason=upgrade", "");
    page.wait_for_text("on test-1, web is in maintenance: upgrade");
    // The program stops during its maintenance.
    agent.put_ok("/v1/agent/check/fail/service:web", "");
    page.wait_for_text("on test-1, check 'Service 'web' check' of web is critical");

    page.run(&format!("await page.goto('http://{}/ui/?name=web.service.consul')", agent.http()));
    wait_for_element(&page, "table .maintenance");

    let failures = r#"return await page.locator('main :is(.critical, .warning):not([aria-label="Recent changes"] *, .track *)').count()"#;
    for (view, element) in [
        ("?service=web", ".track .maintenance"),
        ("?service=db", ".track .standby"),
        ("?view=services", "text=0 of 1 healthy, 1 in maintenance"),
        ("?view=nodes", "text=3 of 4 healthy, 1 in maintenance"),
        ("", r#"[aria-label="In maintenance"] >> text=upgrade"#),
    ] {
        page.run(&format!("await page.goto('http://{}/ui/{view}')", agent.http()));
        wait_for_element(&page, element);
        assert_accessible(&page);
        assert_eq!(page.run(failures), 0, "{view}");
    }

    agent.put_ok("/v1/agent/service/maintenance/web?enable=false", "");
    page.wait_for_text("on test-1, the maintenance of web has ended");
    wait_for_element(&page, r#"[aria-label="Failing services"] .critical"#);

    // The list also marks a service whose checks pass, if one of its names has no answer.
    let outage = r#"[{Service: "consul", Datacenter: "", Reason: "", Old: false}]"#;
    page.run(&format!("await page.route('**/v1/health/names*', route => route.fulfill({{json: {outage}}}))"));
    page.run(&format!("await page.goto('http://{}/ui/?view=services')", agent.http()));
    page.wait_for_text("a name in use has no answer");
    assert_no_errors(&page);
}
