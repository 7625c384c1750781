//! Faults of tokens: an operator deletes one that is in use, or takes its rights away.

use std::net::Ipv4Addr;

use serde_json::{Value, json};

use crate::{
    support::security::ROOT,
    world::{PRIMARY, World, accessor, token},
};

#[derive(Clone, Debug)]
pub struct TokenFault {
    pub user: User,
    /// Whether the token is deleted. Otherwise it loses its rights.
    pub is_deleted: bool,
}

/// What uses the token. The numbers are hosts.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum User {
    /// An agent uses it for its node, for DNS and for the service `web`.
    Agent(usize),
    /// The service `job` of this host, which dies during the fault.
    Service(usize),
    /// The servers of the secondary datacenter copy with it. Another token is deleted during the fault.
    Replication,
}

const SECONDARY: &str = "dc2";
/// The secret of the token for the service or for replication.
const SECRET: &str = "00000000-0000-4000-8000-100000099998";
/// The secret of the token whose deletion does not reach the secondary datacenter.
const REVOKED: &str = "00000000-0000-4000-8000-100000099999";

impl TokenFault {
    pub fn prepare(&self, world: &mut World) {
        match self.user {
            User::Agent(_) => {}
            User::Service(at) => {
                write(world, &self.token(world));
                let job = json!({"Name": "job", "Check": {"TTL": "1h", "Status": "passing"}}).to_string();
                world.wait("the service job", |world| {
                    world.api(at).send_as(SECRET, "PUT", "/v1/agent/service/register", job.as_bytes())
                });
                wait_for_job(world, at, true);
            }
            User::Replication => {
                write(world, &self.token(world));
                write(world, &token(REVOKED, json!({})));
                replicate_with(world, SECRET);
                world.wait("the copy of a token", |world| {
                    let agents = world.agents(SECONDARY);
                    expect(agents.iter().all(|at| accepts(world, *at, REVOKED)))
                });
            }
        }
    }

    pub fn begin(&self, world: &mut World) {
        let secret = self.token(world)["SecretID"].as_str().unwrap().to_string();
        match self.is_deleted {
            true => delete(world, &secret),
            false => write(world, &token(&secret, json!({}))),
        }
        match self.user {
            User::Agent(at) => {
                world.hosts[at].lacks_rights = true;
                world.wait("the loss of the rights", |world| {
                    let answer = world.api(at).resolve("web.service.consul")?;
                    expect(answer.is_stale || answer.addresses.is_empty())
                });
            }
            User::Service(at) => {
                // A secondary datacenter receives the change later.
                let datacenter = world.hosts[at].datacenter.clone();
                let path = format!("/v1/acl/token/{}", accessor(SECRET));
                world.wait("the copy of the change", |world| {
                    let token = world.api(world.servers(&datacenter)[0]).get(&path);
                    expect(
                        token
                            .map_or_else(|it| it.contains("not found"), |it| !it.to_string().contains("job")),
                    )
                });
                world.wait("a failed check", |world| {
                    world.api(at).put("/v1/agent/check/fail/service:job", "")
                });
            }
            User::Replication if world.hosts[0].is_invited => {
                // The link between invited datacenters needs no token.
                delete(world, REVOKED);
                wait_for_deletion(world);
            }
            User::Replication => {
                // The secondary datacenter may copy one further change, with the request that was already waiting.
                world.wait("a failed copy", |world| {
                    let status = world.api(world.servers(SECONDARY)[0]).get("/v1/acl/replication")?;
                    let has_failed = status["LastError"].as_str() >= status["LastSuccess"].as_str();
                    has_failed.then_some(()).ok_or(status.to_string())
                });
                delete(world, REVOKED);
            }
        }
    }

    /// Returns what an agent gets wrong because of this fault, apart from the service `web`.
    pub fn wrong_answer(&self, world: &World, at: usize) -> Option<String> {
        match self.user {
            User::Agent(_) => None,
            User::Service(host) => {
                let is_near = world.hosts[at].datacenter == world.hosts[host].datacenter;
                (is_near && !job(world, at, host).ok()?.is_empty()).then(|| "a dead service is in DNS".into())
            }
            User::Replication => accepts(world, at, REVOKED).then(|| "a deleted token is valid".into()),
        }
    }

    pub fn end(&self, world: &mut World) {
        if let User::Service(at) = self.user {
            // The agent removes the dead instance with its own token.
            wait_for_job(world, at, false);
        }
        write(world, &self.token(world));
        match self.user {
            User::Agent(at) => world.hosts[at].lacks_rights = false,
            User::Service(at) => {
                world.wait("a passed check", |world| {
                    world.api(at).put("/v1/agent/check/pass/service:job", "")
                });
                wait_for_job(world, at, true);
                world.wait("the end of job", |world| {
                    world.api(at).put("/v1/agent/service/deregister/job", "")
                });
            }
            User::Replication => wait_for_deletion(world),
        }
    }

    /// Returns the token with all its rights.
    fn token(&self, world: &World) -> Value {
        match self.user {
            User::Agent(at) => world.token_of(at),
            User::Service(_) => token(SECRET, json!({"ServiceIdentities": [{"ServiceName": "job"}]})),
            User::Replication => token(SECRET, json!({"Policies": [{"Name": "global-management"}]})),
        }
    }
}

/// Creates or changes a token.
fn write(world: &mut World, token: &Value) {
    let (api, body) = (world.api(world.servers(PRIMARY)[0]), token.to_string());
    let path = format!("/v1/acl/token/{}", token["AccessorID"].as_str().unwrap());
    world.wait("a token", |_| api.put(&path, &body).or_else(|_| api.put("/v1/acl/token", &body)));
}

fn delete(world: &mut World, secret: &str) {
    let (api, path) = (world.api(world.servers(PRIMARY)[0]), format!("/v1/acl/token/{}", accessor(secret)));
    world.wait("the deletion of a token", |_| match api.send("DELETE", &path, "") {
        Err(error) if !error.contains("not found") && !error.contains("Cannot find") => Err(error),
        _ => Ok(()),
    });
}

fn replicate_with(world: &mut World, secret: &str) {
    let body = json!({"Token": secret}).to_string();
    for at in world.servers(SECONDARY) {
        let set = |world: &World| {
            world.api(at).send_as(ROOT, "PUT", "/v1/agent/token/replication", body.as_bytes())
        };
        world.wait("the token for replication", set);
    }
}

fn wait_for_deletion(world: &mut World) {
    world.wait("the copy of a deletion", |world| {
        expect(world.all().into_iter().all(|at| !accepts(world, at, REVOKED)))
    });
}

fn accepts(world: &World, at: usize, secret: &str) -> bool {
    world.api(at).send_as(secret, "GET", "/v1/acl/token/self", b"").is_ok()
}

/// Returns the addresses that an agent has for the service `job` in the datacenter of `host`.
fn job(world: &World, at: usize, host: usize) -> Result<Vec<Ipv4Addr>, String> {
    let answer = world.api(at).resolve(&format!("job.service.{}.consul", world.hosts[host].datacenter))?;
    Ok(answer.addresses.into_iter().collect())
}

fn wait_for_job(world: &mut World, host: usize, is_alive: bool) {
    let expected = Vec::from_iter(is_alive.then_some(world.hosts[host].address));
    world.wait(&format!("{expected:?} for the service job"), |world| {
        world.all().into_iter().try_for_each(|at| match job(world, at, host)? {
            found if found == expected => Ok(()),
            found => Err(format!("{} returns {found:?}", world.hosts[at].name)),
        })
    });
}

fn expect(condition: bool) -> Result<(), String> {
    condition.then_some(()).ok_or("it has not happened".into())
}
