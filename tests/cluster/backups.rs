//! Tests of the command that uploads backups. The simulator has the schedule.

use std::{fs, os::unix::fs::PermissionsExt};

use serde_json::{Value, json};

use crate::support::{
    Agent, Finished, Folder, piped, repository, require, run, run_cli, site::Site, wait_for,
};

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

#[test]
fn hanging_upload_is_a_problem_before_its_timeout_and_until_a_reload_replaces_it() {
    let (data, remote) = (Folder::new(), Folder::new());
    let files = [("a.json", &*settings(&remote, "sleep 600", "10m"))];
    let flags = ["-server", "-bootstrap", &data.data_flag(), r#"-hcl=lictor { backup { interval = "5s" } }"#];
    let agent = Agent::start_with(&flags, &files);
    let error = "the command has run for more than 20s, and upload_timeout is 600s";
    wait_for_upload(&agent, false, error);
    let (text, _, code) = run_cli(&agent, &["status"]);
    assert!(code == 1 && text.contains("backup_not_uploaded") && text.contains(error), "{text}");

    agent.folder.write("a.json", &settings(&remote, r#"cp "$0" ."#, "10m"));
    agent.put_ok("/v1/agent/reload", "");
    wait_for_upload(&agent, true, "");
    assert!(!agent.get("/v1/agent/problems").to_string().contains("backup"));
}

#[test]
fn backup_is_made_again_after_a_deletion_but_not_after_its_upload_has_moved_it() {
    let (data, remote) = (Folder::new(), Folder::new());
    let start = |script| {
        let files = [("a.json", &*settings(&remote, script, "10m"))];
        Agent::start_with(&["-server", "-bootstrap", &data.data_flag()], &files)
    };
    let uploaded = |agent: &Agent| wait_for_upload(agent, true, "")["Last"].clone();
    let agent = start(r#"cp "$0" ."#);
    let copied = uploaded(&agent);
    // This command ends only when the test lets it.
    agent.folder.write("a.json", &settings(&remote, r#"mv "$0" .; until rm go; do sleep 0.1; done"#, "10m"));
    agent.put_ok("/v1/agent/reload", "");
    fs::remove_file(data.join("backups").join(copied["File"].as_str().unwrap())).unwrap();

    // The server checks its newest backup every 10 s.
    let is_checked = |last: &Value| last["File"] != copied["File"] && last["AgeSeconds"].as_u64() > Some(11);
    let last = || agent.get("/v1/agent/backup")["Last"].clone();
    wait_for("a new backup", || (last()["File"] != copied["File"]).then_some(()), || agent.log());
    let moved = wait_for("a check during the upload", || Some(last()).filter(is_checked), || agent.log());
    remote.write("go", "");
    assert_eq!(uploaded(&agent)["File"], moved["File"]);

    drop(agent);
    let agent = start("exit 4");
    let continued = uploaded(&agent);
    assert_eq!((&continued["File"], &continued["Bytes"]), (&moved["File"], &moved["Bytes"]));
    let age = || agent.get("/v1/agent/backup")["Last"]["AgeSeconds"].as_u64();
    wait_for(
        "an older backup",
        || (age() > continued["AgeSeconds"].as_u64().map(|age| age + 2)).then_some(()),
        || agent.log(),
    );
    assert!(!agent.log().contains("saved and verified"), "{}", agent.log());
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

#[test]
fn upload_of_the_manual_encrypts_a_backup_with_age() {
    require!("age");
    let folder = Folder::new();
    let (key, snapshot) = (folder.join("backup.key"), folder.join("lictor.snap"));
    run(piped("age-keygen").arg("-o").arg(&key)).success();
    let public = run(piped("age-keygen").arg("-y").arg(&key)).success();
    let page = fs::read_to_string(repository().join("docs/secure/security.md")).unwrap();
    let example = page.split("```hcl\n").nth(1).unwrap().split("```").next().unwrap();

    let oak = Site::start("oak", &[]);
    oak.folder.write(
        "upload.hcl",
        &example.replace("age1…", public.trim()).replace("/mnt/backups", &folder.display().to_string()),
    );
    oak.run_until(&["reload"], Finished::is_success);
    let decrypt = || {
        let mut files = fs::read_dir(&folder).unwrap().map(|entry| entry.unwrap().path());
        let file = files.find(|file| file.to_string_lossy().ends_with(".snap.age"))?;
        run(piped("age").args(["-d", "-i"]).arg(&key).arg("-o").arg(&snapshot).arg(file))
            .is_success()
            .then_some(())
    };
    wait_for("an encrypted backup", decrypt, || oak.log());
    oak.run_until(&["snapshot", "inspect", snapshot.to_str().unwrap()], |it| {
        it.is_success() && it.stdout.contains("Index")
    });
}
