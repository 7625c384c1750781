//! Real proxies ask a client agent for names that lose their answers. The page shows that, and a webhook hears of it.

use std::{fs, net::TcpListener, process::Command, time::Duration};

use serde_json::{Value, json};

use crate::{
    page::assert_accessible,
    page_access::open_as_administrator,
    page_lists::go,
    support::{Folder, Process, poll, request, require, run, site::Site, webhook::Webhook},
};

/// The services whose rules select nothing, which loses its tag, which is deleted, and which the timer removes.
const SERVICES: [&str; 4] = ["canary", "tagged", "deleted", "expired"];
/// The timer removes an instance after at most 90 s.
const REMOVAL_DEADLINE: Duration = Duration::from_secs(240);

fn define(host: &Site, is_working: bool) {
    let check = json!({"tcp": format!("{}:7000", host.address), "interval": "1s", "deregister_critical_service_after": "1m"});
    let services = json!([
        {"name": "canary", "port": 80, "meta": {"version": if is_working { "1" } else { "3" }}},
        {"name": "tagged", "port": 80, "tags": [if is_working { "primary" } else { "standby" }]},
        {"name": if is_working { "deleted" } else { "renamed" }, "port": 80},
        {"name": "expired", "port": 7000, "check": check},
    ]);
    host.folder.write("services.json", &json!({"services": services}).to_string());
    run(&mut host.command(&["reload"])).success();
}

fn write_entry(server: &Site, entry: Value) {
    let path = format!("/v1/config?{}", &server.admin_flag()[1..]);
    let (status, text) = request((server.address, 8500).into(), "PUT", &path, &entry.to_string());
    assert_eq!(status, 200, "{text}");
}

/// HAProxy follows two names itself. Its health check sends a request through nginx each second, which looks up the third.
fn start_proxies(host: &Site, folder: &Folder) -> [Process; 2] {
    let address = host.address;
    let haproxy = format!(
        "defaults\n mode http\n timeout connect 2s\n timeout client 5s\n timeout server 5s
resolvers lictor\n nameserver agent {address}:8600\n timeout resolve 1s\n hold valid 1s
listen all\n bind {address}:8080\n option httpchk
 server-template canary 2 _canary._tcp.service.consul resolvers lictor init-addr none
 server-template deleted 2 _deleted._tcp.service.consul resolvers lictor init-addr none
 server nginx {address}:8081 check inter 1s\n"
    );
    let paths = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"]
        .map(|kind| format!("{kind}_temp_path .;"))
        .concat();
    let nginx = format!(
        "daemon off; master_process off; pid pid; error_log log; events {{}}
http {{ access_log off; {paths} server {{ listen {address}:8081; resolver {address}:8600 valid=1s;
  location / {{ set $name primary.tagged.service.consul; proxy_pass http://$name:7001; }} }} }}"
    );
    fs::write(folder.join("haproxy.cfg"), haproxy).unwrap();
    fs::write(folder.join("nginx.conf"), nginx).unwrap();
    [
        Process::start(
            Command::new("nginx").args(["-p", ".", "-e", "log", "-c", "nginx.conf"]).current_dir(folder),
        ),
        Process::start(Command::new("haproxy").args(["-q", "-db", "-f", "haproxy.cfg"]).current_dir(folder)),
    ]
}

fn check_page(host: &Site) {
    let Some(page) = open_as_administrator(host, "") else { return };
    page.wait_for_text("has removed its last instance, on oak");
    page.wait_for_text("deleted.service.consul has no answer, but is looked up on fir");
    page.wait_for_text(&format!("{} failing", SERVICES.len()));
    assert_accessible(&page);
    go(&page, "service=tagged");
    page.wait_for_text("it does not have the tag primary");
    page.wait_for_text("lictor services may-be-empty primary.tagged");
    page.wait_for_text("Lookups are counted since");
    assert_eq!(page.run("return await page.getByRole('link', { name: 'fir', exact: true }).count()"), 1);
    assert_accessible(&page);
}

#[test]
fn each_lost_name_reaches_a_webhook_once_and_so_does_its_end() {
    require!("haproxy", "nginx");
    let webhook = Webhook::start();
    let oak = Site::start_with("oak", &[], &[("notify.hcl", &webhook.status_watch())]);
    let fir = Site::start("fir", &[&oak.invite(&[])]);
    let program = TcpListener::bind((oak.address, 7000)).unwrap();
    define(&oak, true);
    let subsets = json!({"v1": {"Filter": "Service.Meta.version == 1"}});
    let meta = json!({"lictor-dns": "true"});
    write_entry(
        &oak,
        json!({"Kind": "service-resolver", "Name": "canary", "DefaultSubset": "v1", "Subsets": subsets, "Meta": meta}),
    );
    let folder = Folder::new();
    let _proxies = start_proxies(&fir, &folder);
    for service in &SERVICES[..3] {
        oak.run_until(&["explain", service], |explained| explained.stdout.contains("\nfir "));
    }

    drop(program);
    define(&oak, false);
    let status = || run(&mut fir.command(&["status"])).text();
    let names = format!("/v1/health/names?{}", &oak.admin_flag()[1..]);
    let messages = SERVICES.map(|service| webhook.wait_for(&format!("+down {service}")));
    assert!(messages[0]["text"].as_str().unwrap().contains("it is in no subset"), "{webhook:?}");
    let mut is_removed = || request((oak.address, 8500).into(), "GET", &names, "").1.contains("has removed");
    assert!(poll(REMOVAL_DEADLINE, &mut is_removed), "{}", status());
    for service in SERVICES {
        assert_eq!(run(&mut fir.command(&["status", "-service", service])).code, Some(1), "{service}");
    }
    check_page(&oak);

    let _program = TcpListener::bind((oak.address, 7000)).unwrap();
    define(&oak, true);
    for service in SERVICES {
        webhook.wait_for(&format!("-down {service}"));
    }
    assert_eq!(webhook.changes().len(), 2 * SERVICES.len(), "{webhook:?}");
}
