//! Holds an election among servers whose disks need longer to save a vote than openraft waits for it.
//!
//! The candidate asks for the votes before openraft does, so the voters have saved them when openraft asks. It repeats
//! its request until it leads, because each request keeps the voters from starting an election of their own.

use std::time::Duration;

use futures_util::StreamExt;
use openraft::Vote;
use tokio::time::{Instant, sleep};

use crate::{
    ServerId, Types,
    messaging::{
        messages::{Request, Response},
        network::Network,
        voter_calls::{Electorate, Responses, call_voters},
    },
    storage::log::Log,
};
use lictor_rpc::Lane;

/// The candidacy of this server.
pub struct SlowElection<'a> {
    pub network: &'a Network,
    pub consensus: &'a openraft::Raft<Types>,
    pub log: &'a Log,
    pub electorate: &'a Electorate,
}

/// The responses to one round of requests.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Votes {
    Majority,
    /// A majority has voted, or is still writing to its disks.
    Pending,
    TooFew,
}

/// Time limit for the voters to save their votes. After it, the election fails and is repeated.
const VOTES_WAIT: Duration = Duration::from_secs(20);

impl SlowElection<'_> {
    /// Returns when this server leads, or its candidacy has ended.
    pub async fn run(&self) {
        let term = self.consensus.server_metrics().borrow().vote.leader_id.term + 1;
        let vote = Vote::new(term, self.network.id());
        let pause = self.network.election().timing().heartbeat;

        // The voters save their votes.
        let deadline = Instant::now() + VOTES_WAIT;
        let mut votes = Votes::Pending;
        while votes == Votes::Pending && Instant::now() < deadline && self.continues() {
            votes = self.request_votes(vote).await;
        }

        // Also without a majority, openraft must ask, because it learns of later terms from the responses.
        if !self.continues() || self.consensus.trigger().elect().await.is_err() || votes != Votes::Majority {
            return;
        }

        // This server saves its vote, its victory and its first entry. Its disk is idle only for moments in between.
        let mut idle_rounds = 0;
        while idle_rounds < 2 && !self.log.activity().hangs() {
            sleep(pause).await;
            if !self.continues() {
                return;
            }
            drop(self.send_requests(vote));
            idle_rounds = if self.log.activity().writing_for().is_some() { 0 } else { idle_rounds + 1 };
        }
    }

    fn continues(&self) -> bool {
        self.network.election().extend_candidacy(Instant::now())
    }

    async fn request_votes(&self, vote: Vote<ServerId>) -> Votes {
        let (mut granted, mut possible) = (vec![self.network.id()], vec![self.network.id()]);
        let mut responses = self.send_requests(vote);
        while let Some((server, response)) = responses.next().await {
            match response {
                Ok(Response::Voted { is_granted: true, .. }) => granted.push(server),
                Ok(Response::Refused) => {}
                _ => continue,
            }
            possible.push(server);
            if self.electorate.voters.is_majority(&granted) {
                return Votes::Majority;
            }
        }
        if self.electorate.voters.is_majority(&possible) { Votes::Pending } else { Votes::TooFew }
    }

    fn send_requests(&self, vote: Vote<ServerId>) -> Responses {
        // A voter with a busy disk responds after `election_wait`.
        let wait = self.network.election().timing().election_wait().mul_f64(1.4);
        let last = self.log.last().map(Into::into);
        let request = || Request::Vote { vote: vote.into(), last, resigned: None };
        call_voters(self.network, self.electorate, Lane::Control, wait, request)
    }
}
