//! Keeps apart the pools of two datacenters that have the same name, while both have a living server.
//!
//! A server has the ID of its datacenter in a tag. A client agent adds this tag only to its requests for members, and
//! only while it knows a living server with its ID. So it can still join the servers that replace its own.

use std::{sync::Arc, time::Instant};

use uuid::Uuid;

use super::{Machine, TooLarge};
use crate::{
    identity::Id,
    member::is_server,
    settings::{DATACENTER_ID, Kind},
    wire::stream::{Reply, Row},
};

impl Machine {
    /// Sets the ID of the datacenter to which this member of a [`Kind::Lan`] pool belongs.
    ///
    /// # Errors
    /// If the tags of a server become too large.
    pub fn set_datacenter_id(&mut self, id: Option<Uuid>, now: Instant) -> Result<(), TooLarge> {
        let id = id.map(|id| id.to_string()).unwrap_or_default().into();
        if !is_server(&self.settings.tags) {
            self.local.datacenter_id = id;
            return Ok(());
        }
        let mut tags = self.settings.tags.clone();
        tags.insert(DATACENTER_ID.into(), id);
        self.set_tags(tags, now)
    }

    /// Adds the ID of this client agent's datacenter to its row in a request, if a server with this ID is alive.
    pub(super) fn add_datacenter_id(&self, own: &mut Row) {
        let id = &self.local.datacenter_id;
        if let Some(record) = &mut own.record
            && self.table.living_servers().any(|(_, known)| known == id)
        {
            Arc::make_mut(&mut record.tags).insert(DATACENTER_ID.into(), id.clone());
        }
    }

    /// Returns the reason why the sender of a request may not join, if its datacenter has another ID than the living
    /// servers here. It removes what [`Machine::add_datacenter_id`] has added.
    pub(super) fn datacenter_refusal(&mut self, sender: &mut Row, now: Instant) -> Option<String> {
        let record = sender.record.as_mut().filter(|_| self.settings.kind == Kind::Lan)?;
        let theirs = match is_server(&record.tags) {
            true => record.tags.get(DATACENTER_ID).cloned(),
            false => Arc::make_mut(&mut record.tags).remove(DATACENTER_ID),
        };
        let theirs = theirs.filter(|id| !id.is_empty())?;
        // The record of a member must stay current, because client agents choose their servers by its tags.
        let known = self.table.get(sender.id.key).filter(|it| it.id.address == sender.id.address);
        let is_member = known.is_some_and(|it| it.state.is_present() && it.record.is_some());
        let is_other_name = record.tags.get("dc") != Some(&self.settings.datacenter);
        if is_member || is_other_name || self.table.living_servers().any(|(_, id)| *id == theirs) {
            return None;
        }
        let (server, own) = self.table.living_servers().next()?;
        let (name, server, datacenter) =
            (&record.name, &server.record.as_ref()?.name, &self.settings.datacenter);
        let text = format!(
            "Members '{name}' and '{server}' have different catalogs for the datacenter '{datacenter}', with the IDs {theirs} and {own}, and both have a living server: to merge them, stop the servers of one and delete their data directories"
        );
        // The sender may replace servers whose failure is not known yet.
        self.verify_servers(now);
        Some(text)
    }

    /// Returns a server's reply to a ping that it does not accept: the ID of its datacenter.
    pub(super) fn ping_refusal(&self) -> Option<Reply> {
        let id = self.settings.tags.get(DATACENTER_ID).filter(|id| !id.is_empty())?;
        (self.settings.kind == Kind::Lan).then(|| Reply::Refused(id.to_string()))
    }

    /// Checks all servers if one with another ID has taken the address of one. Nobody confirms the suspicions of a datacenter's
    /// only client agent, so it would otherwise stay with the replaced servers for a minute.
    pub(super) fn on_ping_refused(&mut self, pinged: Id, datacenter_id: &str, now: Instant) {
        if self.table.living_servers().any(|(server, id)| server.id == pinged && **id != *datacenter_id) {
            self.verify_servers(now);
        }
    }

    fn verify_servers(&mut self, now: Instant) {
        let servers: Vec<Id> = self.table.living_servers().map(|(server, _)| server.id).collect();
        servers.into_iter().for_each(|server| self.verify(server, now));
    }
}
