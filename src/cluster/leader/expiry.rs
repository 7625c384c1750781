//! Timers for sessions that are not renewed, for lock delays, and for tombstones of deleted keys. This file
//! does no I/O. A new leader starts all timers again.

use std::{
    collections::{HashMap, VecDeque},
    time::{Duration, Instant},
};

use uuid::Uuid;

use lictor_catalog::{Blob, Catalog, Command, SessionWrite, Table};

/// How long the tombstone of a deleted key stays. Until then, blocking queries on its prefix notice the
/// deletion.
pub const TOMBSTONE_TIME: Duration = Duration::from_secs(15 * 60);
/// Tombstones that were created within this time are removed together.
const TOMBSTONE_GROUP_TIME: Duration = Duration::from_secs(30);
/// A session expires after this many times its TTL without a renewal.
const SESSION_TTLS: u32 = 2;
/// Time after which a command is returned again, if its change is not in the catalog yet.
const RETRY_AFTER: Duration = Duration::from_secs(5);

#[derive(Debug, Default)]
pub struct Timers {
    sessions: HashMap<Uuid, Session>,
    delays: HashMap<Blob, Delay>,
    /// Groups of tombstones, sorted by index and therefore by time.
    tombstones: VecDeque<Tombstones>,
    /// Index of the sessions, and index and number of the tombstones, at the last update.
    seen: (u64, (u64, usize)),
}

#[derive(Debug)]
struct Session {
    ttl: Duration,
    expires: Instant,
}

#[derive(Debug)]
struct Delay {
    since: u64,
    expires: Instant,
}

/// Group of tombstones up to an index.
#[derive(Debug)]
struct Tombstones {
    last_index: u64,
    began: Instant,
    expires: Instant,
    /// Whether the command was returned. The group is dropped when the catalog has none of its tombstones.
    is_due: bool,
}

impl Timers {
    /// Starts timers for new entries of the catalog, and drops those of removed entries.
    pub fn follow(&mut self, catalog: &Catalog, now: Instant) {
        let tombstones = (catalog.table_index(Table::Tombstones), catalog.tombstone_count());
        let seen = (catalog.table_index(Table::Sessions), tombstones);
        if seen.0 != self.seen.0 {
            self.sessions.retain(|id, _| catalog.session(*id).is_some());
            for session in catalog.sessions().filter(|session| session.ttl_nanos > 0) {
                let ttl = Duration::from_nanos(session.ttl_nanos);
                self.sessions.entry(session.id).or_insert(Session { ttl, expires: now + SESSION_TTLS * ttl });
            }
        }
        if self.tombstones.front().is_some_and(|group| group.is_due) {
            let oldest = catalog.tombstones().map(|(_, index)| index).min();
            self.tombstones.retain(|group| oldest.is_some_and(|oldest| group.last_index >= oldest));
        }
        if seen.1 != self.seen.1 {
            self.follow_tombstones(seen.1, now);
        }
        self.seen = seen;
        self.delays
            .retain(|key, delay| catalog.lock_delay(key).is_some_and(|current| current.since == delay.since));
        for (key, delay) in catalog.lock_delays() {
            let expires = now + Duration::from_nanos(delay.nanos);
            self.delays.entry(key.clone()).or_insert(Delay { since: delay.since, expires });
        }
    }

    /// Updates the groups of tombstones. There may be very many tombstones, so this uses only their newest
    /// index and their number.
    fn follow_tombstones(&mut self, (newest, count): (u64, usize), now: Instant) {
        if count == 0 {
            self.tombstones.clear();
            return;
        }
        match self.tombstones.back_mut() {
            Some(last) if newest <= last.last_index => {}
            Some(last) if now < last.began + TOMBSTONE_GROUP_TIME => last.last_index = newest,
            _ => {
                let expires = now + TOMBSTONE_TIME + TOMBSTONE_GROUP_TIME;
                self.tombstones.push_back(Tombstones {
                    last_index: newest,
                    began: now,
                    expires,
                    is_due: false,
                });
            }
        }
    }

    /// Restarts the timer of a session, because its client renewed it.
    pub fn renew(&mut self, id: Uuid, now: Instant) {
        if let Some(session) = self.sessions.get_mut(&id) {
            session.expires = now + SESSION_TTLS * session.ttl;
        }
    }

    /// Returns the commands that end expired entries. They are returned again later if the catalog still has
    /// the entries.
    pub fn due(&mut self, now: Instant) -> Vec<Command> {
        let again = now + RETRY_AFTER;
        let mut due = Vec::new();
        for (id, session) in self.sessions.iter_mut().filter(|(_, session)| session.expires <= now) {
            session.expires = again;
            due.push(Command::Session(SessionWrite::Destroy(*id)));
        }
        let mut delays = Vec::new();
        for (key, delay) in self.delays.iter_mut().filter(|(_, delay)| delay.expires <= now) {
            delay.expires = again;
            delays.push((key.clone(), delay.since));
        }
        if !delays.is_empty() {
            due.push(Command::EndLockDelays(delays));
        }
        let mut last_index = None;
        for group in self.tombstones.iter_mut().filter(|group| group.expires <= now) {
            (group.expires, group.is_due) = (again, true);
            last_index = Some(group.last_index);
        }
        due.extend(last_index.map(|last_index| Command::ForgetTombstones { upto: last_index }));
        due
    }

    /// Returns the time at which the next entry expires.
    pub fn next(&self) -> Option<Instant> {
        let sessions = self.sessions.values().map(|session| session.expires);
        let delays = self.delays.values().map(|delay| delay.expires);
        sessions.chain(delays).chain(self.tombstones.iter().map(|group| group.expires)).min()
    }

    /// Stops all timers, because this server is not the leader.
    pub fn clear(&mut self) {
        *self = Timers::default();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use lictor_catalog::{KvVerb, KvWrite, Node, Register, Session};

    const SECOND: Duration = Duration::from_secs(1);

    struct Scene {
        catalog: Catalog,
        timers: Timers,
        now: Instant,
    }

    impl Scene {
        #[expect(clippy::disallowed_methods, reason = "a beginning to count from")]
        fn new() -> Scene {
            let mut scene =
                Scene { catalog: Catalog::default(), timers: Timers::default(), now: Instant::now() };
            let node = Node { name: "ash".into(), ..Node::default() };
            scene.apply(Command::Register(Box::new(Register { node, ..Register::default() })));
            scene
        }

        fn apply(&mut self, command: Command) {
            self.catalog.apply(command).0.expect("the scene is accepted");
            self.timers.follow(&self.catalog, self.now);
        }

        fn session(&mut self, id: u128, ttl_secs: u64, delay_secs: i64) {
            self.apply(Command::Session(SessionWrite::Create(Box::new(Session {
                id: Uuid::from_u128(id),
                node: "ash".into(),
                ttl_nanos: ttl_secs * 1_000_000_000,
                lock_delay: delay_secs * 1_000_000_000,
                ..Session::default()
            }))));
        }

        fn kv(&mut self, verb: KvVerb, key: &str) {
            self.apply(Command::Kv(KvWrite { verb, key: key.into(), ..KvWrite::default() }));
        }

        /// Advances the time, applies the commands that become due, and returns them with their second.
        fn pass(&mut self, secs: u64) -> Vec<String> {
            let (from, until) = (self.now, self.now + Duration::from_secs(secs));
            let mut due = Vec::new();
            while let Some(next) = self.timers.next().filter(|next| *next <= until) {
                self.now = next;
                for command in self.timers.due(self.now) {
                    let at = self.now.duration_since(from).as_secs();
                    due.push(match &command {
                        Command::Session(SessionWrite::Destroy(id)) => format!("{at} -{}", id.as_u128()),
                        Command::EndLockDelays(ended) => format!("{at} delays {ended:?}"),
                        other => format!("{at} {other:?}"),
                    });
                    self.apply(command);
                }
            }
            self.now = until;
            due
        }
    }

    #[test]
    fn session_expires_after_twice_its_ttl_without_renewal() {
        let mut scene = Scene::new();
        scene.session(1, 10, 0);
        scene.session(2, 0, 0);
        assert_eq!(scene.pass(15), Vec::<String>::new());
        scene.timers.renew(Uuid::from_u128(1), scene.now);
        scene.timers.renew(Uuid::from_u128(9), scene.now);
        assert_eq!(scene.pass(60), ["20 -1"]);
        assert_eq!(scene.catalog.sessions().count(), 1, "a session without a TTL stays");
        assert_eq!(scene.timers.next(), None, "no timer is left");
    }

    #[test]
    fn lock_delay_ends_after_its_own_time() {
        let mut scene = Scene::new();
        scene.session(1, 0, 15);
        scene.session(2, 0, 120);
        scene.kv(KvVerb::Lock(Uuid::from_u128(1)), "a");
        scene.kv(KvVerb::Lock(Uuid::from_u128(2)), "b");
        scene.apply(Command::Session(SessionWrite::Destroy(Uuid::from_u128(1))));
        let since = scene.catalog.index();
        scene.apply(Command::Session(SessionWrite::Destroy(Uuid::from_u128(2))));
        let commands = scene.pass(100);
        let wanted = [format!("15 delays [(\"a\", {since})]"), format!("60 delays [(\"b\", {})]", since + 1)];
        assert_eq!(commands, wanted, "a lock delay lasts at most a minute");
        assert_eq!(scene.timers.next(), None);
    }

    #[test]
    fn tombstones_are_removed_in_groups() {
        let mut scene = Scene::new();
        for key in ["a", "b", "c"] {
            scene.kv(KvVerb::Set, key);
            scene.kv(KvVerb::Delete, key);
            scene.now += 20 * SECOND;
        }
        let commands = scene.pass(2_000);
        assert_eq!(commands.len(), 2, "{commands:?}");
        assert_eq!(scene.catalog.tombstones().count(), 0);
        assert_eq!(scene.timers.next(), None);
    }

    /// A key that is deleted again gets a new tombstone. The group of the first one then has none left.
    #[test]
    fn group_without_tombstones_is_dropped() {
        let mut scene = Scene::new();
        for pause in [40, 0] {
            scene.kv(KvVerb::Set, "a");
            scene.kv(KvVerb::Delete, "a");
            scene.now += pause * SECOND;
        }
        let commands = scene.pass(2_000);
        assert_eq!(commands.len(), 2, "{commands:?}");
        assert_eq!((scene.catalog.tombstones().count(), scene.timers.next()), (0, None));
    }

    #[test]
    fn command_is_returned_again_if_it_had_no_effect() {
        let mut scene = Scene::new();
        scene.session(1, 10, 0);
        scene.now += 20 * SECOND;
        assert_eq!(scene.timers.due(scene.now).len(), 1);
        assert!(scene.timers.due(scene.now + 4 * SECOND).is_empty());
        assert_eq!(scene.timers.due(scene.now + 5 * SECOND).len(), 1);
        scene.timers.clear();
        scene.timers.follow(&scene.catalog, scene.now);
        assert_eq!(
            scene.timers.next(),
            Some(scene.now + 20 * SECOND),
            "a new leader starts the timers again"
        );
    }
}
