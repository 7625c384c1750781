//! Tests of the saved files, including interrupted writes. `tests/cluster/restart.rs` restarts real agents.

use std::{
    fs,
    path::{Path, PathBuf},
    sync::Arc,
};

use tempfile::TempDir;

use super::{
    Store, file_format,
    registrations::{Files, RegistrationFiles},
    ttl_journal::{self, TtlJournal, TtlState, TtlStates},
};
use crate::registry::{
    Local, TagsWritten,
    change::Change,
    persisted::{PersistedEntry, RegisteredService},
};
use lictor_catalog::{Proxy, Secret, Service, Status, fold, syntax::DurationText};
use lictor_check::{CheckSpec, ServiceSpec};

fn files_of(folder: &TempDir, part: &str) -> Vec<PathBuf> {
    let entries = fs::read_dir(folder.path().join(part)).into_iter().flatten();
    let mut files: Vec<_> = entries.map(|entry| entry.unwrap().path()).collect();
    files.sort();
    files
}

fn secs(secs: i64) -> Option<DurationText> {
    Some(DurationText { nanos: secs * 1_000_000_000, text: format!("{secs}s") })
}

fn ttl(id: &str) -> CheckSpec {
    CheckSpec { id: Some(id.into()), ttl: secs(30), ..CheckSpec::default() }
}

fn register(name: &str, port: i64, checks: &[&str]) -> Change {
    let checks = checks.iter().map(|id| ttl(id)).collect();
    let spec = ServiceSpec { name: Some(name.into()), port: Some(port), checks, ..ServiceSpec::default() };
    Change::RegisterService { definition: spec.build().unwrap(), replace_checks: false }
}

fn maintain(service: Option<&str>) -> Change {
    Change::Maintain { service: service.map(str::to_string), reason: "why \"so\"\n".into() }
}

/// Returns registrations with an entry of each kind.
fn registered() -> Local {
    let mut local = Local::default();
    let disk = CheckSpec { tcp: Some("a:1".into()), interval: secs(5), ttl: None, ..ttl("Disk") };
    for change in [
        register("web", 80, &["c1", "c2"]),
        Change::RegisterCheck(disk.build().unwrap()),
        maintain(Some("web")),
        maintain(None),
    ] {
        local.apply(change).unwrap();
    }
    local
}

fn saved_entries(local: &Local) -> Vec<PersistedEntry> {
    let services = local.services().filter_map(|(id, _)| local.service_entry(id));
    services.chain(local.checks().filter_map(|(id, _)| local.check_entry(id))).collect()
}

fn changed_files(local: &mut Local) -> Files {
    let unsaved = local.take_unsaved();
    super::files_of(local, &unsaved)
}

#[test]
fn saved_entries_can_be_read() {
    let all = saved_entries(&registered());
    assert!(matches!(&all[..], [
        PersistedEntry::Service { id, .. },
        PersistedEntry::Maintenance(_),
        PersistedEntry::Check(check),
    ] if (&**id, &*check.id) == ("web", "Disk")));
    for entry in all {
        assert_eq!(file_format::decode(&file_format::encode(&entry, 7)), Ok((7, entry)));
    }
}

#[test]
fn any_changed_byte_is_detected() {
    for entry in saved_entries(&registered()) {
        let bytes = file_format::encode(&entry, 12);
        for length in 0..bytes.len() {
            assert!(file_format::decode(&bytes[..length]).is_err(), "cut at {length}");
        }
        for at in 0..bytes.len() {
            let mut changed = bytes.clone();
            changed[at] ^= 1;
            assert!(file_format::decode(&changed).is_err(), "changed at {at}");
        }
    }
}

#[test]
fn errors_describe_what_is_wrong_with_a_file() {
    let signed = |head: &str, json: &str| file_format::with_checksum(head, json);
    for (bytes, expected) in [
        (b"".to_vec(), "it was not written by lictor"),
        (br#"{"Token":"","Service":{}}"#.to_vec(), "it was not written by lictor"),
        (signed("lictor session 1 1", "{}"), "it was not written by lictor"),
        (signed("lictor service 0 1", "{}"), "it was not written by lictor"),
        (signed("lictor service 9 of another shape", "{}"), "it has format version 9"),
        (b"lictor service 1 1 0000\n{}".to_vec(), "its checksum is wrong"),
    ] {
        let error = file_format::decode(&bytes).unwrap_err();
        assert!(error.starts_with(expected), "{error}");
    }
    for (kind, json, expected) in [
        ("check", "{}", "missing field `check`"),
        ("check", r#"{"check":{"id":"c"}}"#, "TTL must be > 0 for TTL checks"),
        ("check", r#"{"check":{"id":"c","service_id":"s","ttl":{"nanos":9,"text":""}}}"#, "has a service"),
        ("maintenance", r#"{"reason":5}"#, "invalid type"),
        ("service", "{}", "the service IDs in the file differ"),
        ("service", r#"{"id":"a","service":{"id":"b","name":"b"}}"#, "the service IDs in the file differ"),
        (
            "service",
            r#"{"id":"a","checks":[{"id":"c","ttl":{"nanos":9,"text":""}}]}"#,
            "the service IDs in the file differ",
        ),
    ] {
        let error = file_format::decode(&signed(&format!("lictor {kind} 1 1"), json)).unwrap_err();
        assert!(
            error.starts_with("its contents are invalid: ") && error.contains(expected),
            "{json}: {error}"
        );
    }
}

/// Files of each released version must stay readable. If this test fails, the meaning of a stored field has
/// changed.
#[test]
fn files_of_version_1_are_read() {
    let formats = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/formats/v1");
    let local = registered();
    for (file, entry) in [
        ("service", local.service_entry(&"web".into())),
        ("check", local.check_entry(&"disk".into())),
        ("maintenance", local.check_entry(&"_node_maintenance".into())),
    ] {
        let path = formats.join(file);
        write_where_asked(&path, &file_format::encode(entry.as_ref().unwrap(), 3));
        let read = file_format::decode(&fs::read(&path).unwrap());
        assert_eq!(read, Ok((3, entry.unwrap())), "{file}");
    }
    let every_check = formats.join("service-every-check");
    write_where_asked(&every_check, &file_format::encode(&service_with_all_fields(), 4));
    assert_eq!(file_format::decode(&fs::read(&every_check).unwrap()), Ok((4, service_with_all_fields())));
    let journal = formats.join("states");
    let bytes = format!("lictor states 1\n{}", ttl_journal::encode(&example_states()));
    write_where_asked(&journal, bytes.as_bytes());
    assert_eq!(fs::read_to_string(&journal).unwrap(), bytes);
    assert_eq!(read_states(bytes.as_bytes()), (example_states(), Ok(())));
    let node_id = formats.join("node-id");
    write_where_asked(&node_id, b"7b1f0d3e-52c4-4a0c-9a53-6f1f4b0f9a11");
    let data = TempDir::new().unwrap();
    fs::copy(node_id, data.path().join("node-id")).unwrap();
    let id = super::node_id(Some(data.path()), None).unwrap();
    assert_eq!(id.to_string(), "7b1f0d3e-52c4-4a0c-9a53-6f1f4b0f9a11");
}

/// Writes the file if `LICTOR_WRITE_FORMATS` is set. Use this only for a new format version.
fn write_where_asked(path: &Path, bytes: &[u8]) {
    if std::env::var_os("LICTOR_WRITE_FORMATS").is_some() {
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, bytes).unwrap();
    }
}

#[test]
fn proxy_settings_are_saved() {
    let proxy = Proxy { destination: "db".into(), json: r#"{"Config":{"a":null}}"#.into() };
    let service = Service {
        id: "p".into(),
        name: "p".into(),
        proxy: Some(Arc::new(proxy)),
        connect_native: true,
        ..Service::default()
    };
    let registered = Some(RegisteredService { service: Arc::new(service), token: Secret::default() });
    let entry = PersistedEntry::Service {
        id: "p".into(),
        registered,
        checks: vec![],
        maintenance: None,
        tags: None,
        sidecar_port: None,
    };
    assert_eq!(file_format::decode(&file_format::encode(&entry, 1)), Ok((1, entry)));
}

#[test]
fn state_of_the_tags_is_saved() {
    for written in [TagsWritten::No, TagsWritten::At(0), TagsWritten::At(7), TagsWritten::Unknown] {
        let tags = Some((["primary".into()].into(), written));
        let entry = PersistedEntry::Service {
            id: "pg".into(),
            registered: None,
            checks: vec![],
            maintenance: None,
            tags,
            sidecar_port: Some(21000),
        };
        assert_eq!(file_format::decode(&file_format::encode(&entry, 1)), Ok((1, entry)));
    }
}

#[test]
fn fields_without_a_value_are_not_saved() {
    let entry = PersistedEntry::Service {
        id: "web".into(),
        registered: None,
        checks: vec![],
        maintenance: None,
        tags: None,
        sidecar_port: None,
    };
    let file = String::from_utf8(file_format::encode(&entry, 1)).unwrap();
    assert_eq!(file.lines().nth(1), Some(r#"{"checks":[],"id":"web","token":""}"#));
}

/// Every field of a check definition is saved, for each type of check.
#[test]
fn every_field_of_a_check_is_saved() {
    let (text, flag, number) = (|text: &str| Some(text.to_string()), Some(true), Some(3));
    let spec = CheckSpec {
        id: text("id"),
        name: text("name"),
        notes: text("notes"),
        status: text("status"),
        service_id: text("service_id"),
        token: Some(Secret("token".into())),
        args: Some(vec!["args".into()]),
        shell: text("shell"),
        docker_container_id: text("docker_container_id"),
        http: text("http"),
        method: text("method"),
        header: Some(vec![("header".into(), vec!["value".into()])]),
        body: text("body"),
        disable_redirects: flag,
        tcp: text("tcp"),
        tcp_use_tls: flag,
        udp: text("udp"),
        grpc: text("grpc"),
        grpc_use_tls: flag,
        h2ping: text("h2ping"),
        h2ping_use_tls: flag,
        alias_node: text("alias_node"),
        alias_service: text("alias_service"),
        os_service: text("os_service"),
        ttl: secs(1),
        interval: secs(2),
        timeout: secs(3),
        tls_server_name: text("tls_server_name"),
        tls_skip_verify: flag,
        success_before_passing: number,
        failures_before_warning: number,
        failures_before_critical: number,
        deregister_critical_service_after: secs(4),
        output_max_size: number,
    };
    let json = serde_json::to_string(&spec).unwrap();
    assert_eq!(serde_json::from_str::<CheckSpec>(&json).unwrap(), spec);
}

/// Returns a service that has a value in every stored field, with a check of each type.
fn service_with_all_fields() -> PersistedEntry {
    let text = |text: &str| Some(text.to_string());
    let http = CheckSpec {
        http: text("https://a/"),
        method: text("PUT"),
        header: Some(vec![("A".into(), vec!["b".into(), "c".into()])]),
        body: text("x"),
        disable_redirects: Some(true),
        interval: secs(10),
        timeout: secs(2),
        tls_server_name: text("a.example"),
        tls_skip_verify: Some(true),
        success_before_passing: Some(1),
        failures_before_warning: Some(2),
        failures_before_critical: Some(3),
        deregister_critical_service_after: secs(90),
        output_max_size: Some(100),
        name: text("up"),
        notes: text("n"),
        status: text("passing"),
        token: Some(Secret("t".into())),
        ..CheckSpec::default()
    };
    let script = CheckSpec { args: Some(vec!["true".into()]), interval: secs(10), ..CheckSpec::default() };
    let tcp =
        CheckSpec { tcp: text("a:1"), tcp_use_tls: Some(true), interval: secs(10), ..CheckSpec::default() };
    let spec = ServiceSpec {
        id: text("All-1"),
        name: text("all"),
        tags: Some(vec!["a".into(), "b".into()]),
        address: text("10.0.0.7"),
        port: Some(80),
        tagged_addresses: Some(vec![("wan".into(), "h".into(), 1)]),
        meta: Some(vec![("k".into(), "v".into())]),
        weights: Some((Some(3), Some(2))),
        enable_tag_override: Some(true),
        token: Some(Secret("t".into())),
        kind: text("odd"),
        checks: vec![http, script, tcp, ttl("own")],
        ..ServiceSpec::default()
    };
    let mut local = Local::default();
    let definition = spec.build().unwrap();
    local.apply(Change::RegisterService { definition, replace_checks: false }).unwrap();
    let mut entry = local.service_entry(&"all-1".into()).unwrap();
    if let PersistedEntry::Service { tags, .. } = &mut entry {
        // The first files of this version lack the field.
        *tags = None;
    }
    entry
}

fn read_states(bytes: &[u8]) -> (TtlStates, Result<(), String>) {
    let mut states = TtlStates::new();
    let outcome = ttl_journal::read(bytes, &mut states);
    (states, outcome)
}

fn example_states() -> TtlStates {
    let state = |check: &str, status, output: &str, expires| {
        (check.into(), TtlState { check: check.into(), expires, output: output.into(), status })
    };
    [
        state("c1", Status::Passing, "", 1_800_000_000),
        state("service:web", Status::Warning, "low \"oil\"\né", 1),
    ]
    .into()
}

/// If the process dies between two writes, both files have the check. The later write wins.
#[test]
fn moved_check_belongs_to_the_service_that_was_written_last() {
    let data = TempDir::new().unwrap();
    let (mut files, _) = RegistrationFiles::open(data.path()).unwrap();
    let mut local = Local::default();
    local.apply(register("a", 1, &["c"])).unwrap();
    local.apply(register("b", 1, &[])).unwrap();
    files.write(changed_files(&mut local)).unwrap();
    let before = fs::read(data.path().join(file_format::service_path("a"))).unwrap();
    local.apply(register("b", 1, &["c"])).unwrap();
    files.write(changed_files(&mut local)).unwrap();
    fs::write(data.path().join(file_format::service_path("a")), before).unwrap();

    let mut again = Local::default();
    drop(Store::open(data.path(), &mut again).unwrap());
    assert_eq!(&*again.definition("c").unwrap().service_id, "b");
    assert_eq!(saved_entries(&again), saved_entries(&local));
    let mut third = Local::default();
    Store::open(data.path(), &mut third).unwrap();
    assert_eq!(saved_entries(&third), saved_entries(&local), "the files are updated, too");
}

#[test]
fn unchanged_entries_are_not_written_again() {
    let data = TempDir::new().unwrap();
    let (mut files, _) = RegistrationFiles::open(data.path()).unwrap();
    let mut local = registered();
    files.write(changed_files(&mut local)).unwrap();
    let bytes = |data: &TempDir| -> Vec<_> {
        let files = [files_of(data, "services"), files_of(data, "checks")].concat();
        files.iter().filter(|path| path.is_file()).map(|path| fs::read(path).unwrap()).collect()
    };
    let before = bytes(&data);
    assert_eq!(before.len(), 3);
    local.apply(register("web", 80, &["c1"])).unwrap();
    files.write(changed_files(&mut local)).unwrap();
    assert_eq!(bytes(&data), before);
    let mut again = Local::default();
    Store::open(data.path(), &mut again).unwrap();
    assert_eq!(bytes(&data), before, "a restart does not write them again");
    local.apply(register("web", 81, &["c1"])).unwrap();
    files.write(changed_files(&mut local)).unwrap();
    assert_ne!(bytes(&data), before);
}

/// If the second of two files cannot be replaced, the first one already has the new content.
#[test]
fn partial_write_is_reverted() {
    let data = TempDir::new().unwrap();
    let (mut files, _) = RegistrationFiles::open(data.path()).unwrap();
    let mut local = Local::default();
    local.apply(register("a", 1, &["c"])).unwrap();
    files.write(changed_files(&mut local)).unwrap();
    let path = |id: &str| data.path().join(file_format::service_path(id));
    let content = |id: &str| file_format::decode(&fs::read(path(id)).unwrap()).unwrap().1;
    let before = content("a");

    // Files are replaced in the order of their names, so that the first write succeeds and the second one
    // fails.
    let others = ["b", "d", "e", "f", "g"].into_iter();
    let other =
        others.into_iter().find(|id| file_format::service_path(id) > file_format::service_path("a")).unwrap();
    fs::create_dir_all(path(other).join("x")).unwrap();
    let mut tried = local.clone();
    tried.apply(register(other, 1, &["c"])).unwrap();
    let unsaved = tried.take_unsaved();
    let error = files.write(super::files_of(&tried, &unsaved)).unwrap_err();
    assert!(error.starts_with(&path(other).display().to_string()), "{error}");
    assert_ne!(content("a"), before);
    let _fails_at_the_same_file = files.write(super::files_of(&local, &unsaved));
    assert_eq!(content("a"), before);
    assert!(
        files_of(&data, "services").iter().all(|path| path.extension().is_none()),
        "no temporary file is left"
    );
}

#[test]
fn saved_ttl_status_is_restored_until_it_expires() {
    let data = TempDir::new().unwrap();
    let (mut files, _) = RegistrationFiles::open(data.path()).unwrap();
    let mut local = Local::default();
    local.apply(register("web", 80, &["late", "Good", "none"])).unwrap();
    files.write(changed_files(&mut local)).unwrap();
    let mut states = TtlJournal::open(data.path());
    let state = |check: &str, expires| TtlState {
        check: check.into(),
        expires,
        output: "fine".into(),
        status: Status::Passing,
    };
    states.append(vec![state("late", 1), state("good", u64::MAX), state("stray", u64::MAX)]).unwrap();

    let mut again = Local::default();
    let store = Store::open(data.path(), &mut again).unwrap();
    let status_of = |id: &str| {
        let check = again.check(&fold(id)).unwrap();
        format!("{} {}", check.status, check.output)
    };
    assert_eq!(["late", "good", "none"].map(status_of), ["critical ", "passing fine", "critical "]);
    let left: Vec<_> = store.journal.states().keys().map(|id| id.to_string()).collect();
    assert_eq!(left, ["good"], "expired and unknown states are removed");
}

#[test]
fn journal_stays_small_and_valid_lines_of_a_damaged_one_are_read() {
    let data = TempDir::new().unwrap();
    let mut states = TtlJournal::open(data.path());
    let state = |check: &str, number: u64| {
        let output = format!("{number} {}", "x".repeat(1000)).as_str().into();
        TtlState { check: check.into(), expires: number, output, status: Status::Passing }
    };
    for number in 0..3000 {
        states.append(vec![state("a", number), state("gone", number)]).unwrap();
    }
    states.append(vec![TtlState { check: "gone".into(), ..TtlState::default() }]).unwrap();
    states.sync().unwrap();
    let bytes = fs::read(data.path().join(ttl_journal::JOURNAL)).unwrap();
    assert!(bytes.len() < (1 << 20) + 4096, "{}", bytes.len());
    let (read, outcome) = read_states(&bytes);
    assert_eq!((read.len(), read["a"].expires, outcome), (1, 2999, Ok(())));
    for cut in 1..200 {
        let (read, outcome) = read_states(&bytes[..bytes.len() - cut]);
        assert_eq!(outcome.is_err(), bytes[bytes.len() - cut - 1] != b'\n', "{cut}");
        assert_eq!(read["a"].expires, 2999);
    }
    for first_line in ["lictor states 2", "{}"] {
        let error = read_states(format!("{first_line}\nwhatever").as_bytes()).1.unwrap_err();
        assert_eq!(error, format!("its first line is {first_line:?}, expected \"lictor states 1\""));
    }
}

#[test]
fn failed_journal_write_is_repeated_by_the_next_sync() {
    let data = TempDir::new().unwrap();
    let mut journal = TtlJournal::open(data.path());
    // A directory with the name of the temporary file makes the write fail.
    let obstacle = data.path().join(ttl_journal::JOURNAL).with_extension("tmp");
    fs::create_dir_all(&obstacle).unwrap();
    journal.append(example_states().into_values().collect()).unwrap_err();
    journal.sync().unwrap_err();
    fs::remove_dir(obstacle).unwrap();
    journal.sync().unwrap();
    assert_eq!(TtlJournal::open(data.path()).states(), &example_states());
}
