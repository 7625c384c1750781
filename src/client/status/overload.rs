//! Corrects the advice for the problems that overloaded servers cause.

use super::problem::Problem;
use lictor_cluster::problems::Code;

const CAUSE: &str = "the overloaded servers may be the cause";

/// The problems that an overload can cause, and whose advice names ports, disks or stopped servers.
const SYMPTOMS: [Code; 11] = [
    Code::CatalogLags,
    Code::HostCutOff,
    Code::HostWithoutServer,
    Code::LeaderWritesFail,
    Code::MeshDataOutdated,
    Code::RegistrationsNotSynced,
    Code::ReplicaNotReceived,
    Code::SecretsNotFetched,
    Code::ServerLogLags,
    Code::ServerSilent,
    Code::WritesFail,
];

/// Puts overloaded servers first, and names them as the cause of their symptoms.
pub(super) fn name_cause(problems: &mut [Problem]) {
    let is_overload = |problem: &Problem| problem.code == Code::ServerOverloaded.row().name;
    if !problems.iter().any(is_overload) {
        return;
    }
    problems.sort_by_key(|problem| (!is_overload(problem), problem.code != Code::LargestWriter.row().name));
    for problem in problems {
        if let Some(code) = SYMPTOMS.iter().find(|code| code.row().name == problem.code) {
            // A lag has the advice for its reason instead of the usual one.
            problem.text = match problem.text.split_once(", because ") {
                Some((summary, _)) if *code == Code::CatalogLags => format!("{summary}; {CAUSE}"),
                _ => problem.text.replace(code.row().advice, CAUSE),
            };
        }
    }
}
