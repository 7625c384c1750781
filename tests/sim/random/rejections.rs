//! Shows that each judge can fail. A case breaks a running datacenter without informing the judges, or gives one of them
//! a false claim, and its run must end with that judge's message.

use std::{fs, sync::atomic::Ordering::Relaxed, time::Duration};

use hickory_proto::op::ResponseCode;

use super::{
    certificates::Renewals,
    checks::{check_answers, check_kept, check_members, check_replicas, check_secondary, check_writes},
    chores::Chore,
    clients::{Client, Kept, Round},
    expected::check_answer,
    facts::Facts,
    fault::Fault,
    followers::{Kind, check_followers},
    messages,
    model::Suspension,
    parents::check_parents_of,
    policy,
    records::{check_audit_logs, check_backups, check_event},
    repeats, replicas, reports, services,
    setup::Setup,
    sizes::Sizes,
    small::{
        fixed_seeds_kill_a_single_server_whose_service_has_a_failover,
        fixed_seeds_reboot_each_kind_of_agent_beside_a_second_fault,
    },
    solo::{self, Placement},
    states::check_states,
    trial::{Trial, check_round, check_sizes, clients},
    undo::{self, Mistakes},
    users::check_users,
    verdict::{check_green, check_lasting_faults},
};
use crate::{
    api::Answer,
    recorded::Recorded,
    runner,
    simulator::{links::links, now, seed},
    support::{
        Folder,
        security::ROOT,
        system::{TcpStream, thread},
        webhook::Webhook,
    },
    world::{PRIMARY, World},
};

scenarios![
    each_judge_rejects_a_bad_case: 0..(CASES.len() + SMALL_CASES.len() + MESSAGE_CASES.len()) as u64,
    bad_case: 0..0,
    fixed_seeds_kill_a_single_server_whose_service_has_a_failover,
    fixed_seeds_reboot_each_kind_of_agent_beside_a_second_fault,
];

/// The client agent. The hosts before it are the servers.
const CLIENT: usize = 3;

/// The message of a judge, and a case that it must reject.
type Case = (&'static str, fn(&mut Trial));

const CASES: &[Case] = &[
    ("breaks a rule, Fails", |trial| {
        links().closed_for_udp.insert((trial.world.api(CLIENT).0, 8600).into());
        sleep(10);
    }),
    ("breaks a rule, Misses", |trial| {
        hide_instance(trial.world);
        sleep(5);
    }),
    ("breaks a rule, KeepsDead", |trial| {
        stop_instance_unnoticed(trial.world);
        sleep(40);
    }),
    ("breaks a rule, BringsBack", |trial| {
        services::set_running(trial.world.api(CLIENT), false);
        sleep(15);
        stop_instance_unnoticed(trial.world);
        sleep(5);
    }),
    ("but not all of", |trial| policy::check_in_fault(trial.world)),
    ("is green, but for 30 s", |trial| {
        trial.watch.set_suspensions(vec![Suspension::CatalogGoesBack(PRIMARY.into())]);
        stop_instance_unnoticed(trial.world);
        sleep(40);
    }),
    ("has exited by itself", |trial| {
        trial.watch.set_suspensions(vec![Suspension::CatalogGoesBack(PRIMARY.into())]);
        trial.world.api(CLIENT).put("/v1/agent/leave", "").unwrap();
        sleep(20);
    }),
    ("only one of", |trial| {
        let leader = trial.world.leader(PRIMARY);
        trial.world.cut_off(&[(leader + 1) % 3]);
        trial.world.api(leader).put("/v1/kv/key", "1").unwrap();
        check_states(trial.world);
    }),
    ("is missing in /v1/kv/", |trial| {
        trial.world.api(0).put("/v1/kv/other", "1").unwrap();
        check_kept(trial.world, &[unwritten_key()]);
    }),
    ("the event of a deletion", |trial| check_event(trial.world, PRIMARY, "never/")),
    ("a line for each confirmed write", |trial| {
        check_audit_logs(trial.world, &trial.watch, &[unwritten_key()])
    }),
    ("at dc1-c1", |trial| {
        fs::write(trial.world.hosts[CLIENT].folder.join("audit/leak"), ROOT).unwrap();
        check_audit_logs(trial.world, &trial.watch, &[]);
    }),
    ("the program ended with Some(1)", |trial| {
        check_backups(trial.world);
        for file in fs::read_dir(trial.world.hosts[0].data().join("backups")).unwrap() {
            fs::write(file.unwrap().path(), "damaged").unwrap();
        }
        check_backups(trial.world);
    }),
    ("has grown from", |trial| {
        let before = Sizes::read(trial.world);
        let _open = [(); 100].map(|()| TcpStream::connect(trial.world.api(CLIENT).http()).unwrap());
        sleep(1);
        check_sizes(trial.world, &before);
    }),
    ("every write of the scope", |trial| {
        let admin = fs::read_to_string(trial.world.hosts[0].folder.join("keys/admin.token")).unwrap();
        let path = format!("/v1/acl/token/{}", accessor_of_root(trial.world));
        trial.world.api(0).send_as(admin.trim(), "DELETE", &path, b"").unwrap();
        check_writes(trial.world, false);
    }),
    ("waiting for right answers", |trial| {
        stop_instance_unnoticed(trial.world);
        check_answers(trial.world, &[], false);
    }),
    ("for dc1, expected {}", |trial| {
        // Without gossip, the leader still lists its own instance.
        (0..CLIENT).for_each(|at| trial.world.network.block_port(at, 8301));
        let empty = Answer { code: ResponseCode::NoError, addresses: [].into(), is_stale: false };
        check_answer(&Facts::of(trial.world), 0, PRIMARY, &empty).unwrap();
    }),
    ("waiting for equal replicas", |trial| {
        trial.world.cut_off(&[CLIENT]);
        register_flux(trial.world, 0);
        check_replicas(trial.world);
    }),
    ("waiting for a current secondary", |trial| {
        trial.world.cut_off(&[0]);
        sleep(5);
        register_flux(trial.world, 1);
        // The secondary asks a random server, which may be the one that is cut off.
        let lacks_flux = |_: &u32| trial.secondary.resolve("flux.service.consul.").is_empty();
        (0..60).take_while(lacks_flux).for_each(|_| sleep(1));
        check_secondary(trial.world, &trial.secondary);
    }),
    ("waiting for all members", |trial| {
        trial.world.hosts[CLIENT].name = "other".into();
        check_members(trial.world);
    }),
    ("the end of all reports", |trial| {
        (0..CLIENT).for_each(|at| trial.world.network.block_port(at, 8300));
        services::set_running(trial.world.api(CLIENT), false);
        sleep(20);
        reports::check_ended(trial.world);
    }),
    ("a minute after the faults", |trial| {
        services::set_running(trial.world.api(CLIENT), false);
        trial.world.deadline = Duration::from_secs(120);
        sleep(5);
        check_green(trial.world);
    }),
    ("does not name", |trial| {
        trial.world.hosts[0].is_foreign = true;
        check_lasting_faults(trial.world, &[0]);
    }),
    ("a change at the followers", |trial| {
        pass_check_for_good(trial.world, 0);
        check_followers(trial.world, &trial.followers);
    }),
    ("is denied", |trial| check_parents_of(trial.world.api(CLIENT), "a.missing.node.consul.")),
    ("the reloaded settings", |trial| {
        let hosts = vec![(trial.world.api(0), "".into(), 1)];
        Chore::Reloads { hosts, number: 1 }.finish(trial.world);
    }),
    ("the use of the new key", |trial| Chore::Key { agents: Vec::new(), is_used: true }.finish(trial.world)),
    ("2 instances of pods", |trial| {
        Chore::Sources { recorded: Recorded::start(), pods: 2, has_container: false }.finish(trial.world);
    }),
    // This prefix gives each write a wrong index to compare with.
    ("refused a swap", |trial| check_client(trial, "key?cas=1&", |client| client.write(true))),
    ("is not linearizable", |trial| {
        check_client(trial, "round", |client| {
            client.write(false);
            client.api.put("/v1/kv/round/key", "999").unwrap();
            client.read("key");
        })
    }),
    ("the external check changing to be critical", |trial| {
        let session = trial.world.api(0).put("/v1/session/create", "{}").unwrap();
        let path = format!("/v1/kv/consul-esm/leader?acquire={}", session["ID"].as_str().unwrap());
        trial.world.api(0).put(&path, "").unwrap();
        trial.world.deadline = Duration::from_secs(15);
        trial.external.as_mut().unwrap().check_change(trial.world);
    }),
    ("a healthy host without an agent was written", |trial| {
        let external = trial.external.as_mut().unwrap();
        external.set_steady_running(false);
        sleep(10);
        external.set_steady_running(true);
        sleep(10);
        external.check_steady(trial.world, false);
    }),
    ("for the service fixed", |trial| {
        check_client(trial, "round", |client| {
            client.api.put("/v1/catalog/deregister", r#"{"Node": "fixed"}"#).unwrap();
            sleep(1);
            client.query();
        })
    }),
    ("was executed twice", |trial| {
        for _ in 0..2 {
            trial.world.api(0).put("/v1/session/create", r#"{"Name": "once"}"#).unwrap();
        }
        repeats::check_executed_once(trial.world);
    }),
    ("waiting for current replicas", |trial| {
        trial.world.hosts[CLIENT].config += "\nlictor { replica { bytes_max = 0 } }";
        trial.watch.set_suspensions(vec![Suspension::LosesReplicas(CLIENT)]);
        trial.world.start(CLIENT);
        sleep(5);
        replicas::check_current(trial.world);
    }),
    ("waiting for the stored replica", |trial| {
        trial.watch.set_suspensions(vec![Suspension::LosesReplicas(CLIENT)]);
        trial.world.cut_off(&[CLIENT]);
        replicas::check_restart(trial.world, CLIENT, |world, at| {
            world.wipe(at);
            world.start(at);
        });
    }),
    // A stale denial needs a restart.
    ("is_stale: true } for the service fixed", |trial| {
        trial.world.api(0).put("/v1/catalog/deregister", r#"{"Node": "fixed"}"#).unwrap();
        sleep(1);
        trial.world.cut_off(&[CLIENT]);
        sleep(10);
        check_client(trial, "round", |client| {
            client.api = client.others[CLIENT];
            client.query();
        });
    }),
    // A reboot beside a second fault does not excuse a missing instance while there is a quorum.
    ("breaks a rule, Misses", |trial| {
        let faults = [Fault::Boot(CLIENT, 1), Fault::Kill(vec![2]), Fault::ShutDown(CLIENT, 0)];
        trial.begin_faults(&Round::new(), &faults, &[None, None, None], &mut fastrand::Rng::new());
        sleep(3);
        hide_instance(trial.world);
        sleep(50);
    }),
    ("a certificate is broken", |trial| {
        let renewals = Renewals::start(trial.world);
        fs::write(trial.world.hosts[3].folder.join("lictor-certs/web/combined.pem"), "").unwrap();
        renewals.step(&mut fastrand::Rng::with_seed(0));
    }),
    ("the users of a service", |trial| check_users(trial.world, "unused")),
    ("Error reading snapshot", |trial| {
        let directory = trial.world.hosts[0].data().join("backups/.undo");
        fs::create_dir_all(&directory).unwrap();
        fs::write(directory.join(undo::FILE_START), "damaged").unwrap();
        Mistakes::new(trial.world).finish(trial.world);
    }),
];

/// The cases for two datacenters, each with one server and one client agent. The servers 0 and 2 run `solo`.
const SMALL_CASES: &[Case] = &[
    ("solo.service.dc1.consul. breaks a rule, Misses", |trial| {
        trial.world.api(0).put("/v1/agent/service/maintenance/solo?enable=true", "").unwrap();
        sleep(5);
    }),
    ("solo.service.dc1.consul. breaks a rule, KeepsDead", |trial| {
        trial.world.api(0).put("/v1/agent/check/deregister/service:solo", "").unwrap();
        services::set_running(trial.world.api(0), false);
        sleep(40);
    }),
    ("breaks the failover rule", |trial| {
        delete_failover(trial.world);
        services::set_running(trial.world.api(0), false);
        sleep(15);
    }),
    // The name must not leave a healthy local instance.
    ("breaks the failover rule", |trial| {
        let resolver = r#"{"Kind": "service-resolver", "Name": "solo", "Meta": {"lictor-dns": "true"},
            "Redirect": {"Datacenter": "dc2"}}"#;
        trial.world.api(0).put("/v1/config", resolver).unwrap();
        sleep(15);
    }),
    ("waiting for solo at dc2-s1", |trial| {
        delete_failover(trial.world);
        solo::check_failover(trial.world, 0, 2);
    }),
    // Answers are judged again after a restore.
    ("web.service.dc1.consul. breaks a rule, KeepsDead", |trial| {
        restore(trial, &Round::new());
        pass_check_for_good(trial.world, 1);
        services::set_running(trial.world.api(1), false);
        sleep(40);
    }),
    // Writes are judged again after a restore.
    ("is missing in", |trial| {
        let round = Round::new();
        let snapshot = restore(trial, &round);
        let client = clients(trial.world, &trial.watch, &round, &[], &mut fastrand::Rng::new()).remove(1);
        thread::scope(|scope| {
            scope.spawn(|| client.work());
            while round.kept.lock().unwrap().is_empty() {
                sleep(1);
            }
            round.is_over.store(true, Relaxed);
        });
        trial.world.restore_all(0, &snapshot);
        // An empty folder cannot be listed.
        trial.world.wait("a key", |world| world.api(0).put("/v1/kv/kept/other", "1"));
        check_round(trial.world, &round);
    }),
    // A missing quorum does not excuse the instance of a host that has booted.
    ("web.service.dc1.consul. breaks a rule, Misses", |trial| {
        sleep(2);
        services::set_running(trial.world.api(1), false);
        trial.world.api(1).put("/v1/agent/service/maintenance/web?enable=true", "").unwrap();
        let faults = [Fault::Boot(1, 5), Fault::Kill(vec![0]), Fault::ShutDown(1, 0)];
        trial.begin_faults(&Round::new(), &faults, &[None, None, None], &mut fastrand::Rng::new());
        sleep(50);
    }),
];

/// The cases for one server and one client agent with status watches.
const MESSAGE_CASES: &[Case] = &[
    ("the start of an outage was not sent", |trial| {
        let webhook = trial.setup.webhook.as_ref().unwrap();
        webhook.refuse_with(Some(500));
        messages::check(trial.world, webhook, true);
    }),
    ("a message is false", |trial| {
        messages::set_status(trial.world, "steady", "critical");
        messages::check(trial.world, trial.setup.webhook.as_ref().unwrap(), true);
    }),
    ("an outage was not sent exactly once", |trial| {
        messages::set_status(trial.world, "late", "critical");
        sleep(80);
        messages::set_status(trial.world, "late", "passing");
        messages::check(trial.world, trial.setup.webhook.as_ref().unwrap(), true);
    }),
    ("the end of node", |trial| {
        let check = r#"{"Name": "disk", "TTL": "1h", "Status": "warning"}"#;
        trial.world.api(1).put("/v1/agent/check/register", check).unwrap();
        messages::check(trial.world, trial.setup.webhook.as_ref().unwrap(), true);
    }),
];

/// Returns the case whose number is the seed.
fn case() -> Case {
    [CASES, SMALL_CASES, MESSAGE_CASES].concat()[seed() as usize]
}

fn each_judge_rejects_a_bad_case() {
    let (expected, _) = case();
    let folder = Folder::new();
    let output =
        runner::child("random::rejections::bad_case", seed(), 0, &folder.join("run")).output().unwrap();
    let story = String::from_utf8_lossy(&output.stdout);
    let message = story.split_once(" panicked at ").map_or("", |(_, message)| message);
    assert!(message.contains(expected), "expected a failure with {expected:?}:\n{story}");
}

/// Runs the case whose number is the seed.
fn bad_case() {
    let followers = vec![Kind::BlockingQueries, Kind::Grpc];
    let invited = Setup { is_invited: true, ..Setup::default() };
    let setup = if seed() < CASES.len() as u64 {
        Setup { sizes: vec![(3, 1)], has_records: true, has_external_checks: true, followers, ..invited }
    } else if seed() >= (CASES.len() + SMALL_CASES.len()) as u64 {
        Setup { sizes: vec![(1, 1)], webhook: Some(Webhook::start()), ..invited }
    } else {
        Setup { sizes: vec![(1, 1), (1, 1)], solo: Some(Placement::FirstServer), ..invited }
    };
    Trial::run(&setup, |mut trial| {
        trial.world.deadline = Duration::from_secs(5);
        case().1(&mut trial);
    });
}

fn sleep(secs: u64) {
    thread::park_timeout(Duration::from_secs(secs));
}

/// Lets one client act, and judges what it has seen. Its keys start with `prefix`.
fn check_client(trial: &mut Trial, prefix: &str, act: fn(&mut Client)) {
    let mut round = Round::new();
    round.prefix = prefix.into();
    act(&mut clients(trial.world, &trial.watch, &round, &[], &mut fastrand::Rng::with_seed(0))[0]);
    check_round(trial.world, &round);
}

/// Restores the primary datacenter as a seed does, and returns the snapshot.
fn restore(trial: &mut Trial, round: &Round) -> Vec<u8> {
    let fault = Fault::Restore(0);
    let snapshot = fault.prepare(trial.world).unwrap();
    round.losing.lock().unwrap().push(PRIMARY.into());
    trial.watch.set_suspensions(fault.suspensions(trial.world));
    trial.begin_faults(round, &[fault], &[Some(snapshot.clone())], &mut fastrand::Rng::new());
    snapshot
}

fn delete_failover(world: &World) {
    world.api(0).send("DELETE", "/v1/config/service-resolver/solo", "").unwrap();
}

fn hide_instance(world: &World) {
    world.api(CLIENT).put("/v1/agent/service/maintenance/web?enable=true", "").unwrap();
}

fn pass_check_for_good(world: &World, at: usize) {
    let service = r#"{"Name": "web", "Port": 80}"#;
    world.api(at).put("/v1/agent/service/register?replace-existing-checks=true", service).unwrap();
}

fn stop_instance_unnoticed(world: &World) {
    pass_check_for_good(world, CLIENT);
    services::set_running(world.api(CLIENT), false);
}

fn register_flux(world: &World, at: usize) {
    let instance = r#"{"Node": "flux", "Address": "192.0.2.1", "Service": {"Service": "flux"}}"#;
    world.api(at).put("/v1/catalog/register", instance).unwrap();
}

fn unwritten_key() -> Kept {
    Kept {
        datacenter: PRIMARY.into(),
        list: "/v1/kv/?keys",
        name: "unwritten".into(),
        time: now(),
        may_be_lost: false,
    }
}

fn accessor_of_root(world: &World) -> String {
    world.api(0).get("/v1/acl/token/self").unwrap()["AccessorID"].as_str().unwrap().into()
}
