//! Follows `docs/setup/production.md` as it is printed, from installing lictor to uninstalling it.
//!
//! Each command has a request that must have the opposite result before it, so a step that does nothing fails the test.
//! A new step in the guide needs a line here.

mod guide;
mod reader;

use std::fs;

use self::reader::{Reader, USER};
use super::{
    RESOLV_CONF,
    kind::Kind,
    lab::{Host, Lab, on_all},
    no_harm::{end_loop, start_loop},
};
use crate::{
    network::shell,
    support::{Folder, Process, copy_folder, piped, repository, require, webhook::Webhook},
};

/// The address of the name server, and of all names below `example.com`.
const OUTSIDE: &str = "10.98.0.254";
const SHOP: &str = "https://shop.service.consul";
/// Succeeds while the host's agent runs.
const AGENT_RESPONDS: &str = "curl -sS 127.0.0.1:8500/v1/status/leader";
const REDIS: &str = "redis-cli --no-auth-warning -a PASSWORD";

#[test]
fn guide_builds_a_small_production_and_removes_it() {
    require!("haproxy", "openssl", "ssh-keygen");
    let page = fs::read_to_string(repository().join("docs/setup/production.md")).unwrap();
    Lab::run(|lab| {
        let _name_server = lab.name_server(OUTSIDE, OUTSIDE);
        let chat = Chat::start();
        let hosts = boot_machines(lab, &chat);
        let [oak, elm, _, laptop, _] = &hosts;
        let resolvers = hosts.each_ref().map(|host| host.sh(RESOLV_CONF).success());

        let mut reader = Reader::new(&page, &hosts);
        create_datacenter(&mut reader, oak);
        connect_laptop(&mut reader);
        add_database(&mut reader, elm);
        cause_alert(&mut reader, &chat);
        run_instances(&mut reader);
        add_proxy(&mut reader);
        release(&mut reader, oak, laptop);
        try_backup(&mut reader, oak);
        answer_alert(&mut reader, &chat, oak);
        uninstall(&mut reader);
        reader.finish();

        for (host, resolver) in hosts.iter().zip(resolvers) {
            assert_eq!(host.sh(RESOLV_CONF).success(), resolver, "{}", host.name);
            host.sh("getent hosts www.example.com").success();
            let files = host.sh("find /etc /usr/local /var/lib -name '*lictor*'").success();
            assert_eq!(files, "", "files remain on {}", host.name);
        }
    });
}

fn create_datacenter(reader: &mut Reader, oak: &Host) {
    let has_own_name = "getent hosts $(hostname).node.consul";
    reader.command("apt install").enables("lictor version");
    reader.command("lictor init").enables(has_own_name);
    let invitation = reader.command("lictor invite").enables("lictor invite -list -format json | grep ID");
    reader.command("lictor init -").enables_with_input(has_own_name, &invitation);
    reader.command("lictor status").run();
    let peers = oak.sh("lictor operator raft list-peers").success();
    assert_eq!(peers.matches(" true ").count(), 3, "all servers must be voters: {peers}");
}

fn connect_laptop(reader: &mut Reader) {
    reader.write("dns.hcl");
    reader.command("restart lictor").enables("bash -c ': </dev/tcp/$(hostname).node.consul/8600'");
    reader.command("mkdir").enables("test -d /etc/systemd/resolved.conf.d");
    reader.write("lictor.conf");
    reader.command("restart systemd-resolved").enables("getent hosts oak.node.consul");
    reader.command("getent").prints_its_output();
}

fn add_database(reader: &mut Reader, elm: &Host) {
    reader.command("apt install").enables("redis-cli ping | grep PONG");
    reader.write("redis.conf");
    reader.write("db.hcl");
    reader.command("replicaof").enables("grep ^replicaof /etc/redis/redis.conf");
    reader.command("restart redis-server").enables(&primary_is("10.98.0.1"));
    reader.command("set greeting").prints_its_output();
    elm.wait_for(&format!("{REDIS} get greeting"), "hello");

    // The standby is healthy, but not in DNS.
    elm.wait_for("lictor status -service=db", "");
    elm.sh(&primary_is("10.98.0.1")).success();
}

fn cause_alert(reader: &mut Reader, chat: &Chat) {
    reader.write("notify.hcl");
    reader.command("watch -test").run();
    let messages = chat.webhook.messages();
    let senders = Vec::from_iter(messages.iter().map(|message| &message["Sender"]));
    assert_eq!(senders, ["oak", "elm", "yew"], "each server must send a test message");

    reader.command("stop redis-server").disables("getent hosts db.service.consul");
    reader.command("replicaof no one").enables(&primary_is("10.98.0.2"));
    reader.command("sed").disables("grep ^replicaof /etc/redis/redis.conf");
}

/// Returns a request that succeeds if the database's name has only this address, and accepts a write.
fn primary_is(address: &str) -> String {
    let addresses = "getent hosts db.service.consul | cut -d' ' -f1 | xargs";
    format!("{addresses} | grep -Fx {address} && {REDIS} -h db.service.consul set probe 1 | grep OK")
}

fn run_instances(reader: &mut Reader) {
    reader.command("apt install").enables("curl -sSf 127.0.0.1");
    reader.write("web.conf");
    reader.write("web.hcl");
    let is_in_dns = "getent hosts web.service.consul | grep \"^$(hostname -I)\"";
    reader.command("reload nginx").enables(&format!("{is_in_dns} && curl -sSf $(hostname).node.consul:8080"));
}

fn add_proxy(reader: &mut Reader) {
    reader.command("apt install").enables("systemctl is-active haproxy");
    reader.command("-add-services").enables("lictor hosts oak | grep shop");
    reader.command("cert issue").enables("lictor cert list | grep shop.service.consul");
    reader.write("haproxy.cfg");
    reader.command("reload haproxy").enables(&format!("curl -sSf --insecure {SHOP}"));
    reader.command("cert root").enables(&request_with_root());
    reader.command("update-ca-certificates").enables(&format!("curl -sSf {SHOP}"));
    reader.command("curl").prints_its_output();
}

/// Returns a request from the laptop that trusts only lictor's root. Loading all roots would take most of its time.
fn request_with_root() -> String {
    format!("curl -sSf --cacert /usr/local/share/ca-certificates/lictor.crt {SHOP}")
}

fn release(reader: &mut Reader, oak: &Host, laptop: &Host) {
    reader.write("canary.json");
    reader.write("deploy");
    reader.command("config write").enables("getent hosts v1.web.service.consul");

    for (name, targets) in [("canary", &["yew"][..]), ("rest", &["oak", "elm"])] {
        let last = targets.last().unwrap();
        start_loop(laptop, name, &format!("{} && sleep 0.05", request_with_root()));
        reader.command("sh deploy").enables(&format!("curl -sSf {last}.node.consul:8080 | grep 'version 2'"));
        end_loop(laptop, name);
        reader.command("curl").prints_its_output();

        // HAProxy retries a refused connection, so the requests alone would not show a restart without draining.
        let history = oak.sh("lictor events -service web").success();
        for target in targets {
            let drain = format!("on {target}, check 'Service Maintenance Mode' of web is critical");
            assert!(history.contains(&drain), "{target} was not drained: {history}");
        }
    }
}

fn try_backup(reader: &mut Reader, oak: &Host) {
    let snapshot = format!("/home/{USER}/lictor.snap");
    reader.command("snapshot save").enables(&format!("lictor snapshot inspect {snapshot}"));
    reader.command("scp").disables(&format!("test -e {snapshot}"));
    reader.command("-trial").enables("lictor config read -kind service-splitter -name web");
    reader.command("catalog services").prints_its_output();
    oak.sh(&format!("curl -sSf --insecure {SHOP}; ! lictor members | grep spare")).success();
    reader.command("lictor reset").disables(AGENT_RESPONDS);
    reader.command("rm -rf").disables("find /home /var/lib/lictor -name '*.snap' | grep .");
}

fn answer_alert(reader: &mut Reader, chat: &Chat, oak: &Host) {
    let alert = chat.webhook.wait_for("+degraded db");
    assert!(alert["text"].as_str().unwrap().contains("oak"), "the alert must name the host: {alert}");
    assert_eq!(chat.webhook.changes(), ["+degraded db"], "the other steps must cause no alert");

    reader.command("replicaof").enables("grep ^replicaof /etc/redis/redis.conf");
    reader.command("start redis-server").enables(&format!("{REDIS} role | grep -Fx db.service.consul"));
    reader.command("lictor status").run();
    oak.sh(&primary_is("10.98.0.2")).success();
    oak.wait_for(&format!("{REDIS} info replication"), "master_link_status:up");
    oak.wait_for(&format!("{REDIS} -h db.service.consul get greeting"), "hello");
}

fn uninstall(reader: &mut Reader) {
    reader.command("update-ca-certificates").disables(&format!("curl -sSf {SHOP}"));
    reader.command("restart systemd-resolved").disables("getent hosts oak.node.consul");
    let agent_remains =
        format!("{AGENT_RESPONDS} || systemctl list-units -q --state=active 'lictor*' | grep .");
    reader.command("lictor reset").disables(&agent_remains);
    reader.command("lictor reset").disables(&agent_remains);
    reader.command("apt purge").disables("lictor version");
    reader.command("rm -rf").disables("test -e /etc/lictor.d || test -e /var/lib/lictor");
}

/// Boots the machines with what the guide presumes: an account with sudo and SSH, the package, and current package lists.
fn boot_machines<'a>(lab: &'a Lab, chat: &Chat) -> [Host<'a>; 5] {
    let mut hosts = [
        lab.add("oak", Kind::Production, 1),
        lab.add("elm", Kind::Production, 2),
        lab.add("yew", Kind::Production, 3),
        lab.add("laptop", Kind::Laptop, 4),
        lab.add("spare", Kind::Production, 5),
    ];
    lab.offer(OUTSIDE, &[(4, 4)]);
    hosts.iter_mut().for_each(Host::boot);

    let keys = Folder::new();
    shell(&format!(
        "cd {:?}; ssh-keygen -q -t ed25519 -N '' -f id_ed25519; cp id_ed25519.pub authorized_keys",
        &*keys
    ));
    keys.write("config", "StrictHostKeyChecking accept-new\n");
    let certificate = fs::read_to_string(chat.folder.join("cert.pem")).unwrap();
    on_all(&hosts, |host| {
        host.wait_for("getent hosts example.com", OUTSIDE);
        let home = host.root().join("home").join(USER);
        fs::create_dir(&home).unwrap();
        copy_folder(&keys, &home.join(".ssh"));
        host.sh(&format!(
            "useradd {USER}; chown -R {USER}: /home/{USER}; ln -s /packages/lictor_*.deb /home/{USER}
             echo '{USER} ALL=(ALL) NOPASSWD: ALL' >/etc/sudoers.d/{USER}
             echo '{certificate}' >>/etc/ssl/certs/ca-certificates.crt
             apt-get -qq update"
        ))
        .success();
    });
    hosts
}

/// The webhook at the URL that the guide prints. HAProxy adds HTTPS to it.
struct Chat {
    webhook: Webhook,
    /// It has the certificate as `cert.pem`.
    folder: Folder,
    _proxy: Process,
}

impl Chat {
    fn start() -> Chat {
        let webhook = Webhook::start();
        let url = webhook.url();
        let (address, path) = url.trim_start_matches("http://").split_once('/').unwrap();
        let folder = Folder::new();
        shell(&format!(
            "cd {:?}; openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=chat \
                -addext subjectAltName=DNS:chat.example.com -addext basicConstraints=CA:FALSE -out cert.pem -keyout cert.pem.key",
            &*folder
        ));
        let config = format!(
            "listen chat
               mode http
               bind {OUTSIDE}:443 ssl crt cert.pem
               http-request replace-path ^/hooks/KEY$ /{path}
               server webhook {address}\n"
        );
        folder.write("haproxy.cfg", &config);
        let proxy = Process::start(piped("haproxy").args(["-f", "haproxy.cfg"]).current_dir(&folder));
        Chat { webhook, folder, _proxy: proxy }
    }
}
