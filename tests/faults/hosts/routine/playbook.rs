//! Runs the commands of `examples/ansible/README.md` with real Ansible, which reaches the hosts over SSH.

use std::{fs, os::unix::fs::symlink, path::Path};

use super::fleet::{Fleet, Product, now};
use crate::{
    hosts::{
        assert_fails,
        kind::Kind,
        lab::{Host, Lab, on_all},
        no_harm::{end_loop, start_loop},
        packages,
    },
    network::shell,
    support::{DEADLINE, Finished, Folder, Process, installed, piped, poll, repository, require},
};

/// The version of `previous.deb`.
const PREVIOUS: &str = "0.4.0";
const NAMES: [&str; 6] = ["oak", "elm", "yew", "far", "ash", "fir"];
/// Prints all secrets that the primary datacenter has.
const SECRETS: &str = "lictor invite -list; lictor acl token list; cat /run/*.invitation";
const PROCESS: &str = "cat /proc/sys/kernel/random/boot_id; systemctl show -p InvocationID lictor";
/// Gives each answer one address, as in the benchmark.
const ONE_ADDRESS: &str = "echo 'dns_config { a_record_limit = 1 }' >/etc/lictor.d/one.hcl; lictor reload";
/// Succeeds if its input is `true`, and otherwise prints it as an error.
const TRUE_OR_ERROR: &str = r#"{ body=$(cat); test "$body" = true || ! echo "$body" >&2; }"#;
/// Makes `newer.deb` from `lictor.deb`.
const NEXT_VERSION: &str = "dpkg-deb -R lictor.deb newer; sed -i 's/^Version: .*/&+1/' newer/DEBIAN/control; dpkg-deb -Znone -b newer; rm -r newer";

#[test]
fn playbook_sets_two_datacenters_up_twice_and_upgrades_them_without_a_failed_request() {
    require!("ssh", "ssh-keygen");
    let Some(ansible) = installed("clients/ansible") else { return };
    let [set_up, upgrade] = &commands();
    Lab::run_first(|lab| {
        let mut fleet = boot_inventory(lab);
        let folder = prepare_controller(&fleet.hosts, "lictor.deb");
        shell(&format!("cd {:?}; {NEXT_VERSION}", &*folder));
        let play = |line: &str, hosts: &mut [Host]| play(&ansible, &folder, line, hosts);
        let on_each =
            |hosts: &[Host], line: &str| Vec::from_iter(hosts.iter().map(|host| host.sh(line).success()));

        // With part of the inventory, the playbook cannot know whether a datacenter exists.
        assert_fails(&play(&format!("{set_up} --limit oak"), &mut fleet.hosts), &["may be set up already"]);
        let first = play(set_up, &mut fleet.hosts).success();
        assert!(!first.contains("changed=0") && !first.contains("lictor1-"), "{first}");
        fleet.hosts[4].wait_for("getent hosts far.node.dc2.consul", "10.98.0.4");
        fleet.hosts[5].wait_for("getent hosts ash.node.dc1.consul", "10.98.0.5");
        on_each(&fleet.hosts, "! journalctl | grep lictor1-");

        let secrets = fleet.hosts[0].sh(SECRETS).success();
        let processes = on_each(&fleet.hosts, PROCESS);
        let second = play(set_up, &mut fleet.hosts).success();
        assert_eq!(second.matches("changed=0").count(), NAMES.len(), "{second}");
        assert_eq!(fleet.hosts[0].sh(SECRETS).success(), secrets);
        assert_eq!(fleet.hosts[0].sh("lictor invite -list -format json").success().trim(), "[]");
        assert_eq!(on_each(&fleet.hosts, PROCESS), processes);

        let moved = play(&format!("{set_up} --limit fir -e lictor_datacenter=dc1"), &mut fleet.hosts);
        assert_fails(&moved, &["has another role or datacenter"]);

        on_each(&fleet.hosts, ONE_ADDRESS);
        let start = now();
        fleet.start_clients();
        play(upgrade, &mut fleet.hosts).success();
        for (host, former) in fleet.hosts.iter().zip(processes) {
            host.sh("dpkg-query --show lictor | grep -F +1; journalctl -b -1 -u lictor | grep -c 'agent running' | grep -x 2").success();
            assert_ne!(host.sh(PROCESS).success().lines().next(), former.lines().next());
            fleet.wait_for_requests(5, |request| request.client == host.name);
            fleet.wait_for_requests(5, |request| request.result == host.name);
        }
        assert!(fleet.failures(start).is_empty(), "{:?}", fleet.failures(start));
    });
}

#[test]
#[ignore = "a step of each release"]
fn playbook_upgrades_the_previous_release_and_the_way_back_fails_no_request_or_write() {
    require!("ssh", "ssh-keygen");
    let Some(ansible) = installed("clients/ansible").filter(|_| packages::add_previous()) else { return };
    let [set_up, upgrade] = &commands();
    Lab::run_first(|lab| {
        let mut fleet = boot_inventory(lab);
        let folder = prepare_controller(&fleet.hosts, "previous.deb");
        symlink(packages::folder().join("lictor.deb"), folder.join("newer.deb")).unwrap();
        play(&ansible, &folder, set_up, &mut fleet.hosts).success();

        let token = fleet.hosts[0].sh("cat /etc/lictor.d/keys/admin.token").success();
        let write = format!(
            "curl -sS -H 'X-Consul-Token: {}' -X PUT -d 1 127.0.0.1:8500/v1/kv/a | {TRUE_OR_ERROR}",
            token.trim()
        );
        let loops = [
            ("writes", write.as_str()),
            ("lookups", "getent hosts web.service.dc1.consul && getent hosts web.service.dc2.consul"),
        ];
        on_all(&fleet.hosts, |host| {
            host.sh(ONE_ADDRESS).success();
            for (name, line) in loops {
                host.wait_for(line, "");
                start_loop(host, name, &format!("{line} && sleep 0.2"));
            }
        });
        let start = now();
        fleet.start_clients();

        // A reboot would end the loops.
        play(
            &ansible,
            &folder,
            &upgrade.replace("lictor_reboot=true", "lictor_reboot=false"),
            &mut fleet.hosts,
        )
        .success();
        for host in &fleet.hosts {
            host.wait_for("lictor status", &format!("lictor {} on all agents", env!("CARGO_PKG_VERSION")));
            fleet.wait_for_requests(5, |request| request.client == host.name);
        }

        let steps = downgrade_steps();
        for host in fleet.hosts.iter().rev() {
            for line in &steps {
                host.type_line(line, "").success();
            }
        }
        for host in &fleet.hosts {
            host.wait_for("lictor status", &format!("lictor {PREVIOUS} on all agents"));
            fleet.wait_for_requests(5, |request| request.client == host.name);
            loops.iter().for_each(|(name, _)| end_loop(host, name));
        }
        assert!(fleet.failures(start).is_empty(), "{:?}", fleet.failures(start));
    });
}

/// Returns the commands of the README that set the hosts up, and upgrade them.
fn commands() -> [String; 2] {
    let readme = fs::read_to_string(repository().join("examples/ansible/README.md")).unwrap();
    let lines = readme.lines().filter_map(|line| line.strip_prefix("$ "));
    Vec::from_iter(lines.map(String::from)).try_into().expect("the README has two commands")
}

/// Returns the commands of "Downgrade" in the manual, with the path that the package has on the hosts.
fn downgrade_steps() -> Vec<String> {
    let page = fs::read_to_string(repository().join("docs/operate/upgrade.md")).unwrap();
    let (_, section) = page.split_once("\n## Downgrade\n").unwrap();
    let package = format!("./lictor_{PREVIOUS}_amd64.deb");
    assert!(section.contains(&package), "{section}");
    let lines = section.lines().filter_map(|line| line.strip_prefix("$ "));
    lines.map(|line| line.replace(&package, "/packages/previous.deb")).collect()
}

fn boot_inventory(lab: &Lab) -> Fleet<'_> {
    let hosts = NAMES.into_iter().zip(1..).map(|(name, number)| lab.add(name, Kind::Ssh, number));
    Fleet::without_agents(lab, hosts.collect(), Product::Current)
}

/// Returns a copy of the example, with this package as `lictor.deb`, and a key that all hosts accept.
fn prepare_controller(hosts: &[Host], package: &str) -> Folder {
    let folder = Folder::new();
    shell(&format!(
        "cd {:?}; cp -r {:?}/. .; ssh-keygen -q -t ed25519 -N '' -f key; ln -s {:?} lictor.deb",
        &*folder,
        repository().join("examples/ansible"),
        packages::folder().join(package)
    ));
    let mut config =
        "IdentityFile key\nUserKnownHostsFile known\nStrictHostKeyChecking accept-new\nControlMaster auto\n"
            .to_string();

    config.extend(hosts.iter().map(|host| format!("Host {}\nHostName 10.98.0.{}\n", host.name, host.number)));
    folder.write("ssh_config", &config);
    let key = fs::read_to_string(folder.join("key.pub")).unwrap();
    on_all(hosts, |host| {
        host.sh(&format!("mkdir -p /root/.ssh; echo '{key}' >/root/.ssh/authorized_keys")).success();
        host.wait_for("systemctl is-active ssh", "active");
    });
    folder
}

/// Runs a command of the README. Meanwhile it starts each host again that has shut down for a reboot.
fn play(ansible: &Path, folder: &Folder, line: &str, hosts: &mut [Host]) -> Finished {
    // Only the hosts need more than the usual share of the CPU.
    let mut command = piped("nice");
    command
        .args(["-n", "15", "sh", "-c", &format!("exec {}/bin/{line}", ansible.display())])
        .current_dir(folder);
    command.env("PYTHONPATH", ansible).env("HOME", folder).env("LC_ALL", "C.UTF-8");
    command.env("ANSIBLE_SSH_ARGS", "-F ssh_config -o ControlPersist=20s -o ControlPath=/run/ssh-%h");
    let mut process = Process::start(&mut command);
    poll(30 * DEADLINE, &mut || {
        hosts.iter_mut().for_each(Host::complete_reboot);
        process.has_ended()
    });
    process.finish(DEADLINE)
}
