//! Runs the command of `exec=COMMAND` or `provider=NAME` in `retry_join`, which prints the addresses of other agents.

use std::{process::Stdio, time::Duration};

use nix::{
    sys::signal::{Signal, killpg},
    unistd::Pid,
};
use tokio::{
    io::{AsyncRead, AsyncReadExt},
    process::Command,
    time::timeout,
};

use super::provider::Provider;
use lictor_io::net;

/// Time after which the command is killed with its child processes.
const TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum length of each output stream. More on standard output is an error.
const OUTPUT_BYTES_MAX: u64 = 64 << 10;
/// Maximum number of characters of the standard error that an error shows.
const ERROR_CHARS_MAX: usize = 300;

/// Kills a process group when this is dropped, unless it is empty.
struct Group(Option<Pid>);

impl Drop for Group {
    fn drop(&mut self) {
        if let Some(group) = self.0 {
            let _has_ended = killpg(group, Signal::SIGKILL);
        }
    }
}

/// Returns the standard output of a command. Errors do not contain its arguments, because they may be secret.
pub(super) async fn run(mut command: Command) -> Result<String, String> {
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).process_group(0);
    command.env_remove("LICTOR_INVITATION");
    let mut child = command.spawn().map_err(|error| format!("cannot be started: {}", net::reason(&error)))?;
    let mut group = Group(child.id().and_then(|id| id.try_into().ok()).map(Pid::from_raw));
    let (stdout, stderr) = (child.stdout.take(), child.stderr.take());
    let finished = timeout(TIMEOUT, async {
        let (output, errors) = tokio::join!(read(stdout), read(stderr));
        (output, errors, child.wait().await)
    });
    let (output, errors, status) = finished.await.map_err(|_| format!("did not end within {TIMEOUT:?}"))?;
    group.0 = None;
    if output.len() as u64 > OUTPUT_BYTES_MAX {
        return Err(format!("printed more than {OUTPUT_BYTES_MAX} bytes"));
    }
    match status.map_err(|error| net::reason(&error))? {
        status if status.success() => Ok(output),
        status => {
            let errors: String = errors.trim().chars().take(ERROR_CHARS_MAX).collect();
            Err(format!("failed with {status}: {errors:?}"))
        }
    }
}

/// Uses a shell only if the line needs one, because container images may lack it.
pub(super) fn of_line(line: &str) -> Command {
    let mut words: Vec<&str> = line.split_whitespace().collect();
    let is_plain = |letter: char| letter.is_alphanumeric() || " /._-:,=@%+".contains(letter);
    if !line.chars().all(is_plain) || words.first().is_none_or(|program| program.contains('=')) {
        words = vec!["/bin/sh", "-c", line];
    }
    let mut command = Command::new(words[0]);
    command.args(&words[1..]);
    command
}

pub(super) fn of_provider(provider: &Provider) -> Command {
    let mut command = Command::new(&provider.words[0]);
    command.args(&provider.words[1..]);
    command.envs(provider.environment.iter().map(|(name, value)| (name, &*value.0)));
    command
}

/// Reads a stream up to its end, or closes it one byte beyond the limit.
async fn read(stream: Option<impl AsyncRead + Unpin>) -> String {
    let mut bytes = Vec::new();
    if let Some(stream) = stream {
        // The exit status shows whether the output is complete.
        let _ignored = stream.take(OUTPUT_BYTES_MAX + 1).read_to_end(&mut bytes).await;
    }
    String::from_utf8_lossy(&bytes).into_owned()
}
