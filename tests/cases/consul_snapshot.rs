//! Tests the restore of Consul's snapshots with records that its version 1.7.3 cannot write, and with damaged files.

use std::{fs, io::Write};

use flate2::{Compression, write::GzEncoder};
use lictor_api::http::DECODERS;
use lictor_consul::snapshot::{Snapshot, fuzz::state_of_case};
use ring::digest::{SHA256, digest};
use serde_json::{Value, json};

use crate::support::{Agent, host::Host, run_cli, security::ROOT, wait_for};

const CASES: &str = include_str!("../corpus/consul/records.txt");
const REAL: &[u8] = include_bytes!("../corpus/consul/1.7.3.snap");
const MANAGEMENT: &str = "00000000-0000-0000-0000-000000000001";

fn tar(state: &[u8]) -> Vec<u8> {
    let meta = br#"{"Version":1,"ID":"2-9000-1798300000000","Index":9000,"Term":2}"#;
    let sum = |bytes: &[u8]| {
        String::from_iter(digest(&SHA256, bytes).as_ref().iter().map(|it| format!("{it:02x}")))
    };
    let sums = format!("{}  state.bin\n{}  meta.json\n", sum(state), sum(meta));
    let mut tar = Vec::new();
    for (name, content) in [("meta.json", &meta[..]), ("state.bin", state), ("SHA256SUMS", sums.as_bytes())] {
        let header = format!("{name:\0<124}{:011o}", content.len());
        for part in [header.as_bytes(), content] {
            tar.extend(part);
            tar.resize(tar.len().next_multiple_of(512), 0);
        }
    }
    tar
}

fn gzip(bytes: &[u8]) -> Vec<u8> {
    let mut out = GzEncoder::new(Vec::new(), Compression::fast());
    out.write_all(bytes).unwrap();
    out.finish().unwrap()
}

/// Returns the archive with the records of a case, and with the management token of the tests.
fn archive(case: &str) -> Vec<u8> {
    let token = json!({"AccessorID": ROOT, "SecretID": ROOT, "Policies": [{"ID": MANAGEMENT}]});
    let policy = json!({"ID": MANAGEMENT, "Name": "global-management"});
    gzip(&tar(&state_of_case(&format!("{case}\n17 {token}\n19 {policy}"))))
}

#[test]
fn records_are_restored_or_listed() {
    let mut server = Host::new("ash");
    server.start(&[], &["-server", "-bootstrap", "-hcl", "connect { enabled = true }"]);
    server.wait_for_write("before");
    let has_root = || (server.request("GET", "/v1/connect/ca/roots", "").0 == 200).then_some(());
    wait_for("the authority", has_root, || server.log());
    let mut faults = Vec::new();
    for case in CASES.split("\n== ").skip(1) {
        let (title, archive) = (case.lines().next().unwrap(), archive(case));
        let expected: Vec<&str> = case.lines().filter(|line| line.starts_with(['!', '-'])).collect();
        server.wait_for_write("before");
        if expected.iter().any(|line| line.starts_with('!')) {
            let (status, text) = server.request_bytes("PUT", "/v1/snapshot", &archive);
            let text = String::from_utf8(text).unwrap();
            assert!(status == 500 && text.contains("-accept-loss"), "{title}: {text}");
            assert_eq!(server.request("GET", "/v1/kv/before", "").0, 200, "{title}");
        }
        let flag = if expected.iter().any(|line| line.starts_with('!')) { "?accept-loss" } else { "" };
        let (status, text) = server.request_bytes("PUT", &format!("/v1/snapshot{flag}"), &archive);
        assert_eq!(status, 200, "{title}: {}", String::from_utf8_lossy(&text));
        let line = |it: &Value| {
            let [object, reason] = ["Object", "Reason"].map(|key| it[key].as_str().unwrap());
            format!("{} {object}: {reason}", if it["RestrictsAccess"] == true { '!' } else { '-' })
        };
        let response: Value = serde_json::from_slice(&text).unwrap();
        let found: Vec<String> = response["LeftOut"].as_array().unwrap().iter().map(line).collect();
        if found.len() != expected.len()
            || found.iter().zip(&expected).any(|(it, start)| !it.starts_with(start))
        {
            faults.push(format!("{title}: left out {found:#?}"));
        }
        for line in case.lines().filter(|line| line.starts_with('/')) {
            let [path, verb, text] = line.splitn(3, ' ').collect::<Vec<_>>()[..] else { panic!("{line}") };
            let (status, body) = server.request("GET", path, "");
            if format!("{status} {body}").contains(text) != (verb == "has") {
                faults.push(format!("{title}: {line}\n{status} {body}"));
            }
        }
    }
    assert!(faults.is_empty(), "{}", faults.join("\n\n"));
}

#[test]
fn commands_list_what_is_left_out_and_servers_without_access_control_need_consent() {
    let agent = Agent::start(&["-dev"]);
    let file = agent.folder.join("consul.snap").display().to_string();
    fs::write(&file, archive("\n2 {\"Key\":\"a\",\"Value\":\"1\"}\n99 1\n35 \"\"")).unwrap();
    let listed = "Left out, although it restricts access (needs -accept-loss):
- the records of type 99 (1): lictor does not know what they are for

Left out:
- the records of type 35 (1): lictor has no peering\n";
    let (output, _, code) = run_cli(&agent, &["snapshot", "inspect", &file]);
    assert!(
        code == 0 && output.contains(" 2-9000-") && output.contains(" KVS ") && output.ends_with(listed),
        "{output}"
    );
    let json: Value =
        serde_json::from_str(&run_cli(&agent, &["snapshot", "inspect", "-format=json", &file]).0).unwrap();
    assert_eq!(json["LeftOut"][0]["RestrictsAccess"], true);

    let open = "- access control: these servers do not have acl { enabled = true }";
    let (_, errors, code) = run_cli(&agent, &["snapshot", "restore", &file]);
    assert!(code == 1 && errors.contains("nothing was restored") && errors.contains(open), "{errors}");
    assert_eq!(agent.request("GET", "/v1/kv/a", "").0, 404);
    let (output, errors, code) = run_cli(&agent, &["snapshot", "restore", "-accept-loss", &file]);
    assert!((code, &*output) == (0, "Restored snapshot\n") && errors.contains(open), "{errors}");
    assert_eq!(agent.request("GET", "/v1/kv/a?raw", ""), (200, "1".into()));
}

#[test]
fn entries_that_are_left_out_change_protocols() {
    let entry = |kind: &str, entry: Value| format!("\n22 {}", json!(["packed", kind, {"Entry": entry}]));
    let destination = json!({"Addresses": ["a.example"], "Port": 80});
    let records = [
        entry("proxy-defaults", json!({"Name": "other", "Config": {"protocol": "http"}})),
        entry("service-defaults", json!({"Name": "out", "Protocol": "grpc", "Destination": destination})),
        entry("service-defaults", json!({"Name": "web", "Protocol": "HTTP"})),
        entry("service-defaults", json!({"Name": "db"})),
    ];
    let snapshot = Snapshot::read(&mut &archive(&records.concat())[..], u64::MAX, &DECODERS).unwrap();
    let change = |service: &str, before: &str| json!({"Service": service, "Before": before, "After": "tcp"});
    assert_eq!(json!(snapshot.protocol_changes()), json!([change("out", "grpc"), change("*", "http")]));
}

fn fault(archive: &[u8], bytes_max: u64) -> String {
    Snapshot::read(&mut &archive[..], bytes_max, &DECODERS).map(drop).unwrap_err().to_string()
}

#[test]
fn damaged_files_are_rejected() {
    for length in (0..REAL.len()).step_by(97).chain([REAL.len() - 1]) {
        fault(&REAL[..length], u64::MAX);
    }
    let mut changed = tar(&state_of_case("\n2 {\"Key\":\"abc\"}"));
    let at = changed.windows(3).position(|bytes| bytes == b"abc").unwrap();
    changed[at] = b'x';
    assert!(fault(&gzip(&changed), u64::MAX).ends_with("the checksum of state.bin does not match"));
}

#[test]
fn sizes_and_depths_are_limited() {
    let with = |records: &[u8]| gzip(&tar(&[&state_of_case(""), records].concat()));
    for (record, expected) in [
        (&[0x91; 100_000][..], "it has more than 48 levels"),
        (&[&b"\xdb\xff\xff\xff\xff"[..], &vec![0; 16 << 20]].concat(), "it has more than 16777216 bytes"),
        (b"\xdb\xff\xff\xff\xff", "it ends too early"),
        (b"\xdf\xff\xff\xff\xff", "it ends too early"),
        (&[&b"\xdd\xff\xff\xff\xff"[..], &vec![0; 1 << 20]].concat(), "it has more than 1048576 parts"),
        (b"\xd4\x07\0", "it has a value of the extension type 7, which Consul does not write"),
    ] {
        let text = fault(&with(&[b"\x02", record].concat()), u64::MAX);
        assert_eq!(
            text,
            format!("failed to read snapshot: record 1 of state.bin, with the type 2: {expected}")
        );
    }
    let bomb = with(&b"\x06\xc0".repeat(100_000));
    assert!(bomb.len() < 5000 && fault(&bomb, 50_000).ends_with("it contains more than 50000 bytes"));
}

#[test]
fn many_harmless_omissions_hide_none_that_restricts_access() {
    let peer = "\n0 {\"Node\":\"far\",\"PeerName\":\"partner\"}";
    let archive = archive(&(peer.repeat(1005) + "\n99 1"));
    let (_, omissions) =
        Snapshot::read(&mut &archive[..], u64::MAX, &DECODERS).unwrap().convert(None).unwrap();
    assert!(omissions[0].restricts_access);
    assert_eq!(
        omissions[1001..].iter().map(ToString::to_string).collect::<Vec<_>>(),
        ["5 more: only 1000 are listed"]
    );
}
