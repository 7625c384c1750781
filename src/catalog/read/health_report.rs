//! The health of an agent's instances, as it reports it by gossip while it cannot write to the catalog.
//!
//! The text of a report is one digit for its kind, and five characters for each listed instance. These have 6 bits each:
//! 28 bits of a digest of the node's ID and the instance's ID, and 2 bits for the health.
//!
//! If a service lets DNS return failing instances, a critical instance has a second entry. Its digest also covers the
//! cause, and its health is unknown. So older agents ignore it.

use std::{collections::BTreeMap, fmt, net::IpAddr, sync::Arc};

use ring::digest::{Context, SHA256};
use uuid::Uuid;

use crate::{
    Check, HOST_SHUTDOWN, Health, Instance, NODE_MAINTENANCE, NodeEntry, SERF_HEALTH, SERVICE_MAINTENANCE,
    Status, fold,
};

/// ID of the check that has the reported health in the copy of an instance. The IDs of the checks that the leader writes
/// for a report start with it.
pub const REPORTED_CHECK: &str = "_reported_by_gossip";

/// Notes of that check if the report says that the instance only fails.
const ONLY_FAILS: &str = "fails";
/// Starts of the IDs that the leader writes, if the instance only fails, and if it may be in maintenance or removed. The
/// ID of the instance follows. Replicas have no notes that could say this.
const WRITTEN_FAILURE: &str = "_reported_by_gossip:fails:";
const WRITTEN_ABSENCE: &str = "_reported_by_gossip:out:";

/// Why an agent reports an instance as critical.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReportedCause {
    Check,
    /// The instance is in maintenance or removed, and the catalog does not say so.
    Withdrawal,
}

/// What one agent reports about its instances.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HealthReport {
    node_id: Uuid,
    /// The health by the digest of an instance. [`Health::Unknown`] means that the catalog decides.
    listed: BTreeMap<u32, Health>,
    /// Whether all instances of the node that are not listed are critical.
    are_others_critical: bool,
    /// The address at which the host is proven to be alive. It is not part of the text.
    alive_at: Option<IpAddr>,
}

const ALPHABET: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";
const ENTRY_CHARS: usize = 5;
/// The values of the last two bits of an entry.
const HEALTHS: [Health; 4] = [Health::Passing, Health::Warning, Health::Unknown, Health::Critical];

impl HealthReport {
    /// Name of the tag that has the report of a member.
    pub const TAG: &str = "lictor_health";

    /// Creates a report from the IDs of instances and their health.
    pub fn new<'a>(
        node_id: Uuid,
        instances: impl IntoIterator<Item = (&'a str, Health)>,
        are_others_critical: bool,
    ) -> HealthReport {
        let mut listed = BTreeMap::new();
        for (id, health) in instances {
            // If two instances have the same digest, the worse health counts.
            let entry = listed.entry(digest(node_id, id)).or_insert(health);
            *entry = health.max(*entry);
        }
        HealthReport { node_id, listed, are_others_critical, alive_at: None }
    }

    /// Adds why the instance with this ID is critical.
    pub fn add_cause(&mut self, id: &str, cause: ReportedCause) {
        self.listed.entry(self.digest_of_cause(id, cause)).or_insert(Health::Unknown);
    }

    fn has_cause(&self, id: &str, cause: ReportedCause) -> bool {
        self.listed.contains_key(&self.digest_of_cause(id, cause))
    }

    fn digest_of_cause(&self, id: &str, cause: ReportedCause) -> u32 {
        let suffix = if cause == ReportedCause::Check { "check" } else { "withdrawal" };
        digest(self.node_id, &format!("{id}\0{suffix}"))
    }

    /// Reads the text of a report. `None` if it is invalid, or of a kind that this version does not know.
    pub fn parse(node_id: Uuid, text: &str) -> Option<HealthReport> {
        let (are_others_critical, entries) = match text.as_bytes().split_first()? {
            (b'1', entries) => (false, entries),
            (b'2', entries) => (true, entries),
            _ => return None,
        };
        let entry = |chars: &[u8]| {
            let push =
                |bits: u32, own: &u8| Some(bits << 6 | ALPHABET.iter().position(|it| it == own)? as u32);
            let bits = chars.iter().try_fold(0, push).filter(|_| chars.len() == ENTRY_CHARS)?;
            Some((bits >> 2, HEALTHS[bits as usize & 3]))
        };
        let listed = entries.chunks(ENTRY_CHARS).map(entry).collect::<Option<_>>()?;
        Some(HealthReport { node_id, listed, are_others_critical, alive_at: None })
    }

    /// Returns a copy that reports only the critical instances. `None` if there are none.
    pub fn failures(&self) -> Option<HealthReport> {
        let mut copy = self.clone();
        copy.listed.values_mut().filter(|it| **it != Health::Critical).for_each(|it| *it = Health::Unknown);
        (copy.are_others_critical || copy.listed.values().any(|it| *it == Health::Critical)).then_some(copy)
    }

    /// Sets the address at which the host is proven to be alive. If its node has that address, this report overrides the
    /// shutdown and the failure of the host.
    #[must_use]
    pub fn with_host_alive_at(self, alive_at: Option<IpAddr>) -> HealthReport {
        HealthReport { alive_at, ..self }
    }

    pub fn is_host_alive(&self) -> bool {
        self.alive_at.is_some()
    }

    /// Returns the number of the listed instances and causes.
    pub fn entries(&self) -> usize {
        self.listed.len()
    }

    pub fn node_id(&self) -> Uuid {
        self.node_id
    }

    /// Returns the reported health of the instance with this ID. `None` if the report says nothing about it.
    pub fn health(&self, id: &str) -> Option<Health> {
        let listed = self.listed.get(&digest(self.node_id, id)).copied();
        listed.or(self.are_others_critical.then_some(Health::Critical)).filter(|it| *it != Health::Unknown)
    }

    /// Returns a copy of an instance in which the reported health replaces the checks of its agent. Maintenance mode still
    /// counts. So do a shutdown and `serfHealth`, unless the host is proven to be alive and the instance is not critical.
    /// `None` if the health would stay the same, or if the instance is on another node.
    pub fn apply(&self, instance: &Instance) -> Option<Instance> {
        let reported =
            self.health(&instance.service.id).filter(|_| instance.node.id == Some(self.node_id))?;
        let has_returned = reported != Health::Critical
            && self.alive_at.is_some_and(|address| instance.node.address.parse() == Ok(address));
        let stays = |check: &&Arc<Check>| match &*check.id {
            SERF_HEALTH | HOST_SHUTDOWN => !has_returned,
            id => id == NODE_MAINTENANCE || id.starts_with(SERVICE_MAINTENANCE),
        };
        let health =
            instance.all_checks().filter(stays).map(|it| it.status.health()).fold(reported, Health::max);
        // A prepared query that ignores `serfHealth` must not find a failed instance either.
        let is_failure_new = || {
            let mut own = instance.all_checks().filter(|check| *check.id != *SERF_HEALTH);
            reported == Health::Critical && own.all(|check| check.status.health() != Health::Critical)
        };
        let has_cause = |cause| reported == Health::Critical && self.has_cause(&instance.service.id, cause);
        let is_withdrawal_new = || has_cause(ReportedCause::Withdrawal) && !instance.is_in_maintenance();
        if health == instance.health && !is_failure_new() && !is_withdrawal_new() {
            return None;
        }
        let status = match reported {
            Health::Passing => Status::Passing,
            Health::Warning => Status::Warning,
            Health::Unknown | Health::Critical => Status::Critical,
        };
        let notes = if has_cause(ReportedCause::Check) { ONLY_FAILS } else { "" }.into();
        let check = Arc::new(Check { id: REPORTED_CHECK.into(), status, notes, ..Check::default() });
        Some(Instance {
            node_checks: instance.node_checks.iter().filter(stays).cloned().collect(),
            checks: [check].into_iter().chain(instance.checks.iter().filter(stays).cloned()).collect(),
            health,
            ..instance.clone()
        })
    }

    /// Returns the check that takes an instance out of the catalog. `None` unless it is reported as critical, and the
    /// checks that its agent has written do not say so.
    pub fn check_for(&self, instance: &Instance) -> Option<Check> {
        let id = &instance.service.id;
        let is_reported = instance.node.id == Some(self.node_id) && self.health(id) == Some(Health::Critical);
        let is_known = match self.has_cause(id, ReportedCause::Withdrawal) {
            true => instance.is_in_maintenance(),
            false => instance.health_by_agent() == Health::Critical,
        };
        let start = if self.has_cause(id, ReportedCause::Check) { WRITTEN_FAILURE } else { WRITTEN_ABSENCE };
        (is_reported && !is_known).then(|| Check {
            node: instance.node.name.clone(),
            id: format!("{start}{id}").into(),
            name: "Reported by Gossip".into(),
            service_id: id.clone(),
            status: Status::Critical,
            output: "Its agent reaches no server, and reports that it is critical, in maintenance or removed"
                .into(),
            ..Check::default()
        })
    }

    /// Returns whether this report would change an instance of a node.
    pub fn differs_from(&self, node: &NodeEntry) -> bool {
        node.instances().any(|instance| self.apply(instance).is_some())
    }
}

impl Check {
    /// Returns whether the leader has written this check for a report.
    pub fn is_for_report(&self) -> bool {
        self.id.starts_with(WRITTEN_FAILURE) || self.id.starts_with(WRITTEN_ABSENCE)
    }

    /// Returns whether this check represents a report that does not rule out maintenance or a removal.
    pub(super) fn may_report_withdrawal(&self) -> bool {
        *self.id == *REPORTED_CHECK && *self.notes != *ONLY_FAILS || self.id.starts_with(WRITTEN_ABSENCE)
    }
}

impl Instance {
    /// Returns the health without the checks that the leader writes.
    pub fn health_by_agent(&self) -> Health {
        let own = self.all_checks().filter(|check| *check.id != *SERF_HEALTH && !check.is_for_report());
        own.map(|check| check.status.health()).max().unwrap_or(Health::Passing)
    }

    pub fn is_in_maintenance(&self) -> bool {
        let mut ids = self.all_checks().map(|check| &*check.id).filter(|id| *id != HOST_SHUTDOWN);
        ids.any(|id| id == NODE_MAINTENANCE || id.starts_with(SERVICE_MAINTENANCE))
    }
}

impl fmt::Display for HealthReport {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        f.write_str(if self.are_others_critical { "2" } else { "1" })?;
        for (digest, health) in &self.listed {
            let bits = digest << 2 | HEALTHS.iter().position(|it| it == health).unwrap_or_default() as u32;
            for at in (0..ENTRY_CHARS).rev() {
                write!(f, "{}", char::from(ALPHABET[(bits >> (6 * at)) as usize & 63]))?;
            }
        }
        Ok(())
    }
}

/// Returns the 28 bits that identify an instance. Equal IDs on different nodes have different digests.
fn digest(node_id: Uuid, id: &str) -> u32 {
    let mut context = Context::new(&SHA256);
    context.update(node_id.as_bytes());
    context.update(fold(id).as_bytes());
    context.finish().as_ref().iter().take(4).fold(0, |bits, byte| bits << 8 | u32::from(*byte)) >> 4
}

#[cfg(test)]
mod tests {
    use super::*;

    const NODE: Uuid = Uuid::from_u128(1);

    /// Agents of different versions must agree on this text.
    #[test]
    fn text_has_only_digests_and_health() {
        let instances = [("web", Health::Critical), ("DB", Health::Passing), ("job", Health::Unknown)];
        let report = HealthReport::new(NODE, instances, true);
        assert_eq!(report.to_string(), "2FLj-cSXASTVV49y");
        assert_eq!(HealthReport::parse(NODE, "2FLj-cSXASTVV49y").as_ref(), Some(&report));
        let healths = ["WEB", "db", "job", "other"].map(|id| report.health(id));
        assert_eq!(healths, [Some(Health::Critical), Some(Health::Passing), None, Some(Health::Critical)]);
        assert_ne!(HealthReport::new(Uuid::from_u128(2), instances, true).to_string(), report.to_string());
    }

    #[test]
    fn invalid_texts_and_unknown_kinds_are_ignored() {
        for text in ["", "3AAAAA", "1AAAA", "1AAAAAA", "1AAAA=", "1AAAä", "ä"] {
            assert_eq!(HealthReport::parse(NODE, text), None, "{text}");
        }
        assert!(HealthReport::parse(NODE, "1_____").is_some());
    }
}
