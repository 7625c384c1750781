//! The mistake of one program, or in one file, does no harm to the other services of its host.

use super::{
    WEB, add_drop_in, api, assert_fails,
    lab::{Host, Lab},
    server_and_client,
};

const COPY: &str = "/etc/lictor.d/keys/known/last-config.json";

/// Sends blocking queries from the unit `watcher`, which keeps their connections open.
fn hold_queries(host: &Host, token: &str, count: usize) {
    host.sh(&format!(
        r#"cat >/run/watcher <<'END'
for number in $(seq {count}); do
    exec {{socket}}<>/dev/tcp/127.0.0.1/8500
    printf 'GET /v1/kv/%s?index=999999 HTTP/1.1\r\nHost: a\r\nX-Consul-Token: {token}\r\n\r\n' $number >&$socket
done
touch /run/sent; exec sleep infinity
END
        systemctl stop 'watcher.*'; rm -f /run/sent; systemd-run -q -u watcher bash /run/watcher"#
    ))
    .success();
    host.wait_for("test -e /run/sent", "");
}

#[test]
fn blocking_queries_leave_room_for_heartbeats_and_commands() {
    Lab::run(|lab| {
        let _name_server = lab.name_server("10.98.0.254", "192.0.2.9");
        let [oak, ash] = &server_and_client(lab);
        let api = api(oak);
        let token = oak.sh("printf %s $(cat /etc/lictor.d/keys/admin.token)").success();
        let heartbeat = format!("{api}/agent/check/pass/service:db -X PUT");
        let blocking_query = format!("{api}/catalog/nodes'?index=999999&wait=10ms'");
        add_drop_in(ash, "lictor", "[Service]\nLimitNOFILE=1024");
        ash.sh(r#"echo 'service { name = "db" check { ttl = "1h" } }' >/etc/lictor.d/db.hcl; systemctl restart lictor"#).success();

        hold_queries(ash, &token, 210);
        ash.sh(&format!("{heartbeat}; {blocking_query}; lictor status -wait 30s")).success();

        hold_queries(ash, &token, 520);
        ash.sh(&format!("{heartbeat}; lictor lock -token {token} job true")).success();
        for host in [ash, oak] {
            host.wait_for(
                "! lictor status",
                "127.0.0.1 has 512 connections, which is half of the limit of open files",
            );
        }
        ash.wait_for("journalctl -u lictor -p warning", "the HTTP API refuses requests");

        ash.sh("echo 'limits { http_max_conns_per_client = 200 }' >/etc/lictor.d/limit.hcl; systemctl reload lictor").success();
        ash.wait_for(&format!("! {heartbeat}"), "429");
        oak.wait_for("! lictor status", "has 200 connections, which is limits.http_max_conns_per_client");
    });
}

#[test]
fn broken_and_purged_files_take_no_service_out() {
    Lab::run(|lab| {
        let _name_server = lab.name_server("10.98.0.254", "192.0.2.9");
        let [oak, mut ash] = server_and_client(lab);
        ash.sh(&format!("{WEB}; cp /run/web.hcl /etc/lictor.d; lictor reload")).success();
        assert_eq!(ash.sh(&format!("stat -c '%U %a' {COPY}")).success(), "lictor 600\n");

        ash.sh(r#"cd /etc/lictor.d; echo 'service { name = "db" prot = 1 }' >db.hcl; echo 'service { name = "new" }' >new.hcl"#).success();
        ash.power_off();
        ash.boot();
        for host in [&ash, &oak] {
            host.wait_for("getent hosts web.service.consul", "10.98.0.2");
            host.wait_for("lictor status | grep 'no later edit is in force'", "/etc/lictor.d/db.hcl:1");
            assert_fails(&host.sh("getent hosts new.service.consul"), &[]);
        }
        for command in ["validate", "init", "reset -yes", "agent -config-dir=/etc/lictor.d"] {
            assert_fails(&ash.sh(&format!("lictor {command}")), &["db.hcl:1", "invalid config key"]);
        }
        ash.sh("rm /etc/lictor.d/db.hcl; systemctl reload lictor").success();
        oak.wait_for("lictor status && getent hosts new.service.consul", "10.98.0.2");

        for host in [&ash, &oak] {
            host.sh("mv /etc/lictor.d/secrets.hcl /root").success();
            let validated = host.sh("lictor validate");
            assert!(validated.is_success() && validated.stderr.contains("found no token"), "{validated:?}");
            assert_fails(&host.sh("lictor reload"), &["found no token", "lictor init"]);
            assert_fails(&host.sh("systemctl reload lictor"), &[]);
            host.sh(
                "getent hosts web.service.consul; systemctl restart lictor; getent hosts web.service.consul",
            )
            .success();
            host.sh("lictor init; diff /root/secrets.hcl /etc/lictor.d/secrets.hcl; lictor status -wait 30s")
                .success();
        }

        for (key, advice) in [("domain", "alt_domain = \"other\""), ("datacenter", "lictor reset")] {
            let validated =
                ash.sh(&format!("echo '{key} = \"other\"' >/etc/lictor.d/more.hcl; lictor validate"));
            assert!(validated.is_success() && validated.stderr.contains(advice), "{validated:?}");
        }
        ash.sh(&format!(
            "rm /etc/lictor.d/more.hcl; lictor reset -yes; test ! -e {COPY} -a ! -e /var/lib/lictor"
        ))
        .success();
    });
}

/// `forwarded` is reached through DNAT, `hidden` is not, and `mistyped` has a wrong port.
const PORTS: &str = r#"ip address add 10.99.0.1/32 dev lo
systemd-run -q systemd-socket-activate -l 10.99.0.1:7001 -l 127.0.0.1:7002 -a true
nft 'add table ip n; add chain ip n out { type nat hook output priority -100; }; add rule ip n out tcp dport 7001 dnat to 10.99.0.1'
cat >/etc/lictor.d/ports.hcl <<END
services { name = "forwarded" port = 7001 check { tcp = "10.98.0.1:7001" interval = "1s" } }
services { name = "hidden" port = 7002 check { tcp = "127.0.0.1:7002" interval = "1s" } }
services { name = "mistyped" port = 7003 check { tcp = "127.0.0.1:7002" interval = "1s" } }
services { name = "edited" check { tcp = "127.0.0.1:7004" interval = "1s" } }
END
lictor reload"#;

#[test]
fn status_is_right_about_published_ports_and_edited_checks() {
    Lab::run(|lab| {
        let _name_server = lab.name_server("10.98.0.254", "192.0.2.9");
        let [oak, ash] = &server_and_client(lab);
        oak.sh(PORTS).success();
        ash.wait_for("! lictor status", "127.0.0.1:7004");
        oak.sh("sed -i s/7004/7005/ /etc/lictor.d/ports.hcl; lictor reload").success();
        ash.wait_for("! lictor status", "127.0.0.1:7005");

        ash.wait_for("! lictor status", "hidden is published at 10.98.0.1:7002");
        assert!(!ash.sh("lictor status").stdout.contains("forwarded is published"));
        oak.sh("sed -i '/hidden\\|edited/d' /etc/lictor.d/ports.hcl; lictor reload").success();
        ash.wait_for("lictor status", "mistyped is published at 10.98.0.1:7003, but is checked at port 7002");
    });
}
