//! One leadership of this server, through which the leader's duties write to the catalog.

use std::sync::Arc;

use lictor_catalog::{Catalog, Command, Reply, Subscribe, Subscription, Topic};
use lictor_raft::{Leadership, ProposeError, Raft};

/// One leadership of this server. Its commands are written in this term only, and never forwarded. A deposed leader
/// therefore cannot end a session that was renewed at the new leader.
#[derive(Clone)]
pub struct Term {
    raft: Raft,
    number: u64,
}

impl Term {
    pub fn new(raft: Raft, number: u64) -> Term {
        Term { raft, number }
    }

    /// Returns the current leadership. `None` if this server does not lead.
    pub fn current(raft: &Raft) -> Option<Term> {
        match *raft.leadership().borrow() {
            Leadership::Leads { term } => Some(Term::new(raft.clone(), term)),
            _ => None,
        }
    }

    /// Replicates a command, and returns its result when it has been applied.
    ///
    /// # Errors
    /// [`ProposeError::NoLeader`] if this leadership has ended. The next leader then decides again.
    pub async fn propose(&self, command: Command) -> Result<Reply, ProposeError> {
        self.raft.propose_in(self.number, command).await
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
