//! Remembers the IDs of the datacenters in a [`Kind::Wan`](crate::Kind::Wan) pool across a restart.
//!
//! The pool accepts only one ID for each name. A server that has just started knows no member, so the first server that
//! responds would decide, even one that has created a datacenter of its own by mistake.

use std::{collections::BTreeMap, time::Duration};

use crate::{
    Tags,
    settings::{DATACENTER_ID, JournalEntry, Settings},
    wire::item::Record,
};
use lictor_catalog::Text;

pub(super) struct KnownDatacenters {
    own: Text,
    /// The last ID of each other datacenter, by its name.
    ids: BTreeMap<Text, Text>,
    /// The IDs that were saved before the start. No other ID is accepted for these names. Empty after [`START_WAIT`].
    awaited: BTreeMap<Text, Text>,
}

/// Time after the start in which only the saved IDs are accepted. It is limited, because a datacenter gets a new ID
/// when all its servers are replaced.
const START_WAIT: Duration = Duration::from_secs(10);

impl KnownDatacenters {
    pub fn new(settings: &Settings) -> KnownDatacenters {
        let ids = settings.saved_state.datacenter_ids.clone();
        KnownDatacenters { own: settings.datacenter.clone(), awaited: ids.clone(), ids }
    }

    pub fn set_uptime(&mut self, uptime: Duration) {
        if uptime >= START_WAIT {
            self.awaited.clear();
        }
    }

    /// Notes the ID of a living server. Returns what must be saved if that is new.
    pub fn update(&mut self, tags: &Tags) -> Option<JournalEntry> {
        let (name, id) = (tags.get("dc").filter(|name| **name != self.own)?, tags.get(DATACENTER_ID)?);
        let is_new = self.ids.insert(name.clone(), id.clone()).as_ref() != Some(id);
        is_new.then(|| JournalEntry::Datacenter { name: name.clone(), id: id.clone() })
    }

    /// Returns the reason why a server is not accepted yet.
    pub fn rejection(&self, record: &Record) -> Option<String> {
        let (name, id) = (record.tags.get("dc")?, record.tags.get(DATACENTER_ID)?);
        let known = self.awaited.get(name).filter(|known| *known != id)?;
        Some(format!(
            "Member '{}' has the ID {id} for the datacenter '{name}', but this server has just started and looks for the servers with the ID {known}: try again in {} seconds",
            record.name,
            START_WAIT.as_secs()
        ))
    }
}
