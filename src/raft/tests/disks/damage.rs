//! Tests that damaged and missing files are detected.

use super::*;
use crate::snapshots::snapshot;

/// Flips random bits in the log. Each log is either rejected, or gives the same catalog because the bit was
/// unused.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn flipped_bits_in_the_log_are_detected() {
    let (disk, folder) = (Simulated::default(), TempDir::new().unwrap());
    let raft = open_on(&disk, &folder, 1 << 20, || u64::MAX).await.unwrap();
    raft.lead().await.unwrap();
    for turn in 0..40 {
        raft.propose(register_with_check(&format!("node-{turn}"), turn), Proposer::Agent)
            .await
            .unwrap()
            .unwrap();
    }
    let before = rows_as_text(&raft.catalog());
    raft.stop().await;
    let (image, mut random, mut refused) = (disk.image(), fastrand::Rng::with_seed(11), 0);
    for _ in 0..150 {
        let mut damaged = image.clone();
        damaged[0][random.usize(..image[0].len())] ^= 1 << random.u8(..8);
        match open_on(&Simulated::from_image(damaged), &folder, 1 << 20, || u64::MAX).await {
            Err(text) => {
                assert!(text.starts_with("simulated"), "the error must name the file: {text}");
                refused += 1;
            }
            Ok(raft) => {
                raft.lead().await.unwrap();
                assert_eq!(rows_as_text(&raft.catalog()), before);
                raft.stop().await;
            }
        }
    }
    assert!(refused > 10, "{refused} of 150 damaged logs were rejected");
}

/// The process was killed, so that only the write-ahead file has the newest entries.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_damaged_record_of_the_write_ahead_file_is_detected() {
    let (disk, folder) = (Simulated::default(), TempDir::new().unwrap());
    let raft = open_on(&disk, &folder, 1 << 20, || u64::MAX).await.unwrap();
    raft.lead().await.unwrap();
    for turn in 0..5 {
        raft.propose(register_with_check(&format!("node-{turn}"), turn), Proposer::Agent)
            .await
            .unwrap()
            .unwrap();
    }
    let (before, image) = (rows_as_text(&raft.catalog()), disk.image());
    disk.cut_power(&mut fastrand::Rng::with_seed(0));
    raft.stop().await;
    let records = image[1].chunks(4096).take_while(|block| block[..4] != [0; 4]).count();
    assert!(records > 5, "{records} records");
    for record in 0..records {
        let mut damaged = image.clone();
        damaged[1][record * 4096 + 20] ^= 1;
        let opened = open_on(&Simulated::from_image(damaged), &folder, 1 << 20, || u64::MAX).await;
        let text = opened.err().expect("a damaged record is rejected");
        assert!(text.starts_with("simulated.wal is damaged: "), "{text}");
    }
    let raft = open_on(&Simulated::from_image(image), &folder, 1 << 20, || u64::MAX).await.unwrap();
    raft.lead().await.unwrap();
    assert_eq!(rows_as_text(&raft.catalog()), before);
    raft.stop().await;
}

/// The copies are those of a running server, in its first run and after a restart.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn database_without_the_other_files_is_rejected_after_a_crash() {
    let folder = TempDir::new().unwrap();
    for node in ["ash", "birch"] {
        let (raft, copy) = (lead(settings(folder.path())).await, TempDir::new().unwrap());
        raft.propose(register_with_check(node, 80), Proposer::Agent).await.unwrap().unwrap();
        fs::copy(folder.path().join("log.redb"), copy.path().join("log.redb")).unwrap();
        let wal = fs::read(folder.path().join("log.wal")).unwrap();
        raft.stop().await;
        for attempt in 0..2 {
            let text = open(settings(copy.path())).await.err().expect("confirmed writes are missing");
            assert!(
                text.contains("log.redb is damaged: its server was not stopped in order"),
                "{attempt}: {text}"
            );
        }
        fs::write(copy.path().join("log.wal"), wal).unwrap();
        let raft = lead(settings(copy.path())).await;
        assert!(raft.catalog().node(node).is_some());
        raft.stop().await;
    }
}

/// If the last transaction is lost, both files look complete. The transaction number in
/// `log.note` detects the loss.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn log_without_its_last_transaction_is_rejected() {
    let (disk, folder) = (Simulated::default(), TempDir::new().unwrap());
    let raft = open_on(&disk, &folder, 1 << 20, || u64::MAX).await.unwrap();
    raft.lead().await.unwrap();
    raft.propose(register_with_check("ash", 80), Proposer::Agent).await.unwrap().unwrap();
    let older = disk.image();
    raft.propose(register_with_check("birch", 80), Proposer::Agent).await.unwrap().unwrap();
    raft.stop().await;
    let Err(text) = open_on(&Simulated::from_image(older), &folder, 1 << 20, || u64::MAX).await else {
        panic!("a confirmed write is lost without an error")
    };
    assert!(text.starts_with("simulated.wal is damaged: transaction "), "{text}");
}

/// Runs a server that writes snapshots, and returns its last catalog. A stopped server may still be writing a snapshot.
/// Therefore it gets its own runtime: dropping the runtime waits until the file is complete.
async fn write_snapshots(settings: Settings, nodes: u16) -> Catalog {
    let write = async move {
        let raft = lead(settings).await;
        for turn in 0..200 {
            raft.propose(register_with_check(&format!("node-{}", turn % nodes), turn), Proposer::Agent)
                .await
                .unwrap()
                .unwrap();
        }
        // Writes do not wait for a snapshot, so the log may still be complete.
        let wait = raft.consensus.wait(Some(START_TIMEOUT));
        wait.metrics(|it| it.purged.is_some(), "the first purge of the log").await.unwrap();
        let catalog = Catalog::clone(&raft.catalog());
        raft.stop().await;
        catalog
    };
    tokio::task::spawn_blocking(|| tokio::runtime::Runtime::new().unwrap().block_on(write)).await.unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn damaged_snapshot_is_rejected_and_incomplete_one_is_deleted() {
    let folder = TempDir::new().unwrap();
    let small = Settings { log_bytes_max: 8 << 10, ..settings(folder.path()) };
    let before = rows_as_text(&write_snapshots(small.clone(), 90).await);
    let paths = fs::read_dir(folder.path().join("snapshots")).unwrap().map(|entry| entry.unwrap().path());
    let path = paths.max().unwrap();
    let (bytes, mut random) = (fs::read(&path).unwrap(), fastrand::Rng::with_seed(5));
    for turn in 0..60 {
        let mut damaged = bytes.clone();
        if turn % 2 == 0 {
            // Skip the lowest byte of the version. A flip there can give another valid version, and does no harm.
            let at = random.usize(..bytes.len());
            damaged[at + usize::from(at == snapshot::MAGIC.len())] ^= 1 << random.u8(..8);
        } else {
            damaged.truncate(random.usize(..bytes.len()));
        }
        fs::write(&path, damaged).unwrap();
        let text = open(small.clone()).await.err().expect("a damaged snapshot is rejected");
        assert!(text.starts_with(&format!("{} is damaged: ", path.display())), "{text}");
    }
    fs::write(&path, &bytes).unwrap();
    let incomplete = path.with_file_name("00000000000000000999-1.tmp");
    fs::write(&incomplete, &bytes[..bytes.len() / 2]).unwrap();
    let raft = lead(small).await;
    assert_eq!(rows_as_text(&raft.catalog()), before);
    assert!(!incomplete.exists());
    raft.stop().await;
}

/// If the log and the snapshot are from different times, confirmed writes may be missing.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn log_and_snapshot_of_different_times_are_rejected() {
    let folder = TempDir::new().unwrap();
    let small = Settings { log_bytes_max: 8 << 10, ..settings(folder.path()) };
    write_snapshots(small.clone(), 9).await;
    let (snapshots, aside) = (folder.path().join("snapshots"), folder.path().join("aside"));
    fs::rename(&snapshots, &aside).unwrap();
    let text = open(small.clone()).await.err().expect("confirmed writes are missing");
    let expected = format!("{} is damaged: the log starts after entry ", folder.path().display());
    assert!(text.starts_with(&expected), "{text}");
    fs::remove_dir_all(&snapshots).unwrap();
    fs::rename(&aside, &snapshots).unwrap();
    fs::remove_file(folder.path().join("log.redb")).unwrap();
    fs::remove_file(folder.path().join("log.note")).unwrap();
    let text = open(small).await.err().expect("confirmed writes after the snapshot are missing");
    let expected = format!("{} is damaged: the snapshot ends at entry ", folder.path().display());
    assert!(text.starts_with(&expected), "{text}");
}
