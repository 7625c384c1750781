//! The only crate that reaches the host: sockets and TLS, clocks, files, tasks and threads, metrics and logs. With the
//! feature `sim`, a test can put a simulated world in its place.

#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "unit tests use the system"))]

/// Returns this result from the calling function if the thread is in a simulated world.
macro_rules! if_simulated {
    (|$world:ident| $result:expr) => {
        #[cfg(feature = "sim")]
        if let Some($world) = crate::sim::world() {
            return $result;
        }
    };
}

/// Evaluates the same expression for both variants of the `Kind` of a socket.
macro_rules! of_either {
    ($kind:expr, $socket:ident => $result:expr) => {
        match $kind {
            Kind::System($socket) => $result,
            #[cfg(feature = "sim")]
            Kind::Simulated($socket) => $result,
        }
    };
}

pub mod atomic_file;
pub mod backoff;
pub mod clock;
pub mod disk;
pub mod driver;
pub mod file_watch;
pub mod health_timers;
pub mod host;
pub mod journal;
mod message;
pub mod mutex;
pub mod net;
pub mod pace;
pub mod plain_text;
pub mod random;
pub mod rate;
pub mod shortage;
#[cfg(feature = "sim")]
pub mod sim;
pub mod supervisor;
pub mod systemd;
pub mod task;
pub mod telemetry;
pub mod threads;
pub mod worker;

/// Returns whether the calling thread is in a simulated world. It then has no sockets of the system and no other threads.
#[inline]
pub fn is_simulated() -> bool {
    if_simulated!(|_world| true);
    false
}
