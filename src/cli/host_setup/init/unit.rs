//! Runs the agent of this host with systemd, and writes its units if the host has none.

use std::{
    fs,
    path::{Path, PathBuf},
    time::Duration,
};

use tokio::{process::Command, time::timeout};

use super::{permissions::set_mode, user::User};
use crate::output::report;
use lictor_io::{
    atomic_file::{self, with_path},
    clock,
};

pub const NAME: &str = "lictor.service";
const RENEWALS: &str = "lictor-cert.service";
const PATH: &str = "/etc/systemd/system/lictor.service";
/// Completes a unit that was copied from the examples of 0.1.0, or that an operator has written.
const ADDITION_PATH: &str = "/etc/systemd/system/lictor.service.d/init.conf";
const HEADING: &str =
    "# Written by `lictor init`, which also replaces it. Make changes with `systemctl edit lictor`.\n";
const EXAMPLE: &str = include_str!("lictor.service");
const UNITS_PATH: &str = "/etc/systemd/system";
/// The names and the texts of the units beside that of the agent.
const FURTHER_UNITS: [(&str, &str); 5] = [
    ("lictor-sidecar@.service", include_str!("lictor-sidecar@.service")),
    ("lictor-shutdown.service", include_str!("lictor-shutdown.service")),
    ("lictor-stop-last.service", include_str!("lictor-stop-last.service")),
    ("lictor-wait-lookup.service", include_str!("lictor-wait-lookup.service")),
    ("lictor-wait-online.service", include_str!("lictor-wait-online.service")),
];
/// The settings that an operator's unit needs, each with its section, and the start of its line in the example.
const NEEDED: [(&str, &str); 11] = [
    ("Unit", "StartLimitIntervalSec=0"),
    ("Unit", "Wants=lictor-shutdown"),
    ("Unit", "Wants=lictor-stop-last"),
    ("Unit", "Wants=lictor-wait-lookup"),
    ("Service", "KillMode="),
    ("Service", "CPUWeight="),
    ("Service", "MemoryLow="),
    ("Service", "FileDescriptorStoreMax="),
    ("Service", "NotifyAccess="),
    ("Service", "ReadWritePaths=-/etc/lictor.d/keys/known"),
    ("Service", "ExecStopPost=-/bin/sh -c 'case"),
];
/// The rule for needrestart on a host without the package. Its name differs from that of the package's file, so that dpkg
/// asks no question if the package is installed later.
const NEEDRESTART_PATH: &str = "/etc/needrestart/conf.d/lictor-init.conf";
/// The directory with a link for each unit that starts at a boot.
const WANTED_PATH: &str = "/etc/systemd/system/multi-user.target.wants";
/// The program of the example. One that the unit could not run is copied there.
const PROGRAM: &str = "/usr/local/bin/lictor";
/// Time limit for each command of systemd. It is longer than the unit needs to start or to stop.
const TIME_LIMIT: Duration = Duration::from_secs(120);

pub fn has_systemd() -> bool {
    Path::new("/run/systemd/system").is_dir()
}

/// Returns the ID of the user as which the unit runs. `None` while it does not run.
pub async fn running_user() -> Option<u32> {
    show("UID").await.trim().parse().ok()
}

/// Returns the values of properties of the unit, one in each line. Commas separate their names.
pub async fn show(properties: &str) -> String {
    systemctl(&["show", "--property", properties, "--value", NAME]).await.unwrap_or_default()
}

/// Returns the units that start before the agent, although they wait until names can be looked up.
pub async fn late_predecessors() -> Vec<String> {
    let predecessors = show("After").await;
    let late = systemctl(&["show", "--property", "Before", "--value", "nss-lookup.target"])
        .await
        .unwrap_or_default();
    let is_late = |name: &&str| late.split_whitespace().any(|other| other == *name);
    predecessors.split_whitespace().filter(is_late).map(String::from).collect()
}

/// Returns the files that [`write`] can create.
pub fn files() -> impl Iterator<Item = PathBuf> {
    let further = FURTHER_UNITS.map(|(name, _)| Path::new(UNITS_PATH).join(name));
    further.into_iter().chain([PATH, ADDITION_PATH, NEEDRESTART_PATH, PROGRAM].map(PathBuf::from))
}

/// Creates the user `lictor` if it is missing. A unit with `DynamicUser=yes` also runs as this user once it exists, so
/// that the user can own the secrets.
pub async fn create_user() -> Result<(), String> {
    if User::find().is_none() {
        run("systemd-sysusers", &["--inline", r#"u lictor - "lictor service discovery" /var/lib/lictor"#])
            .await?;
    }
    Ok(())
}

/// Writes the unit, unless the package has one. A unit of an operator stays, and gets the settings that it lacks.
pub async fn write() -> Result<(), String> {
    systemctl(&["daemon-reload"]).await?;
    for (name, example) in FURTHER_UNITS {
        let path = format!("{UNITS_PATH}/{name}");
        if is_own(&path) || systemctl(&["cat", name]).await.is_err() {
            let text = example.split_once('\n').unwrap_or_default().1;
            write_file(&path, &text.replace(PROGRAM, &program()?))?;
        }
    }
    let packaged_rule = Path::new(NEEDRESTART_PATH).with_file_name("lictor.conf");
    if packaged_rule.parent().is_some_and(Path::is_dir) && !packaged_rule.exists() {
        write_file(NEEDRESTART_PATH, include_str!("needrestart.conf"))?;
    }
    // This fails if there is no unit.
    let current = systemctl(&["cat", NAME]).await.unwrap_or_default();
    if current.is_empty() || is_own(PATH) {
        let lines = EXAMPLE.lines().skip_while(|line| line.starts_with('#'));
        let lines = lines.filter(|line| {
            !line.starts_with("# If the user") && !line.starts_with("ConfigurationDirectory=")
        });
        let text: String = lines.map(|line| format!("{line}\n")).collect();
        return write_file(
            PATH,
            &text.replace("DynamicUser=yes", "User=lictor").replace(PROGRAM, &program()?),
        );
    }
    if current.lines().any(|line| line.starts_with("After=") && line.contains("network-online.target")) {
        report(format!(
            "Your {NAME} starts after network-online.target, so a unit that looks up a service at boot needs After=nss-lookup.target."
        ));
    }
    let earlier = fs::read_to_string(ADDITION_PATH).unwrap_or_default();
    let mut addition = earlier.strip_prefix(HEADING).unwrap_or_default().to_string();
    for (section, start) in NEEDED.into_iter().filter(|(_, start)| !current.contains(start)) {
        let lines = EXAMPLE.lines().filter(|line| line.starts_with(start));
        addition.extend(lines.map(|line| format!("[{section}]\n{line}\n")));
    }
    let start = current.lines().rev().find_map(|line| line.strip_prefix("ExecStart="));
    if let Some(program) = start.and_then(|line| line.strip_suffix(" agent -config-dir=/etc/lictor.d"))
        && !current.contains(" validate ")
    {
        addition += &format!("[Service]\nExecReload={program} validate -quiet -for-unit /etc/lictor.d\n");
    }
    if addition.is_empty() { Ok(()) } else { write_file(ADDITION_PATH, &addition) }
}

/// Starts the unit now and at each boot. The error has the last lines of the agent.
pub async fn start() -> Result<(), String> {
    start_with(&["enable", "--now", NAME]).await
}

pub async fn restart() -> Result<(), String> {
    start_with(&["restart", NAME]).await
}

async fn start_with(arguments: &[&str]) -> Result<(), String> {
    systemctl(&["daemon-reload"]).await?;
    // This fails if the unit has never run.
    let _is_reset = systemctl(&["reset-failed", NAME]).await;
    let since_secs = clock::utc().timestamp();
    let Err(error) = systemctl(arguments).await else { return Ok(()) };
    match log_since(since_secs).await {
        lines if lines.is_empty() => Err(error),
        lines => Err(format!("{NAME} has failed:\n{lines}")),
    }
}

/// Stops the agent and the sidecars, also for later boots.
pub async fn stop() -> Result<(), String> {
    let wanted = fs::read_dir(WANTED_PATH).into_iter().flatten().flatten();
    let names = wanted.filter_map(|entry| entry.file_name().into_string().ok());
    for name in names.filter(|name| name.starts_with("lictor-sidecar@")).collect::<Vec<_>>() {
        systemctl(&["disable", &name]).await?;
    }
    systemctl(&["stop", "lictor-sidecar@*"]).await?;
    // The socket would start it again. Most hosts do not have that unit.
    let _is_stopped = systemctl(&["disable", "--now", "lictor.socket"]).await;
    if systemctl(&["cat", NAME]).await.is_ok() {
        systemctl(&["disable", "--now", NAME]).await?;
    }
    // These units stop last, because systemd starts them again when it restarts an agent that has left.
    systemctl(&["stop", "lictor-shutdown.*", "lictor-stop-last.*", "lictor-wait-*"]).await.map(drop)
}

/// Removes the files that [`write`] has created.
pub async fn remove() -> Result<(), String> {
    let further = FURTHER_UNITS.map(|(name, _)| format!("{UNITS_PATH}/{name}"));
    let paths = further.iter().map(String::as_str).chain([PATH, ADDITION_PATH, NEEDRESTART_PATH]);
    for path in paths.filter(|path| is_own(path)) {
        atomic_file::remove(Path::new(path))?;
    }
    // The directory stays if it has other files.
    let _is_gone = Path::new(ADDITION_PATH).parent().map(fs::remove_dir);
    systemctl(&["daemon-reload"]).await.map(drop)
}

/// Writes and starts the unit of `lictor cert`. Returns whether it was not running.
pub async fn start_renewals() -> Result<bool, String> {
    let text = include_str!("lictor-cert.service").replace(PROGRAM, &program()?);
    write_file(&format!("{UNITS_PATH}/{RENEWALS}"), &text)?;
    let is_new = systemctl(&["is-active", RENEWALS]).await.is_err();
    systemctl(&["enable", "--now", RENEWALS]).await.map(|_| is_new)
}

pub async fn remove_renewals() -> Result<(), String> {
    let path = format!("{UNITS_PATH}/{RENEWALS}");
    if !is_own(&path) {
        return Ok(());
    }
    systemctl(&["disable", "--now", RENEWALS]).await?;
    atomic_file::remove(Path::new(&path))?;
    systemctl(&["daemon-reload"]).await.map(drop)
}

/// Returns the errors that the agent has logged since a time, each of them once.
async fn log_since(since_secs: i64) -> String {
    let _is_synced = run("journalctl", &["--sync"]).await;
    let since = format!("--since=@{since_secs}");
    let log =
        run("journalctl", &["--quiet", "--output=cat", "--lines=50", &since, "SYSLOG_IDENTIFIER=lictor"])
            .await;
    let log = log.unwrap_or_default();
    // The banner is indented, and says nothing about the cause.
    let is_routine = |line: &str| {
        line.starts_with(' ')
            || ["[INFO]", "==> Starting", "==> Log data"].iter().any(|text| line.contains(text))
    };
    let mut lines: Vec<&str> = log.lines().filter(|line| !line.is_empty() && !is_routine(line)).collect();
    lines.dedup();
    lines.iter().map(|line| format!("  {line}\n")).collect::<String>().trim_end().into()
}

/// Returns the path of the program for the unit. It can see neither home directories nor `/tmp`.
fn program() -> Result<String, String> {
    let own =
        std::env::current_exe().map_err(|error| format!("cannot find the path of this program: {error}"))?;
    let is_plain =
        |path: &&str| path.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"/._-".contains(&byte));
    if let Some(path) =
        own.to_str().filter(is_plain).filter(|_| own.starts_with("/usr") || own.starts_with("/opt"))
    {
        return Ok(path.into());
    }
    let path = PathBuf::from(PROGRAM);
    let bytes = fs::read(&own).map_err(with_path(&own))?;
    // The program can be larger than `atomic_file::read` allows.
    if !fs::read(&path).is_ok_and(|installed| installed == bytes) {
        atomic_file::write(&path, &bytes)?;
        report(format!("Copied this program to {PROGRAM}, because the unit cannot run {}.", own.display()));
    }
    set_mode(&path, 0o755)?;
    Ok(PROGRAM.into())
}

fn is_own(path: &str) -> bool {
    fs::read_to_string(path).is_ok_and(|text| text.starts_with(HEADING))
}

fn write_file(path: &str, text: &str) -> Result<(), String> {
    let text = format!("{HEADING}{text}");
    let path = Path::new(path);
    if atomic_file::read(path)?.as_deref() != Some(text.as_bytes()) {
        atomic_file::write(path, text.as_bytes())?;
        report(format!("Wrote {}.", path.display()));
    }
    path.parent().map(|directory| set_mode(directory, 0o755)).transpose()?;
    set_mode(path, 0o644)
}

async fn systemctl(arguments: &[&str]) -> Result<String, String> {
    run("systemctl", arguments).await
}

/// Returns the standard output of a program.
pub async fn run(program: &str, arguments: &[&str]) -> Result<String, String> {
    let failed =
        |reason: &dyn std::fmt::Display| format!("`{program} {}` failed: {reason}", arguments.join(" "));
    let output = timeout(TIME_LIMIT, Command::new(program).args(arguments).kill_on_drop(true).output()).await;
    let output = output.map_err(|error| failed(&error))?.map_err(|error| failed(&error))?;
    if output.status.success() {
        Ok(String::from_utf8_lossy(&output.stdout).into())
    } else {
        Err(failed(&String::from_utf8_lossy(&output.stderr).trim()))
    }
}
