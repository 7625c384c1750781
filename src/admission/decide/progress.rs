//! Says how far the hosts have followed a change of the secrets. Each server announces that in a gossip tag, which it signs.
//!
//! A client agent has the tag only during a rotation, if it cannot report to the leader directly. Between datacenters, only a
//! leader announces [`Stage::Complete`], and it does so for all living hosts of its datacenter.

use std::{
    collections::BTreeMap,
    fmt,
    time::{Duration, Instant},
};

use super::remove::removed_datacenters;
use lictor_catalog::{Catalog, RotationStep, SharedSecrets, Text, fold_key};
use lictor_cluster::node::agent_node::is_of_agent;
use lictor_gossip::{Member, Members, Status};
use lictor_rpc::{HostSecrets, KeyStep};

pub(crate) const TAG: &str = "lictor_secrets";

/// The tag of a server that does not lead during a rotation. Client agents send it no reports.
pub(crate) const FOLLOWER_TAG: &str = "lictor_follows";

/// The value of the tag, such as `17.3`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Progress {
    /// See [`SharedSecrets::number`].
    pub number: u64,
    pub stage: Stage,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Stage {
    Keys(KeyStep),
    Complete,
}

/// The secrets that the hosts should have.
#[derive(Clone, Copy)]
pub(crate) struct Goal {
    pub number: u64,
    are_managed: bool,
    is_rotating: bool,
}

/// Since when the client agents delay the current rotation.
#[derive(Default)]
pub(crate) struct Patience {
    /// The start of each one's delay, and the last time at which it was seen.
    delays: BTreeMap<Text, (Instant, Instant)>,
}

/// Time after which a rotation goes on without a client agent, as if that were off.
const CLIENT_WAIT: Duration = Duration::from_secs(120);

impl Patience {
    /// Removes the client agents that have completed no step for too long.
    pub fn skip_late(&mut self, awaited: &mut Vec<Text>, members: &Members, goal: Goal, now: Instant) {
        let former = std::mem::take(&mut self.delays);
        awaited.retain(|name| {
            if !goal.is_rotating || members.get(&fold_key(name)).is_none_or(|member| member.is_server()) {
                return true;
            }
            // This server may not have led in the meantime.
            let delay = former.get(name).filter(|(_, seen)| now < *seen + CLIENT_WAIT);
            let start = delay.map_or(now, |(start, _)| *start);
            self.delays.insert(name.clone(), (start, now));
            now < start + CLIENT_WAIT
        });
    }
}

const STAGES: [Stage; 4] =
    [Stage::Keys(KeyStep::Accept), Stage::Keys(KeyStep::Use), Stage::Keys(KeyStep::Drop), Stage::Complete];

impl Progress {
    pub fn of(member: &Member) -> Option<Progress> {
        let (number, stage) = member.tag(TAG)?.split_once('.')?;
        Some(Progress { number: number.parse().ok()?, stage: *STAGES.get(stage.parse::<usize>().ok()?)? })
    }

    pub fn key_step(self) -> KeyStep {
        if let Stage::Keys(step) = self.stage { step } else { KeyStep::Drop }
    }
}

impl fmt::Display for Progress {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        write!(f, "{}.{}", self.number, STAGES.partition_point(|stage| *stage < self.stage))
    }
}

impl Goal {
    /// Returns whether the leader may have to wait for client agents.
    pub(crate) fn concerns_clients(&self) -> bool {
        self.is_rotating || !self.are_managed
    }

    fn is_reached_by(self, member: &Member) -> bool {
        Progress::of(member) >= Some(Progress { number: self.number, stage: Stage::Complete })
    }
}

impl From<&HostSecrets> for Goal {
    fn from(secrets: &HostSecrets) -> Goal {
        Goal {
            number: secrets.number,
            are_managed: secrets.are_managed,
            is_rotating: secrets.rotation.is_running(),
        }
    }
}

impl From<&SharedSecrets> for Goal {
    fn from(shared: &SharedSecrets) -> Goal {
        Goal {
            number: shared.number,
            are_managed: shared.are_managed(),
            is_rotating: shared.rotation.is_running(),
        }
    }
}

/// Returns the living members of a datacenter that the next change must wait for. While keys spread by gossip, these include
/// the agents that could not fetch them: registered ones without an invitation.
pub(crate) fn awaited_hosts(catalog: &Catalog, datacenter: &str, members: &Members, goal: Goal) -> Vec<Text> {
    let may_matter = |member: &Member| member.is_server() || goal.concerns_clients();
    let is_awaited = |member: &Member| match catalog.host_tokens(datacenter, &member.name).next() {
        Some(_) => (member.is_server() || goal.is_rotating) && !goal.is_reached_by(member),
        None if goal.are_managed => false,
        None => catalog.node(&fold_key(&member.name)).is_some_and(|entry| {
            is_of_agent(entry) && entry.node().address.parse() == Ok(member.address.ip())
        }),
    };
    let living = members.values().filter(|member| member.status == Status::Alive && may_matter(member));
    living.filter(|member| is_awaited(member)).map(|member| member.name.clone()).collect()
}

/// Returns the other datacenters that have not reached the goal, each with whether it has a living server. `servers` is the
/// pool between datacenters. While keys spread by gossip, one without invitations is awaited, too.
pub(crate) fn awaited_datacenters(
    catalog: &Catalog,
    own: &Text,
    servers: &Members,
    goal: Goal,
) -> BTreeMap<Text, bool> {
    let mut awaited =
        BTreeMap::from_iter(catalog.invited_servers().map(|host| (host.datacenter.clone(), false)));
    let living = || {
        servers.values().filter(|it| it.status == Status::Alive).filter_map(|it| Some((it.tag("dc")?, it)))
    };
    let removed = removed_datacenters(catalog);
    for (datacenter, _) in living() {
        if awaited.contains_key(datacenter) || !goal.are_managed && !removed.contains(datacenter) {
            awaited.insert(datacenter.clone(), true);
        }
    }
    for (datacenter, _) in living().filter(|(_, server)| goal.is_reached_by(server)) {
        awaited.remove(datacenter);
    }
    awaited.remove(own);
    awaited
}

/// Returns the names of the hosts that have not registered a key.
pub(crate) fn old_hosts(catalog: &Catalog) -> Vec<String> {
    let hosts = catalog.all_hosts().filter(|(_, host)| host.agent.is_none());
    hosts.map(|(_, host)| format!("{} in {}", host.node, host.datacenter)).collect()
}

/// Returns whether the catalog of a server has all effects of the rotation in its secrets.
pub(crate) fn has_followed(catalog: &Catalog, secrets: &HostSecrets, has_mesh: bool) -> bool {
    let (own, rotation) = (catalog.rotation(), &secrets.rotation);
    let mut roots = catalog.ca_roots().filter(|_| has_mesh).into_iter().flat_map(|it| &it.roots);
    let has_former_token =
        || catalog.tokens().any(|token| token.host.as_ref().is_some_and(|host| host.is_former));
    (own.number, own.step) == (rotation.number, rotation.step)
        && has_tokens(catalog, secrets)
        && !roots.any(|root| {
            rotation.has_ended_root(
                &root.id,
                if root.active { RotationStep::Replace } else { RotationStep::Drop },
            )
        })
        && (rotation.step < RotationStep::Drop || !has_former_token())
}

/// Returns whether a catalog has the tokens of a host. A secondary datacenter copies them a moment after their change.
pub(crate) fn has_tokens(catalog: &Catalog, secrets: &HostSecrets) -> bool {
    [&secrets.token, &secrets.replication_token]
        .iter()
        .all(|it| it.0.is_empty() || catalog.token_by_secret(&it.0).is_some())
}
