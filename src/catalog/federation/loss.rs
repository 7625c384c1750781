//! Decides whether an operator would miss a record that a copy replaces.
//!
//! A datacenter sends its own hosts to the primary one again, with their removals and services, but not with their rights.
//! Agents repeat what they report about themselves.

use crate::{AnyRecord, HostIdentity, Invitation, Token};

/// What a replacement could lose.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Loss {
    Harmless,
    /// The creation, change or deletion of a token that belongs to no host. It is harmless if the stored token, or else the
    /// new one, has expired.
    Token,
    /// A host of another datacenter is missing.
    HostDeleted,
    /// The policies or roles of a host, or the services that it may register.
    HostRights,
    /// A removed host of another datacenter returns.
    RemovalUndone,
    /// A revoked invitation can be used again.
    RevocationUndone,
    /// The creation, change or deletion of any other record, such as a policy.
    Record,
}

/// Judges the replacement of the stored record `before` by the copied one `after`, in the datacenter `own`. They are `None`
/// where the record does not exist. `now` is in nanoseconds since 1970.
pub(super) fn loss_of(before: Option<&AnyRecord>, after: Option<&AnyRecord>, own: &str, now: u64) -> Loss {
    use AnyRecord::{AclTokens, Invitations};
    match (before, after) {
        (Some(AclTokens(token)), _) | (_, Some(AclTokens(token))) if token.host.is_none() => {
            if token.is_expired(now) { Loss::Harmless } else { Loss::Token }
        }
        (Some(AclTokens(before)), Some(AclTokens(after))) => of_changed_host(before, after, own),
        (Some(AclTokens(token)), None) => {
            token.host.as_ref().map_or(Loss::Harmless, |host| of_deleted_host(host, own))
        }
        (Some(Invitations(before)), Some(Invitations(after))) => {
            of_changed_invitation(before, after, own, now)
        }
        // A host has joined, or an invitation is new or has ended.
        (None, Some(AclTokens(_) | Invitations(_))) | (Some(Invitations(_)), _) => Loss::Harmless,
        _ => Loss::Record,
    }
}

fn of_changed_host(before: &Token, after: &Token, own: &str) -> Loss {
    let (Some(old), Some(new)) = (&before.host, &after.host) else { return Loss::Harmless };
    // A removed host needs no rights, and the servers create the tokens for replication themselves.
    if new.is_removed || new.is_for_replication {
        return Loss::Harmless;
    }
    // This datacenter restores the removals and the services of its own hosts.
    let is_own = *old.datacenter == *own;
    if old.is_removed {
        return if is_own { Loss::Harmless } else { Loss::RemovalUndone };
    }
    let has_other_rights = before.links != after.links || before.roles != after.roles;
    let has_other_services = !is_own && old.services != new.services;
    if has_other_rights || has_other_services { Loss::HostRights } else { Loss::Harmless }
}

fn of_deleted_host(host: &HostIdentity, own: &str) -> Loss {
    // The token with a host's former secret exists only during a rotation.
    let is_auxiliary = host.is_former || host.is_for_replication;
    if *host.datacenter == *own || is_auxiliary { Loss::Harmless } else { Loss::HostDeleted }
}

fn of_changed_invitation(before: &Invitation, after: &Invitation, own: &str, now: u64) -> Loss {
    let is_usable_again = before.is_revoked && !after.is_revoked && after.expires_at > now;
    // This datacenter restores the invitations whose uses it counts.
    if is_usable_again && !after.is_counted_in(own) { Loss::RevocationUndone } else { Loss::Harmless }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use lictor_test_features::{Case, check_cases};

    const NOW: u64 = 100;

    /// The datacenter is `dc2`. A record belongs to `dc3` unless the case says `own`.
    const CASES: &str = "
        a token is deleted                | token deleted                   | Token
        a deleted token returns           | token created                   | Token
        an expired token is deleted       | token deleted expired           | Harmless
        a host joins                      | host created                    | Harmless
        a host reports its version        | host                            | Harmless
        a host is removed                 | host removed other-role         | Harmless
        a removed host returns            | host was-removed                | RemovalUndone
        an own removed host returns       | host was-removed own other-role | Harmless
        a host gets another role          | host other-role                 | HostRights
        an own host gets another role     | host other-role own             | HostRights
        a host gets other services        | host other-services             | HostRights
        an own host gets other services   | host other-services own         | Harmless
        the token for replication changes | host replication other-role     | Harmless
        a host is missing                 | host deleted                    | HostDeleted
        an own host is missing            | host deleted own                | Harmless
        a former secret is dropped        | host deleted former             | Harmless
        the token for replication is gone | host deleted replication        | Harmless
        an invitation is created          | invitation created              | Harmless
        an invitation is deleted          | invitation deleted was-revoked  | Harmless
        an invitation is used             | invitation                      | Harmless
        a revoked invitation returns      | invitation was-revoked          | RevocationUndone
        it has expired meanwhile          | invitation was-revoked expired  | Harmless
        this datacenter counts its uses   | invitation was-revoked own      | Harmless
        a policy is changed               |                                 | Record
        a deleted policy returns          | created                         | Record
    ";

    fn record(case: &Case, is_after: bool) -> AnyRecord {
        let datacenter = if case.has("own") { "dc2" } else { "dc3" }.into();
        let expires_at = if case.has("expired") { NOW } else { NOW + 1 };
        if case.has("token") {
            AnyRecord::AclTokens(Token { expires_at: Some(expires_at), ..Token::default() }.into())
        } else if case.has("host") {
            let host = HostIdentity {
                datacenter,
                services: Arc::from_iter((is_after && case.has("other-services")).then(|| "web".into())),
                is_removed: case.has(if is_after { "removed" } else { "was-removed" }),
                is_for_replication: case.has("replication"),
                is_former: case.has("former"),
                ..HostIdentity::default()
            };
            let roles = Vec::from_iter((is_after && case.has("other-role")).then(Default::default));
            AnyRecord::AclTokens(Token { host: Some(host.into()), roles, ..Token::default() }.into())
        } else if case.has("invitation") {
            let is_revoked = !is_after && case.has("was-revoked");
            AnyRecord::Invitations(
                Invitation { datacenter, expires_at, is_revoked, ..Invitation::default() }.into(),
            )
        } else {
            AnyRecord::AclPolicies(Arc::default())
        }
    }

    #[test]
    fn replacement_is_a_loss_only_if_an_operator_would_miss_the_record() {
        check_cases(CASES, |case| {
            let before = (!case.has("created")).then(|| record(case, false));
            let after = (!case.has("deleted")).then(|| record(case, true));
            loss_of(before.as_ref(), after.as_ref(), "dc2", NOW)
        });
    }
}
