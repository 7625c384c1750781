//! Runs the manual's role with a real pair of Redis servers, and its script for deployments, on hosts from `lictor init`.

use std::{fs, process::Command};

use serde_json::Value;

use crate::support::{Finished, Folder, Process, examples, lictor_path, require, run, site::Site};

/// Returns the first code block in a language that follows a heading of the manual.
pub(crate) fn manual_block(page: &str, heading: &str, language: &str) -> String {
    let text = fs::read_to_string(examples().join("../docs").join(page)).unwrap();
    let rest = text.split_once(heading).unwrap().1.split_once(&format!("```{language}\n")).unwrap().1;
    rest.split_once("```").unwrap().0.into()
}

fn start_hosts(clients: &[&'static str]) -> Vec<Site> {
    let files = [("scripts.hcl", "enable_local_script_checks = true")];
    let mut hosts = vec![Site::start_with("oak", &[], &files)];
    for name in clients {
        hosts.push(Site::start_with(name, &[&hosts[0].invite(&[])], &files));
    }
    hosts
}

fn add_service(host: &Site, definition: &str) {
    host.folder.write("service.hcl", &definition.replace("127.0.0.1", &host.address.to_string()));
    run(&mut host.command(&["reload"])).success();
}

fn start_redis(host: &Site, folder: &Folder, arguments: &[&str]) -> Process {
    let mut redis = Command::new("redis-server");
    redis.args(["--bind", &host.address.to_string(), "--save", "", "--logfile", "redis.log"]);
    Process::start(redis.args(arguments).current_dir(folder))
}

#[test]
fn failover_of_a_redis_pair_raises_no_alarm() {
    require!("redis-server", "redis-cli");
    const PRIMARY: &str = "primary.redis.service.consul";
    let hosts = start_hosts(&["ash"]);
    let [oak, ash] = &hosts[..] else { unreachable!() };
    let folder = Folder::new();
    let first = start_redis(oak, &folder, &[]);
    let _second = start_redis(ash, &folder, &["--replicaof", &oak.address.to_string(), "6379"]);
    hosts
        .iter()
        .for_each(|host| add_service(host, &manual_block("register/services.md", "### Roles", "hcl")));
    let is_complete = |status: &Finished| {
        status.stdout.lines().any(|line| line.starts_with("redis ") && line.ends_with("2 of 2"))
    };
    ash.run_until(&["status"], |status| status.is_success() && is_complete(status));
    ash.wait_for_name(PRIMARY, &[oak]);

    // The status stays green before, during and after the switch.
    let follow = |host: &Site, primary: [&str; 2]| {
        run(Command::new("redis-cli").args(["-h", &host.address.to_string(), "replicaof"]).args(primary))
            .success();
    };
    follow(oak, [&ash.address.to_string(), "6379"]);
    ash.wait_for_name(PRIMARY, &[]);
    run(&mut ash.command(&["status"])).success();
    follow(ash, ["no", "one"]);
    ash.wait_for_name(PRIMARY, &[ash]);
    run(&mut ash.command(&["status", "-service=redis", "-wait=1m"])).success();
    run(&mut ash.command(&["status"])).success();

    // A dead standby is a failure, and its cause is not the check of the role.
    drop(first);
    ash.run_until(&["status", "-format=json"], |finished| {
        let status: Value = serde_json::from_str(&finished.stdout).unwrap();
        let cause = &status["ServiceHealth"]["Items"][0]["Cause"]["CheckID"];
        !finished.is_success() && status["Checks"]["Total"] == 1 && cause == "service:redis:2"
    });
}

/// Shell functions replace `ssh`, `sudo` and `systemctl`. A restart copies the release to where the check reads it.
#[test]
fn script_for_deployments_stops_at_the_first_bad_host() {
    let hosts = start_hosts(&["ash", "elm"]);
    let folder = Folder::new();
    for host in &hosts {
        folder.write(host.name, "exit 0");
        let check = format!(r#"args = ["sh", "{}"], interval = "1s""#, folder.join(host.name).display());
        add_service(host, &format!(r#"service {{ name = "web", port = 80, check {{ {check} }} }}"#));
    }
    hosts[0].wait_for_name("web.service.consul", &Vec::from_iter(&hosts));
    let functions = r#"
        ssh() { eval "export LICTOR_DIR=\$$1"; eval "$2"; }
        sudo() { "$@"; }
        systemctl() { cp release "$host"; echo "restarted $host"; }
        lictor() { "$LICTOR" "$@"; }
    "#;
    let deploy = |release: &str, script: &str| {
        folder.write("release", release);
        let mut shell = Command::new("sh");
        shell.args(["-c", &format!("{functions}{script}")]).current_dir(&folder).env("LICTOR", lictor_path());
        let finished = run(shell.envs(hosts.iter().map(|host| (host.name, host.folder.to_path_buf()))));
        println!("{}", finished.text());
        let restarted = finished.stdout.lines().filter_map(|line| line.strip_prefix("restarted "));
        (finished.is_success(), Vec::from_iter(restarted).join(" "))
    };
    let script = manual_block("operate/restarts.md", "## Deploy a service", "sh");
    assert_eq!(deploy("exit 0", &script), (true, "oak ash elm".into()));

    let impatient = script.replace("-disable", "-disable -timeout=3s");
    assert_eq!(deploy("exit 2", &impatient), (false, "oak".into()));
    hosts[0].wait_for_name("web.service.consul", &[&hosts[1], &hosts[2]]);
    assert_eq!(deploy("exit 0", &script), (true, "oak ash elm".into()));
}
