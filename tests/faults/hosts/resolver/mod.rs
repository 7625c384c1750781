//! lictor as the resolver of a host. The judge is `getaddrinfo`.

mod upstream;

use serde_json::json;

use super::{
    BARE, assert_fails, boot, invite,
    kind::Kind,
    lab::{Host, Lab, on_all},
};

const COMPANY: &str = "10.98.0.254";
const PUBLIC: &str = "10.98.0.253";
const ONLY_TCP: &str = "10.98.0.252";

fn has_stub(host: &Host) -> bool {
    matches!(host.kind, Kind::Resolved | Kind::NetworkManagerWithDnsmasq)
}

/// Returns the first line for each outside name, with the milliseconds of its lookup.
fn outside_names(host: &Host) -> Vec<(String, u64)> {
    // A stub chooses among its servers by itself, so it gets only the names on which they agree.
    let inner = "slow.corp very-slow.corp no-options.corp no-ad.corp no-edns.corp db.corp";
    let names = format!("www.example.com missing.test {}", if has_stub(host) { "" } else { inner });
    let script = format!(
        "for name in {names}; do start=$(date +%s%3N); found=$(getent ahostsv4 $name. | head -n 1)
         echo \"$name: $found|$(($(date +%s%3N) - start))\"; done"
    );
    let printed = host.sh(&script).success();
    let lines = printed.lines().map(|line| line.split_once('|').unwrap());
    lines.map(|(result, millis)| (result.into(), millis.parse().unwrap())).collect()
}

/// Returns how many of 100 lookups have this address first.
fn share(host: &Host, name: &str, address: &str) -> usize {
    let printed = host.sh(&format!("getent ahostsv4 $(yes {name}.consul | head -n 100)")).success();
    let first = Vec::from_iter(printed.lines().filter(|line| line.contains(".consul")));
    assert_eq!(first.len(), 100, "{printed}");
    first.iter().filter(|line| line.starts_with(&format!("{address} "))).count()
}

fn write(server: &Host, method: &str, path: &str, body: &serde_json::Value) {
    let token = "\"X-Consul-Token: $(cat /etc/lictor.d/keys/admin.token)\"";
    server.sh(&format!("curl -sSf -X {method} -H {token} -d '{body}' 127.0.0.1:8500/v1/{path}")).success();
}

/// glibc on each host sorts the address of the node `near` first.
fn register_services(server: &Host) {
    for (node, address, weight) in [("near", "10.98.0.16", 1), ("remote", "10.98.0.200", 99)] {
        for (service, weight) in
            [("canary", weight), ("kept", weight), ("equal", 1), ("spread", 1), ("mixed", 1)]
        {
            let own = if (service, node) == ("mixed", "remote") { "db.example.com" } else { "" };
            let service =
                json!({"Service": service, "Address": own, "Weights": {"Passing": weight, "Warning": 1}});
            write(
                server,
                "PUT",
                "catalog/register",
                &json!({"Node": node, "Address": address, "Service": service}),
            );
        }
    }
    for (service, value) in [("spread", "true"), ("mixed", "true"), ("kept", "false")] {
        write(
            server,
            "PUT",
            "config",
            &json!({"Kind": "service-defaults", "Name": service, "Meta": {"lictor-spread": value}}),
        );
    }
    write(
        server,
        "POST",
        "query",
        &json!({"Name": "nearest", "Service": {"Service": "equal", "Near": "remote"}}),
    );
}

#[test]
fn outside_names_stay_as_they_were_and_weights_reach_the_programs() {
    Lab::run_first(|lab| {
        upstream::start(COMPANY, true);
        upstream::start(ONLY_TCP, false);
        let _public = lab.name_server(PUBLIC, "192.0.2.9");
        let kinds = [
            ("oak", Kind::Static),
            ("tcp", Kind::Static),
            ("elm", Kind::Dhclient),
            ("yew", Kind::Resolved),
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
        lab.offer(
            &format!("{COMPANY},{PUBLIC}"),
            &Vec::from_iter(hosts.iter().map(|host| (host.number, host.number))),
        );
        boot(&mut hosts);
        let oak = &hosts[0];
        oak.sh(&format!("echo nameserver {PUBLIC} >>/etc/resolv.conf")).success();
        hosts[1]
            .sh(&format!("printf 'nameserver {ONLY_TCP}\\noptions use-vc\\n' >/etc/resolv.conf"))
            .success();
        let before = Vec::from_iter(hosts.iter().map(|_| std::sync::OnceLock::new()));
        on_all(hosts.iter().zip(&before), |(host, before)| before.set(outside_names(host)).unwrap());

        oak.sh(&format!("{BARE}; lictor init")).success();
        register_services(oak);
        let invitation = invite(oak, "-uses 9");
        on_all(&hosts[1..], |host| drop(host.sh(&format!("{BARE}; lictor init '{invitation}'")).success()));
        on_all(&hosts, |host| host.wait_for("getent ahostsv4 mixed.service.consul", "192.0.2.9"));

        on_all(hosts.iter().zip(&before), |(host, before)| {
            // Behind a stub, not even a hanging agent matters.
            host.sh(if has_stub(host) { "pkill -STOP -x lictor" } else { "true" }).success();
            let after = outside_names(host);
            host.sh("pkill -CONT -x lictor").success();
            for (before, after) in before.get().unwrap().iter().zip(after) {
                assert_eq!(
                    before.0.contains("192.0.2.9"),
                    !before.0.contains("missing"),
                    "{}: {before:?}",
                    host.name
                );
                // A further timeout would add at least 2 s.
                assert!(
                    after.0 == before.0 && after.1 < before.1 + 2000,
                    "{}: {before:?} {after:?}",
                    host.name
                );
            }
        });

        on_all(&hosts, |host| {
            if !has_stub(host) {
                let names = host.sh("getent -s dns hosts 10.98.0.1 10.98.0.200").success();
                assert!(
                    names.contains("oak.corp") && names.contains("remote.node.dc1.consul"),
                    "{}: {names}",
                    host.name
                );
            }
            for (name, expected) in [
                ("canary.service", 0..=15),
                ("canary.service.dc1", 0..=15),
                ("nearest.query", 0..=0),
                ("spread.service", 15..=85),
                ("mixed.service", 15..=85),
            ] {
                let found = share(host, name, "10.98.0.16");
                assert!(expected.contains(&found), "{}: {name}: {found}", host.name);
            }
        });
        assert_eq!(["equal.service", "kept.service"].map(|name| share(oak, name, "10.98.0.16")), [100; 2]);
        let paste = "lictor explain equal | grep -o 'lictor {.*}' >/etc/lictor.d/more.hcl; lictor reload";
        hosts[3].sh(paste).success();
        assert!(share(&hosts[3], "equal.service", "10.98.0.16") <= 85);

        // More lookups wait for a dead domain than the agent allows for one client.
        oak.sh("for n in $(seq 300); do getent ahostsv4 dead.$n.corp. >/dev/null 2>&1 & sleep 0.01; getent ahostsv4 good.$n.corp.; done").success();

        // A host from an earlier version lacks the key.
        oak.sh("sed -i /host_port/d /etc/lictor.d/lictor.hcl; lictor reload").success();
        assert_eq!(share(oak, "canary.service", "10.98.0.16"), 100);
        oak.wait_for("lictor status", "lictor.dns.host_port");
        oak.sh("echo 'lictor { dns { spread = true } }' >/etc/lictor.d/more.hcl; lictor reload").success();
        assert!(share(oak, "equal.service", "10.98.0.16") <= 85);
    });
}

#[test]
fn init_and_status_test_the_way_that_programs_take() {
    Lab::run(|lab| {
        let _name_server = lab.name_server(COMPANY, "192.0.2.9");
        let mut hosts = [
            lab.add("oak", Kind::Resolved, 1),
            lab.add("ash", Kind::Dnsmasq, 2),
            lab.add("elm", Kind::Static, 3),
        ];
        lab.offer(COMPANY, &[(1, 1)]);
        boot(&mut hosts);
        let [oak, ash, elm] = &hosts;
        on_all(&hosts, |host| drop(host.sh(BARE).success()));

        // systemd-resolved has a global server, and is restarted later.
        oak.sh(&format!(
            "echo DNS={COMPANY} >>/etc/systemd/resolved.conf; systemctl restart systemd-resolved"
        ))
        .success();
        oak.sh("lictor init -advertise-wan 192.0.2.77; systemctl restart systemd-resolved; ! test -e /etc/dnssec-trust-anchors.d").success();
        oak.sh("getent hosts oak.node.consul; lictor members -wan | grep 192.0.2.77").success();

        // dnsmasq runs, but the host does not ask it. Then it is only installed.
        let init = format!("lictor init '{}'", invite(oak, ""));
        ash.sh("systemctl start dnsmasq").success();
        assert_fails(&ash.sh(&init), &["dnsmasq runs on this host, but its programs ask 10.98.0.254"]);
        ash.sh(&format!("systemctl disable --now dnsmasq; {init}")).success();
        ash.sh("getent hosts oak.node.consul; ! pgrep dnsmasq").success();

        // The network is closed, and the shell looks like one for musl.
        elm.sh("echo nameserver 10.98.0.253 >/etc/resolv.conf; (cat /bin/dash; echo /lib/ld-musl-x) >/bin/new; chmod +x /bin/new; mv /bin/new /bin/sh").success();
        let joined = elm.sh(&format!("lictor init '{}'", invite(oak, "")));
        assert!(joined.is_success() && joined.stderr.contains("uses musl"), "{joined:?}");

        // A network namespace takes the place of a container. It asks the address in the file of the engine.
        on_all([oak, ash], |host| {
            host.sh("ln -s /bin/true /usr/bin/dockerd; mkdir /etc/docker; echo '{\"debug\": true}' >/etc/docker/daemon.json").success();
            assert!(
                host.sh("lictor dns install -containers -apply").success().contains("can read all names")
            );
            host.sh("ip netns add box; ip link add docker0 type veth peer name eth0 netns box; ip address add 172.17.0.1/16 dev docker0
                ip link set docker0 up; ip -n box address add 172.17.0.2/16 dev eth0; ip -n box link set eth0 up
                ip -n box route add default via 172.17.0.1; echo nameserver $(grep -o '169[0-9.]*' /etc/docker/daemon.json) >/run/box").success();
            let lookups =
                "mount --bind /run/box /etc/resolv.conf; getent -s dns hosts oak.node.consul example.com";
            host.wait_for(
                &format!("nsenter --net=/run/netns/box unshare -m sh -ec '{lookups}'"),
                "192.0.2.9",
            );
            host.sh("! getent ahosts $(hostname) | grep 169.254.86.53").success();
            host.sh("lictor dns install -containers -undo; getent hosts oak.node.consul").success();
            assert_eq!(host.sh("xargs </etc/docker/daemon.json").success(), "{ debug: true }\n");
        });

        oak.sh("resolvectl revert lictor").success();
        ash.sh(&format!("echo nameserver {COMPANY} >/etc/resolv.conf")).success();
        assert_fails(&elm.sh("getent hosts example.com"), &[]);
        for problem in
            ["the first name server in /etc/resolv.conf is", "10.98.0.253:53", "`getent hosts c0000201"]
        {
            oak.wait_for("! lictor status", problem);
        }
        let _repaired = lab.name_server(PUBLIC, "192.0.2.9");
        on_all([oak, ash], |host| drop(host.sh("lictor init; getent hosts oak.node.consul").success()));
        oak.wait_for("lictor status", "healthy");

        // A host with containers leaves, and returns behind a dnsmasq that binds each of its addresses.
        let reset = ash.sh("lictor dns install -containers -apply; lictor reset -yes");
        assert!(reset.is_success() && !reset.text().contains("has not confirmed"), "{reset:?}");
        ash.sh(&format!(
            "printf 'bind-interfaces\\nserver={COMPANY}\\n' >>/etc/dnsmasq.conf; echo nameserver 127.0.0.1 >/etc/resolv.conf
             systemctl start dnsmasq; lictor init '{}'; lictor dns install -containers -apply; systemctl restart dnsmasq",
            invite(oak, "")
        ))
        .success();
        write(
            oak,
            "PUT",
            "catalog/register",
            &json!({"Node": "db", "Address": "db.example.com", "Service": {"Service": "db"}}),
        );
        ash.wait_for("getent ahostsv4 db.service.consul", "192.0.2.9");
    });
}
