//! Tests that a dialog of the web page keeps its text, whatever happens to its row.

use serde_json::json;

use crate::{
    page::{assert_accessible, assert_no_errors, open, report, start},
    page_access::{click, submit, take_secret},
    page_changes::fill,
    support::{browser::Page, host::Host},
};

/// Lets the page load all data again, and waits until its table lacks a text.
fn wait_until_row_is_gone(page: &Page, text: &str) {
    page.run(&format!(
        "await page.evaluate(async () => (await import('./api.js')).reloadAll());
        await page.waitForSelector('tbody tr:has-text(\"{text}\")', {{ state: 'detached' }})"
    ));
}

#[test]
fn edit_of_an_intention_outlives_its_row() {
    let agent = start(&[]);
    let path = |source: &str| format!("/v1/connect/intentions/exact?source={source}&destination=web");
    agent.put_ok(&path("zoo"), r#"{"Action":"allow","Description":"first\nsecond"}"#);
    let Some(page) = open(&agent, "?view=intentions") else { return };
    page.wait_for_text("first\nsecond");

    // Further intentions move it to the next page.
    click(&page, "zoo", "Edit");
    page.run("await page.selectOption('[name=Action]', 'deny')");
    (0..20).for_each(|number| _ = agent.put_ok(&path(&format!("a{number}")), r#"{"Action":"allow"}"#));
    wait_until_row_is_gone(&page, "zoo");
    submit(&page, &[]);
    page.wait_for_text("Saved the intention zoo → web.");
    let saved = agent.get(&path("zoo"));
    assert_eq!([&saved["Action"], &saved["Description"]], ["deny", "first\nsecond"]);

    // Another client deletes it.
    fill(&page, "#search", " ZOO ");
    click(&page, "zoo", "Edit");
    fill(&page, "[name=Description]", "mine");
    assert_eq!(agent.request("DELETE", &path("zoo"), "").0, 200);
    wait_until_row_is_gone(&page, "zoo");
    page.wait_for_text("Another client has deleted this intention.");
    submit(&page, &[]);
    page.wait_for_text("Nothing was done, because another client has deleted this intention.");
    assert_eq!(agent.request("GET", &path("zoo"), "").0, 404);
    assert_accessible(&page);
    submit(&page, &[("Create it again", "")]);
    page.run("await page.waitForSelector('dialog', { state: 'detached' })");
    let saved = agent.get(&path("zoo"));
    assert_eq!([&saved["Action"], &saved["Description"]], ["deny", "mine"]);
    assert_no_errors(&page);
}

#[test]
fn edit_of_a_policy_outlives_its_deletion() {
    let mut server = Host::new("oak");
    server.start(&[], &["-server", "-bootstrap-expect=1", "-ui"]);
    server.wait_for_write("ready");
    server.put_ok("/v1/acl/policy", &json!({"Name": "app", "Description": "one\ntwo"}).to_string());
    let stored = || server.get("/v1/acl/policy/name/app");
    let Some(page) = open(&server, "dc1/acls/policies") else { return };
    page.wait_for_text("one\ntwo");
    click(&page, "two", "Edit");
    let rules = r#"key "mine" { policy = "read" }"#;
    fill(&page, "[name=Rules]", rules);
    let path = format!("/v1/acl/policy/{}", stored()["ID"].as_str().unwrap());
    assert_eq!(server.request("DELETE", &path, "").0, 200);
    wait_until_row_is_gone(&page, "two");
    submit(&page, &[]);
    page.wait_for_text("Nothing was saved, because another client has deleted this policy.");
    submit(&page, &[("Create it again", "")]);
    page.wait_for_text("Saved the policy app.");
    assert_eq!([&stored()["Rules"], &stored()["Description"]], [rules, "one\ntwo"]);
    assert_no_errors(&page);
}

#[test]
fn reason_for_maintenance_outlives_the_recovery_of_a_check() {
    let agent = start(&[]);
    report(&agent, "critical", "queue is full");
    let Some(page) = open(&agent, "?service=web") else { return };
    page.run("const loaded = page.waitForResponse(/agent.checks.*ServiceID/); await page.click('text=Start maintenance'); await loaded");
    fill(&page, "[name=reason]", "new disk");
    report(&agent, "passing", "");
    page.run("await page.waitForSelector('.details', { state: 'detached' })");
    page.wait_for_text("Its checks have changed from critical to passing");
    submit(&page, &[]);
    page.wait_for_text("The maintenance of web-3 has started.");
    assert_eq!(agent.get("/v1/agent/checks")["_service_maintenance:web-3"]["Notes"], "new disk");

    // Another client is faster.
    page.run("await page.goto(new URL('?node=test-1', page.url()).href); await page.click('.title >> text=Start maintenance')");
    agent.put_ok("/v1/agent/maintenance?enable=true&reason=theirs", "");
    submit(&page, &[("reason", "mine")]);
    page.wait_for_text("Another client has started the maintenance already, with the reason: theirs");
    assert_no_errors(&page);
}

#[test]
fn dialog_waits_for_its_result_despite_escape_cancel_and_back() {
    let mut server = Host::new("oak");
    server.start(&[], &["-server", "-bootstrap-expect=1", "-ui"]);
    server.wait_for_write("ready");
    let Some(page) = open(&server, "?view=nodes") else { return };
    click(&page, "", "Access");
    click(&page, "", "New token");
    fill(&page, "[name=Description]", "typed");
    page.run(
        "await page.keyboard.press('Escape'); await page.keyboard.press('Escape');
        const isReleased = new Promise((resolve) => (page.release = resolve));
        await page.route(/acl.token[?]/, (route) => isReleased.then(() => route.continue()))",
    );
    submit(&page, &[]);
    page.wait_for_text("Waiting for the response");
    page.run(
        "await page.click('dialog >> text=Cancel', { force: true }); await page.goBack();
        await page.waitForSelector('dialog[open]'); await page.waitForSelector('text=Token in use'); page.release()",
    );
    let secret = take_secret(&page);
    assert_eq!(server.get(&format!("/v1/acl/token/self?token={secret}"))["Description"], "typed");
}
