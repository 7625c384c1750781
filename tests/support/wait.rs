//! Waits for conditions, with a deadline.

use super::system::{Instant, thread};
use std::{
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

/// Longest time that a test waits for a response.
pub const DEADLINE: Duration = Duration::from_secs(30);
const PAUSE: Duration = Duration::from_millis(10);

/// Waits until `condition` returns a value. After two minutes, it panics with the text of `state`.
#[track_caller]
pub fn wait_for<T>(what: &str, mut condition: impl FnMut() -> Option<T>, state: impl Fn() -> String) -> T {
    let mut found = None;
    poll(4 * DEADLINE, &mut || {
        found = condition();
        found.is_some()
    });
    match found {
        Some(value) => value,
        None => panic!("timeout while waiting for {what}; state: {}", state()),
    }
}

/// Calls `condition` until it is true. Returns `false` if that does not happen within `limit`.
#[allow(
    clippy::disallowed_methods,
    reason = "a condition may take long itself, so that attempts cannot be counted"
)]
pub fn poll(limit: Duration, condition: &mut dyn FnMut() -> bool) -> bool {
    let start = Instant::now();
    while !condition() {
        if start.elapsed() > limit {
            return false;
        }
        thread::park_timeout(PAUSE);
    }
    true
}

/// Like [`wait_for`], but lets other tasks of the runtime run meanwhile.
pub async fn wait_async<T>(what: &str, mut condition: impl AsyncFnMut() -> Option<T>) -> T {
    let waiting = async {
        loop {
            match condition().await {
                Some(value) => return value,
                None => tokio::time::sleep(PAUSE).await,
            }
        }
    };
    let found = tokio::time::timeout(4 * DEADLINE, waiting).await;
    found.unwrap_or_else(|_| panic!("timeout while waiting for {what}"))
}

/// Waits until a condition is true. See [`wait_async`].
pub async fn until(what: &str, mut condition: impl AsyncFnMut() -> bool) {
    wait_async(what, async || condition().await.then_some(())).await;
}

/// Sets a flag when it is dropped, so that other threads end also if the test fails.
pub struct SetOnDrop<'a>(pub &'a AtomicBool);

impl Drop for SetOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}
