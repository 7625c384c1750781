//! The rules for each answer to a query for `web` or `solo`. They have no I/O. An answer that is not the truth must have an
//! [`Exception`].
//!
//! 1. An agent with a replica never fails.
//! 2. A healthy instance that the agent can reach is not missing.
//! 3. A dead instance is gone within 30 s wherever the agent can know, and does not come back. An agent that is cut off
//!    from working servers can know after 60 s.
//! 4. While an answer has been wrong for 30 s, the status of the agent is not green. A [`Suspension`] does not affect
//!    this rule; `is_wrong` says which answers count.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::Ipv4Addr,
};

use hickory_proto::op::ResponseCode;

use super::{
    facts::{Facts, Reach, Role},
    knowledge::{
        asks_servers, can_forward, gossip_obstacle, hears_false_failure, is_one_of_two_survivors, is_wrong,
        report_obstacle, sees, store_obstacle,
    },
};
use crate::{api::Answer, exceptions::Exception};

/// The milliseconds that a change may take to reach an answer, and a wrong answer to reach the status.
pub const LIMIT: u64 = 30_000;
/// The further milliseconds in which an agent announces that it is cut off, so that hosts list their written failures.
pub const ANNOUNCEMENT: u64 = 60_000;
/// The milliseconds after a death in which an instance may still appear, because an earlier recovery is written late.
const LAST_RETURN: u64 = 10_000;
/// The milliseconds in which the leader writes that a failed host is alive again.
const RETURN: u64 = 10_000;
/// The milliseconds in which a client agent finds a server that works.
const SERVER_CHANGE: u64 = 15_000;
/// The milliseconds for which the outdated gossip of a returning member can keep a living host out of stale answers.
const RUMOR: u64 = 2000;

/// A service in one datacenter.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Name {
    pub datacenter: String,
    /// The host of `solo`. `None` for `web`, which runs on every host.
    pub only_host: Option<usize>,
}

/// A fault for which some rules do not hold. The numbers are hosts.
#[derive(Clone, Debug, PartialEq)]
pub enum Suspension {
    /// The catalog of this datacenter is going back to an earlier state. This ends when the operator has finished.
    CatalogGoesBack(String),
    /// This agent starts without its replicas, so it has nothing to answer from.
    LosesReplicas(usize),
    /// This agent starts with an older copy of its data. It may answer from that at first, and a server exits once, to drop it.
    HasOlderData(usize),
    /// The token of this agent may read nothing. Only rule 4 holds.
    LacksRights(usize),
    /// This server belongs to another datacenter of the same name. Neither its answers nor its instance count.
    IsForeign(usize),
    /// The servers replace the gossip keys, and do not wait for a host that cannot follow.
    KeysChange,
}

#[derive(Debug, PartialEq)]
pub enum Violation {
    Fails,
    Misses(Ipv4Addr),
    KeepsDead(Ipv4Addr),
    BringsBack(Ipv4Addr),
}

pub struct Model {
    pub suspensions: Vec<Suspension>,
    facts: Facts,
    now: u64,
    /// The view of each agent for each name.
    views: BTreeMap<(usize, Name), View>,
    /// The hosts that the catalog may have as failed, each with the time since which its return can be written.
    failed: BTreeMap<usize, Option<u64>>,
    /// The hosts that were in `failed` before the last observation.
    failed_before: Vec<usize>,
    /// The hosts in `failed` that were unreachable while a majority ran. Autopilot may have removed their votes.
    missed: BTreeSet<usize>,
    /// When each agent has started last.
    starts: Vec<u64>,
    /// The agents that have lacked descriptors or lost large packets since their last start. They may lack the list of members.
    uninformed: BTreeSet<usize>,
}

/// What one agent knows of one name.
#[derive(Default)]
struct View {
    /// Whether it has answered from its present data.
    has_answered: bool,
    /// Whether it has restarted, and has given only stale answers since.
    is_from_disk: bool,
    /// The last time at which a forwarded query could fail.
    lacked_server_at: Option<u64>,
    /// The last time at which it was a server whose own catalog may have lagged.
    lagged_at: Option<u64>,
    wrong: Option<Wrong>,
    instances: BTreeMap<Ipv4Addr, Instance>,
}

/// The wrong answers of one view.
struct Wrong {
    since: u64,
    /// Whether they come from the current catalog of another datacenter. The status there must show the cause.
    is_passed_on: bool,
    /// The last of them.
    text: String,
}

/// What one agent must know of the instance at one address. Each time is the start of a state that still lasts.
#[derive(Default)]
struct Instance {
    host: usize,
    undisturbed_since: Option<u64>,
    /// Whether the data on the agent's disk may lack it.
    may_be_unsaved: bool,
    /// Since when the agent can receive and save it.
    savable_since: Option<u64>,
    /// Since when the servers can bring a change of the instance to the agent.
    connected_since: Option<u64>,
    /// Why it may be missing. `None` if the agent must answer with it.
    missing_excuse: Option<Exception>,
    dead_since: Option<u64>,
    /// Since when the agent can know that it is dead.
    knowable_since: Option<u64>,
    /// What has last kept the agent from knowing that it is dead.
    dead_excuse: Option<Exception>,
    /// Why it may come back, although the agent has left it out since its death.
    return_excuse: Option<Exception>,
    is_gone: bool,
    /// Whether the host has restarted, and has had no gossip with the agent since. Another member can then pass that start
    /// on as news, even after the host has died again.
    has_unseen_start: bool,
    /// Whether the agent has answered with it, and neither has lost data since.
    is_known: bool,
    /// Whether the agent of its invited host has started, and there has been no quorum since.
    has_started: bool,
    /// Since when the report of that host can bring it back to the agent.
    reported_since: Option<u64>,
    /// Whether its host was frozen or cut off before the agent had to know of the death. The agent then leaves it out
    /// because of its host, and may take it back with that host.
    was_hidden: bool,
    /// Whether its host may have written its death while the agent did not follow the leader. A host reports only what
    /// differs from its own catalog, so gossip shows that death only after the agent has announced its fault.
    may_lack_write: bool,
    /// Since when the agent can announce that, because it sees a leader in gossip.
    announceable_since: Option<u64>,
    /// When the agent last regained contact with a member that may list the host as failed. The agent believes that member
    /// until the host refutes it.
    rumored_at: Option<u64>,
    /// When the agent last had no gossip with the host. It may list the host as failed for a moment longer.
    cut_off_at: Option<u64>,
}

/// The situation of an agent towards one datacenter.
struct Observer {
    at: usize,
    /// Why the servers there may be unable to store changes of health.
    store_obstacle: Option<Exception>,
    /// Whether they can, and these changes reach the agent.
    is_connected: bool,
    /// What suspends the rules 2 and 3.
    blindness: Option<Exception>,
}

impl Name {
    pub fn web(datacenter: &str) -> Name {
        Name { datacenter: datacenter.into(), only_host: None }
    }

    /// Returns the domain name.
    pub fn text(&self) -> String {
        let service = if self.only_host.is_some() { "solo" } else { "web" };
        format!("{service}.service.{}.consul.", self.datacenter)
    }

    /// Returns the hosts that have an instance.
    fn hosts(&self, facts: &Facts) -> Vec<usize> {
        self.only_host.map_or_else(|| facts.agents(&self.datacenter).collect(), |host| vec![host])
    }
}

impl Model {
    /// Starts with a world in which all agents have had the right answers for some time.
    pub fn new(now: u64, facts: Facts, names: &[Name]) -> Model {
        let mut views = BTreeMap::<_, View>::new();
        for at in 0..facts.hosts.len() {
            for name in names {
                let view = views.entry((at, name.clone())).or_default();
                view.has_answered = true;
                let may_be_unsaved = !facts.servers(&name.datacenter).any(|server| server == at);
                for host in name.hosts(&facts) {
                    let instance = Instance { host, may_be_unsaved, ..Instance::default() };
                    view.instances.insert(facts.hosts[host].address, instance);
                }
            }
        }
        Model {
            suspensions: Vec::new(),
            starts: vec![0; facts.hosts.len()],
            facts,
            now,
            views,
            failed: BTreeMap::new(),
            failed_before: Vec::new(),
            missed: BTreeSet::new(),
            uninformed: BTreeSet::new(),
        }
    }

    pub fn facts(&self) -> &Facts {
        &self.facts
    }

    /// Follows the state of the world.
    pub fn observe(&mut self, now: u64, mut facts: Facts) {
        for (at, host) in facts.hosts.iter_mut().enumerate() {
            host.responds &= !self.suspensions.contains(&Suspension::IsForeign(at));
        }
        self.follow_failed_hosts(now, &facts);
        self.uninformed.retain(|at| facts.hosts[*at].is_hampered);
        let before = std::mem::replace(&mut self.facts, facts);
        self.now = now;
        let mut views = std::mem::take(&mut self.views);
        for ((at, name), view) in &mut views {
            self.follow_view(view, *at, name, &before);
        }
        self.views = views;
    }

    fn follow_failed_hosts(&mut self, now: u64, facts: &Facts) {
        self.failed_before = self.failed.keys().copied().collect();
        for (at, host) in facts.hosts.iter().enumerate() {
            let is_seen =
                facts.is_member(at) && host.serves && !host.has_poor_network && !host.may_be_exiting();
            if !is_seen && !facts.majority(&host.datacenter).is_empty() {
                self.failed.insert(at, None);
                self.missed.insert(at);
            } else if let Some(since) = self.failed.get_mut(&at) {
                let can_store =
                    store_obstacle(facts, &host.datacenter, &self.failed_before, &self.missed).is_none();
                follow(since, now, is_seen && can_store && facts.reach(at) == Reach::Full);
            }
        }
        self.failed.retain(|_, since| since.is_none_or(|since| now < since + RETURN));
        self.missed.retain(|at| self.failed.contains_key(at));
    }

    fn follow_view(&self, view: &mut View, at: usize, name: &Name, before: &Facts) {
        let facts = &self.facts;
        let datacenter = name.datacenter.as_str();
        for host in name.hosts(facts) {
            view.instances.entry(facts.hosts[host].address).or_insert(Instance {
                host,
                missing_excuse: Some(Exception::ChangeOnItsWay),
                ..Instance::default()
            });
        }
        if !can_forward(before, facts, at, datacenter) {
            view.lacked_server_at = Some(self.now);
        }
        let agent = &facts.hosts[at];
        let may_lag = agent.is_frozen || agent.has_sick_disk || facts.reach(at) == Reach::Partial;
        if agent.role != Role::ClientAgent && may_lag {
            view.lagged_at = Some(self.now);
        }
        view.wrong.take_if(|_| !facts.hosts[at].responds);
        let store_obstacle = store_obstacle(facts, datacenter, &self.failed_before, &self.missed);
        let observer = Observer {
            at,
            store_obstacle,
            is_connected: store_obstacle.is_none() && facts.reach_of(at, datacenter) == Reach::Full,
            blindness: Exception::first([
                (self.has(Suspension::CatalogGoesBack(datacenter.into())), Exception::CatalogGoesBack),
                (self.has(Suspension::LacksRights(at)), Exception::LacksRights),
            ]),
        };
        let has_returned = |other: &usize| facts.has_gossip(at, *other) && !before.has_gossip(at, *other);
        let returned = Vec::from_iter(facts.agents(datacenter).filter(has_returned));
        for (address, instance) in &mut view.instances {
            if instance.host != at && returned.iter().any(|other| !before.has_gossip(*other, instance.host)) {
                instance.rumored_at = Some(self.now);
            }
            self.follow_instance(instance, *address, &observer);
        }
    }

    fn follow_instance(&self, instance: &mut Instance, address: Ipv4Addr, observer: &Observer) {
        let (facts, now, at, host) = (&self.facts, self.now, observer.at, instance.host);
        let blindness =
            observer.blindness.or(self.has(Suspension::IsForeign(host)).then_some(Exception::IsForeign));
        let is_judged = blindness.is_none();
        let has_agent = facts.hosts[host].address == address && facts.hosts[host].responds;
        let is_healthy = has_agent && facts.hosts[host].serves;
        let is_neighbour = facts.hosts[at].datacenter == facts.hosts[host].datacenter;
        if !facts.has_gossip(at, host) {
            instance.cut_off_at = Some(now);
        }
        instance.has_unseen_start &= is_neighbour && !(has_agent && facts.has_gossip(at, host));

        // The catalog has what the leader sees, also if this agent sees more.
        let hears_failure =
            self.failed.contains_key(&host) && facts.may_hear(at, &facts.hosts[host].datacenter);
        let disturbance = blindness.or(Exception::first([
            (!is_healthy, Exception::ChangeOnItsWay),
            (facts.hosts[host].may_be_exiting(), Exception::ExitAfterFailedSync),
            (!sees(facts, at, host) || hears_false_failure(facts, at, host), Exception::UnreliableGossip),
            (hears_failure && self.missed.contains(&host), Exception::LeaderSeesFailure),
            (hears_failure, Exception::ChangeOnItsWay),
            (self.may_miss_key(host) || is_neighbour && self.may_miss_key(at), Exception::HostMissesNewKey),
        ]));
        follow(&mut instance.undisturbed_since, now, disturbance.is_none());
        instance.may_be_unsaved |= disturbance.is_some();
        instance.missing_excuse = disturbance.or(instance.missing_excuse);

        // An agent that starts without a quorum needs no server to bring a known instance back.
        instance.is_known &= is_judged;
        instance.has_started &= facts.majority(&facts.hosts[host].datacenter).is_empty();
        let hears_report = is_neighbour
            && facts.hosts[at].responds
            && [at, host].iter().all(|agent| facts.hosts[*agent].has_good_network())
            && sees(facts, at, host)
            && !hears_false_failure(facts, at, host)
            && !self.has(Suspension::KeysChange);
        let is_reported = instance.has_started && instance.is_known && is_healthy && hears_report;
        follow(&mut instance.reported_since, now, is_reported);

        let is_connected = observer.is_connected && (!has_agent || facts.reach(host) == Reach::Full);
        follow(&mut instance.connected_since, now, is_connected);
        let can_save = facts.hosts[at].is_well() && !facts.hosts[at].is_disk_full;
        follow(&mut instance.savable_since, now, is_connected && can_save && disturbance.is_none());
        instance.may_be_unsaved &= !has_lasted(instance.savable_since, now, LIMIT);

        let follows_leader = facts.hosts[at].responds && facts.reach(at) == Reach::Full;
        instance.may_lack_write |= has_agent && facts.reach(host) != Reach::None && !follows_leader;
        instance.may_lack_write &= !facts.hosts[host].serves && !instance.is_gone;
        let servers = facts.majority(&facts.hosts[at].datacenter);
        let sees_leader = !servers.is_empty() && servers.iter().all(|server| facts.has_gossip(at, *server));
        let can_announce = facts.hosts[at].responds && !follows_leader && sees_leader;
        follow(&mut instance.announceable_since, now, can_announce);
        let awaits_list = has_agent
            && instance.may_lack_write
            && !has_lasted(instance.announceable_since, now, ANNOUNCEMENT);
        let unwritten =
            report_obstacle(facts, host).or(self.may_miss_key(host).then_some(Exception::HostMissesNewKey));
        let obstacle = if has_agent && self.has(Suspension::LacksRights(host)) {
            Some(Exception::DeniedWrite)
        } else if is_connected {
            None
        } else if observer.is_connected && (!is_neighbour || unwritten.is_none()) {
            unwritten
        } else {
            gossip_obstacle(facts, at, host, has_agent, observer.store_obstacle).or(Exception::first([
                (!has_agent && !self.has_witness(at, instance), Exception::NoWitness),
                (self.uninformed.contains(&at), Exception::JoinNeedsTcp),
                (self.may_have_mixed_keys(&facts.hosts[at].datacenter), Exception::HostMissesNewKey),
                (awaits_list && can_announce, Exception::ChangeOnItsWay),
                (awaits_list, Exception::WrittenFailure),
            ]))
        };
        let is_dead = !(is_healthy || has_agent && facts.hosts[host].is_starting);
        follow(&mut instance.dead_since, now, is_judged && is_dead);
        follow(&mut instance.knowable_since, now, is_judged && is_dead && obstacle.is_none());
        instance.dead_excuse = blindness.or(obstacle).or(instance.dead_excuse).filter(|_| !is_healthy);

        let lacks_gossip = is_neighbour && !facts.has_gossip(at, host) || self.may_miss_key(host);
        let is_hidden = facts.hosts[host].is_frozen || has_agent && lacks_gossip;
        instance.was_hidden = !is_healthy && (instance.was_hidden || is_hidden && !instance.is_gone);
        // An agent that has started after the death may forget it when it loses contact with the others.
        let has_seen_death = instance.dead_since.is_some_and(|death| self.starts[at] < death)
            && !(has_agent && instance.was_hidden);
        instance.is_gone &= instance.dead_since.is_some() && (has_seen_death || obstacle.is_none());
        instance.return_excuse.take_if(|_| !is_dead);
    }

    /// Returns whether gossip can show an agent that a host is dead. It learns that only from members that ran before.
    /// It must also reach another member, because an isolated agent takes much longer to declare a failure.
    fn has_witness(&self, at: usize, instance: &Instance) -> bool {
        let (facts, Some(death)) = (&self.facts, instance.dead_since) else { return false };
        let is_reliable = |other: usize| facts.hosts[other].responds && facts.hosts[other].has_good_network();
        let members = facts.agents(&facts.hosts[instance.host].datacenter);
        let reached =
            Vec::from_iter(members.filter(|other| is_reliable(*other) && facts.has_gossip(at, *other)));
        let has_met = |other: &usize| self.starts[*other] + RETURN < death || self.starts[*other] == 0;
        is_reliable(at) && reached.iter().any(|other| *other != at) && reached.iter().any(has_met)
    }

    /// Returns why gossip may not show an agent that another host of its datacenter is dead.
    pub fn death_obstacle(&self, at: usize, host: usize) -> Option<Exception> {
        let host = &self.facts.hosts[host];
        let instance = &self.views[&(at, Name::web(&host.datacenter))].instances[&host.address];
        Exception::first([
            (!self.has_witness(at, instance), Exception::NoWitness),
            (self.uninformed.contains(&at), Exception::JoinNeedsTcp),
        ])
    }

    /// Returns whether the gossip keys may change while an agent cannot fetch them.
    pub fn may_miss_key(&self, at: usize) -> bool {
        let host = &self.facts.hosts[at];
        let servers = self.facts.majority(&host.datacenter);
        let has_good_path = host.has_good_network()
            && servers.iter().any(|server| self.facts.hosts[*server].has_good_network());
        self.has(Suspension::KeysChange)
            && !servers.is_empty()
            && (!has_good_path || host.lacks_connections || self.facts.reach(at) == Reach::None)
    }

    /// Returns whether the gossip keys may have changed while an agent of a datacenter was down, and no server can send them now.
    fn may_have_mixed_keys(&self, datacenter: &str) -> bool {
        let facts = &self.facts;
        self.has(Suspension::KeysChange)
            && facts.agents(datacenter).any(|agent| self.starts[agent] > 0 && facts.hosts[agent].responds)
            && !facts.servers(datacenter).any(|server| facts.hosts[server].responds)
    }

    fn has(&self, suspension: Suspension) -> bool {
        self.suspensions.contains(&suspension)
    }

    /// Notes that the agent of a host has started again. After a boot, its instance is a new one.
    pub fn restart(&mut self, at: usize, has_booted: bool) {
        let loses_replicas = self.suspensions.contains(&Suspension::LosesReplicas(at));
        let has_older_data = self.suspensions.contains(&Suspension::HasOlderData(at));
        let is_new = has_booted || loses_replicas || has_older_data;
        if is_new {
            self.failed.insert(at, None);
        }
        self.starts[at] = self.now;
        self.uninformed.insert(at);
        if self.facts.hosts[at].role != Role::ClientAgent {
            self.views.values_mut().for_each(|view| view.lacked_server_at = Some(self.now));
        }
        let instances = self.views.values_mut().flat_map(|view| view.instances.values_mut());
        for instance in instances.filter(|instance| instance.host == at) {
            *instance = Instance {
                host: at,
                may_be_unsaved: true,
                missing_excuse: instance.missing_excuse.or(is_new.then_some(Exception::ChangeOnItsWay)),
                has_unseen_start: true,
                is_known: instance.is_known && !loses_replicas && !has_older_data,
                has_started: self.facts.hosts[at].is_invited,
                may_lack_write: instance.may_lack_write,
                cut_off_at: instance.cut_off_at,
                ..Instance::default()
            };
        }
        let doubted = self.doubted_near(at);
        for (_, view) in self.views.iter_mut().filter(|((agent, _), _)| *agent == at) {
            view.has_answered &= !loses_replicas;
            view.is_from_disk = true;
            (view.wrong, view.lacked_server_at) = (None, Some(self.now));
            for instance in view.instances.values_mut() {
                // Its data on disk may lack the last changes, and its gossip starts from nothing.
                instance.missing_excuse = instance.missing_excuse.or(Exception::first([
                    (loses_replicas, Exception::LosesReplicas),
                    (has_older_data, Exception::HasOlderData),
                    (instance.may_be_unsaved, Exception::OldStoredReplica),
                ]));
                instance.may_be_unsaved |= loses_replicas || has_older_data;
                instance.is_known &= !loses_replicas && !has_older_data;
                instance.reported_since = None;
                instance.announceable_since = None;
                instance.savable_since = None;
                instance.dead_excuse = Some(Exception::OldStoredReplica);
                (instance.connected_since, instance.knowable_since, instance.is_gone) = (None, None, false);
                if doubted.contains(&instance.host) {
                    instance.undisturbed_since = None;
                    instance.missing_excuse = Some(Exception::OutdatedGossip);
                }
            }
        }
    }

    /// Returns the hosts that a member near this agent may still have as failed, because it has not reached them until a
    /// moment ago. An agent that starts takes its list of members from any of them.
    fn doubted_near(&self, at: usize) -> BTreeSet<usize> {
        let (facts, datacenter) = (&self.facts, &self.facts.hosts[at].datacenter);
        let is_near =
            |other: &usize| *other != at && facts.hosts[*other].responds && facts.has_gossip(at, *other);
        let views = facts
            .agents(datacenter)
            .filter(is_near)
            .map(|other| &self.views[&(other, Name::web(datacenter))]);
        let is_doubted =
            |instance: &&Instance| instance.undisturbed_since.is_none_or(|since| self.now < since + RETURN);
        views
            .flat_map(|view| view.instances.values())
            .filter(is_doubted)
            .map(|instance| instance.host)
            .collect()
    }

    /// Returns whether an agent may still answer for a datacenter from a replica that was read from a disk. A client agent gets
    /// the data of other datacenters from its servers, so their disks count too.
    pub fn may_answer_from_disk(&self, at: usize, datacenter: &str) -> bool {
        let is_from_disk = |agent: usize| self.views[&(agent, Name::web(datacenter))].is_from_disk;
        let host = &self.facts.hosts[at];
        let uses_servers = host.role == Role::ClientAgent && host.datacenter != datacenter;
        is_from_disk(at) || uses_servers && self.facts.servers(&host.datacenter).any(is_from_disk)
    }

    /// Notes that a frozen agent has continued. Its host was alive then, even if it has stopped before the next observation.
    pub fn thaw(&mut self, at: usize) {
        let instances = self.views.values_mut().flat_map(|view| view.instances.values_mut());
        for instance in instances.filter(|instance| instance.host == at && self.facts.hosts[at].serves) {
            (instance.dead_since, instance.knowable_since, instance.is_gone) = (None, None, false);
        }
    }

    /// Judges an answer by the rules 1 to 3. `None` means that the agent has not responded in time.
    pub fn judge(&mut self, at: usize, name: &Name, answer: Option<&Answer>) -> Result<(), Violation> {
        let (facts, now) = (&self.facts, self.now);
        let datacenter = name.datacenter.as_str();
        let view = self.views.get_mut(&(at, name.clone())).expect("the name exists");
        let usable =
            answer.filter(|answer| matches!(answer.code, ResponseCode::NoError | ResponseCode::NXDomain));
        let is_wrong = usable.is_none_or(|answer| is_wrong(facts, at, &name.hosts(facts), answer));
        let is_passed_on = is_wrong
            && !self.suspensions.contains(&Suspension::LacksRights(at))
            && usable.is_some_and(|answer| !answer.is_stale)
            && facts.hosts[at].datacenter != datacenter
            && facts.reach_of(at, datacenter) != Reach::None;
        let since = view
            .wrong
            .as_ref()
            .filter(|wrong| wrong.is_passed_on == is_passed_on)
            .map_or(now, |wrong| wrong.since);
        view.wrong = is_wrong.then(|| Wrong {
            since,
            is_passed_on,
            text: format!("host {at} returns {answer:?} for {}", name.text()),
        });
        let has_responded = answer.is_some();
        let Some(answer) = usable else {
            return self
                .failure_excuse(at, name, has_responded)
                .map(Exception::count)
                .ok_or(Violation::Fails);
        };
        view.is_from_disk &= answer.is_stale;
        view.has_answered |= !answer.is_stale && !self.suspensions.contains(&Suspension::LosesReplicas(at));

        // A stale answer keeps all failed hosts if no other would remain, because its agent may be the one that is cut off.
        let has_living = answer.addresses.iter().filter_map(|it| Some((it, view.instances.get(it)?))).any(
            |(address, instance)| {
                let host = &facts.hosts[instance.host];
                host.address == *address
                    && host.is_healthy()
                    && instance.cut_off_at.is_none_or(|time| time + RUMOR <= now)
            },
        );
        let is_last_resort = answer.is_stale && !has_living;
        // A server whose catalog lags forwards queries. Its own catalog may lack what such an answer shows.
        let may_be_forwarded = view.lagged_at.is_some_and(|time| now < time + SERVER_CHANGE);
        // An agent without a replica passes on the response of any server, also of one that has just returned with old data.
        let lacks_server = view.lacked_server_at.is_some_and(|time| now < time + SERVER_CHANGE);
        let may_be_older = answer.is_stale && asks_servers(facts, at, datacenter) && lacks_server;
        let mut excuses = Vec::new();
        for (address, instance) in &mut view.instances {
            let is_present = answer.addresses.contains(address);
            instance.follow_answer(now, is_present, may_be_forwarded);
            let host = &facts.hosts[instance.host];
            if is_present == (host.address == *address && host.is_healthy()) {
                continue;
            }
            let is_neighbour = facts.hosts[at].datacenter == datacenter;
            let has_agent = host.address == *address && host.responds;
            // The only instance of a name never has a living one beside it. The last resort neither overrides its failed
            // check, nor brings it back.
            let may_be_kept = name.only_host.is_none() || !has_agent && !instance.is_gone;
            excuses.push(if !is_present {
                instance.excuse_absence(now, answer.is_stale).ok_or(Violation::Misses(*address))?
            } else if is_last_resort && may_be_kept {
                instance.knowable_since = None;
                instance.is_gone = false;
                *instance.dead_excuse.insert(Exception::LastResort)
            } else {
                let learns_slowly = is_neighbour && is_one_of_two_survivors(facts, at);
                instance.excuse_presence(now, *address, answer.is_stale, may_be_older, learns_slowly)?
            });
        }
        // An answer counts once for each exception that it needs.
        BTreeSet::from_iter(excuses).into_iter().for_each(Exception::count);
        Ok(())
    }

    /// Returns why rule 1 does not apply to an agent that has failed to answer.
    fn failure_excuse(&self, at: usize, name: &Name, has_responded: bool) -> Option<Exception> {
        let view = &self.views[&(at, name.clone())];
        let host = &self.facts.hosts[at];
        let lacks_server = view.lacked_server_at.is_some_and(|time| self.now < time + SERVER_CHANGE);
        let servers_lose_replicas =
            self.facts.servers(&host.datacenter).any(|server| self.has(Suspension::LosesReplicas(server)));
        let cannot_ask =
            asks_servers(&self.facts, at, &name.datacenter) && (lacks_server || servers_lose_replicas);
        Exception::first([
            (!view.has_answered, Exception::LosesReplicas),
            (self.has(Suspension::LacksRights(at)), Exception::LacksRights),
            (host.may_be_exiting() && !has_responded, Exception::ExitAfterFailedSync),
            (cannot_ask, Exception::ClientLosesOtherDatacenter),
        ])
    }

    /// Returns an answer that has been wrong for 30 s, and that the status of this agent must explain by rule 4.
    pub fn long_wrong_answer(&self, at: usize) -> Option<&str> {
        self.views.iter().find_map(|((agent, name), view)| {
            let wrong = view.wrong.as_ref().filter(|wrong| wrong.since + LIMIT <= self.now)?;
            let origin = || {
                self.facts.servers(&name.datacenter).find(|server| self.facts.reach(*server) == Reach::Full)
            };
            let responsible = if wrong.is_passed_on { origin()? } else { *agent };
            (responsible == at).then_some(wrong.text.as_str())
        })
    }
}

impl Instance {
    /// Notes what an answer shows of the agent's knowledge.
    fn follow_answer(&mut self, now: u64, is_present: bool, may_be_forwarded: bool) {
        self.is_known |= is_present;
        // An instance that has left the catalog returns only through the servers.
        if has_lasted(self.undisturbed_since, now, LIMIT) {
            if is_present || has_lasted(self.connected_since, now, LIMIT) {
                self.missing_excuse = None;
            } else if self.missing_excuse.is_some_and(|excuse| excuse != Exception::OldStoredReplica) {
                self.missing_excuse = Some(Exception::NoWorkingServers);
            }
        }
        if !is_present && has_lasted(self.dead_since, now, LAST_RETURN) {
            let lacks_news = !has_lasted(self.knowable_since, now, LAST_RETURN);
            self.return_excuse = Exception::first([
                (lacks_news && self.has_unseen_start, Exception::OutdatedGossip),
                (lacks_news && self.was_hidden, Exception::OutdatedGossip),
                (may_be_forwarded, Exception::NoWorkingServers),
            ]);
            self.is_gone |= self.return_excuse.is_none();
        }
    }

    /// Returns why an answer may lack this healthy instance.
    fn excuse_absence(&self, now: u64, is_stale: bool) -> Option<Exception> {
        let excuse = self.missing_excuse.filter(|_| !has_lasted(self.reported_since, now, LIMIT));
        let is_rumored = is_stale && self.rumored_at.is_some_and(|time| now < time + RUMOR);
        excuse.or(is_rumored.then_some(Exception::OutdatedGossip))
    }

    /// Returns why an answer may have this dead instance.
    fn excuse_presence(
        &self,
        now: u64,
        address: Ipv4Addr,
        is_stale: bool,
        may_be_older: bool,
        learns_slowly: bool,
    ) -> Result<Exception, Violation> {
        // A lagging server that loses its leader has only its own catalog, and must say so.
        let lacks_mark = self.return_excuse == Some(Exception::NoWorkingServers) && !is_stale;
        if self.is_gone && !may_be_older || lacks_mark {
            return Err(Violation::BringsBack(address));
        }
        if has_lasted(self.knowable_since, now, LIMIT) {
            let is_only_late = learns_slowly && is_stale && !has_lasted(self.knowable_since, now, 2 * LIMIT);
            return is_only_late.then_some(Exception::TwoSurvivors).ok_or(Violation::KeepsDead(address));
        }
        if self.is_gone {
            return Ok(Exception::ClientLosesOtherDatacenter);
        }
        let is_recent = self.dead_since.is_some_and(|death| now < death + LIMIT);
        let obstacle = self.dead_excuse.filter(|_| !is_recent);
        // This known defect excuses only a response that is marked as stale.
        if obstacle == Some(Exception::WrittenFailure) && self.knowable_since.is_none() && !is_stale {
            return Err(Violation::KeepsDead(address));
        }
        Ok(self.return_excuse.or(obstacle).unwrap_or(Exception::ChangeOnItsWay))
    }
}

fn has_lasted(since: Option<u64>, now: u64, time: u64) -> bool {
    since.is_some_and(|since| since + time <= now)
}

/// Updates the time since which a condition holds.
fn follow(since: &mut Option<u64>, now: u64, holds: bool) {
    *since = holds.then(|| since.unwrap_or(now));
}
