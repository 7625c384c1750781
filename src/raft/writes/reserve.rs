//! Decides which commands a leader writes while disks are almost full.
//!
//! The leader decides for all servers, because a follower cannot skip an entry. Followers accept every entry that fits
//! into their reserve.
//!
//! | space of a majority | commands that are written |
//! |---|---|
//! | enough | all |
//! | only the reserve | changes of health, removals, and the secrets of hosts |
//! | none | none |

use std::{collections::BTreeMap, time::Duration};

use tokio::time::Instant;

use crate::{ServerId, messaging::messages::Receiver, storage::disk_space::Space};
use lictor_catalog::{
    AclRow, AclWrite, Catalog, Check, Command, HostWrite, KvVerb, Node, Op, QueryWrite, Register, Restore,
    RowVerb, SERF_HEALTH, Service, SessionWrite, Status, fold,
};

/// The disk space that other servers have reported in their responses.
#[derive(Default)]
pub(crate) struct SpaceReports(BTreeMap<ServerId, (Space, Instant)>);

/// Time after which a server without a further response no longer counts towards a majority.
const REPORT_AGE_MAX: Duration = Duration::from_secs(5);

impl Receiver {
    pub(crate) fn space(&self) -> Space {
        match (self.is_disk_full, self.has_reserve) {
            (false, _) => Space::Enough,
            (true, true) => Space::Reserve,
            (true, false) => Space::Exhausted,
        }
    }
}

impl SpaceReports {
    pub(crate) fn add(&mut self, server: ServerId, space: Space, now: Instant) {
        self.0.retain(|_, (_, reported)| now - *reported < REPORT_AGE_MAX);
        self.0.insert(server, (space, now));
    }

    /// Returns the space that a majority of the voters has. `others` are the voters except this server. If no majority
    /// responds, the result is `own`, because space is not the problem then.
    pub(crate) fn of_majority(&self, own: Space, others: &[ServerId], now: Instant) -> Space {
        let reports = others.iter().filter_map(|id| self.0.get(id));
        let recent = reports.filter(|(_, reported)| now - *reported < REPORT_AGE_MAX);
        let mut spaces: Vec<Space> = recent.map(|(space, _)| *space).chain([own]).collect();
        spaces.sort_by(|a, b| b.cmp(a));
        spaces.get(others.len().div_ceil(2)).copied().unwrap_or(own)
    }
}

/// Returns whether a command may use the reserve, because it changes health or a host's secrets, or removes something.
pub(crate) fn may_use_reserve(command: &Command, catalog: &Catalog) -> bool {
    match command {
        Command::Permitted { command, .. } => may_use_reserve(command, catalog),
        Command::Register(register) => changes_only_health(register, catalog),
        Command::Kv(write) => match write.verb {
            KvVerb::Delete | KvVerb::DeleteCas(_) | KvVerb::DeleteTree | KvVerb::Unlock(_) => true,
            KvVerb::Set | KvVerb::Cas(_) | KvVerb::Lock(_) => false,
        },
        Command::Txn(ops) => ops.iter().all(|op| match op {
            Op::Kv(op) => !matches!(&*op.verb, "set" | "cas" | "lock"),
            Op::Check { verb: RowVerb::Set | RowVerb::Cas, check } => {
                changes_health(&check.node, check, catalog)
            }
            Op::Node { verb, .. } | Op::Service { verb, .. } | Op::Check { verb, .. } => {
                !matches!(verb, RowVerb::Set | RowVerb::Cas)
            }
        }),
        // During a rotation, a host gets the new gossip key only once its datacenter has its new token.
        Command::Acl(AclWrite::Copy { rows, .. }) => {
            rows.is_empty()
                || rows.iter().any(|row| matches!(row, AclRow::Token(token) if token.host.is_some()))
        }
        Command::Host(write) => {
            matches!(
                **write,
                HostWrite::Revoke(_)
                    | HostWrite::Remove { .. }
                    | HostWrite::Retire { .. }
                    | HostWrite::Secrets(_)
            )
        }
        // A copy can have revocations and new secrets, and is stored as a whole.
        Command::Federation(_) => true,
        Command::Records { records, .. } => records.is_empty(),
        Command::ConfigEntries(write) => write.only_deletes(),
        Command::Intention(write) => write.only_deletes(),
        Command::Deregister { .. }
        | Command::Session(SessionWrite::Destroy(_))
        | Command::EndLockDelays(_)
        | Command::ForgetTombstones { .. }
        | Command::Zone(_)
        | Command::Query(QueryWrite::Delete(_))
        | Command::Restore(Restore::GiveUp)
        | Command::Acl(
            AclWrite::DeleteToken { .. }
            | AclWrite::ExpireTokens { .. }
            | AclWrite::DeletePolicy(_)
            | AclWrite::DeleteRole(_)
            | AclWrite::DeleteAuthMethod { .. }
            | AclWrite::DeleteBindingRule(_),
        ) => true,
        _ => false,
    }
}

/// Returns whether a registration changes the status of a check, and neither its node nor its service.
fn changes_only_health(register: &Register, catalog: &Catalog) -> bool {
    let Register { node, skip_node_update, service, checks } = register;
    let Some(entry) = catalog.node(&fold(&node.name)) else { return false };
    let stored = entry.node();
    let is_same_node = |Node { id, address, .. }: &Node| {
        id.is_none_or(|id| Some(id) == stored.id) && *address == stored.address
    };
    let is_same_service = |service: &Service| {
        let id = if service.id.is_empty() { &service.name } else { &service.id };
        entry.instance(&fold(id)).is_some_and(|instance| {
            let Service { name, tags, address, port, .. } = &*instance.service;
            (name, tags, address, *port) == (&service.name, &service.tags, &service.address, service.port)
        })
    };
    (*skip_node_update || is_same_node(node))
        && service.as_ref().is_none_or(is_same_service)
        && checks.iter().any(|check| changes_health(&node.name, check, catalog))
}

/// Returns whether a check has a new status. A new check counts unless it passes, for example that of maintenance mode.
/// The health of an agent always counts, because a node without it would stay in DNS after its death.
fn changes_health(node: &str, check: &Check, catalog: &Catalog) -> bool {
    let Some(entry) = catalog.node(&fold(node)) else { return false };
    let checks = match &*check.service_id {
        "" => Some(&entry.checks()[..]),
        service => entry.instance(&fold(service)).map(|instance| &*instance.checks),
    };
    let id = if check.id.is_empty() { &check.name } else { &check.id };
    checks.is_some_and(|checks| match checks.iter().find(|stored| stored.id.eq_ignore_ascii_case(id)) {
        Some(stored) => stored.status != check.status,
        None => check.status != Status::Passing || id.eq_ignore_ascii_case(SERF_HEALTH),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use lictor_catalog::{KvOp, KvWrite, Target};

    #[test]
    fn servers_that_do_not_respond_do_not_count_towards_a_majority() {
        use Space::{Enough, Exhausted, Reserve};
        let now = Instant::now();
        for (own, others, expected) in [
            (Reserve, &[][..], Reserve),
            (Enough, &[Some(Reserve)], Reserve),
            (Exhausted, &[Some(Enough), Some(Enough)], Enough),
            (Enough, &[Some(Exhausted), Some(Enough)], Enough),
            (Enough, &[Some(Exhausted), Some(Reserve)], Reserve),
            (Enough, &[Some(Reserve), None], Reserve),
            (Enough, &[None, None], Enough),
            (Enough, &[Some(Enough), Some(Reserve), Some(Reserve), None], Reserve),
        ] {
            let (mut reports, ids) = (SpaceReports::default(), Vec::from_iter(0..others.len() as u64));
            for (id, space) in ids.iter().zip(others) {
                let (space, at) = space.map_or((Enough, now), |space| (space, now + REPORT_AGE_MAX));
                reports.0.insert(*id, (space, at));
            }
            assert_eq!(reports.of_majority(own, &ids, now + REPORT_AGE_MAX), expected, "{own:?}, {others:?}");
        }
    }

    #[test]
    fn only_changes_of_health_and_removals_use_the_reserve() {
        let check =
            |id: &str, status| Check { node: "ash".into(), id: id.into(), status, ..Check::default() };
        let register = |name: &str, port: Option<u16>, checks: Vec<Check>| {
            let node = Node { name: name.into(), address: "10.0.0.1".into(), ..Node::default() };
            let service = port.map(|port| Service { name: "web".into(), port, ..Service::default() });
            Command::Register(Box::new(Register { node, skip_node_update: false, service, checks }))
        };
        let (failed, passing) = (|id| check(id, Status::Critical), |id| check(id, Status::Passing));
        let mut catalog = Catalog::default();
        catalog.apply(register("ash", Some(80), vec![passing("up"), failed("down")])).0.unwrap();
        let removal = Command::Deregister { node: "ash".into(), target: Target::Node };
        let kv = |verb| Command::Kv(KvWrite { verb, ..KvWrite::default() });
        let op = |verb: &str| Op::Kv(KvOp { verb: verb.into(), ..KvOp::default() });
        let set = |check| Op::Check { verb: RowVerb::Set, check: Box::new(check) };
        for (command, expected) in [
            (register("ash", None, vec![failed("up")]), true),
            (register("ash", Some(80), vec![passing("down")]), true),
            (register("ash", None, vec![failed("_node_maintenance")]), true),
            (register("ash", None, vec![passing(SERF_HEALTH)]), true),
            (register("ash", None, vec![passing("new")]), false),
            (register("ash", None, vec![Check { output: "other".into(), ..passing("up") }]), false),
            (register("ash", Some(81), vec![failed("up")]), false),
            (register("oak", None, vec![failed("up")]), false),
            (Command::Permitted { command: Box::new(removal), rights: vec![] }, true),
            (kv(KvVerb::DeleteTree), true),
            (kv(KvVerb::Set), false),
            (Command::Txn(vec![op("check-index"), op("delete"), set(failed("up"))]), true),
            (Command::Txn(vec![op("delete"), op("set")]), false),
            (Command::Coordinates(vec![]), false),
        ] {
            assert_eq!(may_use_reserve(&command, &catalog), expected, "{command:?}");
        }
    }
}
