//! Tests that the log and the snapshots of a linked datacenter stay readable.

use std::{fs, path::Path};

use tempfile::TempDir;
use uuid::Uuid;

use super::{
    disks::{lead, settings},
    *,
};
use crate::{ArchiveHead, read_archive, write_archive};
use lictor_catalog::{
    AclWrite, AgentsAuthority, AuthMethod, GossipKey, HostRole, HostWrite, Invitation, NewHost, Secret,
    federation::{DataVersion, FederationWrite, PrimaryRole},
};

const ID: Uuid = Uuid::from_u128(1 << 100);

/// If the files are missing, this test writes them and fails.
#[tokio::test]
async fn files_of_a_linked_datacenter_are_readable() {
    let samples = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/formats/v10/federation");
    let folder = TempDir::new().unwrap();
    let log = folder.path().join("log.redb");
    if !samples.exists() {
        let archive = write_log(folder.path()).await;
        fs::create_dir_all(&samples).unwrap();
        fs::copy(&log, samples.join("log.redb")).unwrap();
        fs::write(samples.join("secondary.snap"), archive).unwrap();
        panic!("{} was missing and has been written; check it and commit it", samples.display());
    }

    let (_, secondary) =
        read_archive(&fs::read(samples.join("secondary.snap")).unwrap()[..], u64::MAX).unwrap();
    assert!(secondary.manages_own_hosts() && secondary.outbox()[&ID].is_new);
    assert_eq!(secondary.inheritance().unwrap().auth_methods.len(), 1);
    assert_eq!(
        secondary.agents_authority().unwrap().shared.lan_keys(),
        [GossipKey::Derived(Secret("own".into()))]
    );
    assert_eq!(secondary.invitations().count(), 0);

    fs::copy(samples.join("log.redb"), &log).unwrap();
    let raft = lead(settings(folder.path())).await;
    let catalog = raft.catalog();
    let federation = catalog.federation().unwrap();
    assert_eq!(federation.role, role("dc1", 2));
    assert_eq!(federation.addresses["dc1"], [ADDRESS.into()]);
    assert!(federation.has_own_data() && federation.datacenters["dc1"].is_waiting);
    assert!(
        catalog.includes(DataVersion { period: ID, index: 1 }) && catalog.auth_method("people").is_some()
    );
    assert!(catalog.agents_authority().unwrap().shared.datacenters_with_own_keys.contains("dc2"));
    raft.stop().await;
}

fn role(name: &str, epoch: u64) -> PrimaryRole {
    PrimaryRole { name: name.into(), epoch, moved_at: epoch, is_forced: false }
}

fn primary() -> Catalog {
    let authority = AgentsAuthority { key: Secret("key".into()), ..Default::default() };
    let invitation = Invitation {
        id: ID,
        role: HostRole::Server,
        datacenter: "dc2".into(),
        uses_left: 2,
        expires_at: u64::MAX,
        ..Default::default()
    };
    let method = AuthMethod {
        name: "people".into(),
        kind: "jwt".into(),
        token_locality: "global".into(),
        ..Default::default()
    };
    let mut catalog = Catalog::default();
    for command in [
        Command::Acl(AclWrite::prepare(1)),
        Command::Acl(AclWrite::SetAuthMethod(method.into())),
        Command::Host(HostWrite::CreateAuthority(authority).into()),
        Command::Host(HostWrite::Invite { invitation, now: 1 }.into()),
        FederationWrite::Create { own: "dc1".into(), role: role("dc1", 0) }.into(),
    ] {
        catalog.apply(command).0.unwrap();
    }
    catalog
}

/// Writes the log of `dc2`, which takes the role and gives it back. Returns an archive from before that.
async fn write_log(folder: &Path) -> Vec<u8> {
    let raft = lead(settings(folder)).await;
    raft.propose(FederationWrite::Create { own: "dc2".into(), role: role("dc1", 0) }.into(), Proposer::Agent)
        .await
        .unwrap()
        .unwrap();
    let data = primary().global_data(&"dc2".into(), 0, 1).unwrap();
    let host = NewHost {
        node: "far".into(),
        accessor: ID,
        secret: Secret(ID.to_string().into()),
        ..Default::default()
    };
    for command in [
        FederationWrite::Store { role: role("dc1", 0), steps: data.steps(&raft.catalog(), true) }.into(),
        Command::Host(HostWrite::Join { invitation: ID, host, is_name_taken: false }.into()),
        Command::Host(HostWrite::Revoke(ID).into()),
        FederationWrite::ChangeOwnKey { secret: Secret("own".into()), now: 2 }.into(),
        FederationWrite::Resend { version: data.version, key_changed_at: 1 }.into(),
        FederationWrite::AddAddresses { name: "dc1".into(), addresses: vec![ADDRESS.into()] }.into(),
    ] {
        raft.propose(command, Proposer::Agent).await.unwrap().unwrap();
    }
    let mut archive = Vec::new();
    write_archive(&mut archive, &ArchiveHead { id: "1-7-1".into(), term: 1, index: 7 }, &raft.catalog())
        .unwrap();

    let changes = raft.catalog().unsent_changes();
    for write in [
        FederationWrite::Acknowledge { rows: changes.rows.clone(), version: data.version },
        FederationWrite::SetRole { role: role("dc2", 1), now: 3 },
        FederationWrite::Begin(ID),
        FederationWrite::Register { name: "dc1".into(), id: ID, is_waiting: true },
        FederationWrite::Merge(changes),
        FederationWrite::HandOver(role("dc1", 2)),
        FederationWrite::AcceptOlderData,
        FederationWrite::ClearLostWrites,
    ] {
        raft.propose(write.into(), Proposer::Agent).await.unwrap().unwrap();
    }
    raft.stop().await;
    archive
}
