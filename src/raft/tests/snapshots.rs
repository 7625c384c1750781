//! Tests of snapshots that arrive from another server. After a crash at any moment, a server has either its old state
//! or that of the snapshot.

use std::fs;

use openraft::{
    Entry, EntryPayload, Membership, Snapshot, StoredMembership, Vote, raft::AppendEntriesRequest,
    testing::log_id,
};

use std::collections::BTreeMap;

use tempfile::TempDir;

use super::*;
use crate::{
    snapshots::{
        snapshot::Meta,
        snapshot_store::{SnapshotError, Snapshots},
        snapshot_transfer::{Reader, Receiver},
    },
    storage::sim_disk::SimDisk,
    types::SnapshotData,
};

/// Raft IDs of the first leader, which wrote the old entries, and of the next one, which sends the snapshot.
const FIRST_LEADER: ServerId = 100;
const NEXT_LEADER: ServerId = 200;
/// Number of old entries. The first half is committed.
const OLD_ENTRIES: u64 = 20;
/// Number of nodes in the snapshot.
const NEW_NODES: usize = 100;

/// Opens a server that does not try to lead.
async fn open(storage: Storage) -> TestServer {
    let shutdown = CancellationToken::new();
    let settings = Settings::in_memory(ADDRESS, 1 << 20);
    let (raft, task) = Raft::open_with(settings, storage, Arc::new(NoPeers), shutdown.clone()).await.unwrap();
    TestServer { raft, task, shutdown }
}

/// Sends the entries of the first leader.
async fn append_old_entries(raft: &Raft) {
    let entry = |index| {
        let payload = EntryPayload::Normal(vec![register(&format!("old-{index}"), 80)]);
        Entry { log_id: log_id(1, FIRST_LEADER, index), payload }
    };
    let request = AppendEntriesRequest {
        vote: Vote::new_committed(1, FIRST_LEADER),
        prev_log_id: None,
        entries: (0..OLD_ENTRIES).map(entry).collect(),
        leader_commit: Some(log_id(1, FIRST_LEADER, OLD_ENTRIES / 2 - 1)),
    };
    assert!(raft.consensus.append_entries(request).await.unwrap().is_success());
}

/// Returns a snapshot of the next leader that ends at this log index.
fn new_snapshot(end: u64) -> Snapshot<Types> {
    let mut catalog = Catalog::default();
    for node in 0..NEW_NODES {
        catalog.apply(register(&format!("new-{node}"), 80)).0.unwrap();
    }
    let peers = BTreeMap::from([(NEXT_LEADER, peer::VersionedPeer::default())]);
    let membership = Membership::new(vec![[NEXT_LEADER].into()], peers);
    let meta = Meta {
        last_log_id: Some(log_id(2, NEXT_LEADER, end)),
        last_membership: StoredMembership::new(Some(log_id(2, NEXT_LEADER, 1)), membership),
        snapshot_id: "new".into(),
    };
    Snapshot { meta, snapshot: Box::new(SnapshotData::Catalog(catalog)) }
}

/// Checks that the server has the old or the new state completely. Returns whether it is the new one.
async fn has_new_state(raft: &Raft, end: u64) -> bool {
    let names: Vec<String> = raft.catalog().nodes().map(|node| node.node().name.to_string()).collect();
    if names.iter().any(|name| name.starts_with("new")) {
        assert!(names.len() == NEW_NODES && names.iter().all(|name| name.starts_with("new")));
        assert_eq!(
            (raft.log.last(), raft.log.purged()),
            (Some(log_id(2, NEXT_LEADER, end)), raft.log.last())
        );
        // The next entry of the leader fits.
        let payload = EntryPayload::Normal(vec![register("next", 80)]);
        let request = AppendEntriesRequest {
            vote: Vote::new_committed(2, NEXT_LEADER),
            prev_log_id: raft.log.last(),
            entries: vec![Entry { log_id: log_id(2, NEXT_LEADER, end + 1), payload }],
            leader_commit: Some(log_id(2, NEXT_LEADER, end + 1)),
        };
        assert!(raft.consensus.append_entries(request).await.unwrap().is_success());
        let wait = raft.consensus.wait(Some(START_TIMEOUT));
        wait.applied_index(Some(end + 1), "the next entry is applied").await.unwrap();
        assert!(raft.catalog().node("next").is_some());
        true
    } else {
        assert_eq!(raft.log.last(), Some(log_id(1, FIRST_LEADER, OLD_ENTRIES - 1)));
        assert!(names.len() <= OLD_ENTRIES as usize / 2, "entries that were not committed are applied");
        false
    }
}

#[tokio::test(start_paused = true)]
#[cfg_attr(debug_assertions, ignore = "it needs the optimization of the second tier")]
async fn crash_while_a_snapshot_arrives_leaves_the_old_or_the_new_state() {
    let (mut old_states, mut new_states) = (0, 0);
    for seed in 0..50 {
        let (mut random, disk) = (fastrand::Rng::with_seed(seed), SimDisk::new(7));
        let raft = open(Storage::simulated(&disk, 0)).await;
        append_old_entries(&raft).await;
        // The snapshot ends within the old log, or after it.
        let end = if random.bool() { OLD_ENTRIES - 5 } else { 2 * OLD_ENTRIES };
        disk.set_sync_delay(Duration::from_millis(10));
        let snapshots = Storage::simulated(&disk, 0).snapshots;
        let consensus = raft.consensus.clone();
        let (sender, mut durable) = tokio::sync::oneshot::channel();
        let install = tokio::spawn(async move {
            let mut receiver = Receiver::new(&snapshots).await.unwrap();
            let mut reader = Reader::new(new_snapshot(end)).await.unwrap();
            while let Some(part) = reader.next(10_000).await.unwrap() {
                receiver.write(&part).await.unwrap();
            }
            let received = receiver.finish().await?;
            sender.send(()).unwrap();
            let installed =
                consensus.install_full_snapshot(Vote::new_committed(2, NEXT_LEADER), received).await;
            drop(installed);
            Ok::<_, SnapshotError>(())
        });
        tokio::time::sleep(Duration::from_millis(random.u64(..60))).await;
        disk.crash(&mut random);
        drop(install.await.unwrap());
        let is_durable = durable.try_recv().is_ok();
        raft.stop().await;

        disk.set_sync_delay(Duration::ZERO);
        let raft = open(Storage::simulated(&disk, 0)).await;
        let is_new = has_new_state(&raft, end).await;
        assert_eq!(is_new, is_durable, "seed {seed}");
        if is_new {
            new_states += 1
        } else {
            old_states += 1
        }
        raft.stop().await;
    }
    assert!(old_states > 5 && new_states > 5, "{old_states} old and {new_states} new states");
}

/// Copies the real files at each step, as a crash would leave them, and starts a server with each copy.
#[tokio::test]
async fn received_snapshot_is_durable_before_the_log_is_cut() {
    for end in [OLD_ENTRIES - 5, 2 * OLD_ENTRIES] {
        let folder = TempDir::new().unwrap();
        let storage = Storage::open(folder.path().to_path_buf(), 0).unwrap();
        let snapshots = storage.snapshots.clone();
        let raft = open(storage).await;
        append_old_entries(&raft).await;

        let mut receiver = Receiver::new(&snapshots).await.unwrap();
        let mut reader = Reader::new(new_snapshot(end)).await.unwrap();
        while let Some(part) = reader.next(64 << 10).await.unwrap() {
            receiver.write(&part).await.unwrap();
        }
        let before_rename = copy(&folder);
        let received = receiver.finish().await.unwrap();
        let after_rename = copy(&folder);
        let vote = Vote::new_committed(2, NEXT_LEADER);
        raft.consensus.install_full_snapshot(vote, received).await.unwrap();
        let after_cut = copy(&folder);
        assert_eq!(snapshot_names(&after_cut), snapshot_names(&after_rename), "it is not written again");
        assert!(has_new_state(&raft, end).await);
        raft.stop().await;

        for (copy, is_new) in [(before_rename, false), (after_rename, true), (after_cut, true)] {
            let raft = open(Storage::open(copy.path().to_path_buf(), 0).unwrap()).await;
            assert_eq!(has_new_state(&raft, end).await, is_new);
            raft.stop().await;
            assert_eq!(
                snapshot_names(&copy).len(),
                usize::from(is_new),
                "incomplete snapshots are deleted at the start"
            );
        }
    }
}

fn snapshot_names(folder: &TempDir) -> Vec<std::ffi::OsString> {
    fs::read_dir(folder.path().join("snapshots")).unwrap().map(|entry| entry.unwrap().file_name()).collect()
}

/// Copies all files of a server, while it is running. Each file of the log is copied before those that it refers to, because
/// no crash leaves it newer than them.
fn copy(from: &TempDir) -> TempDir {
    let to = TempDir::new().unwrap();
    fs::create_dir(to.path().join("snapshots")).unwrap();
    for folder in ["", "snapshots"] {
        let mut entries = Vec::from_iter(fs::read_dir(from.path().join(folder)).unwrap().map(Result::unwrap));
        entries.sort_by_key(|entry| (entry.file_name() != "log.note", entry.file_name() != "log.wal"));
        for entry in entries {
            if entry.file_type().unwrap().is_file() {
                fs::copy(entry.path(), to.path().join(folder).join(entry.file_name())).unwrap();
            }
        }
    }
    to
}

#[tokio::test]
async fn damaged_or_incomplete_snapshot_from_another_server_is_rejected() {
    let folder = TempDir::new().unwrap();
    let snapshots = Snapshots::open(folder.path(), disk_space::FreeSpace::unlimited()).unwrap();
    let mut bytes = Vec::new();
    let mut reader = Reader::new(new_snapshot(7)).await.unwrap();
    while let Some(part) = reader.next(usize::MAX).await.unwrap() {
        bytes.extend(part);
    }
    let mut damaged = bytes.clone();
    damaged[bytes.len() / 2] ^= 1;
    for sent in [&damaged[..], &bytes[..bytes.len() - 1], &[]] {
        let mut receiver = Receiver::new(&snapshots).await.unwrap();
        receiver.write(sent).await.unwrap();
        let text = receiver.finish().await.err().expect("the snapshot is damaged").to_string();
        assert!(text.starts_with("the snapshot from another server is damaged: "), "{text}");
    }
    drop(Receiver::new(&snapshots).await.unwrap());
    assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 0, "all received parts are deleted");
}

#[tokio::test]
async fn snapshot_is_not_received_if_the_disk_has_too_little_space() {
    let folder = TempDir::new().unwrap();
    let space = disk_space::FreeSpace::simulated(1_000, || 200_000);
    let snapshots = Snapshots::open(folder.path(), space).unwrap();
    let mut receiver = Receiver::new(&snapshots).await.unwrap();
    receiver.write(&[0; 150_000]).await.unwrap();
    assert!(matches!(receiver.write(&[0; 150_000]).await, Err(SnapshotError::NoSpace(_))));
}

/// Servers that do not lead get all their entries from the leader, and must not let their log grow either.
#[tokio::test(start_paused = true)]
async fn follower_compacts_its_log_and_keeps_the_newest_entries() {
    const BYTES_MAX: usize = 64 << 10;
    let disk = SimDisk::new(7);
    let storage = Storage::simulated(&disk, 0);
    let snapshots = storage.snapshots.clone();
    let shutdown = CancellationToken::new();
    let settings = Settings::in_memory(ADDRESS, BYTES_MAX);
    let (raft, task) = Raft::open_with(settings, storage, Arc::new(NoPeers), shutdown.clone()).await.unwrap();
    let (vote, mut written) = (Vote::new_committed(1, FIRST_LEADER), 0);
    for index in 0..1_000u64 {
        let payload =
            EntryPayload::Normal(vec![register_with_output(&format!("node-{}", index % 10), 1_000)]);
        let at = |index| log_id(1, FIRST_LEADER, index);
        let request = AppendEntriesRequest {
            vote,
            prev_log_id: index.checked_sub(1).map(at),
            entries: vec![Entry { log_id: at(index), payload }],
            leader_commit: Some(at(index)),
        };
        assert!(raft.consensus.append_entries(request).await.unwrap().is_success());
        written += raft.log.bytes_between(index..index + 1);
        assert!(raft.log.bytes() < 2 * BYTES_MAX, "entry {index}: the log has {} bytes", raft.log.bytes());
    }
    assert!(written > 10 * BYTES_MAX);
    let end = raft.stats().snapshot.0 + 1;
    let first = raft.log.purged().unwrap().index + 1;
    let (kept, snapshot) = (raft.log.bytes_between(first..end), snapshots.bytes() as usize);
    assert!(
        kept <= snapshot && kept + 2_000 > snapshot,
        "{kept} bytes stay in the log before the end of a snapshot with {snapshot} bytes"
    );
    shutdown.cancel();
    task.await.unwrap();
}
