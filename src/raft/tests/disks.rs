//! Tests of the log and the snapshots on real and simulated disks. Confirmed writes survive every failure.

mod damage;

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
    sync::atomic::{AtomicU64, Ordering},
};

use openraft::EntryPayload;
use tempfile::TempDir;

use super::{
    simulated::{Image, Simulated},
    *,
};
use crate::storage::{disk, wal};
use lictor_catalog::{Row, Status};

pub(super) fn settings(folder: &Path) -> Settings {
    Settings { folder: Some(folder.into()), ..Settings::in_memory(ADDRESS, 1 << 20) }
}

/// Opens a server with a log in real files.
async fn open(settings: Settings) -> Result<TestServer, String> {
    let shutdown = CancellationToken::new();
    let (raft, task) = Raft::open(settings, Arc::new(NoPeers), shutdown.clone()).await?;
    Ok(TestServer { raft, task, shutdown })
}

pub(super) async fn lead(settings: Settings) -> TestServer {
    let started = open(settings).await.unwrap();
    started.lead().await.unwrap();
    started
}

/// Opens a server with its log on a simulated disk, its snapshots in `folder`, and `free` as the free disk
/// space.
async fn open_on(
    disk: &Simulated,
    folder: &TempDir,
    log_bytes_max: usize,
    free: impl Fn() -> u64 + Send + Sync + 'static,
) -> Result<TestServer, String> {
    let shutdown = CancellationToken::new();
    let path = PathBuf::from("simulated");
    let (disk, found) =
        disk::Disk::open_with(disk.open_files(), path, folder.path()).map_err(|error| error.to_string())?;
    let space = disk_space::FreeSpace::simulated(1_000, free);
    let snapshots = snapshot_store::Snapshots::open(&folder.path().join("snapshots"), space.clone())
        .map_err(|error| error.to_string())?;
    let storage = Storage {
        log: log::Log::on_disk(disk, found),
        snapshots,
        space,
        folder: folder.path().to_path_buf(),
    };
    let settings = Settings { log_bytes_max, ..settings(folder.path()) };
    let (raft, task) = Raft::open_with(settings, storage, Arc::new(NoPeers), shutdown.clone()).await?;
    Ok(TestServer { raft, task, shutdown })
}

/// Returns all rows of a catalog as text, for comparisons.
fn rows_as_text(catalog: &Catalog) -> Vec<String> {
    catalog.assert_consistent();
    catalog.rows().map(|row: Row| serde_json::to_string(&row).unwrap()).collect()
}

/// Registers a service with a check on a node. Both contain the port, so that a partial write would be
/// visible.
pub(super) fn register_with_check(node: &str, port: u16) -> Command {
    let service = Service { name: "web".into(), port, ..Service::default() };
    let check = Check {
        id: "c".into(),
        service_id: "web".into(),
        status: Status::Passing,
        output: port.to_string().into(),
        ..Check::default()
    };
    Command::Register(Box::new(Register {
        service: Some(service),
        checks: vec![check],
        ..registration(node)
    }))
}

#[tokio::test]
async fn restarted_server_has_the_same_catalog() {
    let folder = TempDir::new().unwrap();
    let raft = lead(settings(folder.path())).await;
    for turn in 0..50 {
        raft.propose(register_with_check(&format!("node-{}", turn % 7), turn), Proposer::Agent)
            .await
            .unwrap()
            .unwrap();
    }
    let before = rows_as_text(&raft.catalog());
    let term = raft.consensus.metrics().borrow().current_term;
    raft.stop().await;

    let raft = open(settings(folder.path())).await.unwrap();
    assert!(!raft.fresh().load(Ordering::Relaxed), "the server does not lead yet");
    assert!(!raft.is_leader());
    raft.lead().await.unwrap();
    assert!(raft.fresh().load(Ordering::Relaxed));
    assert_eq!(rows_as_text(&raft.catalog()), before);
    let metrics = raft.consensus.metrics().borrow().clone();
    assert!(metrics.current_term > term, "the restarted leader is elected in a new term");
    let write = |term| raft.propose(register_with_check("node-1", 999), Proposer::Leader { term });
    assert_eq!(write(term).await, Err(ProposeError::NoLeader), "the command is of the former term");
    let reply = write(metrics.current_term).await.unwrap().unwrap();
    assert_eq!(reply.index, 51, "indexes continue after a restart");
    raft.stop().await;
}

#[tokio::test]
async fn other_users_cannot_read_the_stored_catalog() {
    let folder = TempDir::new().unwrap();
    let raft = folder.path().join("raft");
    fs::create_dir(&raft).unwrap();
    let server = lead(settings(&raft)).await;
    let mode = std::os::unix::fs::PermissionsExt::mode(&fs::metadata(&raft).unwrap().permissions());
    assert_eq!(mode & 0o777, 0o700);
    server.stop().await;
}

/// Otherwise `operator raft recover` with sudo would leave a file that the server cannot open.
#[test]
fn files_that_root_adds_to_the_log_belong_to_the_owner_of_its_folder() {
    use std::os::unix::fs::{MetadataExt, chown};
    let folder = TempDir::new().unwrap();
    if chown(folder.path(), Some(1234), None).is_err() {
        return eprintln!("SKIPPED: only root can give a folder to another user");
    }
    let _log = crate::storage::disk::Disk::open(folder.path()).unwrap();
    assert_eq!(fs::metadata(folder.path().join("log.wal")).unwrap().uid(), 1234);
}

#[tokio::test]
async fn server_keeps_its_id_as_long_as_its_log() {
    let folder = TempDir::new().unwrap();
    let id_after_start = async || {
        let raft = lead(settings(folder.path())).await;
        let id = raft.id();
        raft.stop().await;
        id
    };
    let id = id_after_start().await;
    assert_eq!(id_after_start().await, id);
    fs::remove_dir_all(folder.path()).unwrap();
    assert_ne!(id_after_start().await, id, "a server that lost its log has a new ID");
}

/// openraft's own tests for implementations of its storage traits, with a log on disk.
#[test]
#[cfg_attr(debug_assertions, ignore = "it needs the optimization of the second tier")]
fn disk_storage_passes_the_openraft_tests() {
    struct OnDisk;
    impl StoreBuilder<Types, log::Log, state_machine::StateMachine, TempDir> for OnDisk {
        async fn build(&self) -> Result<(TempDir, log::Log, state_machine::StateMachine), StorageError<u64>> {
            let folder = TempDir::new().unwrap();
            let storage =
                Storage::open(folder.path().to_path_buf(), 0).expect("an empty folder can be opened");
            let machine = storage.state_machine(Published::default(), Arc::default()).await;
            Ok((folder, storage.log, machine.expect("an empty folder has no damaged snapshot")))
        }
    }
    Suite::test_all(OnDisk).unwrap();
}

/// The log is truncated after snapshots, and the catalog is restored from both.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[cfg_attr(debug_assertions, ignore = "it needs the optimization of the second tier")]
async fn disk_usage_is_bounded() {
    const BYTES_MAX: usize = 64 << 10;
    let folder = TempDir::new().unwrap();
    let bounded = Settings { log_bytes_max: BYTES_MAX, ..settings(folder.path()) };
    let raft = lead(bounded.clone()).await;
    let (mut written, mut most) = (0, 0);
    for turn in 0..2_000 {
        let command = register_with_output(&format!("node-{}", turn % 3), 1_000 + turn);
        written += bytes_of(&command);
        raft.propose(command, Proposer::Agent).await.unwrap().unwrap();
        if turn % 100 == 0 {
            most = most.max(bytes_of_folder(folder.path()));
            // Writes do not wait for a snapshot, so on a busy disk the log would grow for as long as one takes.
            let (last, wait) = (last_log_index(&raft), raft.consensus.wait(Some(START_TIMEOUT)));
            wait.metrics(|it| last < it.purged.map_or(0, |at| at.index) + 100, "a short log").await.unwrap();
        }
    }
    assert!(written > 3 << 20 && most < 2 << 20, "{most} bytes on disk for {written} written");
    let before = rows_as_text(&raft.catalog());
    raft.stop().await;
    let snapshots = fs::read_dir(folder.path().join("snapshots")).unwrap().count();
    // The server may have stopped between saving a snapshot and deleting the former one.
    assert!((1..=2).contains(&snapshots), "old snapshots are deleted: {snapshots}");
    let raft = lead(bounded).await;
    assert_eq!(rows_as_text(&raft.catalog()), before);
    raft.stop().await;
}

fn bytes_of_folder(folder: &Path) -> u64 {
    let entries = fs::read_dir(folder).unwrap().map(|entry| entry.unwrap());
    entries
        .map(|entry| match entry.metadata() {
            Ok(metadata) if metadata.is_dir() => bytes_of_folder(&entry.path()),
            Ok(metadata) => metadata.len(),
            // The file was deleted after the folder was listed.
            Err(_) => 0,
        })
        .sum()
}

/// Cuts the power at a random moment while clients write, and restarts on the same disk, for several rounds.
/// No confirmed write is lost, and none is applied in part.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[cfg_attr(debug_assertions, ignore = "it needs the optimization of the second tier")]
async fn confirmed_writes_survive_a_power_cut() {
    for seed in 0..4 {
        let mut random = fastrand::Rng::with_seed(seed);
        let folder = TempDir::new().unwrap();
        let mut image = Image::default();
        let mut acknowledged: BTreeMap<String, u16> = BTreeMap::new();
        for round in 0..8u16 {
            let disk = Simulated::from_image(std::mem::take(&mut image));
            let log_bytes_max = if round % 2 == 0 { 16 << 10 } else { 1 << 20 };
            let raft = open_on(&disk, &folder, log_bytes_max, || u64::MAX).await.unwrap();
            raft.lead().await.unwrap();
            check(&raft.catalog(), &acknowledged, seed, round);
            let mut writers = tokio::task::JoinSet::new();
            for writer in 0..8 {
                let (raft, mut random) = (raft.raft.clone(), random.fork());
                writers.spawn(async move {
                    let mut done = Vec::new();
                    for turn in 0..200u16 {
                        let node = format!("node-{writer}-{}", random.u8(..5));
                        let port = round * 1_000 + turn;
                        match raft.propose(register_with_check(&node, port), Proposer::Agent).await {
                            Ok(reply) => done.push((node, reply.map(|_| port).unwrap())),
                            Err(_) => break,
                        }
                    }
                    done
                });
            }
            let syncs = disk.syncs() + random.u64(3..100);
            while disk.syncs() < syncs && !writers.is_empty() {
                tokio::task::yield_now().await;
            }
            image = disk.cut_power(&mut random);
            while let Some(done) = writers.join_next().await {
                acknowledged.extend(done.unwrap());
            }
            assert!(raft.failed().await.contains("the power is off"));
            raft.stop().await;
        }
        assert!(!acknowledged.is_empty());
    }
}

/// Checks that each node has its last confirmed registration or a later one, and that no registration is
/// incomplete.
fn check(catalog: &Catalog, acknowledged: &BTreeMap<String, u16>, seed: u64, round: u16) {
    catalog.assert_consistent();
    for (node, port) in acknowledged {
        let home = catalog.node(node);
        let found = home.and_then(|home| home.instance("web")).map(|instance| instance.service.port);
        assert!(
            found >= Some(*port),
            "seed {seed}, round {round}: {node} has port {found:?}, but {port} was confirmed"
        );
    }
    for home in catalog.nodes() {
        let instance = home.instance("web").expect("a node is registered with its service");
        assert_eq!(
            *instance.checks[0].output,
            *instance.service.port.to_string(),
            "a registration was applied in part"
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failed_sync_stops_all_writes() {
    let (disk, folder) = (Simulated::default(), TempDir::new().unwrap());
    let raft = open_on(&disk, &folder, 1 << 20, || u64::MAX).await.unwrap();
    raft.lead().await.unwrap();
    raft.propose(register_with_check("ash", 80), Proposer::Agent).await.unwrap().unwrap();
    let image = disk.image();
    disk.refuse_syncs_after(0);
    assert_eq!(
        raft.propose(register_with_check("birch", 80), Proposer::Agent).await,
        Err(ProposeError::Unknown)
    );
    let reason = raft.failed().await;
    assert!(
        reason.starts_with("the log cannot be written: ") && reason.contains("refuses to sync"),
        "{reason}"
    );
    let syncs = disk.syncs();
    assert!(
        raft.propose(register_with_check("cedar", 80), Proposer::Agent).await.is_err(),
        "writes fail after a failed sync"
    );
    assert_eq!(disk.syncs(), syncs);
    assert!(raft.catalog().node("ash").is_some(), "the catalog is still readable");
    raft.stop().await;

    let raft = open_on(&Simulated::from_image(image), &folder, 1 << 20, || u64::MAX).await.unwrap();
    raft.lead().await.unwrap();
    assert!(raft.catalog().node("ash").is_some());
    raft.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn slow_disk_delays_only_writes() {
    let (disk, folder) = (Simulated::default(), TempDir::new().unwrap());
    let raft = open_on(&disk, &folder, 1 << 20, || u64::MAX).await.unwrap();
    raft.lead().await.unwrap();
    raft.propose(register_with_check("ash", 80), Proposer::Agent).await.unwrap().unwrap();
    disk.hold_syncs(true);
    let mut writers = tokio::task::JoinSet::new();
    for writer in 0..100 {
        let raft = raft.raft.clone();
        writers.spawn(async move {
            raft.propose(register_with_check(&format!("n{writer}"), 80), Proposer::Agent)
                .await
                .unwrap()
                .unwrap()
        });
    }
    tokio::task::yield_now().await;
    assert_eq!(raft.catalog().node_count(), 1, "commands are applied only when they are durable");
    let syncs = disk.syncs();
    disk.hold_syncs(false);
    writers.join_all().await;
    assert_eq!(raft.catalog().node_count(), 101);
    assert!(
        disk.syncs() - syncs < 50,
        "waiting commands must share transactions, but there were {} syncs",
        disk.syncs() - syncs
    );
    raft.stop().await;
}

#[tokio::test]
async fn write_to_a_hanging_disk_times_out() {
    let (disk, folder) = (Simulated::default(), TempDir::new().unwrap());
    let raft = open_on(&disk, &folder, 1 << 20, || u64::MAX).await.unwrap();
    raft.lead().await.unwrap();
    raft.propose(register_with_check("ash", 80), Proposer::Agent).await.unwrap().unwrap();
    disk.hold_syncs(true);
    tokio::time::pause();
    let result = tokio::time::timeout(
        Duration::from_secs(3_600),
        raft.propose(register_with_check("birch", 80), Proposer::Agent),
    )
    .await;
    tokio::time::resume();
    let is_visible = raft.catalog().node("birch").is_some();
    disk.hold_syncs(false);
    assert_eq!((result, is_visible), (Ok(Err(ProposeError::Late)), false));
    raft.propose(register_with_check("cedar", 80), Proposer::Agent).await.unwrap().unwrap();
    assert!(raft.catalog().node("birch").is_some(), "a write that timed out may still happen");
    raft.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn writes_are_rejected_while_the_disk_is_full() {
    let (disk, folder, free) =
        (Simulated::default(), TempDir::new().unwrap(), Arc::new(AtomicU64::new(u64::MAX)));
    let seen = free.clone();
    let raft = open_on(&disk, &folder, 1 << 20, move || seen.load(Ordering::Relaxed)).await.unwrap();
    raft.lead().await.unwrap();
    raft.propose(register_with_check("ash", 80), Proposer::Agent).await.unwrap().unwrap();
    let syncs = disk.syncs();
    free.store(999, Ordering::Relaxed);
    for _ in 0..3 {
        assert_eq!(
            raft.propose(register_with_check("birch", 80), Proposer::Agent).await,
            Err(ProposeError::DiskFull)
        );
    }
    assert_eq!(
        (raft.counters().refused(ProposeError::DiskFull).get(), disk.syncs()),
        (3, syncs),
        "rejected commands are not written"
    );
    assert!(raft.catalog().node("ash").is_some());
    free.store(1_000, Ordering::Relaxed);
    raft.propose(register_with_check("birch", 80), Proposer::Agent).await.unwrap().unwrap();
    raft.stop().await;
}

/// If the disk becomes full in spite of the check for free space, the process must exit without losing a
/// write.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn confirmed_writes_survive_a_disk_that_becomes_full() {
    let (disk, folder) = (Simulated::default(), TempDir::new().unwrap());
    let raft = open_on(&disk, &folder, 1 << 30, || u64::MAX).await.unwrap();
    raft.lead().await.unwrap();
    disk.leave_free(256 << 10);
    let mut acknowledged = Vec::new();
    for turn in 0.. {
        match raft.propose(register_with_output(&format!("n{turn}"), 4_000), Proposer::Agent).await {
            Ok(reply) => acknowledged.push((turn, reply.unwrap().index)),
            Err(error) => {
                assert_eq!(error, ProposeError::Unknown);
                break;
            }
        }
    }
    assert!(acknowledged.len() > 10);
    assert!(raft.failed().await.starts_with("the log cannot be written: "));
    raft.stop().await;
    let raft = open_on(&Simulated::from_image(disk.image()), &folder, 1 << 30, || u64::MAX).await.unwrap();
    raft.lead().await.unwrap();
    let catalog = raft.catalog();
    assert!(acknowledged.iter().all(|(turn, _)| catalog.node(&format!("n{turn}")).is_some()));
    raft.stop().await;
}

/// Earlier versions read only the database.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn database_is_complete_after_an_orderly_stop() {
    let folder = TempDir::new().unwrap();
    let raft = lead(settings(folder.path())).await;
    raft.propose(register_with_check("ash", 80), Proposer::Agent).await.unwrap().unwrap();
    raft.stop().await;
    ["log.wal", "log.note"].iter().for_each(|name| fs::remove_file(folder.path().join(name)).unwrap());
    let raft = lead(settings(folder.path())).await;
    assert!(raft.catalog().node("ash").is_some());
    raft.stop().await;
}

/// The power fails during each sync in turn, including those of the transactions that empty the write-ahead file.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn confirmed_writes_survive_a_power_cut_during_each_sync() {
    for syncs in 0..12 {
        let (disk, folder) = (Simulated::default(), TempDir::new().unwrap());
        let raft = open_on(&disk, &folder, 1 << 30, || u64::MAX).await.unwrap();
        raft.lead().await.unwrap();
        disk.refuse_syncs_after(syncs);
        let mut confirmed = 0;
        while raft
            .propose(register_with_output(&format!("n{confirmed}"), 50 << 10), Proposer::Agent)
            .await
            .is_ok()
        {
            confirmed += 1;
        }
        let image = disk.cut_power(&mut fastrand::Rng::with_seed(syncs));
        raft.stop().await;
        let raft = open_on(&Simulated::from_image(image), &folder, 1 << 30, || u64::MAX).await.unwrap();
        raft.lead().await.unwrap();
        let catalog = raft.catalog();
        assert!((0..confirmed).all(|turn| catalog.node(&format!("n{turn}")).is_some()), "{syncs} syncs");
        raft.stop().await;
    }
}

/// The commands have filled their part of the write-ahead file.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn election_does_not_write_to_the_database() {
    let (disk, folder) = (Simulated::default(), TempDir::new().unwrap());
    let raft = open_on(&disk, &folder, 1 << 30, || u64::MAX).await.unwrap();
    raft.lead().await.unwrap();
    while disk.image()[1][wal::COMMAND_BYTES_MAX - 4096..][..4] == [0; 4] {
        raft.propose(register("ash", 80), Proposer::Agent).await.unwrap().unwrap();
    }
    let disk = Simulated::from_image(disk.cut_power(&mut fastrand::Rng::with_seed(0)));
    raft.stop().await;
    let raft = open_on(&disk, &folder, 1 << 30, || u64::MAX).await.unwrap();
    raft.lead().await.unwrap();
    let is_in_wal = disk.image()[1][wal::COMMAND_BYTES_MAX + 4096..][..4] != [0; 4];
    assert!(is_in_wal && raft.catalog().node("ash").is_some());
    raft.stop().await;
}

#[tokio::test]
async fn last_committed_entry_is_saved_when_the_log_is_closed() {
    let folder = TempDir::new().unwrap();
    let committed = Some(openraft::testing::log_id(1, 0, 7));
    let (disk, _) = disk::Disk::open(folder.path()).unwrap();
    disk.save_committed(committed);
    disk.close().await;
    let (_disk, found) = disk::Disk::open(folder.path()).unwrap();
    assert_eq!(found.committed, committed);
}

/// There is no limit on the size of a node, so snapshots must work with any size.
#[tokio::test]
#[cfg_attr(debug_assertions, ignore = "it needs the optimization of the second tier")]
async fn snapshot_can_contain_a_very_large_node() {
    let folder = TempDir::new().unwrap();
    let mut catalog = Catalog::default();
    for turn in 0..17 {
        let check =
            Check { id: turn.to_string().into(), output: "x".repeat(4 << 20).into(), ..Check::default() };
        let command = Command::Register(Box::new(Register { checks: vec![check], ..registration("ash") }));
        catalog.apply(command).0.unwrap();
    }
    let space = disk_space::FreeSpace::unlimited();
    let snapshots = snapshot_store::Snapshots::open(folder.path(), space).unwrap();
    snapshots.save(&openraft::SnapshotMeta::default(), &catalog).await.unwrap();
    let newest = snapshots.newest().await.unwrap().unwrap();
    let read = newest.snapshot.into_catalog().await.unwrap();
    assert!(rows_as_text(&read) == rows_as_text(&catalog));
}

/// The log still contains everything, so the server continues, and tries again later.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn server_continues_if_a_snapshot_cannot_be_written() {
    let folder = TempDir::new().unwrap();
    let small = Settings { log_bytes_max: 8 << 10, ..settings(folder.path()) };
    let snapshots = folder.path().join("snapshots");
    let raft = lead(small.clone()).await;
    fs::remove_dir(&snapshots).unwrap();
    fs::write(&snapshots, "in the way").unwrap();
    for turn in 0..200 {
        raft.propose(register_with_check(&format!("node-{}", turn % 9), turn), Proposer::Agent)
            .await
            .unwrap()
            .unwrap();
    }
    assert!(raft.stats().log_bytes > 16 << 10, "the log is not truncated");
    fs::remove_file(&snapshots).unwrap();
    fs::create_dir(&snapshots).unwrap();
    let most = 8 * raft.stats().log_bytes;
    let (mut written, mut turn) = (0, 0);
    while fs::read_dir(&snapshots).unwrap().count() == 0 {
        let command = register_with_check(&format!("node-{}", turn % 9), 1_000 + turn);
        written += bytes_of(&command);
        raft.propose(command, Proposer::Agent).await.unwrap().unwrap();
        turn += 1;
        assert!(written < most, "no new snapshot was attempted");
    }
    let before = rows_as_text(&raft.catalog());
    raft.stop().await;
    let raft = lead(small).await;
    assert_eq!(rows_as_text(&raft.catalog()), before);
    raft.stop().await;
}

/// An incomplete snapshot would waste disk space.
#[tokio::test]
async fn failed_snapshot_leaves_no_file() {
    let folder = TempDir::new().unwrap();
    let space = disk_space::FreeSpace::unlimited();
    let snapshots = snapshot_store::Snapshots::open(folder.path(), space).unwrap();
    // A directory with the name of the new snapshot makes the rename fail.
    fs::create_dir(folder.path().join("00000000000000000000-0.snapshot")).unwrap();
    let failed = snapshots.save(&openraft::SnapshotMeta::default(), &Catalog::default()).await;
    assert!(failed.is_err());
    assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 1);
}

/// A leader that restarts must win a new election before it leads again.
#[tokio::test]
async fn restarted_leader_must_be_elected_again() {
    let folder = TempDir::new().unwrap();
    let raft = lead(settings(folder.path())).await;
    let won = raft.consensus.metrics().borrow().vote;
    assert!(won.committed);
    raft.stop().await;
    let Storage { mut log, .. } = Storage::open(folder.path().to_path_buf(), 0).unwrap();
    let saved = openraft::storage::RaftLogStorage::read_vote(&mut log).await.unwrap().unwrap();
    assert_eq!((saved.leader_id, saved.committed), (won.leader_id, false));
}

/// While the lease of the leader is valid, its followers must not vote for another server. Otherwise the leader
/// could still return values that were overwritten.
#[tokio::test]
async fn restarted_follower_keeps_its_promise_to_the_leader() {
    use openraft::{Vote, storage::RaftLogStorage};
    let folder = TempDir::new().unwrap();
    let Storage { mut log, .. } = Storage::open(folder.path().to_path_buf(), 0).unwrap();
    let other = log.id() ^ 1;
    for vote in [Vote::new_committed(3, other), Vote::new(4, other)] {
        log.save_vote(&vote).await.unwrap();
        log.close().await;
        Storage { log, .. } = Storage::open(folder.path().to_path_buf(), 0).unwrap();
        assert_eq!(log.read_vote().await.unwrap(), Some(vote));
    }
}

#[tokio::test]
async fn entries_for_other_servers_are_read_in_small_parts() {
    use openraft::{RaftLogReader, storage::RaftLogStorageExt};
    let folder = TempDir::new().unwrap();
    for mut log in [log::Log::in_memory(), Storage::open(folder.path().to_path_buf(), 0).unwrap().log] {
        // Sizes of the entries in KiB.
        let entries = [10, 600, 300, 200, 2_000, 10, 10].into_iter().enumerate().map(|(index, kib)| {
            let payload = EntryPayload::Normal(vec![register_with_output("ash", kib << 10)]);
            openraft::Entry { log_id: openraft::testing::log_id(1, 0, index as u64), payload }
        });
        log.blocking_append(entries).await.unwrap();
        let mut lengths = Vec::new();
        let mut start = 0;
        while start < 7 {
            let part = log.limited_get_log_entries(start, 7).await.unwrap();
            assert_eq!(part[0].log_id.index, start);
            lengths.push(part.len());
            start += part.len() as u64;
        }
        assert_eq!(lengths, [3, 1, 1, 2], "parts have at most 1 MiB, or a single entry");
        assert_eq!(log.limited_get_log_entries(1, 2).await.unwrap().len(), 1);
    }
}

/// The other voter is lost, so this server cannot lead before the recovery.
#[tokio::test]
async fn recovered_server_is_the_only_voter() {
    let folder = TempDir::new().unwrap();
    let raft = lead(settings(folder.path())).await;
    for port in 0..20 {
        raft.propose(register("ash", port), Proposer::Agent).await.unwrap().unwrap();
    }
    let lost = Peer { address: ([10, 0, 0, 9], 8300).into(), ..Peer::default() };
    raft.change_configuration(Change::AddLearner(9, lost), None).await.unwrap();
    // This never returns, because the other voter does not confirm it.
    let promoted = raft.change_configuration(Change::Promote(9), None);
    let _unconfirmed = timeout(Duration::from_millis(100), promoted).await;
    let (before, index) = (rows_as_text(&raft.catalog()), raft.catalog().index());
    let id = raft.id();
    raft.stop().await;

    let recovery = Recovery::open(folder.path().to_path_buf()).await.unwrap();
    assert_eq!(recovery.servers.len(), 2);
    assert_eq!(rows_as_text(&recovery.catalog), before);
    recovery.make_only_voter(Peer::default()).await.unwrap();
    let raft = lead(settings(folder.path())).await;
    let voters: Vec<ServerId> = raft.servers().into_iter().map(|server| server.id).collect();
    // The first row has the indexes.
    assert_eq!((voters, &rows_as_text(&raft.catalog())[1..]), (vec![id], &before[1..]));
    assert!(raft.catalog().index() > index + 1_000_000, "followers of the catalog notice the recovery");
    raft.propose(register("ash", 99), Proposer::Agent).await.unwrap().unwrap();
    raft.stop().await;
}
