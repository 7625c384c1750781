//! Tests that heartbeats, votes and gossip continue while all worker threads of a server are busy. That server runs in
//! the process of the test, which can therefore block its threads.

use std::{
    net::{Ipv4Addr, SocketAddr},
    sync::{Arc, Mutex, mpsc},
};

use lictor_agent::{Agent, Resources};
use lictor_cluster::{Identity, node::data_dir::DataDir};
use lictor_config::{load, parse_flags};
use lictor_io::net::tls::{Loaded, Tls};
use serde_json::Value;
use tokio::runtime::{Builder, Runtime};

use super::{Certificates, VERIFY_ALL};
use crate::support::{
    host::{Host, NAMES, ONE_OF_THREE, addresses},
    try_request, wait_for,
};

const WORKERS: usize = 2;
const ALIVE: u64 = 1;
const FAILED: u64 = 4;
/// Both pools find a failure in a few seconds. The leader is lost after 2 seconds without a heartbeat.
const SETTINGS: &str = r#"
    encrypt = "pUqJrVyVRj5jsiYEkM/tFQYfWyJIv4s3XkvDwy7Cu5s="
    performance { raft_multiplier = 4 }
    gossip_wan { probe_interval = "1s" probe_timeout = "500ms" gossip_interval = "200ms" suspicion_mult = 4 }
"#;

/// The servers `ash` and `elm` as processes, and `oak` in this process.
struct Datacenter {
    /// Dropping it releases the worker threads of `oak`.
    release: Option<mpsc::Sender<()>>,
    runtime: Option<Runtime>,
    _oak: Agent,
    hosts: [Host; 3],
    certificates: Certificates,
}

impl Datacenter {
    fn start() -> Datacenter {
        let (certificates, mut hosts) = (Certificates::create(&["-server"]), NAMES.map(Host::unsecured));
        let (tls, all) = (certificates.hcl("dc1-server", VERIFY_ALL), addresses(&hosts));
        let join_wan = format!("-retry-join-wan={}", all[0]);
        let arguments = [ONE_OF_THREE, &["-hcl", &tls, "-hcl", SETTINGS, &join_wan]].concat();
        hosts[..2].iter_mut().for_each(|host| host.start(&all, &arguments));
        let runtime = Builder::new_multi_thread().worker_threads(WORKERS).enable_all().build().unwrap();
        let oak = runtime.block_on(start_here(&hosts[2], all[0], &arguments));
        Datacenter { release: None, runtime: Some(runtime), _oak: oak, hosts, certificates }
    }

    /// Transfers the leadership until this server has it, and all servers vote and are in both pools.
    fn elect(&self, name: &str) {
        let ash = &self.hosts[0];
        let is_complete = || self.statuses("oak") == [ALIVE; 2] && self.statuses("elm") == [ALIVE; 2];
        wait_for("all members", || is_complete().then_some(()), || ash.log());
        let is_elected = || {
            if ash.wait_for_voters(&NAMES) == name {
                return Some(());
            }
            let members = ash.get("/v1/agent/members");
            let member = members.as_array()?.iter().find(|member| member["Name"] == name)?;
            let path = format!("/v1/operator/raft/transfer-leader?id={}", member["Tags"]["id"].as_str()?);
            let _may_fail = try_request(ash.http(), "POST", &path, "");
            None
        };
        wait_for("the leader", is_elected, || ash.log());
    }

    /// Returns when each worker thread of `oak` is blocked.
    fn block_oak(&mut self) {
        let ((release, released), (blocked, is_blocked)) = (mpsc::channel::<()>(), mpsc::channel());
        let released = Arc::new(Mutex::new(released));
        for _ in 0..WORKERS {
            let (released, blocked) = (released.clone(), blocked.clone());
            self.runtime.as_ref().unwrap().spawn(async move {
                blocked.send(()).unwrap();
                let _is_dropped = released.lock().unwrap().recv();
            });
            is_blocked.recv().unwrap();
        }
        self.release = Some(release);
    }

    /// Returns the status of a server in both pools, as `ash` sees it.
    fn statuses(&self, name: &str) -> [u64; 2] {
        ["/v1/agent/members", "/v1/agent/members?wan=1"].map(|path| {
            let members = self.ask_ash(path);
            let mut members = members.as_array().into_iter().flatten();
            let found =
                members.find(|member| member["Name"].as_str().is_some_and(|own| own.starts_with(name)));
            found.and_then(|member| member["Status"].as_u64()).unwrap_or(0)
        })
    }

    fn ask_ash(&self, path: &str) -> Value {
        let response = try_request(self.hosts[0].http(), "GET", path, "");
        response.ok().and_then(|(_, body)| serde_json::from_str(&body).ok()).unwrap_or_default()
    }

    /// Returns a number of Raft on `ash`.
    fn raft(&self, key: &str) -> u64 {
        self.ask_ash("/v1/agent/self")["Stats"]["raft"][key].as_str().unwrap().parse().unwrap()
    }
}

impl Drop for Datacenter {
    /// Does not wait for the thread that saves the registrations of `oak`, because that agent was not stopped.
    fn drop(&mut self) {
        self.runtime.take().into_iter().for_each(Runtime::shutdown_background);
    }
}

async fn start_here(host: &Host, join: Ipv4Addr, arguments: &[&str]) -> Agent {
    let Host { name, address, data, .. } = host;
    let mut flags: Vec<String> = arguments.iter().map(ToString::to_string).collect();
    flags.extend([format!("-node={name}"), format!("-bind={address}"), format!("-client={address}")]);
    flags.extend([data.data_flag(), format!("-retry-join={join}")]);
    let config = load(&parse_flags(&flags).unwrap()).unwrap_or_else(|errors| panic!("{errors}"));
    let identity = Identity {
        node_name: (*name).into(),
        node_id: uuid::Uuid::new_v4(),
        datacenter: config.datacenter.as_str().into(),
        server: true,
        bootstrap_expect: config.bootstrap_expect,
        is_read_replica: false,
        advertise: config.advertise,
        advertise_wan: config.advertise_wan,
        server_port: config.server_port,
        serf_lan_port: config.serf_lan_port,
        serf_wan_port: config.serf_wan_port,
    };
    let resources = Resources {
        data_dir: Some(DataDir::open(data).unwrap()),
        activation: Default::default(),
        tls: Arc::new(Tls::from(Loaded::load(&config.agent.reloadable.tls).unwrap())),
        monitor: Default::default(),
    };
    let read_config = Box::new(|| Err("this agent is not reloaded".into()));
    Agent::start(identity.into(), config.agent, resources, read_config).await.unwrap()
}

/// The failure of `elm` measures the time: it takes as long as one of `oak` would, and longer than an election.
#[test]
fn busy_leader_stays_the_leader_and_a_living_member() {
    let mut datacenter = Datacenter::start();
    datacenter.elect("oak");
    let term = datacenter.raft("term");
    datacenter.block_oak();
    datacenter.hosts[1].kill();
    let has_failed = || (datacenter.statuses("elm") == [FAILED; 2]).then_some(());
    wait_for("the failure of elm", has_failed, || datacenter.hosts[0].log());
    let oak = SocketAddr::from((datacenter.hosts[2].address, 8300)).to_string();
    assert_eq!(datacenter.ask_ash("/v1/status/leader"), oak, "{}", datacenter.hosts[0].log());
    assert_eq!((datacenter.raft("term"), datacenter.statuses("oak")), (term, [ALIVE; 2]));
    datacenter.release = None;
    datacenter.hosts[0].wait_for_write("after");
}

/// `ash` starts again, so that it needs new connections to `oak`.
#[test]
fn busy_server_accepts_connections_and_votes() {
    let mut datacenter = Datacenter::start();
    datacenter.elect("elm");
    let term = datacenter.raft("term");
    let tls = datacenter.certificates.hcl("dc1-server", VERIFY_ALL);
    datacenter.block_oak();
    datacenter.hosts[..2].iter_mut().for_each(Host::kill);
    let all = addresses(&datacenter.hosts);
    datacenter.hosts[0].start(&all, &[ONE_OF_THREE, &["-hcl", &tls, "-hcl", SETTINGS]].concat());
    let has_joined = || (datacenter.statuses("oak")[0] == ALIVE).then_some(());
    wait_for("the join", has_joined, || datacenter.hosts[0].log());
    // Either server needs the vote of the other. A new leader appends an entry to its log, and sends heartbeats.
    let oak = SocketAddr::from((datacenter.hosts[2].address, 8300)).to_string();
    let has_voted = || {
        (datacenter.raft("last_log_term") > term || datacenter.ask_ash("/v1/status/leader") == oak)
            .then_some(())
    };
    wait_for("an election", has_voted, || datacenter.hosts[0].log());
    datacenter.release = None;
    datacenter.hosts[0].wait_for_write("after");
}
