//! The rules by which invited datacenters share their data. `README.md` in this folder has the design.
//!
//! - `records`: what each datacenter stores about the others
//! - `outbox`: changes of hosts, from a secondary datacenter to the primary one
//! - `copy`, `store`: global data, in the other direction
//! - `losses`: what a copy would take back
//! - `role`: moves of the primary role, and the writes that need it

mod copy;
mod copy_decision;
mod loss;
mod losses;
mod outbox;
mod records;
mod role;
mod store;

use std::{net::SocketAddr, sync::Arc};

use serde::{Deserialize, Serialize};
use uuid::Uuid;

pub use copy::{CopyEnd, CopyStep, GlobalData};
pub use losses::{LostWrite, WriteKind};
pub use outbox::HostChanges;
pub(crate) use records::Tables;
pub use records::{
    CopyOrigin, DataVersion, DeletedKey, Federation, Inheritance, LinkedDatacenter, LostWrites, OutboxRow,
    Period, PrimaryRole,
};

use crate::{Answer, Catalog, Command, HostIdentity, Refusal, Secret, Table, Text, command::write::Write};

/// The command version that introduced federations.
pub const VERSION: u32 = 10;

/// A write of a leader. All times are in nanoseconds since 1970.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum FederationWrite {
    /// Creates the record, unless it exists.
    Create {
        own: Text,
        role: PrimaryRole,
    },
    /// Begins a period in the primary datacenter.
    Begin(Uuid),
    /// Records the state of another datacenter in the primary one.
    Register {
        name: Text,
        id: Uuid,
        is_waiting: bool,
    },
    /// Adds addresses of another datacenter's servers.
    AddAddresses {
        name: Text,
        addresses: Vec<SocketAddr>,
    },
    Merge(HostChanges),
    /// Removes merged rows from the outbox, unless they have changed again.
    Acknowledge {
        rows: Vec<Arc<OutboxRow>>,
        version: DataVersion,
    },
    /// Puts all own hosts and invitations into the outbox, for a source that may lack them.
    Resend {
        version: DataVersion,
        key_changed_at: u64,
    },
    /// Stores a part of a copy, if the role is still this one.
    Store {
        role: PrimaryRole,
        steps: Vec<CopyStep>,
    },
    /// Replaces the gossip key of this secondary datacenter alone.
    ChangeOwnKey {
        secret: Secret,
        now: u64,
    },
    /// Gives the role away, unless a rotation runs.
    HandOver(PrimaryRole),
    /// Stores a newer role. If it names this datacenter, that takes over.
    SetRole {
        role: PrimaryRole,
        now: u64,
    },
    /// Lets the current primary servers replace newer data. A later replacement of them needs a confirmation of its own.
    AcceptOlderData,
    ClearLostWrites,
}

/// Maximum number of remembered periods. A datacenter that misses more elections of the primary one may wait for an operator.
const PERIODS_MAX: usize = 1024;
/// Maximum number of stored server addresses of another datacenter. The oldest is dropped.
const ADDRESSES_MAX: usize = 8;

impl From<FederationWrite> for Command {
    fn from(write: FederationWrite) -> Command {
        Command::Federation(write.into())
    }
}

impl Catalog {
    /// Returns whether this is a secondary datacenter that has the authority of the agents.
    pub fn manages_own_hosts(&self) -> bool {
        self.federation().is_some_and(|federation| !federation.is_primary() && federation.copied.is_some())
            && self.agents_authority().is_some_and(|authority| !authority.key.0.is_empty())
    }

    /// Returns whether a datacenter manages its own hosts, and was not removed.
    pub fn is_linked(&self, datacenter: &str) -> bool {
        self.federation().is_some_and(|federation| federation.datacenters.contains_key(datacenter))
            && self.invited_servers().any(|server| *server.datacenter == *datacenter)
    }

    /// Returns the token of an older server that may read the same in the datacenter `target` as the token of a host here.
    /// Without the primary datacenter, `target` does not learn of new hosts, but DNS must work for them.
    pub fn substitute_for_dns(&self, secret: &Secret, target: &str) -> Option<Secret> {
        let own = &self.federation()?.own;
        let is_of_agent =
            |host: &HostIdentity| !host.is_removed && !host.is_for_replication && !host.is_former;
        let token = self.token_by_secret(&secret.0)?;
        token.host.as_ref().filter(|host| host.datacenter == *own && is_of_agent(host))?;

        // A host has further rights only in its own datacenter.
        let servers = self.invited_servers().filter(|server| *server.datacenter != *target);
        let candidates =
            servers.flat_map(|server| self.host_tokens(&server.datacenter, &server.node)).filter(|other| {
                other.host.as_deref().is_some_and(is_of_agent)
                    && other.links == token.links
                    && other.roles == token.roles
            });
        candidates
            .min_by_key(|other| other.created_at)
            .map(|oldest| oldest.secret.clone())
            .filter(|found| found != secret)
    }

    /// Returns the datacenters that do not follow the older data of the primary one.
    pub fn waiting_datacenters(&self) -> Vec<Text> {
        let all = self.federation().into_iter().flat_map(|federation| &federation.datacenters);
        let waiting = all.filter(|(name, datacenter)| datacenter.is_waiting && self.is_linked(name));
        waiting.map(|(name, _)| name.clone()).collect()
    }

    /// Returns the ID of the primary datacenter from which the secrets in this catalog come.
    pub fn primary_id(&self) -> Option<Uuid> {
        match self.federation().filter(|federation| !federation.is_primary()) {
            Some(federation) => Some(federation.datacenters.get(&federation.role.name)?.id),
            None => self.datacenter_id,
        }
    }

    /// Gives a restored catalog the federation of `current`. Only new servers of a primary datacenter take that of the snapshot.
    pub(crate) fn keep_federation(&mut self, current: &Catalog) {
        if self.manages_own_hosts() {
            self.acls.authority = current.acls.authority.clone();
            self.acls.invitations = current.acls.invitations.clone();
        }
        let is_new = current.agents_authority().is_none() && current.all_hosts().next().is_none();
        match self.federation().filter(|federation| is_new && federation.is_primary()) {
            Some(restored) => {
                let mut restored = Federation::clone(restored);
                restored.end_period(self.data_version().index);
                self.federation.state.insert(restored.into());
            }
            None => {
                self.federation = current.federation.clone();
                for table in [Table::Federation, Table::Inheritance, Table::Outbox] {
                    self.tables[table as usize] = current.table_index(table);
                }
            }
        }
    }
}

impl Write<'_> {
    pub(crate) fn federation(&mut self, write: FederationWrite) -> Result<Answer, Refusal> {
        let Some(current) = self.catalog.federation().cloned() else {
            let FederationWrite::Create { own, role } = write else { return Err(role_has_changed()) };
            self.put(Federation { own, role, ..Federation::default() }, None);
            return Ok(Answer::Done);
        };
        match (write, current.is_primary()) {
            (FederationWrite::Create { .. }, _) => {}
            (FederationWrite::Begin(id), true) => self.begin_period(id),
            (FederationWrite::Register { name, id, is_waiting }, true) => {
                self.change_federation(|federation| {
                    let datacenter = federation.datacenters.entry(name).or_default();
                    datacenter.id = id;
                    datacenter.is_waiting = is_waiting;
                })
            }
            (FederationWrite::AddAddresses { name, addresses }, _) => self.change_federation(|federation| {
                let stored = federation.addresses.entry(name).or_default();
                stored.retain(|address| !addresses.contains(address));
                stored.splice(..0, addresses);
                stored.truncate(ADDRESSES_MAX);
            }),
            (FederationWrite::Merge(changes), true) => self.merge(changes)?,
            (FederationWrite::Acknowledge { rows, version }, false) => self.acknowledge(&rows, version),
            (FederationWrite::Resend { version, key_changed_at }, false) => {
                self.resend(&current.own, version, key_changed_at)
            }
            (FederationWrite::Store { role, steps }, false) if role == current.role => {
                return Ok(self.store_copy(&current.own, steps));
            }
            (FederationWrite::ChangeOwnKey { secret, now }, false) => self.change_own_key(secret, now),
            (FederationWrite::HandOver(_), true) if self.catalog.rotation().is_running() => {
                return Err(Refusal::Record(
                    "a rotation is running; complete it with `lictor rotate` first".into(),
                ));
            }
            (FederationWrite::HandOver(role), true) if role > current.role => {
                self.set_role(&current, role.clone(), role.moved_at)
            }
            // Before the first move, the role follows the configuration.
            (FederationWrite::SetRole { role, now }, _)
                if role >= current.role || current.role.epoch == 0 =>
            {
                self.set_role(&current, role, now)
            }
            (FederationWrite::AcceptOlderData, false) => {
                self.change_federation(|federation| federation.needed = federation.seen)
            }
            (FederationWrite::ClearLostWrites, _) => {
                self.change_federation(|federation| federation.lost = None)
            }
            _ => return Err(role_has_changed()),
        }
        Ok(Answer::Done)
    }

    /// Changes the record of the federation, if there is one.
    pub(crate) fn change_federation(&mut self, change: impl FnOnce(&mut Federation)) {
        let Some(former) = self.catalog.federation().cloned() else { return };
        let mut federation = Federation::clone(&former);
        change(&mut federation);
        self.put(federation, Some(&former));
    }

    fn begin_period(&mut self, id: Uuid) {
        let version = self.catalog.data_version();
        if version.period == id {
            return;
        }
        let own_id = self.catalog.datacenter_id.unwrap_or_default();
        self.change_federation(|federation| {
            federation.end_period(version.index);
            federation.periods.insert(0, Period { id, end: None });
            federation.periods.truncate(PERIODS_MAX);
            let own = LinkedDatacenter { id: own_id, ..LinkedDatacenter::default() };
            federation.datacenters.insert(federation.own.clone(), own);
        });
    }
}

fn role_has_changed() -> Refusal {
    Refusal::Record("the primary datacenter has changed in the meantime; try again".into())
}

#[cfg(test)]
mod tests;
