//! Finds the invited hosts that are missing, from the catalog and the members. It does no I/O.
//!
//! Every server follows them, so that a new leader knows for how long a host has been gone.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};

use crate::{node::agent_node::is_shut_down, problems::Code};
use lictor_catalog::{Catalog, NODE_MAINTENANCE, Text, fold};
use lictor_gossip::{Members, Presence, Status};
use lictor_rpc::Problem;

/// The absent hosts by their names, each with the start of its absence.
#[derive(Default)]
pub struct Absences(BTreeMap<Text, (Absence, Instant)>);

#[derive(Clone, Copy)]
enum Absence {
    ShutDown,
    Silent,
    /// It is alive in gossip, but reaches no server.
    CutOff,
    /// The catalog has no node for it, because it has left or has never arrived.
    Left,
}

/// Time for which an invited host may be absent, as for a reboot. It is a problem after that.
const REBOOT_TIME: Duration = Duration::from_secs(5 * 60);
/// Maximum number of services that the problem of a missing host names. Further ones are only counted.
const SERVICES_MAX: usize = 5;

impl Absences {
    /// Compares the invited hosts of a datacenter with the catalog and the members.
    pub fn follow(&mut self, catalog: &Catalog, datacenter: &str, members: &Members, now: Instant) {
        let before = std::mem::take(&mut self.0);
        for (_, host) in catalog.hosts(datacenter).filter(|(_, host)| !host.is_ephemeral) {
            if let Some(absence) = Absence::of(&host.node, catalog, members) {
                let since = before.get(&host.node).map_or(now, |(_, since)| *since);
                self.0.insert(host.node.clone(), (absence, since));
            }
        }
    }

    pub fn forget_cut_off(&mut self) {
        self.0.retain(|_, (absence, _)| !matches!(absence, Absence::CutOff));
    }

    /// Returns a problem or a note for each host that has been absent for too long, and still is.
    pub fn problems(
        &self,
        catalog: &Catalog,
        datacenter: &str,
        members: &Members,
        now: Instant,
    ) -> Vec<Problem> {
        let overdue =
            self.0.iter().filter(|(_, (_, since))| *since + REBOOT_TIME <= now).map(|(node, _)| node);
        let invited = overdue.filter(|node| catalog.host_tokens(datacenter, node).next().is_some());
        invited
            .filter_map(|node| Some(Absence::of(node, catalog, members)?.describe(node, catalog)))
            .collect()
    }
}

impl Absence {
    fn of(node: &str, catalog: &Catalog, members: &Members) -> Option<Absence> {
        let entry = catalog.node(&fold(node));
        let member = members.get(&*fold(node));
        let is_shut_down = entry.is_some_and(|entry| is_shut_down(entry));
        match member.filter(|member| member.status == Status::Alive) {
            Some(member) if Presence::of(&member.tags) == Some(Presence::CutOff) => Some(Absence::CutOff),
            _ if is_shut_down => Some(Absence::ShutDown),
            Some(_) => None,
            None if entry.is_some() => Some(Absence::Silent),
            None => Some(Absence::Left),
        }
    }

    fn describe(self, node: &Text, catalog: &Catalog) -> Problem {
        let (code, state) = match self {
            Absence::Left => return Problem::new(Code::HostLeft, node),
            Absence::ShutDown => (Code::HostMissing, "has been shut down"),
            Absence::Silent => (Code::HostMissing, "has not responded"),
            Absence::CutOff => (Code::HostWithoutServer, "is alive, but has reached no server"),
        };
        let Some(entry) = catalog.node(&fold(node)) else { return Problem::new(code, node) };
        if entry.checks().iter().any(|check| *check.id == *NODE_MAINTENANCE) {
            return Problem::new(Code::HostInMaintenance, node);
        }

        let summary = format!("this host {state} for more than {} min", REBOOT_TIME.as_secs() / 60);
        let services = BTreeSet::from_iter(entry.instances().map(|instance| &*instance.service.name));
        let named = Vec::from_iter(services.iter().copied().take(SERVICES_MAX));
        let list = match services.len() - named.len() {
            _ if named.is_empty() => "none".into(),
            0 => named.join(", "),
            further => format!("{} and {further} more", named.join(", ")),
        };
        Problem {
            full_text: format!("{summary} (its services: {list}); {}", code.row().advice),
            service: named.join(",").into(),
            ..Problem::with_summary(code, node, summary)
        }
    }
}
