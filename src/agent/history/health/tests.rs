//! Tests the files of the history with a real catalog and chosen times.

use std::{
    fs,
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, Instant},
};

use tempfile::TempDir;

use super::{
    current, events, instances,
    recorder::Step,
    writer::{Limits, Writer},
};
use lictor_api::http::HistoryQuery;
use lictor_catalog::{Catalog, CatalogHealth, Check, Command, Node, Register, Service, Target, View};
use lictor_client::routes::{EventList, InstanceList, Time};
use lictor_raft::{HealthBatch, Interruption};

/// A leader with its history.
struct Server {
    folder: TempDir,
    limits: Limits,
    catalog: Catalog,
    writer: Writer,
    time: i64,
    now: Instant,
}

const START: i64 = 1_800_000_000_000;

impl Server {
    fn new(limits: Limits) -> Server {
        let (folder, now) = (TempDir::new().unwrap(), Instant::now());
        let writer = Writer::open(None, limits, START, now);
        let mut server = Server { folder, limits, catalog: Catalog::default(), writer, time: START, now };
        server.restart();
        server
    }

    fn restart(&mut self) {
        self.writer =
            Writer::open(Some(self.folder.path().join("history")), self.limits, self.time, self.now);
        self.step(HealthBatch { interruption: Some((Interruption::Start, 0)), ..HealthBatch::default() });
    }

    fn step(&mut self, batch: HealthBatch) {
        self.writer.step(Step {
            batch: HealthBatch { health: CatalogHealth::of(&self.catalog), ..batch },
            time: self.time,
            now: self.now,
            is_current: true,
            is_leader: true,
            is_complete: true,
            disturbance: None,
            is_last: false,
        });
    }

    fn pass(&mut self, secs: u64) {
        self.time += secs as i64 * Time::SECOND;
        self.now += Duration::from_secs(secs);
        self.step(HealthBatch::default());
    }

    fn apply(&mut self, command: Command) {
        let (former, mut changes) = (CatalogHealth::of(&self.catalog), Vec::new());
        let mut rows = self.catalog.apply(command).1.rows;
        rows.sort();
        rows.dedup();
        rows.iter().for_each(|row| CatalogHealth::of(&self.catalog).compare(&former, row, &mut changes));
        changes.iter_mut().for_each(|change| (change.time, change.index) = (self.time, self.catalog.index()));
        self.step(HealthBatch { changes, ..HealthBatch::default() });
    }

    /// Registers an instance on the node `ash` with one check.
    fn set(&mut self, name: &str, status: &str) {
        let service = Service { id: name.into(), name: name.into(), ..Service::default() };
        let check =
            Check { id: name.into(), service_id: name.into(), status: status.into(), ..Check::default() };
        self.register(Some(service), Check { output: "\n refused \nmore".into(), ..check });
    }

    fn register(&mut self, service: Option<Service>, check: Check) {
        let node = Node { name: "ash".into(), address: "10.0.0.1".into(), ..Node::default() };
        let register = Register { node, skip_node_update: false, service, checks: vec![check] };
        self.apply(Command::Register(Box::new(register)));
    }

    fn query(&self, service: &str, since: i64, until: i64) -> HistoryQuery {
        let view = View::new(Arc::new(self.catalog.clone()), None);
        HistoryQuery {
            view,
            services: vec![service.into()],
            node: None,
            tag: None,
            since: Time(since),
            until: Time(until),
        }
    }

    fn events(&self, service: &str) -> EventList {
        let query = self.query(service, 0, i64::MAX);
        events::list(&self.writer.snapshot(self.time), &query, (5000, None), Time(self.time)).unwrap()
    }

    fn instances_at(&self, service: &str, time: i64) -> InstanceList {
        instances::list(&self.writer.snapshot(self.time), &self.query(service, time, time), Time(self.time))
            .unwrap()
    }

    fn files(&self) -> Vec<PathBuf> {
        let entries = fs::read_dir(self.folder.path().join("history")).unwrap();
        let mut files = Vec::from_iter(entries.map(|entry| entry.unwrap().path()));
        files.sort();
        files
    }
}

fn texts(list: &EventList) -> Vec<&str> {
    list.events.iter().map(|event| &*event.text).collect()
}

#[test]
fn flapping_check_is_counted_and_displaces_no_other() {
    let mut server = Server::new(Limits { file_bytes: 16 << 10, bytes_max: 64 << 10, free_bytes_min: 0 });
    server.set("db", "passing");
    server.set("db", "critical");
    server.set("web", "passing");
    for status in ["critical", "passing"].repeat(1000) {
        server.pass(1);
        server.set("web", status);
    }
    assert_eq!(texts(&server.events("db"))[2], "check 'db' of db is critical: refused");
    let web = server.events("web");
    let changes = web.events.iter().filter(|event| !event.check.is_empty());
    assert_eq!(changes.map(|event| event.changes.unwrap_or(1)).sum::<u32>(), 2000);
    assert!(web.events.len() < 130, "{}", web.events.len());
    let outages = &server.instances_at("web", server.time - 400_500).instances[0].outages;
    assert!(outages[0].changes > 100 && &*outages[0].output == "refused", "{outages:?}");
    let query = server.query("web", 0, 0);
    let flaps = |server: &Server| {
        current::list(&server.writer.recorder.checks, &query, Time(server.time))
            .first()
            .map(|check| check.flaps)
    };
    assert!(flaps(&server).is_some_and(|flaps| (590..=600).contains(&flaps)), "{:?}", flaps(&server));
    server.pass(600);
    assert_eq!(flaps(&server), None);
}

#[test]
fn pages_have_the_changes_of_all_flapping_checks() {
    let mut server = Server::new(Limits { file_bytes: 1 << 20, bytes_max: 4 << 20, free_bytes_min: 0 });
    let services = ["api", "db", "web"];
    for status in ["critical", "passing"].repeat(60) {
        services.iter().for_each(|service| server.set(service, status));
    }
    let query = HistoryQuery { services: Vec::new(), ..server.query("", 0, i64::MAX) };
    let history = server.writer.snapshot(server.time);
    assert_eq!(history.checks.held().count(), 3);
    let read_all = |limit| {
        let mut texts = Vec::new();
        let mut before = None;
        loop {
            let page = events::list(&history, &query, (limit, before), Time(server.time)).unwrap();
            assert!(page.events.len() <= limit);
            texts.extend(page.events.into_iter().map(|event| event.text));
            before = page.position;
            if before.is_none() {
                texts.sort();
                return texts;
            }
        }
    };
    for limit in 1..=4 {
        assert_eq!(read_all(limit), read_all(5000), "pages of {limit}");
    }

    // Further flaps keep a cursor valid. Once the changes are written, the next page would repeat the first one.
    let cursor = events::list(&history, &query, (1, None), Time(server.time)).unwrap().position;
    server.set("api", "critical");
    let mut later = server.writer.snapshot(server.time);
    let page = events::list(&later, &query, (1, cursor), Time(server.time)).unwrap();
    assert_eq!(&*page.events[0].service, "db");
    later.checks.release_all();
    let error = events::list(&later, &query, (1, cursor), Time(server.time)).err().unwrap();
    assert!(error.contains("begin without a cursor"), "{error}");
}

#[test]
fn old_files_are_removed_and_a_lasting_failure_keeps_its_start() {
    let mut server = Server::new(Limits { file_bytes: 2 << 10, bytes_max: 32 << 10, free_bytes_min: 0 });
    server.set("db", "critical");
    for number in 0..400 {
        server.pass(1);
        server.set(&format!("s{number}"), "passing");
    }
    let bytes: u64 = server.files().iter().map(|file| file.metadata().unwrap().len()).sum();
    assert!((24 << 10..=32 << 10).contains(&bytes) && server.events("db").since > Time(START), "{bytes}");

    // A clock that is a year ahead for a short time removes nothing for its age.
    let since = server.events("db").since;
    server.limits.bytes_max = usize::MAX;
    server.restart();
    for step in [365, -365] {
        server.time += step * Time::DAY;
        server.pass(61);
    }
    assert_eq!(server.events("db").since, since);

    (0..33 * 24).for_each(|_| server.pass(3600));
    let age = server.time - server.events("db").since.0;
    assert!((30 * Time::DAY..32 * Time::DAY).contains(&age), "{age}");
    server.restart();
    assert_eq!(server.instances_at("db", server.time).instances[0].outages[0].from, Time(START));
}

#[test]
fn first_change_of_a_check_after_an_outage_may_have_happened_in_it() {
    let mut server = Server::new(Limits::new(true, 0));
    ["web", "db"].iter().for_each(|name| server.set(name, "passing"));
    server.time += 30_000;
    server.restart();
    for (secs, name, status, is_approximate) in
        [(1, "web", "critical", true), (1, "web", "passing", false), (10, "db", "critical", false)]
    {
        server.pass(secs);
        server.set(name, status);
        assert_eq!(
            server.events(name).events.last().unwrap().is_approximate,
            is_approximate,
            "{name} {status}"
        );
    }
}

#[test]
fn torn_line_is_a_gap_after_which_the_state_is_right() {
    let mut server = Server::new(Limits::new(true, 0));
    server.set("web", "passing");
    server.pass(60);
    server.set("web", "critical");
    let file = &server.files()[0];
    let bytes = fs::read(file).unwrap();
    fs::write(file, [&bytes[..bytes.len() - 20], &[0; 20]].concat()).unwrap();
    fs::write(file.with_file_name("00000002.history"), "").unwrap();
    server.time += 30_000;
    server.restart();
    let list = server.events("web");
    let last = list.events.last().unwrap();
    assert_eq!((&*last.after, last.is_approximate, last.time), ("critical", true, Time(server.time)));
    let gaps = Vec::from_iter(list.gaps.iter().map(|gap| (gap.from.0 - START, gap.until.0 - START)));
    assert_eq!(gaps, [(60_000, 90_000)]);
}

#[test]
fn failed_host_counts_for_the_instances_that_it_had_then() {
    let mut server = Server::new(Limits::new(true, 0));
    server.set("web", "passing");
    server.pass(10);
    server.register(None, Check { id: "serfHealth".into(), status: "critical".into(), ..Check::default() });
    server.pass(10);
    server.apply(Command::Deregister { node: "ash".into(), target: Target::Node });
    server.pass(10);
    server.set("web", "passing");
    let causes = |secs: i64| {
        let list = server.instances_at("web", START + secs * 1000);
        let outages = list.instances.iter().flat_map(|instance| &instance.outages);
        format!("{} {:?}", list.total, Vec::from_iter(outages.map(|outage| outage.cause)))
    };
    assert_eq!([5, 15, 25, 35].map(causes), ["1 []", "1 [Host]", "1 [Removal]", "1 []"]);
}

#[test]
fn file_of_the_first_version_is_read() {
    let mut server = Server::new(Limits::new(true, 0));
    let sample =
        Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/formats/v8/history/00000001.history");
    fs::copy(sample, &server.files()[0]).unwrap();
    server.time += Time::DAY;
    server.restart();
    let list = server.events("web");
    let expected = [
        "web-1 was registered on ash",
        "check 'alive' of web-1 is critical: refused",
        "check 'alive' of web-1 changed 15 times since 08:00:20 UTC, and is passing",
    ];
    assert_eq!((texts(&list), list.gaps.len()), (expected.to_vec(), 2));
    assert_eq!(&*server.instances_at("db", START).instances[0].outages[0].output, "new disk");
}

#[test]
fn index_of_finished_files_leaves_memory_and_still_answers_queries() {
    let mut server = Server::new(Limits { file_bytes: 256 << 10, ..Limits::new(true, 0) });
    server.set("db", "passing");
    server.pass(10);
    server.set("db", "critical");
    server.pass(10);
    server.set("db", "passing");
    let events = server.events("db");
    for number in 0.. {
        if server.writer.snapshot(server.time).index.segments.len() > 1 {
            break;
        }
        server.set(&format!("job{number}"), "passing");
    }
    for _ in 0..2 {
        assert_eq!(server.writer.snapshot(server.time).index.segments[0].resident.capacity(), 0);
        assert_eq!(texts(&server.events("db")), texts(&events));
        let outages = &server.instances_at("db", START + 15_000).instances[0].outages;
        assert_eq!((outages[0].from, outages[0].until), (Time(START + 10_000), Some(Time(START + 20_000))));
        server.restart();
    }
}
