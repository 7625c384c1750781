//! The numbers in the names of backups, which grow across all servers of a datacenter.
//!
//! A number is the time in milliseconds since 1970, because nothing else survives the loss of all servers. A clock can be
//! wrong, so a number is also higher than each one that the server knows of. Servers exchange the highest one in a gossip tag.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use chrono::{DateTime, Utc};
use tokio::{sync::watch, time::sleep};

use super::{name::NUMBER_MAX, state::Backups};
use lictor_cluster::{Server, ServerView};
use lictor_gossip::{Member, Members, Pool, Status};
use lictor_io::{atomic_file, task::spawn_blocking};

/// The highest number of a backup that this server knows of.
pub struct Numbers {
    highest: watch::Sender<u64>,
    members: watch::Receiver<Members>,
    servers: ServerView,
    /// The number of the last snapshot that this server has restored.
    restored: watch::Receiver<u64>,
    /// `None` if the agent stores nothing.
    file: Option<PathBuf>,
}

const TAG: &str = "lictor_backup";
/// Name of the file in the data directory that has the highest number.
const FILE: &str = "backup-number";
/// Shortest time between two searches through the members.
const SEARCH_PAUSE: Duration = Duration::from_secs(1);

impl Numbers {
    /// Reads the stored number. A file that cannot be read is ignored.
    pub fn open(server: &Server, members: watch::Receiver<Members>, data_dir: Option<&Path>) -> Numbers {
        let file = data_dir.map(|directory| directory.join(FILE));
        let bytes = file.as_ref().and_then(|file| atomic_file::read(file).ok().flatten());
        let stored = bytes.and_then(|bytes| String::from_utf8_lossy(&bytes).trim().parse().ok());
        let highest = watch::Sender::new(stored.unwrap_or(0));
        Numbers {
            highest,
            servers: ServerView::new(members.clone()),
            members,
            restored: server.restored_number(),
            file,
        }
    }

    /// Returns the highest number of this server, of the other servers and of a restored snapshot.
    pub(super) fn highest(&self) -> u64 {
        let servers = self.servers.get();
        let announced = servers.values().filter_map(|member| announced_by(member));
        let known = announced.chain([*self.restored.borrow(), *self.highest.borrow()]);
        known.filter(|number| *number <= NUMBER_MAX).max().unwrap_or(0)
    }

    /// Records that a backup with this number exists.
    pub(super) fn record(&self, number: u64) {
        let highest = self.highest().max(number.min(NUMBER_MAX));
        self.highest.send_if_modified(|known| {
            let is_higher = highest > *known;
            *known = highest.max(*known);
            is_higher
        });
    }

    /// Exchanges and stores the highest number, while this server makes backups. Never returns.
    pub async fn run(self: Arc<Self>, backups: Arc<Backups>, pool: Pool) {
        tokio::join!(self.exchange(&backups, &pool), self.store());
    }

    async fn exchange(&self, backups: &Backups, pool: &Pool) {
        let mut settings = backups.settings.subscribe();
        let mut members = self.members.clone();
        let mut restored = self.restored.clone();
        let mut own = self.highest.subscribe();
        loop {
            if settings.borrow_and_update().is_some() {
                self.record(0);
                let highest = *own.borrow_and_update();
                if highest > announced_by_living(&self.servers.get()) {
                    // If the tags are too large, the other servers rely on their clocks.
                    let _is_announced = pool.set_tag(TAG.into(), Some(highest.to_string().into())).await;
                }
            }
            tokio::select! {
                Ok(()) = own.changed() => {}
                Ok(()) = restored.changed() => {}
                Ok(()) = settings.changed() => {}
                Ok(()) = members.changed() => sleep(SEARCH_PAUSE).await,
            }
        }
    }

    /// Writes each new number to the file. A slow disk does not delay the exchange.
    async fn store(&self) {
        let Some(file) = &self.file else { return };
        let mut highest = self.highest.subscribe();
        // The number may have risen before this task has started.
        if *highest.borrow() > 0 {
            highest.mark_changed();
        }
        while highest.changed().await.is_ok() {
            let path = file.clone();
            let text = format!("{}\n", *highest.borrow_and_update());
            if let Ok(Err(error)) = spawn_blocking(move || atomic_file::write(&path, text.as_bytes())).await {
                tracing::warn!(error, "failed to save the number of the last backup");
            }
        }
    }
}

/// Returns the number for a backup at `time`. It is above `highest`, whatever the clock shows.
pub fn next(highest: u64, time: DateTime<Utc>) -> u64 {
    let millis = u64::try_from(time.timestamp_millis()).ok().filter(|millis| *millis < NUMBER_MAX);
    millis.unwrap_or(0).max(highest.saturating_add(1))
}

/// Returns the number in the tag of a server.
fn announced_by(member: &Member) -> Option<u64> {
    let is_server = member.tags.get("role").is_some_and(|role| &**role == "consul");
    let number = member.tags.get(TAG).filter(|_| is_server)?.parse().ok()?;
    (number <= NUMBER_MAX).then_some(number)
}

/// Returns the highest number that a new server would learn. It may never hear of servers that have failed or left.
fn announced_by_living(members: &Members) -> u64 {
    let living = members.values().filter(|member| member.status == Status::Alive);
    living.filter_map(|member| announced_by(member)).max().unwrap_or(0)
}
