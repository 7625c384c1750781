//! Versions of the DNS zone that secondary DNS servers transfer.
//!
//! A command marks the current catalog as a version. All servers apply it at the same place in the log, so a serial has
//! the same content on all of them. Snapshots have only the last serial. These commands do not raise the index, because
//! no response of the HTTP API depends on them.

use std::{collections::VecDeque, sync::Arc};

use serde::{Deserialize, Serialize};

use crate::{
    Authorization, Catalog, Changes, Text, Topic,
    acl::{Authorizer, DefaultPolicy, Level, Match, NamedRules, Operation, Resource, Right, Rule, Rules},
};

/// A write to the versions of the zone.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum ZoneWrite {
    /// Marks the current catalog as a new version.
    Mark { unix_secs: u64, settings: Arc<ZoneSettings> },
    /// Asks the leader for a new mark, because a server lacks the catalog of the last one.
    RequestMark,
    /// Discards all versions, because the leader will mark no further ones.
    Stop,
}

/// Everything besides the catalog on which the content of a zone depends. Names are in lower case, without a final dot.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct ZoneSettings {
    /// Version of the rules by which records follow from the catalog. A server with other rules refuses transfers.
    pub format: u32,
    pub domains: Vec<Text>,
    pub datacenter: Text,
    /// Whether the apex is the name of the datacenter in a domain, instead of the domain.
    pub is_of_datacenter: bool,
    pub name_servers: Vec<Text>,
    pub mailbox: Option<Text>,
    /// Refresh, retry, expire and minimum of the SOA record, in seconds.
    pub soa_secs: [u32; 4],
    pub node_ttl_secs: u32,
    /// Names of services, or prefixes with `*`, and their TTLs.
    pub service_ttl_secs: Vec<(Text, u32)>,
    pub only_passing: bool,
    /// Maximum number of records of one name and type. Further instances are left out.
    pub records_max: u32,
    /// What the token for DNS may read. `None` for all nodes and services.
    pub readable: Option<ReadRules>,
}

/// The rules that decide which nodes and services a token may read. A mark has them instead of the ID of the token,
/// because the catalog of a secondary datacenter may lack the token.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct ReadRules {
    /// Whether a name without a rule may be read.
    is_allowed_by_default: bool,
    nodes: Vec<ReadRule>,
    services: Vec<ReadRule>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
struct ReadRule {
    name: Text,
    is_prefix: bool,
    is_allowed: bool,
}

/// Compiled [`ReadRules`].
pub struct ReadFilter(Option<Authorizer>);

/// The serial of the last mark, as snapshots have it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct ZoneSerial {
    pub serial: u32,
    /// Whether [`ZoneWrite::Stop`] has followed the mark.
    pub is_stopped: bool,
}

/// One marked catalog.
pub struct ZoneVersion {
    pub serial: u32,
    pub settings: Arc<ZoneSettings>,
    /// Has only the nodes, services and config entries.
    pub catalog: Catalog,
}

/// The last serial, and the versions that this server has.
#[derive(Clone, Default)]
pub(crate) struct ZoneVersions {
    pub last: ZoneSerial,
    is_mark_requested: bool,
    /// The oldest comes first.
    kept: VecDeque<Arc<ZoneVersion>>,
}

/// Maximum number of versions in memory. A secondary DNS server with an older one receives the whole zone.
const VERSIONS_MAX: usize = 64;
/// Number of serials that are skipped after the loss of later marks, if the clock does not give a higher serial.
const SERIAL_GAP: u32 = 1 << 16;

impl Catalog {
    /// Returns the version of the last mark. `None` if this catalog was loaded from a later snapshot.
    pub fn zone_version(&self) -> Option<&Arc<ZoneVersion>> {
        self.zone_versions.as_ref()?.kept.back()
    }

    pub fn zone_version_with(&self, serial: u32) -> Option<&Arc<ZoneVersion>> {
        self.zone_versions.as_ref()?.kept.iter().find(|version| version.serial == serial)
    }

    /// Returns the serial of the last mark. `None` if there was none, or if the leader has stopped marking.
    pub fn zone_serial(&self) -> Option<u32> {
        self.zone_versions.as_ref().filter(|it| !it.last.is_stopped).map(|it| it.last.serial)
    }

    /// Returns whether the leaders of this datacenter have ever marked a version.
    pub fn has_had_zone(&self) -> bool {
        self.zone_versions.is_some()
    }

    /// Returns the writes after which the leader marks a new version, with a serial above those that may have followed
    /// this catalog. They are needed if it replaces a later one, whose versions secondary DNS servers have.
    pub fn zone_restart(&self, unix_secs: u64) -> Vec<ZoneWrite> {
        let Some(last) = self.zone_serial() else { return Vec::new() };
        // No server transfers a version with these settings.
        let gap =
            ZoneWrite::Mark { unix_secs: last.wrapping_add(SERIAL_GAP).into(), settings: Arc::default() };
        is_newer_serial(last, unix_secs as u32).then_some(gap).into_iter().chain([ZoneWrite::Stop]).collect()
    }

    /// Returns whether a server has asked for a mark since the last one.
    pub fn is_zone_mark_requested(&self) -> bool {
        self.zone_versions.as_ref().is_some_and(|it| it.is_mark_requested)
    }

    pub(crate) fn write_zone(&mut self, write: ZoneWrite) -> Changes {
        let unchanged = Changes { index: self.index, ..Changes::default() };
        if self.zone_serial().is_none() && !matches!(write, ZoneWrite::Mark { .. }) {
            return unchanged;
        }
        let last = self.zone_versions.as_ref().map(|it| it.last.serial);
        let mut versions = self.zone_versions.take().map(Arc::unwrap_or_clone).unwrap_or_default();
        match write {
            ZoneWrite::Mark { unix_secs, settings } => {
                let serial = next_serial(last, unix_secs);
                let same = versions.kept.back().map(|it| it.settings.clone()).filter(|it| *it == settings);
                let version =
                    ZoneVersion { serial, settings: same.unwrap_or(settings), catalog: self.for_zone() };
                if versions.kept.len() == VERSIONS_MAX {
                    versions.kept.pop_front();
                }
                versions.kept.push_back(Arc::new(version));
                (versions.last, versions.is_mark_requested) =
                    (ZoneSerial { serial, is_stopped: false }, false);
            }
            ZoneWrite::RequestMark => versions.is_mark_requested = true,
            ZoneWrite::Stop => versions = ZoneSerial { is_stopped: true, ..versions.last }.into(),
        }
        self.zone_versions = Some(Arc::new(versions));
        Changes { topics: vec![Topic::ZoneVersions], ..unchanged }
    }

    /// Returns the part of the catalog that a zone needs, so that a version keeps no deleted keys in memory.
    fn for_zone(&self) -> Catalog {
        Catalog {
            nodes: self.nodes.clone(),
            node_names: self.node_names.clone(),
            services: self.services.clone(),
            service_names: self.service_names.clone(),
            config_entries: self.config_entries.clone(),
            ..Catalog::default()
        }
    }
}

impl From<ZoneSerial> for ZoneVersions {
    fn from(last: ZoneSerial) -> Self {
        ZoneVersions { last, ..ZoneVersions::default() }
    }
}

impl ReadRules {
    /// Returns the rules of a token. `None` if it may read all nodes and services.
    pub fn of(authorization: &Authorization) -> Option<ReadRules> {
        if authorization.may_read_services() {
            return None;
        }
        // The first rule of each resource is the default policy.
        let [nodes, services] = [Resource::Node, Resource::Service].map(|it| authorization.read_rules(it));
        let convert = |rules: &[(&str, Match, bool)]| {
            let rule = |&(name, matches, is_allowed): &(&str, Match, bool)| ReadRule {
                name: name.into(),
                is_prefix: matches == Match::Prefix,
                is_allowed,
            };
            rules.iter().skip(1).map(rule).collect()
        };
        let is_allowed_by_default = nodes.first().is_some_and(|(.., is_allowed)| *is_allowed);
        Some(ReadRules { is_allowed_by_default, nodes: convert(&nodes), services: convert(&services) })
    }
}

impl ReadFilter {
    pub fn new(rules: Option<&ReadRules>) -> ReadFilter {
        let Some(ReadRules { is_allowed_by_default, nodes, services }) = rules else {
            return ReadFilter(None);
        };
        let nodes = nodes.iter().map(|rule| (Resource::Node, rule));
        let all = nodes.chain(services.iter().map(|rule| (Resource::Service, rule)));
        let rules = all.map(|(resource, rule)| Rule {
            resource,
            matches: if rule.is_prefix { Match::Prefix } else { Match::Exact },
            name: rule.name.clone(),
            level: if rule.is_allowed { Level::Read } else { Level::Deny },
            intentions: None,
        });
        let rules = NamedRules { policy: Text::default(), rules: Rules(rules.collect()).into() };
        let default = if *is_allowed_by_default { DefaultPolicy::Allow } else { DefaultPolicy::Deny };
        ReadFilter(Some(Authorizer::new(&[rules], default)))
    }

    pub fn has_node(&self, name: &str) -> bool {
        self.has(Resource::Node, name)
    }

    pub fn has_service(&self, name: &str) -> bool {
        self.has(Resource::Service, name)
    }

    fn has(&self, resource: Resource, name: &str) -> bool {
        self.0.as_ref().is_none_or(|rules| rules.may(&Right::new(resource, Operation::Read, name)).allowed)
    }
}

/// Returns whether a serial is greater than another one (RFC 1982 §3.2).
pub fn is_newer_serial(serial: u32, other: u32) -> bool {
    serial.wrapping_sub(other).cast_signed() > 0
}

/// Returns the time as a serial, unless the clock is behind the last serial. So serials also rise in a rebuilt cluster.
fn next_serial(last: Option<u32>, unix_secs: u64) -> u32 {
    let time = unix_secs as u32;
    match last {
        Some(last) if !is_newer_serial(time, last) => last.wrapping_add(1),
        _ => time,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Command, Mismatch, Restore, Row};

    fn mark(catalog: &mut Catalog, unix_secs: u64) -> u32 {
        catalog.apply(Command::Zone(ZoneWrite::Mark { unix_secs, settings: Arc::default() })).0.unwrap();
        catalog.zone_version().unwrap().serial
    }

    #[test]
    fn serials_follow_the_clock_and_always_rise() {
        let mut catalog = Catalog::default();
        let times =
            [4_294_967_290, 4_294_967_290, 4_000_000_000, 4_294_967_295, 4_294_967_295, 4_294_967_306];
        let serials = times.map(|time| mark(&mut catalog, time));
        assert_eq!(serials, [4_294_967_290, 4_294_967_291, 4_294_967_292, 4_294_967_295, 0, 10]);
        assert_eq!(catalog.index(), 0);
    }

    #[test]
    fn serial_after_a_restart_of_the_zone_is_above_the_lost_ones() {
        assert_eq!(Catalog::default().zone_restart(1000), []);
        for (saved_at, expected) in [(900, 1001), (5000, 5001 + SERIAL_GAP)] {
            let mut saved = Catalog::default();
            mark(&mut saved, saved_at);
            // The first one is recovered, and the second one is that of new servers after a restore.
            for mut catalog in [saved.clone(), Catalog::default()] {
                saved.zone_restart(1000).into_iter().for_each(|write| drop(catalog.write_zone(write)));
                assert_eq!((catalog.zone_serial(), mark(&mut catalog, 1001)), (None, expected));
            }
        }
    }

    #[test]
    fn only_the_last_versions_are_kept() {
        let mut catalog = Catalog::default();
        (1..=70).for_each(|time| assert_eq!(mark(&mut catalog, time.into()), time));
        assert!(catalog.zone_version_with(6).is_none() && catalog.zone_version_with(7).is_some());
        catalog.apply(Command::Zone(ZoneWrite::Stop)).0.unwrap();
        assert!(catalog.zone_version().is_none() && catalog.zone_serial().is_none());
        assert!(!catalog.apply(Command::Zone(ZoneWrite::RequestMark)).0.unwrap().changed);
        assert_eq!(mark(&mut catalog, 5), 71);
    }

    #[test]
    fn snapshot_has_the_serial_and_a_restore_does_not_lower_it() {
        let mut catalog = Catalog::default();
        mark(&mut catalog, 100);
        let rows: Arc<[Row]> = catalog.rows().collect();
        let mut loaded = Catalog::from_rows(rows.iter().cloned().map(Ok::<Row, Mismatch>)).unwrap();
        assert!(loaded.zone_version().is_none() && loaded.zone_serial() == Some(100));
        loaded.apply(Command::Zone(ZoneWrite::RequestMark)).0.unwrap();
        assert!(loaded.is_zone_mark_requested());
        assert_eq!([mark(&mut loaded, 50), mark(&mut catalog, 50)], [101, 101]);
        assert!(!loaded.is_zone_mark_requested());

        let (id, count) = (uuid::Uuid::from_u128(1), rows.len() as u64);
        for step in [Restore::Begin { id }, Restore::Rows { id, rows }, Restore::End { id, rows: count }] {
            catalog.apply(Command::Restore(step)).0.unwrap();
        }
        assert_eq!(mark(&mut catalog, 50), 102);
    }
}
