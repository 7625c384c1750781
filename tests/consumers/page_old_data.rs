//! Tests that the web page never shows old data as current, and that it does not disturb what it shows.

use hickory_proto::rr::RecordType;
use serde_json::json;

use crate::{
    page::{assert_no_errors, open, start, wait_for_element},
    page_changes::{click, fill, value},
    page_lists::{go, register, wait_for_texts},
    support::{
        Agent, DEADLINE, Folder,
        browser::Page,
        host::{Host, addresses, three_servers},
        poll,
    },
};

/// Stops the timers of the page, so that only the test decides when it loads data again.
fn stop_clock(page: &Page) {
    page.run(
        "await page.clock.install(); await page.reload();
        await page.waitForSelector('#title'); await page.waitForSelector('.loading', { state: 'detached' });
        await page.clock.pauseAt(await page.evaluate(() => Date.now() + 1_000))",
    );
}

#[test]
fn each_submit_explains_the_name_again() {
    let agent = start(&[]);
    let Some(page) = open(&agent, "?name=canary.api.service.consul") else { return };
    stop_clock(&page);
    page.wait_for_text("This name does not exist.");
    register(&agent, "api", "passing", json!({"Service": "api", "Tags": ["canary"]}));
    agent.wait_for_answers("canary.api.service.consul", RecordType::A, &["A 10.0.0.9"]);
    page.run("await page.press('#name', 'Enter')");
    page.wait_for_text("The response has the only instance.");
    wait_for_element(&page, "p:has(time) >> text=Answered at");
    assert_no_errors(&page);
}

#[test]
fn frozen_agent_is_marked_within_ten_seconds() {
    let services: String = (10..30).map(|number| format!("service {{ name = \"s{number}\" }}\n")).collect();
    let agent = start(&["-hcl", &services]);
    let Some(page) = open(&agent, "?view=services") else { return };
    page.run("await page.setViewportSize({ width: 1240, height: 400 })");
    stop_clock(&page);
    // The last responses are as recent as possible.
    page.run(
        "const loaded = page.waitForResponse(/agent.overview/);
        await page.clock.runFor(5_000); await (await loaded).finished();
        while (requests.size > 1) await page.waitForTimeout(10)",
    );
    agent.signal("STOP");
    page.run("for (let step = 0; step < 100; step++) await page.clock.runFor(100)");
    let text = page.wait_for_text("The agent does not respond.");
    assert!(text.contains("shows the data from ") && text.contains(" seconds ago)"), "{text}");

    page.run(
        "await page.clock.resume(); await page.waitForFunction(() => document.title.startsWith('Not known'))",
    );
    fill(&page, "#search", "s29");
    let text = page.wait_for_text("this is the previous list");
    assert!(text.contains("s10"), "{text}");
    let top = "await page.evaluate(() => scrollTo(0, 9999)); return (await page.locator('.banner').boundingBox()).y";
    assert_eq!(page.run(top), 8, "the banner stays in view");

    agent.signal("CONT");
    wait_for_texts(&page, ".column-name a", &["s29"]);
    page.run("await page.waitForSelector('[role=alert]', { state: 'detached' })");
    assert_no_errors(&page);
}

#[test]
fn overdue_response_marks_only_its_section() {
    let agent = start(&[]);
    let Some(page) = open(&agent, "?service=web") else { return };
    page.wait_for_text("3 of 3 healthy");
    page.run("await page.route(/overview.service.web/, () => {})");
    let text = page.wait_for_text("This data may be outdated: the response is overdue. It is from ");
    assert!(!text.contains("The agent does not respond."), "{text}");
}

#[test]
fn lookups_of_the_page_are_no_traffic() {
    let zones = Folder::new();
    zones.write("outside.test.zone", "@ 60 SOA ns admin 1 1 1 1 1\n@ 60 NS ns\nns 60 A 192.0.2.1\n");
    let zone = format!(r#"-hcl=lictor {{ dns {{ zones = ["{}/outside.test.zone"] }} }}"#, zones.display());
    let recursor = Agent::start(&["-dev", &zone]);
    let agent = start(&[&format!("-recursor={}", recursor.dns())]);
    let Some(page) = open(&agent, "?view=dns") else { return };
    page.wait_for_text("There are no queries yet.");
    // The external name waits for the recursor at first, and is then in the cache.
    for (name, text) in [
        ("web.service.consul", "all 3 instances"),
        ("ns.outside.test", "192.0.2.1"),
        ("wbe.service.consul", "does not exist"),
        ("ns.outside.test", "192.0.2.1"),
    ] {
        go(&page, &format!("name={name}"));
        page.wait_for_text(text);
    }
    agent.answers("test-1.node.consul", RecordType::A);
    page.run("await page.reload()");
    wait_for_texts(&page, ".latest .column-query", &["test-1.node.consul A"]);
    wait_for_texts(&page, ".legend li", &["NOERROR 1"]);
}

#[test]
fn edit_without_a_leader_keeps_its_text_until_it_is_saved() {
    let servers = three_servers();
    let mut client = Host::new("fir");
    client.start(&addresses(&servers), &["-ui"]);
    client.wait_for_write("motd");
    let Some(page) = open(&client, "?key=motd") else { return };
    fill(&page, "#value", "typed in an outage");
    servers[..2].iter().for_each(|server| server.signal("STOP"));
    page.wait_for_text("this data may be outdated");
    click(&page, "Save");
    page.wait_for_text("Waiting for the response");
    let has_failed = || page.run("return await page.isVisible('section .failure')") == true;
    poll(2 * DEADLINE, &mut || has_failed());
    let text = page.wait_for_text("not saved");
    assert!(!text.contains("Saved motd") && has_failed(), "{text}");
    assert_eq!(page.run("return await page.inputValue('#value')"), "typed in an outage");

    servers[..2].iter().for_each(|server| server.signal("CONT"));
    client.wait_for_write("other");
    page.run("await page.waitForSelector('.banner', { state: 'detached' })");
    click(&page, "Save");
    // The first attempt may have been stored after all.
    page.run("await page.waitForSelector('[aria-label=Conflict], .message:not(:empty)')");
    assert_eq!(value(&client, "motd"), b"typed in an outage");
}

#[test]
fn back_restores_the_scroll_position_and_a_new_key() {
    let agent = start(&[]);
    (10..30).for_each(|number| _ = agent.put_ok(&format!("/v1/kv/k{number}"), "1"));
    let Some(page) = open(&agent, "?view=keys") else { return };
    let top = page.run(
        "await page.setViewportSize({ width: 1240, height: 400 });
        await page.locator('text=k29').scrollIntoViewIfNeeded();
        return await page.evaluate(() => scrollY)",
    );
    assert!(top.as_f64().unwrap() > 300.0, "{top}");
    page.run("await page.click('text=k29'); await page.waitForSelector('#value'); await page.goBack()");
    page.run(&format!(
        "await page.waitForSelector('table'); await page.waitForFunction(() => scrollY === {top})"
    ));

    page.run("await page.click('text=New key')");
    fill(&page, "#key", "app/name");
    fill(&page, "#value", "text");
    page.run(
        "await page.click('nav >> text=Nodes'); await page.waitForSelector('table'); await page.goBack()",
    );
    let fields = page.run("return [await page.inputValue('#key'), await page.inputValue('#value')]");
    assert_eq!(fields, json!(["app/name", "text"]));
    assert_no_errors(&page);
}
