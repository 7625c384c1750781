//! The timer with which hyper limits the wait for the head of a request.
//!
//! hyper asks for a new timer before each request, and each timer of the runtime takes a lock that all threads share.
//! So a connection has only one timer of the runtime. It is moved to the current deadline when it expires too early.

use std::{
    pin::Pin,
    sync::{Arc, Mutex},
    task::{Context, Poll, ready},
    time::Duration,
};

use hyper::rt;
use tokio::time::{Instant, Sleep, sleep_until};

use lictor_io::mutex::lock;

/// The timer of one connection. Only the wait that was polled last is woken.
#[derive(Clone, Default)]
pub struct HeadTimer(Arc<Mutex<Option<Pin<Box<Sleep>>>>>);

struct Wait {
    timer: HeadTimer,
    deadline: Instant,
}

impl rt::Timer for HeadTimer {
    fn sleep(&self, duration: Duration) -> Pin<Box<dyn rt::Sleep>> {
        self.sleep_until(self.now() + duration)
    }

    fn sleep_until(&self, deadline: std::time::Instant) -> Pin<Box<dyn rt::Sleep>> {
        Box::pin(Wait { timer: self.clone(), deadline: deadline.into() })
    }

    fn now(&self) -> std::time::Instant {
        Instant::now().into()
    }
}

impl rt::Sleep for Wait {}

impl Future for Wait {
    type Output = ();

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        let mut timer = lock(&self.timer.0);
        let sleep = timer.get_or_insert_with(|| Box::pin(sleep_until(self.deadline)));
        if sleep.deadline() < self.deadline {
            ready!(sleep.as_mut().poll(cx));
        }
        if sleep.deadline() != self.deadline {
            sleep.as_mut().reset(self.deadline);
        }
        sleep.as_mut().poll(cx)
    }
}

#[cfg(test)]
mod tests {
    use hyper::rt::Timer;
    use tokio::time::timeout;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn each_wait_ends_at_its_own_deadline() {
        let (timer, secs) = (HeadTimer::default(), Duration::from_secs);
        // The length of a wait, and the time after which it is dropped.
        for (length, dropped) in [(10, 4), (10, 9), (10, 11), (10, 1), (60, 1), (5, 6), (10, 11)] {
            let start = Instant::now();
            let has_ended = timeout(secs(dropped), timer.sleep(secs(length))).await.is_ok();
            assert_eq!((has_ended, start.elapsed().as_secs()), (length < dropped, length.min(dropped)));
        }
    }
}
