//! A secondary DNS server for the zone of the primary datacenter. Like BIND, it asks for changes after a NOTIFY and at an
//! interval, and it ignores a server whose serial is not newer than its own.

use std::{
    collections::{BTreeMap, BTreeSet},
    io::{Read, Write},
    net::{Ipv4Addr, SocketAddr},
    path::Path,
    sync::{Arc, Mutex},
    time::{Duration, UNIX_EPOCH},
};

use base64::{Engine, prelude::BASE64_STANDARD};
use hickory_proto::{
    op::{Message, OpCode, ResponseCode},
    rr::{Name, RData, Record, RecordType, TSigner, rdata::tsig::TsigAlgorithm},
};

use crate::{
    api::Api,
    simulator::program::OPERATOR,
    support::{
        framed, query,
        system::{TcpStream, UdpSocket, thread, wall_clock},
    },
};

#[derive(Clone)]
pub struct Secondary(Arc<Mutex<Zone>>);

#[derive(Default)]
struct Zone {
    /// `None` before the first transfer.
    soa: Option<Record>,
    /// The other records, such as `web.service.consul. A 10.0.0.1`.
    records: BTreeSet<String>,
    /// The records of each serial that it has had. `None` if the servers may use a serial twice.
    versions: Option<BTreeMap<u32, BTreeSet<String>>>,
}

const ADDRESS: SocketAddr = SocketAddr::new(OPERATOR, 5353);
const ZONE: &str = "consul.";
const SECRET: &[u8] = b"the secret of the key for transfers";
const REFRESH: Duration = Duration::from_secs(3);

/// Writes the key into a folder, and returns the configuration of a server that transfers the zone.
pub fn configure(folder: &Path) -> String {
    let (path, secret) = (folder.join("transfer.key"), BASE64_STANDARD.encode(SECRET));
    std::fs::write(&path, format!("key \"xfr\" {{ algorithm hmac-sha256; secret \"{secret}\"; }};\n"))
        .unwrap();
    format!(
        r#"lictor {{ dns {{ transfer {{ key_file = {path:?}, from = ["{OPERATOR}"], notify = ["{ADDRESS}"] }} }} }}"#
    )
}

impl Secondary {
    /// Starts a thread that follows these servers until the scenario ends.
    pub fn start(servers: Vec<Api>) -> Secondary {
        let zone = Zone { versions: Some(BTreeMap::new()), ..Zone::default() };
        let (secondary, socket) = (Secondary(Arc::new(Mutex::new(zone))), UdpSocket::bind(ADDRESS).unwrap());
        let own = secondary.clone();
        socket.set_read_timeout(Some(REFRESH)).unwrap();
        thread::spawn(move || {
            loop {
                let mut packet = [0; 512];
                if let Ok((length, from)) = socket.recv_from(&mut packet) {
                    let request = Message::from_vec(&packet[..length]).unwrap();
                    let mut response = Message::response(request.metadata.id, request.metadata.op_code);
                    if request.metadata.op_code != OpCode::Notify {
                        response.metadata.response_code = ResponseCode::Refused;
                    }
                    socket.send_to(&response.to_vec().unwrap(), from).unwrap();
                }
                own.refresh(servers[fastrand::usize(..servers.len())]);
            }
        });
        secondary
    }

    /// Accepts that the servers use a serial twice, because they go back in time.
    pub fn allow_repeated_serials(&self) {
        self.0.lock().unwrap().versions = None;
    }

    /// Drops the zone, as an operator does after the servers have gone back in time.
    pub fn forget(&self) {
        *self.0.lock().unwrap() = Zone::default();
    }

    pub fn serial(&self) -> Option<u32> {
        self.0.lock().unwrap().soa.as_ref().and_then(serial)
    }

    /// Returns the addresses of a name with a final dot.
    pub fn resolve(&self, name: &str) -> BTreeSet<Ipv4Addr> {
        let (zone, start) = (self.0.lock().unwrap(), format!("{name} A "));
        zone.records.iter().filter_map(|record| record.strip_prefix(&start)?.parse().ok()).collect()
    }

    /// Asks a server for the changes since the own version, and applies them.
    fn refresh(&self, server: Api) {
        let own = self.0.lock().unwrap().soa.clone();
        let Some(records) = transfer(server, own.clone()) else { return };
        if records.len() == 1 {
            return self.compare(server);
        }
        let mut zone = self.0.lock().unwrap();
        if zone.soa != own || own.and_then(|own| serial(&own)) >= serial(&records[0]) {
            return;
        }
        let changes = &records[1..records.len() - 1];
        let is_whole = changes.first().is_none_or(|first| serial(first).is_none());
        if is_whole {
            zone.records.clear();
        }
        // Each SOA record switches between the deleted records and the added ones.
        let mut adds = true;
        for record in changes {
            let text = text(record);
            match serial(record) {
                Some(_) => adds = !adds,
                None if adds => drop(zone.records.insert(text)),
                // The servers have tokens with different rights, but a version has those of one.
                None => assert!(
                    zone.records.remove(&text) || zone.versions.is_none(),
                    "a transfer deletes {text}, which the secondary lacks"
                ),
            }
        }
        zone.soa = Some(records[0].clone());
        let version = serial(&records[0]).map(|serial| (serial, zone.records.clone()));
        zone.versions.iter_mut().for_each(|versions| versions.extend(version.clone()));
    }

    /// Checks that the zone of a server has the records that its serial has always had.
    fn compare(&self, server: Api) {
        let Some(records) = transfer(server, None).filter(|records| records.len() > 1) else { return };
        let (zone, serial) = (self.0.lock().unwrap(), serial(&records[0]).unwrap());
        let Some(earlier) = zone.versions.as_ref().and_then(|versions| versions.get(&serial)) else { return };
        let found: BTreeSet<String> = records[1..records.len() - 1].iter().map(text).collect();
        let difference = Vec::from_iter(found.symmetric_difference(earlier));
        assert!(
            difference.is_empty(),
            "the serial {serial} has two contents, which differ in {difference:?}"
        );
    }
}

fn text(record: &Record) -> String {
    format!("{} {} {}", record.name, record.record_type(), record.data)
}

fn serial(record: &Record) -> Option<u32> {
    if let RData::SOA(soa) = &record.data { Some(soa.serial) } else { None }
}

/// Returns the records of a complete transfer, with all SOA records. Without `own`, it asks for the whole zone.
fn transfer(server: Api, own: Option<Record>) -> Option<Vec<Record>> {
    let mut request = query(ZONE, if own.is_some() { RecordType::IXFR } else { RecordType::AXFR });
    let own_serial = own.as_ref().and_then(serial);
    request.authorities.extend(own);
    let key = TSigner::new(SECRET.into(), TsigAlgorithm::HmacSha256, Name::from_ascii("xfr.").unwrap(), 300)
        .unwrap();
    request.finalize(&key, wall_clock().duration_since(UNIX_EPOCH).unwrap().as_secs()).unwrap();
    let mut stream = TcpStream::connect((server.0, 8600).into()).ok()?;
    stream.set_read_timeout(Some(REFRESH)).unwrap();
    stream.write_all(&framed(&request.to_vec().unwrap())).ok()?;
    let mut records: Vec<Record> = Vec::new();
    loop {
        let mut length = [0; 2];
        stream.read_exact(&mut length).ok()?;
        let mut message = vec![0; u16::from_be_bytes(length).into()];
        stream.read_exact(&mut message).ok()?;
        records.extend(Message::from_vec(&message).unwrap().answers);
        let newest = serial(records.first()?);
        let is_incremental = records.len() > 2 && serial(&records[1]).is_some();
        let count = records.iter().filter(|record| serial(record) == newest).count();
        if newest <= own_serial || count == if is_incremental { 3 } else { 2 } {
            return Some(records);
        }
    }
}
