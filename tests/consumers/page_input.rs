//! Tests that input to the web page means what the user has typed, and that the page shows names and numbers exactly.

use serde_json::json;

use crate::{
    page::{assert_accessible, assert_no_errors, open, start},
    page_access::{self, open_as_administrator, submit, take_secret},
    page_changes::{click, fill, value},
    page_lists::{go, register, wait_for_texts},
    support::{request, site::Site},
};

#[test]
fn user_chooses_between_text_and_base64() {
    let agent = start(&[]);
    assert_eq!(agent.request_bytes("PUT", "/v1/kv/secret", b"a\xffb").0, 200);
    let Some(page) = open(&agent, "?key=secret") else { return };
    assert_eq!(page.run("return await page.inputValue('#format')"), "base64");
    fill(&page, "#value", "new password");
    click(&page, "Save");
    page.wait_for_text("The value is not valid base64.");
    assert_eq!(value(&agent, "secret"), b"a\xffb");
    page.run("await page.selectOption('#format', { label: 'text' })");
    click(&page, "Save");
    page.wait_for_text("12 bytes, index");
    assert_eq!(value(&agent, "secret"), b"new password");

    // The next edit removes the message, before its time is over.
    page.run("await page.clock.install(); await page.clock.pauseAt(Date.now() + 60_000)");
    fill(&page, "#value", "AP8=");
    page.run("await page.selectOption('#format', 'base64')");
    click(&page, "Save");
    wait_for_texts(&page, ".message", &["Saved secret."]);
    assert_eq!(value(&agent, "secret"), b"\0\xff");
    page.run("await page.clock.runFor(200)");
    fill(&page, "#value", "AP8");
    wait_for_texts(&page, ".message", &[""]);
    assert_no_errors(&page);
}

#[test]
fn unknown_name_in_an_intention_needs_a_confirmation() {
    let agent = start(&[]);
    register(&agent, "shop", "passing", json!({"Service": "shop"}));
    let Some(page) = open(&agent, "?view=intentions") else { return };
    click(&page, "New intention");
    page.run("await page.waitForSelector('#services [value=shop]', { state: 'attached' })");
    for (source, doubt) in [
        ("Shop", r#""Shop" does not match the service "shop""#),
        ("web3,web4", r#"No service "web3,web4" is known. Each service needs its own intention."#),
    ] {
        submit(&page, &[("source", source), ("destination", "WEB")]);
        page.wait_for_text(doubt);
        assert_eq!(page.run("return await page.locator('dialog :invalid:not(form)').count()"), 1, "{source}");
        // The confirmation is only for these names.
        page.run("await page.check('text=Create the intention anyway')");
    }
    assert_accessible(&page);
    submit(&page, &[("source", " shop "), ("destination", "web")]);
    page.wait_for_text("Created the intention shop → web.");
    assert_eq!(agent.get("/v1/connect/intentions").as_array().unwrap().len(), 1);
}

#[test]
fn lifetimes_have_days_and_an_invitation_sets_up_a_host() {
    let oak = Site::start("oak", &[]);
    let Some(page) = open_as_administrator(&oak, "dc1/acls/tokens") else { return };
    for (list, button, field) in [("Tokens", "New token", "ttl"), ("Invitations", "New invitation", "TTL")] {
        page_access::click(&page, "", list);
        click(&page, button);
        for (typed, error) in [("0s", "is too short"), ("7", "is not valid"), ("-1h", "is not valid")] {
            submit(&page, &[(field, typed)]);
            page.wait_for_text(&format!("The lifetime \"{typed}\" {error}."));
        }
        submit(&page, &[(field, "7d")]);
        let secret = take_secret(&page);
        let hours =
            "const time = await page.getAttribute('tbody tr:first-child .column-expires time', 'datetime');
            return Math.round((Date.parse(time) - Date.now()) / 3_600_000)";
        assert_eq!(page.run(hours), 7 * 24, "{list}");
        if list == "Tokens" {
            let path = format!("/v1/acl/token/self?token={secret}");
            assert_eq!(request((oak.address, 8500).into(), "GET", &path, "").0, 200);
        } else {
            let _ash = Site::start("ash", &[&secret]);
            go(&page, "view=nodes&list=hosts");
            page.wait_for_text("ash\tclient agent");
        }
    }
    assert_no_errors(&page);
}

#[test]
fn folder_is_deleted_with_its_count_in_the_question() {
    let agent = start(&[]);
    for key in ["app/a", "app/deep/b", "app2/c", "%20two%20%20words"] {
        agent.put_ok(&format!("/v1/kv/{key}"), "1");
    }
    let Some(page) = open(&agent, "?view=keys") else { return };
    for view in ["folder=app", "view=keys"] {
        go(&page, view);
        page.run("await page.waitForSelector('table')");
        assert_eq!(page.run("return await page.isVisible('text=Delete folder')"), false, "{view}");
    }
    assert_eq!(page.run("return await page.innerText('a.key')"), " two  words");
    assert_eq!(page.run("return await page.locator('a.key .space').count()"), 3);

    go(&page, "folder=app/");
    click(&page, "Delete folder");
    page.wait_for_text("This deletes 2 keys");
    agent.put_ok("/v1/kv/app/new", "1");
    click(&page, "Delete");
    page.wait_for_text("Nothing was deleted, because the folder now has 3 keys.");
    page.wait_for_text("This deletes 3 keys");
    click(&page, "Delete");
    page.wait_for_text("Deleted app/ with 3 keys.");
    assert_eq!(agent.get("/v1/kv/?keys"), json!([" two  words", "app2/c"]));
    assert_no_errors(&page);
}

#[test]
fn searches_find_what_is_displayed_and_integers_keep_their_digits() {
    let agent = start(&[]);
    let Some(page) = open(&agent, "?view=services") else { return };
    for (view, search, selector, found) in [
        ("view=services", " TAG: Blue ", ".column-name a", "web"),
        ("view=nodes", "test-1 ", ".column-name a", "test-1"),
        ("service=web", "tag:blue", ".summary .id", "web-1"),
        ("service=web", " 10.0.0.2:80", ".summary .id", "web-2"),
    ] {
        go(&page, &format!("{view}&search={}", search.replace(' ', "+")));
        wait_for_texts(&page, selector, &[found]);
    }
    agent.put_ok(
        "/v1/config",
        r#"{"Kind":"proxy-defaults","Name":"global","Config":{"big":9007199254740993}}"#,
    );
    go(&page, "view=config");
    page.run("await page.click('summary')");
    page.wait_for_text("\"big\": 9007199254740993");
}
