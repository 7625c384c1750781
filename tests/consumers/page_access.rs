//! Tests the view of the web page for access control.

use serde_json::{Value, json};

use crate::{
    page::{assert_accessible, assert_no_errors, open, start},
    page_lists::{go, wait_for_texts},
    support::{Agent, browser::Page, host::Host, run, run_cli, security::ROOT, site::Site},
};

/// Text of a user, which must not become an element.
const MARKUP: &str = "<img src=x> & <b>co</b>";

/// Clicks the last button or link with this text, in the row with the text `row` if that is not empty.
pub(crate) fn click(page: &Page, row: &str, text: &str) {
    let within = if row.is_empty() { "body".into() } else { format!("tbody tr:has-text({})", json!(row)) };
    let target = format!("{within} >> :is(a, button):text-is({})", json!(text));
    page.run(&format!("await page.locator({}).last().click()", json!(target)));
}

/// Fills in the open dialog, and confirms it. A field without a text is the label of a checkbox.
pub(crate) fn submit(page: &Page, fields: &[(&str, &str)]) {
    page.run(&format!(
        "const dialog = page.locator('dialog');
        for (const [name, text] of {}) {{
          if (text) await dialog.locator(`[name=${{name}}]`).fill(text);
          else await dialog.getByLabel(name, {{ exact: true }}).check();
        }}
        await dialog.locator('button.primary').click()",
        json!(fields)
    ));
}

pub(crate) fn use_token(page: &Page, secret: &str) {
    page.run(&format!(
        "await page.evaluate(() => sessionStorage.setItem('lictor-token', '{secret}')); await page.reload()"
    ));
}

/// Asks whether the selected token may write a service, and returns the result in the words of the command.
fn check(page: &Page, service: &str) -> String {
    let result = page.run(&format!(
        "await page.selectOption('#right', 'service:write');
        await page.fill('[name=name]', '{service}');
        await page.click('.rights button');
        return await page.innerText('.rights [role=status] p:not(.loading)')"
    ));
    result.as_str().unwrap().trim_start_matches(['✓', '✕', ' ']).replace("Yes:", "yes:").replace("No:", "no:")
}

/// Returns the secret that the page shows, and hides it. Checks that it is nowhere in the browser then.
pub(crate) fn take_secret(page: &Page) -> String {
    let secret = page.run("return await page.innerText('#secret pre')");
    assert_accessible(page);
    click(page, "", "Hide");
    let kept = page.run(
        "await page.waitForSelector('#secret', { state: 'detached' });
        const stored = await page.evaluate(() => JSON.stringify([{ ...sessionStorage }, { ...localStorage }]));
        return page.url() + stored + await page.content()",
    );
    let secret = secret.as_str().unwrap().rsplit(' ').next().unwrap();
    assert!(!kept.as_str().unwrap().contains(secret), "{kept}");
    secret.into()
}

fn names(list: &Value, key: &str) -> Vec<String> {
    list.as_array().unwrap().iter().map(|item| item[key].as_str().unwrap().into()).collect()
}

#[test]
fn policy_role_token_and_invitation_are_created_and_deleted_at_a_client_agent() {
    let [mut server, mut client] = ["oak", "ash"].map(Host::new);
    let join = [server.address];
    server.start(&join, &["-server", "-bootstrap-expect=1"]);
    client.start(&join, &["-ui"]);
    client.wait_for_write("ready");
    let Some(page) = open(&client, "dc1/acls/policies") else { return };
    page.wait_for_text("the permissions of the agent's default token");

    click(&page, "", "New policy");
    submit(&page, &[("Name", "web"), ("Description", MARKUP), ("Rules", "service {")]);
    page.run("await page.waitForSelector('dialog [role=alert]')");
    submit(&page, &[("Rules", r#"acl = "write" service "web" { policy = "write" }"#)]);
    click(&page, MARKUP, "Rules");
    page.wait_for_text(r#"service "web" { policy = "write" }"#);
    assert_accessible(&page);
    click(&page, "", "Roles");
    click(&page, "", "New role");
    submit(&page, &[("Name", "deployers"), ("web", "")]);
    page.wait_for_text("Created the role deployers.");
    click(&page, "", "Tokens");
    click(&page, "", "New token");
    assert_accessible(&page);
    submit(&page, &[("Description", MARKUP), ("deployers", ""), ("services", "api"), ("ttl", "8h")]);
    let secret = take_secret(&page);
    let token = client.get(&format!("/v1/acl/token/self?token={secret}"));
    assert!(token["Description"] == MARKUP && token["ExpirationTime"].is_string(), "{token}");

    page.run("page.lists = []; page.on('response', (it) => it.url().includes('/acl/tokens') && page.lists.push(it.text().catch(() => '')))");
    click(&page, MARKUP, "Check");
    page.run("await page.waitForSelector('#right:focus')");
    for service in ["web", "api", "db"] {
        let (expected, ..) = run_cli(&client, &["acl", "check", "-token", &secret, "service:write", service]);
        assert_eq!(check(&page, service), expected.trim());
    }
    page.run("await page.waitForSelector('option[value=listed]:has-text(\"<img\")', { state: 'attached' })");
    page.run("await page.selectOption('[name=token]', 'secret')");
    for (entered, expected) in
        [("1234", "The servers do not know this token."), (&secret, "no: service identity api")]
    {
        page.run(&format!("await page.fill('[name=secret]', '{entered}')"));
        assert!(check(&page, "db").starts_with(expected), "{expected}");
    }
    let lists = page.run("return (await Promise.all(page.lists)).join()").to_string();
    assert!(lists.contains("AccessorID") && !lists.contains(ROOT), "the page loads no secrets: {lists}");

    click(&page, "", "Invitations");
    click(&page, "", "New invitation");
    submit(&page, &[("uses", "3"), ("services", "web, api-*")]);
    assert!(take_secret(&page).parse::<lictor_admission::InvitationLine>().is_ok());
    assert_eq!(client.get("/v1/acl/invitations")[0]["Services"].as_array().unwrap().len(), 2);
    click(&page, "3 client agents of dc1", "Revoke");
    submit(&page, &[]);
    page.wait_for_text("Nothing is visible. Without a token");
    assert_eq!(client.get("/v1/acl/invitations"), serde_json::json!([]));

    use_token(&page, &secret);
    for (list, row, warning) in [
        ("Tokens", "in use", "This page uses this token"),
        (
            "Policies",
            MARKUP,
            "and from all tokens of 1 role. It cannot be undone.\n\nThe token that this page uses has this policy",
        ),
        ("Roles", "deployers", "The token that this page uses has this role"),
    ] {
        click(&page, "", list);
        page.wait_for_text("role deployers");
        click(&page, row, "Delete");
        page.wait_for_text(warning);
        click(&page, "", "Cancel");
    }
    assert_eq!(
        names(&client.get("/v1/acl/roles"), "Name"),
        ["deployers"],
        "nothing is deleted without a confirmation"
    );
    use_token(&page, ROOT);
    for (list, row, path) in
        [("Roles", "deployers", "roles"), ("Policies", MARKUP, "policies"), ("Tokens", MARKUP, "tokens")]
    {
        let length = || client.get(&format!("/v1/acl/{path}")).as_array().unwrap().len();
        let before = length();
        click(&page, "", list);
        click(&page, row, "Delete");
        submit(&page, &[]);
        page.run("await page.waitForSelector('dialog', { state: 'detached' })");
        assert_eq!(length(), before - 1, "{list}");
    }
    assert_no_errors(&page);
}

/// Opens a view of the page at the first server, with the token of the administrator.
pub(crate) fn open_as_administrator(site: &Site, path: &str) -> Option<Page> {
    let page = Page::open(&format!("http://{}:8500/ui/{path}", site.address))?;
    let token = std::fs::read_to_string(site.folder.join("keys/admin.token")).unwrap();
    page.run(&format!("await page.fill('#token', '{}'); await page.keyboard.press('Enter')", token.trim()));
    Some(page)
}

#[test]
fn hosts_are_beside_the_nodes_and_their_tokens_have_a_separate_list() {
    let oak = Site::start("oak", &[]);
    let _ash = Site::start("ash", &[&oak.invite(&["-services=web,api-*"])]);
    // Its description alone does not make a token that of a host.
    let create = ["acl", "token", "create", "-description=Host elm in dc1", "-service-identity=db"];
    run(oak.command(&create).arg(oak.admin_flag())).success();
    let Some(page) = open_as_administrator(&oak, "dc1/acls/tokens") else { return };
    let text = page.wait_for_text("Host elm in dc1");
    assert!(!text.contains("Host oak") && !text.contains("Host ash"), "{text}");
    wait_for_texts(&page, ".lists a", &["Tokens", "Policies", "Roles", "Invitations"]);
    page.run("await page.click('text=Tokens of hosts (2)')");
    page.wait_for_text("Host ash in dc1");
    assert_accessible(&page);

    click(&page, "", "Nodes");
    click(&page, "", "Invited hosts");
    let version = env!("CARGO_PKG_VERSION");
    page.wait_for_text(&format!("ash\tclient agent\t{version}\talive\tweb, api-*\t"));
    page.wait_for_text(&format!("oak\tserver\t{version}\talive\tany service\t"));
    assert_accessible(&page);
    page.run("await page.fill('#search', 'api-')");
    wait_for_texts(&page, ".column-host", &["ash"]);

    // A bookmark of the list under Access opens it under Nodes.
    go(&page, "view=access&list=hosts&search=oak");
    wait_for_texts(&page, "nav [aria-current]", &["Nodes", "Invited hosts"]);
    wait_for_texts(&page, ".column-host", &["oak"]);
    click(&page, "", "All nodes");
    wait_for_texts(&page, "nav [aria-current]", &["Nodes", "All nodes"]);

    click(&page, "", "Access");
    click(&page, "", "Policies");
    let actions = |name: &str| {
        page.run(&format!("return await page.textContent('tbody tr:has-text(\"{name}\") .column-actions')"))
    };
    assert_eq!([actions("invited-hosts"), actions("global-management")], ["Editbuilt in", "built in"]);
    assert_no_errors(&page);
}

#[test]
fn edit_of_a_policy_does_not_replace_an_unseen_change() {
    let mut server = Host::new("oak");
    server.start(&[], &["-server", "-bootstrap-expect=1", "-ui"]);
    server.wait_for_write("ready");
    let rules = |key: &str| format!("key \"{key}\" {{ policy = \"read\" }}\n");
    let policy = |key: &str| {
        json!({"Name": "app", "Description": MARKUP, "Rules": rules(key), "Datacenters": ["dc1"]}).to_string()
    };
    server.put_ok("/v1/acl/policy", &policy("first"));
    let stored = || server.get("/v1/acl/policy/name/app");
    let path = format!("/v1/acl/policy/{}", stored()["ID"].as_str().unwrap());
    let Some(page) = open(&server, "dc1/acls/policies") else { return };
    let field = || page.run("return await page.inputValue('[name=Rules]')");

    click(&page, MARKUP, "Edit");
    assert_eq!(field(), rules("first"));
    submit(&page, &[("Rules", &rules("second"))]);
    page.wait_for_text("Saved the policy app.");
    let saved = stored();
    assert_eq!(
        json!([saved["Rules"], saved["Description"], saved["Datacenters"]]),
        json!([rules("second"), MARKUP, ["dc1"]])
    );

    page.run("await page.waitForSelector('dialog', { state: 'detached' })");
    click(&page, MARKUP, "Edit");
    assert_eq!(field(), rules("second"));
    server.put_ok(&path, &policy("theirs"));
    submit(&page, &[("Rules", &rules("mine"))]);
    page.wait_for_text("Nothing was saved, because another client has changed this policy.");
    wait_for_texts(&page, "[aria-label=Conflict] pre", &[rules("theirs").trim()]);
    assert_eq!([stored()["Rules"].clone(), field()], [rules("theirs"), rules("mine")]);
    assert_accessible(&page);

    // The consent is for one version.
    page.run("await page.check('[name=replaced]')");
    server.put_ok(&path, &policy("third"));
    submit(&page, &[]);
    wait_for_texts(&page, "[aria-label=Conflict] pre", &[rules("third").trim()]);
    page.run("await page.waitForSelector('dialog .failure')");
    assert_eq!(stored()["Rules"], rules("third"));
    submit(&page, &[("Replace it with my version", "")]);
    page.run("await page.waitForSelector('dialog', { state: 'detached' })");
    assert_eq!(stored()["Rules"], rules("mine"));
    assert_no_errors(&page);
}

#[test]
fn view_says_why_it_shows_or_offers_less() {
    const READER: &str = "00000001-1111-4000-8000-000000000000";
    const RECOVERY: &str = "00000002-1111-4000-8000-000000000000";
    let open_agent = start(&[]);
    let Some(page) = open(&open_agent, "?view=access") else { return };
    page.wait_for_text("Access control is off.");

    let tokens = format!(r#"initial_management = "{ROOT}", agent_recovery = "{RECOVERY}""#);
    let acls = format!(r#"acl {{ enabled = true, default_policy = "deny", tokens {{ {tokens} }} }}"#);
    let agent = Agent::start(&["-dev", "-hcl", &acls]);
    let put = |path: &str, body: Value| agent.put_ok(&format!("{path}?token={ROOT}"), &body.to_string());
    put("/v1/acl/policy", json!({"Name": "reader", "Rules": r#"acl = "read""#}));
    let reader = put("/v1/acl/token", json!({"SecretID": READER, "Policies": [{"Name": "reader"}]}));
    let page = open(&agent, "?view=access").unwrap();
    click(&page, "", "Continue without a token");
    page.wait_for_text("the permissions of the anonymous token");
    let text = page.wait_for_text("This needs a token with the permission acl:read.");
    assert!(!text.contains("There are no") && !text.contains("New token"), "{text}");
    use_token(&page, RECOVERY);
    page.wait_for_text("the recovery token of this agent");
    use_token(&page, READER);
    assert_eq!(check(&page, "web"), "no: no rule applies, so the default policy decides");
    click(&page, "", "New token");
    submit(&page, &[]);
    page.wait_for_text("Your token lacks the permission acl:write.");
    click(&page, "", "Cancel");
    click(&page, "", "This agent");
    page.wait_for_text("Your token lacks the permission agent:read");

    agent.folder.write("ui.hcl", "ui_config { read_only = true }");
    put("/v1/agent/reload", json!({}));
    use_token(&page, ROOT);
    click(&page, "", "Access");
    let text = page.wait_for_text("policy reader");
    assert!(!text.contains("New token") && !text.contains("Delete"), "{text}");
    assert!(check(&page, "web").starts_with("yes: policy global-management"));

    use_token(&page, READER);
    let accessor =
        serde_json::from_str::<Value>(&reader).unwrap()["AccessorID"].as_str().unwrap().to_string();
    page.wait_for_text(&accessor);
    assert_eq!(agent.request("DELETE", &format!("/v1/acl/token/{accessor}?token={ROOT}"), "").0, 200);
    // A further load of the page saves the wait for its next request.
    page.run("await page.reload()");
    let text = page.wait_for_text("Your token was deleted or replaced");
    assert!(!text.contains(&accessor), "{text}");
    assert_no_errors(&page);
}
