//! Tests of script and OS service probes.

use std::{fs, sync::Arc};

use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};

use super::{CheckSpec, ProbeContext, run_probe, run_probe_with, text, timeout_of, until};

fn script(args: &[&str]) -> CheckSpec {
    CheckSpec { args: Some(args.iter().map(|arg| arg.to_string()).collect()), ..CheckSpec::default() }
}

#[tokio::test]
async fn exit_code_determines_the_status() {
    let table = [
        ("echo fine", 'p', "fine\n"),
        ("echo slow >&2; exit 1", 'w', "slow\n"),
        ("exit 2", 'c', ""),
        ("kill -9 $$", 'c', ""),
        ("exec >&- 2>&-; exit 1", 'w', ""),
        ("printf '%0100d' 7", 'p', "Captured 40 of 100 bytes\n...\n0000000000000000000000000000000000000007"),
        ("printf '\\377'", 'p', "\u{fffd}"),
    ];
    for (program, status, output) in table {
        assert_eq!(
            run_probe(script(&["/bin/sh", "-c", program])).await,
            (status, output.into()),
            "{program}"
        );
    }
    let not_there = "fork/exec /nope: no such file or directory".into();
    assert_eq!(run_probe(script(&["/nope", "x"])).await, ('c', not_there));
    assert_eq!(run_probe(script(&["/bin/echo", "$HOME *"])).await, ('p', "$HOME *\n".into()), "no shell");
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn timeout_kills_a_script_and_its_child_processes() {
    // A unique argument identifies the process.
    let argument = format!("31536000.{}{:09}", std::process::id(), fastrand::u32(..1_000_000_000));
    let program = format!("sleep {argument} & wait");
    let spec = CheckSpec { timeout: timeout_of(1000), ..script(&["/bin/sh", "-c", &program]) };
    let (result, ()) = tokio::join!(run_probe(spec), until(|| process(&argument).is_some()));
    assert_eq!(result, ('c', "Timed out (1s) running check".into()));
    until(|| process(&argument).is_none()).await;
}

/// Returns the process that has this argument.
#[cfg(target_os = "linux")]
fn process(wanted: &str) -> Option<Pid> {
    let has_argument = |id: &i32| {
        let arguments = fs::read(format!("/proc/{id}/cmdline")).unwrap_or_default();
        arguments.split(|byte| *byte == 0).any(|argument| argument == wanted.as_bytes())
    };
    let names = fs::read_dir("/proc").unwrap().flatten().map(|process| process.file_name());
    let ids = names.filter_map(|name| name.to_str()?.parse().ok());
    ids.into_iter().find(has_argument).map(Pid::from_raw)
}

/// Consul's agent also leaves running scripts alone when it stops.
#[cfg(target_os = "linux")]
#[tokio::test]
async fn running_script_survives_its_agent_but_not_its_check() {
    use crate::{Runner, Settings, runner};
    use lictor_catalog::syntax::DurationText;
    for agent_stops in [true, false] {
        let argument = format!("31536000.{}{:09}", std::process::id(), fastrand::u32(..1_000_000_000));
        let (updates, _receiver) = tokio::sync::mpsc::channel(8);
        let settings = Settings { output_bytes_max: 9, discard_output: false };
        let mut runner = Runner::new(settings, updates, "own".into(), Arc::new(runner::tests::EmptyCatalog));
        let interval = Some(DurationText { nanos: 1_000_000_000, text: "1s".into() });
        let spec = CheckSpec { id: text("c"), interval, ..script(&["sleep", &argument]) };
        runner.put(&spec.build().unwrap());
        until(|| process(&argument).is_some()).await;
        if !agent_stops {
            runner.remove("c");
            until(|| process(&argument).is_none()).await;
        }
        runner.stop().await;
        assert_eq!(process(&argument).is_some(), agent_stops);
        if let Some(pid) = process(&argument) {
            kill(pid, Signal::SIGKILL).unwrap();
        }
    }
}

/// A folder with a script that replaces `systemctl`. It is deleted at the end of the test.
struct Systemctl(tempfile::TempDir);

impl Systemctl {
    fn new(program: &str) -> Systemctl {
        let folder = tempfile::tempdir().unwrap();
        fs::write(folder.path().join("text"), format!("#!/bin/sh\n{program}\n")).unwrap();
        // Another process writes the program. The child of a parallel test could inherit this one's open file, and Linux runs no
        // file that is open for writing.
        let mut install = std::process::Command::new("install");
        assert!(install.args(["text", "systemctl"]).current_dir(&folder).status().unwrap().success());
        Systemctl(folder)
    }

    async fn run_probe(&self, name: &str) -> (char, String) {
        let context =
            ProbeContext { systemctl: self.0.path().join("systemctl").into(), ..ProbeContext::from_env() };
        let os_service = text(name);
        run_probe_with(&context, CheckSpec { os_service, timeout: timeout_of(1000), ..CheckSpec::default() })
            .await
    }
}

#[tokio::test]
async fn state_of_a_systemd_unit_determines_the_status() {
    let unit = |load: &str, active: &str, sub: &str| {
        format!("echo LoadState={load}; echo ActiveState={active}; echo SubState={sub}")
    };
    let table = [
        (unit("loaded", "active", "running"), 'p', "OS service web: active (running)"),
        (unit("loaded", "reloading", "reload"), 'p', "OS service web: reloading (reload)"),
        (unit("loaded", "activating", "auto-restart"), 'w', "OS service web: activating (auto-restart)"),
        (unit("loaded", "failed", "failed"), 'c', "OS service web: failed (failed)"),
        (unit("loaded", "inactive", "dead"), 'c', "OS service web: inactive (dead)"),
        (unit("not-found", "inactive", "dead"), 'c', "OS service web: not found"),
        ("exit 0".into(), 'c', "OS service web: not the name of a single unit"),
        ("echo no systemd here >&2; exit 1".into(), 'c', "OS service web: systemctl: no systemd here"),
        (
            "sleep 9".into(),
            'c',
            "OS service web: Timed out (1s) running check (os_service checks need systemd and systemctl)",
        ),
    ];
    for (program, status, output) in table {
        assert_eq!(Systemctl::new(&program).run_probe("web").await, (status, output.into()), "{program}");
    }
    let arguments = Systemctl::new("echo \"$*\"; exit 1").run_probe("-H x").await.1;
    let expected = "show --no-pager --property=LoadState,ActiveState,SubState -- -H x";
    assert_eq!(
        arguments,
        format!("OS service -H x: systemctl: {expected}"),
        "a name is never parsed as an option"
    );
    let context = ProbeContext { systemctl: "/nope".into(), ..ProbeContext::from_env() };
    let missing =
        run_probe_with(&context, CheckSpec { os_service: text("web"), ..CheckSpec::default() }).await;
    let why = "OS service web: fork/exec /nope: no such file or directory (os_service checks need systemd and systemctl)";
    assert_eq!(missing, ('c', why.into()));
}
