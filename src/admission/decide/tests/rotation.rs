//! What the holder of an old backup can still do at each step of a rotation.

use super::*;
use crate::decide::{
    join::is_exposed,
    secrets::{Sender, identify},
    sign::SignError,
};
use lictor_catalog::{
    AclRow, AclWrite, Command, HostAgent, LockOut, Policy, Rotation, RotationStep, SecretsWrite,
};
use lictor_io::net::tls::host_key_id;
use lictor_rpc::SecretsRequest;

/// Returns hosts whose public key is their name. Only `ash` has its key in the data directory.
pub(super) fn hosts_with_keys() -> Catalog {
    let mut catalog = hosts_with_authority();
    for node in ["ash", "oak", "fir"] {
        let agent = HostAgent {
            key: host_key_id(node.as_bytes()),
            is_key_in_data: node == "ash",
            ..HostAgent::default()
        };
        apply(
            &mut catalog,
            HostWrite::SetAgent { accessor: id(&format!("{node} id")), agent, former_key: None },
        );
    }
    let management = Policy {
        id: Builtin::GlobalManagement.id(),
        name: "all".into(),
        rules: r#"acl = "write""#.into(),
        ..Policy::default()
    };
    let harmless = Policy { id: id("harmless"), name: "harmless".into(), ..Policy::default() };
    catalog
        .apply(Command::Acl(AclWrite::Prepare { policies: vec![management, harmless], now: NOW }))
        .0
        .unwrap();
    apply(&mut catalog, HostWrite::Secrets(SecretsWrite::ChangeKey { secret: secret("gossip"), now: NOW }));
    catalog
}

#[test]
fn old_token_neither_registers_a_key_nor_removes_its_host_once_that_matters() {
    let mut catalog = hosts_with_keys();
    let registers = |catalog: &Catalog, node: &str| {
        let request = SecretsRequest {
            datacenter: "dc1".into(),
            node: node.into(),
            key: b"thief".into(),
            token: Some(secret(node)),
            agent: Some(HostAgent::default()),
            ..SecretsRequest::default()
        };
        match identify(catalog, &request, NOW) {
            Sender::Host { .. } => true,
            Sender::Refused(SignError::OtherKey | SignError::UnknownHost) => false,
            _ => panic!("{node} is neither accepted nor refused"),
        }
    };
    assert!(registers(&catalog, "ash") && !registers(&catalog, "oak"));
    let lock_out = LockOut { management: secret("admin"), listed_index: u64::MAX, ..LockOut::default() };
    for (write, is_blocked) in [
        (SecretsWrite::Pin { rotation: 1 }, false),
        (SecretsWrite::LockOut(lock_out), true),
        (SecretsWrite::Replace { seed: secret("seed"), now: NOW, services: None }, true),
        (SecretsWrite::Drop, false),
        (SecretsWrite::Finish { now: NOW }, false),
    ] {
        apply(&mut catalog, HostWrite::Secrets(write));
        let step = catalog.rotation().step;
        assert!(!registers(&catalog, "ash"), "{step:?}");
        assert_eq!(is_exposed(&catalog, &secret("ash")), is_blocked, "{step:?}");
        assert_eq!(catalog.token_by_secret(&secret("ash").0).is_some(), step < RotationStep::Drop);
    }
}

#[test]
fn secondary_datacenter_ends_each_token_that_could_create_or_become_a_privileged_one() {
    let mut catalog = hosts_with_keys();
    let token = |name: &str, is_local, policy| {
        let links = Links { policies: vec![policy], ..Links::default() };
        AclRow::Token(
            Token { accessor: id(name), secret: secret(name), links, is_local, ..Token::default() }.into(),
        )
    };
    let all = Builtin::GlobalManagement.id();
    let rows =
        vec![token("copy", false, all), token("kept", false, all), token("outdated", false, id("harmless"))];
    catalog.apply(Command::Acl(AclWrite::Copy { deleted: Vec::new(), rows })).0.unwrap();
    let (kept, privileged) = (vec![id("kept").to_string().into()], vec![id("harmless")]);
    let rotation = Rotation { number: 1, kept, privileged, ..Rotation::default() };
    for (step, expected) in
        [(RotationStep::Pin, [true; 5]), (RotationStep::LockOut, [false, false, false, true, true])]
    {
        apply(&mut catalog, HostWrite::Secrets(SecretsWrite::Follow(Rotation { step, ..rotation.clone() })));
        let exist = ["copy", "outdated", "fir copies", "kept", "fir"]
            .map(|name| catalog.token_by_secret(&secret(name).0).is_some());
        assert_eq!(exist, expected, "{step:?}");
    }
}

#[test]
fn export_does_not_suit_servers_that_would_drop_the_keys_of_hosts() {
    let catalog = hosts_with_keys();
    let export = catalog.export_acls(0, true).unwrap();
    assert_eq!([7, 8].map(|version| export.suits(version, true, &catalog)), [false, true]);
}
