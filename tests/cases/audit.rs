//! Tests of the audit log with real files and sockets: short writes, torn last lines, and what other agents state.

use std::{fs, os::fd::AsRawFd, path::Path, time::Duration};

use lictor_catalog::{Command, Node, Register, Secret, msgpack};
use lictor_io::{
    clock,
    telemetry::{Line, LogFile, LogFileSettings},
};
use lictor_rpc::{Address, Client, HttpRequest, ProposeRequest, Settings};
use nix::{
    fcntl::{FcntlArg, SealFlag, fcntl},
    sys::{
        memfd::{MFdFlags, memfd_create},
        resource::{Resource, getrlimit, setrlimit},
        signal::{SigSet, Signal},
    },
};
use serde_json::{Value, json};
use tokio_util::sync::CancellationToken;

use crate::support::{
    Agent, Folder, audit::AuditFiles, is_own_process, piped, require, run, security::ROOT, wait_for,
};

const LINE: &str = r#"{"objects":[{"key":"app/limit"}],"secrets":true,"result":"denied"}"#;

fn settings(path: &Path) -> LogFileSettings {
    LogFileSettings { path: path.into(), bytes_max: None, age_max: Duration::MAX, archives_max: None }
}

/// Runs `work` while the kernel writes only the first `bytes` of each file, as on a disk that gets full.
fn with_size_limit(bytes: usize, work: impl FnOnce()) {
    SigSet::from(Signal::SIGXFSZ).thread_block().unwrap();
    let (former, hard) = getrlimit(Resource::RLIMIT_FSIZE).unwrap();
    setrlimit(Resource::RLIMIT_FSIZE, bytes as u64, hard).unwrap();
    work();
    setrlimit(Resource::RLIMIT_FSIZE, former, hard).unwrap();
}

/// Checks that each `jq` command of the manual succeeds, and finds [`LINE`] this many times.
#[track_caller]
fn assert_commands_find(folder: &Path, count: usize) {
    let commands = Vec::from_iter(
        include_str!("../../docs/secure/audit.md").lines().filter(|line| line.starts_with("jq ")),
    );
    assert!(commands.len() >= 2);
    for command in commands {
        let output = run(piped("sh").args(["-c", command]).current_dir(folder)).success();
        assert_eq!(output, format!("{LINE}\n").repeat(count), "{command}");
    }
}

#[test]
fn search_for_a_key_finds_the_deletions_of_its_prefixes() {
    require!("jq");
    let lines = |objects: &[&str]| {
        String::from_iter(objects.iter().map(|object| format!("{{\"objects\":[{object}]}}\n")))
    };
    let found = lines(&[
        r#"{"key":"app/","recurse":"true"}"#,
        r#"{"recurse":"true"}"#,
        r#"{"verb":"delete-tree","key":"ap"}"#,
    ]);
    let others = lines(&[r#"{"key":"app/"}"#, r#"{"key":"db/","recurse":"true"}"#, r#"{"node":"oak"}"#]);
    let folder = Folder::new();
    folder.write("audit.log", &(others + &found));
    let command =
        include_str!("../../docs/secure/audit.md").lines().find(|line| line.starts_with("jq ")).unwrap();
    assert_eq!(run(piped("sh").args(["-c", command]).current_dir(&folder)).success(), found);
}

#[test]
fn short_write_leaves_no_part_of_a_line() {
    require!("jq");
    if !is_own_process(&[]) {
        return;
    }
    let folder = Folder::new();
    let mut audit = LogFile::open_private(settings(&folder.join("audit.log")), clock::utc()).unwrap();
    audit.write_text(LINE, clock::utc()).unwrap();
    for part in [1, 20, LINE.len()] {
        with_size_limit(LINE.len() + 1 + part, || drop(audit.write_text(LINE, clock::utc()).unwrap_err()));
        assert_commands_find(&folder, 1);
    }
    audit.write_text(LINE, clock::utc()).unwrap();
    assert_commands_find(&folder, 2);

    for is_json in [false, true] {
        let path = folder.join(format!("{is_json}.log"));
        let mut log = LogFile::new(settings(&path), is_json);
        let [lost, written] = ["lost", "written"].map(|text| Line::warning(text.into()));
        with_size_limit(20, || drop(log.write(&lost).unwrap_err()));
        log.write(&written).unwrap();
        assert_eq!(fs::read_to_string(path).unwrap(), written.format(is_json) + "\n");
    }
}

#[test]
fn short_write_is_completed_in_a_file_that_cannot_shrink() {
    if !is_own_process(&[]) {
        return;
    }
    let file = memfd_create("audit", MFdFlags::MFD_ALLOW_SEALING).unwrap();
    fcntl(&file, FcntlArg::F_ADD_SEALS(SealFlag::F_SEAL_SHRINK)).unwrap();
    let path = format!("/proc/self/fd/{}", file.as_raw_fd());
    let mut log = LogFile::open_private(settings(path.as_ref()), clock::utc()).unwrap();
    // The audit log repeats a line that has failed, and the ordinary log continues with another one.
    for (limit, next) in [(10, LINE), (LINE.len() + 10, "{}")] {
        for bytes in [limit, limit + 5] {
            with_size_limit(bytes, || drop(log.write_text(LINE, clock::utc()).unwrap_err()));
        }
        log.write_text(next, clock::utc()).unwrap();
    }
    assert_eq!(fs::read_to_string(path).unwrap(), format!("{LINE}\n{LINE}\n{{}}\n"));
}

#[test]
fn torn_last_line_is_quoted_before_the_file_is_rotated() {
    require!("jq");
    // Each case has the end of the file, and the quoted text.
    let cases: [(&[u8], Option<&str>); 4] = [
        (br#"{"time":"20"#, Some(r#"{"time":"20"#)),
        (b"{\"key\":\"\xc3\0\0", Some("{\"key\":\"\u{fffd}")),
        (b"\0\0\0", Some("")),
        (br#"{"event":"complete"}"#, None),
    ];
    for (end, quoted) in cases {
        let folder = Folder::new();
        let path = folder.join("audit.log");
        fs::write(&path, [LINE.as_bytes(), b"\n", end].concat()).unwrap();
        let rotated = LogFileSettings { bytes_max: Some(1), ..settings(&path) };
        LogFile::open_private(rotated, clock::utc()).unwrap().write_text(LINE, clock::utc()).unwrap();
        assert_commands_find(&folder, 2);
        let notices =
            run(piped("sh").args(["-c", "jq -c 'select(.event)' audit-*.log"]).current_dir(&folder));
        let notice: Value = serde_json::from_str(&notices.success()).unwrap();
        assert_eq!(notice["event"], if quoted.is_some() { "torn" } else { "complete" });
        assert_eq!(notice["text"].as_str(), quoted);
    }
}

#[test]
fn ordinary_log_quotes_only_torn_json() {
    let folder = Folder::new();
    let path = folder.join("lictor.log");
    let first_line = |end: &str, is_json| {
        fs::write(&path, end).unwrap();
        LogFile::new(settings(&path), is_json).write(&Line::warning("next".into())).unwrap();
        let text = fs::read_to_string(&path).unwrap();
        assert_eq!(text.lines().count(), 2, "{text}");
        text.lines().next().unwrap().to_string()
    };
    let warning: Value = serde_json::from_str(&first_line(r#"{"@le"#, true)).unwrap();
    assert_eq!(warning["@message"], r#"this line was written only in part: {"@le"#);
    assert_eq!(first_line("2026-03", false), "2026-03");
    assert_eq!(first_line("other text", true), "other text");
}

#[test]
fn messages_do_not_grow_without_an_id_or_a_caller() {
    let fields = |bytes: Vec<u8>| rmp_serde::from_slice::<Value>(&bytes).unwrap().as_object().unwrap().len();
    assert_eq!(fields(msgpack::encode(&HttpRequest::default()).unwrap()), 9);
    assert_eq!(fields(msgpack::encode(&ProposeRequest::default()).unwrap()), 3);
}

#[test]
fn stated_accessors_are_validated_limited_and_never_a_secret() {
    const ACCESSOR: &str = "8f3c1e52-7a44-4b0e-9d21-5c6f0a9b7e13";
    let files = AuditFiles::new();
    let acl = format!(r#"acl {{ enabled = true, tokens {{ initial_management = "{ROOT}" }} }}"#);
    let agent = Agent::start_with(&["-dev"], &[("acl.hcl", &acl), ("audit.hcl", &files.config(""))]);
    let is_ready =
        || (agent.request("GET", &format!("/v1/acl/token/self?token={ROOT}"), "").0 == 200).then_some(());
    wait_for("the first token", is_ready, || agent.log());

    let mut texts = vec![ACCESSOR, "recovery", "admin\"}\n{", ROOT];
    texts.resize(100, "");
    let sent =
        rmp_serde::to_vec_named(&json!({"attribution": {"request": 255, "accessors": texts}})).unwrap();
    let ProposeRequest { attribution, .. } = msgpack::decode(&sent).unwrap();
    let node = Node { name: "ash".into(), address: "10.0.0.9".into(), ..Node::default() };
    let command = Command::Register(Box::new(Register { node, ..Register::default() }));
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let client = Client::new(Settings::default(), CancellationToken::new());
        client.update(&[Address { name: "oak".into(), address: (agent.address, 8300).into() }], 2);
        client.propose(&command, &Secret(ROOT.into()), attribution).await.unwrap().unwrap();
    });

    let line =
        files.wait_for(json!({"operation": "RPC Register", "via": "ash", "request": "00000000000000ff"}));
    let stated = line["stated_accessors"].as_array().unwrap();
    assert_eq!(stated[..3], [ACCESSOR, "recovery", "invalid"]);
    assert!(stated[3].as_str().unwrap().starts_with("sha256:") && stated.len() == 16, "{line}");
    files.assert_lacks(&[ROOT, "admin"]);
}
