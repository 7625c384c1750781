//! A clone of a host is recognized by its key, whatever its operator deletes from the data directory.

use std::{fs, os::unix::fs::symlink, time::Duration};

use super::invited_hosts::{reset, roaming_servers};
use crate::{
    simulator::seed,
    site::{Site, sleep, watch_name},
    support::{Finished, Folder, Process, fresh_address},
};

scenarios![
    clone_without_its_node_id_neither_replaces_nor_revokes_the_original: 0..4,
    host_returns_with_another_address_and_without_its_data,
    emptied_clone_can_replace_its_original_on_request,
    reset_shows_nothing_of_a_file_to_which_the_format_links,
];

const WEB: &str = "web.service.consul.";

/// Odd seeds empty the data directory, and even ones delete only the node ID.
fn clone_of(original: &Site) -> Site {
    let mut clone = Site::copy_of(original.name, &original.folder, original.address);
    match seed() % 2 {
        0 => fs::remove_file(clone.folder.join("data/node-id")).unwrap(),
        _ => clone.empty_data(),
    }
    clone
}

/// The seeds 0 and 1 clone a client agent, and the next two a server.
fn clone_without_its_node_id_neither_replaces_nor_revokes_the_original() {
    let [oak, elm, yew] = roaming_servers();
    let ash = Site::roaming("ash").join(&[&oak.invite(&[])]);
    let [mut original, other] = if seed() % 4 < 2 { [ash, yew] } else { [yew, ash] };
    sleep(5);
    assert!(reset(&clone_of(&original), &["-yes", "-force"]).success().contains("it is a copy"));
    let mut clone = clone_of(&original);
    clone.start();
    watch_name(&[&oak], WEB, &[&oak, &elm, &other, &original], 10);
    clone.wait_for_problem(&["copy of the disk"]);
    oak.wait_for_problem(&["host_copied", &clone.host_address().unwrap().to_string()]);

    original.agent = None;
    oak.wait_for_name(WEB, &[&oak, &elm, &other]);
    clone.empty_data();
    clone.start();
    watch_name(&[&oak], WEB, &[&oak, &elm, &other], 30);
    clone.empty_data();
    assert!(reset(&clone, &["-yes", "-force"]).success().contains("it is a copy"));

    original.restart();
    oak.wait_for_name(WEB, &[&oak, &elm, &other, &original]);
    oak.wait_for_status(Finished::is_success);
}

fn host_returns_with_another_address_and_without_its_data() {
    let oak = Site::joined("oak", &[]);
    let mut ash = Site::roaming("ash").join(&[&oak.invite(&[])]);
    ash.empty_data();
    ash.set_host_address(Some(fresh_address()));
    ash.restart();
    oak.wait_for_name(WEB, &[&oak, &ash]);
    oak.wait_for_status(Finished::is_success);
}

fn emptied_clone_can_replace_its_original_on_request() {
    let oak = Site::joined("oak", &[]);
    let ash = Site::roaming("ash").join(&[&oak.invite(&[])]);
    let mut heir = clone_of(&ash);
    heir.start();
    heir.wait_for_problem(&["refused-copy.json"]);
    drop(ash);
    heir.empty_data();
    heir.start();
    heir.wait_for_problem(&["refused-copy.json"]);
    fs::remove_file(heir.folder.join("data/refused-copy.json")).unwrap();
    oak.wait_for_name(WEB, &[&oak, &heir]);

    heir.empty_data();
    heir.restart();
    heir.wait_for_status(Finished::is_success);
}

fn reset_shows_nothing_of_a_file_to_which_the_format_links() {
    let mut oak = Site::joined("oak", &[]);
    oak.agent = None;
    let elsewhere = Folder::new();
    let format = oak.folder.join("data/format");
    fs::rename(&format, elsewhere.join("target")).unwrap();
    symlink(elsewhere.join("target"), format).unwrap();
    oak.restart();
    oak.agent = None;

    elsewhere.write("target", "root:hunter2");
    let mut command = oak.command(&["reset", "-yes", "-force", "-local"]);
    let mut process = Process::start(command.arg(format!("-dir={}", oak.folder.display())));
    let printed = process.finish(Duration::from_secs(60)).text();
    assert!(printed.contains("found a link") && !printed.contains("hunter2"), "{printed}");
}
