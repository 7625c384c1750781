//! Tests which directories are taken over, and the keys that only newer versions of Consul write.

use std::fs;

use serde_json::json;

use super::{decode::Registrations, own_directory, take_over};
use lictor_api::http::decode_service;
use lictor_check::Kind;
use lictor_local::PersistedEntry;

#[test]
fn only_the_directory_of_a_client_agent_is_taken_over() {
    for (files, expected) in [
        (&["node-id", "serf/local.snapshot"][..], true),
        (&["serf/local.snapshot"], true),
        (&["lictor/from-consul"], true),
        (&["node-id", "raft/raft.db"], false),
        (&["node-id", "format"], false),
        (&["node-id", "lock"], false),
        (&["lictor/format"], false),
        (&[], false),
    ] {
        let folder = tempfile::tempdir().unwrap();
        for path in files.iter().map(|file| folder.path().join(file)) {
            fs::create_dir_all(path.parent().unwrap()).and_then(|()| fs::write(path, "")).unwrap();
        }
        assert_eq!(own_directory(folder.path()).is_some(), expected, "{files:?}");
    }
}

#[test]
fn files_that_cannot_be_opened_are_taken_over_at_the_next_start() {
    let folder = tempfile::tempdir().unwrap();
    let (services, own) = (folder.path().join("services"), folder.path().join("lictor"));
    fs::write(&services, "").unwrap();
    assert!(
        take_over(folder.path(), &own, false, decode_service)
            .unwrap_err()
            .contains("services: Not a directory")
    );
    fs::remove_file(&services).and_then(|()| fs::create_dir(&services)).unwrap();
    fs::write(services.join("a"), r#"{"Service": {"Service": "web"}}"#).unwrap();
    take_over(folder.path(), &own, false, decode_service).unwrap();
    assert_eq!(fs::read_dir(own.join("services")).unwrap().count(), 1);
}

#[test]
fn keys_of_newer_versions_are_read() {
    let service = json!({
        "Kind": "connect-proxy", "ID": "p", "Service": "p", "Port": 21000, "PeerName": "", "Locality": null,
        "Proxy": {"DestinationServiceName": "web", "Mode": "", "MutualTLSMode": "", "AccessLogs": {},
            "Upstreams": [{"DestinationName": "db", "LocalBindPort": 1, "CentrallyConfigured": false}]},
    });
    let mut marked = service.clone();
    marked["LocallyRegisteredAsSidecar"] = true.into();
    let check = json!({"Check": {"CheckID": "c", "ServiceID": "p"}, "ChkType": {
        "H2PING": "a:1", "H2PingUseTLS": false, "Interval": 5_000_000_000_u64, "OSService": "",
        "FailuresBeforeWarning": 0, "FailuresBeforeCritical": 3,
    }});
    for file in [json!({"Service": service, "LocallyRegisteredAsSidecar": true}), json!({"Service": marked})]
    {
        let mut found = Registrations::default();
        found.add_service(file.to_string().as_bytes(), decode_service).unwrap();
        found.add_check(check.to_string().as_bytes()).unwrap();
        let (entries, _) = found.finish();
        let [PersistedEntry::Service { sidecar_port: Some(21000), checks, .. }] = &entries[..] else {
            panic!("{entries:?}")
        };
        assert_eq!(checks[0].kind, Kind::H2Ping { address: "a:1".into(), tls: None });
        assert_eq!((&*checks[0].interval_text, checks[0].thresholds.failures_before_warning), ("5s", 3));
    }
}

#[test]
fn saved_tokens_do_not_replace_that_of_an_invited_host() {
    for is_invited in [false, true] {
        let (consul, own) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        fs::write(consul.path().join("acl-tokens.json"), r#"{"agent": "secret"}"#).unwrap();
        take_over(consul.path(), own.path(), is_invited, decode_service).unwrap();
        assert_eq!(own.path().join("acl-tokens.json").exists(), !is_invited);
    }
}
