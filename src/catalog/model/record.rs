//! The main records of the catalog: nodes, services and checks. They are stored in the Raft log and sent
//! between agents.

use std::{fmt, net::Ipv4Addr, sync::Arc};

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::{map::Map, ports::Ports, proxy::Proxy, text::Text};

/// A host in the catalog. It may run no agent.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Node {
    pub id: Option<Uuid>,
    /// Name as spelled in the first registration. Lookups ignore case.
    pub name: Text,
    /// IP address or host name. Any text is accepted, and it may be empty.
    pub address: Text,
    pub datacenter: Text,
    /// Alternative addresses by key, such as `lan` and `wan_ipv4`. `None` if none were given.
    pub tagged_addresses: Option<Map<Text>>,
    pub meta: Option<Map<Text>>,
    pub locality: Option<Arc<Locality>>,
    pub created: u64,
    pub modified: u64,
}

/// Registration of a service on a node, without the node's record and the checks.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Service {
    pub id: Text,
    pub name: Text,
    /// Kind of the service: empty for an ordinary one, otherwise `connect-proxy`, `mesh-gateway` or another
    /// text. It is not validated.
    pub kind: Text,
    pub tags: Arc<[Text]>,
    /// IP address or host name. If empty, the node's address is used.
    pub address: Text,
    pub tagged_addresses: Option<Map<ServiceAddress>>,
    /// Port of the service, or 0 if it has none. With named ports, it is the default one.
    pub port: u16,
    #[serde(skip_serializing_if = "Ports::is_empty")]
    pub ports: Ports,
    pub socket_path: Text,
    pub meta: Option<Map<Text>>,
    pub weights: Weights,
    pub enable_tag_override: bool,
    /// Settings of a proxy or gateway; `None` if all of them have their default values.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub proxy: Option<Arc<Proxy>>,
    /// Whether the service accepts mesh connections itself, without a proxy.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub connect_native: bool,
    /// Virtual address of the service for which this instance accepts mesh connections. Only the catalog sets it. It is
    /// not among the tagged addresses, because older agents would write the service again to remove it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub virtual_address: Option<Ipv4Addr>,
    pub locality: Option<Arc<Locality>>,
    pub created: u64,
    pub modified: u64,
}

/// A health test of a node or an instance, with its last result.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Check {
    /// Name of the node.
    pub node: Text,
    pub id: Text,
    pub name: Text,
    pub status: Status,
    pub notes: Text,
    pub output: Text,
    /// ID of the service. Empty for a check of the node itself.
    pub service_id: Text,
    /// Name of the service when the check was written.
    pub service_name: Text,
    /// Tags of the service when the check was written.
    pub service_tags: Arc<[Text]>,
    /// Type of the check, such as `ttl` or `http`. Empty if unknown.
    pub kind: Text,
    /// Time between two runs as given in the registration, such as `10s`. Empty if unset.
    pub interval: Text,
    /// Maximum time of a run as given in the registration. Empty if unset.
    pub timeout: Text,
    pub exposed_port: u16,
    /// The `Definition` object of a check that was registered through the catalog API, as canonical JSON.
    /// `None` is shown as `{}`.
    pub definition: Option<Text>,
    pub created: u64,
    pub modified: u64,
}

/// Status of a check. Texts other than the three standard ones are stored unchanged.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Status {
    Passing,
    Warning,
    #[default]
    Critical,
    Other(Text),
}

/// Health of an instance: the worst status of its own checks and its node's checks. The variants are sorted
/// from best to worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Health {
    Passing,
    Warning,
    /// A check has a non-standard status. The instance is neither passing nor critical.
    Unknown,
    Critical,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ServiceAddress {
    pub address: Text,
    pub port: u16,
}

/// Weights in SRV records, by health. A registration through the catalog may contain any number. Numbers
/// outside 0 to 65535 are shown as 1 in responses.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Weights {
    pub passing: i32,
    pub warning: i32,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Locality {
    pub region: Text,
    pub zone: Text,
}

impl Node {
    /// Removes the white space around its addresses, which scripts often leave there.
    pub fn with_trimmed_addresses(mut self) -> Node {
        self.address = self.address.trim().into();
        let trim =
            |all: Map<Text>| all.iter().map(|(tag, it)| (tag.clone(), Text::from(it.trim()))).collect();
        self.tagged_addresses = self.tagged_addresses.map(trim);
        self
    }
}

impl Service {
    /// Removes the white space around its addresses, which scripts often leave there.
    pub fn with_trimmed_addresses(mut self) -> Service {
        self.address = self.address.trim().into();
        let trim = |it: &ServiceAddress| ServiceAddress { address: it.address.trim().into(), port: it.port };
        let trim = |all: Map<ServiceAddress>| all.iter().map(|(tag, it)| (tag.clone(), trim(it))).collect();
        self.tagged_addresses = self.tagged_addresses.map(trim);
        self
    }

    /// Returns the ID, or the name if the service has no ID.
    pub fn id_or_name(&self) -> &Text {
        if self.id.is_empty() { &self.name } else { &self.id }
    }
}

impl Check {
    /// Returns the name, or the ID if the check has no name.
    pub fn name_or_id(&self) -> &Text {
        if self.name.is_empty() { &self.id } else { &self.name }
    }
}

impl Default for Weights {
    fn default() -> Self {
        Weights { passing: 1, warning: 1 }
    }
}

impl Status {
    pub fn as_str(&self) -> &str {
        match self {
            Status::Passing => "passing",
            Status::Warning => "warning",
            Status::Critical => "critical",
            Status::Other(text) => text,
        }
    }

    pub fn health(&self) -> Health {
        match self {
            Status::Passing => Health::Passing,
            Status::Warning => Health::Warning,
            Status::Critical => Health::Critical,
            // Earlier versions have stored texts such as `Critical` unchanged.
            Status::Other(text) => Status::standard(text).map_or(Health::Unknown, |status| status.health()),
        }
    }

    /// Returns the status that a user means. Letter case and surrounding spaces do not count. Stored and sent statuses
    /// are read with `from`, so that all versions have the same catalog.
    pub fn of_input(text: &str) -> Status {
        Status::standard(text).unwrap_or_else(|| Status::Other(text.into()))
    }

    fn standard(text: &str) -> Option<Status> {
        let all = [Status::Passing, Status::Warning, Status::Critical];
        all.into_iter().find(|status| status.as_str().eq_ignore_ascii_case(text.trim()))
    }
}

impl From<&str> for Status {
    fn from(text: &str) -> Self {
        match text {
            "passing" => Status::Passing,
            "warning" => Status::Warning,
            "critical" => Status::Critical,
            other => Status::Other(other.into()),
        }
    }
}

impl fmt::Display for Status {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl Serialize for Status {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.as_str())
    }
}

impl<'de> Deserialize<'de> for Status {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Ok(Status::from(&*String::deserialize(deserializer)?))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stored_status_in_another_letter_case_keeps_its_text_and_has_the_intended_health() {
        let stored = Status::from("Critical");
        assert_eq!((stored.as_str(), stored.health()), ("Critical", Health::Critical));
        assert_eq!(Status::from("unknown").health(), Health::Unknown);
    }
}
