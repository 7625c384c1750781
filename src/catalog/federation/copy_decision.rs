//! Decides whether a secondary datacenter stores a copy of the global data.
//!
//! The servers of the primary datacenter may have gone back to older data. So a secondary one remembers the last version that
//! it would not like to lose, and the source says with each copy whether it still has that version.

pub(super) struct CopyFacts {
    /// Whether the stored copy comes from the same holder of the primary role. After a move, the new holder is right.
    pub is_same_writer: bool,
    /// Whether the source still has the version that this datacenter needs.
    pub has_needed: bool,
    /// Whether the copy changes or deletes something that an operator would miss.
    pub replaces_what_matters: bool,
    /// Whether the copy brings something that an operator would miss if a later one took it back.
    pub adds_what_matters: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CopyDecision {
    /// Keep the own data until an operator decides. Only new and ended hosts and invitations are stored.
    Wait,
    /// Store the copy, and need its version from now on.
    StoreAndNeed,
    /// Store what differs. A later copy may take that back.
    Store,
}

pub(super) fn decide(facts: &CopyFacts) -> CopyDecision {
    if !facts.is_same_writer {
        return CopyDecision::StoreAndNeed;
    }
    if !facts.has_needed {
        // The source has gone back. If that loses nothing, its version replaces the needed one.
        return if facts.replaces_what_matters { CopyDecision::Wait } else { CopyDecision::StoreAndNeed };
    }
    if facts.replaces_what_matters || facts.adds_what_matters {
        CopyDecision::StoreAndNeed
    } else {
        CopyDecision::Store
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use lictor_test_features::check_cases;

    const CASES: &str = "
        a host reports its version     |                                 | Store
        an operator creates a token    | adds                            | StoreAndNeed
        an operator deletes a policy   | replaces                        | StoreAndNeed
        restored servers lack a token  | went-back replaces              | Wait
        they also have a new token     | went-back replaces adds         | Wait
        they lack nothing that matters | went-back                       | StoreAndNeed
        they only have a new token     | went-back adds                  | StoreAndNeed
        the role has moved             | other-writer                    | StoreAndNeed
        a forced move loses writes     | other-writer went-back replaces | StoreAndNeed
    ";

    #[test]
    fn copy_is_stored_unless_it_takes_something_back() {
        check_cases(CASES, |case| {
            decide(&CopyFacts {
                is_same_writer: !case.has("other-writer"),
                has_needed: !case.has("went-back"),
                replaces_what_matters: case.has("replaces"),
                adds_what_matters: case.has("adds"),
            })
        });
    }
}
