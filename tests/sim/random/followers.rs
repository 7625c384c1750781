//! Clients that follow `web` at one agent, with blocking queries or over gRPC. They must notice changes after the faults.

use std::{
    collections::BTreeSet,
    net::Ipv4Addr,
    sync::{Arc, Mutex},
    time::Duration,
};

use serde_json::Value;

use super::services;
use crate::{
    api::{Answer, Api},
    grpc_client::GrpcClient,
    support::{exchange, index_in, security::ROOT, system::thread},
    world::World,
};

#[derive(Clone, Copy, Debug)]
pub enum Kind {
    BlockingQueries,
    Grpc,
}

/// A thread that follows until the scenario ends.
pub struct Follower {
    at: usize,
    kind: Kind,
    seen: Seen,
}

type Seen = Arc<Mutex<BTreeSet<Ipv4Addr>>>;

pub const GRPC_CONFIG: &str = "ports { grpc = 8502 }";
const NAME: &str = "web.service.consul";
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// The time in which a follower must see a stopped instance. Its blocking queries wait longer.
const CHANGE_MAX: Duration = Duration::from_secs(10);

impl Follower {
    pub fn start(world: &World, at: usize, kind: Kind) -> Follower {
        let (api, seen) = (world.api(at), Seen::default());
        let shared = seen.clone();
        thread::spawn(move || {
            loop {
                match kind {
                    Kind::BlockingQueries => send_blocking_queries(api, &shared),
                    Kind::Grpc => follow_stream(api, &shared),
                }
                thread::park_timeout(RETRY_PAUSE);
            }
        });
        Follower { at, kind, seen }
    }
}

/// Checks that all followers have the healthy instances, also after one of them has stopped.
pub fn check_followers(world: &mut World, followers: &[Follower]) {
    if followers.is_empty() {
        return;
    }
    let compare = |world: &World| {
        followers.iter().try_for_each(|Follower { at, kind, seen }| {
            let hosts = world.agents(&world.hosts[*at].datacenter).into_iter().map(|at| &world.hosts[at]);
            let expected: BTreeSet<_> =
                hosts.filter(|host| services::is_running(host.api)).map(|host| host.address).collect();
            match &*seen.lock().unwrap() {
                seen if *seen == expected => Ok(()),
                seen => {
                    Err(format!("{kind:?} at {} have {seen:?}, expected {expected:?}", world.hosts[*at].name))
                }
            }
        })
    };
    world.wait("current followers", compare);
    let deadline = std::mem::replace(&mut world.deadline, CHANGE_MAX);
    for is_running in [false, true] {
        world
            .datacenters()
            .iter()
            .for_each(|name| services::set_running(world.api(world.agents(name)[0]), is_running));
        world.wait("a change at the followers", compare);
    }
    world.deadline = deadline;
}

/// Sends blocking queries until one fails.
fn send_blocking_queries(api: Api, seen: &Seen) {
    let mut index = 0;
    loop {
        let path = format!("/v1/health/service/web?passing&token={ROOT}&wait=25s&index={index}");
        let Ok((head, body)) = exchange(api.http(), "GET", &path, "") else { return };
        let Ok(instances) = serde_json::from_str::<Vec<Value>>(&body) else { return };
        let address =
            |instance: &Value| instance["Node"]["Address"].as_str().unwrap().parse::<Ipv4Addr>().unwrap();
        *seen.lock().unwrap() = instances.iter().map(address).collect();
        // Consul's clients start again if the index goes back.
        index = Some(index_in(&head)).filter(|next| *next >= index).unwrap_or(0);
    }
}

/// Follows one stream until it ends.
fn follow_stream(api: Api, seen: &Seen) {
    let Ok(mut client) = GrpcClient::try_follow(api.0, &[NAME]) else { return };
    while !client.has_ended {
        let responses = client.responses;
        client.receive_until(Duration::from_secs(60), |client| client.responses > responses);
        if let Some(groups) = client.endpoints.get(NAME) {
            *seen.lock().unwrap() = addresses_in(groups);
        }
    }
}

/// Checks that a new gRPC client gets the same instances for a name as a DNS client.
pub fn compare_with_grpc(api: Api, name: &str, answer: &Answer) -> Result<(), String> {
    let mut client = GrpcClient::try_follow(api.0, &[name]).map_err(|error| error.to_string())?;
    client.receive_until(Duration::from_secs(5), |client| client.endpoints.contains_key(name));
    let found = client.endpoints.get(name).map(|groups| addresses_in(groups)).unwrap_or_default();
    if found == answer.addresses {
        Ok(())
    } else {
        Err(format!("gRPC has {found:?} for {name}, and DNS {answer:?}"))
    }
}

fn addresses_in(groups: &str) -> BTreeSet<Ipv4Addr> {
    groups.split(' ').filter_map(|word| word.split_once(':')?.0.parse().ok()).collect()
}
