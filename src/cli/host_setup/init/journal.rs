//! Finds out from systemd why the unit of the agent does not start.

use serde::Deserialize;

use super::unit::{self, NAME};

/// A line of the journal.
#[derive(Deserialize)]
struct Entry {
    #[serde(rename = "MESSAGE")]
    message: String,
    #[serde(rename = "_PID")]
    process: String,
}

/// Returns the errors of the last start. `None` if the unit runs, or an operator has stopped it.
pub async fn start_failure() -> Option<String> {
    let state = unit::show("ActiveState").await;
    // A unit that has not failed for good starts again every second, so older errors are those of another attempt.
    let period = match state.trim() {
        "activating" | "deactivating" => "--since=-15s",
        "failed" => "--boot",
        _ => return None,
    };
    let filter = ["--unit", NAME, period, "--priority=err", "--lines=20", "--output=json", "--quiet"];
    let log = unit::run("journalctl", &filter).await.ok()?;
    let entries: Vec<Entry> = log.lines().filter_map(|line| serde_json::from_str(line).ok()).collect();
    // systemd itself says only that the start has failed.
    let last = entries.iter().rfind(|entry| entry.process != "1")?;
    let errors = entries.iter().filter(|entry| entry.process == last.process);
    let errors: Vec<&str> = errors.map(|entry| entry.message.trim_start_matches("==> ")).collect();
    Some(format!("{NAME} cannot start: {}", errors.join("; ")))
}
