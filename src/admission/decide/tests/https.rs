//! Tests of the certificates for HTTPS.

use std::net::IpAddr;

use x509_parser::extensions::GeneralName;

use super::{NOW, apply, hosts, id, secret};
use crate::{
    authority::{create_agents_authority, sign_https},
    decide::{
        https::{is_shared, statement},
        sign::SignError,
    },
    host::HostKey,
};
use lictor_catalog::{HostWrite, NewHost};
use lictor_cluster::pki::{first_certificate, parse_certificate};
use lictor_gossip::{Member, Status};
use lictor_io::net::tls::is_only_for_https;
use lictor_rpc::{HostOrigin, HttpsRequest};

const ADDRESS: [u8; 4] = [10, 0, 0, 9];

/// Returns all names of a certificate, and checks that it is good only for the server of a connection.
fn names(pem: String) -> String {
    let certificate = first_certificate(&pem).unwrap();
    let parsed = parse_certificate(&certificate).unwrap();
    let uses = parsed.extended_key_usage().unwrap().unwrap().value;
    assert!(uses.server_auth && !uses.client_auth && !parsed.is_ca() && is_only_for_https(&certificate));
    let name = |name: &GeneralName| match name {
        GeneralName::DNSName(name) => name.to_string(),
        GeneralName::IPAddress(bytes) => format!("{bytes:?}"),
        other => panic!("{other}"),
    };
    let all = &parsed.subject_alternative_name().unwrap().unwrap().value.general_names;
    Vec::from_iter(all.iter().map(name)).join(" ")
}

#[test]
fn certificate_needs_the_key_of_the_host_and_names_only_that_host() {
    let mut catalog = hosts();
    apply(&mut catalog, HostWrite::CreateAuthority(create_agents_authority().unwrap()));
    let [key, stranger] = [(); 2].map(|()| HostKey::create().unwrap());
    let (node, accessor, agent) = ("Server".into(), id("new id"), Some(key.agent()));
    let host = NewHost { node, accessor, secret: secret("new"), replication: None, now: NOW, agent };
    apply(&mut catalog, HostWrite::Join { invitation: id("client dc1"), host, is_name_taken: false });
    let signing_request = stranger.request().unwrap().request;

    let only_name = || Ok("server.node.dc1.consul".to_string());
    let other_name = SignError::OtherIdentity { node: "Server".into(), is_server: false };
    for (token, node, (claimed, signer), datacenter, is_address_shared, expected) in [
        ("new", "server", (&key, &key), "dc1", false, Ok("server.node.dc1.consul [10, 0, 0, 9]".into())),
        ("new", "server", (&key, &key), "dc1", true, only_name()),
        ("new", "server", (&key, &key), "dc2", false, only_name()),
        ("new", "server", (&stranger, &stranger), "dc1", false, Err(SignError::OtherKey)),
        ("new", "server", (&key, &stranger), "dc1", false, Err(SignError::OtherKey)),
        ("new", "oak", (&key, &key), "dc1", false, Err(other_name)),
        ("ash", "ash", (&key, &key), "dc1", false, Err(SignError::NoKey)),
        ("elm", "elm", (&key, &key), "dc1", false, Err(SignError::Removed)),
    ] {
        let request = HttpsRequest {
            token: secret(token),
            node: node.into(),
            is_server: false,
            request: signing_request.clone(),
            host_key: claimed.public().into(),
            signature: signer.sign(&statement(&signing_request)).unwrap(),
        };
        let (address, datacenter) = (ADDRESS.into(), datacenter.into());
        let origin = HostOrigin { address, datacenter, is_name_taken: false, is_address_shared };
        let signed = sign_https(&catalog, (&request, &origin), "consul.", 1_800_000_000);
        assert_eq!(signed.map(names), expected, "{token} {node} {is_address_shared}");
    }
}

#[test]
fn address_belongs_to_a_living_member_and_to_a_server_until_it_leaves() {
    for (name, role, status, expected) in [
        ("ASH", "node", Status::Alive, false),
        ("elm", "node", Status::Alive, true),
        ("elm", "node", Status::Failed, false),
        ("oak", "consul", Status::Failed, true),
        ("oak", "consul", Status::Left, false),
    ] {
        let tags = lictor_gossip::Tags::from([("role".into(), role.into())]).into();
        let member =
            Member { name: name.into(), address: (ADDRESS, 8301).into(), status, tags, generation: 1 };
        let found = |address: IpAddr| is_shared([&member].into_iter(), "ash", address);
        assert_eq!(
            (found(ADDRESS.into()), found([10, 0, 0, 8].into())),
            (expected, false),
            "{name} {status}"
        );
    }
}
