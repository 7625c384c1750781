//! Restarts, upgrades and reboots under steady requests. The judge is whether each request reaches its server.

mod benchmark;
mod fleet;
mod playbook;

use std::fs;

use self::fleet::{Fleet, Product, now};
use super::{BARE, add_drop_in, assert_fails, boot, kind::Kind, lab::Lab, packages};
use crate::support::repository;

/// A unit that stops only when the test lets it. The server on which its session depends stops after it.
const HOLDER: &str = "systemd-run -q -u holder -p After=network-online.target -p After=web.service -p Before=multi-user.target \
    -p 'ExecStop=sh -c \"touch /run/stopping; until test -e /run/stopped; do sleep 0.1; done\"' sleep infinity";

/// Returns the first block of this language after a heading of the manual.
fn block(page: &str, heading: &str, language: &str) -> String {
    let text = fs::read_to_string(repository().join("docs").join(page)).unwrap();
    let rest = text.split_once(heading).unwrap().1.split_once(&format!("```{language}\n")).unwrap().1;
    rest.split_once("```").unwrap().0.into()
}

/// Returns the commands of an upgrade, without those whose comment has the text `skipped`.
fn upgrade_steps(heading: &str, skipped: &str) -> String {
    let block = block("operate/upgrade.md", heading, "console");
    let lines =
        block.lines().filter(|line| !line.contains(skipped)).filter_map(|line| line.strip_prefix("$ "));
    format!(
        "cd /packages\n{}",
        Vec::from_iter(lines).join("\n").replace("apt install", "apt install --reinstall")
    )
}

#[test]
fn upgrades_crashes_and_reboots_of_all_hosts_lose_no_request() {
    if !packages::add_previous() {
        return;
    }
    Lab::run_first(|lab| {
        let mut fleet = Fleet::start(lab, Product::Release, Kind::Resolved);
        for at in 0..fleet.hosts.len() {
            let losses =
                fleet.restart(at, &upgrade_steps("## Upgrade", "once, on the host with admin.token"));
            assert!(
                losses.on_host.is_empty() && losses.elsewhere.is_empty() && !losses.has_lost_session,
                "host {at}: {losses:?}"
            );
        }

        // A crash may lose the query that the agent has read.
        for at in 1..fleet.hosts.len() {
            let losses = fleet.restart(at, "systemctl kill --kill-who=main -s KILL lictor");
            assert!(
                losses.on_host.len() <= 1 && losses.elsewhere.is_empty() && !losses.has_lost_session,
                "host {at}: {losses:?}"
            );
        }

        // The lookup at boot must also work if the agent has to wait for its link.
        add_drop_in(&fleet.hosts[1], "lictor-link", "[Service]\nExecStartPre=sleep 3");

        let start = now();
        for at in 0..fleet.hosts.len() {
            let losses =
                fleet.restart(at, &upgrade_steps("## Upgrade", "once, on the host with admin.token"));
            assert!(!losses.has_lost_session, "host {at}");
            shut_down_with_a_slow_holder(&mut fleet, at);
            let early = fleet.boot(at, at == 2 || at == 3);
            assert!(!early.contains("failed"), "host {at}: {early}");
            assert!(fleet.failures(start).is_empty(), "host {at}: {:?}", fleet.failures(start));
        }

        // The recipe of release 0.3.0 keeps working.
        let drop_in = "[Unit]\nAfter=lictor.service\n[Service]\n\
            ExecStop=-+lictor maint -enable -service=web -reason=stopped -wait -timeout=5s\n\
            ExecStartPost=-+lictor maint -disable -service=web -wait";
        let folder = "/etc/systemd/system/web.service.d";
        let deploy = format!(
            "mkdir {folder}; echo '{drop_in}' >{folder}/lictor.conf; systemctl daemon-reload; systemctl stop web"
        );
        fleet.hosts[4].sh(&deploy).success();
        fleet.wait_for_requests(100, |_| true);
        fleet.hosts[4].sh("systemctl start web").success();
        fleet.settle(4);
        assert!(fleet.failures(start).is_empty(), "{:?}", fleet.failures(start));
        fleet.hosts[0].sh("lictor status -wait 1m").success();
    });
}

fn shut_down_with_a_slow_holder(fleet: &mut Fleet, at: usize) {
    let session = fleet.create_session(at);
    let host = &fleet.hosts[at];
    host.sh(&format!("{HOLDER}; systemctl poweroff --no-block")).success();
    host.wait_for("test -e /run/stopping", "");
    assert_fails(&fleet.other(at).sh(&format!("getent hosts {}.service.consul", host.name)), &[]);
    assert_fails(&fleet.other(at).sh("lictor status"), &["The host has shut down"]);
    assert!(fleet.has_session(at, &session), "host {at}");
    host.sh("touch /run/stopped").success();
    fleet.hosts[at].wait_until_off();
}

#[test]
fn sockets_stay_open_only_while_an_agent_will_answer() {
    Lab::run_first(|lab| {
        let _name_server = lab.name_server("10.98.0.254", "192.0.2.9");
        let mut hosts = [lab.add("oak", Kind::Static, 1)];
        boot(&mut hosts);
        let [oak] = &hosts;
        oak.sh(&format!("{BARE}; lictor init")).success();
        let sockets = "ss -Hlntue '( sport = 53 or sport = 8500 or sport = 8501 or sport = 8600 )' 2>&1 | grep -o 'ino:[0-9]*' | sort";
        let before = oak.sh(sockets).success();
        oak.sh("(until test -e /run/done; do curl -sSf -o /dev/null 127.0.0.1:8500/v1/status/leader; done) &
            for round in 1 2 3; do systemctl restart lictor; done; touch /run/done; wait $!")
            .success();
        assert_eq!(oak.sh(sockets).success(), before);

        // More queries wait than fit into a socket of the default size.
        let flood = "exec 3<>/dev/udp/127.0.0.1/53; for query in $(seq 400); do echo >&3; done";
        oak.sh(&format!("pkill -STOP -x lictor; bash -c '{flood}'; pkill -CONT -x lictor")).success();
        assert_eq!(oak.sh("ss -Hlunm sport = 53 | grep -o ',d[0-9]*' | sort -u").success(), ",d0\n");

        // A new wildcard includes the address of a kept socket.
        oak.sh("echo 'client_addr = \"0.0.0.0\"' >/etc/lictor.d/more.hcl; systemctl restart lictor")
            .success();
        oak.sh("curl -sf 10.98.0.1:8500/v1/status/leader; getent hosts consul.service.consul").success();

        for (mistake, repair) in [
            ("systemctl stop lictor", "true"),
            (
                "rm /etc/lictor.d/keys/known/last-config.json; echo '{' >/etc/lictor.d/more.hcl; ! systemctl restart lictor",
                "rm /etc/lictor.d/more.hcl",
            ),
            ("chmod -x /usr/local/bin/lictor; ! systemctl restart lictor", "chmod +x /usr/local/bin/lictor"),
        ] {
            assert_ne!(oak.sh(sockets).success(), "");
            oak.sh(mistake).success();
            oak.wait_for(&format!("! {sockets} | grep ."), "");
            oak.sh(&format!("{repair}; systemctl restart lictor")).success();
        }

        // Debian's Redis listens like this.
        oak.sh("systemd-run -q systemd-socket-activate -l 127.0.0.1:6379 -a true
            lictor services register -token-file /etc/lictor.d/keys/admin.token -name redis -port 6379 -tcp 127.0.0.1:6379")
            .success();
        oak.wait_for("! lictor status", "published at 10.98.0.1:6379, but listens at 127.0.0.1:6379");
    });
}
