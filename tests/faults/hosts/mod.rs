//! Sets up Debian hosts with real systemd as the manual says, and then treats them as their operators and their networks do.

mod drill;
mod https;
mod kind;
mod lab;
mod mistakes;
mod neighbours;
mod networks;
mod no_harm;
mod packages;
mod production;
mod regions;
mod resolver;
mod routine;
mod second_day;
mod unattended;

use self::{
    kind::Kind,
    lab::{Host, Lab, on_all},
};
use crate::support::{Finished, repository};

const PACKAGE: &str = "apt-get -qq install /packages/lictor.deb";
/// Installs the program as the README does.
const BARE: &str = "install /packages/lictor /usr/local/bin/";
const WEB: &str = "printf 'service {\\n  name = \"web\"\\n  port = 8080\\n}\\n' >/run/web.hcl
    systemd-run -q systemd-socket-activate -l 8080 --inetd -a sh -c 'read -r line; printf \"HTTP/1.0 200 OK\\r\\nContent-Length: 5\\r\\n\\r\\nhello\"'";
const FIRST_NAME_SERVER: &str = "10.98.0.253";
const SECOND_NAME_SERVER: &str = "10.98.0.252";
/// Prints the link and the text of `resolv.conf`.
const RESOLV_CONF: &str = "readlink /etc/resolv.conf || true; cat /etc/resolv.conf";

/// Prints what programs learn about their host: its name, its first addresses, its routes, and the order of its boot.
/// Disabled units take no part in that, but systemd lists them once another unit names them.
const OWN_VIEW: &str = "hostname; hostname -f || true
    for flag in -i -I; do hostname $flag | cut -d' ' -f1; done
    for family in ahosts ahostsv4 hosts; do getent $family $(hostname) | head -n 1; done
    ip route; ip -6 route; ip route get 192.0.2.1 || true
    disabled=$(echo none; systemctl list-unit-files --no-legend --state=disabled '*.service' | cut -d' ' -f1)
    for target in sysinit sockets basic network network-online; do
        systemctl show --value -p After $target.target | xargs -n 1 | grep -vF -e lictor -e \"$disabled\" | sort | xargs echo $target
    done";

/// Saves [`OWN_VIEW`] for [`wait_for_own_view`].
fn save_own_view(host: &Host) {
    host.wait_for("! ip address | grep tentative", "");
    host.sh(&format!("({OWN_VIEW}) >/root/view")).success();
}

#[track_caller]
fn wait_for_own_view(host: &Host) {
    host.wait_for(&format!("({OWN_VIEW}) | diff /root/view -"), "");
}

/// Does what `systemctl edit` does.
fn add_drop_in(host: &Host, service: &str, text: &str) {
    let folder = format!("/etc/systemd/system/{service}.service.d");
    host.sh(&format!("mkdir -p {folder}; echo '{text}' >{folder}/override.conf; systemctl daemon-reload"))
        .success();
}

/// Boots the only server `oak` and the client agent `ash`, and sets both up from the package. The name server must run.
fn server_and_client(lab: &Lab) -> [Host<'_>; 2] {
    let mut hosts = [lab.add("oak", Kind::Static, 1), lab.add("ash", Kind::Resolved, 2)];
    lab.offer("10.98.0.254", &[(2, 2)]);
    boot(&mut hosts);
    let [oak, ash] = &hosts;
    oak.sh(&format!("{PACKAGE}; lictor init")).success();
    ash.type_line(&format!("sudo {PACKAGE} </dev/null; sudo lictor init -"), &invite(oak, "")).success();
    hosts
}

/// Returns the start of a command that sends a request with the administrator's token. A path after `/v1/` must follow.
fn api(first_server: &Host) -> String {
    let token = first_server.sh("cat /etc/lictor.d/keys/admin.token").success();
    format!("curl -sSf -H X-Consul-Token:{} 127.0.0.1:8500/v1", token.trim())
}

/// Boots hosts, and waits until they resolve names.
fn boot(hosts: &mut [Host]) {
    hosts.iter_mut().for_each(Host::boot);
    on_all(&*hosts, |host| host.wait_for("getent hosts example.com", "192.0.2."));
}

/// Changes what the DHCP server offers, and lets the hosts ask for it.
fn renew(lab: &Lab, hosts: &[Host], name_server: &str, leases: &[(u8, u8)]) {
    lab.offer(name_server, leases);
    on_all(hosts, |host| drop(host.sh(host.kind.renewal()).success()));
}

fn invite(host: &Host, flags: &str) -> String {
    host.type_line(&format!("sudo lictor invite {flags}"), "").success()
}

#[track_caller]
fn assert_fails(finished: &Finished, texts: &[&str]) {
    assert!(
        !finished.is_success() && texts.iter().all(|text| finished.text().contains(text)),
        "{finished:?}"
    );
}

/// Waits until all hosts resolve `web` to this last byte of an address, an outside name works, and `status` is green.
/// Through the agent, the outside name has the answer of the current name server, unless that of the host is fixed.
fn wait_until_well(hosts: &[Host], web: u8, outside: &str) {
    on_all(hosts, |host| {
        host.wait_for("getent hosts web.service.dc1.consul", &format!("10.98.0.{web} "));
        let outside = if host.kind == Kind::Static { "192.0.2.9" } else { outside };
        host.wait_for("getent hosts $$.example.com", outside);
        // A program would also get that answer from the next name server, so this asks the agent.
        if host.sh("grep -q 127.0.0.1:53 /etc/lictor.d/lictor.hcl").is_success() {
            let only_agent = "echo nameserver 127.0.0.1 >/run/only; mount --bind /run/only /etc/resolv.conf";
            host.wait_for(&format!("unshare -m sh -ec '{only_agent}; getent hosts $$.example.com'"), outside);
        }
        host.wait_for("lictor status", "healthy");
    });
}

/// Types the lines of `docs/setup/start.md`. Each invitation is pasted where the next line needs one. Returns the last one for
/// each role.
fn follow_the_manual(hosts: &[Host]) -> Vec<String> {
    let page = std::fs::read_to_string(repository().join("docs/setup/start.md")).unwrap();
    let block = page.split("```console\n").nth(1).unwrap().split("```").next().unwrap();
    let mut invitations = vec![String::new()];
    for (name, line) in block.lines().map(|line| line.split_once("$ ").unwrap()) {
        let host = hosts.iter().find(|host| host.name == name).unwrap();
        if line.starts_with("curl") {
            host.wait_for(line, "hello");
            continue;
        }
        let printed = host.type_line(&format!("cd /run; {line}"), invitations.last().unwrap()).success();
        invitations.extend(line.contains("lictor invite").then_some(printed));
    }
    invitations.split_off(1)
}

#[test]
fn every_kind_of_host_keeps_working_after_init() {
    Lab::run(|lab| {
        let first_server = lab.name_server(FIRST_NAME_SERVER, "192.0.2.1");
        let _others =
            [lab.name_server(SECOND_NAME_SERVER, "192.0.2.2"), lab.name_server("10.98.0.254", "192.0.2.9")];
        let kinds = [
            ("oak", Kind::Resolved),
            ("elm", Kind::Dhclient),
            ("yew", Kind::Static),
            ("ash", Kind::NetworkManager),
            ("fir", Kind::Resolvconf),
            ("far", Kind::ResolvedWithoutStub),
            ("box", Kind::Openresolv),
            ("bay", Kind::Dhcpcd),
            ("fig", Kind::NetworkManagerWithDnsmasq),
        ];
        let mut hosts = Vec::from_iter(
            kinds.into_iter().zip(1..).map(|((name, kind), number)| lab.add(name, kind, number)),
        );
        let mut leases = Vec::from_iter(hosts.iter().map(|host| (host.number, host.number)));
        lab.offer(FIRST_NAME_SERVER, &leases);
        boot(&mut hosts);
        on_all(&hosts, |host| {
            host.sh(if host.number % 2 == 0 { BARE } else { PACKAGE }).success();
            host.sh("ip link add docker0 type bridge; ip addr add 172.17.0.1/16 dev docker0; ip link set docker0 up").success();
            host.sh(&format!("({RESOLV_CONF}) >/root/before")).success();
            save_own_view(host);
        });
        hosts[3].sh(WEB).success();

        let invitations = follow_the_manual(&hosts);
        on_all(&hosts[6..], |host| drop(host.type_line("sudo lictor init -", &invitations[1]).success()));
        wait_until_well(&hosts, 4, "192.0.2.1");
        on_all(&hosts, wait_for_own_view);
        hosts[4].wait_for("getent hosts consul.service.dc2.consul", "10.98.0.6");
        assert_fails(&hosts[0].type_line("cat /etc/lictor.d/secrets.hcl", ""), &["Permission denied"]);
        assert_fails(&hosts[3].type_line("sudo lictor init -", &invitations[0]), &["set up already"]);
        for host in &hosts {
            assert_eq!(host.sh("journalctl -q -u lictor | grep -E 'WARN|ERROR'").text(), "", "{}", host.name);
        }

        // The leases bring another name server, and other addresses for all but one server with DHCP. That one follows.
        leases[1..].iter_mut().filter(|lease| lease.0 != 3).for_each(|lease| lease.1 += 100);
        renew(lab, &hosts, SECOND_NAME_SERVER, &leases);
        drop(first_server);
        wait_until_well(&hosts, 104, "192.0.2.2");
        leases[0].1 += 100;
        renew(lab, &hosts[..1], SECOND_NAME_SERVER, &leases);
        for peer in ["10.98.0.101:8300", "10.98.0.102:8300"] {
            hosts[2].wait_for("curl -s localhost:8500/v1/status/peers", peer);
        }

        // All hosts boot before their switch.
        on_all(&mut hosts, |host| host.power_off());
        hosts.iter_mut().for_each(Host::boot_without_link);
        on_all(&hosts, |host| host.wait_for("systemctl show -p StatusText lictor", "waits for an address"));
        assert_fails(
            &hosts[0].type_line("sudo lictor status", ""),
            &["address_lost", "is missing on the interface eth0"],
        );
        hosts.iter().for_each(|host| host.set_link(true));
        // The program has no unit that starts at a boot, and its service has a check.
        hosts[3].sh(WEB).success();
        wait_until_well(&hosts, 104, "192.0.2.2");
        on_all(&hosts, |host| assert!(!host.journal().contains("ordering cycle"), "{}", host.name));

        // A reset leaves the file as its owner writes it.
        renew(lab, &hosts, FIRST_NAME_SERVER, &leases);
        let _first_server = lab.name_server(FIRST_NAME_SERVER, "192.0.2.1");
        wait_until_well(&hosts, 104, "192.0.2.1");
        on_all(&hosts[3..], |host| {
            let force = if host.name == "far" { "-force" } else { "" };
            host.type_line(&format!("sudo lictor reset {force}"), "yes\n").success();
        });
        hosts[2].type_line("sudo lictor reset -yes", "").success();
        hosts[1].type_line("sudo lictor reset -yes", "").success();
        assert_eq!(hosts[0].sh("lictor catalog nodes").success().lines().count(), 2);
        assert_fails(&hosts[0].type_line("sudo lictor reset -yes", ""), &["the only voting server"]);
        hosts[0].type_line("sudo lictor reset -yes -force", "").success();
        on_all(&hosts, |host| {
            // dhcpcd has a comment in place of a missing head, which returns with its next change.
            host.wait_for(&format!("({RESOLV_CONF}) | diff -I resolv.conf.head /root/before -"), "");
            host.wait_for("getent hosts $$.example.com", "192.0.2.");
            let left = host
                .sh("grep -rls 'Written by `lictor' /etc; pgrep lictor; systemctl is-enabled lictor")
                .text();
            // A service belongs to the operator, even if a command has written its file.
            let files = Vec::from_iter(left.lines().filter(|line| line.contains("/etc/")));
            let kept: &[&str] = if host.name == "ash" { &["/etc/lictor.d/service-web.hcl"] } else { &[] };
            assert!(files == kept && !left.contains("enabled\n"), "{}: {left}", host.name);
        });
    });
}

/// Returns the files of `lictor init` with their owners, modes and contents.
fn files_of_init(host: &Host) -> String {
    host.sh("find /etc/lictor.d -printf '%p %u %g %m\\n' | sort; find /etc/lictor.d -type f | sort | xargs md5sum").success()
}

#[test]
fn hosts_of_the_release_are_upgraded_repaired_and_purged() {
    if !packages::add_previous() {
        return;
    }
    Lab::run(|lab| {
        let first_server = lab.name_server(FIRST_NAME_SERVER, "192.0.2.1");
        let _others =
            [lab.name_server(SECOND_NAME_SERVER, "192.0.2.2"), lab.name_server("10.98.0.254", "192.0.2.9")];
        let mut hosts = [
            lab.add("oak", Kind::Dhclient, 1),
            lab.add("elm", Kind::Resolvconf, 2),
            lab.add("ash", Kind::NetworkManager, 3),
            lab.add("fir", Kind::ResolvedWithoutStub, 4),
            lab.add("box", Kind::Resolved, 5),
            lab.add("bay", Kind::Static, 6),
        ];
        let leases = hosts.each_ref().map(|host| (host.number, host.number));
        lab.offer(FIRST_NAME_SERVER, &leases);
        boot(&mut hosts);
        let [oak, elm, ash, fir, ..] = &hosts;
        on_all(&hosts, |host| drop(host.sh(&format!("({RESOLV_CONF}) >/root/before")).success()));

        // One host has the unit of the examples, one gets its unit from `lictor init`, and the others have the package.
        let has_package = |host: &&Host| !["ash", "fir"].contains(&host.name);
        on_all(hosts.iter().filter(has_package), |host| {
            drop(host.sh("apt-get -qq install /packages/previous.deb").success())
        });
        on_all([ash, fir], |host| {
            drop(host.sh("install /packages/previous /usr/local/bin/lictor").success())
        });
        ash.sh("cp /packages/previous.service /etc/systemd/system/lictor.service; systemctl daemon-reload")
            .success();
        oak.type_line("sudo lictor init", "").success();
        let invitation = invite(oak, "-uses 5");
        on_all(&hosts[1..], |host| drop(host.type_line("sudo lictor init -", &invitation).success()));
        elm.sh(&format!("{WEB}; cp /run/web.hcl /etc/lictor.d; lictor reload")).success();

        let ports = |host: &Host| host.sh("ss -Hltn | grep -o ':8[0-9][0-9][0-9] ' | sort -u").success();
        let ports_before = hosts.each_ref().map(ports);

        // The steps of "Upgrade", with the answer that would replace a configuration file.
        let page = std::fs::read_to_string(repository().join("docs/operate/upgrade.md")).unwrap();
        let section = page.split("\n## Upgrade\n").nth(1).unwrap();
        let steps = section.split("```console\n").nth(1).unwrap().split("```").next().unwrap();
        for host in &hosts {
            let before = files_of_init(host);
            for line in steps.lines().filter_map(|line| line.strip_prefix("$ ")) {
                if line.contains("apt install") && !has_package(&host) {
                    host.sh(BARE).success();
                } else if line.contains("apt install") {
                    host.type_line(
                        &format!(
                            "cd /packages; {}",
                            line.replace("apt ", "apt -o Dpkg::Options::=--force-confnew ")
                        ),
                        "",
                    )
                    .success();
                    assert_eq!(files_of_init(host), before);
                } else if host.number == 1 || !line.contains("snapshot") {
                    host.type_line(&format!("cd /run; {line}"), "").success();
                }
            }
        }
        oak.wait_for("lictor status", concat!("lictor ", env!("CARGO_PKG_VERSION"), " on all agents"));
        renew(lab, &hosts, SECOND_NAME_SERVER, &leases);
        drop(first_server);
        wait_until_well(&hosts, 2, "192.0.2.2");
        for host in &hosts {
            let unit =
                host.sh("systemctl show -p StartLimitIntervalUSec -p ExecReload -p Wants lictor").success();
            assert!(unit.contains("StartLimitIntervalUSec=0") && unit.contains("validate"), "{unit}");
            assert!(unit.contains("lictor-wait-lookup.service"), "{unit}");
        }
        assert_eq!(hosts.each_ref().map(ports), ports_before, "an upgrade opens no port");

        renew(lab, &hosts, FIRST_NAME_SERVER, &leases);
        let _first_server = lab.name_server(FIRST_NAME_SERVER, "192.0.2.1");
        on_all([oak, elm], |host| {
            host.wait_for("cat /etc/resolv.conf", FIRST_NAME_SERVER);
            host.sh("apt-get -qq remove lictor; test -e /etc/lictor.d/secrets.hcl").success();
            host.wait_for(&format!("({RESOLV_CONF}) | diff /root/before -"), "");
            host.sh("apt-get -qq purge lictor").success();
        });
        assert_eq!(elm.sh("find /etc/lictor.d -type f").success(), "/etc/lictor.d/web.hcl\n");
        oak.sh("! test -e /etc/lictor.d; test -d /var/lib/lictor/raft").success();

        // The configuration of a new package does not open that data.
        oak.sh(PACKAGE).success();
        assert_fails(&oak.sh("systemctl start lictor"), &[]);
        oak.wait_for("journalctl -u lictor", "-ignore-security-key=lictor.invited");
    });
}

#[test]
fn mistakes_are_named_and_repaired() {
    Lab::run(|lab| {
        let _name_server = lab.name_server("10.98.0.254", "192.0.2.9");
        let mut hosts = [lab.add("oak", Kind::Static, 1), lab.add("ash", Kind::Dhclient, 2)];
        lab.offer("10.98.0.254", &[(2, 2), (3, 3)]);
        boot(&mut hosts);
        let [oak, ash] = &hosts;
        let modes = "stat -c '%U %a' /etc/lictor.d /etc/lictor.d/lictor.hcl /etc/lictor.d/secrets.hcl /etc/lictor.d/keys \
            /etc/lictor.d/keys/host.token /etc/lictor.d/keys/host.key /var/lib/lictor /var/lib/lictor/node-id /etc/systemd/system/lictor.service | xargs";
        let expected =
            "root 755 root 644 lictor 600 root 755 root 600 lictor 600 lictor 700 lictor 600 root 644\n";

        // The unit fails, because a port is in use. The program is in a home directory, and as large as that of a release.
        oak.sh("cp /packages/lictor /root/; truncate -s '>80M' /root/lictor; systemd-run -q -u busy systemd-socket-activate -l 127.0.0.1:8500 true").success();
        assert_fails(&oak.sh("/root/lictor init"), &["lictor.service has failed", "127.0.0.1:8500"]);
        oak.sh("systemctl stop busy; ! test -e /etc/lictor.d; umask 000; /root/lictor init").success();
        assert_eq!(oak.sh(modes).success(), expected);

        // A firewall blocks one port after the other, and then a link of an unknown program is in the way.
        ash.sh(BARE).success();
        let invitation = invite(oak, "");
        assert_fails(
            &ash.type_line("sudo lictor init -bind 10.98.0.77 -", &invitation),
            &["10.98.0.2 on eth0"],
        );
        ash.sh(r#"mkdir -p /etc/consul.d /opt/consul/serf; install -m 700 /bin/true /opt/consul/ok
            printf '%s\n' 'data_dir = "/opt/consul"' 'enable_local_script_checks = true' \
                'check { name = "ok", args = ["/opt/consul/ok"], interval = "1s" }' >/etc/consul.d/consul.hcl"#)
            .success();
        assert_fails(
            &ash.type_line("sudo lictor init -from-consul /etc/consul.d -", &invitation),
            &["the user lictor", "\"/opt/consul/ok\""],
        );
        ash.sh("rm -r /etc/consul.d /opt/consul; ! test -e /etc/lictor.d").success();
        let files =
            || ash.sh("ls -d /etc/lictor.d /var/lib/lictor /etc/systemd/system/lictor.service").stdout;
        ash.sh("systemd-run -q -u busy systemd-socket-activate -l 127.0.0.1:8500 true").success();
        assert_fails(&ash.type_line("sudo lictor init -", &invitation), &["lictor.service has failed"]);
        assert_eq!(files(), "", "a failed start leaves nothing, and gives the only use back");
        ash.sh("systemctl stop busy").success();
        oak.sh("nft 'add table inet f; add chain inet f in { type filter hook input priority 0; }'")
            .success();
        for port in ["8300", "8301"] {
            oak.sh(&format!("nft 'flush chain inet f in; add rule inet f in tcp dport {port} drop'"))
                .success();
            assert_fails(
                &ash.type_line("sudo lictor init -", &invitation),
                &[&format!("no server on TCP port {port}")],
            );
        }
        oak.sh("nft flush chain inet f in; lictor dns install -undo").success();
        oak.sh("mv /etc/resolv.conf /run/other; ln -s /run/other /etc/resolv.conf").success();
        assert_fails(&oak.sh("lictor init"), &["found a link to /run/other", "`nameserver 127.0.0.1` first"]);
        oak.sh("test -L /etc/resolv.conf; sed -i '1i nameserver 127.0.0.1' /run/other; lictor init")
            .success();
        ash.type_line("sudo sh -c 'umask 077; exec lictor init -'", &invitation).success();
        assert_eq!(ash.sh(modes).success(), expected);
        ash.sh(&format!("{WEB}; cp /run/web.hcl /etc/lictor.d; systemctl reload lictor")).success();
        wait_until_well(&hosts, 2, "192.0.2.9");
        oak.sh("nft add rule inet f in udp dport 8301 drop; sed -i 1d /run/other").success();
        for problem in ["over UDP on port 8301", "programs of this host no longer ask lictor"] {
            oak.wait_for("! lictor status", problem);
        }
        oak.sh("nft flush chain inet f in; sed -i '1i nameserver 127.0.0.1' /run/other").success();

        // The messages about tokens.
        for (line, hint) in [
            ("lictor reload", "Run it with sudo"),
            ("lictor invite", "Run it with sudo"),
            ("lictor members", "Run it with sudo"),
            ("CONSUL_HTTP_TOKEN=own sudo lictor kv put a 1", "sudo does not pass CONSUL_HTTP_TOKEN on"),
        ] {
            let refused = ash.type_line(line, "");
            assert!(!refused.is_success() && refused.stderr.contains(hint), "{line}: {refused:?}");
        }
        // No other token would help.
        for line in ["lictor acl bootstrap", "sudo lictor acl bootstrap"] {
            let error = ash.type_line(line, "").stderr;
            assert!(error.contains("no longer allowed") && !error.contains("-token-file"), "{line}: {error}");
        }

        // Another user takes the port of the stopped agent. Then the unit runs as a user that owns no secrets.
        ash.sh("systemctl stop lictor; systemd-run -q -u other --uid=daemon systemd-socket-activate -l 127.0.0.1:8500 --inetd -a cat")
            .success();
        ash.wait_for("! lictor members 2>&1", "a process of the user daemon has this port");
        assert_fails(&ash.type_line("lictor members -token own", ""), &["a process of the user daemon"]);
        ash.sh("systemctl stop other; mkdir -p /run/systemd/system/lictor.service.d; chmod 644 /etc/lictor.d/secrets.hcl /etc/lictor.d/keys/host.key
            printf '[Service]\\nDynamicUser=no\\nUser=nobody\\n' >/run/systemd/system/lictor.service.d/user.conf
            systemctl daemon-reload; systemctl start lictor").success();
        ash.wait_for("lictor members", "oak");
        ash.sh("systemctl stop lictor; rm -r /run/systemd/system/lictor.service.d; lictor init").success();

        // A file is broken, and then only root can read it.
        ash.sh("echo 'service {' >/etc/lictor.d/db.hcl").success();
        assert_fails(&ash.sh("systemctl reload lictor"), &[]);
        oak.wait_for("! lictor status", "the last reload has failed");
        ash.sh("echo >/etc/lictor.d/db.hcl; chmod 600 /etc/lictor.d/db.hcl").success();
        assert_fails(&ash.sh("systemctl reload lictor"), &[]);
        assert_fails(&ash.type_line("sudo lictor validate", ""), &["the user lictor", "db.hcl"]);
        ash.sh("chmod 644 /etc/lictor.d/db.hcl; lictor validate; systemctl reload lictor").success();
        oak.wait_for("lictor status", "healthy");

        // A repeated `init` repairs everything, and follows no link of the agent's user.
        ash.sh("systemctl stop lictor; lictor dns install -undo; rm /etc/systemd/system/lictor.service
            chown -R root /var/lib/lictor /etc/lictor.d; chmod -R 777 /etc/lictor.d/keys /var/lib/lictor; chmod 700 /etc/lictor.d
            chmod 600 /var/lib/lictor/node-id; echo kept >/root/target; ln -s /root/target /var/lib/lictor/link").success();
        assert!(ash.sh("lictor init -node other").success().contains("Ignored -node"));
        assert_eq!(ash.sh(modes).success(), expected);
        assert_eq!(ash.sh("stat -c %U /root/target; cat /root/target").success(), "root\nkept\n");
        wait_until_well(&hosts, 2, "192.0.2.9");

        // A copy of the disk boots, and then the original is off.
        let mut copy = lab.copy(ash, 3);
        copy.boot();
        copy.wait_for("! lictor status", "this agent at 10.98.0.3, because it runs on a copy");
        hosts[1].power_off();
        copy.power_off();
        copy.boot();
        copy.wait_for("! lictor status", "because it runs on a copy");
        hosts[0].wait_for("! lictor status", "the agent at 10.98.0.3 is refused");
        assert_fails(&hosts[0].sh("getent hosts web.service.consul"), &[]);
        copy.allow_binding_any_address();
        copy.sh("lictor reset -yes; mkdir -p /var/lib/lictor; ln -s /root/target /var/lib/lictor/lock")
            .success();
        assert_fails(&copy.sh("lictor init"), &["lock: found a link"]);
        assert_eq!(copy.sh("cat /root/target").success(), "kept\n");
        hosts[1].boot();
        wait_until_well(&hosts, 2, "192.0.2.9");
    });
}

#[test]
fn hosts_with_only_ipv6_need_no_flag() {
    Lab::run(|lab| {
        let mut hosts = [lab.add("oak", Kind::Static, 1), lab.add("ash", Kind::Static, 2)];
        hosts.iter_mut().for_each(Host::boot);
        on_all(&hosts, |host| {
            let address = format!("fd00::{}", host.number);
            host.sh(&format!("sed -i 's|^Address=.*|Address={address}/64|' /etc/systemd/network/eth0.network; : >/etc/resolv.conf")).success();
            host.sh(&format!("systemctl restart systemd-networkd; {BARE}")).success();
            host.wait_for("ip -br addr show eth0 -tentative | grep -v 10.98", &address);
        });
        let [oak, ash] = &hosts;
        assert!(oak.sh("lictor init").success().contains("at fd00::1."));
        ash.type_line("sudo lictor init -", &invite(oak, "-server")).success();
        oak.wait_for("getent hosts ash.node.consul", "fd00::2");
    });
}
