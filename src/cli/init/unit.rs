//! Runs the agent of this host with systemd.

use std::{fs, path::Path, time::Duration};

use tokio::{process::Command, time::timeout};

/// Time limit for each command of systemd. It is longer than the unit needs to start or to stop.
const TIME_LIMIT: Duration = Duration::from_secs(120);

/// Returns whether systemd runs, and has a unit for lictor.
pub async fn exists() -> bool {
    Path::new("/run/systemd/system").is_dir() && run("systemctl", &["cat", "lictor.service"]).await.is_ok()
}

/// Returns the IDs of the user `lictor`, and creates it if it is missing. A unit with `DynamicUser=yes` also runs as this
/// user once it exists, so that the user can own the secrets.
pub async fn user(may_create: bool) -> Result<Option<(u32, u32)>, String> {
    let find = || {
        let users = fs::read_to_string("/etc/passwd").ok()?;
        let mut fields = users.lines().find(|line| line.starts_with("lictor:"))?.split(':').skip(2);
        Some((fields.next()?.parse().ok()?, fields.next()?.parse().ok()?))
    };
    if find().is_none() && may_create {
        run("systemd-sysusers", &["--inline", r#"u lictor - "lictor service discovery" /var/lib/lictor"#])
            .await?;
    }
    Ok(find())
}

pub async fn start() -> Result<(), String> {
    run("systemctl", &["daemon-reload"]).await?;
    run("systemctl", &["enable", "--now", "lictor.service"]).await
}

pub async fn stop() -> Result<(), String> {
    run("systemctl", &["disable", "--now", "lictor.service"]).await
}

async fn run(program: &str, arguments: &[&str]) -> Result<(), String> {
    let failed =
        |reason: &dyn std::fmt::Display| format!("`{program} {}` failed: {reason}", arguments.join(" "));
    let output = timeout(TIME_LIMIT, Command::new(program).args(arguments).kill_on_drop(true).output()).await;
    let output = output.map_err(|error| failed(&error))?.map_err(|error| failed(&error))?;
    if output.status.success() {
        Ok(())
    } else {
        Err(failed(&String::from_utf8_lossy(&output.stderr).trim()))
    }
}
