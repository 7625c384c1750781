//! Tests of what the removal of a host does.

use super::{administrator, apply, hosts, id, join_as_successor, removal};
use crate::decide::{
    remove::{
        Ending, Peer, RaftStep, Removal, RemoveError, Traces, end_host, end_hosts, end_invitations,
        removed_datacenters, removed_server_names, removed_servers,
    },
    rights::NeedsManagement,
};
use crate::server::removal::revoked_token;
use lictor_catalog::{AclRow, AclWrite, Command, HostIdentity, HostRole, HostWrite, Token};

/// Starts a removal on the host `oak` in `dc1`.
fn start(node: &str, datacenter: Option<&str>) -> Result<Removal, RemoveError> {
    Removal::new(node, datacenter, "oak", "dc1")
}

#[test]
fn only_management_tokens_end_the_tokens_of_servers() {
    let catalog = hosts();
    let admin = administrator();
    let other = Token::default();
    for (token, datacenter, node, expected) in [
        (&other, "DC1", "Ash", Ok(Some(removal("dc1", "ash", false)))),
        (&other, "dc1", "oak", Err(NeedsManagement)),
        (&other, "dc2", "fir", Err(NeedsManagement)),
        (&admin, "dc1", "oak", Ok(Some(removal("dc1", "oak", false)))),
        (&admin, "dc1", "fir", Ok(None)),
        (&admin, "dc1", "elm", Ok(None)),
        (&other, "dc1", "-", Ok(None)),
    ] {
        assert_eq!(end_host(&catalog, token, datacenter, node), expected, "{datacenter} {node}");
    }
}

#[test]
fn host_cannot_remove_itself() {
    for (node, datacenter, expected) in [
        ("oak", None, Err(RemoveError::OwnHost)),
        ("OAK", Some("DC1"), Err(RemoveError::OwnHost)),
        ("oak", Some("DC2"), Ok(("dc2".to_string(), false))),
        ("ash", None, Ok(("dc1".to_string(), true))),
    ] {
        let removal = start(node, datacenter).map(|removal| (removal.datacenter, removal.is_local));
        assert_eq!(removal, expected, "{node} {datacenter:?}");
    }
}

#[test]
fn server_leaves_raft_after_its_leadership_unless_it_is_the_only_voter() {
    let peer = |node: &str, is_voter, is_leader| Peer {
        id: format!("id of {node}"),
        node: node.into(),
        is_voter,
        is_leader,
    };
    let only_voter = || Err(RemoveError::OnlyVoter { node: "fir".into(), datacenter: "dc1".into() });
    let remove = || RaftStep::RemovePeer { id: "id of Fir" };
    for (peers, expected) in [
        (vec![], Ok(vec![])),
        (vec![peer("oak", true, true)], Ok(vec![])),
        (vec![peer("oak", true, true), peer("Fir", false, false)], Ok(vec![remove()])),
        (
            vec![peer("oak", true, false), peer("Fir", true, true)],
            Ok(vec![RaftStep::TransferLeadership, remove()]),
        ),
        (vec![peer("oak", false, false), peer("Fir", true, true)], only_voter()),
        (vec![peer("Fir", true, true)], only_voter()),
    ] {
        assert_eq!(start("fir", None).unwrap().raft_steps(&peers), expected, "{peers:?}");
    }
}

#[test]
fn removal_warns_of_the_gossip_key_unless_the_node_has_no_agent() {
    let none = Traces::default();
    let ending =
        |needs_deregistration, knows_gossip_key| Ok(Ending { needs_deregistration, knows_gossip_key });
    let unknown = |datacenter: &str| {
        Err(RemoveError::UnknownNode { node: "ash".into(), datacenter: datacenter.into() })
    };
    for (datacenter, traces, expected) in [
        ("dc1", none, unknown("dc1")),
        ("dc1", Traces { is_in_catalog: true, ..none }, ending(true, false)),
        ("dc1", Traces { was_invited: true, ..none }, ending(true, true)),
        ("dc1", Traces { is_member: true, ..none }, ending(true, true)),
        ("dc1", Traces { was_peer: true, ..none }, ending(true, true)),
        ("dc2", Traces { is_member: true, ..none }, unknown("dc2")),
        ("dc2", Traces { is_in_catalog: true, ..none }, ending(true, true)),
        ("dc2", Traces { was_invited: true, ..none }, ending(false, true)),
    ] {
        assert_eq!(
            start("ash", Some(datacenter)).unwrap().ending(traces),
            expected,
            "{datacenter} {traces:?}"
        );
    }
}

#[test]
fn datacenter_counts_as_removed_with_its_last_server() {
    let mut catalog = hosts();
    assert_eq!(end_invitations(&catalog, &Token::default(), "dc2"), Err(NeedsManagement));
    let revoked = ["client dc2", "server dc2"].map(|name| HostWrite::Revoke(id(name)));
    assert_eq!(end_invitations(&catalog, &administrator(), "DC2").unwrap(), revoked);
    assert_eq!(end_hosts(&catalog, "dc1"), [removal("dc1", "oak", false), removal("dc1", "ash", false)]);
    assert_eq!(end_hosts(&catalog, "DC2"), [removal("dc2", "fir", false)]);
    assert!(removed_datacenters(&catalog).is_empty() && removed_servers(&catalog, &"dc1".into()).is_empty());

    apply(&mut catalog, removal("dc2", "fir", false));
    assert_eq!(removed_datacenters(&catalog), ["dc2".into()].into());
    assert_eq!(removed_servers(&catalog, &"dc2".into()), [id("fir id")].into());
    assert_eq!(end_hosts(&catalog, "dc2"), []);
}

#[test]
fn name_and_datacenter_of_a_removed_server_count_again_with_its_successor() {
    let mut catalog = hosts();
    apply(&mut catalog, removal("dc1", "oak", false));
    assert_eq!(removed_server_names(&catalog), [("dc1".into(), "oak".into())].into());

    join_as_successor(&mut catalog, HostRole::Server, "oak");
    assert!(removed_server_names(&catalog).is_empty());
    assert!(removed_datacenters(&catalog).is_empty());
}

#[test]
fn only_the_current_token_of_a_host_counts_as_revoked() {
    let mut catalog = hosts();
    let mut former = Token::clone(catalog.token(id("oak id")).unwrap());
    former.host = former.host.as_deref().map(|host| HostIdentity { is_former: true, ..host.clone() }.into());
    let rows = vec![AclRow::Token(former.into())];
    catalog.apply(Command::Acl(AclWrite::Copy { deleted: Vec::new(), rows })).0.unwrap();

    let delete = |name| Command::Acl(AclWrite::DeleteToken { accessor: id(name), caller: None });
    for (title, command, expected) in [
        ("current host", delete("ash id"), Some("ash id")),
        ("removed host", delete("elm id"), None),
        ("token that a rotation has replaced", delete("oak id"), None),
        ("server with two tokens", Command::Host(removal("dc2", "fir", false).into()), Some("fir id")),
    ] {
        let revoked = revoked_token(&catalog, &command).map(|(token, _)| token.accessor);
        assert_eq!(revoked, expected.map(id), "{title}");
    }
}
