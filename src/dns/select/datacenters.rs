//! The other datacenters, as far as responses need them.

use std::{collections::BTreeMap, sync::Arc};

use arc_swap::ArcSwapOption;

use crate::{outage::Freshness, respond::DatacenterLabels};
use lictor_catalog::{Catalog, Text};
use lictor_io::telemetry::Counter;

/// The other datacenters that this agent knows.
#[derive(Default)]
pub struct Datacenters {
    /// Datacenters by their name in lower case.
    known: BTreeMap<Box<[u8]>, Arc<Datacenter>>,
    /// Names of the datacenters, the nearest first.
    by_distance: Vec<Text>,
    unknown: UnknownDatacenters,
}

/// Another datacenter.
pub struct Datacenter {
    pub(crate) labels: DatacenterLabels,
    /// Replica of its catalog. Empty if this agent has none; queries are then forwarded.
    pub catalog: Arc<ArcSwapOption<Catalog>>,
    /// How up to date the replica is.
    pub freshness: Arc<Freshness>,
    /// Number of queries for its names.
    pub queries: Arc<Counter>,
}

/// How to answer queries for datacenters that are not in the list.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum UnknownDatacenters {
    /// Their names do not exist.
    #[default]
    Missing,
    /// They may exist, because this server has not reached the other datacenters yet.
    Possible,
    /// The servers of this client agent know whether they exist.
    Forwarded,
}

impl Datacenters {
    /// `known` must be sorted by distance, with the nearest datacenter first.
    pub fn new(known: impl IntoIterator<Item = Arc<Datacenter>>, unknown: UnknownDatacenters) -> Self {
        let (mut by_name, mut by_distance) = (BTreeMap::new(), Vec::new());
        for datacenter in known {
            by_distance.push(datacenter.name().into());
            by_name.insert(datacenter.name().as_bytes().into(), datacenter);
        }
        Datacenters { known: by_name, by_distance, unknown }
    }

    /// Returns the names of the datacenters, the nearest first.
    pub(crate) fn by_distance(&self) -> &[Text] {
        &self.by_distance
    }

    /// Returns a datacenter by its name.
    pub fn get(&self, name: &str) -> Option<&Arc<Datacenter>> {
        self.find(name.to_lowercase().as_bytes())
    }

    /// Returns a datacenter by its name in lower case.
    pub(crate) fn find(&self, name: &[u8]) -> Option<&Arc<Datacenter>> {
        self.known.get(name)
    }

    pub(crate) fn unknown(&self) -> UnknownDatacenters {
        self.unknown
    }
}

impl Datacenter {
    /// Returns a datacenter without a replica.
    pub fn new(name: &str) -> Self {
        Datacenter {
            labels: DatacenterLabels::new(name),
            catalog: Arc::default(),
            freshness: Arc::default(),
            queries: Arc::default(),
        }
    }

    pub fn name(&self) -> &str {
        self.labels.name()
    }
}
