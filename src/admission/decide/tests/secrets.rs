//! Tests of which secrets a host gets, and of when they change.

use uuid::Uuid;

use super::{NOW, hosts, id, join_as_successor, rotation::hosts_with_keys, secret};
use crate::decide::{
    secrets::{Sender, change_keys, for_host, identify, needs_new_key, next_write},
    sign::SignError,
};
use lictor_catalog::{GossipKey, HostAgent, HostRole, KeyChange, Rotation, RotationStep, SharedSecrets};
use lictor_rpc::{HostSecrets, KeyringChange, SecretsRequest};

/// Returns secrets with the gossip keys `secret("0")`, `secret("1")` and so on.
fn shared_with_keys(count: usize) -> SharedSecrets {
    let keys = (0..count).map(|number| GossipKey::Given(secret(&number.to_string())));
    SharedSecrets { gossip_keys: keys.collect(), ..SharedSecrets::default() }
}

#[test]
fn new_key_needs_the_token_of_its_host_and_a_description_of_the_agent() {
    let catalog = hosts_with_keys();
    let sender = |token: Option<&str>, has_agent: bool| {
        let request = SecretsRequest {
            datacenter: "dc1".into(),
            node: "ash".into(),
            key: b"new".into(),
            token: token.map(secret),
            agent: has_agent.then(HostAgent::default),
            ..SecretsRequest::default()
        };
        identify(&catalog, &request, NOW)
    };
    assert!(matches!(sender(Some("ash"), true), Sender::Host { write: Some(_), .. }));
    assert!(matches!(sender(Some("oak"), true), Sender::Refused(SignError::UnknownHost)));
    assert!(matches!(sender(Some("unknown"), true), Sender::Refused(SignError::UnknownHost)));
    assert!(matches!(sender(None, true), Sender::UnknownKey));
    assert!(matches!(sender(Some("ash"), false), Sender::UnknownKey));
}

#[test]
fn client_agent_gets_no_keys_that_only_servers_need() {
    let catalog = hosts();
    let of_server = HostSecrets {
        wan_keys: vec![secret("wan")],
        client_keys: [id("key")].into(),
        ..HostSecrets::default()
    };
    for (node, expected) in [("oak", 1), ("ash", 0)] {
        let token = catalog.token_by_secret(&secret(node).0).unwrap();
        let secrets = for_host(&catalog, &of_server, token, token.host.as_deref().unwrap());
        assert_eq!([secrets.wan_keys.len(), secrets.client_keys.len()], [expected; 2], "{node}");
    }
}

#[test]
fn keyring_is_limited_and_keeps_its_primary_key() {
    for (count, change, expected) in [
        (31, KeyringChange::Install(secret("new")), Some(32)),
        (32, KeyringChange::Install(secret("new")), None),
        (2, KeyringChange::Use(secret("new")), None),
        (3, KeyringChange::Remove(secret("0")), None),
        (4, KeyringChange::Remove(secret("1")), Some(3)),
    ] {
        let changed = change_keys(&hosts(), &shared_with_keys(count), &change);
        assert_eq!(changed.ok().map(|keys| keys.len()), expected, "{count} keys");
    }
}

#[test]
fn reused_name_of_an_ephemeral_host_needs_a_new_gossip_key() {
    let mut catalog = hosts_with_keys();
    let shared = SharedSecrets { key_change: KeyChange::Daily, key_changed_at: NOW, ..shared_with_keys(1) };
    assert!(!needs_new_key(&catalog, &shared));
    join_as_successor(&mut catalog, HostRole::Client, "elm");
    assert!(needs_new_key(&catalog, &shared));
}

#[test]
fn only_the_change_of_a_managed_key_does_not_wait_for_the_hosts() {
    for (step, key_change, has_old_hosts, waits) in [
        (RotationStep::Done, KeyChange::Now, false, false),
        (RotationStep::Done, KeyChange::Now, true, true),
        (RotationStep::LockOut, KeyChange::Never, false, true),
        (RotationStep::Replace, KeyChange::Never, false, true),
        (RotationStep::Drop, KeyChange::Never, false, true),
    ] {
        let rotation = Rotation { step, ..Rotation::default() };
        let shared = SharedSecrets { rotation, key_change, has_old_hosts, ..shared_with_keys(1) };
        assert!(next_write(&shared, || false, NOW, Uuid::nil).is_some(), "{shared:?}");
        assert_eq!(next_write(&shared, || true, NOW, Uuid::nil).is_none(), waits, "{shared:?}");
    }
}
