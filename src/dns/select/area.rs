//! Data types for `lictor.dns.prefer`: the areas around an agent, and the first one for each service.

use std::{cmp::Reverse, fmt};

use serde::{Deserialize, Serialize};

use lictor_catalog::{Instance, Locality};

/// Size of an area around an agent. The variants are sorted from smallest to largest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Level {
    Node,
    Zone,
    Region,
    Datacenter,
}

/// The smallest area from which each service is answered. The longest matching prefix counts if there is no entry for
/// the exact name.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Prefer {
    /// Patterns in lower case: first the exact names, then those that end with `*`, the longest first.
    patterns: Vec<(String, Level)>,
}

/// The node, the zone or the region of the agent that a client has asked.
#[derive(Clone, Copy)]
pub struct Area<'a> {
    pub level: Level,
    /// Empty if the instances are in another datacenter, where another node may have the same name.
    pub node: &'a str,
    pub locality: &'a Locality,
}

/// Number of the instances in an area that match a queried name.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Count {
    pub healthy: usize,
    pub total: usize,
}

impl Level {
    pub(crate) const ALL: [Level; 4] = [Level::Node, Level::Zone, Level::Region, Level::Datacenter];

    /// Returns the level with this name in the configuration.
    pub fn from_name(name: &str) -> Option<Level> {
        Level::ALL.into_iter().find(|level| level.as_str().eq_ignore_ascii_case(name))
    }

    pub fn as_str(self) -> &'static str {
        match self {
            Level::Node => "node",
            Level::Zone => "zone",
            Level::Region => "region",
            Level::Datacenter => "datacenter",
        }
    }
}

impl Prefer {
    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.patterns.is_empty()
    }

    /// Returns the first level for a service, whose name is in lower case.
    pub(crate) fn for_service(&self, name: &str) -> Level {
        let is_match = |pattern: &str| match pattern.strip_suffix('*') {
            Some(prefix) => name.starts_with(prefix),
            None => name == pattern,
        };
        self.patterns
            .iter()
            .find(|(pattern, _)| is_match(pattern))
            .map_or(Level::Datacenter, |(_, level)| *level)
    }
}

impl FromIterator<(String, Level)> for Prefer {
    fn from_iter<I: IntoIterator<Item = (String, Level)>>(pairs: I) -> Self {
        let mut patterns: Vec<(String, Level)> =
            pairs.into_iter().map(|(pattern, level)| (pattern.to_lowercase(), level)).collect();
        // Of two equal patterns, the later one counts.
        patterns.reverse();
        patterns.sort_by_key(|(pattern, _)| (pattern.ends_with('*'), Reverse(pattern.len())));
        Prefer { patterns }
    }
}

impl<'a> Area<'a> {
    /// Returns the name of the node, the zone or the region. Empty if the agent has none.
    pub fn name(&self) -> &'a str {
        match self.level {
            Level::Node => self.node,
            Level::Zone => &self.locality.zone,
            Level::Region => &self.locality.region,
            Level::Datacenter => "",
        }
    }

    /// Returns whether an instance runs in this area. Zones of different regions are different, whatever their names.
    pub fn contains(&self, instance: &Instance) -> bool {
        let is_in_region = || instance.region().eq_ignore_ascii_case(&self.locality.region);
        match self.level {
            Level::Datacenter => true,
            _ if self.name().is_empty() => false,
            Level::Node => instance.node.name.eq_ignore_ascii_case(self.node),
            Level::Zone => instance.zone().eq_ignore_ascii_case(&self.locality.zone) && is_in_region(),
            Level::Region => is_in_region(),
        }
    }
}

/// Writes a text such as `the zone eu-1a`.
impl fmt::Display for Area<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the {} {}", self.level.as_str(), self.name())
    }
}

impl Count {
    /// Returns whether the area can take all of its own load: at least half of its instances are healthy, and at least
    /// one.
    pub fn is_sufficient(self) -> bool {
        self.healthy > 0 && 2 * self.healthy >= self.total
    }
}
