//! The problems that other agents have reported to a server. It does no I/O.
//!
//! ```text
//! client agent ─report─> its server ─description─> leader ─description─> followers
//! ```

use std::{
    collections::BTreeMap,
    net::IpAddr,
    time::{Duration, Instant},
};

use uuid::Uuid;

use crate::problems::texts;
use lictor_catalog::Text;
use lictor_rpc::Problem;

#[derive(Default)]
pub struct Reports(BTreeMap<Reporter, (Vec<Problem>, Instant)>);

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Reporter {
    /// This server or a client agent, by its name.
    Agent(Text),
    /// The copy of a host, by the name of that host and its own address.
    Copy(Text, IpAddr),
    /// Another server, which passes on what it has received.
    Server(Uuid),
}

/// Interval at which an agent repeats its report while it has problems.
pub const REPORT_INTERVAL: Duration = Duration::from_secs(10);
/// Age at which the report of an agent is forgotten.
const AGENT_AGE_MAX: Duration = Duration::from_secs(25);
/// Age at which the list of another server is forgotten.
const SERVER_AGE_MAX: Duration = Duration::from_secs(10);
/// Maximum number of problems of one kind that an agent passes on. One further entry counts the others.
pub const SAME_KIND_MAX: usize = 10;
/// Maximum number of kinds that an agent passes on.
const KINDS_MAX: usize = 32;
/// Maximum length of each text of a problem that is passed on. A longer one is cut.
const TEXT_CHARS_MAX: usize = 1000;

impl Reports {
    /// Replaces the problems of a reporter.
    pub fn put(&mut self, reporter: Reporter, problems: Vec<Problem>, now: Instant) {
        let age_max = if matches!(reporter, Reporter::Server(_)) { SERVER_AGE_MAX } else { AGENT_AGE_MAX };
        match problems.is_empty() {
            true => self.0.remove(&reporter),
            false => self.0.insert(reporter, (shorten(&problems), now + age_max)),
        };
    }

    /// Returns a short list of the current problems. Only the leader passes on those of other servers, so that none
    /// circulates after its end.
    pub fn list(&mut self, with_servers: bool, now: Instant) -> Vec<Problem> {
        self.0.retain(|_, (_, until)| now < *until);
        let lists = self.0.iter().filter(|(from, _)| with_servers || !matches!(from, Reporter::Server(_)));
        shorten(lists.flat_map(|(_, (problems, _))| problems))
    }
}

/// Returns the first different problems of each kind, with texts that are short and have no control characters.
pub fn shorten<'a>(problems: impl IntoIterator<Item = &'a Problem>) -> Vec<Problem> {
    let mut by_kind: BTreeMap<&str, (Vec<&Problem>, usize)> = BTreeMap::new();
    for problem in problems {
        let (first, others) = by_kind.entry(&problem.kind).or_default();
        match problem.omitted {
            0 if first.iter().any(|known| known.is_same(problem)) => {}
            0 if first.len() < SAME_KIND_MAX => first.push(problem),
            count => *others = others.saturating_add(count.max(1)),
        }
    }
    let clean = |text: &str| -> String {
        text.chars().take(TEXT_CHARS_MAX).map(|char| if char.is_control() { ' ' } else { char }).collect()
    };
    let mut short = Vec::new();
    for (kind, (first, others)) in by_kind.into_iter().take(KINDS_MAX) {
        short.extend(first.into_iter().map(|problem| Problem {
            kind: clean(kind).into(),
            code: clean(&problem.code).into(),
            node: clean(&problem.node).into(),
            service: clean(&problem.service).into(),
            text: clean(&problem.text),
            full_text: clean(&problem.full_text),
            omitted: 0,
        }));
        let text = texts::count(others);
        short.extend((others > 0).then(|| Problem {
            kind: clean(kind).into(),
            text,
            omitted: others,
            ..Problem::default()
        }));
    }
    short
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{now, problems::Code};

    fn problem(code: Code, node: &str) -> Problem {
        Problem::new(code, &node.into())
    }

    fn nodes(problems: Vec<Problem>) -> Vec<String> {
        problems.iter().map(|problem| problem.node.to_string()).collect()
    }

    #[test]
    fn report_ends_with_an_empty_one_or_without_a_repetition() {
        let (mut reports, start) = (Reports::default(), now());
        for node in ["ash", "oak"] {
            reports.put(Reporter::Agent(node.into()), vec![problem(Code::ReplicaNotSaved, node)], start);
        }
        let passed_on = vec![problem(Code::ReplicaNotSaved, "oak"), problem(Code::ReplicaNotSaved, "elm")];
        reports.put(Reporter::Server(Uuid::nil()), passed_on, start);
        assert_eq!(nodes(reports.list(true, start)), ["ash", "oak", "elm"]);
        assert_eq!(nodes(reports.list(false, start)), ["ash", "oak"]);
        reports.put(Reporter::Agent("ash".into()), vec![], start);
        assert_eq!(nodes(reports.list(true, start + 2 * REPORT_INTERVAL)), ["oak"]);
        assert_eq!(reports.list(true, start + AGENT_AGE_MAX), []);
    }

    #[test]
    fn many_problems_of_one_kind_are_counted_and_hide_no_other_kind() {
        let many: Vec<Problem> =
            (0..500).map(|n| problem(Code::DnsTokenRejected, &format!("n{n}"))).collect();
        let (first, second) = many.split_at(200);
        let other = Problem::with_text(Code::ReplicaNotSaved, &"ash".into(), "\x1b[2J".repeat(1000));
        let at_leader = shorten(&[shorten(first), shorten(second), vec![other]].concat());
        assert_eq!(at_leader.len(), SAME_KIND_MAX + 2);
        assert_eq!(at_leader[SAME_KIND_MAX].omitted, 490);
        assert_eq!(at_leader[SAME_KIND_MAX + 1].text, " [2J".repeat(250));
    }
}
