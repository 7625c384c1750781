//! The keys in the `Meta` of a `service-defaults` that change the DNS responses for its service.

use super::{ConfigEntry, EntryKind};
use crate::{Catalog, Text, fold_key, index::group::Slot};

/// Which instances the names of a service have, besides the healthy ones in the datacenter of the agent.
#[derive(Default)]
pub struct DnsPolicy {
    /// The share of the instances that must be healthy. 0 if the service names none.
    pub healthy_percent_min: u8,
    /// Whether failing instances are added if too few are healthy, also with those of the failover.
    pub allows_failing: bool,
    /// The datacenters whose healthy instances are always added, in lower case.
    pub datacenters: Vec<Text>,
    /// Where `dns` stores which names recently had too few healthy instances.
    pub dns_slot: Slot,
}

pub(super) const PERCENT_KEY: &str = "lictor-min-healthy";
pub(super) const BELOW_KEY: &str = "lictor-below-min";
pub(super) const DATACENTERS_KEY: &str = "lictor-datacenters";
pub(super) const SPREAD_KEY: &str = "lictor-spread";
/// Maximum number of datacenters in `lictor-datacenters`. An entry with more is rejected.
const DATACENTERS_MAX: usize = 16;

impl Catalog {
    /// Returns the value of `lictor-spread` for a service.
    pub fn dns_spread(&self, service: &str) -> Option<bool> {
        self.config_entry(EntryKind::ServiceDefaults, service)?.dns_spread().ok()?
    }
}

impl ConfigEntry {
    /// Reads whether the programs of a host are spread over the instances of this service.
    pub(super) fn dns_spread(&self) -> Result<Option<bool>, String> {
        let Some(value) = self.meta.get(SPREAD_KEY) else { return Ok(None) };
        match (self.kind(), value.parse()) {
            (EntryKind::ServiceDefaults, Ok(is_on)) => Ok(Some(is_on)),
            (EntryKind::ServiceDefaults, Err(_)) => {
                Err(format!("Meta[{SPREAD_KEY:?}] is {value:?}; expected \"true\" or \"false\""))
            }
            (kind, _) => {
                Err(format!("Meta[{SPREAD_KEY:?}] has no effect in a {kind}; set it in the service-defaults"))
            }
        }
    }

    /// Reads the policy in the `Meta` of this entry. `None` if it has none.
    ///
    /// # Errors
    /// If a value is invalid, or if a key would have no effect.
    pub(super) fn dns_policy(&self) -> Result<Option<DnsPolicy>, String> {
        let value = |key: &str| self.meta.get(key).map(|value| &**value);
        let Some(key) =
            [PERCENT_KEY, BELOW_KEY, DATACENTERS_KEY].into_iter().find(|key| value(key).is_some())
        else {
            return Ok(None);
        };
        if self.kind() != EntryKind::ServiceDefaults {
            let kind = self.kind();
            return Err(format!("Meta[{key:?}] has no effect in a {kind}; set it in the service-defaults"));
        }
        let healthy_percent_min = value(PERCENT_KEY).map_or(Ok(0), parse_percent)?;
        let allows_failing = match value(BELOW_KEY) {
            Some(_) if healthy_percent_min == 0 => {
                return Err(format!("Meta[{BELOW_KEY:?}] has no effect without {PERCENT_KEY:?}"));
            }
            None | Some("failover") => false,
            Some("failing") => true,
            Some(other) => {
                return Err(format!(
                    "Meta[{BELOW_KEY:?}] is {other:?}; expected \"failover\" or \"failing\""
                ));
            }
        };
        let datacenters = value(DATACENTERS_KEY).map_or(Ok(Vec::new()), parse_datacenters)?;
        Ok(Some(DnsPolicy { healthy_percent_min, allows_failing, datacenters, dns_slot: Slot::new() }))
    }
}

impl DnsPolicy {
    /// Returns how many of `total` instances must be healthy. It is at least one.
    pub fn healthy_min(&self, total: usize) -> usize {
        (total * usize::from(self.healthy_percent_min)).div_ceil(100).max(1)
    }
}

impl PartialEq for DnsPolicy {
    fn eq(&self, other: &DnsPolicy) -> bool {
        (self.healthy_percent_min, self.allows_failing, &self.datacenters)
            == (other.healthy_percent_min, other.allows_failing, &other.datacenters)
    }
}

/// The sign is required, so that nobody takes the value for a number of instances.
fn parse_percent(text: &str) -> Result<u8, String> {
    let percent = text.strip_suffix('%').and_then(|number| number.parse().ok());
    percent.filter(|percent| (1..=100).contains(percent)).ok_or_else(|| {
        format!("Meta[{PERCENT_KEY:?}] is {text:?}; expected a whole percentage from \"1%\" to \"100%\"")
    })
}

fn parse_datacenters(text: &str) -> Result<Vec<Text>, String> {
    let names: Vec<Text> = text.split(',').map(|name| fold_key(&Text::from(name.trim()))).collect();
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_');
    let is_name = |name: &Text| !name.is_empty() && name.bytes().all(is_allowed);
    if names.len() > DATACENTERS_MAX || !names.iter().all(is_name) {
        return Err(format!(
            "Meta[{DATACENTERS_KEY:?}] is {text:?}; expected up to {DATACENTERS_MAX} names of datacenters, such as \"north,south\""
        ));
    }
    Ok(names)
}
