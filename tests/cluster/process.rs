//! Tests of what an agent does on its own host: it runs the handlers of watches, and writes its log to a file and to
//! syslog.
#![cfg(target_os = "linux")]

use std::{
    fs,
    io::{Read, Write},
    net::TcpListener,
    os::unix::net::UnixDatagram,
};

use crate::support::{
    Agent, DEADLINE, Folder, MOUNTS, Process, fresh_address, lictor_path, piped, require, run, wait_for,
};

#[test]
fn agent_uses_no_transparent_huge_pages() {
    let agent = Agent::start(&["-dev"]);
    let status = fs::read_to_string(format!("/proc/{}/status", agent.id())).unwrap();
    assert!(status.contains("THP_enabled:\t0\n"), "{status}");
}

/// The handler appends each value and index to a file. A reload must not run it again.
#[test]
fn watch_runs_its_program_once_for_each_change() {
    let folder = Folder::new();
    let output = folder.join("output");
    let script = format!("read -r value; echo \"$CONSUL_INDEX $value\" >>{}", output.display());
    let watch =
        format!("watches = [{{ type = \"key\", key = \"color\", args = [\"sh\", \"-c\", {script:?}] }}]");
    let agent = Agent::start_with(&["-dev"], &[("watch.hcl", &watch)]);
    let lines = || fs::read_to_string(&output).unwrap_or_default();
    let wait_for_lines = |count: usize| {
        wait_for(
            "the handler",
            || (lines().lines().count() == count).then_some(()),
            || format!("{}\n{}", lines(), agent.log()),
        );
    };
    wait_for_lines(1);
    assert!(lines().ends_with(" null\n"), "the key does not exist yet: {}", lines());
    for (count, color) in [(2, "red"), (3, "blue")] {
        assert_eq!(agent.request("PUT", "/v1/kv/color", color).0, 200);
        wait_for_lines(count);
        assert_eq!(agent.request("PUT", "/v1/agent/reload", "").0, 200);
    }
    let last = lines().lines().last().unwrap().to_string();
    let (index, value) = last.split_once(' ').unwrap();
    let value: serde_json::Value = serde_json::from_str(value).unwrap();
    assert_eq!(value["Value"], "Ymx1ZQ==", "blue in base64");
    assert_eq!(value["ModifyIndex"].to_string(), index);
}

#[test]
fn watch_does_not_inherit_the_invitation() {
    let folder = Folder::new();
    let address = fresh_address();
    let mut init = piped(lictor_path());
    init.args(["init", "-node=oak", &format!("-bind={address}"), &format!("-client={address}")]);
    run(init.arg(format!("-dir={}", folder.display()))).success();
    let output = folder.join("output");
    let script = format!("env >{}", output.display());
    folder.write(
        "watch.hcl",
        &format!("watches = [{{ type = \"services\", args = [\"sh\", \"-c\", {script:?}] }}]"),
    );
    let mut command = piped(lictor_path());
    command.args(["agent", &format!("-config-dir={}", folder.display())]);
    let agent = Process::start(command.env("LICTOR_INVITATION", "secret").env("OTHER", "kept"));
    let read = || fs::read_to_string(&output).ok().filter(|text| text.contains("OTHER=kept"));
    assert!(!wait_for("the handler", read, || agent.log()).contains("LICTOR_INVITATION"));
}

#[test]
fn reload_adds_a_watch_that_sends_requests() {
    let agent = Agent::start(&["-dev"]);
    let receiver = TcpListener::bind((agent.address, 0)).unwrap();
    let url = format!("http://{}/changed", receiver.local_addr().unwrap());
    let watch = format!(
        "service {{ name = \"web\", port = 80 }}\nwatches = [{{ type = \"service\", service = \"web\", \
         handler_type = \"http\", http_handler_config {{ path = \"{url}\", header {{ x-key = [\"a\"] }} }} }}]"
    );
    fs::write(agent.folder.join("watch.hcl"), watch).unwrap();
    assert_eq!(agent.request("PUT", "/v1/agent/reload", "").0, 200);
    // The first value may be that before the registration of the service.
    let request = (0..2).map(|_| {
        let (mut stream, _) = receiver.accept().unwrap();
        stream.set_read_timeout(Some(DEADLINE)).unwrap();
        let mut request = String::new();
        while !request.ends_with("]\n") {
            let mut buffer = [0; 4096];
            let length = stream.read(&mut buffer).unwrap();
            assert_ne!(length, 0, "{request}");
            request += &String::from_utf8_lossy(&buffer[..length]);
        }
        stream.write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n").unwrap();
        request
    });
    let request = request.into_iter().find(|request| !request.ends_with("\n[]\n")).unwrap();
    let (head, body) = request.split_once("\r\n\r\n").unwrap();
    let head = head.to_ascii_lowercase();
    assert!(head.starts_with("post /changed ") && head.contains("x-consul-index: "), "{head}");
    assert!(head.contains("x-key: a"), "{head}");
    let instances: serde_json::Value = serde_json::from_str(body).unwrap();
    assert_eq!(instances[0]["Service"]["Port"], 80);
}

#[test]
fn failed_handler_is_logged_with_its_output() {
    let watch = r#"watches = [{ type = "nodes", args = ["sh", "-c", "echo no space; exit 3"] }]"#;
    let agent = Agent::start_with(&["-dev"], &[("watch.hcl", watch)]);
    agent.wait_for_log("watch handler failed");
    assert!(agent.log().contains("sh: exit status 3: no space"), "{}", agent.log());
}

#[test]
fn log_file_is_created_again_after_another_program_has_moved_it() {
    let folder = Folder::new();
    let (log, moved) = (folder.join("consul.log"), folder.join("moved"));
    let agent = Agent::start(&["-dev", &format!("-log-file={}/", folder.display())]);
    let text = |path| fs::read_to_string(path).unwrap_or_default();
    assert!(text(&log).contains("agent running!"), "{}", text(&log));
    fs::rename(&log, &moved).unwrap();
    // The agent notices this within a second, when it logs something.
    let has_new_file = || {
        assert_eq!(agent.request("PUT", "/v1/agent/reload", "").0, 200);
        log.exists().then_some(())
    };
    wait_for("a new log file", has_new_file, || agent.log());
    assert!(!text(&log).contains("agent running!"));
}

/// The agent runs in a mount namespace in which `/dev` is a directory of the test.
#[test]
fn log_is_sent_to_syslog_as_soon_as_it_runs() {
    let devices = Folder::new();
    fs::write(devices.join("null"), "").unwrap();
    let script = "mount --bind /dev/null \"$1/null\" && mount --rbind \"$1\" /dev && shift && exec \"$@\"";
    require!(MOUNTS);
    let mut command = piped("unshare");
    command.args(["-m", "sh", "-c", script, "sh"]).arg(&devices);
    command.arg(lictor_path());
    let agent = Agent::launch(command, fresh_address(), &["-dev", "-syslog"], &[]).running();
    let missing = "cannot write the log to syslog at /dev/log: No such file or directory";
    assert_eq!(agent.log().matches(missing).count(), 1, "{}", agent.log());
    let service = UnixDatagram::bind(devices.join("log")).unwrap();
    service.set_read_timeout(Some(DEADLINE)).unwrap();
    assert_eq!(agent.request("PUT", "/v1/agent/reload", "").0, 200);
    let mut message = [0; 8192];
    let length = service.recv(&mut message).unwrap();
    let message = String::from_utf8_lossy(&message[..length]);
    // 132 is a warning of the facility LOCAL0.
    assert!(message.starts_with(&format!("<132>lictor[{}]: agent: ", agent.id())), "{message}");
    assert!(message.ends_with(" log lines are missing here, because they could not be written"), "{message}");
}

#[test]
fn init_stops_reading_an_endless_input() {
    let folder = Folder::new();
    let mut init = piped("sh");
    let finished =
        run(init.args(["-c", r#"exec "$0" init -dir "$1" - </dev/zero"#, lictor_path()]).arg(&*folder));
    assert!(finished.code == Some(1) && finished.stderr.contains("invitation"), "{finished:?}");
}
