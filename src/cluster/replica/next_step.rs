//! Decides what a server sends to one follower next. It does no I/O.

pub(super) struct FeedFacts {
    pub position: Position,
    /// The batch that was last encoded for all followers.
    pub shared: Option<SharedBatch>,
    /// Whether the follower must compare its replica with the catalog now, so that its batch needs a digest.
    pub needs_digest: bool,
    /// Whether the follower must receive a batch even if nothing has changed.
    pub is_report_due: bool,
}

/// The replica of the follower, compared with the catalog of this server.
pub(super) enum Position {
    NoReplica,
    /// It has the changes up to this index, which the catalog has reached.
    At(u64),
    /// It has a higher index than the catalog.
    Ahead {
        /// Whether this server may lack changes.
        server_lags: bool,
        /// Whether this server has been up to date for so long that missing entries would have arrived.
        has_waited: bool,
    },
}

/// It has the changes after `from` up to `index`.
pub(super) struct SharedBatch {
    pub from: u64,
    pub index: u64,
    /// Whether it is a complete copy instead. Only a few followers may receive one at once, so it is never shared.
    pub is_complete: bool,
    pub has_digest: bool,
    /// Whether it confirms that nothing has changed, and the follower has not received it.
    pub is_new_report: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    SendComplete,
    SendShared,
    /// Encode the changes after this index for this follower, even if there are none.
    SendAfter(u64),
    /// Wait for the next shared batch.
    WaitForBatch,
    /// Wait a moment. This server may have received fewer entries than the one that the follower had before.
    WaitForCatalog,
    /// Go on from the index of the catalog, with a digest. The content may still be equal, because parts of a catalog skip the
    /// indexes of other writes.
    Compare,
    /// End the stream, so that the follower chooses a better server.
    End,
}

pub(super) fn next_step(facts: &FeedFacts) -> Step {
    let known = match facts.position {
        Position::NoReplica => return Step::SendComplete,
        Position::Ahead { server_lags: true, .. } => return Step::End,
        Position::Ahead { has_waited: true, .. } => return Step::Compare,
        Position::Ahead { .. } => return Step::WaitForCatalog,
        Position::At(known) => known,
    };
    if let Some(shared) = &facts.shared {
        // The batch is next if it brings news without a gap, or is a new report at the index of the follower.
        let has_news = shared.index > known;
        let is_next =
            if has_news { shared.from <= known } else { shared.index == known && shared.is_new_report };
        let is_suitable = !shared.is_complete && (shared.has_digest || !facts.needs_digest);
        if is_next && is_suitable {
            return Step::SendShared;
        }
        if has_news {
            return Step::SendAfter(known);
        }
    }
    if facts.is_report_due || facts.needs_digest { Step::SendAfter(known) } else { Step::WaitForBatch }
}

#[cfg(test)]
mod tests {
    use super::*;
    use lictor_test_features::check_cases;

    const CASES: &str = "
        a new follower                          | from=4 to=6                          | SendComplete
        the first follower connects again       | at=5 report-due                      | SendAfter(5)
        nothing has been encoded                | at=5                                 | WaitForBatch
        a change follows                        | at=5 from=5 to=6                     | SendShared
        the batch also has earlier changes      | at=5 from=3 to=6 report-due          | SendShared
        a slow follower has skipped a batch     | at=5 from=6 to=7                     | SendAfter(5)
        the follower has the batch              | at=6 from=5 to=6                     | WaitForBatch
        nothing has changed for a while         | at=6 from=6 to=6 new-report          | SendShared
        the report is older than the replica    | at=7 from=6 to=6 new-report          | WaitForBatch
        the batch is a complete copy            | at=5 from=0 to=6 complete            | SendAfter(5)
        a digest is due, and the batch has one  | at=5 from=5 to=6 needs-digest digest | SendShared
        a digest is due, and the batch has none | at=5 from=5 to=6 needs-digest        | SendAfter(5)
        a digest is due without a change        | at=6 from=5 to=6 needs-digest        | SendAfter(6)
        the follower comes from a faster server | ahead                                | WaitForCatalog
        this server has an older disk           | ahead waited                         | Compare
        this server is cut off                  | ahead waited lags                    | End
    ";

    #[test]
    fn follower_gets_the_shared_batch_whenever_that_fits() {
        check_cases(CASES, |case| {
            let position = match case.number("at") {
                Some(index) => Position::At(index),
                None if case.has("ahead") => {
                    Position::Ahead { server_lags: case.has("lags"), has_waited: case.has("waited") }
                }
                None => Position::NoReplica,
            };
            let shared = case.number("from").zip(case.number("to")).map(|(from, index)| SharedBatch {
                from,
                index,
                is_complete: case.has("complete"),
                has_digest: case.has("digest"),
                is_new_report: case.has("new-report"),
            });
            next_step(&FeedFacts {
                position,
                shared,
                needs_digest: case.has("needs-digest"),
                is_report_due: case.has("report-due"),
            })
        });
    }
}
