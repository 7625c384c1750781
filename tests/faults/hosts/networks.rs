//! The networks of `docs/setup/networks.md`, except the one LAN that all other tests use.

use super::{
    BARE, PACKAGE, WEB, add_drop_in, assert_fails, boot, invite,
    kind::Kind,
    lab::{Host, Lab, on_all},
    packages,
};
use crate::{
    network::shell,
    support::{installed, piped, run},
};

const NAME_SERVER: &str = "10.98.0.254";

/// Replaces the address of a host that is off by these lines of `eth0.network`.
fn set_network(host: &Host, lines: &str) {
    let file = host.root().join("etc/systemd/network/eth0.network");
    std::fs::write(file, format!("[Match]\nName=eth0\n[Network]\n{lines}\n")).unwrap();
}

/// Gives hosts that are off only a public address, and boots them.
fn boot_in_public(hosts: &mut [Host]) {
    shell("ip address add 198.51.100.254/24 dev hub");
    for host in &*hosts {
        set_network(host, &format!("Address=198.51.100.{}/24\nGateway=198.51.100.254", host.number));
    }
    boot(hosts);
    on_all(&*hosts, |host| drop(host.sh(PACKAGE).success()));
}

/// Runs and registers a web server under this name.
fn publish(host: &Host, name: &str) {
    host.sh(&format!("{WEB}; sed s/web/{name}/ /run/web.hcl >/etc/lictor.d/{name}.hcl; lictor reload"))
        .success();
}

/// Waits until a program gets this address for a name, and an answer from there.
#[track_caller]
fn reach(host: &Host, name: &str, address: &str) {
    host.wait_for(
        &format!("curl -sS -m 3 -w ' %{{remote_ip}}.' {name}.consul:8080"),
        &format!("hello {address}."),
    );
}

/// Returns the TCP listeners for other hosts.
fn listeners(host: &Host) -> String {
    host.sh("ss -Hltnp | grep lictor | tr -s ' ' | cut -d' ' -f4 | grep -v ^127 | sort | xargs")
        .success()
        .trim()
        .into()
}

/// Connects two hosts with WireGuard. They get 100.64.0.1 and 100.64.0.2.
fn connect_tunnel(hosts: &[Host; 2]) {
    let keys = hosts.each_ref().map(|host| host.sh("wg genkey | tee /root/key | wg pubkey").success());
    for (own, other) in [(1, 2), (2, 1)] {
        let key = keys[other - 1].trim();
        hosts[own - 1]
            .sh(&format!(
                "umask 077; cat >/etc/wireguard/wg0.conf <<END
[Interface]
Address = 100.64.0.{own}/24
ListenPort = 51820
MTU = 1280
PrivateKey = $(cat /root/key)
[Peer]
PublicKey = {key}
Endpoint = 198.51.100.{other}:51820
AllowedIPs = 100.64.0.{other}/32
END
                systemctl enable --now wg-quick@wg0"
            ))
            .success();
    }
}

/// Adds a unit for each target, which looks `web` up before the tunnel starts.
const EARLY_LOOKUPS: &str = r"for target in network-online nss-lookup; do
printf '[Unit]\nAfter=%s.target\nBefore=wg-quick@wg0.service\n[Service]\nType=oneshot\nRemainAfterExit=yes\nStandardOutput=file:/run/%s.found
ExecStart=-getent hosts web.service.consul\n[Install]\nWantedBy=multi-user.target\n' $target $target >/etc/systemd/system/after-$target.service
systemctl enable after-$target; done";

#[test]
fn hosts_on_an_overlay_boot_before_their_tunnel() {
    Lab::run(|lab| {
        let _name_server = lab.name_server(NAME_SERVER, "192.0.2.9");
        let mut hosts = [lab.add("oak", Kind::Networks, 1), lab.add("ash", Kind::Networks, 2)];
        boot_in_public(&mut hosts);
        connect_tunnel(&hosts);
        let [oak, ash] = &hosts;
        assert_fails(&oak.sh("lictor init"), &["100.64.0.1 on wg0", "Choose one with -bind"]);
        oak.sh("lictor init -bind 100.64.0.1").success();
        let invitation = invite(oak, "");
        assert!(invitation.contains("100.64.0.1:8300"), "{invitation}");
        ash.sh("systemctl stop wg-quick@wg0").success();
        assert_fails(&ash.type_line("sudo lictor init -", &invitation), &["no route", "VPN"]);
        ash.type_line("sudo systemctl start wg-quick@wg0; sudo lictor init -", &invitation).success();
        on_all(&hosts, |host| {
            publish(host, "web");
            host.sh(EARLY_LOOKUPS).success();
        });
        let wait_for_both = |hosts: &[Host]| {
            on_all(hosts, |host| host.wait_for("getent hosts web.service.consul | grep -c 100.64.0", "2"));
        };
        wait_for_both(&hosts);

        for (at, loses_power) in [(1, false), (1, true), (0, false)] {
            let host = &mut hosts[at];
            if loses_power {
                // A restart stores the replica, in which the instance of this host is healthy.
                host.sh("systemctl restart lictor").success();
                host.lose_power();
                host.set_link(true);
            } else {
                host.power_off();
            }
            host.boot();
            host.wait_for("systemctl is-active wg-quick@wg0", "");
            let found =
                host.sh("cat /run/network-online.found /run/nss-lookup.found | cut -d' ' -f1").success();
            assert_eq!(found, format!("100.64.0.{}\n", 2 - at).repeat(2), "{}", host.journal());
            host.sh(WEB).success();
            wait_for_both(&hosts);
        }

        // An earlier manual has advised this line.
        let [oak, ash] = &mut hosts;
        add_drop_in(ash, "lictor", "[Unit]\nAfter=wg-quick@wg0.service");
        ash.power_off();
        ash.boot();
        ash.wait_for("lictor status", "(After=wg-quick@wg0.service); delete that line");
        ash.sh(&format!("{WEB}; rm /etc/lictor.d/web.hcl; systemctl revert lictor")).success();
        publish(ash, "far");
        reach(oak, "far.service", "100.64.0.2");
        reach(ash, "web.service", "100.64.0.1");
        assert!(!ash.sh("lictor status").stdout.contains("delete that line"));
        assert!(!ash.journal().contains("ordering cycle"));

        ash.sh("systemctl stop wg-quick@wg0").success();
        ash.wait_for("! lictor status", "the address 100.64.0.2 is missing on the interface wg0");
    });
}

#[test]
fn hosts_with_two_cards_open_only_the_ports_for_other_datacenters_on_the_public_one() {
    Lab::run(|lab| {
        let _name_server = lab.name_server(NAME_SERVER, "192.0.2.9");
        let mut hosts = [lab.add("oak", Kind::Static, 1), lab.add("elm", Kind::Static, 2)];
        boot_in_public(&mut hosts);
        shell("ip link add eth1 netns host1 type veth peer name eth1 netns host2");
        on_all(&hosts, |host| {
            host.sh(&format!(
                "ip address add 10.1.0.{}/24 dev eth1; ip link set eth1 up
                ip link add docker0 type bridge; ip address add 172.17.0.1/16 dev docker0; ip link set docker0 up",
                host.number
            ))
            .success();
        });
        let [oak, elm] = &hosts;
        oak.sh("lictor init -bind 10.1.0.1").success();
        let invitation = invite(oak, "-server");
        assert_fails(
            &elm.type_line("sudo lictor init -advertise 198.51.100.2 -", &invitation),
            &["use -bind"],
        );
        elm.type_line("sudo lictor init -advertise-wan 198.51.100.2 -", &invitation).success();
        assert_eq!(listeners(elm), "0.0.0.0:8300 0.0.0.0:8302 10.1.0.2:8301 10.1.0.2:8501");

        on_all(&hosts, |host| {
            host.sh(&format!(
                r#"echo 'advertise_addr_ipv6 = "fd00::{}"
                addresses {{ dns = "127.0.0.1 {{{{ GetAgentIP }}}}" }}' >/etc/lictor.d/more.hcl"#,
                host.number
            ))
            .success();
        });
        hosts.iter().for_each(|host| drop(host.sh("systemctl restart lictor").success()));
        assert_eq!(listeners(oak), "10.1.0.1:8300 10.1.0.1:8301 10.1.0.1:8302 10.1.0.1:8501 10.1.0.1:8600");
        assert_eq!(listeners(elm), "0.0.0.0:8300 0.0.0.0:8302 10.1.0.2:8301 10.1.0.2:8501 10.1.0.2:8600");
        publish(elm, "web");
        oak.wait_for("getent hosts elm.node.consul", "fd00::2");
        oak.wait_for("curl -sS -4 -w ' %{remote_ip}' web.service.consul:8080", "hello 10.1.0.2");
    });
}

#[test]
fn init_names_the_ports_that_a_host_firewall_blocks() {
    Lab::run(|lab| {
        let _name_server = lab.name_server(NAME_SERVER, "192.0.2.9");
        let mut hosts = [lab.add("oak", Kind::Static, 1), lab.add("elm", Kind::Networks, 2)];
        boot(&mut hosts);
        let [oak, elm] = &hosts;
        oak.sh(&format!("{BARE}; lictor init")).success();
        elm.sh(&format!("{BARE}; ufw --force enable; systemctl restart ufw")).success();

        let invitation = invite(oak, "-server");
        let blocked = ["10.98.0.2, TCP port 8300: no response", "10.98.0.2, TCP port 8301", "Allow incoming"];
        assert_fails(&elm.type_line("sudo lictor init -", &invitation), &blocked);
        assert!(!oak.sh("lictor members").success().contains("elm"));
        elm.sh("ufw allow from 10.98.0.0/24 to any port 8300:8302 proto tcp
            ufw allow from 10.98.0.0/24 to any port 8301:8302 proto udp
            ufw allow from 10.98.0.0/24 to any port 8080 proto tcp")
            .success();
        elm.type_line("sudo lictor init -", &invitation).success();
        publish(elm, "web");
        reach(oak, "web.service", "10.98.0.2");

        // A host that works is not tested again.
        elm.sh("ufw delete allow from 10.98.0.0/24 to any port 8300:8302 proto tcp; lictor init").success();
    });
}

/// Puts the host with the number 2 behind a router, which has the address 10.98.0.50 on the switch.
const ROUTER: &str = "ip netns add router; ip link set port2 netns router
    ip link add uplink type veth peer name eth0 netns router; ip link set uplink master hub up
    ip netns exec router sh -ec 'ip address add 10.98.0.50/24 dev eth0; ip link set eth0 up
        ip address add 192.168.7.254/24 dev port2; ip link set port2 up; echo 1 >/proc/sys/net/ipv4/ip_forward
        nft \"add table ip nat; add chain ip nat in { type nat hook prerouting priority -100; }
            add chain ip nat out { type nat hook postrouting priority 100; }; add rule ip nat out oifname eth0 masquerade\"'";

/// Lets the router forward these ports for TCP and UDP.
fn forward(ports: &str) {
    let rule = format!("iifname eth0 meta l4proto {{ tcp, udp }} th dport {{ {ports} }} dnat to 192.168.7.2");
    shell(&format!("ip netns exec router nft 'flush chain ip nat in; add rule ip nat in {rule}'"));
}

#[test]
fn host_and_datacenter_behind_nat_join_once_their_ports_are_forwarded() {
    Lab::run(|lab| {
        let _name_server = lab.name_server(NAME_SERVER, "192.0.2.9");
        let mut hosts = [lab.add("oak", Kind::Static, 1), lab.add("far", Kind::Static, 2)];
        shell(ROUTER);
        set_network(&hosts[1], "Address=192.168.7.2/24\nGateway=192.168.7.254");
        boot(&mut hosts);
        let [oak, far] = &hosts;
        oak.sh(&format!("{BARE}; lictor init")).success();
        far.sh(BARE).success();

        let invitation = invite(oak, "");
        let init =
            |flags: &str, invitation: &str| far.type_line(&format!("sudo lictor init {flags} -"), invitation);
        let advice =
            ["192.168.7.2, TCP port 8301", "sees this host at 10.98.0.50", "`-advertise 10.98.0.50`", "VPN"];
        assert_fails(&init("", &invitation), &advice);
        assert_fails(
            &init("-advertise 10.98.0.50", &invitation),
            &["10.98.0.50, TCP port 8301: connection refused"],
        );
        assert_fails(&init("-advertise 10.98.0.1", &invitation), &["another host or program answers there"]);
        forward("8301, 8080");
        init("-advertise 10.98.0.50", &invitation).success();
        assert_eq!(listeners(far), "192.168.7.2:8301 192.168.7.2:8501");
        publish(far, "web");
        reach(oak, "web.service", "10.98.0.50");
        far.sh("lictor reset -yes").success();

        let invitation = invite(oak, "-datacenter dc2");
        let advice =
            ["192.168.7.2, TCP port 8300", "192.168.7.2, TCP port 8302", "`-advertise-wan 10.98.0.50`"];
        assert_fails(&init("", &invitation), &advice);
        forward("8300, 8302, 8080");
        init("-advertise-wan 10.98.0.50", &invitation).success();
        oak.wait_for("getent hosts web.service.dc2.consul", "192.168.7.2");
        oak.sh("echo 'translate_wan_addrs = true' >/etc/lictor.d/wan.hcl; lictor reload").success();
        reach(oak, "web.service.dc2", "10.98.0.50");
    });
}

#[test]
fn host_joins_servers_of_the_release_without_a_test_of_the_way_back() {
    if !packages::add_previous() {
        return;
    }
    Lab::run(|lab| {
        let _name_server = lab.name_server(NAME_SERVER, "192.0.2.9");
        let mut hosts = [lab.add("oak", Kind::Static, 1), lab.add("ash", Kind::Static, 2)];
        boot(&mut hosts);
        let [oak, ash] = &hosts;
        oak.sh("dpkg -i /packages/previous.deb; lictor init").success();
        ash.sh(&format!("{BARE}; lictor init '{}'; getent hosts oak.node.consul", invite(oak, ""))).success();
    });
}

#[test]
fn programs_choose_the_same_address_as_before_init() {
    let Some(hazelcast) = installed("clients/hazelcast") else { return };
    Lab::run(|lab| {
        let _name_server = lab.name_server(NAME_SERVER, "192.0.2.9");
        let mut hosts = [lab.add("oak", Kind::Resolved, 1), lab.add("ash", Kind::Resolved, 2)];
        shell("ip netns exec host2 sh -c 'echo 1 >/proc/sys/net/ipv6/conf/all/disable_ipv6'");
        set_network(&hosts[1], "DHCP=ipv4\nLinkLocalAddressing=no\nIPv6AcceptRA=no");
        lab.offer(NAME_SERVER, &[(1, 1), (2, 2)]);
        boot(&mut hosts);
        on_all(&hosts, |host| {
            let address = format!("10.98.0.{}", host.number);
            // These programs need only the network of the host.
            let in_network = |words: &[&str]| {
                run(piped("nsenter").arg(format!("--net=/run/netns/host{}", host.number)).args(words))
            };
            let libraries = format!("{0}:{0}/*", hazelcast.display());
            let chosen = || in_network(&["java", "-cp", &libraries, "Client"]).stdout;
            assert_eq!(chosen().trim(), address);

            host.sh(&format!("{BARE}; lictor init; getent hosts consul.service.consul")).success();
            assert_eq!(chosen().trim(), address);
            let listed = host.sh("getent ahostsv4 $(hostname) | cut -d' ' -f1 | uniq").success();
            assert_eq!(listed, format!("{address}\n169.254.86.54\n"));
            // It binds its sockets before it forks, and the daemon ends with its process namespace.
            let dnsmasq = "unshare --pid --fork dnsmasq -C /dev/null --pid-file= --bind-interfaces --port=5300 --no-resolv";
            in_network(&Vec::from_iter(dnsmasq.split(' '))).success();

            host.sh("lictor reset -yes -force").success();
            assert!(!host.sh("ip -4 route show table all").success().contains("192.0.0.8"));
        });
    });
}
