//! Decides whether a server may go. The leader, `lictor remove` and `lictor reset` all ask [`may_go`].

/// A voting server.
#[derive(Clone, Copy)]
pub struct Voter {
    /// Whether this is the server that would go.
    pub is_going: bool,
    /// Whether it has just responded to a request or a heartbeat. Gossip notices a failure too late for that.
    pub responds: bool,
}

/// How a server goes.
#[derive(Clone, Copy, PartialEq)]
pub enum Exit {
    /// It leaves the Raft configuration. Without a majority of the others, that can be neither completed nor taken back.
    Leaves,
    /// It loses its certificate, but still counts as a voter. That harms only a quorum that exists.
    CutOff,
    /// It is an invited server that does not respond, and the leader would take its vote without an operator.
    Fails,
}

/// Number of voters below which a failed invited server keeps its vote. Two voters tolerate no more failures than three with
/// a dead one, and the dead one could not restore their quorum when it returns.
const VOTERS_MIN: usize = 3;

/// Error if a datacenter needs a server.
#[derive(Debug, PartialEq, thiserror::Error)]
#[error(
    "without that server, {alive} of {voters} voting servers would run, so the datacenter would have no quorum; add a server or remove the lost ones first, or use -force"
)]
pub struct EndsQuorum {
    pub alive: usize,
    pub voters: usize,
}

/// Checks that a datacenter can do without a server, which need not be one of its voters.
pub fn may_go(all: &[Voter], exit: Exit) -> Result<(), EndsQuorum> {
    let has_quorum = 2 * all.iter().filter(|voter| voter.responds).count() > all.len();
    let alive = all.iter().filter(|voter| voter.responds && !voter.is_going).count();
    let voters = all.iter().filter(|voter| exit == Exit::CutOff || !voter.is_going).count();
    let is_harmless = match exit {
        Exit::Leaves => 2 * alive > voters,
        Exit::CutOff => 2 * alive > voters || !has_quorum,
        Exit::Fails => 2 * alive > voters && voters >= VOTERS_MIN.min(all.len()),
    };
    if is_harmless { Ok(()) } else { Err(EndsQuorum { alive, voters }) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failed_invited_server_goes_only_if_three_voters_remain() {
        for (servers, expected) in
            [("aBC", false), ("aBCD", true), ("aBCDe", true), ("aBcd", false), ("B", true)]
        {
            let voter = |name: char| Voter { is_going: name == 'a', responds: name.is_uppercase() };
            let voters = Vec::from_iter(servers.chars().map(voter));
            assert_eq!(may_go(&voters, Exit::Fails).is_ok(), expected, "{servers}");
        }
    }

    #[test]
    fn server_goes_only_if_the_others_keep_a_quorum() {
        // Capitals respond, and A goes. Then the numbers of living and of all voters in the refusal, for each exit.
        for (servers, cut_off, leaves) in [
            ("A", Some((0, 1)), Some((0, 0))),
            ("AB", Some((1, 2)), None),
            ("ABC", None, None),
            ("ABc", Some((1, 3)), Some((1, 2))),
            ("aBC", None, None),
            ("aB", None, None),
            ("Abc", None, Some((0, 2))),
            ("ABCd", Some((2, 4)), None),
            ("ABCDe", None, None),
            ("ABCde", Some((2, 5)), Some((2, 4))),
            ("BC", None, None),
            ("BCd", None, None),
        ] {
            let voter = |name: char| Voter { is_going: "aA".contains(name), responds: name.is_uppercase() };
            let voters = Vec::from_iter(servers.chars().map(voter));
            let refusal = |exit| may_go(&voters, exit).err().map(|error| (error.alive, error.voters));
            assert_eq!([Exit::CutOff, Exit::Leaves].map(refusal), [cut_off, leaves], "{servers}");
        }
    }
}
