//! OpenTofu registers a real PostgreSQL, which outlasts all servers and an outage.

use serde_json::Value;

use crate::{
    network::{Network, shell},
    support::{Finished, Folder, Process, installed, piped, require, run, site::Site},
};

const POSTGRES: &str = r#"
    PATH=$(ls -d /usr/lib/postgresql/*/bin | tail -n 1):$PATH
    [ -d data ] || initdb --no-sync -D data
    rm -f data/postmaster.pid
    exec postgres -D data -h 10.98.0.254 -k ''"#;

/// PostgreSQL sees another user than root, and all its processes end with the result.
fn start_database(folder: &Folder) -> Process {
    let mut command = piped("unshare");
    command.args([
        "--pid",
        "--ipc",
        "--kill-child",
        "--mount-proc",
        "unshare",
        "--map-user=nobody",
        "--map-group=nogroup",
    ]);
    let database = Process::start(command.args(["sh", "-ec", POSTGRES]).current_dir(folder));
    database.wait_for_log("ready to accept connections");
    database
}

#[test]
fn database_is_registered_once() {
    require!("/usr/lib/postgresql");
    let Some(tools) = installed("clients/opentofu") else { return };
    Network::isolate(|_| {
        let folder = Folder::new();
        folder.write("main.tf", include_str!("external_database.tf"));
        folder.write("hosts", "127.0.0.1 localhost\n10.98.0.254 db.example.com\n");
        shell(&format!("mount --bind {:?} /etc/hosts", folder.join("hosts")));
        let database = start_database(&folder);
        let oak = Site::start("oak", &[]);
        let ash = Site::start("ash", &[&oak.invite(&[])]);
        let admin = oak.admin_flag();
        let tofu = |words: &[&str]| {
            let mut command = piped(tools.join("bin/tofu"));
            command.env_clear().env("HOME", &folder).env("CHECKPOINT_DISABLE", "1").current_dir(&folder);
            command.env("CONSUL_HTTP_ADDR", format!("{}:8500", ash.address));
            run(command.env("CONSUL_HTTP_TOKEN", admin.trim_start_matches("-token=")).args(words)).success()
        };
        let wait_for_dns = |is_answered| {
            ash.run_until(&["explain", "db"], |explained| explained.is_success() == is_answered)
        };

        run(&mut oak.command(&["operator", "external-checks", "-allow", "10.98.0.0/24"])).success();
        tofu(&["fmt", "-check", "-diff"]);
        tofu(&["init", "-input=false", &format!("-plugin-dir={}/plugins", tools.display())]);
        tofu(&["apply", "-input=false", "-auto-approve"]);
        wait_for_dns(true);

        let _servers = ["elm", "yew"].map(|name| Site::start(name, &[&oak.invite(&["-server"])]));
        oak.run_until(&["status", "-wait=20s"], Finished::is_success);
        run(&mut ash.command(&["remove", &admin, "oak"])).success();
        drop((oak, database));
        wait_for_dns(false);

        // The provider asks for a removal after 30 s, which is raised to a minute.
        assert_eq!(run(&mut ash.command(&["status", "-wait=70s"])).code, Some(1));
        let _database = start_database(&folder);
        wait_for_dns(true);
        tofu(&["plan", "-input=false", "-detailed-exitcode"]);
        let past = run(&mut ash.command(&["explain", "db", "-at=65s", "-format=json"]));
        let outage = &serde_json::from_str::<Value>(&past.stdout).unwrap()["Instances"][0]["Outages"][0];
        assert!(outage["From"].as_str() < outage["Until"].as_str(), "{past:?}");
    });
}
