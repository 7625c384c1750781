//! Finds out how a snapshot is related to the running datacenter.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use lictor_catalog::{
    ANONYMOUS, AclRow, Catalog, Links, Mismatch, NodeEntry, Row, TABLES, Table, Text, Token, acl::Builtin,
};

/// How much of a snapshot is restored. Each variant except the first is a reason to restore all of it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Scope {
    /// Only what operators wrote, because the snapshot is an earlier state of this catalog.
    Written,
    /// The operator has asked for everything.
    Requested,
    FromConsul,
    /// The servers were wiped, rebuilt or rolled back, or the snapshot is from another datacenter.
    OtherHistory,
}

/// Time after `lictor init` in which a datacenter without data counts as new.
const NEW_TIME: Duration = Duration::from_secs(24 * 3600);

impl Scope {
    pub(super) fn of(snapshot: &Catalog, current: &Catalog, wants_all: bool) -> Scope {
        if wants_all {
            Scope::Requested
        } else if snapshot.datacenter_id().is_none() && snapshot.consul_origin().is_some() {
            Scope::FromConsul
        } else if !is_earlier_state(snapshot, current) {
            Scope::OtherHistory
        } else {
            Scope::Written
        }
    }
}

fn is_earlier_state(snapshot: &Catalog, current: &Catalog) -> bool {
    // The restore of a foreign snapshot keeps the datacenter ID. To undo it, its members and sessions must go, too.
    let domains = snapshot.trust_domain().zip(current.trust_domain());
    let was_replaced = domains.is_some_and(|(saved, own)| saved != own);
    has_same_id(snapshot, current) && snapshot.index() <= current.index() && !was_replaced
}

fn has_same_id(snapshot: &Catalog, current: &Catalog) -> bool {
    snapshot.datacenter_id().is_some() && snapshot.datacenter_id() == current.datacenter_id()
}

/// Returns whether the catalogs descend from two different runs of `lictor init`.
///
/// All datacenters of an installation have the tokens of its hosts. Their accessor IDs outlast a rotation, a removal and the
/// replacement of all servers.
pub(super) fn is_other_installation(snapshot: &Catalog, current: &Catalog) -> bool {
    let share_a_host = host_tokens(snapshot).any(|token| current.token(token.accessor).is_some());
    are_invited(snapshot, current) && !share_a_host && !has_same_id(snapshot, current)
}

/// Returns the datacenter of the snapshot's servers, if both catalogs come from `lictor init` and its name is not `own`.
pub(super) fn other_datacenter<'a>(snapshot: &'a Catalog, current: &Catalog, own: &str) -> Option<&'a str> {
    let mut names = snapshot.service("consul")?.instances().map(|server| &*server.node.datacenter);
    let name = names.find(|name| !name.is_empty())?;
    (name != own && are_invited(snapshot, current) && !has_same_id(snapshot, current)).then_some(name)
}

fn are_invited(snapshot: &Catalog, current: &Catalog) -> bool {
    [snapshot, current].iter().all(|catalog| host_tokens(catalog).next().is_some())
}

fn host_tokens(catalog: &Catalog) -> impl Iterator<Item = &Token> {
    catalog.tokens().map(|token| &**token).filter(|token| token.host.is_some())
}

/// Returns whether the datacenter is new, and has only what `lictor init`, agents and sessions write. `now` is in nanoseconds
/// since 1970.
pub(super) fn is_unused(current: &Catalog, now: u64) -> bool {
    let is_recent = |token: &Token| Duration::from_nanos(now.saturating_sub(token.created_at)) < NEW_TIME;
    let is_host = |entry: &NodeEntry| {
        current.host_tokens(&entry.node().datacenter, &entry.node().name).next().is_some()
    };
    let written = [Table::Queries, Table::ConfigEntries, Table::Intentions];
    let user_tokens = current.tokens().filter(|token| token.host.is_none() && token.accessor != ANONYMOUS);
    host_tokens(current).all(is_recent)
        && user_tokens.count() <= 1
        && current.nodes().all(|entry| is_host(entry))
        && current.entries_under(b"").all(|entry| entry.session.is_some())
        && TABLES.iter().all(|table| !written.contains(&table.table) || (table.len)(current) == 0)
}

/// Adds the token of the caller to a snapshot. It becomes a management token, because its policies may be missing there. A token
/// that may restore a snapshot can give itself these rights anyway.
pub(super) fn with_token(snapshot: &Catalog, caller: &Token) -> Result<Catalog, Mismatch> {
    // If the snapshot has no tokens, the restore keeps the current ones.
    let stays = snapshot.acl_reset_index().is_none() || snapshot.token_by_secret(&caller.secret.0).is_some();
    if stays || caller.accessor == ANONYMOUS {
        return Ok(snapshot.clone());
    }
    let token = Token {
        links: Links { policies: vec![Builtin::GlobalManagement.id()], ..Links::default() },
        roles: Vec::new(),
        auth_method: Text::default(),
        ..caller.clone()
    };
    Catalog::from_rows(snapshot.rows().chain([Row::Acl(AclRow::Token(token.into()))]).map(Ok))
}

#[cfg(test)]
mod tests {
    use super::*;
    use lictor_catalog::{ConsulOrigin, Indexes};

    fn catalog(id: Option<u128>, index: u64, is_from_consul: bool) -> Catalog {
        let indexes = Indexes {
            index,
            consul_origin: is_from_consul.then(ConsulOrigin::default),
            ..Indexes::default()
        };
        let id = id.map(|id| Row::DatacenterId(uuid::Uuid::from_u128(id)));
        Catalog::from_rows([Row::Indexes(indexes)].into_iter().chain(id).map(Ok::<Row, Mismatch>)).unwrap()
    }

    #[test]
    fn only_an_earlier_state_of_the_datacenter_is_restored_in_part() {
        let current = catalog(Some(1), 10, false);
        let cases = [
            (catalog(Some(1), 10, false), Scope::Written),
            (catalog(Some(1), 5, true), Scope::Written),
            (catalog(Some(1), 11, false), Scope::OtherHistory),
            (catalog(Some(2), 5, false), Scope::OtherHistory),
            (catalog(None, 5, false), Scope::OtherHistory),
            (catalog(None, 5, true), Scope::FromConsul),
        ];
        for (snapshot, expected) in cases {
            assert_eq!(Scope::of(&snapshot, &current, false), expected);
            assert_eq!(Scope::of(&snapshot, &current, true), Scope::Requested);
        }
    }
}
