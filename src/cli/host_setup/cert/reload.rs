//! Makes the programs of a certificate load its new files.

use std::{path::Path, process::Stdio, time::Duration};

use tokio::{process::Command, time::timeout};

use super::settings::Settings;
use crate::host_setup::init::unit;
use lictor_io::atomic_file::{self, read_json};

/// Which steps a renewal may take now.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Steps {
    All,
    /// Restarts and commands must wait, because they may interrupt a program.
    OnlyReloads,
}

/// Why `-reload` cannot use a unit.
#[derive(Debug, thiserror::Error)]
pub enum UnitError {
    #[error(
        "-reload: systemd has no usable unit {0}; check its name with `systemctl list-unit-files`, or use -command for a program without one"
    )]
    Missing(String),
    #[error(
        "-reload: the unit {0} cannot reload; use -command with a line that makes the program load its files, or with 'systemctl try-restart {0}' if it may be restarted at each renewal"
    )]
    CannotReload(String),
    #[error("{0}")]
    Unknown(String),
}

/// Maximum run time of `-command`. It is then killed, and counts as failed.
const COMMAND_LIMIT: Duration = Duration::from_secs(60);
/// The entry for the command in the list of finished steps. No unit has this name.
const COMMAND_STEP: &str = "";

/// Checks that a unit can load new files without a restart.
pub async fn check_unit(name: &str) -> Result<(), UnitError> {
    let shown = unit::run("systemctl", &["show", "--property=LoadState,CanReload", "--", name]).await;
    let shown = shown.map_err(UnitError::Unknown)?;
    let has = |line: &str| shown.lines().any(|found| found == line);
    if !has("LoadState=loaded") {
        return Err(UnitError::Missing(name.into()));
    }
    if has("CanReload=yes") { Ok(()) } else { Err(UnitError::CannotReload(name.into())) }
}

/// Reloads the units that run, and then runs the command. One failure does not keep the others from their new certificate.
/// Returns whether no step is left.
///
/// The file `progress` lists the finished steps, so that a retry does not repeat a restart.
pub async fn run(settings: &Settings, progress: &Path, steps: Steps) -> Result<bool, String> {
    let mut finished: Vec<String> = read_json(progress).ok().flatten().unwrap_or_default();
    let mut result = Ok(true);
    for step in
        settings.units.iter().map(String::as_str).chain(settings.command.as_ref().map(|_| COMMAND_STEP))
    {
        if finished.iter().any(|done| done == step) {
            continue;
        }
        let may_restart = settings.restarts.iter().flatten().any(|name| name == step);
        if steps == Steps::OnlyReloads && (may_restart || step == COMMAND_STEP) {
            result = result.map(|_| false);
            continue;
        }
        let done = match &settings.command {
            Some(line) if step == COMMAND_STEP => run_command(line).await,
            _ => reload_unit(step, may_restart).await,
        };
        let recorded = done.and_then(|()| {
            finished.push(step.into());
            atomic_file::write_json(progress, &finished)
        });
        result = result.and_then(|is_complete| recorded.map(|()| is_complete));
    }
    result
}

async fn reload_unit(name: &str, may_restart: bool) -> Result<(), String> {
    // The unit may have changed since the certificate was issued.
    if !may_restart {
        check_unit(name).await.map_err(|error| error.to_string())?;
    }
    unit::run("systemctl", &["try-reload-or-restart", "--", name]).await.map(drop)
}

/// The error leaves out the line and its output, because every user can read the record.
async fn run_command(line: &str) -> Result<(), String> {
    let mut command = Command::new("/bin/sh");
    command.args(["-c", line]).stdin(Stdio::null()).stdout(std::io::stderr()).kill_on_drop(true);
    match timeout(COMMAND_LIMIT, command.status()).await {
        Ok(Ok(status)) if status.success() => Ok(()),
        Ok(Ok(status)) => Err(format!("-command has failed with {status}")),
        Ok(Err(error)) => Err(format!("-command cannot run: {error}")),
        Err(_) => Err(format!("-command was killed after {} s", COMMAND_LIMIT.as_secs())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn command_waits_for_its_turn_and_runs_only_once() {
        let folder = tempfile::TempDir::new().unwrap();
        let runs = folder.path().join("runs");
        let progress = folder.path().join("progress");
        let settings =
            Settings { command: Some(format!("echo >>{}", runs.display())), ..Settings::default() };
        for (steps, is_complete, count) in
            [(Steps::OnlyReloads, false, 0), (Steps::All, true, 1), (Steps::All, true, 1)]
        {
            assert_eq!(run(&settings, &progress, steps).await, Ok(is_complete));
            assert_eq!(std::fs::read(&runs).unwrap_or_default().len(), count);
        }
    }
}
