//! Tests how the web page signs in with the links of `lictor ui`, and what it says when a token stops working.

use std::net::Ipv4Addr;

use serde_json::{Value, json};

use crate::{
    page::{assert_accessible, assert_no_errors, wait_for_element},
    page_access::click,
    page_lists::go,
    support::{Agent, Backend, browser::Page, request, run, site::Site, wait_for},
};

const WEB: (&str, &str) = ("web.hcl", r#"service { name = "web", port = 80 }"#);
const USED: &str = "This link was already used, or it has expired.";

/// Runs `lictor ui`, and returns the first link that it prints.
fn link(site: &Site, flags: &[&str]) -> String {
    let printed = run(site.command(&["ui"]).args(flags)).success();
    printed.split_whitespace().find(|word| word.contains("/ui/#code=")).expect(&printed).into()
}

fn open_in(page: &Page, url: &str) {
    page.run(&format!("await page.goto({})", json!(url)));
}

fn secret_of(page: &Page) -> String {
    let secret = page.run("return await page.evaluate(() => sessionStorage.getItem('lictor-token'))");
    secret.as_str().unwrap_or_default().into()
}

fn own_token(site: &Site, page: &Page) -> Value {
    let path = format!("/v1/acl/token/self?token={}", secret_of(page));
    serde_json::from_str(&request((site.address, 8500).into(), "GET", &path, "").1).unwrap()
}

fn delete(site: &Site, token: &Value) {
    let accessor = token["AccessorID"].as_str().unwrap();
    run(&mut site.command(&["acl", "token", "delete", "-accessor-id", accessor])).success();
}

#[test]
fn link_signs_in_once() {
    let oak = Site::start_with("oak", &[], &[WEB]);
    let first = link(&oak, &[]);
    let Some(page) = Page::open(&first) else { return };
    page.wait_for_text("token expires");
    let plain = format!("http://{}:8500/ui/", oak.address);
    assert_eq!(page.run("return page.url()"), plain);
    let expires = page.run("return await page.getAttribute('.expiry time', 'datetime')");
    assert_eq!(expires, own_token(&oak, &page)["ExpirationTime"]);
    click(&page, "", "Services");
    wait_for_element(&page, "table[aria-label=Services] >> text=web");

    let other = Page::open(&first).unwrap();
    let text = other.wait_for_text(USED);
    assert!(text.contains("sudo lictor ui") && !text.contains("Services"), "{text}");
    assert_eq!(secret_of(&other), "");
    assert_accessible(&other);

    // Only the fragment changes in a tab that already shows the page.
    other.run("await page.evaluate(() => (window.isSameDocument = true))");
    open_in(&other, &link(&oak, &["-ttl=1h"]));
    other.wait_for_text("Failing now");
    assert_eq!(other.run("return await page.evaluate(() => window.isSameDocument)"), true);
    let history =
        other.run("return await page.evaluate(() => navigation.entries().map((entry) => entry.url))");
    assert!(history.as_array().unwrap().iter().all(|url| *url == plain), "{history}");

    // A used link does not end the token that a tab has.
    let secret = secret_of(&other);
    open_in(&other, &first);
    other.wait_for_text(USED);
    click(&other, "", "Keep the current token");
    other.wait_for_text("Failing now");
    assert_eq!(secret_of(&other), secret);

    click(&other, "", "Sign out");
    let text = other.wait_for_text("sudo lictor ui");
    assert_eq!(other.run("return await page.locator('nav, .tiles, .problem, .alert').count()"), 0, "{text}");
    assert_eq!(secret_of(&other), "");
    assert_no_errors(&page);
    assert_no_errors(&other);
}

#[test]
fn read_only_link_shows_each_view_and_offers_no_changes() {
    let oak = Site::start_with("oak", &[], &[WEB]);
    run(oak.command(&["kv", "put"]).arg(oak.admin_flag()).args(["motd", "hello"])).success();
    let Some(page) = Page::open(&link(&oak, &["-read-only"])) else { return };
    wait_for_element(&page, "header >> text=read-only");
    for (view, wanted) in [
        ("view=overview", "leader"),
        ("view=services", "web"),
        ("view=nodes", "leader"),
        ("service=web", "1 of 1 healthy"),
        ("node=oak", "Addresses and metadata"),
        ("name=web.service.consul", "The response has the only instance."),
        ("key=motd", "5 bytes"),
        ("view=intentions", "There are no intentions."),
        ("view=config", "There are no config entries."),
        ("view=datacenters", "Healthy: nothing fails"),
        ("view=access", "Initial Management Token"),
        ("view=access&list=policies", "invited-hosts"),
        ("view=nodes&list=hosts", "any service"),
        ("view=agent", "Listeners"),
    ] {
        go(&page, view);
        wait_for_element(&page, "header >> text=read-only");
        let text = page.wait_for_text(wanted);
        let found = page.run(
            "await page.waitForSelector('.loading', { state: 'detached' });
            const changes = page.getByRole('button', { name: /^(New|Edit|Delete|Save|Start)/ });
            return await changes.or(page.locator('.problem, .failure')).allInnerTexts()",
        );
        assert_eq!(found, json!([]), "{view}: {text}");
    }
    let path = format!("/v1/kv/motd?token={}", secret_of(&page));
    assert_eq!(request((oak.address, 8500).into(), "PUT", &path, "changed").0, 403);
    assert_no_errors(&page);
}

#[test]
fn header_fits_a_phone() {
    let oak = Site::start("oak", &[]);
    // The header has the most items with a read-only token that expires.
    let Some(page) = Page::open(&link(&oak, &["-read-only"])) else { return };
    wait_for_element(&page, "header >> text=read-only");
    let layout = page.run(
        "await page.setViewportSize({ width: 360, height: 640 });
        return await page.locator('header').evaluate((header) => {
            const isCutOff = (item) => !item.checkVisibility()
                || item.scrollWidth > item.clientWidth
                || item.getBoundingClientRect().right > innerWidth;
            const items = [...header.querySelectorAll('a, button, .agent, .badge')];
            return { cutOff: items.filter(isCutOff).map((item) => item.textContent), height: header.offsetHeight };
        })",
    );
    assert_eq!(layout["cutOff"], json!([]));
    assert!(layout["height"].as_u64().unwrap() <= 140, "{layout}");
    assert_accessible(&page);
    assert_no_errors(&page);
}

#[test]
fn deleted_or_expired_token_leads_back_to_the_sign_in() {
    let oak = Site::start("oak", &[]);
    let Some(page) = Page::open(&link(&oak, &[])) else { return };
    page.wait_for_text("token expires");
    delete(&oak, &own_token(&oak, &page));
    let text = page.wait_for_text("Your token was deleted or replaced");
    assert!(text.contains("sudo lictor ui") && !text.contains("Services"), "{text}");

    // A token lasts at least a minute. So the page gets an earlier expiry, and the test deletes the token.
    page.run(
        "await page.route(/acl.token.self/, async (route) => {
            const token = await (await route.fetch()).json().catch(() => null);
            await (token ? route.fulfill({ json: { ...token, ExpirationTime: new Date() } }) : route.abort());
        })",
    );
    open_in(&page, &link(&oak, &[]));
    page.wait_for_text("token expires");
    delete(&oak, &own_token(&oak, &page));
    page.wait_for_text("Your token expired at ");
    click(&page, "", "Forget token");
    page.wait_for_text("Continue without a token");
}

#[test]
fn page_of_another_site_cannot_write() {
    let agent = Agent::start(&["-dev"]);
    let other_server = Backend::start(Ipv4Addr::LOCALHOST, "a page");
    let port = other_server.addr.port();
    let Some(page) = Page::open("about:blank") else { return };
    let url = format!("http://{}/v1/query?token=x", agent.http());
    for (site, status, queries) in [("evil.example", 403, 0), ("wiki.internal", 200, 1)] {
        let code = format!(
            "await page.goto('http://{site}:{port}/');
            const response = page.waitForResponse('{url}');
            const options = {{ method: 'POST', mode: 'no-cors', body: JSON.stringify({{ Name: 'web', Service: {{ Service: 'web' }} }}) }};
            await page.evaluate((options) => fetch('{url}', options).then(() => {{}}, () => {{}}), options);
            return (await response).status()"
        );
        assert_eq!(page.run(&code), status, "{site}");
        assert_eq!(agent.get("/v1/query").as_array().unwrap().len(), queries, "{site}");
    }
}

#[test]
fn signing_out_leaves_nothing_behind() {
    let oak = Site::start("oak", &[]);
    run(&mut oak.command(&["kv", "put", "password", "stored-value"])).success();
    let Some(page) = Page::open(&link(&oak, &[])) else { return };
    page.wait_for_text("token expires");
    go(&page, "view=access");
    click(&page, "", "Tokens");
    click(&page, "", "New token");
    page.run("await page.fill('dialog [name=services]', 'api'); await page.click('dialog button.primary')");
    wait_for_element(&page, "#secret pre");
    page.run(
        "await page.evaluate(() => addEventListener('pageshow', (event) => {
          sessionStorage.setItem('restored', `${event.persisted} ${document.body.innerText}`.trim());
        }))",
    );

    // Another document shows a key, and has a draft. The user would refuse to leave it.
    open_in(&page, &format!("http://{}:8500/ui/?key=password", oak.address));
    let cached = page.run(
        "await page.fill('#value', 'draft');
        page.on('dialog', (dialog) => dialog.dismiss());
        return await page.evaluate(async () => {
          const urls = performance.getEntriesByType('resource').map(({ name }) => name);
          const read = (url) => fetch(url, { cache: 'only-if-cached', mode: 'same-origin' }).then(() => true, () => false);
          return [...new Set(await Promise.all(urls.filter((url) => url.includes('/v1/kv/')).map(read)))];
        })",
    );
    assert_eq!(cached, json!([false]));
    click(&page, "", "Sign out");
    page.wait_for_text("With a link");

    page.run("await page.evaluate(() => history.back())");
    let restored = || {
        let code = "return await page.evaluate(() => sessionStorage.getItem('restored')).catch(() => null)";
        page.run(code).as_str().map(String::from)
    };
    assert_eq!(wait_for("the former document", restored, String::new), "true", "it has no text");
    page.wait_for_text("With a link");
}
