//! Sends the log to clients that follow it, each at its own level.
//!
//! Logging never waits for a client. A client that is too slow loses lines and gets a line with their number.
//! Without clients, events below the agent's own log level cost nothing.

use std::sync::{
    Arc, Mutex, MutexGuard,
    atomic::{AtomicU64, AtomicUsize, Ordering},
};

use tokio::sync::mpsc;
use tracing::{Event, Level, Metadata, Subscriber, level_filters::LevelFilter, subscriber::Interest};
use tracing_subscriber::{
    Layer,
    layer::{Context, Filter},
};

use super::line::{Line, is_followed};
use crate::mutex::lock;

/// Sends log lines to all clients. Clones share their state. This type is both a layer of the log and the
/// filter of that layer.
#[derive(Clone, Default)]
pub struct Monitor(Arc<Shared>);

#[derive(Default)]
struct Shared {
    followers: Mutex<Vec<Follower>>,
    /// Index in `LEVELS` of the most detailed level that a client follows.
    max_level: AtomicUsize,
    next_id: AtomicU64,
}

struct Follower {
    id: u64,
    level: LevelFilter,
    json: bool,
    lines: mpsc::Sender<String>,
    /// Number of lines lost since the last one that was sent.
    lines_lost: u64,
}

/// The log lines for one client. Dropping it stops them.
pub struct LogLines {
    id: u64,
    lines: mpsc::Receiver<String>,
    monitor: Monitor,
}

/// Maximum number of clients; further ones are rejected.
const FOLLOWERS_MAX: usize = 32;
/// Maximum number of lines that wait for one client; further ones are lost.
const LINES_MAX: usize = 512;

const LEVELS: [LevelFilter; 6] = [
    LevelFilter::OFF,
    LevelFilter::ERROR,
    LevelFilter::WARN,
    LevelFilter::INFO,
    LevelFilter::DEBUG,
    LevelFilter::TRACE,
];

impl Monitor {
    /// Follows the log at this level from now on. Returns `None` if too many clients do.
    pub fn follow(&self, level: Level, json: bool) -> Option<LogLines> {
        let (sender, lines) = mpsc::channel(LINES_MAX);
        let id = self.0.next_id.fetch_add(1, Ordering::Relaxed);
        {
            let mut followers = self.followers();
            if followers.len() >= FOLLOWERS_MAX {
                return None;
            }
            let level = LevelFilter::from_level(level);
            followers.push(Follower { id, level, json, lines: sender, lines_lost: 0 });
            self.update_max_level(&followers);
        }
        tracing::callsite::rebuild_interest_cache();
        Some(LogLines { id, lines, monitor: self.clone() })
    }

    fn remove(&self, id: u64) {
        {
            let mut followers = self.followers();
            followers.retain(|follower| follower.id != id);
            self.update_max_level(&followers);
        }
        tracing::callsite::rebuild_interest_cache();
    }

    fn update_max_level(&self, followers: &[Follower]) {
        let level = followers.iter().map(|follower| follower.level).max().unwrap_or(LevelFilter::OFF);
        let max_level = LEVELS.iter().position(|known| *known == level).unwrap_or_default();
        self.0.max_level.store(max_level, Ordering::Relaxed);
    }

    fn max_level(&self) -> LevelFilter {
        LEVELS[self.0.max_level.load(Ordering::Relaxed)]
    }

    /// Locks the list of clients that follow the log. A poisoned lock is safe to use, because no code that
    /// holds it can leave the list incomplete.
    fn followers(&self) -> MutexGuard<'_, Vec<Follower>> {
        lock(&self.0.followers)
    }
}

impl Follower {
    fn send_or_count(&mut self, line: &Line) {
        if self.lines_lost > 0 {
            let warning = Line::warning(format!(
                "{} log lines were lost because this client reads too slowly",
                self.lines_lost
            ));
            if self.send(&warning) {
                self.lines_lost = 0;
            }
        }
        if !self.send(line) {
            self.lines_lost += 1;
        }
    }

    fn send(&self, line: &Line) -> bool {
        // This also fails if the client is gone. It is about to be removed then.
        self.lines.try_reserve().is_ok_and(|permit| {
            permit.send(if self.json { line.json() } else { line.text() } + "\n");
            true
        })
    }
}

impl LogLines {
    /// Returns the next line, including its line break.
    pub async fn next(&mut self) -> Option<String> {
        self.lines.recv().await
    }
}

impl Drop for LogLines {
    fn drop(&mut self) {
        self.monitor.remove(self.id);
    }
}

impl<S: Subscriber> Layer<S> for Monitor {
    fn on_event(&self, event: &Event, _: Context<S>) {
        let mut line = None;
        for follower in self.followers().iter_mut().filter(|it| is_followed(it.level, event.metadata())) {
            follower.send_or_count(line.get_or_insert_with(|| Line::new(event)));
        }
    }
}

impl<S> Filter<S> for Monitor {
    fn enabled(&self, metadata: &Metadata, _: &Context<S>) -> bool {
        is_followed(self.max_level(), metadata)
    }

    fn callsite_enabled(&self, metadata: &'static Metadata<'static>) -> Interest {
        if is_followed(self.max_level(), metadata) { Interest::always() } else { Interest::never() }
    }

    fn max_level_hint(&self) -> Option<LevelFilter> {
        Some(self.max_level())
    }
}

#[cfg(test)]
mod tests {
    use tracing_subscriber::{Registry, layer::SubscriberExt};

    use super::*;

    /// A monitor changes the level of the whole process, so the tests must not run together.
    static ALONE: Mutex<()> = Mutex::new(());

    fn received(client: &mut LogLines) -> Vec<String> {
        let lines = std::iter::from_fn(|| client.lines.try_recv().ok());
        lines.map(|line| line.split_once(' ').unwrap().1.trim_end().to_string()).collect()
    }

    #[test]
    fn each_client_follows_at_its_own_level() {
        let (_alone, monitor) = (crate::mutex::lock(&ALONE), Monitor::default());
        let log = Registry::default().with(monitor.clone().with_filter(monitor.clone()));
        tracing::subscriber::with_default(log, || {
            tracing::error!("no client gets this");
            let mut warnings = monitor.follow(Level::WARN, false).unwrap();
            let mut details = monitor.follow(Level::DEBUG, false).unwrap();
            tracing::debug!(n = 7, "small");
            tracing::error!(target: "redb", "of a library");
            tracing::warn!("large");
            assert_eq!(received(&mut warnings), ["[WARN]  agent: large"]);
            assert_eq!(received(&mut details), ["[DEBUG] agent: small: n=7", "[WARN]  agent: large"]);
            drop(details);
            assert_eq!(monitor.max_level(), LevelFilter::WARN, "the more detailed client has left");
            drop(warnings);
            assert_eq!((monitor.max_level(), monitor.followers().len()), (LevelFilter::OFF, 0));
        });
    }

    #[test]
    fn slow_client_gets_the_number_of_lost_lines() {
        let (_alone, monitor) = (crate::mutex::lock(&ALONE), Monitor::default());
        let log = Registry::default().with(monitor.clone().with_filter(monitor.clone()));
        tracing::subscriber::with_default(log, || {
            let mut slow = monitor.follow(Level::INFO, false).unwrap();
            (0..LINES_MAX + 3).for_each(|n| tracing::info!("{n}"));
            assert_eq!(received(&mut slow).len(), LINES_MAX);
            tracing::info!("again");
            let lines = received(&mut slow);
            assert_eq!(
                lines,
                [
                    "[WARN]  agent: 3 log lines were lost because this client reads too slowly",
                    "[INFO]  agent: again"
                ]
            );
        });
    }

    #[test]
    fn too_many_clients_are_rejected() {
        let (_alone, monitor) = (crate::mutex::lock(&ALONE), Monitor::default());
        let all: Vec<_> = (0..FOLLOWERS_MAX).map(|_| monitor.follow(Level::INFO, true).unwrap()).collect();
        assert!(monitor.follow(Level::INFO, true).is_none());
        drop(all);
        assert!(monitor.follow(Level::INFO, true).is_some());
    }
}
