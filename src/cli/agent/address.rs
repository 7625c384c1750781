//! Finds the address of an invited agent, and notices when its host has lost it.

use std::{
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
    path::{Path, PathBuf},
    time::Duration,
};

use futures_util::FutureExt;
use tokio::time::{Instant, sleep, timeout};

use lictor_admission::decide::address::{Choice, Network};
use lictor_cluster::problems::Code;
use lictor_config::{AddressSource, Config};
use lictor_io::{
    atomic_file,
    net::{InterfaceKind, has_address, own_addresses, source_for},
    pace::QUICK,
    supervisor::Supervisor,
};

/// Follows the address of one agent.
pub struct AddressWatch {
    source: AddressSource,
    servers: Vec<IpAddr>,
    data_dir: PathBuf,
    choice: Option<Choice>,
    /// When the interface of the choice was first found without an address.
    lost: Option<Instant>,
}

/// Name of the file in the data directory with the last [`Choice`].
pub const ADDRESS_FILE: &str = "address.json";
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Longest time for which an agent delays the units that need it while its host has no network. They start without one after that.
pub const BOOT_DELAY_MAX: Duration = Duration::from_secs(60);
/// Addresses for documentation, which only a default route covers. Nothing is sent to them.
const INTERNET: [IpAddr; 2] =
    [IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1)), IpAddr::V6(Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 1))];

impl AddressWatch {
    pub fn new(config: &Config, data_dir: &Path) -> AddressWatch {
        AddressWatch {
            source: config.address_source.clone(),
            servers: config.agent.pool.joining.addresses.iter().filter_map(|join| join.ip()).collect(),
            data_dir: data_dir.into(),
            // The choice is made again if its file is damaged.
            choice: atomic_file::read_json(&data_dir.join(ADDRESS_FILE)).ok().flatten(),
            lost: None,
        }
    }

    /// Returns the address that the agent has now. `None` if it listens on all addresses, or was not invited.
    ///
    /// # Errors
    /// Returns what the agent has to wait for.
    pub fn find(&mut self) -> Result<Option<IpAddr>, String> {
        match &self.source {
            AddressSource::Chosen => self.choose().map(Some),
            AddressSource::Awaited(ip, place) if !has_address(*ip) => Err(format!(
                "this host does not have the address {ip} now; to let the agent choose one, delete bind_addr at {place}, and restart it"
            )),
            AddressSource::Awaited(ip, _) => Ok(Some(*ip)),
            AddressSource::Configured => Ok(None),
        }
    }

    /// Returns the address that the agent has had last. `None` before its first choice.
    pub fn last(&self) -> Option<IpAddr> {
        match &self.source {
            AddressSource::Awaited(ip, _) => Some(*ip),
            AddressSource::Chosen | AddressSource::Configured => self.choice.as_ref().map(|choice| choice.ip),
        }
    }

    /// Returns the new address once the agent must change it. Meanwhile it runs on, because its address may return.
    /// `current` is `None` if the agent has started without an address.
    pub async fn changed(&mut self, current: Option<IpAddr>, supervisor: Supervisor) -> IpAddr {
        if self.source == AddressSource::Configured {
            return std::future::pending().await;
        }
        let job = supervisor.job(Code::AddressLost);
        loop {
            match self.find() {
                Ok(Some(ip)) if Some(ip) != current => return ip,
                found => job.report(&found),
            }
            job.escalate();
            sleep(if current.is_some() { CHECK_INTERVAL } else { QUICK }).await;
        }
    }

    /// Returns a future that ends once an agent without its address should let the boot continue.
    ///
    /// Later units need the network for the addresses that they look up. But the unit of a tunnel is itself one of them, so this
    /// waits only for a first address, or for a network card.
    pub fn network_is_up(&self) -> impl Future<Output = ()> + use<> {
        let chosen = self.choice.as_ref().filter(|_| self.source == AddressSource::Chosen);
        let interface = chosen.map(|choice| choice.interface.clone());
        let is_card = |interface: &str| InterfaceKind::of(interface) == InterfaceKind::Hardware;
        let wait = async move {
            while own_addresses().is_empty() || interface.as_deref().is_some_and(is_card) {
                sleep(QUICK).await;
            }
        };
        timeout(BOOT_DELAY_MAX, wait).map(drop)
    }

    fn choose(&mut self) -> Result<IpAddr, String> {
        let first = || network(&self.servers).choose();
        let choice = match &self.choice {
            None => first().ok_or_else(|| format!("no address of this host fits ({})", list_addresses()))?,
            Some(former) => {
                let renewed = former.renewed(&own_addresses());
                self.lost = renewed.is_none().then(|| self.lost.unwrap_or_else(Instant::now));
                let substitute = || former.substitute(&network(&self.servers), self.lost?.elapsed());
                let describe =
                    || format!("the address {} is missing on the interface {}", former.ip, former.interface);
                renewed.or_else(substitute).ok_or_else(describe)?
            }
        };
        if self.choice.as_ref() != Some(&choice)
            && let Err(error) = store(&choice, &self.data_dir)
        {
            tracing::warn!(
                error,
                "cannot store the address of this agent; the next start may choose another one"
            );
        }
        Ok(self.choice.insert(choice).ip)
    }
}

/// Reads the addresses of this host, and its routes to these servers.
pub fn network(servers: &[IpAddr]) -> Network {
    let sources = |targets: &[IpAddr]| targets.iter().copied().filter_map(source_for).collect();
    let own = own_addresses();
    Network {
        kinds: own
            .iter()
            .map(|address| (address.interface.clone(), InterfaceKind::of(&address.interface)))
            .collect(),
        own,
        to_servers: (!servers.is_empty()).then(|| sources(servers)),
        to_internet: sources(&INTERNET),
    }
}

pub fn store(choice: &Choice, data_dir: &Path) -> Result<(), String> {
    atomic_file::write_json(&data_dir.join(ADDRESS_FILE), choice)
}

/// Describes the addresses of this host for a message.
pub fn list_addresses() -> String {
    let all = own_addresses().into_iter().map(|address| format!("{} on {}", address.ip, address.interface));
    match all.collect::<Vec<_>>().join(", ") {
        list if list.is_empty() => "it has none except loopback".into(),
        list => format!("it has {list}"),
    }
}
