//! The task that runs the operator's command for the newest backup, until it succeeds. It never delays a backup.

use std::{sync::Arc, time::Duration};

use tokio::{
    process::Command,
    time::{sleep, timeout},
};
use tokio_util::sync::CancellationToken;

use super::state::{Backups, Last};
use lictor_check::run_command;
use lictor_config::backup_settings::{FILE_PLACEHOLDER, Upload};
use lictor_io::{
    backoff::Backoff,
    mutex::lock,
    supervisor::{Kind, Supervisor, Work},
    task::spawn_blocking,
};

const WORK: Work = Work {
    kind: Kind::BackupNotUploaded,
    failure: "the last backup of this server is not uploaded",
    advice: "its log has the output of lictor.backup.upload, and a reload tries again at once",
};
const RETRIES: Backoff = Backoff::doubling(Duration::from_secs(10), Duration::from_secs(300));
/// Maximum number of bytes at the end of the command's output that are logged if it fails.
const OUTPUT_BYTES_MAX: usize = 2048;
/// Timeout for the file that names the uploaded backup. Without that file, a backup is uploaded twice at worst.
const DISK_TIMEOUT: Duration = Duration::from_secs(5);

/// Returns after `stop`, when the command has been killed.
pub async fn run(backups: Arc<Backups>, supervisor: Supervisor, stop: CancellationToken) {
    let job = supervisor.job(&WORK);
    let (mut settings, mut newest) = (backups.settings.subscribe(), backups.last.subscribe());
    let mut failures = 0_u32;
    loop {
        let upload = settings.borrow_and_update().as_ref().and_then(|settings| settings.upload.clone());
        let last = newest.borrow_and_update().clone();
        let result = match upload.zip(last) {
            Some((upload, last)) => upload_once(&backups, &upload, &last, &stop).await,
            None => Ok(()),
        };
        job.report(&result);
        failures = if result.is_ok() { 0 } else { failures.saturating_add(1) };
        *lock(&backups.upload_error) = result.err();
        tokio::select! {
            biased;
            () = stop.cancelled() => return,
            () = sleep(RETRIES.pause(failures.saturating_sub(1))), if failures > 0 => {}
            Ok(()) = settings.changed() => {}
            Ok(()) = newest.changed() => {}
        }
    }
}

/// Uploads a backup, unless this process or an earlier one has done that.
async fn upload_once(
    backups: &Backups,
    upload: &Upload,
    last: &Last,
    stop: &CancellationToken,
) -> Result<(), String> {
    if *lock(&backups.uploaded) == Some(last.path()) {
        return Ok(());
    }
    let (folder, entry) = (last.folder.clone(), last.entry);
    let is_uploaded = timeout(DISK_TIMEOUT, spawn_blocking(move || folder.is_uploaded(entry))).await;
    if !matches!(is_uploaded, Ok(Ok(true))) {
        execute(upload, &last.path().to_string_lossy(), stop).await?;
        let folder = last.folder.clone();
        let _is_recorded = timeout(DISK_TIMEOUT, spawn_blocking(move || folder.set_uploaded(entry))).await;
    }
    *lock(&backups.uploaded) = Some(last.path());
    Ok(())
}

/// Runs the command. The error has neither its arguments nor its output, because every token may read problems.
async fn execute(upload: &Upload, file: &str, stop: &CancellationToken) -> Result<(), String> {
    let mut command = Command::new(&upload.program);
    command.args(upload.arguments.iter().map(|argument| argument.replace(FILE_PLACEHOLDER, file)));
    let (error, output) = match run_command(command, &[], stop, upload.timeout, OUTPUT_BYTES_MAX).await {
        Ok(Some(exit)) => match exit.code {
            Some(0) => {
                tracing::info!(file, "uploaded a backup");
                return Ok(());
            }
            Some(code) => (format!("the command ended with the exit code {code}"), exit.output),
            None => ("the command was ended by a signal".into(), exit.output),
        },
        Ok(None) if stop.is_cancelled() => return Err("this agent is stopping".into()),
        Ok(None) => (format!("the command did not end within {:?}", upload.timeout), Vec::new()),
        Err(error) => (error, Vec::new()),
    };
    let output = String::from_utf8_lossy(&output);
    tracing::error!(file, error, output = output.trim(), "failed to upload a backup; will retry");
    Err(error)
}
