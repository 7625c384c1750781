//! Decides whether a datacenter can do without one of its servers.

use lictor_catalog::Text;

/// The voting servers of a datacenter, each with whether it is alive.
pub struct Voters(pub Vec<(Text, bool)>);

/// Error if a datacenter that works would stop.
#[derive(Debug, PartialEq, thiserror::Error)]
#[error(
    "without {node}, {alive} of {voters} voting servers would run, so the datacenter would have no quorum; add a server or remove the lost ones first, or use -force"
)]
pub struct EndsQuorum {
    node: String,
    alive: usize,
    voters: usize,
}

impl Voters {
    pub fn is_alive(&self, node: &str) -> bool {
        self.0.iter().any(|(name, is_alive)| *is_alive && name.eq_ignore_ascii_case(node))
    }

    /// Checks that a server can be cut off while it still counts as a voter.
    pub fn check_loss(&self, node: &str) -> Result<(), EndsQuorum> {
        self.check(node, self.0.len())
    }

    /// Checks that a server can leave the Raft configuration.
    pub fn check_departure(&self, node: &str) -> Result<(), EndsQuorum> {
        self.check(node, self.0.len().saturating_sub(1))
    }

    fn check(&self, node: &str, voters: usize) -> Result<(), EndsQuorum> {
        let alive = self.0.iter().filter(|(_, is_alive)| *is_alive).count();
        if self.is_alive(node) && 2 * alive > self.0.len() && 2 * (alive - 1) <= voters {
            return Err(EndsQuorum { node: node.into(), alive: alive - 1, voters });
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_end_of_a_working_quorum_is_refused() {
        // Capitals are alive. The results are those for the loss and for the departure of the first server.
        for (servers, expected) in [
            ("A", [false, false]),
            ("AB", [false, true]),
            ("ABC", [true, true]),
            ("ABc", [false, false]),
            ("aBC", [true, true]),
            ("Abc", [true, true]),
            ("ABCd", [false, true]),
            ("BC", [true, true]),
        ] {
            let voters =
                Voters(servers.chars().map(|name| (name.to_string().into(), name.is_uppercase())).collect());
            assert_eq!(
                [voters.check_loss("a").is_ok(), voters.check_departure("a").is_ok()],
                expected,
                "{servers}"
            );
        }
    }
}
