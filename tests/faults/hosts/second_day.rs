//! Types what the manual says about HTTPS and sidecars, on hosts from `lictor init`.

use super::{
    BARE, PACKAGE, WEB, assert_fails, boot, invite,
    kind::Kind,
    lab::{Host, Lab, on_all},
};
use crate::support::repository;

/// Returns the lines of the first block of commands below a heading, each with its host and its output.
fn steps(page: &str, heading: &str) -> Vec<(String, String, String)> {
    let page = std::fs::read_to_string(repository().join("docs").join(page)).unwrap();
    let block = page.split_once(heading).unwrap().1.split("```console\n").nth(1).unwrap();
    let mut steps: Vec<(String, String, String)> = Vec::new();
    for line in block.split("```").next().unwrap().lines() {
        match line.split_once("$ ") {
            Some((name, command)) => steps.push((name.into(), command.into(), String::new())),
            None => steps.last_mut().unwrap().2 = line.into(),
        }
    }
    steps
}

/// Types the steps. One that shows an output is repeated until it has that.
fn follow(hosts: &[Host], page: &str, heading: &str) {
    for (name, line, output) in steps(page, heading) {
        let host = hosts.iter().find(|host| host.name == name).unwrap();
        match &*output {
            "" => drop(host.type_line(&format!("cd /run; {line}"), "").success()),
            output => host.wait_for(&line, output),
        }
    }
}

/// Returns the first file in HCL of a page.
fn first_file(page: &str) -> String {
    let page = std::fs::read_to_string(repository().join("docs").join(page)).unwrap();
    page.split("```hcl\n").nth(1).unwrap().split("```").next().unwrap().into()
}

#[test]
fn https_and_sidecars_need_no_secret_and_outlast_a_rotation_and_a_reboot() {
    Lab::run(|lab| {
        let _name_server = lab.name_server("10.98.0.254", "192.0.2.9");
        let mut hosts = [lab.add("oak", Kind::Static, 1), lab.add("ash", Kind::Static, 2)];
        boot(&mut hosts);
        on_all(&hosts, |host| drop(host.sh(if host.number == 1 { PACKAGE } else { BARE }).success()));
        let [oak, ash] = &hosts;
        oak.type_line("sudo lictor init", "").success();
        ash.type_line("sudo lictor init -no-https -no-dns -", &invite(oak, "")).success();
        assert!(oak.type_line("sudo lictor ui", "").success().contains("nobody@10.98.0.1"));
        oak.sh("systemctl cat lictor-sidecar@.service").success();

        // HTTPS. A port that another program has leaves the host as it was.
        assert_fails(&oak.sh("curl -sS https://10.98.0.2:8501"), &["connect"]);
        ash.sh("systemd-run -q -u other systemd-socket-activate -l 10.98.0.2:8501 --inetd -a cat").success();
        ash.wait_for("ss -ltn", ":8501");
        assert_fails(&ash.sh("lictor init -https"), &["cannot listen on 10.98.0.2:8501", "HTTPS stays off"]);
        ash.wait_for("systemctl stop other || true; lictor status", "healthy");
        follow(&hosts, "secure/https.md", "## HTTPS");
        ash.sh("lictor init; ! grep lictor /etc/resolv.conf").success();
        let curl = "curl -sS --cacert /etc/lictor.d/keys/ca.pem -o /dev/null -w '%{http_code}'";
        let (admin, query) = (
            "$(cat /etc/lictor.d/keys/admin.token)",
            "dns-query?dns=AAABAAABAAAAAAAAA29hawRub2RlBmNvbnN1bAAAAQAB",
        );
        for (token, path, expected) in [
            (admin, "v1/status/leader", "200"),
            ("", "v1/status/leader", "403"),
            ("11111111-2222-3333-4444-555555555555", "v1/status/leader", "403"),
            ("", "ui/", "403"),
            ("", query, "403"),
            (admin, query, "404"),
        ] {
            for host in ["10.98.0.1", "ash.node.dc1.consul"] {
                let line = format!("{curl} -H \"X-Consul-Token: {token}\" 'https://{host}:8501/{path}'");
                assert_eq!(oak.sh(&line).success(), expected, "{line}");
            }
        }

        // The mesh.
        ash.sh(&format!("{WEB}\ncat >/run/shop.hcl <<'END'\n{}END", first_file("mesh/mesh.md"))).success();
        follow(&hosts, "mesh/mesh.md", "## First steps");
        ash.wait_for("lictor connect status", "built-in");
        assert_eq!(ash.sh("ls /run/lictor-sidecar").success(), "");
        let users = ash.sh("ps -C lictor -o uid= | grep -vw 0 | sort -u").success();
        assert_eq!(users.lines().count(), 3, "the agent and each sidecar have their own user: {users}");
        assert_fails(&ash.type_line("lictor connect prepare-unit web", ""), &["needs root"]);
        assert!(
            ash.type_line("curl -s localhost:8500/v1/agent/connect/ca/leaf/api", "")
                .success()
                .contains("Permission denied")
        );

        // The sidecars keep running, and follow intentions after a rotation.
        let processes = "systemctl show -p MainPID lictor-sidecar@web lictor-sidecar@api";
        let before = ash.sh(processes).success();
        oak.sh("lictor rotate -yes; lictor intention create -replace -deny web api").success();
        ash.wait_for("! curl -sS 127.0.0.1:9191", "curl");
        oak.sh("lictor intention create -replace web api").success();
        ash.wait_for("curl -s 127.0.0.1:9191", "hello");
        assert_eq!(ash.sh(processes).success(), before);
        oak.wait_for(
            &format!("{curl} -H \"X-Consul-Token: {admin}\" https://10.98.0.2:8501/v1/status/leader"),
            "200",
        );

        hosts[1].power_off();
        hosts[1].boot();
        let ash = &hosts[1];
        ash.wait_for("lictor status", "healthy");
        ash.sh(WEB).success();
        ash.wait_for("curl -s 127.0.0.1:9191", "hello");
        ash.sh("lictor reset -yes").success();
        assert_eq!(
            ash.sh(
                "pgrep lictor || true; find /etc/systemd /etc/lictor.d -name '*sidecar*' -o -name https.hcl"
            )
            .text(),
            ""
        );
    });
}
