//! Tests of the command that uploads backups. The simulator has the schedule.

use std::{fs, os::unix::fs::PermissionsExt};

use serde_json::{Value, json};

use crate::support::{Agent, Folder, run_cli, wait_for};

/// Returns settings whose upload is a script. It runs in `folder`, and `$0` is the backup.
fn settings(folder: &Folder, script: &str, timeout: &str) -> String {
    let upload = ["sh", "-c", &format!("cd {}; {script}", folder.display()), "{file}"];
    json!({"lictor": {"backup": {"upload": upload, "upload_timeout": timeout}}}).to_string()
}

fn wait_for_upload(agent: &Agent, is_done: bool, error: &str) -> Value {
    let (status, expected) = (|| agent.get("/v1/agent/backup"), json!({"Done": is_done, "Error": error}));
    wait_for("the upload", || Some(status()).filter(|it| it["Upload"] == expected), || agent.log())
}

#[test]
fn backup_is_private_and_uploaded_once_although_commands_fail_or_hang() {
    let (data, remote) = (Folder::new(), Folder::new());
    let start = |script| {
        let files = [("a.json", &*settings(&remote, script, "1m"))];
        Agent::start_with(&["-server", "-bootstrap", &data.data_flag()], &files)
    };
    let agent = start("echo access denied >&2; exit 3");
    let status = wait_for_upload(&agent, false, "the command ended with the exit code 3");
    agent.wait_for_log("access denied");
    let name = status["Last"]["File"].as_str().unwrap();
    let mode = |path: &str| fs::metadata(data.join(path)).unwrap().permissions().mode() & 0o777;
    assert_eq!((mode("backups"), mode(&format!("backups/{name}"))), (0o700, 0o600));

    agent.folder.write("a.json", &settings(&remote, "sleep 600", "1s"));
    agent.put_ok("/v1/agent/reload", "");
    wait_for_upload(&agent, false, "the command did not end within 1s");

    drop(agent);
    let agent = start(r#"cp "$0" ."#);
    assert_eq!(wait_for_upload(&agent, true, "")["Last"]["File"], name, "a restart repeats the upload");
    agent.put_ok("/v1/kv/later", "");
    assert_eq!(run_cli(&agent, &["snapshot", "restore", remote.join(name).to_str().unwrap()]).2, 0);
    assert_eq!(agent.request("GET", "/v1/kv/later", "").0, 404);

    drop(agent);
    wait_for_upload(&start("exit 4"), true, "");
}

#[cfg(target_os = "linux")]
#[test]
fn stopping_agent_kills_the_upload_with_its_child_processes() {
    let (data, folder) = (Folder::new(), Folder::new());
    let files = [("a.json", &*settings(&folder, "sleep 600 & echo $! > new; mv new pid; wait", "10m"))];
    let mut agent = Agent::start_with(&["-server", "-bootstrap", &data.data_flag()], &files);
    let pid = wait_for("the upload", || fs::read_to_string(folder.join("pid")).ok(), || agent.log());
    agent.signal("TERM");
    agent.exit_code();
    let command = || fs::read_to_string(format!("/proc/{}/cmdline", pid.trim())).unwrap_or_default();
    wait_for("the end of the child process", || command().is_empty().then_some(()), command);
}
