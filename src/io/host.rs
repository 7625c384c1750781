//! What a process gets from its host besides sockets and disks: signals, standard streams, the environment, and facts
//! about the system.

use std::{
    env, fs,
    io::{self, Write},
};

use nix::ifaddrs::{InterfaceAddress, getifaddrs};
use tokio::signal::unix::{self, SignalKind, signal};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Signal {
    Hangup,
    Interrupt,
    Terminate,
}

/// Receives the signals of this process.
pub struct Signals(Source);

enum Source {
    System([unix::Signal; 3]),
    #[cfg(feature = "sim")]
    Simulated(tokio::sync::mpsc::Receiver<Signal>),
}

/// A standard stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Output {
    Standard,
    Error,
}

impl Signals {
    /// From now on, these signals do not end the process.
    pub fn listen() -> io::Result<Signals> {
        if_simulated!(|world| Ok(Signals(Source::Simulated(world.signals()))));
        let (hangup, interrupt) = (signal(SignalKind::hangup())?, signal(SignalKind::interrupt())?);
        Ok(Signals(Source::System([hangup, interrupt, signal(SignalKind::terminate())?])))
    }

    pub async fn next(&mut self) -> Signal {
        match &mut self.0 {
            Source::System([hangup, interrupt, terminate]) => tokio::select! {
                _ = hangup.recv() => Signal::Hangup,
                _ = interrupt.recv() => Signal::Interrupt,
                _ = terminate.recv() => Signal::Terminate,
            },
            #[cfg(feature = "sim")]
            Source::Simulated(signals) => signals.recv().await.unwrap_or(Signal::Terminate),
        }
    }
}

/// Writes bytes to a standard stream, and flushes it.
pub fn write(to: Output, bytes: &[u8]) -> io::Result<()> {
    if_simulated!(|world| {
        world.write(to, bytes);
        Ok(())
    });
    match to {
        Output::Standard => {
            let mut out = io::stdout().lock();
            out.write_all(bytes).and_then(|()| out.flush())
        }
        Output::Error => io::stderr().write_all(bytes),
    }
}

/// Returns the number of columns of the terminal. `None` if standard output is not one.
pub fn terminal_columns() -> Option<usize> {
    if_simulated!(|_world| None);
    rustix::termios::tcgetwinsize(io::stdout()).ok().map(|size| size.ws_col.into())
}

/// Returns whether standard input is a terminal, so that a command can ask a question.
pub fn has_terminal() -> bool {
    if_simulated!(|_world| false);
    io::IsTerminal::is_terminal(&io::stdin())
}

/// Maximum length of a line on standard input, and of a pasted invitation with the text around it. The rest is not read.
pub const INPUT_BYTES_MAX: u64 = 64 << 10;

/// Reads a line from standard input.
pub fn read_line() -> io::Result<String> {
    if_simulated!(|world| Ok(world.read_line()));
    let mut line = String::new();
    io::BufRead::read_line(&mut io::Read::take(io::stdin().lock(), INPUT_BYTES_MAX), &mut line).map(|_| line)
}

/// Returns an environment variable. Bytes that are not UTF-8 become U+FFFD, so that a damaged value does not count as unset.
pub fn variable(name: &str) -> Option<String> {
    if_simulated!(|world| world.variable(name));
    env::var_os(name).map(|value| value.to_string_lossy().into_owned())
}

/// Returns the command version of the older server that a scenario simulates. Always `None` in a real agent.
pub fn simulated_command_version() -> Option<u32> {
    if_simulated!(|world| world.variable("COMMAND_VERSION")?.parse().ok());
    None
}

/// Returns a file in which the kernel describes the system, such as `/proc/loadavg`. It is empty if it cannot be read.
pub fn system_file(path: &str) -> String {
    if_simulated!(|_world| String::new());
    fs::read_to_string(path).unwrap_or_default()
}

/// Returns the text of a file with settings of the system, such as `/etc/resolv.conf`. A missing one is empty.
pub fn settings_file(path: &str, bytes_max: u64) -> io::Result<String> {
    if_simulated!(|_world| Ok(String::new()));
    match crate::plain_text::read(path.as_ref(), bytes_max) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(String::new()),
        bytes => Ok(String::from_utf8_lossy(&bytes?).into_owned()),
    }
}

/// Returns a text that changes with each boot of this host. It is empty if the system has none.
pub fn boot_id() -> String {
    if_simulated!(|world| world.boot_id());
    system_file("/proc/sys/kernel/random/boot_id").trim().into()
}

/// Returns the addresses of all network interfaces. If they cannot be read, there are none.
pub fn interfaces() -> Vec<InterfaceAddress> {
    if_simulated!(|_world| Vec::new());
    getifaddrs().into_iter().flatten().collect()
}
