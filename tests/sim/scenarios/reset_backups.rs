//! `lictor reset` leaves no valid secrets in the backups of a server, and loses no history silently.

use std::fs;

use serde_json::json;

use crate::{
    site::{Site, sleep},
    support::{Finished, Folder, run_with_input, wait_for},
};

scenarios![
    reset_deletes_only_the_own_backups_of_the_current_datacenter,
    operator_decides_about_the_oldest_backups: 0..4,
    backups_stay_if_the_datacenter_has_no_leader_without_them,
];

/// Returns three servers, of which the first has the oldest backup. Each has an undo file.
fn three_servers() -> [Site; 3] {
    let oak = Site::joined("oak", &[]);
    sleep(5);
    let [elm, yew] = ["elm", "yew"].map(|name| Site::joined(name, &[&oak.invite(&["-server"])]));
    wait_for("three voters", || (oak.voters() == 3).then_some(()), || oak.log());
    oak.administer("/v1/kv/a", &json!(1));
    oak.run(&["kv", "delete", "-recurse", "-all"]).success();
    sleep(10);
    [oak, elm, yew]
}

fn reset(site: &Site, flags: &[&str], input: &str) -> Finished {
    let mut command = site.command(&["reset", &format!("-dir={}", site.folder.display())]);
    run_with_input(command.args(flags), input)
}

/// Returns the names of the backups and undo files in the data directory.
fn snapshots(site: &Site) -> Vec<String> {
    let directories = ["data/backups", "data/backups/.undo"].map(|path| fs::read_dir(site.folder.join(path)));
    let entries = directories.into_iter().flatten().flatten();
    let mut names = Vec::from_iter(entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()));
    names.retain(|name| name.ends_with(".snap"));
    names.sort();
    names
}

fn reset_deletes_only_the_own_backups_of_the_current_datacenter() {
    let [_oak, elm, yew] = three_servers();
    let [_undo_file, own] = snapshots(&elm).try_into().unwrap();
    let id = own.rsplit('-').nth(1).unwrap();
    let mut others = [own.replace(id, "00000000"), own.replace("-elm-", "-yew-"), "mine.snap".into()];
    others.sort();
    others.iter().for_each(|name| elm.folder.write(&format!("data/backups/{name}"), ""));
    let printed = reset(&elm, &["-yes"], "").success();
    assert_eq!(snapshots(&elm), others);
    for text in ["Deleted 2 backups", "Kept 2 backups", "management tokens", "mine.snap"] {
        assert!(printed.contains(text), "{printed}");
    }

    let outside = Folder::new();
    yew.folder.write(
        "zz.hcl",
        &format!("lictor {{ backup {{ directory = {:?} }} }}", outside.display().to_string()),
    );
    yew.run(&["reload"]).success();
    sleep(5);
    let printed = reset(&yew, &["-yes"], "").success();
    assert!(
        printed.contains(&format!("Kept 1 backups and undo files in {}", outside.display())),
        "{printed}"
    );
    assert!(!yew.folder.join("data").exists(), "{printed}");
}

fn operator_decides_about_the_oldest_backups() {
    let [oak, _elm, _yew] = three_servers();
    let before = snapshots(&oak);
    for (flags, input) in [(&["-yes"][..], ""), (&["-yes", "-force"], ""), (&[], "yes\nyes\n")] {
        let refused = reset(&oak, flags, input);
        assert!(
            !refused.is_success() && refused.stderr.contains("-keep-backups or -delete-backups"),
            "{refused:?}"
        );
        assert_eq!((oak.voters(), snapshots(&oak)), (3, before.clone()));
    }

    let (flags, input, stay) = [
        (&["-yes", "-keep-backups"][..], "", true),
        (&["-yes", "-delete-backups"], "", false),
        (&[], "keep\nyes\n", true),
        (&[], "delete\nyes\n", false),
    ][crate::simulator::seed() as usize % 4];
    let printed = reset(&oak, flags, input).success();
    assert_eq!(snapshots(&oak), if stay { before } else { Vec::new() }, "{printed}");
}

fn backups_stay_if_the_datacenter_has_no_leader_without_them() {
    let [mut oak, mut elm, yew] = three_servers();
    let far = Site::joined("far", &[&oak.invite(&["-datacenter=dc2"])]);
    sleep(10);
    let printed = reset(&far, &["-yes", "-force"], "").success();
    assert_eq!(snapshots(&far).len(), 1, "{printed}");

    elm.agent = None;
    // The others still have a leader when this server begins, but not after it has stopped.
    let before = snapshots(&yew);
    let printed = reset(&yew, &["-yes", "-force"], "").success();
    assert_eq!(snapshots(&yew), before, "{printed}");

    oak.agent = None;
    reset(&oak, &["-yes", "-force", "-local"], "").success();
    assert_eq!(snapshots(&oak).len(), 2);
    reset(&elm, &["-yes", "-force", "-local", "-delete-backups"], "").success();
    assert_eq!(snapshots(&elm), [] as [String; 0]);
}
