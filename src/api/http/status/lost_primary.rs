//! Leaves out the problems that only follow from a lost primary datacenter. Metrics still count them.
//!
//! The texts decide which datacenter a problem concerns, because agents of all versions send nothing else.

use super::problem::Problem;
use lictor_cluster::problems::{COPY_CODES, FURTHER, LOST_PRIMARY_PREFIX};
use lictor_io::problems::Code;

/// The problems that are consequences if their text names the lost datacenter.
const WITH_OTHER_CAUSES: [Code; 11] = [
    Code::AgentCertificateNotRenewed,
    Code::CatalogLags,
    Code::DatacenterNotInGossip,
    Code::DatacenterUnreachable,
    Code::EphemeralHostsNotRemoved,
    Code::HttpsCertificateNotRenewed,
    Code::MeshDataOutdated,
    Code::ReplicaNotReceived,
    Code::SecretsNotFetched,
    Code::SecretsNotReplaced,
    Code::PrimaryUnreachable,
];

/// Puts a lost primary datacenter first, and removes its consequences.
pub(crate) fn remove_consequences(problems: &mut Vec<Problem>) {
    let Some(lost) = problems.iter().rfind(|problem| has_code(problem, &[Code::PrimaryUnreachable])).cloned()
    else {
        return;
    };
    let primary = lost.text.trim_start_matches(LOST_PRIMARY_PREFIX).split(' ').next().unwrap_or_default();
    problems.retain(|problem| !is_consequence(problem, primary));

    // A row that counts further problems of a kind goes with the last listed one.
    let listed = problems.iter().filter(|problem| !is_count(problem));
    let kinds = Vec::from_iter(listed.map(|problem| problem.kind.clone()));
    problems.retain(|problem| kinds.contains(&problem.kind));
    problems.insert(0, lost);
}

fn is_consequence(problem: &Problem, primary: &str) -> bool {
    has_code(problem, &COPY_CODES)
        || has_code(problem, &[Code::MeshCaNotRenewed, Code::WanNotJoined])
        || has_code(problem, &WITH_OTHER_CAUSES) && names_datacenter(&problem.text, primary)
}

fn has_code(problem: &Problem, codes: &[Code]) -> bool {
    codes.iter().any(|code| code.row().name == problem.code)
}

fn names_datacenter(text: &str, name: &str) -> bool {
    let words = Vec::from_iter(text.split([' ', ':', ';', ',', '(', ')']));
    words.windows(2).any(|pair| pair == ["datacenter", name])
}

fn is_count(problem: &Problem) -> bool {
    problem.node.is_empty() && problem.text.ends_with(FURTHER)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_consequences_of_the_lost_datacenter_are_removed() {
        let count = format!("4990{}", FURTHER);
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
