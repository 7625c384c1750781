//! Reports the state of the agent to systemd, if `NOTIFY_SOCKET` is set.

use std::{
    env,
    ffi::OsStr,
    io::{self, IoSlice, Read},
    os::{
        fd::{AsRawFd, RawFd},
        unix::net::{SocketAddr, UnixDatagram, UnixStream},
    },
    time::Duration,
};

use nix::sys::socket::{ControlMessage, MsgFlags, sendmsg};
use sd_notify::NotifyState;

use lictor_agent::Activation;

/// Time after which a message is dropped if the service manager does not read it.
const SEND_TIMEOUT: Duration = Duration::from_secs(5);
/// Longest wait until systemd has closed the stored sockets. After it, a changed address may still be in use.
const BARRIER_TIMEOUT: Duration = Duration::from_millis(500);
/// Linux passes no more descriptors in one message.
const DESCRIPTORS_MAX: usize = 253;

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

/// Reports what the agent waits for, which `systemctl status` shows.
pub fn status(reason: &str) {
    notify(&[NotifyState::Status(&reason.replace('\n', " "))]);
}

pub fn has_service_manager() -> bool {
    env::var_os("NOTIFY_SOCKET").is_some()
}

/// Lets systemd hold these sockets for the next process. It ignores those that it has already.
pub fn store_sockets(sockets: &[RawFd]) {
    for some in sockets.chunks(DESCRIPTORS_MAX) {
        notify_with(&[NotifyState::Custom("FDSTORE=1"), NotifyState::Custom(&socket_name())], some);
    }
}

/// Makes systemd close its copies of the stored sockets, so that they end with this process.
pub fn take_sockets_back() {
    notify(&[NotifyState::Custom("FDSTOREREMOVE=1"), NotifyState::Custom(&socket_name())]);
    // systemd closes the descriptor of a barrier once it has handled all earlier messages.
    let Ok((mut own, sent)) = UnixStream::pair() else { return };
    notify_with(&[NotifyState::Custom("BARRIER=1")], &[sent.as_raw_fd()]);
    drop(sent);
    let _is_closed = own.set_read_timeout(Some(BARRIER_TIMEOUT)).and_then(|()| own.read(&mut [0]));
}

/// Returns whether systemd has passed the sockets of an earlier process.
pub fn has_stored_sockets() -> bool {
    env::var("LISTEN_FDNAMES").is_ok_and(|names| names.split(':').any(|name| name == Activation::KEPT))
}

fn socket_name() -> String {
    format!("FDNAME={}", Activation::KEPT)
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
    notify_with(states, &[]);
}

fn notify_with(states: &[NotifyState], descriptors: &[RawFd]) {
    let Some(socket) = env::var_os("NOTIFY_SOCKET") else { return };
    if let Err(error) = send(&socket, states, descriptors) {
        tracing::warn!(%error, "failed to notify systemd");
    }
}

/// Sends to the path of a socket, or to `@name` in the abstract namespace.
fn send(socket: &OsStr, states: &[NotifyState], descriptors: &[RawFd]) -> io::Result<()> {
    let address = match socket.as_encoded_bytes().strip_prefix(b"@") {
        #[cfg(target_os = "linux")]
        Some(name) => <SocketAddr as std::os::linux::net::SocketAddrExt>::from_abstract_name(name)?,
        _ => SocketAddr::from_pathname(socket)?,
    };
    let (sender, message) = (UnixDatagram::unbound()?, states.iter().map(|state| format!("{state}\n")));
    sender.set_write_timeout(Some(SEND_TIMEOUT))?;
    sender.connect_addr(&address)?;
    let message: String = message.collect();
    let rights = (!descriptors.is_empty()).then_some(ControlMessage::ScmRights(descriptors));
    sendmsg::<()>(
        sender.as_raw_fd(),
        &[IoSlice::new(message.as_bytes())],
        rights.as_slice(),
        MsgFlags::empty(),
        None,
    )?;
    Ok(())
}
