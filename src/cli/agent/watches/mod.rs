//! Runs the handlers of the `watches` in the configuration of an agent. The values come from the HTTP API of this agent,
//! as for `lictor watch`.

mod context;
mod handler;
pub mod status;
mod values;

use std::{future::poll_fn, sync::Arc, task::Poll};

use futures_util::{
    FutureExt,
    future::{Fuse, LocalBoxFuture},
};

use self::context::Context;
use lictor_agent::Agent;
use lictor_check::Trust;
use lictor_config::{Config, Watch};

/// The running watches. Each runs at most one handler at a time.
pub struct Watches {
    context: Context,
    running: Vec<(Watch, Task)>,
    /// Publishes by gossip which status watches this server has.
    announcement: Task,
}

/// Work that ends when it is dropped.
type Task = Fuse<LocalBoxFuture<'static, ()>>;

impl Watches {
    /// Returns the watches of an agent. They make progress only while [`run`](Self::run) is awaited.
    pub fn new(config: &Config, agent: &Agent) -> Watches {
        let context = Context::new(config, agent);
        let mut watches = Watches { context, running: Vec::new(), announcement: Fuse::terminated() };
        watches.replace(config.watches.clone(), agent);
        watches
    }

    /// Returns the receivers that handlers trust.
    pub fn trust(&self) -> Arc<Trust> {
        self.context.trust.clone()
    }

    /// Starts new watches and stops removed ones. Unchanged ones continue, so that a reload runs no handler again.
    pub fn replace(&mut self, watches: Vec<Watch>, agent: &Agent) {
        let mut earlier = std::mem::take(&mut self.running);
        let mut old_and_new = earlier.iter().map(|(watch, _)| watch).chain(&watches);
        if self.context.is_server() && old_and_new.any(|watch| watch.target.is_status()) {
            let announcement = agent.set_gossip_tag(status::sender::TAG, status::sender::tag(&watches));
            self.announcement = announcement.boxed_local().fuse();
        }
        for watch in watches {
            let running = match earlier.iter().position(|(known, _)| *known == watch) {
                Some(at) => earlier.swap_remove(at),
                None => (watch.clone(), run_watch(self.context.clone(), watch).boxed_local().fuse()),
            };
            self.running.push(running);
        }
    }

    /// Runs all watches. This never returns and can be cancelled at any time.
    pub async fn run(&mut self) {
        poll_fn(|context| {
            for task in self.running.iter_mut().map(|(_, task)| task).chain([&mut self.announcement]) {
                let _may_have_ended = task.poll_unpin(context);
            }
            Poll::Pending
        })
        .await
    }
}

async fn run_watch(context: Context, watch: Watch) {
    match context.client(&watch) {
        Ok(client) if watch.target.is_status() => status::run(&context, &watch, &client).await,
        Ok(client) => values::run(&context, &watch, &client).await,
        Err(error) => {
            tracing::error!(error, watch = %watch.target, "a watch cannot use the HTTP API of this agent and is ignored");
        }
    }
}
