//! lictor does no harm to its host: to its own name, its boot and its shutdown, and the requests of its programs.

use super::{
    BARE, PACKAGE, WEB, add_drop_in, api, assert_fails, boot, invite,
    kind::Kind,
    lab::{Host, Lab, on_all},
    packages, save_own_view, server_and_client, wait_for_own_view,
};

const NAME_SERVER: &str = "10.98.0.254";

/// Repeats a line in the background until [`end_loop`], and logs whether it has succeeded.
pub fn start_loop(host: &Host, name: &str, line: &str) {
    host.sh(&format!(
        "cat >/run/{name}.sh <<'END'
until test -e /run/{name}.end; do if ({line}) >/dev/null; then echo ok; else date +failed@%s; fi; sleep 0.02; done
END
        systemd-run -q -u {name} -p StandardOutput=append:/run/{name}.log sh /run/{name}.sh"
    ))
    .success();
    wait_for_rounds(host, name, 1);
}

fn wait_for_rounds(host: &Host, name: &str, count: usize) {
    let rounds = format!("$(cat /run/{name}.log | wc -l)");
    let target = host.sh(&format!("echo $(({rounds} + {count}))")).stdout;
    host.wait_for(&format!("test {rounds} -ge {target}"), "");
}

/// Ends a loop, and checks that each round has succeeded.
#[track_caller]
pub fn end_loop(host: &Host, name: &str) {
    host.wait_for(&format!("touch /run/{name}.end; ! systemctl is-active {name}"), "");
    let results = host.sh(&format!("sort -u /run/{name}.log")).success();
    let log = results.lines().find_map(|line| line.strip_prefix("failed@")).map(|secs| {
        host.sh(&format!("journalctl -u lictor -o short-unix -S @$(({secs} - 5)) -U @$(({secs} + 2))")).text()
    });
    assert_eq!(results, "ok\n", "{name} on {}\n{}", host.name, log.unwrap_or_default());
}

#[test]
fn upgrade_keeps_the_own_name_and_the_address_for_containers() {
    if !packages::add_previous() {
        return;
    }
    Lab::run_first(|lab| {
        let _name_server = lab.name_server(NAME_SERVER, "192.0.2.9");
        let mut hosts = [lab.add("oak", Kind::Resolved, 1), lab.add("ash", Kind::ResolvedWithoutStub, 2)];
        lab.offer(NAME_SERVER, &[(1, 1), (2, 2)]);
        boot(&mut hosts);
        // Without the stub, only programs that use the D-Bus interface get the host's name from systemd-resolved.
        let own_addresses = "resolvectl query -4 $(hostname)";
        let as_container =
            "unshare -m sh -ec 'mount --bind /root/box /etc/resolv.conf; getent hosts consul.service.consul'";
        on_all(&hosts, |host| {
            save_own_view(host);
            host.sh("dpkg -i /packages/previous.deb; lictor init; echo nameserver 169.254.86.53 >/root/box
                ln -s /bin/true /usr/bin/dockerd; lictor dns install -containers -apply")
                .success();
            host.wait_for(as_container, "10.98.0.");
            start_loop(host, "lookups", &format!("getent hosts consul.service.consul && {as_container}"));
            host.sh(&format!("{PACKAGE}; systemctl restart lictor; lictor init")).success();
            wait_for_rounds(host, "lookups", 5);
            end_loop(host, "lookups");
        });
        let check = |host: &Host| {
            host.wait_for(as_container, "10.98.0.");
            wait_for_own_view(host);
            assert!(!host.sh(own_addresses).success().contains("169.254.86.53"), "{}", host.name);
            assert!(!host.sh("ip address").success().contains("192.0.0.8"), "{}", host.name);
            assert!(host.sh("lictor init -format json").success().contains("\"Changed\": false"));
        };
        on_all(&hosts, check);
        on_all(&mut hosts, Host::power_off);
        boot(&mut hosts);
        on_all(&hosts, check);
    });
}

/// `app.service` looks a service up when it starts. When it stops, it sends requests until the test lets it end.
const APP: &str = r#"cat >/root/stop <<'END'
until test -e /run/stopped; do
    if getent hosts web.service.consul >/dev/null && curl -sS 127.0.0.1:9000; then echo; else echo failed; fi; sleep 0.2
done >>/run/app.log 2>&1
END
cat >/etc/systemd/system/app.service <<END
[Unit]
After=network-online.target
[Service]
RemainAfterExit=yes
ExecStart=-sh -c 'getent hosts web.service.consul >/run/first'
ExecStop=sh /root/stop
[Install]
WantedBy=multi-user.target
END
sed '/ExecStop/d; s/network-online/nss-lookup/; s/first/after-lookup/' /etc/systemd/system/app.service >/etc/systemd/system/early.service
systemctl enable early
echo 'service { name = "app" port = 1 connect { sidecar_service { proxy {
    upstreams = [{ destination_name = "web", local_bind_port = 9000 }] } } } }' >/etc/lictor.d/app.hcl
lictor reload; systemctl enable --now app lictor-sidecar@app"#;

/// A service like Docker, and a socket unit that needs the address of its host. Neither is enabled.
const LATE_UNITS: &str = r"cd /etc/systemd/system
printf '[Unit]\nAfter=network-online.target\n[Service]\nExecStart=sleep infinity\n' >late.service
printf '[Unit]\nAfter=network-online.target\n[Socket]\nListenStream=7000\n[Install]\nWantedBy=sockets.target\n' >late.socket";

#[test]
fn agent_and_sidecars_stop_after_other_units_without_an_ordering_cycle() {
    Lab::run(|lab| {
        let _name_server = lab.name_server(NAME_SERVER, "192.0.2.9");
        let [oak, mut ash] = server_and_client(lab);
        let api = api(&oak);
        oak.sh(&format!(
            "{WEB}; echo 'service {{ name = \"web\" port = 8080 connect {{ sidecar_service {{}} }} }}' >/etc/lictor.d/web.hcl
            lictor hosts -add-services web oak; lictor hosts -add-services app ash; lictor reload; systemctl start lictor-sidecar@web
            lictor intention create -token-file /etc/lictor.d/keys/admin.token app web"
        ))
        .success();
        ash.sh(&format!("{APP}\n{LATE_UNITS}")).success();

        // The drop-in of the agent, whether the socket unit is enabled, and the number of requests at the shutdown.
        for (drop_in, has_socket, requests) in [
            ("", false, 60),
            ("After=network-online.target", false, 15),
            ("Wants=late.service\nAfter=late.service", false, 15),
            ("", true, 15),
        ] {
            add_drop_in(&ash, "lictor", &format!("[Unit]\n{drop_in}"));
            ash.sh(if has_socket { "systemctl enable late.socket" } else { "true" }).success();
            ash.wait_for("curl -sS 127.0.0.1:9000", "hello");
            ash.wait_for(&format!("{api}/session/create -X PUT -d '{{\"Name\": \"holder\"}}'"), "ID");
            ash.sh("systemctl poweroff --no-block").success();
            wait_for_rounds(&ash, "app", requests);
            assert_eq!(ash.sh("head -n -1 /run/app.log | sort -u").success(), "hello\n", "{drop_in}");
            assert!(oak.sh(&format!("{api}/session/list")).success().contains("holder"), "{drop_in}");
            ash.sh("touch /run/stopped");
            ash.wait_until_off();
            oak.wait_for(&format!("{api}/session/list"), "[]");

            ash.boot();
            for unit in ["lictor", "lictor-wait-online", "lictor-stop-last", "app", "multi-user.target"] {
                ash.wait_for(&format!("systemctl is-active {unit}"), "");
            }
            if drop_in.is_empty() && !has_socket {
                ash.wait_for("cat /run/first", "10.98.0.1");
            }
            ash.wait_for("cat /run/after-lookup", "10.98.0.1");
        }
        ash.sh("systemctl is-active late.socket").success();
        let journal = ash.journal();
        assert!(journal.contains("lictor-stop-last") && !journal.contains("ordering cycle"));
    });
}

#[test]
fn boot_without_a_network_goes_on_when_the_agent_gives_up() {
    Lab::run(|lab| {
        let mut oak = lab.add("oak", Kind::Static, 1);
        oak.boot();
        oak.wait_for("ip -br address", "10.98.0.1");
        oak.sh(&format!("{BARE}; lictor init -no-dns")).success();
        oak.power_off();
        oak.boot_without_link();
        // This would fail if the unit ran into its own time limit.
        oak.sh("systemctl start --job-mode=ignore-requirements lictor-wait-online").success();
        oak.wait_for(
            "systemctl is-active multi-user.target && systemctl show -p StatusText lictor",
            "waits for an address",
        );
    });
}

#[test]
fn restarts_fail_no_request_with_a_script_check_and_only_one_server() {
    Lab::run_first(|lab| {
        let _name_server = lab.name_server(NAME_SERVER, "192.0.2.9");
        let [oak, ash] = &server_and_client(lab);
        let resources = ash
            .sh("systemctl show -p CPUWeight -p MemoryLow -p OOMScoreAdjust lictor | sort | xargs")
            .success();
        let usual = ash.sh("systemctl show -p OOMScoreAdjust systemd-resolved").success();
        assert_eq!(resources, format!("CPUWeight=200 MemoryLow=67108864 {usual}"));

        ash.sh(r#"echo 'enable_local_script_checks = true
            service { name = "db" check { args = ["sleep", "3"], interval = "1s" } }' >/etc/lictor.d/db.hcl
            systemctl restart lictor"#)
            .success();
        oak.wait_for("getent hosts db.service.consul", "10.98.0.2");
        start_loop(oak, "lookups", "getent hosts db.service.consul");
        for _ in 0..2 {
            ash.wait_for("pgrep -fx 'sleep 3' && systemctl restart lictor", "");
            wait_for_rounds(oak, "lookups", 30);
        }
        end_loop(oak, "lookups");

        let api = api(oak);
        let requests = [
            ("writes", format!("{api}/kv/a -X PUT -d $(date +%N)")),
            ("reads", format!("{api}/kv/a")),
            ("keys", format!("{api}/kv/a'?index=999999&wait=1s'")),
            ("health", format!("{api}/health/service/db'?index=999999&wait=1s'")),
        ];
        requests.iter().for_each(|(name, line)| start_loop(ash, name, line));
        add_drop_in(oak, "lictor", "[Service]\nExecStartPre=sleep 1");
        for _ in 0..3 {
            oak.sh("systemctl restart lictor").success();
            requests.iter().for_each(|(name, _)| wait_for_rounds(ash, name, 1));
        }
        requests.iter().for_each(|(name, _)| end_loop(ash, name));
    });
}

#[test]
fn needrestart_leaves_the_agent_alone() {
    Lab::run(|lab| {
        let _name_server = lab.name_server(NAME_SERVER, "192.0.2.9");
        let mut hosts = [lab.add("oak", Kind::Needrestart, 1), lab.add("ash", Kind::Needrestart, 2)];
        boot(&mut hosts);
        on_all(hosts.iter().zip([&format!("{PACKAGE} --reinstall"), BARE]), |(host, install)| {
            let process = || host.sh("systemctl show -p MainPID lictor").success();
            // Ubuntu uses this mode.
            host.sh(&format!("echo '$nrconf{{restart}} = \"a\";' >/etc/needrestart/conf.d/auto.conf; {install}; lictor init")).success();
            let before = process();
            host.sh(&format!("{install}; needrestart -l")).success();
            assert_eq!(process(), before, "{install}");
            host.sh("rm /etc/needrestart/conf.d/lictor*; needrestart -l").success();
            assert_ne!(process(), before, "only the rule prevents the restart");
        });
    });
}

#[test]
fn init_works_without_cap_net_admin_and_beside_an_own_rule_for_dnsmasq() {
    Lab::run(|lab| {
        let _name_server = lab.name_server(NAME_SERVER, "192.0.2.9");
        let mut hosts = [lab.add("oak", Kind::Resolved, 1), lab.add("ash", Kind::Dnsmasq, 2)];
        hosts[0].may_change_network = false;
        hosts.iter_mut().for_each(Host::boot);
        let [oak, ash] = &hosts;
        // The manager of such a container sets its network up.
        oak.sh("ip link set lo up; ip address add 10.98.0.1/24 dev eth0; ip link set eth0 up").success();
        oak.wait_for(&format!("resolvectl dns eth0 {NAME_SERVER}; getent hosts example.com"), "192.0.2.9");
        oak.sh(&format!(
            "{BARE}; lictor init -domain corp.test; getent hosts oak.node.corp.test example.com"
        ))
        .success();
        oak.sh("test -e /etc/systemd/resolved.conf.d/lictor.conf; ! ip link show lictor").success();

        // The second rule would be a loop if the agent resolved outside names for dnsmasq.
        ash.sh(&format!(
            "printf 'server=%s\\n' /corp.test/127.0.0.1#8600 /back.test/127.0.0.1#8600 {NAME_SERVER} >/etc/dnsmasq.d/own.conf
            echo nameserver 127.0.0.1 >/etc/resolv.conf; systemctl restart dnsmasq; {BARE}; lictor init -no-dns '{}'",
            invite(oak, "")
        ))
        .success();
        ash.sh(r#"echo 'services { name = "db" address = "db.example.com" }
            services { name = "back" address = "db.back.test" }' >/etc/lictor.d/db.hcl; lictor reload"#)
            .success();
        ash.wait_for("getent ahostsv4 db.service.corp.test", "192.0.2.9");
        assert_fails(&ash.sh("getent ahostsv4 back.service.corp.test"), &[]);
        for name in ["db.example.com.", "db.back.test."] {
            assert!(ash.sh(&format!("lictor explain {name}")).text().contains("REFUSED"), "{name}");
        }
        ash.sh("getent ahostsv4 db.service.corp.test; lictor status").success();

        // Programs still need that dnsmasq while they stop.
        ash.sh("echo 'for round in $(seq 20); do sleep 0.2; getent hosts oak.node.corp.test; done >/root/found' >/root/stop
            systemd-run -q -p After=network-online.target -p Before=multi-user.target -p 'ExecStop=sh /root/stop' sleep infinity").success();
        hosts[1].power_off();
        let found = std::fs::read_to_string(hosts[1].root().join("root/found")).unwrap();
        assert_eq!(found.matches("10.98.0.1").count(), 20);
    });
}
