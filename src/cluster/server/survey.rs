//! Compares a server with the others, without I/O: their clocks, whether they have a leader, and their proxies.

use crate::time::agreed_date::CLOCK_DIFFERENCE_SECS_MAX;
use lictor_catalog::Text;
use lictor_rpc::Report;

/// The reports of the servers in the Raft configuration, including this one.
pub(super) struct Survey(pub Vec<Surveyed>);

pub(super) struct Surveyed {
    pub name: Text,
    pub votes: bool,
    /// `None` if it did not respond.
    pub report: Option<Report>,
}

/// Number of proxies without an agent that a server keeps, however few the other servers have.
pub(super) const PROXIES_KEPT: usize = 16;
/// Share of the average number of proxies beyond which a server asks some to move, in percent.
const SHARE_PERCENT_MAX: usize = 110;

impl Survey {
    /// Returns the voters whose `lictor.external_checks` has another digest.
    pub fn other_external_checks(&self, digest: u32) -> Vec<Text> {
        let differs = |report: Report| report.external_checks.is_some_and(|other| other != digest);
        let others = self.0.iter().filter(|server| server.votes && server.report.is_some_and(differs));
        others.map(|server| server.name.clone()).collect()
    }

    /// Returns whether a majority of the voters has this date.
    pub fn agrees_on(&self, unix_secs: i64) -> bool {
        let voters = self.0.iter().filter(|server| server.votes);
        let clocks = voters.clone().filter_map(|server| server.report?.unix_secs);
        2 * clocks.filter(|secs| secs.abs_diff(unix_secs) <= CLOCK_DIFFERENCE_SECS_MAX).count()
            > voters.count()
    }

    /// Returns the servers whose clock differs from those of most others, with the number of seconds that it is ahead.
    pub fn wrong_clocks(&self) -> Vec<(Text, i64)> {
        let clocks = Vec::from_iter(self.0.iter().filter_map(|it| Some((&it.name, it.report?.unix_secs?))));
        let wrong = clocks.iter().filter_map(|(name, own)| {
            let differences = clocks.iter().map(|(_, other)| own.saturating_sub(*other));
            let large =
                Vec::from_iter(differences.filter(|it| it.unsigned_abs() > CLOCK_DIFFERENCE_SECS_MAX));
            let least = large.iter().min_by_key(|secs| secs.unsigned_abs())?;
            (large.len() * 2 >= clocks.len()).then(|| (Text::clone(name), *least))
        });
        wrong.collect()
    }

    /// Returns whether a server has a leader, or those that do not respond could elect one.
    pub fn may_have_leader(&self) -> bool {
        let voters = self.0.iter().filter(|server| server.votes);
        let silent = voters.clone().filter(|server| server.report.is_none()).count();
        silent > voters.count() / 2 || self.has_leader()
    }

    /// Returns whether a server leads, or follows a leader.
    pub fn has_leader(&self) -> bool {
        self.reports().any(|report| report.has_leader)
    }

    /// Returns how many of its proxies a server has beyond its share.
    pub fn excess(&self, own: usize) -> usize {
        let counts = Vec::from_iter(self.reports().filter(|it| it.has_leader).filter_map(|it| it.proxies));
        if counts.len() < 2 {
            return 0;
        }
        let all = counts.iter().fold(0, |sum: usize, count| sum.saturating_add(*count));
        let share = all.saturating_mul(SHARE_PERCENT_MAX).div_ceil(100 * counts.len());
        own.saturating_sub(share.max(PROXIES_KEPT))
    }

    fn reports(&self) -> impl Iterator<Item = Report> {
        self.0.iter().filter_map(|server| server.report)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a survey of voters whose names are their positions.
    fn survey(reports: impl Iterator<Item = Option<Report>>) -> Survey {
        let server = |(at, report): (usize, _)| Surveyed { name: at.to_string().into(), votes: true, report };
        Survey(reports.enumerate().map(server).collect())
    }

    #[test]
    fn external_checks_differ_only_at_servers_that_report_them() {
        let report = |external_checks| Some(Report { external_checks, ..Report::default() });
        let reports = [report(Some(7)), report(Some(8)), Some(Report::default()), None];
        assert_eq!(survey(reports.into_iter()).other_external_checks(7), [Text::from("1")]);
    }

    #[test]
    fn clock_is_wrong_if_it_differs_from_most_others_by_more_than_a_minute() {
        for (clocks, expected) in [
            ("9", ""),
            ("0 60 30", ""),
            ("0 61 0", "1: 61"),
            ("0 2 -7200", "2: -7200"),
            ("0 - 500", "0: -500, 2: 500"),
            ("900 0 0 900 0", "0: 900, 3: 900"),
            ("0 0 0 900", "3: 900"),
        ] {
            let report =
                |text: &str| Some(Report { unix_secs: Some(text.parse().ok()?), ..Report::default() });
            let wrong = survey(clocks.split(' ').map(report)).wrong_clocks();
            let found = Vec::from_iter(wrong.iter().map(|(name, secs)| format!("{name}: {secs}")));
            assert_eq!(found.join(", "), expected, "{clocks}");
        }
    }

    #[test]
    fn others_may_have_a_leader_if_one_says_so_or_a_majority_is_silent() {
        // `L` has a leader, `n` has none, and `-` does not respond.
        for (servers, expected) in [
            ("", false),
            ("n", false),
            ("n-", false),
            ("n--", true),
            ("nn-", false),
            ("nL-", true),
            ("nn--", false),
            ("nn---", true),
            ("nnn--", false),
        ] {
            let report = |it| (it != '-').then_some(Report { has_leader: it == 'L', ..Report::default() });
            assert_eq!(survey(servers.chars().map(report)).may_have_leader(), expected, "{servers}");
        }
    }

    #[test]
    fn first_server_keeps_its_share_of_the_proxies() {
        // `-` has no gRPC port, and `n` has no leader.
        for (counts, expected) in [
            ("16 0 0", 0),
            ("17 0 0", 1),
            ("300 0 0", 190),
            ("110 95 95", 0),
            ("300 0 -", 135),
            ("300 n -", 0),
        ] {
            let report = |text: &str| {
                let proxies = if text == "n" { Some(0) } else { text.parse().ok() };
                Some(Report { has_leader: text != "n", proxies, ..Report::default() })
            };
            let own = counts.split(' ').next().unwrap().parse().unwrap();
            assert_eq!(survey(counts.split(' ').map(report)).excess(own), expected, "{counts}");
        }
    }
}
