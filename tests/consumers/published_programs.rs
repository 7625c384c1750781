//! `lictor services add` with real nginx, Redis and PostgreSQL, the certificates that they serve, and the manual's handlers for chats.

use std::fs;

use serde_json::json;

use crate::{
    deployments::manual_block,
    support::{DEADLINE, Folder, Process, piped, poll, require, run, site::Site, webhook::Webhook},
};

/// The name, the port and the script of each program. `$IP` is the address of its host, and `$FILES` has its certificate.
const PROGRAMS: [(&str, &str, &str); 3] = [
    (
        "web",
        "8443",
        r#"paths=$(printf '%s_temp_path .;' client_body proxy fastcgi uwsgi scgi)
        echo "daemon off; master_process off; pid pid; events {} http { access_log off; $paths server { listen $IP:8443 ssl;
            ssl_certificate $FILES/cert.pem; ssl_certificate_key $FILES/key.pem; } }" >nginx.conf
        exec nginx -p . -e log -c nginx.conf"#,
    ),
    (
        "cache",
        "6379",
        r#"exec redis-server --bind $IP --port 0 --tls-port 6379 --save '' --tls-auth-clients no \
            --tls-cert-file $FILES/cert.pem --tls-key-file $FILES/key.pem"#,
    ),
    (
        "db",
        "5433",
        r#"PATH=$(ls -d /usr/lib/postgresql/*/bin | tail -n 1):$PATH
        [ -d data ] || initdb --no-sync -D data
        rm -f data/postmaster.pid
        exec postgres -D data -h $IP -p 5433 -k '' -c ssl=on -c ssl_cert_file=$FILES/cert.pem -c ssl_key_file=$FILES/key.pem"#,
    ),
];

/// The programs see another user than root, and all their processes end with the result.
fn start(site: &Site, folder: &Folder, script: &str) -> Process {
    let mut command = piped("unshare");
    command.args([
        "--pid",
        "--ipc",
        "--kill-child",
        "--mount-proc",
        "unshare",
        "--map-user=nobody",
        "--map-group=nogroup",
    ]);
    command.env("IP", site.address.to_string()).env("FILES", site.folder.join("lictor-certs/web"));
    Process::start(command.args(["sh", "-ec", script]).current_dir(folder))
}

#[test]
fn programs_that_keep_the_certificate_of_a_replaced_root_are_reported() {
    require!("nginx", "redis-server", "/usr/lib/postgresql", "unshare --pid --fork true");
    let oak = Site::start("oak", &[]);
    run(&mut oak.command(&["hosts", "-add-services=web,cache,db", "oak"])).success();
    oak.run_until(&["cert", "issue", "web", "cache", "db"], |issued| issued.is_success());
    let folder = Folder::new();
    let start_all = || PROGRAMS.map(|(_, _, script)| start(&oak, &folder, script));
    let programs = start_all();
    for (name, port, _) in PROGRAMS {
        let accepts = &mut || std::net::TcpStream::connect(format!("{}:{port}", oak.address)).is_ok();
        assert!(poll(DEADLINE, accepts), "{:?}", programs.each_ref().map(Process::log));
        let printed = run(&mut oak.command(&["services", "add", name, port])).success();
        assert!(printed.ends_with(&format!("{name}.service.consul answers with {}:{port}.\n", oak.address)));
    }

    // An agent that had no certificate at its start looks for one each minute, and a failure becomes a problem after 20 s.
    let _renewal = Process::start(&mut oak.command(&["cert", "renew", "-foreground"]));
    run(&mut oak.command(&["rotate", "-yes"])).success();
    let status = || run(&mut oak.command(&["status"]));
    let has_all = &mut || status().stdout.matches("is from a replaced root").count() == PROGRAMS.len();
    assert!(poll(4 * DEADLINE, has_all), "{}", status().text());

    drop(programs);
    let _programs = start_all();
    oak.run_until(&["status"], |status| status.is_success());
}

#[test]
fn removal_of_a_name_in_use_asks_on_a_terminal() {
    require!("script");
    let oak = Site::start("oak", &[]);
    let _program = std::net::TcpListener::bind((oak.address, 7000)).unwrap();
    run(&mut oak.command(&["services", "add", "api", "7000"])).success();
    oak.wait_for_name("api.service.consul", &[&oak]);
    oak.run_until(&["explain", "api"], |explained| explained.stdout.contains("Used by"));
    for (answer, is_removed) in [("no", false), ("yes", true)] {
        let line = format!("echo {answer} | script -qec \"$0 services remove api\" /dev/null");
        let mut command = piped("sh");
        command.args(["-c", &line]).arg(oak.command(&[]).get_program()).env("LICTOR_DIR", &oak.folder);
        let finished = run(&mut command);
        assert!(
            finished.stdout.contains("Type yes") && finished.is_success() == is_removed,
            "{}",
            finished.text()
        );
        assert_eq!(oak.folder.join("service-api.hcl").exists(), !is_removed);
    }
}

#[test]
fn handlers_of_the_manual_send_the_formats_of_other_chats() {
    require!("curl", "jq");
    let block = |language| manual_block("operate/monitoring.md", "### Other chats and proxies", language);
    let (webhook, folder) = (Webhook::start(), Folder::new());
    let oak = Site::start("oak", &[]);

    // The webhook also acts as the proxy, which alone can reach this name.
    let url = webhook.url();
    let (proxy, path) = url.split_once("/hooks/").unwrap();
    let settings = block("ini")
        .replace("https://chat.example.com/hooks/KEY", &format!("http://chat.invalid/hooks/{path}"));
    fs::write(folder.join("lictor-chat.curl"), settings.replace("http://proxy.example.com:3128", proxy))
        .unwrap();
    fs::write(folder.join("lictor-teams.jq"), block("jq")).unwrap();
    let test = |filter: &str| {
        let watch =
            block("hcl").replace("'{text}'", filter).replace("/etc/", &format!("{}/", folder.display()));
        oak.folder.write("notify.hcl", &watch);
        run(&mut oak.command(&["reload"])).success();
        run(&mut oak.command(&["watch", "-test"])).success();
        webhook.messages().pop().unwrap()
    };

    assert_eq!(
        test("'{text}'"),
        json!({"text": "lictor: this is a test\n```\nDatacenter dc1, sent by oak\n```"})
    );
    let card = &test("-f /etc/lictor-teams.jq")["attachments"][0]["content"];
    let lines = card["body"].as_array().unwrap().iter().map(|block| &block["inlines"][0]["text"]);
    assert_eq!(Vec::from_iter(lines), ["lictor: this is a test", "Datacenter dc1, sent by oak"]);
}
