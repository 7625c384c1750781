//! Tests the web page with real names: the IDs that Nomad generates, and the tags that Traefik reads.

use serde_json::{Value, json};

use crate::{
    page::{assert_accessible, assert_no_errors, wait_for_element},
    page_access::open_as_administrator,
    page_lists::{go, wait_for_texts},
    support::{browser::Page, request, site::Site},
};

const TAGS: [&str; 5] = [
    "traefik.enable=true",
    "traefik.http.routers.storefront.rule=Host(`storefront.apps.example.com`)",
    "traefik.http.routers.storefront.entrypoints=websecure",
    "traefik.http.routers.storefront.tls.certresolver=letsencrypt",
    "traefik.http.routers.storefront.middlewares=compress@file,auth@file",
];
const WORKER: &str = "worker-eu-central-1a-01";
const PORT: u16 = 27687;

/// Defines `findPorts`, which returns for each visible `:27687` on how many lines its characters are.
const FIND_PORTS: &str = "const findPorts = () => {
    const characters = [];
    const texts = document.createTreeWalker(document.body, NodeFilter.SHOW_TEXT);
    while (texts.nextNode()) {
        const node = texts.currentNode;
        for (let at = 0; at < node.length; at++) characters.push([node, at]);
    }
    const topOf = ([node, at]) => {
        const range = new Range();
        range.setStart(node, at);
        range.setEnd(node, at + 1);
        return Math.round(range.getBoundingClientRect().top);
    };
    const text = characters.map(([node, at]) => node.data[at]).join('');
    return [...text.matchAll(/:27687/g)].map(({ index }) => new Set(characters.slice(index, index + 6).map(topOf)).size);
};";

fn id_of(number: usize) -> String {
    format!("_nomad-task-{number}f1c2a9e-77b0-4c1d-9e52-0d3a8b6f41c7-group-storefront-storefront-http")
}

fn put(site: &Site, path: &str, body: Value) {
    let path = format!("{path}?{}", site.admin_flag().trim_start_matches('-'));
    let (status, text) = request((site.address, 8500).into(), "PUT", &path, &body.to_string());
    assert_eq!(status, 200, "{text}");
}

/// Registers three instances of `storefront` on a node without an agent. The first fails, and the second is a canary.
fn register_instances(site: &Site) {
    let addresses = ["10.120.133.203", "fd00:1234:5678:9abc:def0:1234:5678:9abc", "10.120.133.204"];
    for (number, address) in addresses.into_iter().enumerate() {
        let tags: Vec<&str> = TAGS.into_iter().chain((number == 1).then_some("canary")).collect();
        let id = id_of(number);
        let service =
            json!({"ID": id, "Service": "storefront", "Address": address, "Port": PORT, "Tags": tags});
        let output =
            format!("Get \"http://storefront.apps.internal.example.com:{PORT}/health\": connection refused");
        let status = if number == 0 { "critical" } else { "passing" };
        let check =
            json!({"CheckID": id, "Name": "http", "ServiceID": id, "Status": status, "Output": output});
        let body = json!({"Node": WORKER, "Address": "10.120.0.7", "Service": service, "Check": check});
        put(site, "/v1/catalog/register", body);
    }
}

/// Checks at many widths that each port is on one line, and that the page is not wider than the window.
fn assert_ports_are_whole(page: &Page, view: &str) {
    for widths in [(320..500).step_by(21), (761..1300).step_by(120)] {
        let faults = page.run(&format!(
            "{FIND_PORTS}
            const faults = [];
            for (const width of {}) {{
                await page.setViewportSize({{ width, height: 800 }});
                const lines = await page.evaluate(findPorts);
                const needed = await page.evaluate(() => document.documentElement.scrollWidth);
                if (Math.max(...lines) !== 1 || needed > width) faults.push({{ width, lines, needed }});
            }}
            return faults",
            json!(widths.collect::<Vec<_>>())
        ));
        assert_eq!(faults, json!([]), "{view}");
    }
}

#[test]
fn ports_stay_whole_and_long_ids_recede() {
    let oak = Site::start("oak", &[]);
    register_instances(&oak);
    let Some(page) = open_as_administrator(&oak, "") else { return };
    page.wait_for_text("Failing now");
    for view in
        ["name=storefront.service.consul", "view=overview", &format!("node={WORKER}"), "service=storefront"]
    {
        go(&page, view);
        page.wait_for_text(&format!(":{PORT}"));
        assert_ports_are_whole(&page, view);
    }

    // The node and the address come first, and the ID has one line.
    let since = page.run("return await page.innerText('.since:has-text(\"critical since\")')");
    let rows = [
        format!("✕ {WORKER} 10.120.133.203:{PORT} {} {}", id_of(0), since.as_str().unwrap()),
        format!("✓ {WORKER} [fd00:1234:5678:9abc:def0:1234:5678:9abc]:{PORT} canary {}", id_of(1)),
        format!("✓ {WORKER} 10.120.133.204:{PORT} {}", id_of(2)),
    ];
    wait_for_texts(&page, ".summary", &rows.each_ref().map(String::as_str));
    let height = page.run("return (await page.locator('.summary .id').first().boundingBox()).height");
    assert!(height.as_f64().unwrap() < 25.0, "{height}");
    let text = page.wait_for_text("Tags of all instances");
    assert_eq!(TAGS.map(|tag| text.matches(tag).count()), [1; 5], "{text}");
    assert_accessible(&page);

    // A list has one item for the settings of a program, except those that the search has found.
    go(&page, "view=services&search=store");
    wait_for_texts(&page, ".column-name a", &["storefront"]);
    page.run("await page.fill('#search', 'traefik')");
    wait_for_texts(&page, ".tags a", &["traefik.* (5)", "canary"]);
    page.run("await page.fill('#search', 'websecure')");
    wait_for_texts(&page, ".tags a", &[TAGS[2], "canary", "traefik.* (4)"]);
    assert_no_errors(&page);
}

#[test]
fn nodes_have_details_and_filters_and_config_entries_can_be_read() {
    let oak = Site::start("oak", &[]);
    let ash = Site::start("ash", &[&oak.invite(&[])]);
    register_instances(&oak);
    let Some(page) = open_as_administrator(&oak, "?view=nodes") else { return };
    let version = env!("CARGO_PKG_VERSION");
    let rows = [
        format!("! {WORKER} 10.120.0.7 no agent ✕ storefront 2 of 3 healthy"),
        format!("✓ oak {} server leader {version} 1 of 1 healthy", oak.address),
        format!("✓ ash {} client agent {version} no instances", ash.address),
    ];
    wait_for_texts(&page, "tbody tr", &rows.each_ref().map(String::as_str));
    for (action, names) in [
        ("selectOption('[aria-label=Health]', 'passing')", "oak ash"),
        ("selectOption('[aria-label=Role]', 'client')", "ash"),
        ("goto(new URL('?view=nodes&search=10.120.', page.url()).href)", WORKER),
    ] {
        page.run(&format!("await page.{action}"));
        wait_for_texts(&page, ".column-name", &names.split(' ').collect::<Vec<_>>());
    }
    page.run("await page.click('.column-worst-instance a')");
    wait_for_texts(&page, ".summary .id", &[&id_of(0)]);
    go(&page, "node=oak");
    wait_for_element(&page, ".title >> text=leader");

    let entries = json!([
        {"Kind": "service-defaults", "Name": "storefront", "Protocol": "http"},
        {"Kind": "service-resolver", "Name": "storefront", "ConnectTimeout": "7s"},
        {"Kind": "mesh"},
    ]);
    put(&oak, "/v1/config", entries);
    go(&page, "view=config");
    page.run("await page.selectOption('[aria-label=Kind]', 'service-resolver')");
    wait_for_texts(&page, ".column-kind", &["service-resolver"]);
    page.run("await page.click('summary')");
    page.wait_for_text(r#""ConnectTimeout": "7s""#);
    assert_accessible(&page);
    assert_no_errors(&page);
}
