//! Tests of how members that join, leave and fail change the catalog, also in mass failures.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
};

use super::*;
use crate::leader::{
    member_reconciler::{MemberReconciler, Notice},
    reconcile::{FailureConfidence, reconcile},
};
use lictor_catalog::{Key, Text, fold};
use lictor_gossip::{PingOutcome, Status as MemberStatus};

const ALIVE: &str = "Agent alive and reachable";
const NOT_ALIVE: &str = "Agent not live or unreachable";

/// Members of a pool, a catalog, the reconciler between them, and a clock.
struct World {
    members: Members,
    catalog: Catalog,
    reconciler: MemberReconciler,
    now: Instant,
    written: usize,
    /// Failed members that respond to pings.
    responding: BTreeSet<Key>,
    /// Failed members whose hosts refuse connections.
    refusing: BTreeSet<Key>,
    /// Whether members that are alive respond to pings.
    reaches_members: bool,
}

impl World {
    fn new(detector: MassFailure) -> World {
        let suspicion = Suspicion { multiplier: 4, probe_interval: Duration::from_secs(1) };
        let (reconciler, now) = (MemberReconciler::new(member(), detector, suspicion, 1), now());
        let mut world = World {
            members: Members::new(),
            catalog: Catalog::default(),
            reconciler,
            now,
            written: 0,
            responding: BTreeSet::new(),
            refusing: BTreeSet::new(),
            reaches_members: true,
        };
        world.settle();
        world
    }

    fn of(names: impl IntoIterator<Item = String>, detector: MassFailure) -> World {
        let mut world = World::new(detector);
        names.into_iter().for_each(|name| world.set(&name, MemberStatus::Alive));
        world.settle();
        world
    }

    fn set(&mut self, name: &str, status: MemberStatus) {
        self.put(client(name, status));
    }

    fn put(&mut self, member: gossip::Member) {
        self.members.insert(fold(&member.name).into(), Arc::new(member));
    }

    fn after(&mut self, secs: u64) -> &mut World {
        self.now += Duration::from_secs(secs);
        self
    }

    /// Passes the members to the reconciler and applies its commands until none is left. Returns their number
    /// and the notices.
    fn settle(&mut self) -> (usize, Vec<Notice>) {
        self.reconciler.follow(&self.members, &self.catalog, self.now);
        let mut news = Vec::new();
        if let Some(pinged) = self.reconciler.judge(&self.catalog, self.now) {
            let is_alive =
                |key: &Key| self.members.get(key).is_some_and(|it| it.status == MemberStatus::Alive);
            let responds =
                |key: &Key| self.responding.contains(key) || (self.reaches_members && is_alive(key));
            let outcome = |key: Key| match key {
                _ if responds(&key) => (key, PingOutcome::Responds),
                _ if self.refusing.contains(&key) => (key, PingOutcome::Refused),
                _ => (key, PingOutcome::Silent),
            };
            news = self.reconciler.pinged(&pinged.into_iter().map(outcome).collect(), self.now);
        }
        let before = self.written;
        loop {
            let batch = self.reconciler.next_commands(&self.catalog, self.now, 3);
            if batch.is_empty() {
                break;
            }
            for (_, command) in batch {
                let (reply, _) = self.catalog.apply(command.clone());
                assert!(reply.expect("the command is accepted").changed, "{command:?} changes nothing");
                self.written += 1;
            }
        }
        self.catalog.assert_consistent();
        (self.written - before, news)
    }

    fn recheck_all(&mut self) -> usize {
        self.reconciler.recheck_all(&self.catalog, self.now);
        self.settle().0
    }

    fn apply(&mut self, command: Command) {
        self.catalog.apply(command).0.unwrap();
    }

    /// Returns the state of a node's health check: `+` passing, `-` critical, `?` unconfirmed, empty if there
    /// is no node.
    fn health(&self, name: &str) -> String {
        let Some(entry) = self.catalog.node(&fold(name)) else { return String::new() };
        let mut checks = entry.checks().iter().filter(|check| &*check.id == SERF_HEALTH);
        let found = checks.next().map(|check| (check.status.clone(), check.output.to_string()));
        match found {
            None => "no check".into(),
            Some((Status::Passing, output)) if output == ALIVE => "+".into(),
            Some((Status::Critical, output)) if output == NOT_ALIVE => "-".into(),
            Some((Status::Passing, output)) if output.starts_with("Unconfirmed: ") => "?".into(),
            Some(other) => format!("{other:?}"),
        }
    }

    fn count(&self, health: &str) -> usize {
        self.catalog.nodes().filter(|entry| self.health(&entry.node().name) == health).count()
    }
}

fn off() -> MassFailure {
    MassFailure { percent: 0, ..MassFailure::default() }
}

fn id(name: &str) -> Uuid {
    Uuid::from_u128(name.bytes().fold(1, |sum, byte| sum * 257 + u128::from(byte)))
}

fn client(name: &str, status: MemberStatus) -> gossip::Member {
    let tags = [
        ("role", "node".to_string()),
        ("dc", "north".into()),
        ("id", id(name).to_string()),
        ("build", "1.16.4:".into()),
    ];
    of_tags(name, status, tags)
}

fn of_tags<const N: usize>(name: &str, status: MemberStatus, tags: [(&str, String); N]) -> gossip::Member {
    let tags: BTreeMap<Text, Text> =
        tags.into_iter().map(|(key, value)| (Text::from(key), Text::from(value))).collect();
    let address: SocketAddr = ([10, 0, 0, 2], 8301).into();
    gossip::Member { name: name.into(), address, status, tags: Arc::new(tags), generation: 1 }
}

fn web_on(node: &str) -> Command {
    let service = Service { name: "web".into(), port: 80, ..Service::default() };
    let node = Node { name: node.into(), ..Node::default() };
    let register = Register { node, skip_node_update: true, service: Some(service), ..Register::default() };
    Command::Register(Box::new(register))
}

fn check_on(node: &str, check: Check) -> Command {
    let node = Node { name: node.into(), ..Node::default() };
    let register = Register { node, skip_node_update: true, checks: vec![check], ..Register::default() };
    Command::Register(Box::new(register))
}

#[test]
fn client_agent_is_registered_as_a_node_with_a_health_check() {
    let mut world = World::new(off());
    world.set("Elm", MemberStatus::Alive);
    assert_eq!(world.settle().0, 1);
    let entry = world.catalog.node("elm").unwrap();
    let node = entry.node();
    assert_eq!((&*node.name, &*node.address, &*node.datacenter), ("Elm", "10.0.0.2", "north"));
    assert_eq!((node.id, node.tagged_addresses.as_ref()), (Some(id("Elm")), None));
    assert_eq!(node.meta.as_ref().unwrap(), &Map::from_iter([("consul-version", "1.16.4".into())]));
    assert_eq!((entry.instances().count(), world.health("elm")), (0, "+".into()));
    assert_eq!((world.settle().0, world.recheck_all()), (0, 0), "a matching catalog needs no commands");
}

#[test]
fn failed_member_is_critical_and_keeps_its_services() {
    let mut world = World::of(["elm".into()], off());
    world.apply(web_on("elm"));
    world.set("elm", MemberStatus::Failed);
    assert_eq!(world.settle().0, 1);
    assert_eq!(world.health("elm"), "-");
    let web = |world: &World| world.catalog.service("web").unwrap().instances().next().unwrap().health;
    assert_eq!(web(&world), Health::Critical);
    assert_eq!(world.recheck_all(), 0);
    world.set("elm", MemberStatus::Alive);
    assert_eq!(world.settle().0, 1);
    assert_eq!((world.health("elm"), web(&world)), ("+".into(), Health::Passing));
}

#[test]
fn member_that_failed_before_its_registration_gets_no_node() {
    let mut world = World::new(off());
    world.set("elm", MemberStatus::Failed);
    assert_eq!((world.settle().0, world.health("elm")), (0, String::new()));
}

#[test]
fn node_is_removed_after_its_agent_has_left() {
    let mut world = World::of(["elm".into()], off());
    world.apply(web_on("elm"));
    world.set("elm", MemberStatus::Leaving);
    assert_eq!((world.settle().0, world.health("elm")), (0, "+".into()));
    world.set("elm", MemberStatus::Left);
    assert_eq!(world.settle().0, 1);
    assert!(world.catalog.node("elm").is_none() && world.catalog.service("web").is_none());
    assert_eq!(world.recheck_all(), 0);

    // The last writes of the agent may arrive late. They must not restore the node.
    world.apply(web_on("elm"));
    assert_eq!(world.recheck_all(), 1);
    assert!(world.catalog.node("elm").is_none());
}

/// A host has moved for a trial, and has gone back to Consul.
#[test]
fn node_from_consul_stays_although_an_agent_of_its_name_has_ended() {
    let restored = Check { id: lictor_catalog::RESTORED_SERF_HEALTH.into(), ..Check::default() };
    let meta = Some([(crate::node::agent_node::IMPORTED_META, Text::from("dc1"))].into_iter().collect());
    let node = Node { name: "elm".into(), meta, ..Node::default() };
    let imported = Command::Register(Box::new(Register { node, ..Register::default() }));
    for status in [MemberStatus::Failed, MemberStatus::Left] {
        for command in [check_on("elm", restored.clone()), imported.clone()] {
            let mut world = World::new(off());
            world.set("elm", status);
            world.apply(command);
            assert_eq!((world.settle().0, world.after(10).recheck_all()), (0, 0), "{status:?}");
            assert!(world.catalog.node("elm").is_some());
        }
    }
}

/// After an agent has left, another agent may use its node name.
#[test]
fn node_of_another_agent_with_the_same_name_is_not_removed() {
    let mut world = World::of(["elm".into()], off());
    world.set("elm", MemberStatus::Left);
    world.settle();
    let node = Node { name: "elm".into(), id: Some(id("other")), ..Node::default() };
    world.apply(Command::Register(Box::new(Register { node, ..Register::default() })));
    assert_eq!(world.recheck_all(), 0);
    assert!(world.catalog.node("elm").is_some());
}

#[test]
fn nodes_of_forgotten_members_are_removed_but_not_nodes_without_agent() {
    let mut world = World::of(["elm".into(), "ash".into()], off());
    world.set("elm", MemberStatus::Failed);
    world.settle();
    world.members.remove("elm");
    world.members.remove("ash");
    world.apply(Command::Deregister { node: "ash".into(), target: Target::Check(SERF_HEALTH.into()) });
    assert_eq!(world.settle().0, 1);
    assert!(world.catalog.node("elm").is_none() && world.catalog.node("ash").is_some());
}

/// This happens when a server starts without its list of members. Other members need a minute or two to find
/// it.
#[test]
fn nodes_of_unknown_agents_are_removed_after_three_minutes() {
    let mut world = World::of(["elm".into(), "ash".into()], off());
    world.apply(web_on("external"));
    let mut late = World { catalog: world.catalog.clone(), ..World::new(off()) };
    assert_eq!(late.recheck_all(), 0);
    assert_eq!((late.health("elm"), late.health("ash")), ("+".into(), "+".into()));
    assert_eq!(late.reconciler.due(), Some(late.now + Duration::from_secs(15)));
    late.after(14).recheck_all();
    assert_eq!(late.health("elm"), "+");
    late.set("ash", MemberStatus::Alive);
    assert_eq!(late.after(1).settle().0, 1);
    assert_eq!((late.health("elm"), late.health("ash")), ("-".into(), "+".into()));
    late.after(164).recheck_all();
    assert_eq!(late.health("elm"), "-");
    assert_eq!(late.after(1).recheck_all(), 1);
    assert!(late.catalog.node("elm").is_none());
    assert!(late.catalog.node("external").is_some(), "a node without an agent stays");
    late.members.remove("ash");
    assert_eq!(late.settle().0, 1, "the node of a forgotten member is removed at once");
}

#[test]
fn other_server_is_registered_with_its_service() {
    let tags = |build: &str| {
        let id = id("fir").to_string();
        [
            ("role", "consul".to_string()),
            ("dc", "north".into()),
            ("id", id),
            ("port", "8300".into()),
            ("build", build.into()),
        ]
    };
    let mut world = World::new(off());
    world.put(of_tags("fir", MemberStatus::Alive, tags("1.16.4:")));
    assert_eq!(world.settle(), (1, vec![]));
    let entry = world.catalog.node("fir").unwrap();
    assert_eq!(entry.instance("consul").unwrap().service.port, 8300);
    // The member returns as a client agent.
    world.put(of_tags("fir", MemberStatus::Failed, tags("1.16.4:")));
    world.settle();
    world.set("fir", MemberStatus::Alive);
    assert_eq!(world.settle(), (2, vec![]), "the service is removed, the health check passes");
    assert_eq!(world.catalog.node("fir").unwrap().instances().count(), 0);
    world.put(of_tags("fir", MemberStatus::Alive, tags("1.16.4:")));
    assert_eq!(world.settle(), (1, vec![]));
}

#[test]
fn own_node_is_kept_whatever_gossip_reports() {
    for status in [MemberStatus::Failed, MemberStatus::Leaving, MemberStatus::Left] {
        let mut world = World::new(off());
        world.set("OAK", status);
        assert_eq!((world.settle().0, world.recheck_all()), (0, 0), "{status:?}");
        world.members.remove("oak");
        assert_eq!(world.settle().0, 0);
        assert_eq!(world.health("oak"), "+");
    }
}

#[test]
fn members_of_other_datacenters_are_not_registered() {
    let mut world = World::new(off());
    let tags = [("role", "node".to_string()), ("dc", "south".into()), ("id", id("elm").to_string())];
    world.put(of_tags("elm", MemberStatus::Alive, tags));
    assert_eq!(world.settle().0, 0);
}

/// A host that was installed again has another ID. The leader may never see the failure of the former agent.
#[test]
fn reinstalled_host_takes_over_its_name() {
    for address in [[10, 0, 0, 2], [10, 0, 0, 3]] {
        let mut world = World::of(["elm".into()], off());
        let mut member = Member::from(&client("elm", MemberStatus::Alive));
        (member.id, member.address) = (Some(Uuid::from_u128(9)), address.into());
        for health in ["-", "+"] {
            world.apply(
                reconcile(&world.catalog, &member, FailureConfidence::Confirmed).expect("the rows differ"),
            );
            assert_eq!(world.health("elm"), health);
        }
        assert_eq!(world.catalog.node("elm").unwrap().node().id, Some(Uuid::from_u128(9)));
    }
}

/// A restored snapshot has the node of an earlier installation.
#[test]
fn node_of_an_earlier_installation_fails_with_its_successor() {
    for status in [MemberStatus::Failed, MemberStatus::Left] {
        let mut world = World::of(["elm".into()], MassFailure::default());
        world.put(of_tags("elm", status, [("dc", "north".into()), ("id", id("other").to_string())]));
        world.settle();
        assert_eq!(world.health("elm"), "-", "{status:?}");
    }
}

#[test]
fn renamed_agent_replaces_its_former_node() {
    let mut world = World::of(["elm".into()], MassFailure::default());
    world.apply(web_on("elm"));
    world.set("elm", MemberStatus::Failed);
    world.put(gossip::Member { name: "fir".into(), ..client("elm", MemberStatus::Alive) });
    world.settle();
    assert_eq!(
        (world.health("elm"), world.health("fir"), world.recheck_all()),
        (String::new(), "+".into(), 0)
    );
}

/// The last writes of an agent that leaves may arrive after its node was removed. An agent that rejoins may
/// write before gossip reports it as alive.
#[test]
fn late_writes_do_not_restore_the_node_of_a_member_that_left() {
    let mut world = World::of(["elm".into()], off());
    world.set("elm", MemberStatus::Left);
    assert_eq!((world.settle().0, world.settle().0), (1, 0));
    assert_eq!((world.health("elm"), world.reconciler.due()), (String::new(), None));
    let node =
        Node { name: "elm".into(), id: Some(id("elm")), address: "10.0.0.2".into(), ..Node::default() };
    let late = Command::Register(Box::new(Register { node, ..Register::default() }));
    world.apply(late.clone());
    assert_eq!(world.settle().0, 0);
    assert_eq!(world.reconciler.due(), Some(world.now + Duration::from_secs(5)));
    assert_eq!(world.after(4).settle().0, 0);
    assert_eq!((world.after(1).settle().0, world.settle().0), (1, 0));
    assert_eq!((world.catalog.node("elm").is_none(), world.reconciler.due()), (true, None));
    world.apply(late);
    world.settle();
    world.set("elm", MemberStatus::Alive);
    world.after(5).settle();
    assert_eq!((world.health("elm"), world.reconciler.due()), ("+".into(), None));
}

#[test]
fn node_maintenance_makes_its_services_critical() {
    let mut world = World::of(["elm".into()], off());
    world.apply(web_on("elm"));
    world.apply(check_on("elm", Check { id: "_node_maintenance".into(), ..Check::default() }));
    assert_eq!(world.recheck_all(), 0, "only the agent itself ends maintenance");
    let web = world.catalog.service("web").unwrap().instances().next().unwrap().health;
    assert_eq!((world.health("elm"), web), ("+".into(), Health::Critical));
}

fn names(count: usize) -> impl Iterator<Item = String> {
    (0..count).map(|number| format!("n{number:02}"))
}

#[test]
fn health_checks_keep_their_status_in_a_mass_failure() {
    let mut world = World { reaches_members: false, ..World::of(names(30), MassFailure::default()) };
    for name in names(12) {
        world.set(&name, MemberStatus::Failed);
        let (_, news) = world.after(1).settle();
        assert_eq!(news, [Notice::Unconfirmed { members: 1, first: name.into() }]);
    }
    assert_eq!((world.count("?"), world.count("-"), world.reconciler.unconfirmed().len()), (12, 0, 12));
    assert_eq!(world.recheck_all(), 0);

    world.set("n03", MemberStatus::Alive);
    assert_eq!(world.settle().0, 1, "its output is the normal one again");
    assert_eq!((world.health("n03"), world.reconciler.unconfirmed().len()), ("+".into(), 11));
    assert_eq!(world.reconciler.confirm(Some("N05")), 1);
    assert_eq!(world.settle().0, 1);
    assert_eq!(world.health("n05"), "-");
    world.set("n06", MemberStatus::Left);
    world.settle();
    assert_eq!((world.health("n06"), world.count("?")), (String::new(), 9));

    world.after(300);
    assert_eq!(world.reconciler.due().map(|due| due <= world.now), Some(true));
    let (written, news) = world.settle();
    assert_eq!((written, news), (9, vec![Notice::Confirmed { members: 9, first: "n00".into() }]));
    assert_eq!((world.count("?"), world.count("-")), (0, 10));
    world.set("n00", MemberStatus::Alive);
    world.settle();
    assert_eq!(world.health("n00"), "+");
}

#[test]
fn failures_are_doubted_only_if_almost_no_client_agent_responds() {
    // client agents, failed ones, unconfirmed ones
    let table = [
        (21, 11, 0),
        (30, 26, 0),
        (30, 27, 27),
        (30, 30, 30),
        (10, 10, 10),
        (9, 9, 0),
        (3, 3, 0),
        (1, 1, 0),
        (300, 200, 0),
    ];
    for (clients, failed, unconfirmed) in table {
        let mut world = World::of(names(clients), MassFailure::default());
        names(failed).for_each(|name| world.set(&name, MemberStatus::Failed));
        world.settle();
        assert_eq!(
            (world.count("?"), world.count("-")),
            (unconfirmed, failed - unconfirmed),
            "{failed} of {clients}"
        );
    }
}

#[test]
fn catalog_lacks_failures_only_if_most_doubted_hosts_are_silent() {
    // client agents, failed ones, those of them that respond, those that refuse, whether the catalog lacks failures
    let table = [
        (11, 10, 0, 0, true),
        (300, 300, 0, 0, true),
        (11, 11, 0, 5, true),
        (11, 11, 0, 6, false),
        (11, 11, 11, 0, false),
        (11, 3, 1, 0, false),
        (30, 12, 0, 0, false),
    ];
    for row @ (clients, failed, responding, refusing, expected) in table {
        let mut world = World::of(names(clients), MassFailure::default());
        world.responding.extend(names(responding).map(Key::from));
        world.refusing.extend(names(refusing).map(Key::from));
        names(failed).for_each(|name| world.set(&name, MemberStatus::Failed));
        for _ in 0..3 {
            world.after(5).settle();
            assert_eq!(world.reconciler.holds_back_silent_hosts(), expected, "{row:?}");
        }
        world.reconciler.confirm(None);
        assert!(!world.reconciler.holds_back_silent_hosts(), "{row:?}");
    }
}

#[test]
fn confirmed_failure_is_never_doubted_again() {
    let mut world = World::of(names(30), MassFailure::default());
    names(5).for_each(|name| world.set(&name, MemberStatus::Failed));
    world.settle();
    names(30).for_each(|name| world.set(&name, MemberStatus::Failed));
    world.after(1).recheck_all();
    assert_eq!((world.count("-"), world.count("?")), (5, 25));
}

#[test]
fn failure_is_doubted_while_the_member_responds_over_tcp() {
    let mut world = World::of(names(3), MassFailure::default());
    world.responding.insert("n01".into());
    names(2).for_each(|name| world.set(&name, MemberStatus::Failed));
    world.settle();
    world.after(100).settle();
    assert_eq!((world.health("n00"), world.health("n01")), ("-".into(), "?".into()));
    world.responding.clear();
    world.after(2).settle();
    assert_eq!((world.health("n01"), world.reconciler.due()), ("-".into(), None));
}

#[test]
fn doubts_end_soon_after_client_agents_respond_again() {
    let mut world = World::of(names(30), MassFailure::default());
    names(30).for_each(|name| world.set(&name, MemberStatus::Failed));
    world.settle();
    names(10).for_each(|name| world.set(&name, MemberStatus::Alive));
    world.after(14).settle();
    assert_eq!(world.count("?"), 20, "gossip may still find the others");
    world.after(2).settle();
    assert_eq!((world.count("?"), world.count("-")), (0, 20));
}

/// Failures that never end must not delay confirmation for ever, because DNS would return dead hosts for hours.
#[test]
fn further_failures_delay_confirmation_only_up_to_a_limit() {
    let settings = MassFailure { confirm_after: Duration::from_secs(60), ..MassFailure::default() };
    let mut world = World { reaches_members: false, ..World::of(names(60), settings) };
    for (number, name) in names(40).enumerate() {
        world.set(&name, MemberStatus::Failed);
        world.after(10).settle();
        assert_eq!(world.health("n00"), if number < 36 { "?" } else { "-" }, "after {number} failures");
    }
}

#[test]
fn longest_time_between_failures_depends_on_the_gossip_settings() {
    let longest = |multiplier, probe_millis, members| {
        let probe_interval = Duration::from_millis(probe_millis);
        Suspicion { multiplier, probe_interval }.longest(members).as_millis()
    };
    assert_eq!(longest(4, 1000, 10), 24_000 + 8_000);
    assert_eq!(longest(4, 1000, 1000), 72_000 + 8_000);
    assert_eq!(longest(3, 100, 12), 10_000, "dev mode");
}

#[test]
fn operator_can_confirm_all_failures() {
    let mut world = World { reaches_members: false, ..World::of(names(30), MassFailure::default()) };
    names(20).for_each(|name| world.set(&name, MemberStatus::Failed));
    world.settle();
    assert_eq!(world.count("?"), 20);
    assert_eq!(world.reconciler.confirm(None), 20);
    assert_eq!((world.settle().0, world.count("-"), world.reconciler.unconfirmed().len()), (20, 20, 0));
    assert_eq!(world.recheck_all(), 0);
}

/// The server itself was cut off. The catalog still has the previous state.
#[test]
fn failures_are_unconfirmed_if_a_restarted_server_finds_few_members() {
    let mut before = World::of(names(30), off());
    before.set("n29", MemberStatus::Failed);
    before.settle();
    let mut world = World { catalog: before.catalog.clone(), ..World::new(MassFailure::default()) };
    world.recheck_all();
    world.after(60).recheck_all();
    assert_eq!((world.count("?"), world.count("-"), world.reconciler.unconfirmed().len()), (29, 1, 29));
    world.after(180).recheck_all();
    assert_eq!(world.count("?"), 29);
    world.after(120).recheck_all();
    assert_eq!(world.catalog.node_count(), 1, "the nodes are removed after the configured time");
}

#[test]
fn without_detection_all_failures_are_confirmed_at_once() {
    let mut world = World::of(names(30), off());
    names(30).for_each(|name| world.set(&name, MemberStatus::Failed));
    assert_eq!((world.settle().0, world.count("-")), (30, 30));
}

/// The new leader may have been cut off until a moment ago. Gossip then corrects its list of members.
#[test]
fn new_leader_doubts_failures_that_the_previous_leader_did_not_write() {
    let mut before = World::of(["ash", "elm", "fir", "yew"].map(String::from), off());
    before.set("yew", MemberStatus::Failed);
    before.settle();
    let mut world = World { catalog: before.catalog.clone(), ..World::new(off()) };
    world.set("ash", MemberStatus::Failed);
    world.set("elm", MemberStatus::Left);
    for name in ["fir", "yew"] {
        world.set(name, MemberStatus::Failed);
    }
    world.reconciler.take_over(&world.members, &world.catalog, world.now);
    assert_eq!((world.recheck_all(), world.count("+"), world.count("-")), (0, 4, 1));
    world.set("ash", MemberStatus::Alive);
    // A newer record is no new failure.
    Arc::make_mut(world.members.get_mut("fir").unwrap()).generation += 1;
    world.reconciler.follow(&world.members, &world.catalog, world.now);
    world.after(14).settle();
    assert_eq!((world.count("+"), world.reconciler.due()), (4, Some(world.now + Duration::from_secs(1))));
    world.after(1).settle();
    let health = ["oak", "ash", "elm", "fir", "yew"].map(|name| world.health(name));
    assert_eq!(health, ["+", "+", "", "-", "-"]);
    // Failures that this leader detects itself are written at once.
    world.set("ash", MemberStatus::Failed);
    world.settle();
    assert_eq!(world.health("ash"), "-");
}

#[test]
fn new_leader_keeps_failures_unconfirmed() {
    let mut before = World { reaches_members: false, ..World::of(names(30), MassFailure::default()) };
    names(12).for_each(|name| before.set(&name, MemberStatus::Failed));
    before.settle();
    assert_eq!(before.count("?"), 12);
    let World { members, catalog, .. } = before;
    let mut world = World { members, catalog, reaches_members: false, ..World::new(MassFailure::default()) };
    world.reconciler.take_over(&world.members, &world.catalog, world.now);
    assert_eq!((world.recheck_all(), world.reconciler.unconfirmed().len()), (0, 12));
    assert_eq!((world.after(15).settle().0, world.count("?")), (0, 12));
    world.reconciler.confirm(Some("n00"));
    assert_eq!((world.settle().0, world.count("?")), (1, 11));
    world.after(285).settle();
    assert_eq!((world.count("?"), world.count("-")), (0, 12));
    world.reconciler.reset();
    assert_eq!((world.reconciler.unconfirmed().len(), world.reconciler.due()), (0, None));
}

#[test]
fn leader_registers_itself_before_other_members() {
    let mut reconciler = World::new(off()).reconciler;
    reconciler.reset();
    let members = ["ash", "yew"].map(|name| (Key::from(name), Arc::new(client(name, MemberStatus::Alive))));
    let mut catalog = Catalog::default();
    reconciler.take_over(&members.into_iter().collect(), &catalog, now());
    let mut next = || {
        let batch = reconciler.next_commands(&catalog, now(), 10);
        for (_, command) in &batch {
            catalog.apply(command.clone()).0.unwrap();
        }
        batch.into_iter().map(|(key, _)| key.to_string()).collect::<Vec<_>>()
    };
    assert_eq!((next(), next()), (vec!["oak".into()], vec!["ash".into(), "yew".into()]));
}

/// After any sequence of events, the catalog matches the members in the end, and no further command is
/// needed.
#[test]
fn catalog_matches_the_members_after_random_events() {
    for seed in 0..60 {
        let mut random = fastrand::Rng::with_seed(seed);
        let detector = if random.bool() { MassFailure::default() } else { off() };
        let mut world = World::of(names(5), detector);
        for _ in 0..150 {
            let name = format!("n{:02}", random.u8(..25));
            world.reaches_members = random.bool();
            match random.u8(..12) {
                0..4 => world.set(&name, MemberStatus::Alive),
                4..6 => world.set(&name, MemberStatus::Failed),
                6 => world.set(&name, MemberStatus::Leaving),
                7 => world.set(&name, MemberStatus::Left),
                8 => drop(world.members.remove(&*name)),
                9 => {
                    let damage = Command::Deregister { node: name.as_str().into(), target: Target::Node };
                    drop(world.catalog.apply(damage));
                }
                10 => drop(world.reconciler.confirm(random.bool().then_some(&name))),
                _ => drop(world.after(random.u64(..90)).recheck_all()),
            }
            if random.bool() {
                world.settle();
            }
        }
        for _ in 0..3 {
            world.after(301).recheck_all();
        }
        let keys: Vec<Key> = world.members.keys().cloned().collect();
        for name in names(25) {
            let expected = match world.members.get(&*name).map(|member| member.status) {
                Some(MemberStatus::Alive) => "+",
                Some(MemberStatus::Failed) => "-",
                // The health check keeps its last status.
                Some(MemberStatus::Leaving) => continue,
                Some(MemberStatus::Left) | None => "",
            };
            let found = world.health(&name);
            // A removed node is registered again only when its agent is alive.
            let is_right = found == expected || (expected == "-" && found.is_empty());
            assert!(is_right, "seed {seed}: {name} is {found:?}, not {expected:?} ({keys:?})");
        }
        assert_eq!(world.recheck_all(), 0, "seed {seed}");
    }
}
