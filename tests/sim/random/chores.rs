//! What operators and other programs change while the faults last. Each change must have arrived in the end.

use std::{fs, path::PathBuf};

use base64::{Engine, prelude::BASE64_STANDARD};
use fastrand::Rng;
use serde_json::json;

use crate::{
    api::Api,
    recorded::{Recorded, SERVICES, SLICES, container, service, slice},
    world::{Host, PRIMARY, World},
};

pub enum Chore {
    /// Files of the configuration change, and the agents reload them.
    Reloads {
        /// The API and the file of each host, and the last number that it has confirmed.
        hosts: Vec<(Api, PathBuf, u32)>,
        number: u32,
    },
    /// The gossip key is replaced.
    Key { agents: Vec<Api>, is_used: bool },
    /// A container and the pods of a Kubernetes service start and stop.
    Sources { recorded: Recorded, pods: usize, has_container: bool },
}

const KEYRING: &str = "/v1/operator/keyring";
const NEW_KEY: [u8; 32] = [7; 32];

/// Returns the configuration with which the primary datacenter follows the recorded sources.
pub fn configure_sources(recorded: &Recorded, host: &Host) -> String {
    match host.datacenter == PRIMARY {
        true if host.is_server => recorded.as_cluster(""),
        true if host.name.ends_with("c1") => recorded.as_engine(),
        _ => String::new(),
    }
}

impl Chore {
    pub fn reloads(world: &World) -> Chore {
        let hosts = world.hosts.iter().map(|host| (host.api, host.folder.join("meta.hcl"), 0));
        Chore::Reloads { hosts: hosts.collect(), number: 0 }
    }

    /// Installs a new key at all agents.
    pub fn key(world: &mut World) -> Chore {
        world.wait("a new key", |world| world.api(0).send("POST", KEYRING, &new_key()));
        Chore::Key { agents: world.hosts.iter().map(|host| host.api).collect(), is_used: false }
    }

    pub fn sources(recorded: Recorded) -> Chore {
        recorded.apply(SERVICES, "ADDED", service("pods"));
        recorded.apply(SLICES, "ADDED", slice("pods", &[]));
        Chore::Sources { recorded, pods: 0, has_container: false }
    }

    /// Makes one change. It may fail.
    pub fn step(&mut self, random: &mut Rng) {
        match self {
            Chore::Reloads { hosts, number } => {
                let at = random.usize(..hosts.len());
                let (api, file, confirmed) = &mut hosts[at];
                *number += 1;
                fs::write(file, format!(r#"node_meta {{ number = "{number}" }}"#)).unwrap();
                if api.put("/v1/agent/reload", "").is_ok() {
                    *confirmed = *number;
                }
            }
            Chore::Key { agents, is_used } => {
                *is_used = *is_used || agents[random.usize(..agents.len())].put(KEYRING, &new_key()).is_ok();
            }
            Chore::Sources { recorded, pods, has_container } => {
                let are_ready = [(); 3].map(|()| random.bool());
                recorded.apply(SLICES, "MODIFIED", slice("pods", &are_ready));
                *pods = are_ready.into_iter().filter(|is_ready| *is_ready).count();
                *has_container = random.bool();
                recorded.put_container(
                    "box",
                    has_container.then(|| container("box")),
                    if *has_container { "start" } else { "destroy" },
                );
            }
        }
    }

    /// Completes the chore after the faults, and checks its result.
    pub fn finish(&self, world: &mut World) {
        match self {
            Chore::Reloads { hosts, .. } => world.wait("the reloaded settings", |world| {
                hosts.iter().zip(&world.hosts).try_for_each(|((api, _, confirmed), host)| {
                    let node = api.get(&format!("/v1/catalog/node/{}", host.name))?;
                    let number =
                        node["Node"]["Meta"]["number"].as_str().map_or(0, |text| text.parse().unwrap());
                    if number >= *confirmed {
                        Ok(())
                    } else {
                        Err(format!("{} has {number}, expected {confirmed}", host.name))
                    }
                })
            }),
            Chore::Key { .. } => {
                world.wait("the use of the new key", |world| world.api(0).put(KEYRING, &new_key()));
                world.wait("the removal of the old key", |world| {
                    let pools = world.api(0).get(KEYRING)?;
                    let mut keys = pools
                        .as_array()
                        .unwrap()
                        .iter()
                        .flat_map(|pool| pool["Keys"].as_object().unwrap().keys());
                    let Some(old) = keys.find(|key| !new_key().contains(*key)) else { return Ok(()) };
                    world.api(0).send("DELETE", KEYRING, &json!({"Key": old}).to_string())?;
                    Err(pools.to_string())
                });
            }
            Chore::Sources { pods, has_container, .. } => {
                for (service, count) in [("pods", *pods), ("box", usize::from(*has_container))] {
                    world.wait(&format!("{count} instances of {service}"), |world| {
                        world.hosts.iter().try_for_each(|host| {
                            match host.api.resolve(&format!("{service}.service.{PRIMARY}.consul"))? {
                                answer if answer.addresses.len() == count => Ok(()),
                                answer => Err(format!("{} returns {answer:?}", host.name)),
                            }
                        })
                    });
                }
            }
        }
    }
}

fn new_key() -> String {
    json!({"Key": BASE64_STANDARD.encode(NEW_KEY)}).to_string()
}
