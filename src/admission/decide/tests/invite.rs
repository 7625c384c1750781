//! Tests of who may create which invitation.

use std::net::SocketAddr;

use serde_json::{Value, json};

use super::{NOW, administrator, apply, hosts, hosts_with_authority, id};
use crate::decide::{
    invite::{
        Contacts, InvitationBody, InviteError, Inviter, ServerCertificate, listed_addresses, needs_authority,
        open_invitations,
    },
    rights::{NeedsManagement, check_management},
};
use lictor_catalog::{
    AclWrite, Catalog, Command, HostRole, HostWrite, Invitation, Link, RoleWrite, Text, Token, acl::Builtin,
};

fn invitation(body: &Value) -> Result<Invitation, InviteError> {
    let body: InvitationBody = serde_json::from_value(body.clone()).unwrap();
    body.invitation(id("secret"), &"dc1".into(), NOW)
}

#[test]
fn default_invitation_admits_one_client_agent_within_an_hour() {
    let expected = Invitation {
        id: Invitation::id_of(id("secret")),
        role: HostRole::Client,
        datacenter: "dc1".into(),
        services: [Text::from("*")].into(),
        uses_left: 1,
        returns_left: 11,
        expires_at: NOW + 3_600_000_000_000,
        ..Invitation::default()
    };
    assert_eq!(invitation(&json!({})), Ok(expected));
}

#[test]
fn invalid_request_names_its_first_wrong_field() {
    for (body, expected) in [
        (
            json!({"Role": "root", "Datacenter": "-"}),
            "Role: found \"root\"; expected client, server or datacenter",
        ),
        (json!({"Datacenter": "-", "Uses": 0}), "the datacenter name \"-\" is invalid"),
        (json!({"Datacenter": "A.b", "Uses": 0}), "Datacenter: found \"a.b\"; expected a name without dots"),
        (json!({"Uses": 0, "TTL": "x"}), "Uses: found 0; expected 1 to 1000000"),
        (json!({"Uses": 1_000_001}), "Uses: found 1000001; expected 1 to 1000000"),
        (json!({"Role": "datacenter", "Uses": 2}), "Uses: found 2; expected 1 to 1"),
        (json!({"TTL": "x", "Services": ["consul"]}), "TTL: found \"x\"; expected a duration such as 24h"),
        (json!({"TTL": "0s"}), "TTL: found \"0s\""),
        (json!({"TTL": "-1h"}), "TTL: found \"-1h\""),
        (json!({"Services": ["consul"]}), "the service name consul is that of the servers"),
    ] {
        let error = invitation(&body).unwrap_err().to_string();
        assert!(error.starts_with(expected), "{body}: {error}");
    }
}

#[test]
fn invitation_needs_the_right_then_a_certificate_and_then_a_fitting_datacenter() {
    use ServerCertificate::{FromFiles, Invalid, Invited, Missing};

    let catalog = hosts();
    let admin = administrator();
    let other = Token::default();
    let denied = || Err(InviteError::Denied(NeedsManagement));
    let exists = |name: &str| Err(InviteError::DatacenterExists(name.into()));
    for (role, datacenter, token, certificate, expected) in [
        ("server", "dc1", &other, Missing, denied()),
        ("client", "dc2", &other, Invited, denied()),
        ("datacenter", "dc3", &other, Invited, denied()),
        ("client", "dc1", &other, Missing, Err(InviteError::NoTls)),
        ("server", "dc1", &admin, Invalid("old".into()), Err(InviteError::InvalidCertificate("old".into()))),
        ("server", "dc1", &admin, FromFiles, Err(InviteError::OnlyClientAgents)),
        ("client", "dc2", &admin, FromFiles, Err(InviteError::OnlyClientAgents)),
        ("datacenter", "dc1", &admin, FromFiles, Err(InviteError::OnlyClientAgents)),
        ("datacenter", "dc1", &admin, Invited, exists("dc1")),
        ("datacenter", "dc2", &admin, Invited, exists("dc2")),
        ("datacenter", "reached", &admin, Invited, exists("reached")),
        ("client", "dc1", &other, FromFiles, Ok(Contacts::Primary)),
        ("server", "dc1", &admin, Invited, Ok(Contacts::Primary)),
        ("client", "dc2", &admin, Invited, Ok(Contacts::Secondary)),
        ("datacenter", "dc3", &admin, Invited, Ok(Contacts::PrimaryByWan)),
    ] {
        let invitation = invitation(&json!({"Role": role, "Datacenter": datacenter})).unwrap();
        let inviter = Inviter {
            datacenter: &"dc1".into(),
            catalog: &catalog,
            token,
            certificate,
            reaches: &|name| name == "reached",
        };
        assert_eq!(inviter.check(&invitation), expected, "{role} {datacenter} {:?}", inviter.certificate);
    }
}

#[test]
fn policy_for_management_counts_also_through_a_role() {
    let mut catalog = hosts();
    catalog.apply(Command::Acl(AclWrite::prepare(NOW))).0.unwrap();
    for (name, policies) in [("admins", vec![Link::Id(Builtin::GlobalManagement.id())]), ("guests", vec![])] {
        let role = RoleWrite { id: id(name), name: name.into(), policies, ..RoleWrite::default() };
        catalog.apply(Command::Acl(AclWrite::CreateRole(role.into()))).0.unwrap();
    }
    for (roles, expected) in [(&["guests", "admins"][..], true), (&["guests"], false), (&["deleted"], false)]
    {
        let token = Token { roles: roles.iter().map(|name| id(name)).collect(), ..Token::default() };
        assert_eq!(check_management(&catalog, &token).is_ok(), expected, "{roles:?}");
    }
}

#[test]
fn only_servers_with_certificate_files_create_a_missing_authority() {
    for (catalog, is_invited, expected) in [
        (hosts(), false, Ok(true)),
        (hosts(), true, Err(InviteError::NoAuthorityYet)),
        (hosts_with_authority(), false, Ok(false)),
        (hosts_with_authority(), true, Ok(false)),
    ] {
        assert_eq!(needs_authority(&catalog, is_invited), expected);
    }
}

#[test]
fn invitation_has_one_to_five_addresses() {
    for (count, expected) in [(0, Err(InviteError::NoAddresses)), (1, Ok(1)), (7, Ok(5))] {
        let servers = (0..count).map(|host| SocketAddr::from(([10, 0, 0, host], 8300))).collect();
        assert_eq!(listed_addresses(servers).map(|listed| listed.len()), expected);
    }
}

#[test]
fn spent_and_expired_invitations_are_not_open() {
    let mut catalog = hosts();
    let spent = Invitation { id: id("spent"), expires_at: u64::MAX, ..Invitation::default() };
    apply(&mut catalog, HostWrite::Invite { invitation: spent, now: NOW });
    let open: Vec<_> = open_invitations(&catalog, NOW).iter().map(|invitation| invitation.id).collect();
    assert_eq!(open, ["client dc1", "server dc1", "client dc2", "server dc2", "datacenter dc3"].map(id));
    assert!(open_invitations(&catalog, NOW + 1).is_empty());
}

#[test]
fn only_client_agents_of_invited_servers_can_be_ephemeral() {
    for (role, certificate, expected) in [
        ("client", ServerCertificate::Invited, Ok(Contacts::Primary)),
        ("server", ServerCertificate::Invited, Err(InviteError::EphemeralServer)),
        ("client", ServerCertificate::FromFiles, Err(InviteError::EphemeralWithFiles)),
    ] {
        let inviter = Inviter {
            datacenter: &"dc1".into(),
            catalog: &hosts(),
            token: &administrator(),
            certificate,
            reaches: &|_| false,
        };
        let invitation = invitation(&json!({"Role": role, "Ephemeral": true})).unwrap();
        assert_eq!(inviter.check(&invitation), expected, "{role}");
    }
}

#[test]
fn primary_datacenter_exists_even_without_the_token_of_a_server() {
    let inviter = Inviter {
        datacenter: &"dc1".into(),
        catalog: &Catalog::default(),
        token: &administrator(),
        certificate: ServerCertificate::Invited,
        reaches: &|_| false,
    };
    let invitation = invitation(&json!({"Role": "datacenter"})).unwrap();
    assert_eq!(inviter.check(&invitation), Err(InviteError::DatacenterExists("dc1".into())));
}
