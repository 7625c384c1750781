//! Tests of the hosts and datacenters for which a change of the secrets waits.

use std::time::{Duration, Instant};

use super::{NOW, apply, hosts, join::member, register, rotation::hosts_with_keys, secret};
use crate::decide::progress::{
    Goal, Patience, TAG, awaited_datacenters, awaited_hosts, has_followed, old_hosts,
};
use lictor_catalog::{
    CaRoot, CaRoots, CaState, Command, HostWrite, LockOut, Rotation, RotationStep, SERF_HEALTH, SecretsWrite,
    SetCa, Text,
};
use lictor_gossip::{Members, Status};
use lictor_rpc::HostSecrets;

const ADDRESS: &str = "10.0.0.5:8301";

/// Returns the goal that a host has reached once its tag is `7.3`.
fn goal(are_managed: bool, step: RotationStep) -> Goal {
    let rotation = Rotation { step, ..Rotation::default() };
    Goal::from(&HostSecrets { number: 7, are_managed, rotation, ..HostSecrets::default() })
}

#[test]
fn change_waits_for_the_hosts_that_it_would_cut_off() {
    let mut catalog = hosts();
    register(&mut catalog, "uninvited", SERF_HEALTH);
    let rotating = goal(true, RotationStep::Replace);
    let unmanaged = goal(false, RotationStep::Done);
    for (node, tag, goal, is_awaited) in [
        ("ash", (TAG, "7.2"), rotating, true),
        ("ash", (TAG, "7.3"), rotating, false),
        ("ash", ("lictor", "0.4.0"), unmanaged, false),
        ("uninvited", ("lictor", "0.4.0"), unmanaged, true),
        ("uninvited", ("lictor", "0.4.0"), rotating, false),
        ("unregistered", ("lictor", "0.4.0"), unmanaged, false),
    ] {
        let members = Members::from_iter([member(node, ADDRESS, Status::Alive, &[tag])]);
        assert_eq!(!awaited_hosts(&catalog, "dc1", &members, goal).is_empty(), is_awaited, "{node} {tag:?}");
    }
    assert_eq!(old_hosts(&catalog), ["ash in dc1", "oak in dc1", "fir in dc2"]);
    assert!(old_hosts(&hosts_with_keys()).is_empty());
}

#[test]
fn change_waits_for_the_datacenters_that_it_would_cut_off() {
    for (datacenter, progress, are_managed, is_awaited) in [
        ("dc2", "7.2", true, true),
        ("dc2", "7.3", true, false),
        ("uninvited", "", false, true),
        ("uninvited", "", true, false),
    ] {
        let tags = [("dc", datacenter), (TAG, progress)];
        let servers = Members::from_iter([member("fir", ADDRESS, Status::Alive, &tags)]);
        let awaited =
            awaited_datacenters(&hosts(), &"dc1".into(), &servers, goal(are_managed, RotationStep::Done));
        assert_eq!(awaited.contains_key(&Text::from(datacenter)), is_awaited, "{datacenter} {progress}");
    }
}

#[test]
fn leader_skips_only_a_client_agent_that_delays_a_rotation_for_two_minutes() {
    for (role, step, expected) in [
        ("node", RotationStep::Replace, [1, 1, 0]),
        ("consul", RotationStep::Replace, [1, 1, 1]),
        ("node", RotationStep::Done, [1, 1, 1]),
    ] {
        let members = Members::from_iter([member("ash", ADDRESS, Status::Alive, &[("role", role)])]);
        let mut patience = Patience::default();
        let start = Instant::now();
        let counts = [0, 119, 120].map(|secs| {
            let mut awaited = vec!["ash".into()];
            patience.skip_late(&mut awaited, &members, goal(true, step), start + Duration::from_secs(secs));
            awaited.len()
        });
        assert_eq!(counts, expected, "{role} {step:?}");
    }
}

#[test]
fn server_has_followed_a_step_once_its_catalog_has_only_the_right_tokens() {
    let mut catalog = hosts_with_keys();
    let lock_out = LockOut { management: secret("admin"), listed_index: u64::MAX, ..LockOut::default() };
    let replace = SecretsWrite::Replace { seed: secret("seed"), now: NOW, services: None };
    for write in [SecretsWrite::Pin { rotation: 1 }, SecretsWrite::LockOut(lock_out), replace] {
        apply(&mut catalog, HostWrite::Secrets(write));
    }
    let at_step = |step| Rotation { number: 1, step, ..Rotation::default() };
    // The catalog keeps the former tokens of the hosts in all cases.
    for (stored, fetched, token, expected) in [
        (RotationStep::Replace, RotationStep::Replace, "oak", true),
        (RotationStep::Replace, RotationStep::Replace, "not copied", false),
        (RotationStep::LockOut, RotationStep::Replace, "oak", false),
        (RotationStep::Drop, RotationStep::Drop, "oak", false),
    ] {
        apply(&mut catalog, HostWrite::Secrets(SecretsWrite::Follow(at_step(stored))));
        let secrets =
            HostSecrets { rotation: at_step(fetched), token: secret(token), ..HostSecrets::default() };
        assert_eq!(has_followed(&catalog, &secrets, false), expected, "{stored:?} {fetched:?} {token}");
    }
}

#[test]
fn server_has_not_followed_a_step_while_its_mesh_has_a_root_that_must_end() {
    let mut catalog = hosts_with_keys();
    let roots = ["active", "inactive"].map(|name| CaRoot {
        id: name.into(),
        active: name == "active",
        ..CaRoot::default()
    });
    let roots =
        CaRoots { active_root_id: "active".into(), trust_domain: "a.consul".into(), roots: roots.into() };
    let write = SetCa { cas: catalog.ca_index(), roots, state: CaState::default() };
    catalog.apply(Command::SetCa(write.into())).0.unwrap();
    for (step, former_root, expected) in [
        (RotationStep::Replace, "active", false),
        (RotationStep::Replace, "inactive", true),
        (RotationStep::Drop, "inactive", false),
        (RotationStep::Drop, "deleted", true),
    ] {
        let rotation = Rotation { step, former_roots: vec![former_root.into()], ..Rotation::default() };
        apply(&mut catalog, HostWrite::Secrets(SecretsWrite::Follow(rotation.clone())));
        let secrets = HostSecrets { rotation, ..HostSecrets::default() };
        assert_eq!(has_followed(&catalog, &secrets, true), expected, "{step:?} {former_root}");
    }
}
