//! The rules for writes, members and copies. Each waits until it holds, and fails the seed at the deadline.

use std::{collections::BTreeSet, fs, net::Ipv4Addr};

use hickory_proto::op::ResponseCode;
use serde_json::Value;

use super::{
    clients::Kept,
    expected::check_answer,
    facts::{Facts, Role},
    fault::Fault,
    followers::compare_with_grpc,
    model::LIMIT,
    role::Course,
    secondary::Secondary,
    verdict::Observer,
};
use crate::{
    api::{Answer, Api},
    exceptions::Exception,
    simulator::now,
    support::{
        run,
        system::{say, thread},
    },
    world::{PRIMARY, World},
    writes,
};
use lictor_admission::host::{SECRETS_FILE, Stored};

/// Checks that every kind of write works through two random agents that reach a majority with disk space. Without `is_thorough`,
/// it leaves out the kinds that wait for anti-entropy or for the copying of ACLs.
pub fn check_writes(world: &mut World, is_thorough: bool) {
    check_writes_with_role(world, is_thorough, Course::Stays);
}

/// Works like [`check_writes`] while the primary role may be in another datacenter.
pub fn check_writes_with_role(world: &mut World, is_thorough: bool, role: Course) {
    let facts = Facts::of(world);
    let scopes = |at: usize| {
        let (host, mut scopes) = (&world.hosts[at], vec!["datacenter"]);
        let can_save = !host.is_disk_exhausted && !facts.hosts[at].has_sick_disk;
        scopes.extend((is_thorough && can_save && !host.lacks_rights).then_some("agent"));
        if is_thorough && role.allows_global_writes(&facts, at) {
            scopes.extend(["primary", "mesh"]);
        }
        facts.can_write(at, &host.datacenter).then_some((at, scopes))
    };
    let agents = fastrand::choose_multiple(world.all().into_iter().filter_map(scopes), 2);
    for name in ["mesh", "primary", "agent", "datacenter"] {
        let mut pending: Vec<_> = agents.iter().map(|(at, scopes)| (*at, scopes.contains(&name))).collect();
        let start = now();
        let is_for_primary = ["mesh", "primary"].contains(&name);
        world.wait(&format!("every write of the scope {name}"), |world| {
            let send = |(at, is_pending): &mut (usize, bool)| {
                if *is_pending && let Err(error) = writes::send_all(world.api(*at), name) {
                    assert!(!error.contains("older version"), "{error}");
                    if !(is_for_primary && excuse_blocked_server(&facts, *at, PRIMARY, start, &error)) {
                        return Err(format!("through {}: {error}", world.hosts[*at].name));
                    }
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

/// Checks that each agent knows which hosts live, or marks its responses as stale if it cannot know. If a fault of a token
/// causes a wrong result, the status must say so. With `changes_keys`, the gossip keys change during the faults.
pub fn check_answers(world: &mut World, faults: &[Fault], changes_keys: bool) {
    let absence = faults.iter().find_map(|fault| allowed_absence(fault, faults, changes_keys));
    let mut observers: Vec<Observer> = world.hosts.iter().map(|_| Observer::default()).collect();
    let start = now();
    world.wait("right answers", |world| {
        let facts = Facts::of(world);
        let has_unwritten_failure =
            world.all().into_iter().any(|at| world.hosts[at].lacks_rights && !facts.hosts[at].serves);
        let wrong_result =
            |at: usize| faults.iter().find_map(|fault| fault.of_token()?.wrong_answer(world, at));
        let check = |at: usize, observer: &mut Observer| {
            let host = &world.hosts[at];
            observer.check(world, at, || wrong_result(at))?;
            if Exception::LacksRights.excuses(host.lacks_rights)
                || Exception::ExitAfterFailedSync.excuses(facts.hosts[at].may_exit)
                || Exception::NoDescriptors.excuses(!world.network.machine(at).has_free_descriptors())
                || Exception::DeniedWrite.excuses(has_unwritten_failure)
            {
                return Ok(());
            }
            let checked = world.datacenters().iter().try_for_each(|datacenter| {
                let judge = |answer: &Answer| {
                    let result = check_answer(&facts, at, datacenter, answer);
                    let Some((absent, exception)) = absence.filter(|_| result.is_err()) else {
                        return result;
                    };
                    let mut completed = answer.clone();
                    completed.addresses.insert(facts.hosts[absent].address);
                    let lacks_only_it = check_answer(&facts, at, datacenter, &completed).is_ok();
                    if exception.excuses(lacks_only_it) { Ok(()) } else { result }
                };
                let name = format!("web.service.{datacenter}.consul");
                let answer = host.api.resolve(&name)?;
                judge(&answer)?;
                compare_with_grpc(host.api, &name, &answer)?;
                // The token of the test belongs to the primary datacenter.
                if [datacenter, PRIMARY].iter().any(|name| !facts.can_write(at, name)) {
                    return Ok(());
                }
                if Exception::HeldBackFailure.excuses(facts.holds_back_failures(datacenter)) {
                    return Ok(());
                }
                let instances = match passing_instances(host.api, datacenter) {
                    Err(error) if excuse_blocked_server(&facts, at, datacenter, start, &error) => {
                        return Ok(());
                    }
                    result => result?,
                };
                judge(&instances).map_err(|error| format!("over HTTP, {error}"))
            });
            checked.map_err(|error| format!("{}: {error}", host.name))
        };
        thread::scope(|scope| {
            let running = observers.iter_mut().enumerate().filter(|(at, _)| facts.hosts[*at].responds);
            let threads: Vec<_> = running.map(|(at, it)| scope.spawn(move || check(at, it))).collect();
            threads.into_iter().try_for_each(|thread| thread.join().unwrap())
        })
    });
}

/// Returns the living host that one of the `faults` may keep out of the catalog, because it cannot connect to a server.
fn allowed_absence(fault: &Fault, faults: &[Fault], changes_keys: bool) -> Option<(usize, Exception)> {
    let boots = |at: usize| faults.iter().any(|other| matches!(other, Fault::Boot(host, _) if *host == at));
    match *fault {
        Fault::NoDescriptors(at) if changes_keys => Some((at, Exception::HostMissesNewKey)),
        Fault::BlockPort(at, 8300) | Fault::LoseLargePackets(at) if boots(at) => {
            Some((at, Exception::ReportOnlyRemoves))
        }
        _ => None,
    }
}

/// Returns whether the requests of a client agent for another datacenter may fail, because one of its servers cannot open
/// connections. They must have been tried for 30 s since `start`.
fn excuse_blocked_server(facts: &Facts, at: usize, datacenter: &str, start: u64, error: &str) -> bool {
    let host = &facts.hosts[at];
    let is_forwarded = host.role == Role::ClientAgent && host.datacenter != datacenter;
    let has_blocked_server =
        facts.servers(&host.datacenter).any(|server| facts.hosts[server].lacks_connections);
    let is_refused = error.contains(": 40");
    let applies = is_forwarded && has_blocked_server && !is_refused && start + LIMIT <= now();
    if applies {
        say(&format!("host {at} keeps a blocked server: {error}"));
    }
    Exception::ClientKeepsBlockedServer.excuses(applies)
}

/// Returns the instances of `web` that a client of the HTTP API would use.
fn passing_instances(api: Api, datacenter: &str) -> Result<Answer, String> {
    let entries = api.get(&format!("/v1/health/service/web?passing&dc={datacenter}"))?;
    let address = |entry: &Value| entry["Node"]["Address"].as_str().unwrap().parse().unwrap();
    let addresses = entries.as_array().unwrap().iter().map(address).collect();
    Ok(Answer { code: ResponseCode::NoError, addresses, is_stale: false })
}

/// Checks that all agents and datacenters have found each other, and that all servers except read replicas vote.
pub fn check_members(world: &mut World) {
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
                let mut voters = world.servers(&host.datacenter);
                voters.retain(|at| !world.hosts[*at].is_read_replica);
                compare(
                    "/v1/agent/members?wan=1",
                    is_alive,
                    world.datacenters().iter().flat_map(|dc| world.servers(dc)).collect(),
                )?;
                let votes = |server: &Value| server["Voter"] == true;
                compare("/v1/operator/autopilot/health", votes, voters)?;
            }
        }
        Ok(())
    });
}

/// Checks that each invited host serves HTTPS with a certificate for its name, from the authority that it trusts.
pub fn check_https(world: &mut World) {
    for at in world.all().into_iter().filter(|at| world.hosts[*at].is_invited).collect::<Vec<_>>() {
        world.wait("HTTPS", |world| {
            let host = &world.hosts[at];
            let stored =
                Stored::parse(&fs::read(host.folder.join("data").join(SECRETS_FILE)).unwrap_or_default());
            let first = || fs::read_to_string(host.folder.join("keys/ca.pem")).unwrap();
            let trusted = stored.and_then(|it| it.rotated_authorities()).unwrap_or_else(first);
            fs::write(host.folder.join("trusted.pem"), trusted).unwrap();
            let mut command =
                world.cli(at, &["members", &format!("-http-addr=https://{}:8501", host.address)]);
            command.arg(format!("-tls-server-name={}.node.{}.consul", host.name, host.datacenter));
            let finished = run(command.arg("-ca-file").arg(host.folder.join("trusted.pem")));
            if finished.is_success() { Ok(()) } else { Err(format!("{}: {}", host.name, finished.text())) }
        });
    }
}

/// Checks that each agent answers with the healthy instances of the catalog, in both datacenters.
pub fn check_replicas(world: &mut World) {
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
                let is_denied = service == "secret" && at % 2 == 1 && !host.is_invited;
                let expected = if is_denied { &BTreeSet::new() } else { &healthy };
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
pub fn check_secondary(world: &mut World, secondary: &Secondary) {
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
pub fn check_kept(world: &mut World, kept: &[Kept]) {
    let lists: BTreeSet<(&str, &str)> = kept.iter().map(|write| (&*write.datacenter, write.list)).collect();
    for (datacenter, list) in lists {
        let api = world.api(world.servers(datacenter)[0]);
        let objects = world.wait(list, |_| api.get(list)).to_string();
        for write in kept.iter().filter(|write| (&*write.datacenter, write.list) == (datacenter, list)) {
            assert!(objects.contains(&write.name), "{} is missing in {list} of {datacenter}", write.name);
        }
    }
}
