//! Runs the blocking work of an agent. While syncs take time, it gets a thread, so that it can wait in the middle.

use std::{
    future::poll_fn,
    sync::{Arc, atomic::Ordering::Relaxed},
    task::{Context, Poll, Wake, Waker},
};

use futures_util::future::BoxFuture;
use tokio::{
    runtime::Handle,
    sync::{Notify, oneshot},
};

use super::{
    program::{Program, current},
    threads,
};

type Work = BoxFuture<'static, ()>;

/// Remembers that work which was polled in a thread wants to continue.
#[derive(Default)]
struct Bell(Notify);

pub(super) async fn run(mut work: Work) {
    let program = current();
    loop {
        let has_ended = poll_fn(|cx| match program.disk.has_slow_syncs() && program.thread.get().is_none() {
            true => Poll::Ready(false),
            false => work.as_mut().poll(cx).map(|()| true),
        });
        if has_ended.await {
            return;
        }
        let bell = Arc::<Bell>::default();
        match poll_in_thread(&program, work, bell.clone().into()).await {
            Ok(Some(pending)) => work = pending,
            Ok(None) | Err(_) => return,
        }
        bell.0.notified().await;
    }
}

/// Polls the work once, and returns it unless it has ended.
fn poll_in_thread(program: &Arc<Program>, mut work: Work, waker: Waker) -> oneshot::Receiver<Option<Work>> {
    let (sender, receiver) = oneshot::channel();
    let program = program.clone();
    let runtime = Handle::current();
    program.blocking_threads.fetch_add(1, Relaxed);
    threads::spawn(move || {
        let _context = runtime.enter();
        program.enter(|| {
            let is_pending = work.as_mut().poll(&mut Context::from_waker(&waker)).is_pending();
            drop(sender.send(is_pending.then_some(work)));
        });
        program.blocking_threads.fetch_sub(1, Relaxed);
    });
    receiver
}

/// Ends the threads of an agent that has ended, so that they release its files. Their syncs fail.
pub(super) fn end(program: &Program) {
    while program.blocking_threads.load(Relaxed) > 0 {
        program.disk.wake_syncs();
        threads::run_others();
    }
}

impl Wake for Bell {
    fn wake(self: Arc<Self>) {
        self.0.notify_one();
    }
}
