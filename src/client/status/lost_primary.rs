//! Leaves out the problems that only follow from a lost primary datacenter. Metrics still count them.

use super::problem::Problem;
use lictor_cluster::problems::{Code, follows_from_lost_primary, texts};

/// Puts a lost primary datacenter first, and removes its consequences.
pub fn remove_consequences(problems: &mut Vec<Problem>) {
    let is_lost = |problem: &&Problem| problem.code == Code::PrimaryUnreachable.row().name;
    let Some(lost) = problems.iter().rfind(is_lost).cloned() else { return };
    let primary = texts::lost_primary_in(&lost.text);
    problems.retain(|problem| !follows_from_lost_primary(&problem.code, &problem.text, primary));

    // A row that counts further problems of a kind goes with the last listed one.
    let listed = problems.iter().filter(|problem| !problem.is_count());
    let kinds = Vec::from_iter(listed.map(|problem| problem.kind.clone()));
    problems.retain(|problem| kinds.contains(&problem.kind));
    problems.insert(0, lost);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_consequences_of_the_lost_datacenter_are_removed() {
        let count = texts::count(4990);
        let rows = [
            (Code::AclsNotCopied, "the leader cannot copy", false),
            (Code::CatalogLags, "the replica of the datacenter dc1 lags", false),
            (Code::CatalogLags, "the replica of the datacenter dc10 lags", true),
            (Code::CatalogLags, count.as_str(), true),
            (Code::HttpsCertificateNotRenewed, "the primary datacenter dc1 cannot be reached", false),
            (Code::HttpsCertificateNotRenewed, count.as_str(), false),
            (Code::SecretsNotFetched, "connection refused", true),
        ];
        let mut problems = Vec::from_iter(rows.iter().map(|(code, text, _)| Problem::new(*code, text)));
        remove_consequences(&mut problems);
        assert_eq!(problems.len(), rows.len());

        let lost = "the primary datacenter dc1 has been unavailable";
        problems.push(Problem::new(Code::PrimaryUnreachable, lost));
        remove_consequences(&mut problems);
        let kept = rows.iter().filter(|(_, _, is_kept)| *is_kept).map(|(_, text, _)| *text);
        assert!(
            problems.iter().map(|problem| &*problem.text).eq([lost].into_iter().chain(kept)),
            "{problems:?}"
        );
    }
}
