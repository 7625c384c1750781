//! Reports the state of the agent to systemd, if `NOTIFY_SOCKET` is set.

use std::{
    env,
    ffi::OsStr,
    io,
    os::unix::net::{SocketAddr, UnixDatagram},
    time::Duration,
};

use sd_notify::NotifyState;

/// Time after which a message is dropped if the service manager does not read it.
const SEND_TIMEOUT: Duration = Duration::from_secs(5);

/// Reports that the agent has started, or that a reload is complete.
pub fn ready() {
    notify(&[NotifyState::Ready]);
}

/// Reports that the agent reloads its configuration. `ready` must follow.
pub fn reloading() {
    match NotifyState::monotonic_usec_now() {
        Ok(now) => notify(&[NotifyState::Reloading, now]),
        Err(error) => {
            tracing::warn!(%error, "failed to read the clock for the reload notification to systemd")
        }
    }
}

/// Reports what the agent waits for, which `systemctl status` shows. It counts as started, so that the boot goes on.
pub fn waiting(reason: &str) {
    notify(&[NotifyState::Ready, NotifyState::Status(&reason.replace('\n', " "))]);
}

pub fn stopping() {
    notify(&[NotifyState::Stopping]);
}

pub fn alive() {
    notify(&[NotifyState::Watchdog]);
}

/// Returns how often to report that the agent is alive. This is half of the time that systemd allows, or
/// `None` if it does not check.
pub fn watchdog_interval() -> Option<Duration> {
    sd_notify::watchdog_enabled().map(|within| within / 2).filter(|interval| !interval.is_zero())
}

fn notify(states: &[NotifyState]) {
    let Some(socket) = env::var_os("NOTIFY_SOCKET") else { return };
    if let Err(error) = send(&socket, states) {
        tracing::warn!(%error, "failed to notify systemd");
    }
}

/// Sends to the path of a socket, or to `@name` in the abstract namespace.
fn send(socket: &OsStr, states: &[NotifyState]) -> io::Result<()> {
    let address = match socket.as_encoded_bytes().strip_prefix(b"@") {
        #[cfg(target_os = "linux")]
        Some(name) => <SocketAddr as std::os::linux::net::SocketAddrExt>::from_abstract_name(name)?,
        _ => SocketAddr::from_pathname(socket)?,
    };
    let (sender, message) = (UnixDatagram::unbound()?, states.iter().map(|state| format!("{state}\n")));
    sender.set_write_timeout(Some(SEND_TIMEOUT))?;
    sender.send_to_addr(message.collect::<String>().as_bytes(), &address).map(drop)
}
