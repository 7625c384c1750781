//! Runs `lictor` in the simulation. A `Command` only carries the arguments and the environment.

use std::{
    collections::BTreeMap,
    ffi::OsStr,
    net::IpAddr,
    process::Command,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicI64, Ordering::Relaxed},
    },
    time::Duration,
};

use super::{DEADLINE, Finished, poll, wait_for};
use crate::simulator::{
    disk::Disk,
    hosts,
    log::{self, note},
    program::Program,
    threads,
};
use lictor_io::host::Signal;

pub fn lictor_path() -> &'static str {
    "lictor"
}
/// The variable that names the machine of a process. Without it, the address in `-bind` does.
pub const MACHINE: &str = "MACHINE";

/// What the processes of a host share.
#[derive(Clone, Default)]
pub struct Machine {
    pub disk: Arc<Disk>,
    /// The seconds by which its wall clock is ahead.
    pub clock: Arc<AtomicI64>,
    /// The address of its only interface. At first, that is its name.
    pub address: Arc<Mutex<Option<IpAddr>>>,
    /// Whether its agent has no free file descriptors.
    pub lacks_descriptors: Arc<AtomicBool>,
    /// The agent that was started last.
    pub agent: Arc<Mutex<Option<Arc<Program>>>>,
}

impl Machine {
    pub fn has_free_descriptors(&self) -> bool {
        !self.lacks_descriptors.load(Relaxed)
    }

    pub fn set_descriptors_free(&self, are_free: bool) {
        self.lacks_descriptors.store(!are_free, Relaxed);
    }
}

/// A running agent or command. It is killed when this is dropped.
pub struct Process {
    pub program: Arc<Program>,
    is_agent: bool,
}

pub fn machine(name: &str) -> Machine {
    static MACHINES: Mutex<BTreeMap<String, Machine>> = Mutex::new(BTreeMap::new());
    let new = || Machine { address: Arc::new(name.parse().ok().into()), ..Machine::default() };
    MACHINES.lock().unwrap().entry(name.into()).or_insert_with(new).clone()
}

pub fn piped(program: impl AsRef<OsStr>) -> Command {
    Command::new(program)
}

/// Runs a command until it ends.
pub fn run(command: &mut Command) -> Finished {
    run_with_input(command, "")
}

pub fn run_with_input(command: &mut Command, input: &str) -> Finished {
    Process::start_with_input(command, input).finish(4 * DEADLINE)
}

impl Process {
    pub fn start(command: &mut Command) -> Process {
        Process::start_with_input(command, "")
    }

    fn start_with_input(command: &Command, input: &str) -> Process {
        assert_eq!(command.get_program(), lictor_path(), "only lictor can be simulated");
        let text = |text: &OsStr| text.to_str().unwrap().to_string();
        let arguments: Vec<String> = command.get_args().map(text).collect();
        let variables: BTreeMap<_, _> =
            command.get_envs().filter_map(|(name, value)| Some((text(name), text(value?)))).collect();
        let flag = |name: &str| arguments.iter().rev().find_map(|argument| argument.strip_prefix(name));
        let place = variables.get(MACHINE).map(String::as_str).or(flag("-bind=")).unwrap_or_default();
        let (Machine { disk, clock, address, lacks_descriptors, agent }, name) =
            (machine(place), flag("-node=").unwrap_or(place).to_string());
        let level = flag("-log-level=").map(log::enable);
        let is_agent = arguments[0] == "agent";
        let program = Arc::new(Program {
            lacks_descriptors: if is_agent { lacks_descriptors } else { Arc::default() },
            level,
            name,
            variables,
            input: Mutex::new(input.into()),
            disk,
            clock,
            host_address: address,
            ..Program::default()
        });
        if is_agent {
            note(&program.name, "starts");
            *agent.lock().unwrap() = Some(program.clone());
            hosts::start(&program, arguments[1..].into());
        } else {
            let own = program.clone();
            threads::spawn(move || {
                own.thread.get_or_init(threads::waker);
                let code = own.enter(|| lictor_cli::run_with(&arguments));
                own.exit_code.get_or_init(|| Some(code.into()));
            });
        }
        Process { program, is_agent }
    }

    pub fn stdout(&self) -> String {
        self.program.output.lock().unwrap()[0].clone()
    }

    pub fn stderr(&self) -> String {
        self.program.output.lock().unwrap()[1].clone()
    }

    /// Returns the lines that the program has written to both streams.
    pub fn log(&self) -> String {
        self.program.output.lock().unwrap()[2].clone()
    }

    pub fn wait_for_log(&self, text: &str) {
        let is_logged = || self.program.output.lock().unwrap()[2].contains(text).then_some(());
        wait_for(&format!("{text:?} in the log"), is_logged, || self.log());
    }

    /// Sends a signal to an agent, for example `TERM`.
    pub fn signal(&self, name: &str) {
        let signal = match name {
            "STOP" | "CONT" => return self.program.set_frozen(name == "STOP"),
            "KILL" => return hosts::kill(&self.program),
            "HUP" => Signal::Hangup,
            "INT" => Signal::Interrupt,
            "TERM" => Signal::Terminate,
            _ => panic!("the signal {name} is not simulated"),
        };
        self.program.is_asked_to_stop.fetch_or(name != "HUP", Relaxed);
        if !self.program.signal(signal) {
            hosts::kill(&self.program);
        }
    }

    pub fn has_ended(&mut self) -> bool {
        self.program.exit_code.get().is_some()
    }

    /// Waits until the program ends, and returns its exit code.
    pub fn exit_code(&mut self) -> Option<i32> {
        self.finish(4 * DEADLINE).code
    }

    /// Waits until the program ends. After `limit`, the scenario fails.
    pub fn finish(&mut self, limit: Duration) -> Finished {
        assert!(
            poll(limit, &mut || self.has_ended()),
            "the program did not end in time; its output: {}",
            self.log()
        );
        Finished { code: *self.program.exit_code.wait(), stdout: self.stdout(), stderr: self.stderr() }
    }

    /// Kills the program, which cannot save anything before it ends.
    pub fn kill(&mut self) {
        if self.is_agent && !self.has_ended() {
            note(&self.program.name, "is killed");
            hosts::kill(&self.program);
        }
        self.program.exit_code.get_or_init(|| None);
        self.program.wake();
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.kill();
    }
}
