//! Counts majorities.

use std::collections::BTreeSet;

use crate::ServerId;

/// The voters of the Raft configuration. While they change, there are two sets, and a decision needs a majority of
/// each.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Voters(pub Vec<BTreeSet<ServerId>>);

impl Voters {
    pub fn contains(&self, server: ServerId) -> bool {
        self.0.iter().any(|voters| voters.contains(&server))
    }

    /// Returns whether these servers can decide.
    pub fn is_majority(&self, servers: &[ServerId]) -> bool {
        self.reached_by_majority(|id| servers.contains(&id).then_some(())).is_some()
    }

    /// Returns all voters except this server.
    pub(super) fn others(&self, own: ServerId) -> BTreeSet<ServerId> {
        self.0.iter().flatten().copied().filter(|id| *id != own).collect()
    }

    /// Returns the highest value that a majority has reached. Servers without a value count as lower.
    pub(super) fn reached_by_majority<T: Ord + Copy>(
        &self,
        value: impl Fn(ServerId) -> Option<T>,
    ) -> Option<T> {
        let reached = self.0.iter().map(|voters| {
            let mut values: Vec<Option<T>> = voters.iter().map(|id| value(*id)).collect();
            values.sort_unstable_by(|a, b| b.cmp(a));
            values.get(voters.len() / 2).copied().flatten()
        });
        reached.min().flatten()
    }
}
