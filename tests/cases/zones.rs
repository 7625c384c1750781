//! Tests of zone files: comparison with BIND, errors in files, and reloading of changed files.

use std::{
    collections::BTreeSet,
    fs,
    net::{Ipv4Addr, SocketAddr, TcpListener},
    path::Path,
    process::Command,
};

use hickory_proto::{
    op::{Message, MessageType, OpCode, Query, ResponseCode},
    rr::{Name, RData, Record, RecordType},
};
use lictor_catalog::Catalog;
use lictor_dns::{CatalogState, Client, Responder, Settings, StaticZones, Transport, View, ZoneFiles};

use crate::support::{
    Agent, DEADLINE, Folder, Process, ask, exchange_tcp, lictor_path, piped, require, wait_for,
};

const ZONE: &str = "corp.example.";

/// Names in `tests/zones/corp.example.zone`, and names that do not exist.
const NAMES: &[&str] = &[
    "@",
    "ns1",
    "NS1",
    "mail",
    "many",
    "MaNy.Corp",
    "nothing",
    "x.nothing",
    "x.ns1",
    "below",
    "down.below",
    "deep.down.below",
    "x.down.below",
    "wild",
    "*.wild",
    "q.wild",
    "a.b.wild",
    "www.wild",
    "x.www.wild",
    "deep.wild",
    "q.deep.wild",
    "alias.wild",
    "q.alias.wild",
    "odd",
    "*.odd",
    "q.odd",
    "x.*.odd",
    "y.*.odd",
    "x.q.odd",
    "alias",
    "a1",
    "a2",
    "a3",
    "dead",
    "circle1",
    "circle2",
    "self",
    "out",
    "intowild",
    "intocut",
    "intodname",
    "toapex",
    "lab",
    "ns1.lab",
    "ns2.lab",
    "host.lab",
    "a.b.lab",
    "other",
    "x.other",
    "self-served",
    "x.self-served",
    "old",
    "many.old",
    "a1.old",
    "lab.old",
    "nothing.old",
    "a.b.old",
    "away",
    "x.away",
    "to-long",
    "aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa.bbbbbbbbbbbbbbbbbbbbbbbbbb.abcdefghijklmnopqrstuvwxyzabcdefghijklmnopqrstuvwxyz.to-long",
    "srv",
    "sub\\.dot.x_",
    "sub.dot.x_",
    "x_",
    "svc",
    "svc1",
    "svc2",
    "tlsa",
    "key",
    "enum",
    "uri",
    "loc",
    "generic",
    "host",
    "dnskey",
    "sub",
    "relative.sub",
    "after.sub",
    "people",
    "ada.people",
    "ada.mail.people",
    "mail.people",
];

const TYPES: &[u16] = &[
    1, 2, 5, 6, 12, 13, 15, 16, 17, 18, 28, 29, 33, 35, 39, 43, 44, 48, 49, 52, 64, 65, 255, 256, 257, 65280,
];

#[test]
fn responses_are_equal_to_those_of_bind() {
    require!("named");
    let bind = Bind::start();
    let zones = served(Path::new("tests/zones"));
    let mut faults = Vec::new();
    for name in NAMES {
        // In unsigned zones, BIND omits DNSSEC records from responses to ANY.
        for kind in TYPES.iter().filter(|kind| *name != "dnskey" || **kind != 255) {
            let name = if *name == "@" { ZONE.to_string() } else { format!("{name}.{ZONE}") };
            let packet = query(&name, *kind);
            let (ours, theirs) = (ours(&zones, &packet), exchange_tcp(bind.addr, &packet, DEADLINE).unwrap());
            let (ours, theirs) = (comparable(&ours), comparable(&theirs));
            if ours != theirs {
                faults.push(format!(
                    "{name} {}\n  ours   {ours:?}\n  theirs {theirs:?}",
                    RecordType::from(*kind)
                ));
            }
        }
    }
    assert!(faults.is_empty(), "{} of {}\n{}", faults.len(), NAMES.len() * TYPES.len(), faults.join("\n"));
}

/// Returns the parts of a response that must be equal: response code, AA bit, answer section, authority section, and
/// the glue records of a referral. For a CNAME loop, BIND sends SERVFAIL and lictor NOERROR, so this returns NOERROR
/// for both.
fn comparable(message: &Message) -> (ResponseCode, bool, BTreeSet<String>, BTreeSet<String>) {
    let lines = |records: &[Record]| records.iter().map(line).collect::<BTreeSet<String>>();
    let refers = message.authorities.iter().find(|record| record.record_type() == RecordType::NS);
    let mut rest = lines(&message.authorities);
    if let Some(refers) = refers {
        let within = message.additionals.iter().filter(|record| refers.name.zone_of(&record.name));
        rest.extend(within.map(line));
    }
    let head = &message.metadata;
    let circle = head.response_code == ResponseCode::ServFail && !message.answers.is_empty();
    let code = if circle { ResponseCode::NoError } else { head.response_code };
    (code, head.authoritative, lines(&message.answers), rest)
}

/// Returns a record in lower case. BIND uses the letter case of the file, and lictor that of the query.
fn line(record: &Record) -> String {
    let data = match &record.data {
        RData::Unknown { rdata, .. } => format!("{:02x?}", rdata.anything),
        data => data.to_string().to_lowercase(),
    };
    let name = record.name.to_string().to_lowercase();
    format!("{name} {} {} {data}", record.ttl, record.record_type())
}

fn query(name: &str, kind: u16) -> Vec<u8> {
    let mut message = Message::new(fastrand::u16(..), MessageType::Query, OpCode::Query);
    message.add_query(Query::query(Name::from_ascii(name).unwrap(), RecordType::from(kind)));
    message.to_vec().unwrap()
}

fn served(directory: &Path) -> StaticZones {
    let mut files = ZoneFiles::default();
    for message in files.read(&[directory.into()], &["consul."], true) {
        assert!(!message.is_fault(), "{message}");
    }
    files.zones(true)
}

fn ours(zones: &StaticZones, packet: &[u8]) -> Message {
    let (catalog, settings) = (Catalog::default(), Settings::default());
    let view = View::new(Some(&catalog), &settings, zones, CatalogState::Current);
    let client = Client { transport: Transport::Tcp, ip: Ipv4Addr::LOCALHOST.into() };
    let mut reply = Vec::new();
    Responder::new(1).respond(&view, &client, packet, &mut reply);
    Message::from_vec(&reply).unwrap_or_else(|error| panic!("{error}: {reply:02x?}"))
}

/// A running BIND with the zone corp.example.
struct Bind {
    _process: Process,
    addr: SocketAddr,
    _folder: Folder,
}

impl Bind {
    fn start() -> Bind {
        // BIND only listens on addresses of interfaces, so this is 127.0.0.1 with a free port.
        let addr = TcpListener::bind("127.0.0.1:0").and_then(|free| free.local_addr()).unwrap();
        let (ip, port) = (addr.ip(), addr.port());
        let folder = Folder::new();
        let zones = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/zones");
        for file in ["corp.example.zone", "people.inc"] {
            fs::copy(zones.join(file), folder.join(file)).unwrap();
        }
        let at = folder.display();
        let conf = format!(
            "options {{ directory \"{at}\"; pid-file none; session-keyfile none; listen-on port {port} {{ {ip}; }};
             listen-on-v6 {{ none; }}; recursion no; notify no; dnssec-validation no; minimal-responses yes; zero-no-soa-ttl no; }};
             controls {{ }};
             zone \"corp.example\" {{ type primary; file \"corp.example.zone\"; check-names ignore; }};"
        );
        fs::write(folder.join("named.conf"), conf).unwrap();
        let named =
            Process::start(piped("named").args(["-g", "-n", "1", "-c"]).arg(folder.join("named.conf")));
        named.wait_for_log(" running\n");
        Bind { _process: named, addr, _folder: folder }
    }
}

/// Runs the cases in `tests/zones/files.txt`. A case has a title after `==`, files after `-- NAME`, and the expected
/// messages after `-- expect`. `$` is the directory of the files. `LICTOR_EXPECT=write` replaces the expected messages.
#[test]
fn all_cases_give_the_expected_messages() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/zones/files.txt");
    let script = fs::read_to_string(&path).unwrap();
    let (head, cases) = script.split_once("\n== ").unwrap();
    let mut written = head.to_string();
    for case in cases.split("\n== ") {
        let (given, _) = case.split_once("-- expect\n").unwrap_or_else(|| panic!("no -- expect in {case}"));
        written.push_str(&format!("\n== {given}-- expect\n{}", outcome(given)));
    }
    if std::env::var("LICTOR_EXPECT").is_ok_and(|mode| mode == "write") {
        fs::write(&path, written).unwrap();
        return;
    }
    for (line, (expected, found)) in script.lines().zip(written.lines()).enumerate() {
        assert_eq!(expected, found, "files.txt:{} (expected, found)", line + 1);
    }
    assert_eq!(script.trim_end(), written.trim_end());
}

fn outcome(case: &str) -> String {
    let folder = Folder::new();
    for part in case.split("\n-- ").skip(1).filter(|part| !part.is_empty()) {
        let (name, text) = part.split_once('\n').unwrap_or((part, ""));
        let path = folder.join("zones").join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        let pieces = Vec::from_iter(text.split("<0xe9>").map(str::as_bytes));
        fs::write(path, pieces.join(&0xe9)).unwrap();
    }
    let root = format!("{}/", folder.join("zones").display());
    let message = ZoneFiles::default().read(&[folder.join("zones")], &["consul.", "corp.test."], true);
    let shown = |message: String| message.replace(&root, "").replace(root.trim_end_matches('/'), "$");
    message.iter().map(|message| format!("{}\n", shown(message.to_string()))).collect()
}

/// The zone files of this repository are valid, and BIND accepts them. Its only complaint is that the loopback zones
/// have a name server without an address.
#[test]
fn bind_accepts_our_zone_files() {
    let v6 = format!("1.{}ip6.arpa", "0.".repeat(31));
    for (zone, file) in [
        ("corp.example", "example"),
        ("localhost", "localhost"),
        ("127.in-addr.arpa", "loopback-v4"),
        (&v6, "loopback-v6"),
    ] {
        require!("named-checkzone");
        let checked =
            Command::new("named-checkzone").args([zone, &format!("zones/{file}.zone")]).output().unwrap();
        let text = String::from_utf8_lossy(&checked.stdout).into_owned();
        let meant = format!("zone {zone}/IN: NS '{zone}' has no address records (A or AAAA)");
        let is_empty = text.lines().all(|line| line == meant || line.ends_with("not loaded due to errors."));
        assert!(checked.status.success() || is_empty, "{file}: {text}");
    }
}

/// BIND converts a file to plain records. lictor must serve the same for both files, also if the first one has another
/// encoding or other line ends.
#[test]
fn records_are_those_that_bind_reads() {
    require!("named-checkzone");
    let path = "tests/corpus/zones/series.zone";
    let dump = ["-q", "-D", "-i", "none", "-k", "ignore", "a.example", path];
    let dump = Command::new("named-checkzone").args(dump).output().unwrap();
    assert!(dump.status.success(), "{dump:?}");
    let load = |bytes: &[u8]| {
        let folder = Folder::new();
        fs::write(folder.join("a.example.zone"), bytes).unwrap();
        served(&folder)
    };
    let (theirs, dump) = (load(&dump.stdout), String::from_utf8(dump.stdout).unwrap());
    let owners: BTreeSet<&str> = dump.lines().filter_map(|line| line.split_whitespace().next()).collect();
    assert_eq!(owners.len(), 15, "{dump}");
    let packet = |owner: &str| {
        let labels = owner.split('.').flat_map(|label| [label.len() as u8].into_iter().chain(label.bytes()));
        [0, 7, 0, 0, 0, 1, 0, 0, 0, 0, 0, 0]
            .into_iter()
            .chain(labels)
            .chain([0, 255, 0, 1])
            .collect::<Vec<u8>>()
    };
    let text = fs::read_to_string(path).unwrap();
    let utf16: Vec<u8> = format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes).collect();
    for bytes in [text.replace('\n', "\r").into(), text.replace('\n', "\r\n").into(), utf16, text.into()] {
        let zones = load(&bytes);
        for owner in &owners {
            let (found, expected) = (ours(&zones, &packet(owner)), ours(&theirs, &packet(owner)));
            assert!(!expected.answers.is_empty(), "{owner}");
            assert_eq!(comparable(&found), comparable(&expected), "{owner}");
        }
    }
}

/// One file may serve several zones, and the stated origin replaces the name of the file.
#[test]
fn configuration_states_the_origin() {
    let folder = Folder::new();
    let (file, other) = (folder.join("db.corp"), folder.join("other"));
    fs::write(&file, format!("{SOA}www A 192.0.2.1\n")).unwrap();
    fs::write(&other, format!("$ORIGIN x.example.\n{SOA}")).unwrap();
    let files =
        format!(r#"{{ "corp.example" = {file:?}, "Lab.example." = {file:?}, "c.example" = {other:?} }}"#);
    let config = format!("lictor {{ dns {{ zones = [{file:?}] zone_files = {files} }} }}");
    let agent = Agent::start(&["-dev", "-hcl", &config]);
    for name in ["www.corp.example.", "www.lab.example."] {
        assert_eq!(agent.answers(name, RecordType::A), ["A 192.0.2.1"]);
    }
    let code = |name: &str| ask(agent.dns(), name, RecordType::A).metadata.response_code;
    assert_eq!((code("www.db.corp."), code("c.example.")), (ResponseCode::Refused, ResponseCode::ServFail));
    agent.wait_for_log(
        "the SOA record is at x.example.; expected c.example., as lictor.dns.zone_files states",
    );
    fs::write(&file, format!("{SOA}www A 192.0.2.2\n")).unwrap();
    agent.wait_for_answers("www.lab.example.", RecordType::A, &["A 192.0.2.2"]);
}

/// Each of these files includes the next one 20 times.
#[test]
fn number_of_included_files_is_limited() {
    let files = (1..8).map(|at| format!("-- {at}.inc\n{}", format!("$INCLUDE {}.inc\n", at + 1).repeat(20)));
    let case = format!("\n-- a.example.zone\n{SOA}$INCLUDE 1.inc\n{}-- 8.inc\n;", files.collect::<String>());
    let messages = outcome(&case);
    assert!(messages.contains(": more than 4096 files are included in a zone\n"), "{messages}");
    assert_eq!(messages.lines().count(), 2, "{messages}");
}

/// `lictor dns install` keeps the settings of such a file, and restores its bytes.
#[test]
fn resolv_conf_with_a_latin1_comment_is_changed_and_restored() {
    let folder = Folder::new();
    let (path, original) = (folder.join("etc/resolv.conf"), b"# caf\xe9\nnameserver 192.0.2.53\n");
    fs::create_dir(folder.join("etc")).unwrap();
    fs::write(&path, original).unwrap();
    let install = |more: &[&str]| {
        let mut command = Command::new(lictor_path());
        command.args(["dns", "install", "-resolver=resolv.conf", "-root"]).arg(&*folder);
        let output = command.args(more).output().unwrap();
        assert!(output.status.success(), "{output:?}");
    };
    install(&["-server=127.0.0.1:53", "-domain=consul", "-apply"]);
    let installed = fs::read(&path).unwrap();
    let text = String::from_utf8_lossy(&installed);
    assert!(text.contains("nameserver 127.0.0.1\n") && installed.ends_with(original), "{text}");
    install(&["-undo"]);
    assert_eq!(fs::read(&path).unwrap(), original);
}

const SOA: &str = "$TTL 60\n@ SOA ns hostmaster 1 2 3 4 5\n@ NS ns\n";

/// Changed files are noticed without a reload. A reload reads them at once.
#[test]
fn agent_reloads_changed_zone_files() {
    let folder = Folder::new();
    let file = |name: &str| folder.join(name);
    let www = |address: &str| format!("{SOA}www A {address}\n$INCLUDE more.inc\n");
    fs::write(file("more.inc"), "more A 192.0.2.100\n").unwrap();
    fs::write(file("a.example.zone"), www("192.0.2.1")).unwrap();
    fs::write(file("b.example.zone"), "@ 60 SOA\n").unwrap();
    let zones = format!("lictor {{ dns {{ zones = [\"{}\"] }} }}", folder.display());
    let agent = Agent::start(&["-dev", "-hcl", &zones]);
    let shown = |name: &str| file(name).display().to_string();
    agent.wait_for_log(&format!("{}:1:9: SOA ends here; expected a name", shown("b.example.zone")));
    let code = |name: &str| ask(agent.dns(), name, RecordType::A).metadata.response_code;
    assert_eq!(code("www.b.example."), ResponseCode::ServFail, "the zone file exists but is invalid");
    assert_eq!(agent.answers("www.a.example.", RecordType::A), ["A 192.0.2.1"]);

    fs::write(file("a.example.zone"), www("192.0.2.2")).unwrap();
    agent.wait_for_answers("www.a.example.", RecordType::A, &["A 192.0.2.2"]);
    fs::write(file("more.inc"), "more A 192.0.2.101\n").unwrap();
    agent.wait_for_answers("more.a.example.", RecordType::A, &["A 192.0.2.101"]);

    fs::write(file("a.example.zone"), www("192.0.2.300")).unwrap();
    agent.wait_for_log(&format!("{}:4:7: found \"192.0.2.300\"", shown("a.example.zone")));
    agent.wait_for_log("the zone a.example. is served as it was before");
    assert_eq!(agent.answers("www.a.example.", RecordType::A), ["A 192.0.2.2"]);
    fs::write(file("a.example.zone"), www("192.0.2.3")).unwrap();
    agent.signal("HUP");
    agent.wait_for_answers("www.a.example.", RecordType::A, &["A 192.0.2.3"]);

    fs::write(file("c.example.zone"), format!("{SOA}www A 192.0.2.4\n")).unwrap();
    fs::remove_file(file("a.example.zone")).unwrap();
    fs::remove_file(file("b.example.zone")).unwrap();
    agent.wait_for_answers("www.c.example.", RecordType::A, &["A 192.0.2.4"]);
    agent.wait_for_log("was removed; the zone a.example. is no longer served");
    let gone = || (code("www.a.example.") == ResponseCode::Refused).then_some(());
    wait_for("both zones to be gone", gone, || agent.log());
    // The first file was read at the start, after two changes, and after SIGHUP. Unchanged files are not read again.
    let count = |text: String| agent.log().matches(&text).count();
    assert_eq!(count(format!("{}: serving the zone", shown("a.example.zone"))), 4, "{}", agent.log());
    assert_eq!(count(format!("{}: has errors", shown("b.example.zone"))), 2, "{}", agent.log());
    assert_eq!(code("www.b.example."), ResponseCode::Refused);
}

/// If two files change at the same time, the old content of one does not conflict with the new content of the other.
#[test]
fn files_can_exchange_their_zones() {
    let folder = Folder::new();
    let file = |name: &str| folder.join(name);
    let write = |name: &str, zone: &str| {
        fs::write(file("new"), format!("$ORIGIN {zone}.example.\n{SOA}www A 192.0.2.1\n")).unwrap();
        fs::rename(file("new"), file(name)).unwrap();
    };
    let (mut files, paths) = (ZoneFiles::default(), [folder.to_path_buf()]);
    let mut read = || -> Vec<String> {
        let message = files.read(&paths, &["consul."], false);
        message
            .iter()
            .map(|message| message.to_string().replace(&format!("{}/", folder.display()), ""))
            .collect()
    };
    let serving =
        |file: &str, zone: &str| format!("{file}: serving the zone {zone}.example., serial 1, 3 records");
    write("1.zone", "a");
    write("2.zone", "b");
    assert_eq!(read(), [serving("1.zone", "a"), serving("2.zone", "b")]);
    write("1.zone", "b");
    write("2.zone", "a");
    assert_eq!(read(), [serving("1.zone", "b"), serving("2.zone", "a")]);
    write("1.zone", "a");
    write("2.zone", "c");
    assert_eq!(read(), [serving("1.zone", "a"), serving("2.zone", "c")]);
    // An invalid file keeps its zone, so that no other file can define this zone.
    fs::write(file("1.zone"), "x B 1\n").unwrap();
    write("2.zone", "a");
    assert!(read().iter().any(|message| message.contains("the zone a.example. is already defined in")));
    assert_eq!(read(), Vec::<String>::new());
}

#[test]
fn reload_adds_and_removes_zones() {
    let folder = Folder::new();
    fs::write(folder.join("a.example.zone"), format!("{SOA}www A 192.0.2.1\n")).unwrap();
    let agent = Agent::start(&["-dev"]);
    let config = |zones: &str| {
        let text = format!("lictor {{ dns {{ zones = [{zones}] }} }}");
        fs::write(agent.folder.join("zones.hcl"), text).unwrap();
        agent.signal("HUP");
    };
    config(&format!("{:?}", folder.join("a.example.zone")));
    agent.wait_for_answers("www.a.example.", RecordType::A, &["A 192.0.2.1"]);
    fs::write(folder.join("a.example.zone"), format!("{SOA}www A 192.0.2.2\n")).unwrap();
    agent.wait_for_answers("www.a.example.", RecordType::A, &["A 192.0.2.2"]);
    config(&format!("{:?}", folder.join("missing")));
    agent.wait_for_log("no such file or directory; expected a directory of master files");
    assert_eq!(
        agent.answers("www.a.example.", RecordType::A),
        ["A 192.0.2.2"],
        "an invalid configuration changes nothing"
    );
    config("");
    agent.wait_for_answers("www.a.example.", RecordType::A, &[]);
}

/// An agent with an invalid zone file starts without this zone. `lictor validate` reports it before.
#[test]
fn validate_also_checks_zone_files() {
    let folder = Folder::new();
    fs::write(folder.join("a.example.zone"), SOA).unwrap();
    let file = folder.join("agent.hcl");
    let config = format!(
        "data_dir = \"/tmp\"\nbind_addr = \"127.0.0.1\"\nlictor {{ dns {{ zones = [{:?}] }} }}",
        &*folder
    );
    fs::write(&file, config).unwrap();
    let validate = || {
        let out = Command::new(lictor_path()).arg("validate").arg(&file).output().unwrap();
        (out.status.code(), String::from_utf8_lossy(&[out.stdout, out.stderr].concat()).into_owned())
    };
    assert_eq!(validate(), (Some(0), "Configuration is valid!\n".into()));
    fs::write(folder.join("a.example.zone"), format!("{SOA}x.test. A 192.0.2.1\n")).unwrap();
    let (code, text) = validate();
    assert!(
        code == Some(0) && text.contains("Warning: ") && text.contains("x.test. is outside the zone"),
        "{text}"
    );
    fs::write(folder.join("a.example.zone"), format!("{SOA}x B 1\n")).unwrap();
    let (code, text) = validate();
    assert!(code == Some(1) && text.contains("a.example.zone:4:3: found \"B\"; expected a type"), "{text}");
}
