//! Counts the instances that match a queried tag, without reading them.

use super::table::Table;
use crate::{
    respond::{AddressKind, name::labels_of},
    select::area::Count,
};
use lictor_catalog::{Instance, ServiceEntry};

/// Counts the instances for one queried name in copies of its service.
pub struct Counter<'q> {
    /// The tag in lower case. Empty if the query has none.
    tag: &'q str,
    /// Whether the labels of `tag` are separate tags, because no instance of the whole service has it.
    is_several: bool,
    addresses: AddressKind,
    only_passing: bool,
}

impl<'q> Counter<'q> {
    pub fn new(service: &ServiceEntry, tag: &'q str, addresses: AddressKind, only_passing: bool) -> Self {
        let mut chunks = service.chunks().iter();
        let is_several = labels_of(tag).nth(1).is_some()
            && chunks.all(|chunk| Table::for_chunk(chunk, addresses).lists(chunk, Some(tag)).is_none());
        Counter { tag, is_several, addresses, only_passing }
    }

    /// Returns whether an instance has the queried tag.
    pub fn matches(&self, instance: &Instance) -> bool {
        match self.tag {
            "" => true,
            tags if self.is_several => labels_of(tags).all(|tag| instance.has_tag(tag)),
            tag => instance.has_tag(tag),
        }
    }

    pub fn count(&self, copy: &ServiceEntry) -> Count {
        if self.tag.is_empty() {
            let counts = copy.health_counts();
            let healthy = if self.only_passing { counts.passing } else { counts.total() - counts.critical };
            return Count { healthy, total: counts.total() };
        }
        let mut count = Count::default();
        for chunk in copy.chunks() {
            let table = Table::for_chunk(chunk, self.addresses);
            let found = if self.is_several {
                let tagged = table.tagged(chunk, labels_of(self.tag), self.only_passing);
                tagged.map(|tagged| (tagged.healthy.count(), tagged.total))
            } else {
                let lists = table.lists(chunk, Some(self.tag));
                lists.map(|lists| (lists.count(self.only_passing), lists.total.into()))
            };
            let (healthy, total) = found.unwrap_or_default();
            count.healthy += healthy;
            count.total += total;
        }
        count
    }
}
