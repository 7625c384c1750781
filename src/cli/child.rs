//! Runs the program of `lictor lock` and `lictor watch`, directly or with a shell.
//!
//! The program has its own process group, so that it can be stopped together with its child processes.

use std::{
    env,
    io::{self, IsTerminal},
    process::Stdio,
    time::Duration,
};

use nix::{
    sys::signal::{Signal, killpg},
    unistd::Pid,
};
use tokio::{
    io::AsyncWriteExt,
    process::{self, Command},
    signal::unix::{Signal as Signals, SignalKind, signal},
    time::{Instant, timeout, timeout_at},
};

use lictor_io::{
    net::reason,
    pace::{RAPID, poll},
    task::spawn,
};

/// How long to wait after each signal for the program to exit.
pub(super) const EXIT_LIMIT: Duration = Duration::from_secs(5);

pub struct Child {
    process: process::Child,
    group: Option<Pid>,
}

/// Standard input of the program.
pub enum Input {
    Nothing,
    /// The standard input of this command. If it is a terminal, the program stays in this process group,
    /// because only the foreground group can read from it.
    Ours,
    Text(String),
}

impl Child {
    /// Starts a program with an additional environment variable.
    ///
    /// # Errors
    /// The program could not be started.
    pub fn start(
        arguments: &[String],
        use_shell: bool,
        variable: (&str, &str),
        input: Input,
    ) -> Result<Child, String> {
        let shell = env::var("SHELL").ok().filter(|shell| !shell.is_empty());
        let shell = shell.unwrap_or_else(|| "/bin/sh".into());
        let mut command = match arguments {
            [] => return Err("no program to run".into()),
            arguments if use_shell => {
                let mut command = Command::new(&shell);
                command.args(["-c", &arguments.join(" ")]);
                command
            }
            [program, arguments @ ..] => {
                let mut command = Command::new(program);
                command.args(arguments);
                command
            }
        };
        command.env_remove("LICTOR_INVITATION").env(variable.0, variable.1).stdin(match input {
            Input::Nothing => Stdio::null(),
            Input::Ours => Stdio::inherit(),
            Input::Text(_) => Stdio::piped(),
        });
        let has_own_group = !matches!(input, Input::Ours) || !io::stdin().is_terminal();
        if has_own_group {
            command.process_group(0);
        }
        let program = if use_shell { &shell } else { &arguments[0] };
        let spawn_error = |error| format!("fork/exec {program}: {}", reason(&error));
        let mut process = command.spawn().map_err(spawn_error)?;
        let id = process.id().and_then(|id| i32::try_from(id).ok());
        let group = id.filter(|_| has_own_group).map(Pid::from_raw);
        if let (Input::Text(text), Some(mut stdin)) = (input, process.stdin.take()) {
            // Writing fails if the program does not read its input. This is not an error.
            spawn(async move { stdin.write_all(text.as_bytes()).await });
        }
        Ok(Child { process, group })
    }

    /// Waits until the program exits.
    ///
    /// # Errors
    /// Returns how the program failed, such as `exit status 3` or `signal: 15`.
    pub async fn wait(&mut self) -> Result<(), String> {
        use std::os::unix::process::ExitStatusExt;
        let status = self.process.wait().await.map_err(|error| reason(&error))?;
        match (status.code(), status.signal()) {
            (Some(0), _) => Ok(()),
            (Some(code), _) => Err(format!("exit status {code}")),
            (None, signal) => Err(format!("signal: {}", signal.unwrap_or(0))),
        }
    }

    /// Sends SIGTERM, and SIGKILL if the program and its child processes do not exit in time.
    pub async fn stop(&mut self) {
        self.stop_by(Instant::now() + EXIT_LIMIT).await;
    }

    /// Stops the program as [`Child::stop`] does, and sends SIGKILL at `deadline` at the latest.
    pub(super) async fn stop_by(&mut self, deadline: Instant) {
        self.signal(Signal::SIGTERM);
        let exit = async {
            let _ignored = self.process.wait().await;
            // A shell exits at once, also if the program that it has started ignores the signal.
            poll(RAPID, || self.group.is_none_or(|group| killpg(group, None).is_err())).await;
        };
        if timeout_at(deadline.min(Instant::now() + EXIT_LIMIT), exit).await.is_err() {
            self.signal(Signal::SIGKILL);
            let _ignored = timeout(EXIT_LIMIT, self.process.wait()).await;
        }
    }

    /// Sends a signal. This fails only if the program has already exited.
    fn signal(&self, signal: Signal) {
        let id = self.process.id().and_then(|id| i32::try_from(id).ok()).map(Pid::from_raw);
        let _ignored = match (self.group, id) {
            (Some(group), _) => killpg(group, signal),
            (None, Some(id)) => nix::sys::signal::kill(id, signal),
            (None, None) => Ok(()),
        };
    }
}

/// Waits for SIGINT or SIGTERM. Signals count from the creation of this value, also if no task is waiting
/// yet.
pub struct Interrupt(Option<[Signals; 2]>);

impl Interrupt {
    pub fn listen() -> Interrupt {
        let listen =
            || Ok::<_, io::Error>([signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?]);
        Interrupt(if lictor_io::is_simulated() { None } else { listen().ok() })
    }

    /// Waits for a signal. If signals could not be registered, this never returns, and the signals end the
    /// process.
    pub async fn interrupted(&mut self) {
        let Some([interrupt, terminate]) = &mut self.0 else { return std::future::pending().await };
        tokio::select! {
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {}
        }
    }
}
