//! Sets up hosts as root, each in a network namespace with its own `/etc`, `/var/lib` and `/run`. A script replaces
//! `systemctl`: it runs the agent as the user `lictor`, as the unit does.

use std::{fs, os::unix::fs::PermissionsExt, path::Path};

use crate::{
    network::Network,
    support::{Finished, Folder, LICTOR, Process, require, run, wait_for},
};

const SYSTEMCTL: &str = r#"#!/bin/sh
case $1 in
enable)
    [ ! -e /run/broken ] || { echo "the unit has failed" >&2; exit 1; }
    timeout 600 setpriv --reuid lictor --regid lictor --clear-groups --inh-caps +net_bind_service --ambient-caps +net_bind_service \
        /run/bin/lictor agent -config-dir=/etc/lictor.d -pid-file=/var/lib/lictor/pid </dev/null >/run/log 2>&1 & ;;
cat | daemon-reload | disable) ;;
*) exit 1 ;;
esac
"#;
const ENTER: &str = r#"mount --bind "$0/etc" /etc; mount --bind "$0/lib" /var/lib; mount --bind "$LICTOR" "$0/run/bin/lictor"
mount --rbind "$0/run" /run; echo "${0##*/}" >/proc/sys/kernel/hostname; PATH=/run/bin:$PATH exec sh -c "$1""#;
const NAMES: [&str; 6] = ["oak", "elm", "yew", "ash", "fir", "far"];

struct Hosts(Network, Folder);

impl Hosts {
    fn new(network: Network) -> Hosts {
        let folder = Folder::new();
        for (at, name) in NAMES.into_iter().enumerate() {
            network.add(at);
            for (file, text) in [
                ("etc/passwd", "root:x:0:0::/root:/bin/sh\n"),
                ("etc/group", "root:x:0:\n"),
                ("etc/nsswitch.conf", "passwd: files\ngroup: files\nhosts: dns\n"),
                ("etc/resolv.conf", ""),
                ("etc/lictor.d/lictor.hcl", include_str!("../../examples/systemd/lictor.hcl")),
                ("lib/empty", ""),
                ("run/systemd/system/empty", ""),
                ("run/bin/lictor", ""),
                ("run/bin/systemctl", SYSTEMCTL),
            ] {
                folder.write(&format!("{name}/{file}"), text);
            }
            fs::set_permissions(
                folder.join(name).join("run/bin/systemctl"),
                fs::Permissions::from_mode(0o755),
            )
            .unwrap();
        }
        Hosts(network, folder)
    }

    fn command(&self, name: &str, line: &str) -> std::process::Command {
        let mut command =
            self.0.command(NAMES.iter().position(|it| *it == name).unwrap(), Path::new("unshare"));
        command
            .args(["--mount", "--uts", "sh", "-ec", ENTER])
            .arg(self.1.join(name))
            .arg(line)
            .env("LICTOR", LICTOR);
        command.stdout(std::process::Stdio::piped()).stderr(std::process::Stdio::piped());
        command
    }

    fn run(&self, name: &str, line: &str) -> Finished {
        run(&mut self.command(name, line))
    }

    /// Returns the command that `lictor invite` prints.
    fn invite(&self, flags: &str) -> String {
        let printed = self.run("oak", &format!("lictor invite {flags}")).success();
        printed.lines().find_map(|line| line.trim().strip_prefix("sudo ")).unwrap().into()
    }

    fn wait_for(&self, name: &str, line: &str, expected: &str) {
        let found = || self.run(name, line).text();
        let state = || found() + &fs::read_to_string(self.1.join(name).join("run/log")).unwrap_or_default();
        wait_for(&format!("{line} at {name}"), || found().contains(expected).then_some(()), state);
    }
}

impl Drop for Hosts {
    fn drop(&mut self) {
        let stop = |name| Process::start(&mut self.command(name, "kill -9 $(cat /var/lib/lictor/pid)"));
        for mut stopping in NAMES.map(stop) {
            stopping.exit_code();
        }
    }
}

#[test]
fn one_command_for_each_host_makes_two_secured_datacenters() {
    require!("getent", "systemd-sysusers");
    Network::isolate(|network| {
        let hosts = Hosts::new(network);
        let printed = hosts.run("oak", "lictor init").success();
        assert!(
            printed.contains("at 10.98.0.1") && printed.contains("/etc/lictor.d/keys/admin.token"),
            "{printed}"
        );
        let (servers, client, second) = (
            hosts.invite("-server -uses 2"),
            hosts.invite("-uses 2 -ttl 24h"),
            hosts.invite("-datacenter dc2"),
        );

        // A failed start leaves nothing behind, and gives its use back.
        let files =
            || hosts.run("ash", "find /etc/lictor.d /var/lib; cat /etc/lictor.d/lictor.hcl").success();
        let before = files();
        assert!(
            hosts
                .run("ash", &format!("touch /run/broken; {client}; rm /run/broken"))
                .stderr
                .contains("the unit has failed")
        );
        assert_eq!(files(), before);

        for (name, command) in
            [("elm", &servers), ("yew", &servers), ("ash", &client), ("fir", &client), ("far", &second)]
        {
            assert!(hosts.run(name, command).success().contains("is a healthy member"));
        }
        hosts
            .run(
                "ash",
                r#"echo 'service { name = "web" port = 8080 }' >/etc/lictor.d/web.hcl && lictor reload"#,
            )
            .success();
        for name in NAMES {
            hosts.wait_for(name, "getent hosts web.service.dc1.consul", "10.98.0.4");
            hosts.wait_for(name, "lictor status && echo green", "green");
        }
        hosts.wait_for("fir", "getent hosts consul.service.dc2.consul", "10.98.0.6");
        let as_user = "setpriv --reuid 4242 --regid 4242 --clear-groups";
        assert!(hosts.run("oak", &format!("{as_user} lictor reload")).stderr.contains("Permission denied"));
        assert!(!hosts.run("oak", &format!("{as_user} cat /etc/lictor.d/secrets.hcl")).is_success());
        assert!(hosts.run("ash", "lictor init").stderr.contains("set up already"));
    });
}

#[test]
fn open_port_is_a_note_in_the_status() {
    Network::isolate(|network| {
        let hosts = Hosts::new(network);
        let agent = "exec lictor agent -server -bootstrap -data-dir=/var/lib/lictor >/run/log";
        let _agent = Process::start(&mut hosts.command("oak", agent));
        hosts.wait_for("oak", "lictor status && echo green", "green");
        hosts.wait_for("oak", "lictor status", "port 8300 accepts other hosts without TLS");
        hosts.wait_for("oak", "cat /run/log", "accepts other hosts without TLS");
    });
}
