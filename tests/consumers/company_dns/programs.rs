//! Starts BIND, Unbound, Knot DNS and NSD. They know only loopback addresses.

use std::{
    collections::BTreeSet,
    fs,
    net::{Ipv4Addr, SocketAddr, TcpListener, UdpSocket},
    os::unix::process::CommandExt,
    path::Path,
    process::Command,
    time::Duration,
};

use hickory_proto::{
    op::Message,
    rr::{RData, RecordType},
};
use nix::{
    sys::signal::{Signal, killpg},
    unistd::Pid,
};

use crate::support::{
    DEADLINE, Folder, Process, exchange_udp, fresh_address, piped, query_with_edns, run,
    unbound::long_timeouts, wait_for,
};

pub const SECRET: &str = "bGljdG9yIHNoYXJlcyB0aGlzIHdpdGggdGVzdHMgb25seQ==";

/// A running DNS server. It is killed with its child processes when this is dropped.
pub struct Program {
    pub name: &'static str,
    pub address: SocketAddr,
    process: Process,
    _folder: Folder,
}

impl Program {
    /// Starts BIND, Knot DNS and NSD as secondaries of a zone. They listen at the addresses of [`secondary_addresses`].
    pub fn secondaries(
        zone: &str,
        primaries: &[Ipv4Addr],
        [bind, knot, nsd]: [SocketAddr; 3],
    ) -> [Program; 3] {
        let each = |line: &dyn Fn(&Ipv4Addr) -> String| primaries.iter().map(line).collect::<String>();
        let listed = each(&|ip| format!("{ip} port 8600 key xfr; "));
        let bind_zone = format!(
            r#"{}
            zone "{zone}" {{
              type secondary; primaries {{ {listed} }}; allow-transfer {{ any; }};
              min-refresh-time 30; min-retry-time 5;
            }};"#,
            key_file()
        );
        let remotes = each(&|ip| format!("\n  - id: at{ip}\n    address: {ip}@8600\n    key: xfr"));
        let ids: Vec<String> = primaries.iter().map(|ip| format!("at{ip}")).collect();
        let (ip, port, ids) = (knot.ip(), knot.port(), ids.join(", "));
        let knot_config = format!(
            "server:\n  rundir: .\n  listen: {ip}@{port}\n  udp-workers: 1\n  tcp-workers: 1\n  background-workers: 1\n\
             log:\n  - target: stderr\n    any: info\ndatabase:\n  storage: .\n\
             key:\n  - id: xfr\n    algorithm: hmac-sha256\n    secret: {SECRET}\nremote:{remotes}\n\
             acl:\n  - id: notify\n    key: xfr\n    action: notify\n  - id: test\n    action: transfer\n\
             zone:\n  - domain: {zone}\n    storage: .\n    master: [{ids}]\n    acl: [notify, test]\n    \
             zonefile-sync: -1\n    journal-content: none\n"
        );
        let requests = each(&|ip| format!("request-xfr: {ip}@8600 xfr\nallow-notify: {ip} xfr\n"));
        let nsd_zone = format!(
            "key:\nname: xfr\nalgorithm: hmac-sha256\nsecret: \"{SECRET}\"\n\
             zone:\nname: {zone}\n{requests}provide-xfr: 127.0.0.0/8 NOKEY\n"
        );
        [
            Program::bind(bind, "recursion no;", &bind_zone, &[]),
            Program::start("knotd", knot, &["-c", "config"], &[("config", &knot_config)]),
            Program::nsd(nsd, &nsd_zone, &[]),
        ]
    }

    /// Starts a server for a root zone with these records, at port 53.
    pub fn root(records: &str) -> Program {
        let ip = fresh_address();
        let zone =
            format!("$TTL 300\n. SOA root. dns.root. 1 60 60 600 1\n. NS root.\nroot. A {ip}\n{records}\n");
        Program::nsd((ip, 53).into(), "zone:\nname: .\nzonefile: zone\n", &[("zone", &zone)])
    }

    /// Starts BIND and Unbound as resolvers that begin at this root server.
    pub fn resolvers(root: &Program) -> [Program; 2] {
        let hints = format!(". 300 NS root.\nroot. 300 A {}\n", root.address.ip());
        let zone = r#"zone "." { type hint; file "hints"; };"#;
        let ip = fresh_address();
        let unbound = format!(
            "server:\ninterface: {ip}@5353\nusername: \"\"\nchroot: \"\"\ndirectory: \"\"\npidfile: \"\"\nuse-syslog: no\n\
             root-hints: hints\ndo-not-query-localhost: no\ndo-ip6: no\nmodule-config: iterator\n"
        ) + &long_timeouts();
        let files = [("config", &*unbound), ("hints", &hints)];
        [
            Program::bind(free_local_address(), "recursion yes;", zone, &files[1..]),
            Program::start("unbound", (ip, 5353).into(), &["-d", "-c", "config"], &files),
        ]
    }

    fn bind(address: SocketAddr, options: &str, zones: &str, files: &[(&str, &str)]) -> Program {
        let config = format!(
            r#"options {{
              listen-on port {} {{ 127.0.0.1; }}; pid-file none; session-keyfile none;
              dnssec-validation no; notify no; {options}
            }};
            controls {{ }};
            {zones}"#,
            address.port()
        );
        let files = [files, &[("config", &config)]].concat();
        Program::start("named", address, &["-g", "-4", "-n", "1", "-c", "config"], &files)
    }

    fn nsd(address: SocketAddr, zones: &str, files: &[(&str, &str)]) -> Program {
        let config = format!(
            "server:\nip-address: {}@{}\nusername: \"\"\nzonesdir: \"\"\ndatabase: \"\"\npidfile: \"\"\nxfrdfile: \"\"\n\
             xfrdir: .\nzonelistfile: zone.list\nverbosity: 1\nrrl-ratelimit: 0\nremote-control:\ncontrol-enable: no\n{zones}",
            address.ip(),
            address.port()
        );
        Program::start("nsd", address, &["-d", "-c", "config"], &[files, &[("config", &config)]].concat())
    }

    fn start(name: &'static str, address: SocketAddr, arguments: &[&str], files: &[(&str, &str)]) -> Program {
        let folder = Folder::new();
        files.iter().for_each(|(name, text)| folder.write(name, text));
        let process = Process::start(piped(name).args(arguments).current_dir(&*folder).process_group(0));
        Program { name, address, process, _folder: folder }
    }

    pub fn log(&self) -> String {
        format!("log of {}:\n{}", self.name, self.process.log())
    }

    /// Returns the response to a query. It waits until the program responds.
    pub fn ask(&self, name: &str, kind: RecordType) -> Message {
        let response =
            || exchange_udp(self.address, &query_with_edns(name, kind), Duration::from_secs(5)).ok();
        wait_for("a response", response, || self.log())
    }

    /// Waits until a name has this number of records.
    pub fn wait_for_records(&self, name: &str, kind: RecordType, count: usize) {
        let has_them = || (self.ask(name, kind).answers.len() == count).then_some(());
        wait_for(&format!("{count} records of {name}"), has_them, || self.log());
    }
}

impl Drop for Program {
    fn drop(&mut self) {
        let _already_gone = killpg(Pid::from_raw(self.process.id() as i32), Signal::SIGKILL);
    }
}

/// Returns addresses for BIND, Knot DNS and NSD.
pub fn secondary_addresses() -> [SocketAddr; 3] {
    [free_local_address(), (fresh_address(), 5353).into(), (fresh_address(), 5353).into()]
}

/// Returns a free port at 127.0.0.1, because BIND listens only at the addresses of interfaces. The port is below those
/// that the system gives to clients.
pub fn free_local_address() -> SocketAddr {
    let any = || SocketAddr::from((Ipv4Addr::LOCALHOST, fastrand::u16(20_000..32_000)));
    let is_free =
        |address: &SocketAddr| UdpSocket::bind(address).is_ok() && TcpListener::bind(address).is_ok();
    std::iter::repeat_with(any).find(is_free).unwrap()
}

pub fn key_file() -> String {
    format!("key \"xfr\" {{\n\talgorithm hmac-sha256;\n\tsecret \"{SECRET}\";\n}};\n")
}

/// Returns the serial of a zone at a server. `None` if it has none.
pub fn serial(server: SocketAddr, zone: &str) -> Option<u32> {
    let response = exchange_udp(server, &query_with_edns(zone, RecordType::SOA), DEADLINE).ok()?;
    match &response.answers.first()?.data {
        RData::SOA(soa) => Some(soa.serial),
        _ => None,
    }
}

/// Returns the records of a zone at a server, as `dig` prints them. There are none if the transfer fails.
pub fn transfer(server: SocketAddr, zone: &str, options: &[&str]) -> BTreeSet<String> {
    let mut dig = Command::new("dig");
    dig.args([
        &format!("@{}", server.ip()),
        "-p",
        &server.port().to_string(),
        zone,
        "AXFR",
        "+noall",
        "+answer",
    ]);
    let output = run(dig.args(options)).text();
    let records = output.lines().filter(|line| line.contains("IN") && !line.starts_with(';'));
    let records = records.map(|line| line.split_whitespace().collect::<Vec<_>>().join(" "));
    if output.contains("; Transfer failed") { BTreeSet::new() } else { records.collect() }
}

/// Writes the key file into a folder, and returns the block `lictor` of a primary for these secondaries.
pub fn primary_config(folder: &Path, zone: &str, notify: &[SocketAddr]) -> String {
    let path = folder.join("xfr.key");
    fs::write(&path, key_file()).unwrap();
    let notify: Vec<String> = notify.iter().map(SocketAddr::to_string).collect();
    format!(
        r#"lictor {{ dns {{
          authority {{ zone = "{zone}" }}
          transfer {{ key_file = {path:?}, from = ["127.0.0.1"], notify = {notify:?} }}
        }} }}"#
    )
}
