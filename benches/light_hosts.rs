//! Runs the light hosts of `benches/fleet`, which `benches/README.md` describes.
//!
//! The arguments are directories from `lictor init -dir`. The program writes `done` to standard error once it has read them, and
//! after each line of its input. It ends with its input.
//!
//! ```text
//! start SECONDS    starts the hosts, spread over this time
//! depart COUNT     adds made-up members that were removed
//! ```

#![allow(clippy::disallowed_methods, reason = "a bench reads the clock")]

use std::{
    error::Error,
    io,
    sync::{Arc, Mutex},
    time::Duration,
};

use lictor_agent::{Activation, Agent, Resources};
use lictor_cluster::node::data_dir::DataDir;
use lictor_config::{Config, load, parse_flags};
use lictor_dns::Counters;
use lictor_gossip::LightPools;
use lictor_io::{
    mutex::lock,
    net::tls::{Loaded, Tls},
    telemetry::Monitor,
    threads::ReservedThread,
};
use lictor_local::node_id;
use tokio::{
    runtime::Builder,
    time::{Instant, sleep, sleep_until},
};

#[cfg(feature = "jemalloc")]
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// A host that has read its files.
struct Host {
    config: Config,
    resources: Resources,
}

/// A light host serves no clients.
const SETTINGS: &str = r#"-hcl=log_level = "warn" ports { dns = -1 http = -1 grpc = -1 grpc_tls = -1 }"#;
/// Maximum number of threads that write the files of all hosts. Further writes wait.
const FILE_THREADS_MAX: usize = 4;

fn main() -> Result<(), Box<dyn Error>> {
    let folders = std::env::args().skip(1).filter(|argument| !argument.starts_with('-'));
    let mut hosts = folders.map(|folder| Host::read(&folder)).collect::<Result<Vec<_>, _>>()?;
    let Some(Host { config, .. }) = hosts.first() else {
        println!("Pass this program to `benches/fleet --light`: {}", std::env::current_exe()?.display());
        return Ok(());
    };
    lictor_cli::log::start(&config.log)?;
    let runtime = Builder::new_multi_thread().max_blocking_threads(FILE_THREADS_MAX).enable_all().build()?;
    let _context = runtime.enter();
    let gossip = ReservedThread::start("gossip")?;
    let pools = LightPools::new(gossip.executor().clone(), config.agent.pool.timing.clone());
    eprintln!("done");

    let mut agents = Vec::new();
    let counters = Arc::<Mutex<Vec<_>>>::default();
    runtime.spawn(look_names_up(counters.clone()));
    for line in io::stdin().lines() {
        match line?.split_once(' ') {
            Some(("start", secs)) => {
                let pause = Duration::try_from_secs_f64(secs.parse::<f64>()? / hosts.len() as f64)?;
                let mut due = Instant::now();
                for host in hosts.drain(..) {
                    runtime.block_on(sleep_until(due));
                    let agent = runtime.block_on(host.start(pools.clone()))?;
                    lock(&counters).push(agent.dns_counters());
                    agents.push(agent);
                    due += pause;
                }
            }
            Some(("depart", count)) => runtime.block_on(pools.add_departed(count.parse()?))?,
            _ => return Err("expected `start SECONDS` or `depart COUNT`".into()),
        }
        eprintln!("done");
    }
    Ok(())
}

/// Imitates programs that use ten services, so that each host has lookups to report.
async fn look_names_up(hosts: Arc<Mutex<Vec<Arc<Counters>>>>) {
    let names = Vec::from_iter((0..10).map(|number| format!("\x05web-{number}\x07service\x06consul\0")));
    loop {
        sleep(Duration::from_secs(10)).await;
        for counters in lock(&hosts).iter() {
            names.iter().for_each(|name| counters.lookups().note(name.as_bytes(), true));
        }
    }
}

impl Host {
    fn read(folder: &str) -> Result<Host, Box<dyn Error>> {
        let flags = parse_flags(&[format!("-config-dir={folder}"), SETTINGS.into()])
            .map_err(|error| format!("{error:?}"))?;
        let mut config = load(&flags).map_err(|errors| errors.to_string())?;
        // The host still asks for its certificate for HTTPS.
        config.agent.https_addrs.clear();
        let resources = Resources {
            data_dir: config.data_dir.as_deref().map(DataDir::open).transpose()?,
            activation: Activation::default(),
            tls: Arc::new(Tls::from(Loaded::load(&config.agent.reloadable.tls)?)),
            monitor: Monitor::default(),
        };
        Ok(Host { config, resources })
    }

    async fn start(self, pools: Arc<LightPools>) -> Result<Agent, String> {
        let Host { config, resources } = self;
        let identity = config.identity(node_id(config.data_dir.as_deref(), config.node_id)?);
        let start_pool = move |settings, control, stop| pools.start(settings, control, stop);
        Agent::start_light(identity.into(), config.agent, resources, &start_pool).await
    }
}
