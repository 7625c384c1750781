//! What lictor needs to know about a container, from the response of its engine.
//!
//! Engines and their versions differ in types and in the names of states. So only the needed fields are read, and one
//! with an unexpected type counts as missing.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    time::Duration,
};

use chrono::{DateTime, FixedOffset};
use nix::sys::signal::Signal;
use serde_json::Value;

use crate::instance::shown;
use lictor_check::cut_output;

/// Start of the labels and environment variables that describe a service.
pub const PREFIX: &str = "SERVICE_";
/// Why a container gets no new connections although it still runs.
pub const STOPPING: &str = "the container is stopping";
/// Maximum size of the output of a container's own health check in the catalog.
const OUTPUT_BYTES_MAX: usize = 512;

#[derive(Clone, Debug, PartialEq)]
pub struct Container {
    /// It has only printable characters.
    pub name: String,
    pub image: String,
    pub created: Option<DateTime<FixedOffset>>,
    pub started: Option<DateTime<FixedOffset>>,
    /// Labels with [`PREFIX`], without it.
    pub labels: BTreeMap<String, String>,
    /// Environment variables with [`PREFIX`], without it.
    pub environment: BTreeMap<String, String>,
    pub compose_service: Option<String>,
    pub compose_project: Option<String>,
    pub has_host_network: bool,
    pub exposed: BTreeSet<Port>,
    /// The address and the port of the host for each published port. The address may be unspecified.
    pub published: BTreeMap<Port, (IpAddr, u16)>,
    /// The addresses in each network, IPv4 first.
    pub networks: BTreeMap<String, Vec<IpAddr>>,
    /// Why the container is healthy, or why it is not.
    pub health: Result<&'static str, Unhealthy>,
    pub stop_signal: i32,
    /// Time for which the engine waits after the stop signal, unless the command to stop names another.
    pub stop_timeout: Duration,
}

/// Why a container that runs gets no connections.
#[derive(Clone, Debug, PartialEq)]
pub enum Unhealthy {
    Stopping,
    /// Its own health check fails. The text has the output.
    CheckFails(String),
    Other(String),
}

impl Unhealthy {
    pub fn as_str(&self) -> &str {
        match self {
            Unhealthy::Stopping => STOPPING,
            Unhealthy::CheckFails(text) | Unhealthy::Other(text) => text,
        }
    }
}

/// A port within a container. Ports for TCP sort first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Port {
    pub is_udp: bool,
    pub number: u16,
}

impl Container {
    /// Returns `None` if the container has ended, or has not started.
    ///
    /// # Errors
    /// If the response has no state or no name.
    pub fn new(details: &Value) -> Result<Option<Container>, String> {
        let (state, config, network) = (&details["State"], &details["Config"], &details["NetworkSettings"]);
        let status = state["Status"].as_str().ok_or("the response has no State.Status")?;
        let Some(health) = health(status, state) else { return Ok(None) };
        let name = name(&details["Name"]).ok_or("the response has no Name")?;

        let labels = entries(&config["Labels"]).filter_map(|(key, value)| Some((&**key, value.as_str()?)));
        let variables = items(&config["Env"]).filter_map(|variable| variable.as_str()?.split_once('='));
        let own = |(key, value): (&str, &str)| Some((key.strip_prefix(PREFIX)?.into(), value.trim().into()));
        let compose = |key: &str| config["Labels"][format!("com.docker.compose.{key}")].as_str();
        let is_one_off = compose("oneoff").is_some_and(|flag| flag.eq_ignore_ascii_case("true"));

        let published = entries(&network["Ports"])
            .filter_map(|(port, bindings)| Some((Port::parse(port)?, best_binding(bindings)?)));
        let networks = entries(&network["Networks"]).map(|(name, network)| {
            let addresses = ["IPAddress", "GlobalIPv6Address"].into_iter();
            (name.clone(), addresses.filter_map(|key| network[key].as_str()?.parse().ok()).collect())
        });
        let time = |value: &Value| DateTime::parse_from_rfc3339(value.as_str()?).ok();
        // A negative timeout means that the engine waits for ever.
        let stop_secs = u32::try_from(config["StopTimeout"].as_i64().unwrap_or(10)).unwrap_or(u32::MAX);
        Ok(Some(Container {
            name,
            image: config["Image"].as_str().unwrap_or_default().into(),
            health,
            created: time(&details["Created"]),
            started: time(&state["StartedAt"]),
            labels: labels.filter_map(own).collect(),
            environment: variables.filter_map(own).collect(),
            compose_service: compose("service").filter(|_| !is_one_off).map(Into::into),
            compose_project: compose("project").filter(|project| !project.is_empty()).map(Into::into),
            has_host_network: details["HostConfig"]["NetworkMode"] == "host",
            exposed: entries(&config["ExposedPorts"]).filter_map(|(port, _)| Port::parse(port)).collect(),
            published: published.collect(),
            networks: networks.collect(),
            stop_signal: config["StopSignal"].as_str().and_then(signal).unwrap_or(Signal::SIGTERM as i32),
            stop_timeout: Duration::from_secs(stop_secs.into()),
        }))
    }

    pub fn is_stopping(&self) -> bool {
        self.health == Err(Unhealthy::Stopping)
    }

    /// Keeps the output of the first failed health check, because each new one would be a write.
    pub fn keep_output(&mut self, former: &Container) {
        let is_unhealthy = |container: &Container| matches!(container.health, Err(Unhealthy::CheckFails(_)));
        if is_unhealthy(self) && is_unhealthy(former) {
            self.health = former.health.clone();
        }
    }

    /// Returns the name that registrator gives to a service without a label: `nginx` for `library/nginx:1.27`.
    pub fn image_name(&self) -> &str {
        let last = self.image.rsplit('/').next().unwrap_or_default();
        last.split([':', '@']).next().unwrap_or_default()
    }
}

/// Returns the name of a container, to which engines add a slash.
pub fn name(value: &Value) -> Option<String> {
    let name = value.as_str()?.trim_start_matches('/');
    (!name.is_empty()).then(|| name.escape_debug().to_string())
}

fn entries(object: &Value) -> impl Iterator<Item = (&String, &Value)> {
    object.as_object().into_iter().flatten()
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

/// Returns the address and the port of the host that most clients reach.
fn best_binding(bindings: &Value) -> Option<(IpAddr, u16)> {
    let bindings = items(bindings).filter_map(|binding| {
        let ip = binding["HostIp"].as_str().and_then(|ip| ip.parse().ok()).unwrap_or(IpAddr::from([0; 4]));
        let port: u16 = binding["HostPort"].as_str()?.parse().ok()?;
        (port > 0).then_some((ip, port))
    });
    bindings.min_by_key(|(ip, port)| (ip.is_loopback(), *ip, *port))
}

/// Returns why a container is healthy, or why it is not. `None` if it does not run.
fn health(status: &str, state: &Value) -> Option<Result<&'static str, Unhealthy>> {
    Some(match (status, state["Running"].as_bool()) {
        ("paused", _) => Err(Unhealthy::Other("the container is paused".into())),
        // The first is from podman 4, and the second from podman 5.
        ("stopping", _) | ("running", Some(false)) => Err(Unhealthy::Stopping),
        ("running", _) => own_health(&state["Health"]),
        ("created" | "restarting" | "removing" | "exited" | "dead", _) | (_, None | Some(false)) => {
            return None;
        }
        (other, Some(true)) => {
            Err(Unhealthy::Other(format!("the container has the unknown state \"{}\"", shown(other))))
        }
    })
}

/// Returns the result of the health check that the engine runs.
fn own_health(health: &Value) -> Result<&'static str, Unhealthy> {
    match health["Status"].as_str().unwrap_or_default() {
        "" | "none" => Ok("the container is running"),
        "healthy" => Ok("the container is healthy"),
        "starting" => Err(Unhealthy::Other("the health check of the container has not passed yet".into())),
        "unhealthy" => {
            let output = items(&health["Log"]).last().and_then(|run| run["Output"].as_str());
            let output = cut_output(output.unwrap_or_default().trim(), OUTPUT_BYTES_MAX);
            Err(Unhealthy::CheckFails(
                format!("the container is unhealthy: {output}").trim_end_matches([':', ' ']).into(),
            ))
        }
        other => Err(Unhealthy::Other(format!(
            "the health check of the container has the status \"{}\"",
            shown(other)
        ))),
    }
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
