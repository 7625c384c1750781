//! Ends a leadership in openraft, which has no call for that.

use openraft::{LogId, Vote, raft::AppendEntriesRequest};

use crate::{ServerId, Types};

/// Ends the leadership with the vote `leader` on the server `own`, and saves that. The leader itself then never leads in
/// this term again, and a follower may vote before its lease has ended. Does nothing if the server has a later vote, so
/// the lease of a later leader stays valid.
///
/// # Errors
/// If Raft has stopped.
pub async fn end_leadership(
    consensus: &openraft::Raft<Types>,
    own: ServerId,
    leader: Vote<ServerId>,
) -> Result<(), String> {
    // openraft orders votes by term and ID, and only that of an elected server has a lease. So this is the next higher
    // vote. It helps no candidate, because openraft still compares the logs before it grants a vote. openraft would take
    // the own ID for a candidacy; this server then keeps its lease, which only delays the election.
    let Some(next) = leader.leader_id.node_id.checked_add(1).filter(|next| *next != own) else {
        return Ok(());
    };
    adopt_vote(consensus, Vote::new(leader.leader_id.term, next)).await
}

/// Ends the leadership of the server `own`, because another server has this later vote.
///
/// # Errors
/// If Raft has stopped.
pub async fn yield_to(
    consensus: &openraft::Raft<Types>,
    own: ServerId,
    later: Vote<ServerId>,
) -> Result<(), String> {
    // A candidate collects slow votes in advance, so the vote may be for this server. openraft would keep leading with it.
    match later.leader_id.node_id == own {
        true => end_leadership(consensus, own, later).await,
        false => adopt_vote(consensus, later).await,
    }
}

/// Makes openraft accept and save this vote, unless it has a later one.
async fn adopt_vote(consensus: &openraft::Raft<Types>, vote: Vote<ServerId>) -> Result<(), String> {
    // openraft saves the vote of each request for entries. It rejects the rest, because no log has this entry.
    let prev_log_id = Some(LogId::new(vote.leader_id, u64::MAX));
    let request = AppendEntriesRequest { vote, prev_log_id, entries: Vec::new(), leader_commit: None };
    consensus.append_entries(request).await.map(drop).map_err(|error| error.to_string())
}
