//! Stops the clock of a test that uses real sockets, so that no timer fires and no TTL decreases on a busy machine.

use std::sync::mpsc;

use tokio::{task::spawn_blocking, time};

use super::DEADLINE;

/// While this exists, the clock of the runtime moves only by `tokio::time::advance`. The runtime must have one thread.
pub struct StoppedClock {
    /// tokio moves a paused clock to the next timer whenever it is idle, unless a blocking task runs. This ends that task.
    _hold: mpsc::Sender<()>,
}

impl StoppedClock {
    pub fn stop() -> StoppedClock {
        let (hold, released) = mpsc::channel();
        spawn_blocking(move || released.recv());
        time::pause();
        StoppedClock { _hold: hold }
    }

    /// Runs work that needs no timer. Its deadline is in real time.
    pub async fn run<T>(&self, what: &str, work: impl Future<Output = T>) -> T {
        let (_running, ended) = mpsc::channel::<()>();
        let deadline = spawn_blocking(move || ended.recv_timeout(4 * DEADLINE));
        tokio::select! {
            result = work => result,
            _ = deadline => panic!("timeout while the clock was stopped for {what}"),
        }
    }
}

impl Drop for StoppedClock {
    fn drop(&mut self) {
        time::resume();
    }
}
