//! Finds the apex of the zone that contains a name, and builds its SOA record and its configured NS records.

use super::{AnswerContext, Name};
use crate::{
    authority::{Authority, NAME_SERVER_TTL_SECS},
    protocol::{Data, Owner, Record, message::kind, wire::name_of},
};

impl Authority {
    /// Returns how many labels of a name are to the left of the selected zone. `None` if the name is outside of it.
    /// `depth` labels are to the left of the domain.
    pub(crate) fn selected_depth(&self, name: &Name, depth: usize) -> Option<usize> {
        let Some(datacenter) = &self.datacenter else { return Some(depth) };
        depth.checked_sub(1).filter(|last| name.label(*last) == datacenter.as_bytes())
    }

    /// Returns how many labels of a name are to the left of its zone, which is the selected one or the domain.
    pub(crate) fn zone_depth(&self, name: &Name, depth: usize) -> usize {
        self.selected_depth(name, depth).unwrap_or(depth)
    }
}

impl AnswerContext<'_> {
    /// Returns the SOA record of the zone that contains the queried name.
    pub fn soa(&self) -> Record {
        let mut record = self.soa_of_zone(self.apex_name(), Owner::Zone);
        let authority = &self.settings.authority;
        let Data::Soa { numbers, .. } = &mut record.data else { return record };
        numbers[0] = authority.serial.unwrap_or(numbers[0]);
        if authority.name_servers.is_empty() && authority.mailbox.is_none() {
            return record;
        }
        let domain = self.name.from(self.domain_depth());
        let name = |configured: Option<&String>, label: &[u8]| match configured.and_then(|it| name_of(it)) {
            Some(labels) => [&labels[..], &[0]].concat(),
            None => [label, domain].concat(),
        };
        let mut wire = name(authority.name_servers.first(), b"\x02ns");
        wire.extend(name(authority.mailbox.as_ref(), b"\x0ahostmaster"));
        wire.extend(numbers.iter().flat_map(|number| number.to_be_bytes()));
        Record { data: Data::Whole { kind: kind::SOA, wire }, ..record }
    }

    /// Returns whether the queried name is the apex of the zone of a datacenter.
    pub(crate) fn is_datacenter_apex(&self) -> bool {
        let authority = &self.settings.authority;
        authority.datacenter.is_some() && authority.selected_depth(self.name, self.domain_depth()) == Some(0)
    }

    /// Returns the NS records of the queried apex for the configured name servers.
    pub(crate) fn configured_name_servers(&self) -> Vec<Record> {
        let names = self.settings.authority.name_servers.iter().filter_map(|name| name_of(name));
        let (owner, ttl_secs) = (self.apex_name(), NAME_SERVER_TTL_SECS);
        names
            .map(|name| Record { owner: owner.clone(), ttl_secs, data: Data::Ns(Owner::Elsewhere(name)) })
            .collect()
    }

    /// Returns the apex of the zone that contains the queried name.
    pub(crate) fn apex_name(&self) -> Owner {
        if self.settings.authority.datacenter.is_none() {
            return Owner::Zone;
        }
        let depth = self.domain_depth();
        match self.settings.authority.selected_depth(self.name, depth) {
            Some(at) => Owner::InZone(self.name.wire[self.name.offset(at)..self.name.offset(depth)].to_vec()),
            None => Owner::Zone,
        }
    }

    /// Returns how many labels of the queried name are to the left of the domain.
    fn domain_depth(&self) -> usize {
        self.zones.split(self.name).unwrap_or(0)
    }
}
