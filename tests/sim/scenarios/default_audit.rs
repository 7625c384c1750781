//! The audit log that a new server from `lictor init` has without any setting.

use std::{fs, os::unix::fs::MetadataExt};

use serde_json::json;

use crate::{
    site::{Site, sleep},
    support::{audit::AuditFiles, machine, wait_for},
};

scenarios![
    only_new_servers_without_an_audit_block_have_the_log,
    log_spares_the_reserve_and_its_faults_are_notes,
];

const FILE: &str = "data/default-audit/audit.log";

fn has_line(site: &Site, key: &str) -> bool {
    fs::read_to_string(site.folder.join(FILE)).unwrap_or_default().contains(&format!(r#""key":"{key}""#))
}

/// Writes a key, and returns whether the default log has it.
fn is_logged(site: &Site, key: &str) -> bool {
    site.administer(&format!("/v1/kv/{key}"), &json!(1));
    sleep(3);
    has_line(site, key)
}

#[track_caller]
fn wait_for_note(site: &Site, cause: &str) {
    site.wait_for_status(|status| {
        status.is_success() && status.stdout.contains("default audit log") && status.stdout.contains(cause)
    });
}

fn only_new_servers_without_an_audit_block_have_the_log() {
    let mut oak = Site::joined("oak", &[]);
    let ash = Site::joined("ash", &[&oak.invite(&[])]);
    assert!(is_logged(&oak, "first") && !ash.folder.join("data/default-audit").exists());
    assert_eq!(fs::metadata(oak.folder.join(FILE)).unwrap().mode() & 0o777, 0o600);

    let files = AuditFiles::new();
    for (key, text) in
        [("own", &*files.config("")), ("back", ""), ("off", "lictor { audit {} }"), ("again", "")]
    {
        oak.folder.write("audit.hcl", text);
        oak.run(&["reload"]).success();
        assert_eq!(is_logged(&oak, key), text.is_empty(), "{key}");
    }
    files.wait_for(json!({"objects": [{"key": "own"}]}));

    // An upgraded server lacks the directory, and a repeated `init` does not create it.
    oak.agent = None;
    fs::remove_dir_all(oak.folder.join("data/default-audit")).unwrap();
    oak.complete(&[]);
    oak.run(&["reload"]).success();
    assert!(!is_logged(&oak, "upgraded"));
    assert!(!oak.log().contains("audit log"), "{}", oak.log());
}

fn log_spares_the_reserve_and_its_faults_are_notes() {
    let mut oak = Site::joined("oak", &[]);
    let disk = machine(&oak.address.to_string()).disk;
    // Without a first backup, the lack of space would be a problem of its own.
    wait_for("a backup", || fs::read_dir(oak.folder.join("data/backups")).ok()?.next(), || oak.log())
        .unwrap();
    disk.set_free_bytes(Some(128 << 20));
    assert!(!is_logged(&oak, "tight"));
    wait_for_note(&oak, "left to the catalog");
    disk.set_free_bytes(None);
    assert!(is_logged(&oak, "later") && has_line(&oak, "tight"));

    (0..400).for_each(|_| assert_eq!(oak.request("", "PUT", "/v1/kv/denied", "").0, 403));
    wait_for_note(&oak, "denied requests");

    // A file that cannot be opened does not prevent a start.
    oak.agent = None;
    fs::remove_file(oak.folder.join(FILE)).unwrap();
    fs::create_dir(oak.folder.join(FILE)).unwrap();
    oak.restart();
    wait_for_note(&oak, "");
}
