//! Two secured datacenters go through faults that a seed selects, while clients use all agents and a secondary DNS server
//! transfers the zone. Then everything must heal.

mod clients;
mod expected;
mod fault;
mod records;
mod reports;
mod secondary;
pub mod sizes;
mod storm;
mod tokens;
pub mod verdict;

use std::{collections::BTreeSet, net::Ipv4Addr, sync::atomic::Ordering, time::Duration};

use fastrand::Rng;
use serde_json::Value;

use self::{
    clients::{Client, FIXED, Kept, Round},
    expected::{can_write, check_answer, is_wrong},
    fault::Fault,
    secondary::Secondary,
    sizes::Sizes,
    tokens::User,
    verdict::{Observer, check_green},
};
use crate::{
    simulator::seed,
    support::system::{say, thread},
    world::{Host, PRIMARY, Size, World},
    writes,
};

scenarios![faults: 0..fault::KINDS as u64, storm: 0..2, short_storm_in_one_datacenter: 0..4, leader_without_a_vote: 1820..1821, late_write_of_a_failure: 2763..2764];

const TWO_DATACENTERS: &[Size] = &[(3, 2), (3, 1)];
/// With the default intervals, gossip between datacenters would need a minute for each fault.
const CONFIG: &str = r#"gossip_wan { probe_interval = "1s", probe_timeout = "500ms", suspicion_mult = 4 }"#;

/// Consecutive seeds go through all kinds of faults.
fn faults() {
    run(TWO_DATACENTERS, Records::On, |world, random| {
        let leaders = [PRIMARY, "dc2"].map(|datacenter| world.leader(datacenter));
        fault::select(random, seed() as usize, world, leaders)
    });
}

fn storm() {
    run(TWO_DATACENTERS, Records::Off, |_, random| vec![Fault::Storm(random.usize(10..40))]);
}

/// With few hosts, the faults often hit a majority. A seed is also cheaper.
fn short_storm_in_one_datacenter() {
    run(&[(3, 1)], Records::Off, |_, random| vec![Fault::Storm(random.usize(5..20))]);
}

/// With this seed, a leader loses its vote. It must not send heartbeats to itself, which would never end.
fn leader_without_a_vote() {
    short_storm_in_one_datacenter();
}

/// With this seed, a leader loses its majority for a moment, and a failure is applied after the member has returned.
fn late_write_of_a_failure() {
    short_storm_in_one_datacenter();
}

/// Whether the agents make backups and write audit logs.
#[derive(Clone, Copy, PartialEq)]
enum Records {
    On,
    Off,
}

fn run(sizes: &[Size], records: Records, select: fn(&mut World, &mut Rng) -> Vec<Fault>) {
    let mut random = Rng::with_seed(seed());
    let has_automatic_certificates = random.u8(..3) == 0;
    let prepare = |host: &mut Host| {
        let transfers =
            (host.is_server && host.datacenter == PRIMARY).then(|| secondary::configure(&host.folder));
        host.config = format!("{CONFIG}\n{}", transfers.unwrap_or_default());
        host.has_automatic_certificates = has_automatic_certificates;
        (records == Records::On).then(|| records::configure(host));
    };
    World::run_with(sizes, prepare, |world| {
        let secondary =
            Secondary::start(world.servers(PRIMARY).into_iter().map(|at| world.api(at)).collect());
        for datacenter in world.datacenters() {
            let api = world.api(world.servers(&datacenter)[0]);
            world.wait("a fixed service", |_| api.put("/v1/catalog/register", FIXED));
        }
        check_replicas(world);
        check_secondary(world, &secondary);
        let (sizes, faults) = (Sizes::read(world), select(world, &mut random));
        let names = Vec::from_iter(world.hosts.iter().map(|host| &host.name).enumerate());
        say(&format!("the hosts are {names:?}; auto_encrypt: {has_automatic_certificates}"));
        say(&format!("the faults are {faults:?}"));
        let kept = run_round(world, &faults, &secondary, random.fork());
        if records == Records::On {
            records::check_backups(world);
            records::check_audit_logs(world, &kept);
        }
        Sizes::read(world)
            .check_growth(&sizes, 1.0, 30.0, |name| ["tasks", "sockets", "files"].contains(&name));
    });
}

/// Begins and ends faults, and checks everything. Returns the confirmed writes that must not be lost.
fn run_round(world: &mut World, faults: &[Fault], secondary: &Secondary, mut random: Rng) -> Vec<Kept> {
    let round = Round::new();
    // The servers could learn the serial only from a secondary that signs its responses.
    let goes_back = faults.iter().any(|fault| matches!(fault, Fault::RollBack(hosts) if hosts.len() > 1));
    goes_back.then(|| secondary.allow_repeated_serials());
    let losing: Vec<String> = faults.iter().filter_map(|fault| fault.loses_writes(world)).collect();
    let snapshots: Vec<_> = faults.iter().map(|fault| fault.prepare(world)).collect();
    let uses_token = |user: User| faults.iter().filter_map(Fault::of_token).any(|fault| fault.user == user);
    thread::scope(|scope| {
        for (at, host) in world.hosts.iter().enumerate() {
            let others = world.agents(&host.datacenter).into_iter().map(|at| world.api(at)).collect();
            let (datacenter, random) = (host.datacenter.clone(), random.fork());
            let client = Client {
                round: &round,
                datacenter,
                datacenters: world.datacenters().len(),
                api: host.api,
                others,
                loses_rights: uses_token(User::Agent(at)),
                // Each datacenter has one busy client.
                pause: Duration::from_millis(if at == world.clients(&host.datacenter)[0] {
                    200
                } else {
                    2000
                }),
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
        // No rule says what works in a storm.
        if !matches!(faults, [Fault::Storm(_)]) {
            check_writes(world, false);
            check_answers(world, faults);
            reports::check_in_outage(world, faults);
            // These writes wait for their copies in the secondary datacenter.
            if !uses_token(User::Replication) {
                check_writes(world, true);
            }
        }
        say("the faults end");
        faults.iter().for_each(|fault| fault.end(world));
        world.network.heal();
        check_green(world);
        check_members(world);
        reports::check_ended(world);
        check_answers(world, &[]);
        check_writes(world, false);
        round.is_over.store(true, Ordering::Relaxed);
    });
    if goes_back {
        secondary.forget();
    }
    check_secondary(world, secondary);
    check_replicas(world);
    let is_spared = |datacenter: &str| !losing.iter().any(|losing| losing == datacenter);
    let kept =
        Vec::from_iter(round.kept.lock().unwrap().drain(..).filter(|write| is_spared(&write.datacenter)));
    check_kept(world, &kept);
    let operations: usize =
        world.datacenters().iter().filter(|dc| is_spared(dc)).map(|dc| round.check_histories(dc)).sum();
    assert!(operations > 0, "no client has used a key or a lock");
    let wrong_answers = round.wrong_answers.lock().unwrap();
    assert_eq!(wrong_answers.iter().find(|(datacenter, _)| is_spared(datacenter)), None);
    say(&format!("{} writes are kept, and {operations} operations are linearizable", kept.len()));
    kept
}

/// Checks that every kind of write works through two random agents that reach a majority with disk space. Without `is_thorough`,
/// it leaves out the kinds that wait for anti-entropy or for the copying of ACLs.
fn check_writes(world: &mut World, is_thorough: bool) {
    let scopes = |at: usize| {
        let (host, mut scopes) = (&world.hosts[at], vec!["datacenter"]);
        scopes.extend((is_thorough && !host.is_disk_exhausted && !host.lacks_rights).then_some("agent"));
        scopes.extend((is_thorough && can_write(world, at, PRIMARY)).then_some("primary"));
        scopes.extend((is_thorough && can_write(world, at, PRIMARY)).then_some("mesh"));
        can_write(world, at, &host.datacenter).then_some((at, scopes))
    };
    let agents = fastrand::choose_multiple(world.all().into_iter().filter_map(scopes), 2);
    for name in ["mesh", "primary", "agent", "datacenter"] {
        let mut pending: Vec<_> = agents.iter().map(|(at, scopes)| (*at, scopes.contains(&name))).collect();
        world.wait(&format!("every write of the scope {name}"), |world| {
            let send = |(at, is_pending): &mut (usize, bool)| {
                if *is_pending && let Err(error) = writes::send_all(world.api(*at), name) {
                    assert!(!error.contains("older version"), "{error}");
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
            let of_web = world.datacenters().iter().find_map(|datacenter| {
                let answer = web(at, datacenter).ok().filter(|it| is_wrong(world, datacenter, it))?;
                Some(format!("it returns {answer:?} for {datacenter}"))
            });
            of_web.or_else(|| faults.iter().find_map(|fault| fault.of_token()?.wrong_answer(world, at)))
        };
        let check = |at: usize, observer: &mut Observer| {
            observer.check(world, at, || wrong_answer(at))?;
            world.datacenters().iter().try_for_each(|it| check_answer(world, at, it, &web(at, it)?))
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
                    world.datacenters().iter().flat_map(|dc| world.servers(dc)).collect(),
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
        for (datacenter, service) in world
            .datacenters()
            .iter()
            .flat_map(|dc| ["web", "fixed", "flux", "kept", "secret"].map(|s| (dc, s)))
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

/// Checks that the secondary DNS server has the instances of the primary datacenter.
fn check_secondary(world: &mut World, secondary: &Secondary) {
    world.wait("a current secondary DNS server", |world| {
        ["web", "fixed", "flux", "kept"].iter().try_for_each(|service| {
            let name = format!("{service}.service.consul.");
            match (secondary.resolve(&name), world.api(0).resolve(&name)?.addresses) {
                (found, expected) if found == expected => Ok(()),
                (found, expected) => Err(format!(
                    "it has {found:?} for {name} at the serial {:?}, expected {expected:?}",
                    secondary.serial()
                )),
            }
        })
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
