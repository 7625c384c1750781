//! What each agent must answer once a fault has lasted: exactly the healthy instances, or a response that is marked as stale.

use std::{collections::BTreeSet, net::Ipv4Addr};

use hickory_proto::op::ResponseCode;

use super::{
    facts::{Facts, Reach},
    knowledge::report_obstacle,
};
use crate::{api::Answer, exceptions::Exception};

/// Checks the answer of an agent for the service `web` of a datacenter. The rules in `model` say when it may be SERVFAIL.
pub fn check_answer(facts: &Facts, at: usize, datacenter: &str, answer: &Answer) -> Result<(), String> {
    let members: Vec<usize> = facts.agents(datacenter).filter(|host| facts.is_member(*host)).collect();
    let serving = members.iter().map(|host| &facts.hosts[*host]).filter(|host| host.serves);
    let living: BTreeSet<Ipv4Addr> = serving.map(|host| host.address).collect();
    let is_unsteady =
        |address: &Ipv4Addr| facts.hosts.iter().any(|host| host.may_exit && host.address == *address);
    let is_true = !answer.is_stale && is_catalog(facts, datacenter, &living, &answer.addresses);
    let is_marked = answer.is_stale || answer.code == ResponseCode::ServFail;
    let reach = facts.reach_of(at, datacenter);
    let (is_right, expected) = match reach {
        Reach::None => (is_marked, "a stale response".into()),
        Reach::Full if facts.holds_back_failures(datacenter) => {
            (answer.addresses == living, format!("{living:?}, stale or not"))
        }
        Reach::Full if facts.can_store(datacenter) => (is_true, format!("{living:?}")),
        Reach::Full | Reach::Partial => (is_true || is_marked, format!("{living:?} or a stale response")),
    };
    if is_right {
        return Ok(());
    }
    let differs_by_exits = answer.addresses != living
        && answer.addresses.symmetric_difference(&living).all(is_unsteady)
        && !answer.is_stale;
    // The catalog lacks the failed check of a member that cannot write.
    let mut unwritten =
        members.iter().filter(|host| !facts.hosts[**host].serves && facts.reach(**host) != Reach::Full);
    let excuse = differs_by_exits
        .then_some(Exception::ExitAfterFailedSync)
        .or(unwritten.find_map(|host| report_obstacle(facts, *host)));
    let excuse = excuse.filter(|_| reach != Reach::None);
    excuse
        .map(Exception::count)
        .ok_or_else(|| format!("it returns {answer:?} for {datacenter}, expected {expected}"))
}

/// Returns whether these are the `living` instances. If no two servers of the majority have gossip with each other, none is
/// among those. The leader never fails itself, though, and client agents may show it the others.
fn is_catalog(
    facts: &Facts,
    datacenter: &str,
    living: &BTreeSet<Ipv4Addr>,
    found: &BTreeSet<Ipv4Addr>,
) -> bool {
    let majority = facts.majority(datacenter);
    if majority.iter().any(|server| facts.is_member(*server)) {
        return found == living;
    }
    let healthy = majority.iter().map(|server| &facts.hosts[*server]).filter(|host| host.serves);
    let healthy = BTreeSet::from_iter(healthy.map(|host| host.address));
    let lacks_leader = !majority.is_empty() && healthy.len() == majority.len() && found.is_disjoint(&healthy);
    !lacks_leader && found.is_superset(living) && (found - living).is_subset(&healthy)
}
