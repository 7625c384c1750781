//! The set of all static zones.

use std::sync::Arc;

use ahash::AHashMap;

use super::{
    builtin,
    zone::{self, Zone},
};
use crate::respond::Name;

/// All static zones of an agent. A reload replaces the whole set.
#[derive(Clone, Debug, Default)]
pub struct StaticZones {
    zones: AHashMap<Box<[u8]>, Served>,
    labels_max: usize,
}

/// A static zone. `None` if its file has errors and was never valid. Its names get SERVFAIL then.
pub type Served = Option<Arc<Zone>>;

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

    fn add(&mut self, name: Box<[u8]>, served: Served) {
        self.labels_max = self.labels_max.max(zone::labels(&name).count());
        self.zones.insert(name, served);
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
