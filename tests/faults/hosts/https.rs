//! nginx and HAProxy serve one name in two datacenters with the certificates of `lictor cert`, and five clients verify them.

use std::fs;

use super::{
    PACKAGE, assert_fails, boot, invite,
    kind::Kind,
    lab::{Host, Lab, on_all},
    no_harm::{end_loop, start_loop},
};
use crate::support::{installed, piped, repository, run};

const URL: &str = "https://api.service.consul";
const FILES: &str = "/etc/lictor-certs/api";
const FAILED_RELOAD: &str = "nginx.service failed";

/// Starts a background process, unless the file with its PID exists.
const START_DAEMON: &str =
    "test -e /run/daemon || { sleep infinity >/dev/null 2>&1 & echo $! >/run/daemon; }";
/// Prints an ID that changes with each restart of the unit `other`.
const RUN_OF_OTHER: &str = "systemctl show --value -p InvocationID other";
/// Prints the serial number of the certificate that the host serves.
const SERVED_SERIAL: &str =
    "openssl s_client -connect 127.0.0.1:443 </dev/null 2>/dev/null | openssl x509 -noout -serial";
/// Prints the fingerprints of lictor's roots in the bundle of the system.
const BUNDLE_ROOTS: &str = r#"python3 -c 'import hashlib, ssl
store = ssl.create_default_context(cafile="/etc/ssl/certs/ca-certificates.crt")
print(*(hashlib.sha256(root).hexdigest() for root in store.get_ca_certs(True) if b"lictor" in root))'"#;
/// Prints the fingerprints of lictor's roots in the keystore of Java.
const JAVA_ROOTS: &str = "keytool -list -cacerts -storepass changeit >/run/keystore
    grep -A 1 lictor /run/keystore | sed -n 's/.*(SHA-256): //p' | tr -d : | tr A-F a-f | xargs";
/// Prints the files and units of `lictor cert`.
const TRACES: &str =
    "find /etc /usr/local/share -name '*lictor-cert*' -o -name 'lictor-services*' -o -name 'ca-*.lictor'
    systemctl list-units --all --no-legend 'lictor-cert*'";

#[test]
fn clients_verify_a_service_through_renewals_a_lost_primary_and_a_rotation() {
    let Some(compiled) = installed("clients/https/installed") else { return };
    let folders = [compiled.with_file_name("."), repository().join("tests/clients/https/.")];
    let page = fs::read_to_string(repository().join("docs/secure/service-certificates.md")).unwrap();
    Lab::run_first(|lab| {
        let _name_server = lab.name_server("10.98.0.254", "192.0.2.9");
        let mut hosts = [("oak", 1), ("ash", 2), ("far", 3), ("fir", 4)]
            .map(|(name, number)| lab.add(name, Kind::Https, number));
        boot(&mut hosts);
        on_all(&hosts, |host| {
            host.sh(PACKAGE).success();
            run(piped("cp").arg("-r").args(&folders).arg(host.root().join("opt"))).success();
        });
        let [oak, ash, far, fir] = &mut hosts;

        // oak and ash serve the name in dc1. far serves it in dc2, where fir only calls it.
        oak.sh("lictor init -trust").success();
        ash.type_line("sudo lictor init -", &invite(oak, "")).success();
        far.type_line("sudo lictor init -", &invite(oak, "-datacenter dc2 -services api")).success();
        oak.wait_for("lictor operator primary show", "dc2");
        fir.type_line("sudo lictor init -", &invite(oak, "-datacenter dc2")).success();
        serve_with_haproxy(far, &page);
        let refused = oak.type_line("sudo lictor cert issue api", "");
        assert_fails(&refused, &["sudo lictor hosts "]);
        oak.type_line(quoted(&refused.text(), "sudo lictor hosts "), "").success();
        serve_with_haproxy(oak, &page);

        // The commands of the manual. Before them, the default invitation is not enough, and no client trusts the root.
        assert_fails(&ash.type_line("sudo lictor cert issue api", ""), &["-add-services api ash"]);
        assert_eq!(ash.sh(TRACES).success(), "", "a refused command leaves nothing");
        fir.wait_for(&format!("curl -sSk {URL}"), "far");
        on_all(clients(""), |client| assert_fails(&fir.sh(&format!("{client} {URL}")), &["certific"]));
        for (name, line) in code_block(&page, "console").lines().map(|line| line.split_once("$ ").unwrap()) {
            let host = [&*oak, ash, fir].into_iter().find(|host| host.name == name).unwrap();
            host.type_line(line, "").success();
        }
        serve_with_nginx(ash, &page);
        for host in [&*oak, ash] {
            fir.wait_for("curl -sS https://api.service.dc1.consul", host.name);
        }
        on_all([&*oak, fir], |host| call_with_all_clients(host, &page));
        assert_unchanged(ash, "cert issue api -reload nginx");
        assert_unchanged(fir, "cert trust");
        assert_unchanged(oak, "init -trust");
        deliver_message_of_a_watch(oak);

        // The programs load renewed certificates.
        start_loop(oak, "requests", &format!("curl -sSf {URL}"));
        start_loop(fir, "requests", &format!("curl -sSf {URL}"));
        start_loop(fir, "remote", "curl -sSf https://api.service.dc1.consul");
        on_all([&*oak, ash], renew);
        end_loop(oak, "requests");
        end_loop(fir, "remote");

        // A unit that cannot reload is refused. One that 0.4.0 has stored is still restarted.
        ash.sh("touch /run/daemon; systemd-run -u other sleep infinity").success();
        assert_fails(&ash.sh("lictor cert issue api -reload other"), &["cannot reload", "-command"]);
        assert_fails(&ash.sh("lictor cert issue api -reload ngnix"), &["no usable unit ngnix"]);
        ash.sh(&format!(
            r#"lictor cert issue api -reload nginx -command '{START_DAEMON}'
               sed -i 's/"nginx"\],"restarts":\[/"other","nginx"/' {FILES}/settings.json"#
        ))
        .success();
        ash.wait_for(
            "lictor cert list | grep Restarts | xargs",
            "Restarts other at each renewal, because it cannot reload\n",
        );
        let first_run_of_other = ash.sh(RUN_OF_OTHER).success();

        // A reload begins to fail. That becomes a problem during the next phase.
        ash.sh("rm /run/daemon; echo broken >/etc/nginx/conf.d/broken.conf").success();
        make_due(ash);
        ash.wait_for("lictor cert list", FAILED_RELOAD);
        let run_of_other = ash.sh(RUN_OF_OTHER).success();
        assert_ne!(run_of_other, first_run_of_other);

        // dc2 signs without the primary datacenter, whose unit works again after its boot.
        oak.lose_power();
        renew(far);
        assert_unchanged(fir, "cert trust");
        oak.set_link(true);
        oak.boot();
        oak.wait_for(&format!("curl -sS {URL}"), "served by oak");
        renew(oak);

        // lictor-cert restarts with the agent, and repeats only the failed reload. The process from `-command` keeps running.
        oak.wait_for("! lictor status", FAILED_RELOAD);
        ash.sh("rm /etc/nginx/conf.d/broken.conf; systemctl restart lictor").success();
        wait_until_reloaded(ash);
        oak.wait_for("lictor status", "healthy");
        assert_eq!(ash.sh(RUN_OF_OTHER).success(), run_of_other);
        ash.sh("kill $(cat /run/daemon)").success();

        // A rotation replaces the root in all stores. A client with a copy of the old root keeps working.
        let old_root = trusted_root(fir);
        fir.sh("lictor cert root >/root/old.pem").success();
        fir.wait_for("curl -sS https://api.service.dc1.consul", "oak");
        start_loop(oak, "rotation", &format!("curl -sSf {URL}"));
        start_loop(
            fir,
            "copy",
            "curl -sSf --cacert /root/old.pem --capath /none https://api.service.dc1.consul",
        );
        let rotated = oak.type_line("sudo lictor rotate -yes", "");
        assert!(rotated.is_success() && rotated.text().contains("until you restart it"), "{rotated:?}");
        on_all([&*oak, fir], |host| {
            host.wait_for("test $(grep -c BEGIN /etc/lictor-certs/roots.pem) = 1", "");
            host.wait_for("lictor status", "healthy");
            assert_ne!(trusted_root(host), old_root);
            call_with_all_clients(host, &page);
        });
        end_loop(oak, "rotation");
        end_loop(fir, "copy");
        end_loop(fir, "requests");

        // Each way back leaves nothing.
        fir.type_line("sudo lictor cert trust -undo", "").success();
        assert_unchanged(fir, "cert trust -undo");
        ash.type_line("sudo lictor cert issue api -undo", "").success();
        assert_unchanged(ash, "cert issue api -undo");
        far.sh("lictor cert trust; lictor reset -yes -force").success();
        oak.sh("apt-get -qq purge lictor").success();
        on_all(&hosts, |host| {
            let left = [TRACES, BUNDLE_ROOTS, JAVA_ROOTS].map(|line| host.sh(line).success()).concat();
            assert_eq!(left.trim(), "", "{}", host.name);
        });
    });
}

/// Returns the commands of the five clients. A URL must follow.
fn clients(node_setting: &str) -> [String; 5] {
    let node = format!("{node_setting} node /opt/client.js");
    ["curl -sS", "/opt/client", "python3 /opt/client.py", "java -cp /opt Client", &node].map(String::from)
}

fn call_with_all_clients(host: &Host, page: &str) {
    for client in clients(quoted(page, "NODE_EXTRA_CA_CERTS")) {
        let response = host.sh(&format!("{client} {URL}")).success();
        assert!(response.contains("served by"), "{client} on {}: {response}", host.name);
    }
}

fn serve_with_nginx(host: &Host, page: &str) {
    let setting = quoted(page, "ssl_certificate ");
    let name = host.name;
    let site = format!("server {{ listen 443 ssl; {setting} return 200 'served by {name}'; }}");
    fs::write(host.root().join("etc/nginx/conf.d/api.conf"), site).unwrap();
    start_and_register(host, "nginx", page);
}

/// Also checks that only the group from `-owner` can read the key.
/// Sends a test message to the service in dc2, and to an address for which its certificate is not valid.
fn deliver_message_of_a_watch(host: &Host) {
    const FILE: &str = "/etc/lictor.d/notify.hcl";
    let test = |receiver: &str| {
        let config = format!(r#"http_handler_config {{ path = "https://{receiver}/hook" }}"#);
        let watch = format!(r#"watches = [{{ type = "status", handler_type = "http", {config} }}]"#);
        host.sh(&format!("echo '{watch}' >{FILE}; chmod 644 {FILE}; lictor reload; lictor watch -test"))
    };
    test("api.service.dc2.consul").success();
    assert_fails(&test("127.0.0.1"), &["certificate"]);
    host.sh(&format!("rm {FILE}; lictor reload")).success();
}

fn serve_with_haproxy(host: &Host, page: &str) {
    host.type_line("sudo lictor cert issue api -reload haproxy -owner :haproxy", "").success();
    for file in ["key.pem", "combined.pem"] {
        host.sh(&format!("sudo -u haproxy cat {FILES}/{file}")).success();
        assert_fails(&host.type_line(&format!("cat {FILES}/{file}"), ""), &["Permission denied"]);
    }
    host.sh(&format!(
        "cat >>/etc/haproxy/haproxy.cfg <<END
        frontend api
        {}
        http-request return status 200 content-type text/plain string 'served by {}'\nEND",
        quoted(page, "bind :443"),
        host.name
    ))
    .success();
    start_and_register(host, "haproxy", page);
}

/// Starts a server, and waits until the check from the manual has verified its certificate.
fn start_and_register(host: &Host, unit: &str, page: &str) {
    let service = code_block(page, "hcl");
    host.sh(&format!(
        "systemctl enable --now {unit}; echo '{service}' >/etc/lictor.d/api.hcl; lictor reload"
    ))
    .success();
    host.wait_for("getent ahostsv4 api.service.consul", &format!("10.98.0.{} ", host.number));
}

/// Lets the certificate seem to expire in 15 days.
fn make_due(host: &Host) {
    let end = r#"s/"end_secs":[0-9]*/"end_secs":'$(date -d '15 days' +%s)'/"#;
    host.sh(&format!("sed -i '{end}' {FILES}/current/state.json")).success();
}

/// Waits until the unit has replaced a due certificate, and the server presents the new one.
fn renew(host: &Host) {
    let former = host.sh(SERVED_SERIAL).success();
    make_due(host);
    host.wait_for(&format!("! openssl x509 -noout -serial -in {FILES}/cert.pem | grep {former}"), "");
    wait_until_reloaded(host);
}

fn wait_until_reloaded(host: &Host) {
    let serial = host.sh(&format!("openssl x509 -noout -serial -in {FILES}/cert.pem")).success();
    host.wait_for(SERVED_SERIAL, &serial);
}

/// Returns the fingerprint of the only root of lictor, which the bundle and the keystore must share.
fn trusted_root(host: &Host) -> String {
    let roots = host.sh(BUNDLE_ROOTS).success();
    assert_eq!(roots.split_whitespace().count(), 1, "{}: {roots}", host.name);
    assert_eq!(host.sh(JAVA_ROOTS).success(), roots, "the keystore of {}", host.name);
    roots
}

#[track_caller]
fn assert_unchanged(host: &Host, arguments: &str) {
    let printed = host.type_line(&format!("sudo lictor {arguments} -format json"), "").success();
    assert!(printed.contains("\"Changed\": false"), "{arguments}: {printed}");
}

fn code_block<'a>(page: &'a str, language: &str) -> &'a str {
    page.split(&format!("```{language}\n")).nth(1).unwrap().split("```").next().unwrap()
}

/// Returns the first text between backticks that has this start.
fn quoted<'a>(text: &'a str, start: &str) -> &'a str {
    text.split('`').find(|part| part.starts_with(start)).unwrap_or_else(|| panic!("no `{start}` in {text}"))
}
