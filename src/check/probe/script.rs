//! Script probes: run a program without a shell, in its own process group.
//!
//! The group is killed when the program exceeds the timeout or its check is removed. When the agent stops,
//! running programs continue, as with Consul.

use std::{ffi::OsStr, process::Stdio, sync::Arc, time::Duration};

use nix::{
    sys::signal::{Signal, killpg},
    unistd::Pid,
};
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWriteExt},
    process::{Child, Command},
    time::timeout,
};
use tokio_util::sync::CancellationToken;

use super::{ProbeResult, hindrance, output, text::display_timeout};
use lictor_catalog::Status;
use lictor_io::plain_text::display_io_error;

/// How long to wait for a killed program to exit.
const REAP_LIMIT: Duration = Duration::from_secs(5);

/// Exit code and output of a program that has ended.
pub struct ProgramExit {
    pub code: Option<i32>,
    pub output: Vec<u8>,
    pub output_bytes: usize,
}

pub async fn run_probe(
    args: &Arc<[String]>,
    cancel: &CancellationToken,
    limit: Duration,
    bytes_max: usize,
) -> ProbeResult {
    let Some((program, rest)) = args.split_first() else { return ProbeResult::critical("no program to run") };
    run(OsStr::new(program), rest, cancel, limit, bytes_max)
        .await
        .map_or_else(ProbeResult::critical, ProgramExit::into_result)
}

/// Runs a program until it ends.
///
/// # Errors
/// The program could not be started, exceeded the timeout, or was killed because its check was removed.
pub async fn run(
    program: &OsStr,
    args: &[String],
    cancel: &CancellationToken,
    limit: Duration,
    output_bytes_max: usize,
) -> Result<ProgramExit, String> {
    let mut command = Command::new(program);
    command.args(args);
    run_command(command, &[], cancel, limit, output_bytes_max).await?.ok_or_else(|| timeout_message(limit))
}

/// Runs a command until it ends, with `input` on its standard input. Returns `None` if it was killed, because it
/// exceeded the timeout or was cancelled.
///
/// # Errors
/// The program could not be started.
pub async fn run_command(
    mut command: Command,
    input: &[u8],
    cancel: &CancellationToken,
    limit: Duration,
    output_bytes_max: usize,
) -> Result<Option<ProgramExit>, String> {
    let program = command.as_std().get_program().to_os_string();
    let spawned = command
        .env_remove("LICTOR_INVITATION")
        .stdin(if input.is_empty() { Stdio::null() } else { Stdio::piped() })
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .process_group(0)
        .spawn()
        .inspect_err(hindrance::note_start);
    let mut child =
        spawned.map_err(|error| format!("fork/exec {}: {}", program.display(), display_io_error(&error)))?;
    let mut tail = output::Tail::new(output_bytes_max);
    let stdin = child.stdin.take();
    let write_input = async {
        if let Some(mut stdin) = stdin {
            // This fails if the program does not read its input, which is not an error.
            let _ignored = stdin.write_all(input).await;
        }
    };
    let run = async { tokio::join!(read_to_end(&mut child, &mut tail), write_input).0 };
    let exit_code = tokio::select! {
        exit_code = timeout(limit, run) => exit_code.ok(),
        () = cancel.cancelled() => None,
    };
    let Some(code) = exit_code else {
        kill(&mut child).await;
        return Ok(None);
    };
    let (output, output_bytes) = tail.finish();
    Ok(Some(ProgramExit { code, output, output_bytes }))
}

/// Kills a program and all its child processes, and waits for it, so that it does not remain as a zombie.
async fn kill(child: &mut Child) {
    // A program without an ID has already been waited for.
    if let Some(group) = child.id().and_then(|id| i32::try_from(id).ok()) {
        // This fails only if the group has already exited.
        let _ignored = killpg(Pid::from_raw(group), Signal::SIGKILL);
    }
    let _ignored = timeout(REAP_LIMIT, child.wait()).await;
}

pub fn timeout_message(limit: Duration) -> String {
    format!("Timed out ({}) running check", display_timeout(limit))
}

impl ProgramExit {
    pub fn into_result(self) -> ProbeResult {
        let status = match self.code {
            Some(0) => Status::Passing,
            Some(1) => Status::Warning,
            _ => Status::Critical,
        };
        ProbeResult { status, output: output::format_script_output(&self.output, self.output_bytes) }
    }
}

/// Reads both output streams until they end, then returns the exit code.
async fn read_to_end(child: &mut Child, tail: &mut output::Tail) -> Option<i32> {
    let (mut stdout, mut stderr) = (child.stdout.take(), child.stderr.take());
    let (mut stdout_buffer, mut stderr_buffer) = ([0; 4096], [0; 4096]);
    while stdout.is_some() || stderr.is_some() {
        tokio::select! {
            read = read(&mut stdout, &mut stdout_buffer) => match read {
                0 => stdout = None,
                length => tail.push(&stdout_buffer[..length]),
            },
            read = read(&mut stderr, &mut stderr_buffer) => match read {
                0 => stderr = None,
                length => tail.push(&stderr_buffer[..length]),
            },
        }
    }
    child.wait().await.ok().and_then(|status| status.code())
}

/// Reads from a stream. Without a stream, the future never completes.
async fn read<R: AsyncRead + Unpin>(stream: &mut Option<R>, buffer: &mut [u8]) -> usize {
    match stream {
        Some(stream) => stream.read(buffer).await.unwrap_or(0),
        None => std::future::pending().await,
    }
}
