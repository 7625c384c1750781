//! `lictor lock`: runs a program while holding a lock in the key-value store.
//!
//! The protocol is Consul's, so that other clients respect the lock. A session holds the key `PREFIX/.lock`,
//! either alone (`mutex`) or together with others (`semaphore`). The program runs only while the lock is
//! held, see `lease`.

mod lease;
mod mutex;
mod protocol;
pub(crate) mod semaphore;
mod session;
mod waiting;

use std::time::Duration;

use clap::Args;
use tokio::time::{Instant, timeout};

use self::{lease::Lease, mutex::Mutex, protocol::Protocol, semaphore::Semaphore, session::Session};
use super::{
    child::{Child, Input, Interrupt},
    client::Client,
    failure::{Failure, Outcome, ResultExt},
    flags::parse_duration,
    output::{print, print_error},
};

#[derive(Args)]
pub struct Lock {
    /// number of holders at the same time
    #[arg(long = "n", value_name = "NUMBER", default_value_t = 1)]
    limit: u64,
    /// name of the session
    #[arg(long)]
    name: Option<String>,
    /// longest time to wait for the lock, such as 30s (default: no limit)
    #[arg(long, visible_alias = "try", value_parser = parse_duration)]
    timeout: Option<Duration>,
    /// number of retries before a held lock counts as lost
    #[arg(long, value_name = "NUMBER", default_value_t = 3)]
    monitor_retry: u64,
    /// pass standard input to the program
    #[arg(long)]
    pass_stdin: bool,
    /// run the program with a shell (default true)
    #[arg(long)]
    shell: Option<bool>,
    /// no effect: the exit code is always 2 if the program fails
    #[arg(long = "child-exit-code")]
    _child_exit_code: bool,
    /// print each step
    #[arg(long)]
    verbose: bool,
    /// prefix of the keys in which the lock is stored
    prefix: Option<String>,
    /// the program to run, with its arguments
    #[arg(trailing_var_arg = true)]
    program: Vec<String>,
}

/// Maximum time to release the lock. After that, the lock ends when its session expires.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(15);
/// Exit code if the program has failed, or was stopped before its end.
const PROGRAM_FAILED: u8 = 2;

pub async fn lock(client: Client, arguments: Lock) -> Outcome {
    let Some(prefix) = arguments.prefix.as_deref().filter(|_| !arguments.program.is_empty()) else {
        return Err(Failure::usage("Key prefix and child command must be specified"));
    };
    if arguments.limit == 0 {
        return Err(Failure::new("Lock holder limit must be positive"));
    }
    client.agent_info().await.context("Error querying the agent")?;
    let prefix = prefix.trim_matches('/');
    let name = format!("Consul lock for '{}' at '{prefix}'", arguments.program.join(" "));
    let name = arguments.name.as_deref().unwrap_or(&name);
    match arguments.limit {
        1 => run(&client, &arguments, name, |_| Mutex::new(prefix)).await,
        limit => run(&client, &arguments, name, |session| Semaphore::new(prefix, limit, session)).await,
    }
}

/// Runs the program with the lock, and releases the lock. `name` is that of the session, and `lock_of` returns the lock
/// for its ID.
async fn run<P: Protocol>(
    client: &Client,
    arguments: &Lock,
    name: &str,
    lock_of: impl Fn(&str) -> P,
) -> Outcome {
    let mut session = Session::create(client, name).await.context("Lock setup failed")?;
    arguments.print_step(&format!("Setting up lock at path: {}", lock_of(&session.id).key()))?;
    let mut interrupt = Interrupt::listen();
    arguments.print_step("Attempting lock acquisition")?;

    let limit = arguments.timeout.filter(|limit| !limit.is_zero()).unwrap_or(Duration::MAX);
    let acquired = tokio::select! {
        acquired = timeout(limit, waiting::acquire(client, &mut session, name, &lock_of)) => acquired.ok(),
        () = interrupt.interrupted() => None,
    };
    let lock = lock_of(&session.id);
    let outcome = match acquired.map(|acquired| acquired.context("Lock acquisition failed")) {
        Some(Ok(sent)) => hold(client, arguments, &mut session, &lock, Lease::new(sent), interrupt).await,
        Some(Err(failure)) => Err(failure),
        None => Err(Failure::new("Shutdown triggered or timeout during lock acquisition")),
    };
    release(client, arguments, &session, &lock).await?;
    outcome
}

/// Releases the lock, ends the session, and deletes the key if no other client uses it.
async fn release(client: &Client, arguments: &Lock, session: &Session, lock: &impl Protocol) -> Outcome {
    let mut interrupt = Interrupt::listen();
    let release = async {
        // If this fails, the lock ends with its session.
        let _ignored = lock.release(client, &session.id).await;
        session.destroy(client).await;
        lock.clean_up(client).await
    };
    let released = tokio::select! {
        released = timeout(RELEASE_TIMEOUT, release) => released.ok(),
        () = interrupt.interrupted() => None,
    };
    match released {
        Some(Ok(true)) => arguments.print_step("Cleanup succeeded")?,
        Some(Ok(false)) => arguments.print_step("Cleanup aborted, lock in use")?,
        Some(Err(refusal)) => print_error(format_args!("Cleanup failed: {refusal}")),
        None => print_error("Cleanup failed: the agent does not respond; the lock ends with its session"),
    }
    Ok(())
}

/// Runs the program while the lock is held.
async fn hold(
    client: &Client,
    arguments: &Lock,
    session: &mut Session,
    lock: &impl Protocol,
    mut lease: Lease,
    mut interrupt: Interrupt,
) -> Outcome {
    if lease.stop_at() <= Instant::now() {
        return Err(Failure::new(
            "Lock acquisition failed: the response came so late that the lock may be lost",
        ));
    }
    arguments.print_step("Starting handler")?;
    let use_shell = arguments.shell.unwrap_or(true);
    let input = if arguments.pass_stdin { Input::Ours } else { Input::Nothing };
    let exit = match Child::start(&arguments.program, use_shell, ("CONSUL_LOCK_HELD", "true"), input) {
        Err(text) => Err(text),
        Ok(mut child) => {
            let id = session.id.clone();
            let is_held = async |index| lock.is_held(client, &id, index).await;
            let reason = tokio::select! {
                exit = child.wait() => Ok(exit),
                () = session.renew_regularly(client) => Err("Lock lost, killing child"),
                () = lease.watch(arguments.monitor_retry, is_held) => Err("Lock lost, killing child"),
                () = interrupt.interrupted() => Err("Shutdown triggered, killing child"),
            };
            match reason {
                Ok(exit) => exit,
                Err(reason) => {
                    print_error(reason);
                    child.stop_by(lease.kill_at()).await;
                    Err("the program was stopped".into())
                }
            }
        }
    };
    arguments.print_step("Child terminated, releasing lock")?;
    match exit {
        Ok(()) => Ok(()),
        Err(text) => {
            print_error(format_args!("Error running handler: {text}"));
            Err(Failure::silent(PROGRAM_FAILED))
        }
    }
}

impl Lock {
    fn print_step(&self, text: &str) -> Outcome {
        if self.verbose { print(text) } else { Ok(()) }
    }
}
