//! The instances that one datacenter contributes to a response, and how the records of several are merged.

use ahash::AHashSet;
use serde::{Deserialize, Serialize};

use crate::{
    protocol::{Answer, Item, UnresolvedHost},
    settings::PartKind,
};
use lictor_catalog::{AnswerRank, DnsTarget};

/// The ranks of the instances that a response may contain, in the order in which they are added.
pub const RANKS: [AnswerRank; 3] = [AnswerRank::Healthy, AnswerRank::Failing, AnswerRank::OnFailedHost];

/// What a server sends to an agent that has no usable replica of its datacenter.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Part {
    /// Number of the instances with each of the [`RANKS`].
    pub counts: [u32; 3],
    /// Number of the instances on hosts that have shut down.
    pub shut_down: u32,
    /// The records of as many of these instances as fill a response.
    pub answers: [Answer; 3],
    pub is_stale: bool,
}

/// Asks for a [`Part`].
#[derive(Clone, Debug, PartialEq)]
pub struct PartQuery {
    /// It always names the datacenter.
    pub target: DnsTarget,
    pub kind: PartKind,
}

/// The parts that one query has received, and those that it waits for.
#[derive(Clone, Debug, Default)]
pub struct Gathered {
    /// A part is `None` if its datacenter has not sent it in time.
    pub received: Vec<(PartQuery, Option<Part>)>,
    pub missing: Vec<PartQuery>,
    /// Decides the order of the splits. A new draw after each wait would favour the splits that need no part.
    pub seed: Option<u64>,
    /// How often the query has waited.
    pub rounds: u8,
}

/// The records of one group that are not merged yet.
struct Queue {
    /// Number of the instances that these records represent.
    instances: usize,
    /// The items with their positions in the group, in reverse order.
    items: Vec<(usize, Item)>,
    hosts: Vec<UnresolvedHost>,
}

/// Merges the answers of groups, each with its number of instances. All instances are equally likely to come early. The
/// result has at most `items_max` items, and no authority section.
pub fn merge(groups: Vec<(usize, Answer)>, items_max: usize, random: &mut fastrand::Rng) -> Answer {
    let has_data = groups.iter().any(|(_, answer)| answer.has_data());
    let has_hosts = groups.iter().any(|(_, answer)| answer.starts_with_host);
    let mut merged = Answer { is_alias: !has_data, ..Answer::default() };
    let (mut queues, mut alias) = (Vec::new(), None);
    let mut total = 0;
    for (instances, answer) in groups {
        merged.is_choice |= answer.is_choice;
        merged.size_limited |= answer.size_limited;
        merged.is_alias &= answer.is_alias;
        total += instances;
        // This draws the group of the first instance.
        if has_hosts && random.usize(..total.max(1)) < instances {
            merged.starts_with_host = answer.starts_with_host;
        }
        for host in answer.unresolved.iter().filter(|host| host.srv.is_none()) {
            merged.add_host(host.clone());
        }
        let (items, aliases): (Vec<_>, Vec<_>) =
            answer.items.into_iter().enumerate().rev().partition(|(_, item)| item.record.is_data());
        alias = alias.or(aliases.into_iter().next());
        queues.push(Queue { instances, items, hosts: answer.unresolved });
    }
    let mut seen = AHashSet::new();
    while let Some(queue) = draw(&mut queues, random) {
        let Some((position, item)) = queue.items.pop() else { break };
        queue.instances = queue.instances.saturating_sub(1);
        if merged.items.len() == items_max {
            merged.size_limited = true;
            break;
        }
        if seen.insert(item.record.data.clone()) {
            for host in queue.hosts.iter().filter(|host| host.srv == Some(position)) {
                merged.add_host(UnresolvedHost { srv: Some(merged.items.len()), ..host.clone() });
            }
            merged.items.push(item);
        }
    }
    if !has_data && merged.unresolved.is_empty() {
        merged.items.extend(alias.map(|(_, item)| item));
    }
    // All records of a set have the same TTL (RFC 2181 §5.2).
    if let Some(lowest) = merged.items.iter().map(|item| item.record.ttl_secs).min() {
        merged.items.iter_mut().for_each(|item| item.record.ttl_secs = lowest);
    }
    merged
}

/// Draws one of the queues that have an item, by their numbers of instances.
fn draw<'a>(queues: &'a mut [Queue], random: &mut fastrand::Rng) -> Option<&'a mut Queue> {
    let weight = |queue: &Queue| if queue.items.is_empty() { 0 } else { queue.instances.max(1) };
    let mut drawn = random.usize(..queues.iter().map(weight).sum::<usize>().max(1));
    queues.iter_mut().find(|queue| {
        let is_drawn = drawn < weight(queue);
        drawn = drawn.saturating_sub(weight(queue));
        is_drawn
    })
}
