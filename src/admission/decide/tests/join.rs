//! Tests of joins and withdrawals.

use std::{net::SocketAddr, sync::Arc};

use uuid::Uuid;

use super::{NOW, apply, hosts, id, register, removal, secret};
use crate::decide::join::{
    Candidate, JoinError, Situation, Terms, WithdrawError, announced_servers, confirmed_servers,
    describe_invitation, leave, withdraw, withdrawn_node,
};
use lictor_catalog::{Catalog, HostRole, RESTORED_SERF_HEALTH, Refusal, Secret, Text};
use lictor_gossip::{Member, Members, Status};
use lictor_rpc::{HostOrigin, HostResponse, HostValidity};

/// Returns a host that has sent its request to a server of `datacenter`.
fn candidate(invitation: &str, node: &str, secret: Secret, datacenter: &str) -> Candidate {
    let origin = HostOrigin {
        address: [10, 0, 0, 9].into(),
        datacenter: datacenter.into(),
        is_name_taken: false,
        is_address_shared: false,
    };
    Candidate { invitation: id(invitation), node: node.into(), secret, origin, agent: None }
}

pub(super) fn member(
    name: &str,
    address: &str,
    status: Status,
    tags: &[(&str, &str)],
) -> (Text, Arc<Member>) {
    let tags = tags.iter().map(|(key, value)| (Text::from(*key), Text::from(*value))).collect();
    let address = address.parse().unwrap();
    (
        name.into(),
        Arc::new(Member { name: name.into(), address, status, tags: Arc::new(tags), generation: 1 }),
    )
}

fn check(catalog: &Catalog, members: &Members, candidate: &Candidate) -> Result<Terms, JoinError> {
    Situation { datacenter: &"dc1".into(), catalog, members }.check_join(candidate)
}

#[test]
fn join_fails_with_the_first_check_that_it_does_not_pass() {
    let catalog = hosts();
    let no_uuid = || Secret("password".into());
    let joined_as_ash = "this host has joined as ash;";
    let unknown = "the servers do not know this invitation";
    // Each of the first cases would also fail the checks that follow.
    for (invitation, node, token, origin, expected) in [
        ("none", "-", secret("ash"), "dc9", joined_as_ash),
        ("none", "-", no_uuid(), "dc9", unknown),
        ("client dc1", "-", no_uuid(), "dc9", "this invitation is for the servers of dc1"),
        ("client dc1", "-", no_uuid(), "dc1", "the node name \"-\" is invalid"),
        ("client dc1", "yew", no_uuid(), "dc1", "the secret of a host must be a UUID"),
        ("none", "ash", secret("ash"), "dc1", joined_as_ash),
        ("client dc1", "yew", secret("ash"), "dc1", joined_as_ash),
        ("none", "elm", secret("elm"), "dc1", unknown),
        ("server dc2", "yew", secret("yew"), "dc1", "this invitation is for the servers of dc2"),
        ("datacenter dc3", "yew", secret("yew"), "dc3", "this invitation is for the servers of dc1"),
    ] {
        let error =
            check(&catalog, &Members::new(), &candidate(invitation, node, token, origin)).unwrap_err();
        assert!(error.to_string().starts_with(expected), "{invitation} {node} {origin}: {error}");
    }
}

#[test]
fn refusal_is_final_unless_the_host_has_a_token() {
    for (error, is_final) in [
        (JoinError::AlreadyJoined("ash".into()), false),
        (JoinError::UnknownInvitation, true),
        (JoinError::OtherDatacenter("dc2".into()), true),
        (JoinError::InvalidName("invalid".into()), true),
        (JoinError::InvalidSecret, true),
        (JoinError::Catalog(Refusal::Record("used up".into())), true),
    ] {
        let text = error.to_string();
        match HostResponse::from(error) {
            HostResponse::Refused(sent) => assert!(is_final && sent == text, "{text}"),
            HostResponse::Deferred(sent) => assert!(!is_final && sent == text, "{text}"),
            _ => panic!("{text}: the host was not refused"),
        }
    }
}

#[test]
fn name_is_taken_by_a_node_or_a_present_member_in_the_datacenter_of_the_host() {
    let mut catalog = hosts();
    for (name, check_id) in [("database", "disk"), ("restored", RESTORED_SERF_HEALTH)] {
        register(&mut catalog, name, check_id);
    }
    let members = Members::from_iter([
        member("alive", "10.0.0.1:8301", Status::Alive, &[]),
        member("failed", "10.0.0.2:8301", Status::Failed, &[]),
    ]);
    for (invitation, node, origin, is_taken_at_origin, expected) in [
        ("client dc1", "yew", "dc1", false, false),
        ("client dc1", "yew", "dc1", true, true),
        ("client dc1", "Database", "dc1", false, true),
        ("client dc1", "restored", "dc1", false, false),
        ("server dc1", "ALIVE", "dc1", false, true),
        ("client dc1", "failed", "dc1", false, false),
        ("client dc2", "database", "dc2", false, false),
        ("client dc2", "yew", "dc2", true, true),
        ("datacenter dc3", "database", "dc1", true, false),
    ] {
        let mut candidate = candidate(invitation, node, secret("yew"), origin);
        candidate.origin.is_name_taken = is_taken_at_origin;
        let terms = check(&catalog, &members, &candidate).unwrap();
        assert_eq!(terms.is_name_taken, expected, "{invitation} {node}");
    }
}

#[test]
fn repeated_join_spends_one_use_and_only_other_datacenters_get_a_token_for_replication() {
    let primary = Text::from("dc1");
    for (invitation, origin, role, datacenter, replicates) in [
        ("client dc1", "dc1", HostRole::Client, "dc1", false),
        ("server dc1", "dc1", HostRole::Server, "dc1", false),
        ("client dc2", "dc2", HostRole::Client, "dc2", false),
        ("server dc2", "dc2", HostRole::Server, "dc2", true),
        ("datacenter dc3", "dc1", HostRole::Datacenter, "dc3", true),
    ] {
        let mut catalog = hosts();
        let uses_before = catalog.invitation(id(invitation)).unwrap().uses_left;
        let candidate = candidate(invitation, "yew", secret("yew"), origin);
        let mut ids = (1000..).map(Uuid::from_u128);
        let mut join = || {
            let terms = check(&catalog, &Members::new(), &candidate).unwrap();
            apply(&mut catalog, terms.write(&candidate, &primary, NOW, || ids.next().unwrap()));
            terms.joined("yew", &primary, &catalog)
        };
        let first = join();
        let second = join();
        assert_eq!((first.role, &*first.datacenter, &*first.primary_datacenter), (role, datacenter, "dc1"));
        assert_eq!(!first.replication_token.0.is_empty(), replicates, "{invitation}");
        assert_eq!(first.replication_token, second.replication_token, "{invitation}");
        assert_eq!(catalog.invitation(id(invitation)).unwrap().uses_left, uses_before - 1, "{invitation}");
    }
}

#[test]
fn new_host_learns_only_of_servers_that_vote() {
    let server = [("role", "consul"), ("dc", "dc1")];
    let members = Members::from_iter([
        member("a-voter", "10.0.0.1:8301", Status::Alive, &server),
        member("b-claims", "10.0.0.2:8301", Status::Alive, &server),
        member("c-failed", "10.0.0.3:8301", Status::Failed, &server),
        member("d-client", "10.0.0.1:8311", Status::Alive, &[("role", "node"), ("dc", "dc1")]),
        member("e-other", "10.0.0.1:8321", Status::Alive, &[("role", "consul"), ("dc", "dc2")]),
    ]);
    let address = |host, port| SocketAddr::from(([10, 0, 0, host], port));
    assert_eq!(announced_servers(&members, "dc1"), [address(1, 8301), address(2, 8301)]);
    assert_eq!(confirmed_servers(&members, "dc1", &[address(1, 8300), address(3, 8300)]), [address(1, 8301)]);
}

#[test]
fn host_can_withdraw_for_ten_minutes() {
    const LAST: u64 = NOW + 600_000_000_000;
    let catalog = hosts();
    for (token, now, expected) in [
        ("ash", NOW - 1, Ok(Some(removal("dc1", "ash", true)))),
        ("ash", LAST, Ok(Some(removal("dc1", "ash", true)))),
        ("fir", NOW, Ok(Some(removal("dc2", "fir", true)))),
        ("ash", LAST + 1, Err(WithdrawError::TooLate)),
        ("ash", u64::MAX, Err(WithdrawError::TooLate)),
        ("elm", LAST + 1, Ok(None)),
        ("fir copies", NOW, Ok(None)),
        ("unknown", NOW, Ok(None)),
    ] {
        assert_eq!(withdraw(&catalog, &secret(token), now), expected, "{token} {now}");
    }
}

#[test]
fn withdrawal_removes_the_node_only_in_its_datacenter_and_only_once() {
    let catalog = hosts();
    for (token, datacenter, expected) in [
        ("ash", "dc1", Some("ash")),
        ("fir", "dc2", Some("fir")),
        ("fir", "dc1", None),
        ("elm", "dc1", None),
        ("unknown", "dc1", None),
    ] {
        let node = withdrawn_node(&catalog, &datacenter.into(), &secret(token));
        assert_eq!(node.as_deref(), expected, "{token} {datacenter}");
    }
}

#[test]
fn only_the_own_token_of_a_current_host_makes_it_leave() {
    let catalog = hosts();
    for (token, expected) in
        [("fir", Some(removal("dc2", "fir", false))), ("fir copies", None), ("elm", None), ("unknown", None)]
    {
        assert_eq!(leave(&catalog, &secret(token), NOW), expected, "{token}");
    }
    assert_eq!(withdrawn_node(&catalog, &"dc2".into(), &secret("fir copies")), None);
}

#[test]
fn withdrawal_keeps_a_node_from_a_snapshot_of_consul() {
    let mut catalog = hosts();
    register(&mut catalog, "ash", RESTORED_SERF_HEALTH);
    assert_eq!(withdrawn_node(&catalog, &"dc1".into(), &secret("ash")), None);
}

#[test]
fn invitation_is_described_only_to_a_current_host() {
    let catalog = hosts();
    let describe = |token| describe_invitation(&catalog, &secret(token), id("server dc2"));
    assert!(matches!(describe("ash"), HostResponse::Invitation { role: HostRole::Server, .. }));
    assert!(matches!(describe("elm"), HostResponse::Validity(HostValidity::Removed)));
    assert!(matches!(describe("unknown"), HostResponse::Refused(_)));
}
