//! The task that runs the operator's command for the newest backup, until it succeeds. It never delays a backup.

use std::{pin::pin, sync::Arc, time::Duration};

use tokio::{
    process::Command,
    time::{sleep, timeout},
};
use tokio_util::sync::CancellationToken;

use super::state::{Backups, Last};
use lictor_check::run_command;
use lictor_cluster::problems::Code;
use lictor_config::backup_settings::{FILE_PLACEHOLDER, Settings, Upload};
use lictor_io::{
    backoff::Backoff,
    mutex::lock,
    supervisor::{GRACE, Job, Supervisor},
    task::spawn_blocking,
};

const RETRIES: Backoff = Backoff::doubling(Duration::from_secs(10), Duration::from_secs(300));
/// An upload that still runs after `upload_timeout` divided by this number is a problem. It goes on until its timeout.
const SLOW_DIVISOR: u32 = 10;
/// Maximum number of bytes at the end of the command's output that are logged if it fails.
const OUTPUT_BYTES_MAX: usize = 2048;
/// Timeout for the file that names the uploaded backup. Without that file, a backup is uploaded twice at worst.
const DISK_TIMEOUT: Duration = Duration::from_secs(5);

/// Returns after `stop`, when the command has been killed.
pub async fn run(backups: Arc<Backups>, supervisor: Supervisor, stop: CancellationToken) {
    let job = supervisor.job(Code::BackupNotUploaded);
    let (mut settings, mut newest) = (backups.settings.subscribe(), backups.last.subscribe());
    let mut failures = 0_u32;
    loop {
        let current = settings.borrow_and_update().clone();
        let last = newest.borrow_and_update().clone();
        let result = match current.zip(last) {
            Some((Settings { upload: Some(upload), interval, .. }, last)) => {
                supervise(&backups, &job, (&upload, interval), &last, &stop).await
            }
            _ => Ok(()),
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

/// Runs [`upload_once`], and reports it while it takes too long. Kills the command if a reload changes it.
async fn supervise(
    backups: &Backups,
    job: &Job,
    (upload, interval): (&Upload, Duration),
    last: &Last,
    stop: &CancellationToken,
) -> Result<(), String> {
    let cancel = stop.child_token();
    let mut work = pin!(upload_once(backups, upload, last, &cancel));
    let report_slowness = async {
        let limit = slow_after(upload.timeout, interval);
        sleep(limit).await;
        let error = format!(
            "the command has run for more than {limit:?}, and upload_timeout is {:?}",
            upload.timeout
        );
        tracing::warn!(file = %last.path().display(), error, "the upload of a backup is slow or hangs");
        job.failed(&error);
        job.escalate();
        *lock(&backups.upload_error) = Some(error);
        std::future::pending().await
    };
    let mut settings = backups.settings.subscribe();
    let is_replaced = |settings: &Option<Settings>| {
        settings.as_ref().and_then(|settings| settings.upload.as_ref()) != Some(upload)
    };
    let replacement = async {
        let _sender_lives_longer = settings.wait_for(is_replaced).await;
    };
    *lock(&backups.uploading) = Some(last.path());
    let result = tokio::select! {
        biased;
        result = &mut work => result,
        result = report_slowness => result,
        () = replacement => {
            cancel.cancel();
            work.await
        }
    };
    *lock(&backups.uploading) = None;
    result
}

/// Returns the time after which a running upload is a problem. It must not hold up the upload of the next backup, and an
/// operator who expects long uploads has raised the timeout.
fn slow_after(timeout: Duration, interval: Duration) -> Duration {
    (timeout / SLOW_DIVISOR).min(interval).max(GRACE).min(timeout / 2)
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
    let Last { folder, entry, bytes, .. } = last.clone();
    let inspect = move || (folder.is_uploaded(entry), folder.has(entry));
    let inspected = timeout(DISK_TIMEOUT, spawn_blocking(inspect)).await;
    let (is_uploaded, exists) = inspected.ok().and_then(Result::ok).unwrap_or((false, true));
    if !is_uploaded {
        // A command that succeeds without the file would seem to have moved it.
        if !exists {
            return Err("the file was deleted before its upload".into());
        }
        execute(upload, &last.path().to_string_lossy(), stop).await?;
        let folder = last.folder.clone();
        let _is_recorded =
            timeout(DISK_TIMEOUT, spawn_blocking(move || folder.set_uploaded(entry, bytes))).await;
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
        Ok(None) if stop.is_cancelled() => {
            return Err("the command was killed by a reload, or because this agent stops".into());
        }
        Ok(None) => (format!("the command did not end within {:?}", upload.timeout), Vec::new()),
        Err(error) => (error, Vec::new()),
    };
    let error = lictor_io::systemd::mention_sandbox(error);
    let output = String::from_utf8_lossy(&output);
    tracing::error!(file, error, output = output.trim(), "failed to upload a backup; will retry");
    Err(error)
}
