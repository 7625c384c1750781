//! Data types for the records of a response that is not encoded yet.

use std::{mem, net::IpAddr};

use ahash::AHashSet;
use serde::{Deserialize, Serialize};

use super::{Ede, Rcode};

/// Records and response code of a response, before records that do not fit are left out.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Answer {
    pub rcode: Option<Rcode>,
    /// The answer section. Each record comes with its additional records.
    pub items: Vec<Item>,
    pub authority: Vec<Record>,
    /// Address records for the names in the authority section.
    pub additional: Vec<Record>,
    /// Node metadata as TXT records. They are put into the additional section only if all of them fit.
    pub texts: Vec<Record>,
    #[serde(with = "super::message::ede_by_code")]
    pub ede: Option<Ede>,
    /// Whether the answer section is a selection of instances. Instances that do not fit then do not make the
    /// response truncated, unless `enable_truncate` is set.
    pub is_choice: bool,
    /// Instances were left out because they would not fit.
    pub size_limited: bool,
    /// Host names whose records must be added before the response is complete.
    pub unresolved: Vec<UnresolvedHost>,
    /// The name has no IP address, only host names. If none of them can be resolved, the response is a CNAME.
    pub is_alias: bool,
    /// The first drawn instance has a host name, so its addresses belong before the items.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub starts_with_host: bool,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Item {
    pub record: Record,
    pub glue: Vec<Record>,
    pub texts: Vec<Record>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Record {
    pub owner: Owner,
    pub ttl_secs: u32,
    pub data: Data,
}

/// A name in a response. Labels are in wire form, without the root.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Owner {
    Question,
    /// The zone that contains the queried name, in the letter case of the query.
    Zone,
    /// A name in that zone. Contains the labels to the left of the zone.
    InZone(Vec<u8>),
    /// Any other name. Contains all labels.
    Elsewhere(Vec<u8>),
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Data {
    Address(IpAddr),
    Srv {
        weight: u16,
        port: u16,
        target: Owner,
    },
    Cname(Owner),
    Ns(Owner),
    Ptr(Owner),
    Soa {
        /// Domain of the name server and the mailbox in the record: `ns` and `hostmaster` are added to it.
        servers: Owner,
        /// Serial number, refresh, retry, expire and minimum.
        numbers: [u32; 5],
    },
    Meta {
        key: String,
        value: String,
    },
    /// Data of another type in wire form. Names in it are not compressed.
    Whole {
        kind: u16,
        wire: Vec<u8>,
    },
}

/// A host name that must be resolved before the response is complete.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct UnresolvedHost {
    /// Host name in wire form, without the root.
    pub name: Vec<u8>,
    /// Name under which the host's records are added.
    pub owner: Owner,
    /// Index of the SRV record that points at the host. The host's addresses go to the additional section.
    pub srv: Option<usize>,
    /// Maximum TTL of the host's records.
    pub ttl_secs: u32,
}

/// Result of looking up a host. By default, the lookup failed.
#[derive(Clone, Debug, Default)]
pub struct HostRecords {
    /// Records of the host, including the CNAMEs that lead to them.
    pub records: Vec<Record>,
    /// Response code of the lookup. `None` if it failed, or if the host has only further host names.
    pub rcode: Option<Rcode>,
    pub ede: Option<Ede>,
}

/// Maximum number of host names that are looked up for one response. The remaining ones are ignored.
pub const HOSTS_MAX: usize = 16;
/// Maximum number of addresses for each target of an SRV record, so that there is space for other SRV
/// records.
pub const TARGET_ADDRESSES_MAX: usize = 8;

impl Answer {
    /// Removes items after the first `items_max` ones. `counts` selects the items to which the limit applies.
    pub fn truncate(&mut self, items_max: usize, counts: impl Fn(&Item) -> bool) {
        let (mut kept, before) = (0, self.items.len());
        self.items.retain(|item| {
            let keep = !counts(item) || kept < items_max;
            kept += usize::from(counts(item));
            keep
        });
        self.size_limited &= self.items.len() == before;
        self.unresolved.retain(|host| host.srv.is_none_or(|srv| srv < self.items.len()));
    }

    /// Adds a host name, unless it is already there or there are [`HOSTS_MAX`].
    pub fn add_host(&mut self, host: UnresolvedHost) {
        let is_other =
            |it: &UnresolvedHost| it.owner != host.owner || !it.name.eq_ignore_ascii_case(&host.name);
        if self.unresolved.len() < HOSTS_MAX && self.unresolved.iter().all(is_other) {
            self.unresolved.push(host);
        }
    }

    /// Lowers all TTLs that are higher than this.
    pub fn limit_ttl(&mut self, secs: u32) {
        let items = self.items.iter_mut();
        let of_items = items
            .flat_map(|item| [&mut item.record].into_iter().chain(&mut item.glue).chain(&mut item.texts));
        let others = self.authority.iter_mut().chain(&mut self.additional).chain(&mut self.texts);
        of_items.chain(others).for_each(|record| record.ttl_secs = record.ttl_secs.min(secs));
        self.unresolved.iter_mut().for_each(|host| host.ttl_secs = host.ttl_secs.min(secs));
    }

    /// Returns whether the answer section has records other than CNAMEs.
    pub fn has_data(&self) -> bool {
        self.items.iter().any(|item| item.record.is_data())
    }

    /// Adds the records that recursors found for the unresolved hosts, in the same order. Hosts without an
    /// element in `found` could not be resolved.
    pub fn resolve(&mut self, mut found: Vec<HostRecords>) {
        let hosts = mem::take(&mut self.unresolved);
        found.resize_with(hosts.len(), HostRecords::default);
        hosts.iter().zip(found).for_each(|(host, found)| self.add_host_records(host, found));
        if let Some(host) = hosts.first() {
            self.add_alias(host);
        }
    }

    /// Adds a CNAME to a host that cannot be resolved, unless the name has an IP address or a host that exists.
    pub fn add_alias(&mut self, host: &UnresolvedHost) {
        if self.is_alias {
            let data = Data::Cname(Owner::Elsewhere(host.name.clone()));
            self.items.push(Item::new(Record { owner: host.owner.clone(), ttl_secs: 0, data }));
            self.authority.clear();
        }
    }

    pub fn add_host_records(&mut self, host: &UnresolvedHost, found: HostRecords) {
        let HostRecords { records, rcode, ede } = found;
        self.ede = self.ede.or(ede);
        self.is_alias &= rcode != Some(Rcode::NoError);
        let owner = &host.owner;
        let ttl_secs = records.iter().map(|record| record.ttl_secs).fold(host.ttl_secs, u32::min);
        let records = records.into_iter().filter(Record::is_data);
        let records = records.map(|record| Record { owner: owner.clone(), ttl_secs, ..record });
        if let Some(item) = host.srv.and_then(|srv| self.items.get_mut(srv)) {
            let space = TARGET_ADDRESSES_MAX.saturating_sub(item.glue.len());
            return item.glue.extend(records.take(space));
        }
        let before = self.items.len();
        self.items.extend(records.map(Item::new));
        if self.items.len() > before {
            if mem::take(&mut self.starts_with_host) {
                self.items.rotate_left(before);
            }
            self.authority.clear();
            self.merge_records(owner);
        }
    }

    /// Removes duplicate records, and gives all records of a name the lowest TTL among them (RFC 2181 §5.2).
    fn merge_records(&mut self, owner: &Owner) {
        let of_owner = |item: &&mut Item| item.record.owner == *owner;
        let lowest = self.items.iter_mut().filter(of_owner).map(|item| item.record.ttl_secs).min();
        let mut seen = AHashSet::new();
        self.items.retain_mut(|item| {
            let record = &mut item.record;
            if record.owner != *owner {
                return true;
            }
            record.ttl_secs = lowest.unwrap_or_default();
            seen.insert(record.data.clone())
        });
    }
}

impl Item {
    pub fn new(record: Record) -> Self {
        Item { record, glue: Vec::new(), texts: Vec::new() }
    }
}

impl Record {
    /// Returns whether this is not a CNAME.
    pub fn is_data(&self) -> bool {
        !matches!(self.data, Data::Cname(_))
    }
}
