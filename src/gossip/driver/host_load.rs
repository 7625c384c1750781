//! Finds out whether this host is overloaded. Late timers do not show that, because the system prefers threads that
//! mostly sleep, such as that of gossip, to those of a starting agent or a busy server.

use std::time::{Duration, Instant};

use lictor_io::host::system_file;

/// Reads the load of the host from time to time.
#[derive(Default)]
pub struct HostLoad {
    read_at: Option<Instant>,
}

/// Shortest time between two readings.
const INTERVAL: Duration = Duration::from_millis(250);
/// The host is overloaded if it has at least this many runnable threads for each core.
const THREADS_PER_CORE: usize = 16;

impl HostLoad {
    /// Returns whether a reading is due and shows an overload. Systems other than Linux never show one.
    pub fn finds_overload(&mut self, now: Instant) -> bool {
        if self.read_at.is_some_and(|at| now < at + INTERVAL) {
            return false;
        }
        self.read_at = Some(now);
        is_overloaded(&system_file("/proc/loadavg"), &system_file("/sys/devices/system/cpu/online"))
            .unwrap_or(false)
    }
}

/// Compares the runnable threads with the cores. Both texts describe the whole host, also in a container.
fn is_overloaded(loadavg: &str, online: &str) -> Option<bool> {
    let runnable: usize = loadavg.split(' ').nth(3)?.split_once('/')?.0.parse().ok()?;
    let last_core: usize = online.trim().rsplit(['-', ',']).next()?.parse().ok()?;
    Some(runnable / THREADS_PER_CORE > last_core)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn host_is_overloaded_with_sixteen_runnable_threads_for_each_core() {
        for (loadavg, online, expected) in [
            ("9.10 3.00 1.00 31/4000 777\n", "0-1\n", Some(false)),
            ("0.10 0.00 0.00 32/4000 777\n", "0-1\n", Some(true)),
            ("0.10 0.00 0.00 16/4000 777\n", "0\n", Some(true)),
            ("0.10 0.00 0.00 500/4000 777\n", "0-3,8-63\n", Some(false)),
            ("", "0-1\n", None),
        ] {
            assert_eq!(is_overloaded(loadavg, online), expected, "{loadavg} {online}");
        }
    }
}
