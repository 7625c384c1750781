//! Decides whether the caller of the link is a server of the datacenter that it names. It does no I/O.
//!
//! TLS has verified the certificate before, and has refused those of the removed servers that this agent knows.

pub(super) struct CallerFacts {
    /// Whether all servers of this datacenter are invited hosts, and know the link.
    pub has_link: bool,
    /// Whether the named datacenter is another one that has invited hosts.
    pub is_invited_datacenter: bool,
    /// Whether the call has the ID that is stored for the named datacenter.
    pub has_stored_id: bool,
    /// Whether an agent has forwarded the call and is no server of this datacenter. It could claim any key for the caller.
    pub has_unknown_forwarder: bool,
    /// Whether a server of the named datacenter has the caller's key.
    pub has_known_key: bool,
    /// Whether a removed server had that key.
    pub has_removed_key: bool,
    /// Whether `lictor rotate` is replacing the certificate authority.
    pub is_rotating: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Caller {
    KnownServer,
    /// It has joined its datacenter while that could not reach this one. It is accepted, too.
    NewServer,
    /// It is refused, because nothing shows that it is a server there.
    Unproved,
    /// It is refused, because its datacenter was removed or never invited.
    UninvitedDatacenter,
    /// This datacenter accepts no calls.
    NoLink,
}

pub(super) fn identify(facts: &CallerFacts) -> Caller {
    if !facts.has_link {
        return Caller::NoLink;
    }
    if !facts.is_invited_datacenter {
        return Caller::UninvitedDatacenter;
    }
    if facts.has_unknown_forwarder {
        return Caller::Unproved;
    }
    // A known key is enough, even with another ID, or if its server was removed before it joined again.
    if facts.has_known_key {
        return Caller::KnownServer;
    }
    // Only its certificate speaks for this server. During a rotation, that may be forged with the leaked authority.
    if facts.has_stored_id && !facts.has_removed_key && !facts.is_rotating {
        Caller::NewServer
    } else {
        Caller::Unproved
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use lictor_test_features::check_cases;

    const CASES: &str = "
        the leader of another datacenter calls | known-key                    | KnownServer
        its first call has no stored ID        | known-key other-id           | KnownServer
        it calls during a rotation             | known-key rotating           | KnownServer
        it was removed and has joined again    | known-key removed-key        | KnownServer
        a server has joined during a cut       |                              | NewServer
        its certificate may be forged          | rotating                     | Unproved
        a removed server calls                 | removed-key                  | Unproved
        a restored datacenter calls            | other-id                     | Unproved
        a stranger claims to forward a call    | known-key unknown-forwarder  | Unproved
        the datacenter was removed             | known-key removed-datacenter | UninvitedDatacenter
        these servers were set up by hand      | no-link removed-datacenter   | NoLink
    ";

    #[test]
    fn only_servers_of_the_named_datacenter_are_accepted() {
        check_cases(CASES, |case| {
            identify(&CallerFacts {
                has_link: !case.has("no-link"),
                is_invited_datacenter: !case.has("removed-datacenter"),
                has_stored_id: !case.has("other-id"),
                has_unknown_forwarder: case.has("unknown-forwarder"),
                has_known_key: case.has("known-key"),
                has_removed_key: case.has("removed-key"),
                is_rotating: case.has("rotating"),
            })
        });
    }
}
