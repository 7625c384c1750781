//! What lictor needs to know about a container, from the response of its engine.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    time::Duration,
};

use bollard::models::{ContainerInspectResponse, ContainerState, ContainerStateStatusEnum, HealthStatusEnum};
use chrono::{DateTime, FixedOffset};
use nix::sys::signal::Signal;

use lictor_check::cut_output;

/// Start of the labels and environment variables that describe a service.
pub const PREFIX: &str = "SERVICE_";
/// Why a container gets no new connections although it still runs.
pub const STOPPING: &str = "the container is stopping";
const UNHEALTHY: &str = "the container is unhealthy";
/// Maximum size of the output of a container's own health check in the catalog.
const OUTPUT_BYTES_MAX: usize = 512;

#[derive(Clone, Debug, PartialEq)]
pub struct Container {
    pub name: String,
    pub created: Option<DateTime<FixedOffset>>,
    pub started: Option<DateTime<FixedOffset>>,
    /// Labels with [`PREFIX`], without it.
    pub labels: BTreeMap<String, String>,
    /// Environment variables with [`PREFIX`], without it.
    pub environment: BTreeMap<String, String>,
    pub compose_service: Option<String>,
    pub has_host_network: bool,
    pub exposed: BTreeSet<Port>,
    /// The address and the port of the host for each published port. The address may be unspecified.
    pub published: BTreeMap<Port, (IpAddr, u16)>,
    /// The addresses in each network, IPv4 first.
    pub networks: BTreeMap<String, Vec<IpAddr>>,
    /// Why the container is healthy, or why it is not.
    pub health: Result<&'static str, String>,
    pub stop_signal: i32,
    /// Time for which the engine waits after the stop signal.
    pub stop_timeout: Duration,
}

/// A port within a container. Ports for TCP sort first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Port {
    pub is_udp: bool,
    pub number: u16,
}

impl Container {
    /// Returns `None` if the container has ended, or has not started.
    pub fn new(details: ContainerInspectResponse) -> Option<Container> {
        let (state, config) = (details.state?, details.config.unwrap_or_default());
        let network = details.network_settings.unwrap_or_default();
        let labels = config.labels.unwrap_or_default();
        let own = |(key, value): (&str, &str)| Some((key.strip_prefix(PREFIX)?.into(), value.trim().into()));
        let is_one_off =
            labels.get("com.docker.compose.oneoff").is_some_and(|it| it.eq_ignore_ascii_case("true"));
        let published = network.ports.into_iter().flatten().filter_map(|(port, bindings)| {
            let bindings = bindings?.into_iter().filter_map(|binding| {
                let ip = binding.host_ip.and_then(|ip| ip.parse().ok()).unwrap_or(IpAddr::from([0; 4]));
                Some((ip, binding.host_port?.parse().ok().filter(|port| *port > 0)?))
            });
            Some((
                Port::parse(&port)?,
                bindings.min_by_key(|(ip, port): &(IpAddr, u16)| (ip.is_loopback(), *ip, *port))?,
            ))
        });
        let networks = network.networks.into_iter().flatten().map(|(name, it)| {
            let addresses = [it.ip_address, it.global_ipv6_address].into_iter().flatten();
            (name, addresses.filter_map(|address| address.parse().ok()).collect())
        });
        Some(Container {
            health: health(&state)?,
            name: details.name?.trim_start_matches('/').into(),
            created: details.created.and_then(|time| DateTime::parse_from_rfc3339(&time).ok()),
            started: state.started_at.and_then(|time| DateTime::parse_from_rfc3339(&time).ok()),
            labels: labels.iter().filter_map(|(key, value)| own((key, value))).collect(),
            environment: config.env.iter().flatten().filter_map(|it| own(it.split_once('=')?)).collect(),
            compose_service: labels.get("com.docker.compose.service").filter(|_| !is_one_off).cloned(),
            has_host_network: details
                .host_config
                .and_then(|it| it.network_mode)
                .is_some_and(|it| it == "host"),
            exposed: config.exposed_ports.iter().flatten().filter_map(|port| Port::parse(port)).collect(),
            published: published.collect(),
            networks: networks.collect(),
            stop_signal: config.stop_signal.as_deref().and_then(signal).unwrap_or(Signal::SIGTERM as i32),
            // A negative timeout means that the engine waits for ever.
            stop_timeout: Duration::from_secs(
                u32::try_from(config.stop_timeout.unwrap_or(10)).unwrap_or(u32::MAX).into(),
            ),
        })
    }

    pub fn is_stopping(&self) -> bool {
        self.health.as_ref().is_err_and(|why| why == STOPPING)
    }

    /// Keeps the output of the first failed health check, because each new one would be a write.
    pub fn keep_output(&mut self, former: &Container) {
        let is_unhealthy = |it: &Container| it.health.as_ref().is_err_and(|why| why.starts_with(UNHEALTHY));
        if is_unhealthy(self) && is_unhealthy(former) {
            self.health = former.health.clone();
        }
    }
}

fn health(state: &ContainerState) -> Option<Result<&'static str, String>> {
    let health = state.health.as_ref();
    Some(match (state.status?, health.and_then(|health| health.status)) {
        (ContainerStateStatusEnum::PAUSED, _) => Err("the container is paused".into()),
        (ContainerStateStatusEnum::STOPPING, _) => Err(STOPPING.into()),
        (ContainerStateStatusEnum::RUNNING, Some(HealthStatusEnum::HEALTHY)) => {
            Ok("the container is healthy")
        }
        (ContainerStateStatusEnum::RUNNING, Some(HealthStatusEnum::STARTING)) => {
            Err("the health check of the container has not passed yet".into())
        }
        (ContainerStateStatusEnum::RUNNING, Some(HealthStatusEnum::UNHEALTHY)) => {
            let output = health.and_then(|health| health.log.as_ref()?.last()?.output.as_deref());
            let output = cut_output(output.unwrap_or_default().trim(), OUTPUT_BYTES_MAX);
            Err(format!("{UNHEALTHY}: {output}").trim_end_matches([':', ' ']).into())
        }
        (ContainerStateStatusEnum::RUNNING, _) => Ok("the container is running"),
        _ => return None,
    })
}

/// Returns the number of a signal such as `3`, `QUIT`, `SIGQUIT` or `SIGRTMIN+3`.
pub fn signal(text: &str) -> Option<i32> {
    let name = format!("SIG{}", text.to_ascii_uppercase().trim_start_matches("SIG"));
    let real_time = |(start, number): (&str, i32)| match name.strip_prefix(start)? {
        "" => Some(number),
        offset => Some(number + i32::from(offset.parse::<i8>().ok()?)),
    };
    let number = text.parse().ok().or_else(|| name.parse().ok().map(|signal: Signal| signal as i32));
    number.or_else(|| [("SIGRTMIN", 34), ("SIGRTMAX", 64)].into_iter().find_map(real_time))
}

impl Port {
    fn parse(text: &str) -> Option<Port> {
        let (number, protocol) = text.split_once('/').unwrap_or((text, "tcp"));
        let number = number.parse().ok().filter(|number| *number > 0 && matches!(protocol, "tcp" | "udp"))?;
        Some(Port { is_udp: protocol == "udp", number })
    }
}
