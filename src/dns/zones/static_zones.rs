//! The set of all static zones.

use std::{net::IpAddr, sync::Arc};

use ahash::AHashMap;

use super::{
    builtin,
    zone::{self, Found, Zone},
};
use crate::{protocol::message::kind, respond::Name};

/// All static zones of an agent. A reload replaces the whole set.
#[derive(Clone, Debug, Default)]
pub struct StaticZones {
    zones: AHashMap<Box<[u8]>, Served>,
    labels_max: usize,
}

/// A static zone. `None` if its file has errors and was never valid. Its names get SERVFAIL then.
pub type Served = Option<Arc<Zone>>;

/// Who has the records of a name.
#[derive(PartialEq)]
pub enum Place {
    /// This agent.
    Own,
    /// The name servers of a delegation in a zone file. Contains those of their addresses that the zone files have.
    Delegated(Vec<IpAddr>),
    Outside,
}

/// Summary of a static zone.
pub struct StaticZoneStatus {
    /// Name in wire form, including the root.
    pub name: Box<[u8]>,
    pub is_builtin: bool,
    /// Serial and number of records. `None` if the file was never valid.
    pub content: Option<(u32, usize)>,
}

impl StaticZones {
    /// Returns the operator's zones. With `builtin`, the zones of `localhost` are added, unless a zone of the
    /// operator contains them.
    pub fn new(own: impl IntoIterator<Item = (Box<[u8]>, Served)>, builtin: bool) -> Self {
        let mut all = StaticZones::default();
        own.into_iter().for_each(|(name, served)| all.add(name, served));
        if builtin {
            let free = builtin::zones().iter().filter(|zone| all.find(&Name::new(&zone.name), 0).is_none());
            let free: Vec<Arc<Zone>> = free.cloned().collect();
            free.into_iter().for_each(|zone| all.add(zone.name.clone(), Some(zone)));
        }
        all
    }

    /// Returns a summary of each zone, sorted by name. Those of the operator come first.
    pub(crate) fn status(&self) -> Vec<StaticZoneStatus> {
        let status = |name: &[u8], served: &Served| StaticZoneStatus {
            name: name.into(),
            is_builtin: served
                .as_ref()
                .is_some_and(|it| builtin::zones().iter().any(|own| Arc::ptr_eq(own, it))),
            content: served.as_ref().map(|zone| (zone.serial, zone.records)),
        };
        let mut all: Vec<_> = self.zones.iter().map(|(name, served)| status(name, served)).collect();
        all.sort_by_cached_key(|zone| (zone.is_builtin, zone::display_name(&zone.name)));
        all
    }

    fn add(&mut self, name: Box<[u8]>, served: Served) {
        self.labels_max = self.labels_max.max(zone::labels(&name).count());
        self.zones.insert(name, served);
    }

    pub fn place_of(&self, name: &Name, qtype: u16) -> Place {
        match self.find(name, qtype) {
            None => Place::Outside,
            Some(Some(zone)) if let Found::Delegated(servers, _) = zone.find(name, qtype) => {
                let addresses = servers.data.iter().flat_map(|server| self.addresses_of(&server.wire));
                Place::Delegated(addresses.collect())
            }
            Some(_) => Place::Own,
        }
    }

    /// Returns the addresses that any zone file has for a name server.
    fn addresses_of(&self, server: &[u8]) -> Vec<IpAddr> {
        match self.find(&Name::new(server), kind::A) {
            Some(Some(zone)) => zone.glue(server),
            _ => Vec::new(),
        }
    }

    /// Returns the zone that contains a name. The longest one counts, but DS records are in the parent zone
    /// (RFC 4035 §3.1.4.1).
    pub fn find(&self, name: &Name, qtype: u16) -> Option<&Served> {
        let first = name.count().saturating_sub(self.labels_max);
        let mut found =
            (first..=name.count()).filter_map(|label| Some((label, self.zones.get(name.from(label))?)));
        let (label, longest) = found.next()?;
        match (label, qtype) {
            (0, zone::DS) => Some(found.next().map_or(longest, |(_, above)| above)),
            _ => Some(longest),
        }
    }
}
