//! Tests of changes to the Raft configuration. The changes are applied at once, and time is simulated.

use super::*;
use crate::time::clock::now;

/// A datacenter with the leader 1 and the voters 2 and 3. Node ID and Raft ID of a server are equal at first.
struct Scene {
    start: Instant,
    now: Instant,
    voters: Voters,
    members: ServerMembers,
    servers: Vec<Server>,
    autopilot: Autopilot,
    /// What each running server answers.
    running: BTreeMap<u128, Description>,
}

const DATACENTER: Uuid = Uuid::from_u128(100);
const HEARTBEAT: Duration = Duration::from_millis(200);
const LAST_LOG: (u64, u64) = (3, 1000);

impl Scene {
    fn new() -> Scene {
        let start = now();
        let mut scene = Scene {
            start,
            now: start,
            voters: Voters::new(1, Uuid::from_u128(1), start),
            members: ServerMembers::new(),
            servers: Vec::new(),
            autopilot: Autopilot::default(),
            running: BTreeMap::new(),
        };
        for number in 1..=3 {
            scene.start(number);
            let server =
                current(&scene.input(), number as u64, Uuid::from_u128(number), true, COMMAND_VERSION)
                    .unwrap();
            scene.servers.push(server);
        }
        scene.run(20);
        scene
    }

    fn input(&self) -> Input<'_> {
        let Scene { members, servers, autopilot, .. } = self;
        Input {
            members,
            servers,
            answering: self.running.values().map(|server| server.raft_id).collect(),
            invited: Vec::new(),
            autopilot,
            datacenter_id: DATACENTER,
            last_log: LAST_LOG,
            is_disk_full: false,
            required_version: 3,
            heartbeat: HEARTBEAT,
        }
    }

    /// Starts an up-to-date server.
    fn start(&mut self, number: u128) {
        let member = ServerMember {
            name: format!("srv-{number}").into(),
            address: format!("10.0.0.{number}:8300").parse().unwrap(),
            status: Status::Alive,
            bootstrap_expect: 0,
            is_read_replica: false,
        };
        self.members.insert(Uuid::from_u128(number), member);
        let last_contact = Some(Duration::from_millis(50));
        let datacenter_id = Some(DATACENTER);
        let description = Description {
            raft_id: number as u64,
            datacenter_id,
            last_log: LAST_LOG,
            last_contact,
            command_version: COMMAND_VERSION,
            is_disk_full: false,
            has_expired_certificate: false,
        };
        self.running.insert(number, description);
    }

    fn member(&mut self, number: u128) -> &mut ServerMember {
        self.members.get_mut(&Uuid::from_u128(number)).unwrap()
    }

    fn fail(&mut self, number: u128) {
        self.running.remove(&number);
        self.member(number).status = Status::Failed;
    }

    fn change(&mut self, number: u128, change: impl FnOnce(&mut Description)) {
        change(self.running.get_mut(&number).unwrap());
    }

    /// Returns the actions of the next seconds, with their times.
    fn run(&mut self, seconds: u64) -> String {
        let (begin, mut log) = (self.now, Vec::new());
        while self.now < begin + Duration::from_secs(seconds) {
            let mut voters = std::mem::replace(&mut self.voters, Voters::new(0, Uuid::nil(), self.start));
            let actions = voters.next(&self.input(), self.now);
            self.voters = voters;
            let is_idle = actions.is_empty();
            for action in actions {
                let text = self.apply(action);
                log.extend(text.map(|text| format!("{}s {text}", (self.now - begin).as_secs())));
            }
            if is_idle {
                assert!(self.voters.next_timer() > self.now, "the next poll is always in the future");
                self.now += Duration::from_secs(1);
            }
        }
        log.join(", ")
    }

    fn apply(&mut self, action: Action) -> Option<String> {
        Some(match action {
            Action::Describe { node_id, .. } => {
                if let Some(description) = self.running.get(&node_id.as_u128()) {
                    self.voters.described(node_id, self.now, description.clone());
                }
                return None;
            }
            Action::AddLearner(server) => {
                assert!(!server.votes);
                self.servers.push(server.clone());
                format!("add {}", server.id)
            }
            Action::Promote(id) => {
                self.servers.iter_mut().find(|server| server.id == id).unwrap().votes = true;
                format!("promote {id}")
            }
            Action::Remove { id, failed } => {
                self.servers.retain(|server| server.id != id);
                format!("remove {id}{}", failed.map_or(String::new(), |name| format!(" and {name}")))
            }
            Action::Update(server) => {
                let text = format!("update {} to {} {}", server.id, server.name, server.address);
                let position = self.servers.iter().position(|own| own.id == server.id).unwrap();
                self.servers[position] = server;
                text
            }
            Action::Notice(text) => text,
        })
    }
}

#[test]
fn joining_server_votes_once_it_was_healthy_for_some_time() {
    let mut scene = Scene::new();
    scene.start(4);
    scene.change(4, |new| (new.datacenter_id, new.last_log) = (None, (0, 0)));
    assert_eq!(scene.run(30), "0s add 4", "its log is empty");
    assert_eq!(scene.voters.health()[&4].fault, Some(Fault::Joining));
    scene.start(4);
    assert_eq!(scene.run(8), "");
    scene.change(4, |new| new.last_contact = Some(Duration::from_secs(1)));
    assert_eq!(scene.run(4), "", "an interruption restarts the time");
    scene.start(4);
    assert_eq!(scene.run(30), "10s promote 4");
}

#[test]
fn health_depends_on_contact_term_and_log() {
    let is_healthy = |change: fn(&mut Description)| {
        let mut scene = Scene::new();
        scene.change(2, change);
        scene.run(4);
        assert!(scene.voters.health()[&1].is_healthy(), "the leader is always healthy");
        scene.voters.health()[&2].is_healthy()
    };
    assert!(is_healthy(|_| {}));
    assert!(is_healthy(|server| server.last_log.1 -= 250));
    assert!(!is_healthy(|server| server.last_log.1 -= 251));
    assert!(!is_healthy(|server| server.last_log.0 -= 1));
    assert!(!is_healthy(|server| server.last_contact = None));
    assert!(!is_healthy(|server| server.is_disk_full = true));
    assert!(is_healthy(|server| server.last_contact = Some(HEARTBEAT + Duration::from_millis(200))));
    assert!(!is_healthy(|server| server.last_contact = Some(HEARTBEAT + Duration::from_millis(201))));
}

#[test]
fn server_without_its_former_data_replaces_itself() {
    let mut scene = Scene::new();
    scene.change(2, |server| (server.raft_id, server.datacenter_id, server.last_log) = (22, None, (0, 0)));
    assert_eq!(scene.run(5), "0s remove 2, 0s add 22");
    scene.change(2, |server| server.last_log = LAST_LOG);
    assert_eq!(scene.run(20), "11s promote 22");
    scene.fail(3);
    scene.run(6);
    scene.change(2, |server| server.raft_id = 222);
    assert_eq!(scene.run(60), "", "the leader alone cannot change the configuration");
}

#[test]
fn server_that_left_is_removed_at_once() {
    let mut scene = Scene::new();
    scene.member(2).status = Status::Leaving;
    assert_eq!(scene.run(5), "");
    scene.member(2).status = Status::Left;
    assert_eq!(scene.run(20), "0s remove 2");
    scene.start(2);
    assert_eq!(scene.run(20), "0s add 2, 10s promote 2", "it can return with its data");
}

#[test]
fn dead_server_is_removed_only_if_enough_others_remain() {
    let mut scene = Scene::new();
    scene.fail(2);
    assert_eq!(scene.run(60), "10s remove 2 and srv-2");
    scene.fail(3);
    assert_eq!(scene.run(60), "", "a majority of two voters is two");

    let mut scene = Scene::new();
    scene.autopilot.min_quorum = 3;
    scene.fail(2);
    assert_eq!(scene.run(60), "");
    scene.autopilot.min_quorum = 0;
    scene.autopilot.cleanup_dead_servers = false;
    assert_eq!(scene.run(60), "");

    let mut scene = Scene::new();
    scene.member(2).status = Status::Failed;
    assert_eq!(scene.run(60), "", "server 2 still answers, so only gossip is disturbed");
}

#[test]
fn unknown_servers_and_learners_are_removed_first() {
    let mut scene = Scene::new();
    for number in 4..=7 {
        scene.start(number);
    }
    scene.run(2);
    scene.servers.iter_mut().filter(|server| server.id < 6).for_each(|server| server.votes = true);
    scene.run(2);
    for number in [4, 5, 6, 7] {
        scene.fail(number);
    }
    for number in [5, 7] {
        scene.members.remove(&Uuid::from_u128(number));
    }
    assert_eq!(scene.run(60), "10s remove 7, 10s remove 5, 10s remove 6 and srv-6, 10s remove 4 and srv-4");
}

#[test]
fn server_of_another_datacenter_is_not_added() {
    let mut scene = Scene::new();
    scene.start(4);
    scene.change(4, |server| server.datacenter_id = Some(Uuid::from_u128(200)));
    let notice = "srv-4 at 10.0.0.4:8300 is not added, because it has the data of another datacenter \
                  (its ID is 00000000-0000-0000-0000-0000000000c8, here 00000000-0000-0000-0000-000000000064); to add it, \
                  stop it and delete its data directory";
    assert_eq!(scene.run(70), format!("0s {notice}, 60s {notice}"));
}

#[test]
fn addresses_and_names_follow_gossip() {
    let mut scene = Scene::new();
    for number in 1..=3 {
        scene.member(number).address.set_port(8400);
    }
    scene.member(3).name = "new".into();
    let expected = "0s update 1 to srv-1 10.0.0.1:8400, 0s update 2 to srv-2 10.0.0.2:8400, 0s update 3 to new 10.0.0.3:8400";
    assert_eq!(scene.run(10), expected);
    let description = scene.running.remove(&3).unwrap();
    let member = scene.members.remove(&Uuid::from_u128(3)).unwrap();
    scene.members.insert(Uuid::from_u128(33), member);
    scene.running.insert(33, description);
    scene.run(10);
    assert_eq!(scene.servers[2].node_id, Uuid::from_u128(33), "a new node ID does not make it a new server");
}

#[test]
fn command_versions_of_servers_are_stored_in_the_configuration() {
    let mut scene = Scene::new();
    let versions =
        |scene: &Scene| -> Vec<Option<u32>> { scene.servers.iter().map(|it| it.command_version).collect() };
    let current = Some(COMMAND_VERSION);
    scene.servers.iter_mut().for_each(|server| server.command_version = None);
    scene.run(5);
    assert_eq!(versions(&scene), [current; 3], "a leader of an earlier version had stored none");
    scene.change(3, |downgraded| downgraded.command_version = 3);
    scene.run(5);
    scene.fail(3);
    scene.run(6);
    assert_eq!(versions(&scene), [current, current, Some(3)], "the failed server may return");
    scene.start(4);
    assert_eq!(scene.run(1), "0s add 4");
    assert_eq!(versions(&scene)[3], current, "a learner has its version from the start");
}

#[test]
fn server_before_the_previous_release_is_not_added() {
    let notice = "0s srv-4 at 10.0.0.4:8300 is not added, because its version of lictor is too old for this \
                  datacenter; to add it, upgrade it";
    for (version, expected) in
        [(2, notice), (PREVIOUS_COMMAND_VERSION - 1, notice), (PREVIOUS_COMMAND_VERSION, "0s add 4")]
    {
        let mut scene = Scene::new();
        scene.start(4);
        scene.change(4, |old| old.command_version = version);
        assert_eq!(scene.run(1), expected, "version {version}");
    }
}

#[test]
fn older_servers_keep_their_place_and_their_vote() {
    let mut scene = Scene::new();
    scene.change(3, |older| older.command_version = PREVIOUS_COMMAND_VERSION - 1);
    scene.run(120);
    assert_eq!(scene.servers.iter().filter(|server| server.votes).count(), 3);
}

#[test]
fn silent_server_is_removed_within_15_seconds_however_late_gossip_notices_it() {
    for (phase, detection) in (0..2).flat_map(|phase| (0..=12).map(move |detection| (phase, detection))) {
        let mut scene = Scene::new();
        scene.run(phase);
        scene.running.remove(&2);
        assert_eq!(scene.run(detection), "");
        scene.fail(2);
        let log = scene.run(13 - detection);
        assert!(log.ends_with("s remove 2 and srv-2"), "failed after {detection} s: {log:?}");
        assert!(scene.voters.health()[&3].is_healthy());
    }
}

#[test]
fn server_is_not_healthy_without_a_recent_answer() {
    let mut scene = Scene::new();
    let health = &scene.voters.health()[&2];
    assert_eq!(health.at(scene.now).fault, None);
    assert_eq!(
        health.at(scene.now + ANSWER_AGE_MAX).fault,
        Some(Fault::Silent),
        "the leader has stopped asking"
    );
    scene.running.remove(&2);
    scene.voters.not_described(Uuid::from_u128(2), scene.now);
    scene.voters.not_described(Uuid::from_u128(3), scene.start);
    scene.running.remove(&3);
    scene.run(1);
    assert_eq!(scene.voters.health()[&2].fault, Some(Fault::Silent));
    assert_eq!(scene.voters.health()[&3].fault, None, "server 3 has answered a later request");
}

#[test]
fn read_replica_gets_no_vote_and_keeps_one_that_it_has() {
    let mut scene = Scene::new();
    let voters = |scene: &Scene| Vec::from_iter(scene.servers.iter().map(|it| (it.id, it.votes)));
    scene.start(4);
    scene.member(4).bootstrap_expect = 0;
    [2, 4].into_iter().for_each(|number| scene.member(number).is_read_replica = true);
    scene.run(60);
    assert_eq!(voters(&scene), [(1, true), (2, true), (3, true), (4, false)]);
    scene.fail(3);
    scene.run(60);
    assert_eq!(voters(&scene), [(1, true), (2, true), (4, false)], "it replaces no dead voter");

    scene.member(4).bootstrap_expect = 3;
    scene.start(5);
    (scene.member(5).is_read_replica, scene.member(5).bootstrap_expect) = (true, 3);
    scene.run(60);
    assert_eq!(voters(&scene), [(1, true), (2, true), (4, true), (5, false)], "it expects three voters");
    scene.fail(5);
    scene.run(60);
    assert_eq!(scene.servers.len(), 3, "a dead read replica is removed");
}
