//! Turns the results of a check into its status. The status changes only after several equal results in a
//! row, so that one lost packet does not remove an instance from DNS responses.

use super::Thresholds;
use lictor_catalog::Status;

/// Counts consecutive results and compares them with the thresholds.
/// ```text
/// passing or warning ── success_before_passing in a row ──> the latest of them
/// critical ──┬─ failures_before_critical in a row ──> critical
///            └─ failures_before_warning in a row ──> warning
/// ```
/// A success resets the number of failures, and the other way round. Both start at their threshold, so that
/// the first result takes effect at once.
#[derive(Clone, Debug)]
pub struct StatusDebouncer {
    thresholds: Thresholds,
    successes: u32,
    failures: u32,
}

impl StatusDebouncer {
    pub fn new(thresholds: Thresholds) -> Self {
        StatusDebouncer {
            thresholds,
            successes: thresholds.success_before_passing,
            failures: thresholds.failures_before_critical,
        }
    }

    /// Continues with a status from before a restart, so that the thresholds also apply to the first result.
    pub fn resume(thresholds: Thresholds, status: &Status) -> Self {
        match status {
            Status::Critical => StatusDebouncer { successes: 0, ..StatusDebouncer::new(thresholds) },
            _ => StatusDebouncer { failures: 0, ..StatusDebouncer::new(thresholds) },
        }
    }

    /// Records a result. Returns the new status, or `None` if too few results in a row agree.
    pub fn record(&mut self, result: Status) -> Option<Status> {
        if result != Status::Critical {
            self.failures = 0;
            self.successes = self.successes.saturating_add(1);
            return (self.successes >= self.thresholds.success_before_passing).then_some(result);
        }
        self.successes = 0;
        self.failures = self.failures.saturating_add(1);
        if self.failures >= self.thresholds.failures_before_critical {
            Some(Status::Critical)
        } else if self.failures >= self.thresholds.failures_before_warning {
            Some(Status::Warning)
        } else {
            None
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each row: thresholds (passing, warning, critical), results, and the status after each result. `.`
    /// means no change.
    #[test]
    fn status_changes_after_enough_results_in_a_row() {
        let table = [
            ((0, 0, 0), "pcwpc", "pcwpc"),
            ((3, 0, 0), "pcpppcp", "pc..pc."),
            ((2, 0, 0), "cpwcww", "c.wc.w"),
            ((0, 3, 3), "pccpccc", "p..p..c"),
            ((0, 1, 3), "pcccp", "pwwcp"),
            ((0, 2, 3), "pcccc", "p.wcc"),
            ((0, 0, 2), "cc", "cc"),
            ((3, 2, 2), "c", "c"),
        ];
        for ((passing, warning, critical), results, expected) in table {
            let mut debouncer = StatusDebouncer::new(Thresholds {
                success_before_passing: passing,
                failures_before_warning: warning,
                failures_before_critical: critical,
            });
            let statuses = results.chars().map(|result| {
                let result = match result {
                    'p' => Status::Passing,
                    'w' => Status::Warning,
                    _ => Status::Critical,
                };
                debouncer.record(result).map_or('.', |status| status.as_str().chars().next().unwrap_or('?'))
            });
            assert_eq!(statuses.collect::<String>(), expected, "{results} at {passing}/{warning}/{critical}");
        }
    }
}
