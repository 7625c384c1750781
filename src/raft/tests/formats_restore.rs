//! Tests that a log of version 10 stays readable, and that each way to end a restore keeps its result.

use std::{fs, path::Path};

use tempfile::TempDir;
use uuid::Uuid;

use super::{
    disks::{lead, register_with_check, settings},
    *,
};
use lictor_catalog::{KvVerb, KvWrite, Restore, RestoreRule, Row, Session, SessionWrite};

/// The keys that are locked between a snapshot and its restore, each with the rule of that restore.
const RESTORES: [(&str, Option<RestoreRule>); 3] = [
    ("lost", None),
    ("delayed", Some(RestoreRule::Whole)),
    ("held", Some(RestoreRule::Written { is_secondary: false })),
];

/// If the file is missing, this test writes it and fails.
#[tokio::test]
async fn log_with_each_kind_of_restore_is_readable() {
    let sample = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/formats/v10/raft/log.redb");
    let folder = TempDir::new().unwrap();
    let log = folder.path().join("log.redb");
    if !sample.exists() {
        write_log(folder.path()).await;
        fs::create_dir_all(sample.parent().unwrap()).unwrap();
        fs::copy(&log, &sample).unwrap();
        panic!("{} was missing and has been written; check it and commit it", sample.display());
    }
    fs::copy(&sample, &log).unwrap();
    let raft = lead(settings(folder.path())).await;
    let catalog = raft.catalog();
    let locks = catalog.entries_under(b"").map(|entry| (&*entry.key, entry.session));
    assert_eq!(Vec::from_iter(locks), [(&b"held"[..], Some(Uuid::from_u128(3)))]);
    assert_eq!(Vec::from_iter(catalog.lock_delays().map(|(key, _)| &**key)), [b"delayed"]);
    raft.stop().await;
}

async fn write_log(folder: &Path) {
    let raft = lead(settings(folder)).await;
    raft.propose(register_with_check("oak", 1), Proposer::Agent).await.unwrap().unwrap();
    for ((key, rule), id) in RESTORES.into_iter().zip((1..).map(Uuid::from_u128)) {
        let saved: Arc<[Row]> = raft.catalog().rows().collect();
        let rows = saved.len() as u64;
        let session = Session { id, node: "oak".into(), lock_delay: 9, ..Session::default() };
        let commands = [
            Command::Session(SessionWrite::Create(session.into())),
            Command::Kv(KvWrite { verb: KvVerb::Lock(id), key: key.into(), ..KvWrite::default() }),
            Command::Kv(KvWrite { key: "later".into(), ..KvWrite::default() }),
            Command::Restore(Restore::Begin { id }),
            Command::Restore(Restore::Rows { id, rows: saved }),
            Command::Restore(rule.map_or(Restore::End { id, rows }, |rule| Restore::EndWith {
                id,
                rows,
                rule,
            })),
        ];
        for command in commands {
            raft.propose(command, Proposer::Agent).await.unwrap().unwrap();
        }
    }
    raft.stop().await;
}
