//! One leadership of this server, through which the leader's duties write to the catalog.

use std::{mem::discriminant, sync::Arc};

use crate::{problems::Code, time::agreed_date::AgreedDate, write_events::WriteEvents};
use lictor_catalog::{Catalog, Command, Key, Reply, Subscribe, Subscription, Topic, fold};
use lictor_io::{
    driver::Driver,
    supervisor::{Job, Supervisor},
    task::spawn,
};
use lictor_raft::{Leadership, ProposeError, Proposer, Raft, ServerId};

/// One leadership of this server. Its commands are written in this term only, and never forwarded. A deposed leader
/// therefore cannot end a session that was renewed at the new leader.
#[derive(Clone)]
pub struct Term {
    raft: Raft,
    number: u64,
    supervisor: Supervisor,
    /// Receives the result of each write, so that no duty can fail unnoticed.
    writes: Job,
    date: AgreedDate,
    /// Records an event when a write of the leader ends a session that holds a lock.
    events: Option<WriteEvents>,
}

impl Term {
    /// Returns the leadership for the duties, which repeat what fails.
    pub fn new(raft: Raft, number: u64, supervisor: Supervisor) -> Term {
        Term {
            raft,
            number,
            writes: supervisor.job(Code::LeaderWritesFail),
            supervisor,
            date: AgreedDate::default(),
            events: None,
        }
    }

    pub(crate) fn with_date(self, date: AgreedDate) -> Term {
        Term { date, ..self }
    }

    pub(crate) fn with_events(self, events: WriteEvents) -> Term {
        Term { events: Some(events), ..self }
    }

    /// Returns whether the clocks of a majority agree with a current reading of this one.
    pub(crate) fn confirms(&self, unix_secs: i64) -> bool {
        self.date.confirms(unix_secs) || self.other_voters().is_empty()
    }

    /// Returns a job for a duty that can fail in other ways than by a write.
    pub fn job(&self, code: Code) -> Job {
        self.supervisor.job(code)
    }

    pub(crate) fn driver(&self, name: &'static str) -> Driver {
        Driver::new(&self.supervisor, name)
    }

    /// Returns the current leadership. `None` if this server does not lead.
    pub fn current(raft: &Raft) -> Option<Term> {
        match *raft.leadership().borrow() {
            Leadership::Leads { term } => Some(Term::new(raft.clone(), term, Supervisor::default())),
            _ => None,
        }
    }

    /// Waits until this leader may write commands of a version.
    pub async fn wait_for_command_version(&self, version: u32) {
        self.raft.wait_for_command_version(version).await;
    }

    /// Returns the lowest command version of the servers whose version is known.
    pub fn oldest_known_command_version(&self) -> u32 {
        self.raft.oldest_known_command_version()
    }

    /// Returns the lower-case names of the voters, without this server.
    pub(super) fn other_voters(&self) -> Vec<Key> {
        let others =
            self.raft.servers().into_iter().filter(|server| server.votes && server.id != self.raft.id());
        others.map(|server| fold(&server.peer.name).into()).collect()
    }

    pub(super) fn is_voter(&self, id: ServerId) -> bool {
        self.raft.servers().iter().any(|server| server.votes && server.id == id)
    }

    /// Begins to make another voter the leader. That ends the duties of this term, so it needs a task of its own.
    pub(super) fn hand_over(&self, to: ServerId) {
        let raft = self.raft.clone();
        spawn(async move {
            if let Err(error) = raft.transfer_leadership(Some(to)).await {
                tracing::warn!(error, "this server could not hand its leadership over");
            }
        });
    }

    /// Replicates a command, and returns its result when it has been applied.
    ///
    /// # Errors
    /// [`ProposeError::NoLeader`] if this leadership has ended. The next leader then decides again.
    pub async fn propose(&self, command: Command) -> Result<Reply, ProposeError> {
        let kind = discriminant(&command);
        let expected = self.events.as_ref().map(|events| events.expect(&self.raft.catalog(), &command, None));
        let result = self.raft.propose(command, Proposer::Leader { term: self.number }).await;
        if let Some(expected) = expected {
            expected.finish(result.as_ref());
        }
        // During an upgrade, a command may have to wait for the other servers.
        let is_fault = |error: &&_| !matches!(error, ProposeError::NoLeader | ProposeError::Unsupported);
        let error = result.as_ref().err().filter(is_fault).map(ToString::to_string);
        self.writes.attempted(|| format!("{kind:?}"), error);
        result
    }
}

impl Subscribe for Term {
    fn catalog(&self) -> Arc<Catalog> {
        self.raft.catalog()
    }

    fn subscribe(&self, topics: Vec<Topic>) -> Subscription {
        self.raft.subscribe(topics)
    }
}
