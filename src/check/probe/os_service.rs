//! Probes of operating system services: read the state of a systemd unit with `systemctl`.

use std::{ffi::OsStr, time::Duration};

use tokio_util::sync::CancellationToken;

use super::{ProbeResult, script};
use lictor_catalog::Status;

/// Maximum size of the output of `systemctl`, which is normally much shorter.
const OUTPUT_BYTES_MAX: usize = 4096;

pub async fn run_probe(
    name: &str,
    systemctl: &OsStr,
    cancel: &CancellationToken,
    limit: Duration,
) -> ProbeResult {
    let args = ["show", "--no-pager", "--property=LoadState,ActiveState,SubState", "--", name];
    let args = args.map(String::from);
    match script::run(systemctl, &args, cancel, limit, OUTPUT_BYTES_MAX).await {
        Ok(program) if program.code == Some(0) => parse(name, &String::from_utf8_lossy(&program.output)),
        Ok(program) => {
            let output = String::from_utf8_lossy(&program.output);
            ProbeResult::critical(format!("OS service {name}: systemctl: {}", output.trim()))
        }
        Err(error) => ProbeResult::critical(format!(
            "OS service {name}: {error} (os_service checks need systemd and systemctl)"
        )),
    }
}

/// Parses the `Key=value` lines that describe one unit.
fn parse(name: &str, output: &str) -> ProbeResult {
    let values = |key: &str| {
        let of_key =
            output.lines().filter_map(|line| line.split_once('=')).filter(|(found, _)| *found == key);
        of_key.map(|(_, value)| value).collect::<Vec<_>>()
    };
    let ([loaded], [active], [sub]) =
        (&values("LoadState")[..], &values("ActiveState")[..], &values("SubState")[..])
    else {
        return ProbeResult::critical(format!("OS service {name}: not the name of a single unit"));
    };
    if *loaded == "not-found" {
        return ProbeResult::critical(format!("OS service {name}: not found"));
    }
    let status = match *active {
        "active" | "reloading" | "refreshing" => Status::Passing,
        "inactive" | "failed" => Status::Critical,
        // The unit is starting, stopping or under maintenance.
        _ => Status::Warning,
    };
    ProbeResult { status, output: format!("OS service {name}: {active} ({sub})") }
}
