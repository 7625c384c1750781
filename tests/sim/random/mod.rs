//! Two secured datacenters go through faults that a seed selects, while clients use all agents.
//!
//! `LICTOR_FAULT_SEEDS` is a seed or a range such as `100..140`; by default, the commit selects two. Each seed has its own
//! datacenters and three rounds. `LICTOR_FAULT_JOBS` is the number of seeds that run at the same time (default: 2).

use std::{
    collections::BTreeSet,
    env, fs,
    net::Ipv4Addr,
    ops::Range,
    process::Command,
    sync::{Mutex, atomic::Ordering},
    thread,
};

use fastrand::Rng;
use serde_json::Value;

use crate::support::{LICTOR, released_program};
use crate::{
    clients::{Client, FIXED, Kept, Round},
    expected::{can_write, check_answer, is_wrong},
    fault::{self, Fault},
    tokens::User,
    verdict::{Observer, check_green},
    world::{PRIMARY, World},
    writes,
};

const ROUNDS: usize = 3;
const DATACENTERS: [&str; 2] = [PRIMARY, "dc2"];
/// With the default intervals, gossip between datacenters would need a minute for each fault.
const CONFIG: &str = r#"gossip_wan { probe_interval = "1s", probe_timeout = "500ms", suspicion_mult = 4 }"#;

#[test]
fn answers_stay_right_while_things_fail() {
    // Without the released program, the current one takes its place, and the test reports that.
    released_program();
    let number = |text: &str| text.parse::<u64>().unwrap_or_else(|_| panic!("{text:?} is no number"));
    let seeds = env::var("LICTOR_FAULT_SEEDS").map_or_else(
        |_| seeds_of_commit(),
        |text| match text.split_once("..") {
            Some((start, end)) => number(start)..number(end),
            None => number(&text)..number(&text) + 1,
        },
    );
    println!("the seeds are {seeds:?}");
    let (seeds, failed) = (Mutex::new(seeds), Mutex::new(Vec::new()));
    let job = || {
        while let Some(seed) = { seeds.lock().unwrap().next() } {
            let name = thread::Builder::new().name(format!("seed {seed}"));
            if name.spawn(move || run(seed)).unwrap().join().is_err() {
                failed.lock().unwrap().push(seed);
            }
        }
    };
    let jobs = env::var("LICTOR_FAULT_JOBS").map_or(2, |text| number(&text));
    thread::scope(|scope| (0..jobs).for_each(|_| drop(scope.spawn(job))));
    let command =
        |seed: &u64| format!("\nLICTOR_FAULT_SEEDS={seed} cargo test --test faults random:: -- --nocapture");
    let commands: String = failed.lock().unwrap().iter().map(command).collect();
    assert!(commands.is_empty(), "seeds have failed; repeat them with:{commands}");
}

/// Returns two of the first seeds, which together have each kind of fault once. Without Git, the size of the program
/// takes the place of the commit.
fn seeds_of_commit() -> Range<u64> {
    let git = Command::new("git").args(["rev-parse", "HEAD"]).output().ok();
    let commit =
        git.and_then(|git| u64::from_str_radix(str::from_utf8(git.stdout.get(..15)?).ok()?, 16).ok());
    let number = commit.unwrap_or_else(|| fs::metadata(LICTOR).unwrap().len());
    let first = number % fault::KINDS.div_ceil(2 * ROUNDS) as u64 * 2;
    first..first + 2
}

fn run(seed: u64) {
    World::run(&[(3, 2), (3, 2)], CONFIG, |world| {
        for datacenter in DATACENTERS {
            let api = world.api(world.servers(datacenter)[0]);
            world.wait("a fixed service", |_| api.put("/v1/catalog/register", FIXED));
        }
        check_writes(world, false);
        check_replicas(world);
        let (mut random, mut kept) = (Rng::with_seed(seed), Vec::new());
        for number in (0..ROUNDS).map(|round| seed as usize * ROUNDS + round) {
            let leaders = DATACENTERS.map(|datacenter| world.leader(datacenter));
            let faults = fault::select(&mut random, number, world, leaders);
            world.say(&format!("{faults:?} with the leaders {leaders:?}"));
            run_round(world, &faults, &mut kept, random.fork());
        }
    });
}

/// Ends a round, also if the test fails.
struct End<'a>(&'a Round);

impl Drop for End<'_> {
    fn drop(&mut self) {
        self.0.is_over.store(true, Ordering::Relaxed);
    }
}

/// Begins and ends faults, and checks everything. `kept` has the confirmed writes of earlier rounds.
fn run_round(world: &mut World, faults: &[Fault], kept: &mut Vec<Kept>, mut random: Rng) {
    let round = Round::new();
    let losing: Vec<String> = faults.iter().filter_map(|fault| fault.loses_writes(world)).collect();
    let snapshots: Vec<_> = faults.iter().map(|fault| fault.prepare(world)).collect();
    let uses_token = |user: User| faults.iter().filter_map(Fault::of_token).any(|fault| fault.user == user);
    thread::scope(|scope| {
        let _end = End(&round);
        for (at, host) in world.hosts.iter().enumerate() {
            let others = world.agents(&host.datacenter).into_iter().map(|at| world.api(at)).collect();
            let (datacenter, random) = (host.datacenter.clone(), random.fork());
            let client = Client {
                round: &round,
                datacenter,
                api: host.api,
                others,
                loses_rights: uses_token(User::Agent(at)),
                random,
            };
            scope.spawn(|| client.work());
        }
        world.wait("first writes", |_| {
            (round.kept.lock().unwrap().len() >= 3).then_some(()).ok_or("too few".into())
        });
        // A restore waits for a leader, so it is the last to begin.
        for (fault, snapshot) in faults.iter().zip(&snapshots).rev() {
            fault.begin(world, snapshot.as_deref());
        }
        check_writes(world, false);
        check_answers(world, faults);
        // These writes wait for their copies in the secondary datacenter.
        if !uses_token(User::Replication) {
            check_writes(world, true);
        }
        world.say("the faults end");
        faults.iter().for_each(|fault| fault.end(world));
        world.network.heal();
        check_green(world);
        check_members(world);
        check_answers(world, &[]);
        check_writes(world, false);
    });
    check_replicas(world);
    let is_spared = |datacenter: &str| !losing.iter().any(|losing| losing == datacenter);
    kept.extend(round.kept.lock().unwrap().drain(..).filter(|write| is_spared(&write.datacenter)));
    check_kept(world, kept);
    let operations: usize =
        DATACENTERS.into_iter().filter(|dc| is_spared(dc)).map(|dc| round.check_histories(dc)).sum();
    assert!(operations > 0, "no client has used a key or a lock");
    let wrong_answers = round.wrong_answers.lock().unwrap();
    assert_eq!(wrong_answers.iter().find(|(datacenter, _)| is_spared(datacenter)), None);
    world.say(&format!("{} writes are kept, and {operations} operations are linearizable", kept.len()));
}

/// Checks that every kind of write works through each agent that reaches a majority with disk space. Without `is_thorough`,
/// it leaves out the kinds that wait for anti-entropy or for the copying of ACLs.
fn check_writes(world: &mut World, is_thorough: bool) {
    let is_current = |host: &crate::world::Host| host.program.as_os_str() == LICTOR;
    let has_older_version = !world.hosts.iter().all(is_current);
    let scopes = |at: usize| {
        let (host, mut scopes) = (&world.hosts[at], vec!["datacenter"]);
        scopes.extend((is_thorough && !host.is_disk_exhausted && !host.lacks_rights).then_some("agent"));
        scopes.extend((is_thorough && can_write(world, at, PRIMARY)).then_some("primary"));
        scopes.extend((is_thorough && is_current(host) && can_write(world, at, PRIMARY)).then_some("mesh"));
        can_write(world, at, &host.datacenter).then_some((at, scopes))
    };
    let agents: Vec<_> = world.all().into_iter().filter_map(scopes).collect();
    // Each scope has its own deadline, because on a busy machine one of them can take a minute.
    for name in ["mesh", "primary", "agent", "datacenter"] {
        let mut pending: Vec<_> = agents.iter().map(|(at, scopes)| (*at, scopes.contains(&name))).collect();
        world.wait(&format!("every write of the scope {name}"), |world| {
            let send = |(at, is_pending): &mut (usize, bool)| {
                if *is_pending && let Err(error) = writes::send_all(world.api(*at), name) {
                    assert!(has_older_version || !error.contains("older version"), "{error}");
                    return Err(format!("through {}: {error}", world.hosts[*at].name));
                }
                *is_pending = false;
                Ok(())
            };
            thread::scope(|scope| {
                let threads: Vec<_> = pending.iter_mut().map(|agent| scope.spawn(|| send(agent))).collect();
                threads.into_iter().try_for_each(|thread| thread.join().unwrap())
            })
        });
    }
}

/// Checks that each agent knows which hosts live, or marks its responses as stale if it cannot know. If an answer is
/// wrong, the status must say so.
fn check_answers(world: &mut World, faults: &[Fault]) {
    let mut observers: Vec<Observer> = world.hosts.iter().map(|_| Observer::default()).collect();
    world.wait("right answers", |world| {
        let web = |at: usize, datacenter: &str| {
            let answer = world.api(at).resolve(&format!("web.service.{datacenter}.consul"));
            answer.map_err(|error| format!("{}: {error}", world.hosts[at].name))
        };
        let wrong_answer = |at: usize| {
            let of_web = DATACENTERS.into_iter().find_map(|datacenter| {
                let answer = web(at, datacenter).ok().filter(|it| is_wrong(world, datacenter, it))?;
                Some(format!("it returns {answer:?} for {datacenter}"))
            });
            of_web.or_else(|| faults.iter().find_map(|fault| fault.of_token()?.wrong_answer(world, at)))
        };
        let check = |at: usize, observer: &mut Observer| {
            observer.check(world, at, || wrong_answer(at))?;
            DATACENTERS.into_iter().try_for_each(|it| check_answer(world, at, it, &web(at, it)?))
        };
        thread::scope(|scope| {
            let running = observers.iter_mut().enumerate().filter(|(at, _)| world.hosts[*at].responds());
            let threads: Vec<_> = running.map(|(at, it)| scope.spawn(move || check(at, it))).collect();
            threads.into_iter().try_for_each(|thread| thread.join().unwrap())
        })
    });
}

/// Checks that all agents and datacenters have found each other, and that all servers vote.
fn check_members(world: &mut World) {
    world.wait("all members", |world| {
        for (at, host) in world.hosts.iter().enumerate() {
            let compare = |path: &str, is_counted: fn(&Value) -> bool, expected: Vec<usize>| {
                let response = world.api(at).get(path)?;
                let list = response.get("Servers").unwrap_or(&response).as_array().into_iter().flatten();
                let name = |member: &Value| Some(member["Name"].as_str()?.split('.').next()?.to_string());
                let found: BTreeSet<String> =
                    list.filter(|member| is_counted(member)).filter_map(name).collect();
                let expected = expected.iter().map(|at| world.hosts[*at].name.clone()).collect();
                if found == expected { Ok(()) } else { Err(format!("{path} at {} has {found:?}", host.name)) }
            };
            let is_alive = |member: &Value| member["Status"] == 1;
            compare("/v1/agent/members", is_alive, world.agents(&host.datacenter))?;
            if host.is_server {
                compare(
                    "/v1/agent/members?wan=1",
                    is_alive,
                    DATACENTERS.map(|dc| world.servers(dc)).concat(),
                )?;
                let votes = |server: &Value| server["Voter"] == true;
                compare("/v1/operator/autopilot/health", votes, world.servers(&host.datacenter))?;
            }
        }
        Ok(())
    });
}

/// Checks that each agent answers with the healthy instances of the catalog, in both datacenters.
fn check_replicas(world: &mut World) {
    world.wait("equal replicas", |world| {
        for (datacenter, service) in
            DATACENTERS.iter().flat_map(|dc| ["web", "fixed", "flux", "kept", "secret"].map(|s| (dc, s)))
        {
            let healthy = world
                .api(0)
                .get(&format!("/v1/health/service/{service}?passing&consistent&dc={datacenter}"))?;
            let address = |instance: &Value| instance["Node"]["Address"].as_str()?.parse::<Ipv4Addr>().ok();
            let healthy: BTreeSet<_> = healthy.as_array().into_iter().flatten().filter_map(address).collect();
            for (at, host) in world.hosts.iter().enumerate() {
                let expected = if service == "secret" && at % 2 == 1 { &BTreeSet::new() } else { &healthy };
                let answer = host.api.resolve(&format!("{service}.service.{datacenter}.consul"))?;
                if answer.is_stale || answer.addresses != *expected {
                    return Err(format!(
                        "{} returns {answer:?} for {service} in {datacenter}, expected {expected:?}",
                        host.name
                    ));
                }
            }
        }
        Ok(())
    });
}

/// Checks that no confirmed write is lost.
fn check_kept(world: &mut World, kept: &[Kept]) {
    let lists: BTreeSet<(&str, &str)> = kept.iter().map(|write| (&*write.datacenter, write.list)).collect();
    for (datacenter, list) in lists {
        let api = world.api(world.servers(datacenter)[0]);
        let objects = world.wait(list, |_| api.get(list)).to_string();
        for write in kept.iter().filter(|write| (&*write.datacenter, write.list) == (datacenter, list)) {
            assert!(objects.contains(&write.name), "{} is missing in {list} of {datacenter}", write.name);
        }
    }
}
