//! Tests of pools with many signed records, and with many removed members.

use std::{sync::Arc, time::Duration};

use super::{Sim, has, nodes, signed::host_tags};
use crate::{
    Settings, Status, Timing,
    identity::{Id, key},
    wire::{
        item::Record,
        stream::{self, Reply, Request, Row, State},
    },
};

const SECOND: Duration = Duration::from_secs(1);

/// Returns a pool in which the first three members are servers.
fn signed_pool(count: usize, members_max: usize) -> Sim {
    let mut sim = Sim::new(91, Timing::lan());
    sim.is_signed = true;
    for at in 0..count {
        sim.add();
        let tags = [("role".into(), if at < 3 { "consul" } else { "node" }.into())].into();
        sim.start_with(at, Settings { tags, members_max, ..sim.settings(at) });
    }
    sim.introduce_all();
    sim.run(SECOND);
    sim
}

/// Returns the signed row of a host that does not run.
fn host(sim: &Sim, number: u32, state: State, age_secs: u32) -> Row {
    let name = format!("host-{number}");
    let id = Id::new(key(&name), ((0x0b00_0000 + number).to_be_bytes(), 8301).into(), 1_700_000_000_000);
    let mut tags = host_tags();
    tags.extend([("dc".into(), "dc1".into()), ("id".into(), format!("{number:036}").into())]);
    let mut record = Record { version: id.generation << 16, name: name.into(), tags: tags.into() };
    sim.nodes[0].prover.control().sign(&id, &mut record);
    Row { id, state, age_secs, record: Some(record) }
}

fn forge(row: &mut Row) {
    Arc::make_mut(&mut row.record.as_mut().unwrap().tags).insert("port".into(), "1".into());
}

fn request(sim: &mut Sim, at: usize, request: &Request) -> Vec<u8> {
    let from = sim.nodes[1].address;
    sim.with(at, |machine, now| machine.on_request(from, &stream::encode(request), now)).unwrap()
}

fn push(sim: &mut Sim, rows: Vec<Row>) {
    request(sim, 0, &Request::Push { clock: 0, rows });
}

/// Asks the first node for all members. Returns the size of the reply, and its rows.
fn table(sim: &mut Sim) -> (usize, Vec<Row>) {
    let me = sim.with(1, |machine, _| machine.own_entry().row(0));
    let bytes = request(sim, 0, &Request::Sync { me, join: true, clock: 0, sums: Vec::new() });
    let Ok(Reply::Rows { rows, .. }) = stream::decode(&bytes) else { panic!("the request was refused") };
    (bytes.len(), rows)
}

fn verifications(sim: &Sim, at: usize) -> u64 {
    sim.nodes[at].prover.verifications.get()
}

fn digest(sim: &Sim, at: usize) -> u64 {
    sim.nodes[at].machine.as_ref().unwrap().digest()
}

#[test]
fn restarted_member_receives_one_table_and_verifies_the_servers_first() {
    let count = nodes(400);
    let mut sim = signed_pool(count, 20_000);
    let (table_bytes, _) = table(&mut sim);
    assert!((500..560).contains(&(table_bytes / count)), "a record has {} bytes", table_bytes / count);
    sim.kill(7);
    sim.nodes[7].prover = Arc::default();
    sim.nodes[7].received_stream_bytes = 0;
    sim.start(7);
    (0..3).for_each(|server| sim.join(7, server));
    for _ in 0..1000 {
        let before = verifications(&sim, 7);
        sim.run(Duration::from_micros(20));
        assert!(verifications(&sim, 7) - before <= 64, "probes wait for too many records");
        let servers = sim.members(7).values().filter(|member| member.is_server()).count();
        assert!(servers == 3 || !sim.is_admitted(7), "the first reply brings all servers");
    }
    sim.run(5 * SECOND);
    assert!(sim.is_connected());
    let tables = sim.nodes[7].received_stream_bytes as f64 / table_bytes as f64;
    println!("restart among {count}: {tables:.2} tables, {} verifications", verifications(&sim, 7));
    assert!(tables < 1.3, "{tables} tables");
    assert!(verifications(&sim, 7) < count as u64 + 20);

    // The request for the table goes to a dead host.
    sim.lose_host(9);
    sim.kill(8);
    sim.start(8);
    [9, 0].into_iter().for_each(|seed| sim.join(8, seed));
    sim.run(SECOND / 10);
    assert!(sim.is_admitted(8) && has("node-2", Status::Alive)(sim.members(8)));
    sim.time_until("another member sends the table", 3, |sim| sim.members(8).len() == count);
    assert_eq!(sim.false_failures, []);
}

#[test]
fn servers_and_failed_hosts_at_the_end_of_a_table_are_verified_first() {
    let mut sim = signed_pool(3, 20_000);
    let mut rows = Vec::from_iter((0..200).map(|number| host(&sim, number, State::Alive, 0)));
    rows[198].state = State::Failed;
    let Row { id, record: Some(server), .. } = &mut rows[199] else { unreachable!() };
    Arc::make_mut(&mut server.tags).insert("role".into(), "consul".into());
    sim.nodes[0].prover.control().sign(id, server);
    push(&mut sim, rows);
    let is_listed = |name: &str| sim.members(0).values().any(|member| *member.name == *name);
    assert_eq!(["host-197", "host-198", "host-199"].map(is_listed), [false, true, true]);
}

#[test]
fn waiting_records_are_neither_listed_nor_passed_on() {
    let mut sim = signed_pool(3, 20_000);
    let mut rows = Vec::from_iter((0..200).map(|number| host(&sim, number, State::Alive, 0)));
    rows[100..].iter_mut().for_each(forge);
    push(&mut sim, rows);
    assert_eq!((sim.members(0).len(), table(&mut sim).1.len()), (3 + 32, 3 + 32));
    sim.run(SECOND / 10);
    assert_eq!((sim.members(0).len(), table(&mut sim).1.len()), (3 + 100, 3 + 100));
}

#[test]
fn removed_members_shrink_without_a_change_of_the_digest() {
    let mut sim = signed_pool(3, 20_000);
    let rows = (0..1000).map(|number| host(&sim, number, State::Pruned, 550)).collect();
    push(&mut sim, rows);
    sim.run(SECOND);
    let with_whole_records = digest(&sim, 0);
    let whole_tables = (0..20).filter(|_| table(&mut sim).0 > 500_000).count();
    assert_eq!(whole_tables, 9, "joining members get at most 10,000 rows per second");
    sim.run(70 * SECOND);
    assert!(table(&mut sim).0 < 60_000);
    assert!((0..3).all(|at| digest(&sim, at) == with_whole_records));

    let new = sim.add();
    assert!(sim.join_for(new, 0, SECOND).is_ok());
    assert!(verifications(&sim, new) < 10);
    assert_eq!(digest(&sim, new), digest(&sim, 0));
}

#[test]
fn member_with_a_tombstone_returns_only_with_a_signed_record() {
    let mut sim = signed_pool(3, 20_000);
    let mut removed = host(&sim, 1, State::Pruned, 3600);
    removed.id.generation -= 1;
    removed.record.as_mut().unwrap().version = u64::MAX;
    push(&mut sim, vec![removed]);
    for state in [State::Failed, State::Alive] {
        let mut forged = host(&sim, 1, state, 0);
        forge(&mut forged);
        push(&mut sim, vec![forged]);
        assert_eq!(table(&mut sim).1.iter().filter(|row| row.is_tombstone()).count(), 1, "{state:?}");
    }
    let signed = host(&sim, 1, State::Alive, 0);
    push(&mut sim, vec![signed]);
    assert!(has("host-1", Status::Alive)(sim.members(0)));
}

#[test]
fn member_that_has_lost_its_tombstone_gets_no_unsigned_record() {
    let mut sim = signed_pool(3, 20_000);
    let mut removed = host(&sim, 1, State::Pruned, 3600);
    removed.id.generation -= 1;
    let mut forged = host(&sim, 1, State::Failed, 0);
    forge(&mut forged);
    for row in [removed, Row { record: None, ..forged.clone() }, forged] {
        push(&mut sim, vec![row]);
    }
    assert!(!has("host-1", Status::Failed)(sim.members(0)));
}

#[test]
fn removed_members_have_their_own_limit_and_keep_no_host_out() {
    let mut sim = signed_pool(3, 10);
    for number in 0..30 {
        let row = host(&sim, number, State::Pruned, 500 - 10 * number);
        push(&mut sim, vec![row]);
    }
    assert_eq!(table(&mut sim).1.len(), 3 + 20);
    let new = sim.add();
    assert_eq!(sim.join_for(new, 0, SECOND), Ok(4));
    sim.run(400 * SECOND);
    assert_eq!(table(&mut sim).1.len(), 4 + 10);
}

#[test]
#[cfg_attr(debug_assertions, ignore = "it needs the optimization of the second tier")]
fn table_beyond_the_size_of_a_reply_arrives_in_parts() {
    let mut sim = signed_pool(3, 65_536);
    let rows = (0..42_000).map(|number| host(&sim, number, State::Pruned, 0)).collect();
    push(&mut sim, rows);
    sim.run(2 * SECOND);
    let (bytes, rows) = table(&mut sim);
    assert!((10 << 20..20 << 20).contains(&bytes), "the reply has {bytes} bytes");
    assert_eq!(rows.iter().filter(|row| row.state == State::Alive).count(), 3);

    let new = sim.add();
    sim.start_with(new, Settings { members_max: 65_536, ..sim.settings(new) });
    assert_eq!(sim.join_for(new, 0, SECOND), Ok(4));
    sim.time_until("the tables are equal", 30, |sim| digest(sim, new) == digest(sim, 0));
}
