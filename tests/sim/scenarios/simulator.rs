//! Tests of the simulator itself.

use std::{fs, io::Write, time::Duration};

use crate::{
    random::sizes::Sizes,
    runner,
    simulator::{self, disk::Disk, log::TRACE_FILE, program::Program},
    support::{
        Folder,
        system::{say, thread},
    },
    world::World,
};
use lictor_io::disk;

scenarios![
    seed_repeats_exactly,
    power_failure_drops_only_what_is_not_synced,
    quiet_datacenter_stays_as_it_is
];

/// Compares all packets and lines of the log in two runs of a storm. A third run shows that the seed matters.
fn seed_repeats_exactly() {
    let folder = Folder::new();
    let trace = |seed: u64| {
        let mut run = runner::child("random::storm", seed, 0, &folder.join("run"));
        assert!(run.env(TRACE_FILE, folder.join("trace")).output().unwrap().status.success());
        fs::read_to_string(folder.join("trace")).unwrap()
    };
    let [first, second, other] = [0, 0, 1].map(|offset| trace(simulator::seed() + offset));
    assert!(first.lines().count() > 5000, "the trace has only {} lines", first.lines().count());
    assert!(first != other, "another seed has the same trace");
    let difference =
        first.lines().zip(second.lines()).enumerate().find(|(_, (first, second))| first != second);
    assert_eq!((difference, first.len()), (None, second.len()), "the traces differ");
}

fn power_failure_drops_only_what_is_not_synced() {
    let (folder, program) =
        (Folder::new(), std::sync::Arc::new(Program { disk: Disk::default().into(), ..Program::default() }));
    let after_failure = |_| {
        let mut file = fs::File::create(folder.join("file")).unwrap();
        file.write_all(b"a").unwrap();
        program.enter(|| {
            disk::append(&file, b"b").and_then(|()| disk::sync_data(&file)).unwrap();
            disk::append(&file, b"c").and_then(|()| disk::append(&file, b"d")).unwrap();
        });
        program.disk.lose_power();
        fs::read_to_string(folder.join("file")).unwrap()
    };
    let contents: std::collections::BTreeSet<String> = (0..200).map(after_failure).collect();
    assert_eq!(Vec::from_iter(contents), ["ab", "ab\0", "abc", "abc\0", "abcd"]);
}

/// With `--nocapture`, it shows how much faster than real time the simulator is.
fn quiet_datacenter_stays_as_it_is() {
    const TIME: Duration = Duration::from_secs(600);
    World::run(&[(3, 3)], "", |world| {
        thread::park_timeout(Duration::from_secs(60));
        let (sizes, logs, start) =
            (Sizes::read(world), Vec::from_iter(world.hosts.iter().map(|it| it.log())), runner::cpu_time());
        thread::park_timeout(TIME);
        say(&format!(
            "six quiet agents run {:.0} times faster than real time",
            TIME.div_duration_f64(runner::cpu_time() - start)
        ));
        world
            .hosts
            .iter()
            .zip(logs)
            .for_each(|(host, log)| assert_eq!(&host.log()[log.len()..], "", "{}", host.name));
        Sizes::read(world).check_growth(&sizes, 0.1, 4.0, |_| true);
    });
}
