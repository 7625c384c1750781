//! Runs the probes of this server with its own settings, for itself or for the leader.

use std::{
    net::IpAddr,
    sync::{Arc, Mutex},
};

use nix::sys::resource::{Resource, getrlimit};
use tokio::sync::{Semaphore, watch};

use super::stored;
use crate::servers::member::{ServerMembers, server_members};
use lictor_catalog::Text;
use lictor_check::{self as check, Definition, ExternalSettings, Guard, GuardedProber, GuardedResult};
use lictor_gossip::Members;
use lictor_io::mutex::lock;
use lictor_rpc::{ProbeRequest, ProbeResponse};

/// What the probes of a server need to know about its agent.
#[derive(Clone, Debug)]
pub struct ExternalHost {
    /// The addresses of its host.
    pub addresses: Vec<IpAddr>,
    /// The ports of its listeners.
    pub ports: Vec<u16>,
    pub output: check::Settings,
}

pub struct Prober {
    settings: watch::Sender<ExternalSettings>,
    datacenter: Text,
    state: Mutex<State>,
    guarded: GuardedProber,
    /// Maximum number of probes that run at the same time.
    pub capacity: usize,
    /// Limits the probes for the leader. Beyond it, the leader asks another server.
    for_leader: Semaphore,
}

struct State {
    host: ExternalHost,
    members: watch::Receiver<Members>,
    /// `None` if it must be computed again.
    surroundings: Option<Arc<Surroundings>>,
}

/// What follows from the settings and the members. It is kept, because there may be thousands of members.
pub struct Surroundings {
    guard: Arc<Guard>,
    output: check::Settings,
    pub servers: ServerMembers,
}

/// Maximum number of probes for hosts without an agent that run at the same time. Further ones wait.
const PROBES_MAX: usize = 16_384;
/// The tags with which members announce their ports.
const PORT_TAGS: [&str; 5] = ["port", "wan_join_port", "https_port", "grpc_port", "grpc_tls_port"];

impl Prober {
    pub fn new(datacenter: Text, members: watch::Receiver<Members>) -> Prober {
        // The checks of the agent itself may use half of the file descriptors, and clients need the rest.
        let descriptors = getrlimit(Resource::RLIMIT_NOFILE).map_or(1024, |(soft, _)| soft);
        let capacity = usize::try_from(descriptors / 4).unwrap_or(usize::MAX).clamp(1, PROBES_MAX);
        let output = check::Settings { output_bytes_max: 0, discard_output: true };
        let host = ExternalHost { addresses: Vec::new(), ports: Vec::new(), output };
        Prober {
            settings: watch::Sender::default(),
            datacenter,
            state: Mutex::new(State { host, members, surroundings: None }),
            guarded: GuardedProber::default(),
            capacity,
            for_leader: Semaphore::new(capacity),
        }
    }

    pub fn set_host(&self, host: ExternalHost) {
        let mut state = lock(&self.state);
        (state.host, state.surroundings) = (host, None);
    }

    pub fn configure(&self, settings: ExternalSettings) {
        let mut state = lock(&self.state);
        if *self.settings.borrow() != settings {
            self.settings.send_replace(settings);
            state.surroundings = None;
        }
    }

    pub fn subscribe(&self) -> watch::Receiver<ExternalSettings> {
        self.settings.subscribe()
    }

    pub fn is_on(&self) -> bool {
        !self.settings.borrow().networks.is_empty()
    }

    pub fn surroundings(&self) -> Arc<Surroundings> {
        let mut state = lock(&self.state);
        let State { host, members, surroundings } = &mut *state;
        if members.has_changed().unwrap_or(false) {
            *surroundings = None;
        }
        let compute = || {
            let members = members.borrow_and_update().clone();
            let guard = Arc::new(guard(self.settings.borrow().clone(), host, &members));
            Arc::new(Surroundings {
                guard,
                output: host.output,
                servers: server_members(&members, &self.datacenter),
            })
        };
        surroundings.get_or_insert_with(compute).clone()
    }

    pub async fn run(&self, definition: &Definition, surroundings: &Surroundings) -> GuardedResult {
        self.guarded.run(definition, surroundings.guard.clone(), surroundings.output).await
    }

    /// Repeats a probe that has failed at the leader.
    pub async fn repeat(&self, request: &ProbeRequest) -> ProbeResponse {
        let definition = stored::parse(&request.definition).filter(|_| self.is_on());
        let (Some(definition), Ok(_permit)) = (definition, self.for_leader.try_acquire()) else {
            return ProbeResponse::default();
        };
        let result = self.run(&definition, &self.surroundings()).await;
        result.of_target().map_or_else(ProbeResponse::default, |result| ProbeResponse {
            status: Some(result.status.clone()),
            output: result.output.clone(),
        })
    }
}

fn guard(settings: ExternalSettings, host: &ExternalHost, members: &Members) -> Guard {
    let mut guard = Guard { settings, ..Guard::default() };
    guard.agent_hosts.extend(host.addresses.iter().map(IpAddr::to_canonical));
    guard.agent_ports.extend(&host.ports);
    for member in members.values() {
        guard.agent_hosts.insert(member.address.ip().to_canonical());
        guard.agent_ports.insert(member.address.port());
        guard.agent_ports.extend(PORT_TAGS.iter().filter_map(|tag| member.tag(tag)?.parse::<u16>().ok()));
    }
    guard
}
