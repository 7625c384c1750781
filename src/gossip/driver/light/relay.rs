//! The gossip protocol of all light members of a process, with one table. It does no I/O, and verifies no proof.
//!
//! The other members are *full* ones. Nearly all their packets go to light members, so the relay passes each piece of news on
//! to them. It also probes each of them, and compares tables with it, as often as a whole pool would.

use std::{
    collections::{BTreeMap, HashSet},
    hash::{BuildHasher, Hash},
    net::SocketAddr,
    sync::Arc,
};

use foca::{Header, Message};

use crate::{
    Control, DATACENTER_ID, Machine, Tags, Timing, UserEvent,
    identity::{Id, key},
    member::is_server,
    member_table::{Entry, MemberTable, StoredRecord},
    wire::{
        item::{Item, Record},
        packet::{Body, Packet},
        stream::{Reply, Request, Row, State},
    },
};
use lictor_catalog::Text;

#[derive(Default)]
pub struct Relay {
    pub table: MemberTable,
    /// The machine that selects the rows for a reply. It gets no other input.
    pub responder: Option<Machine>,
    /// The packets to send, each with the key of its sender.
    pub packets: Vec<(u64, SocketAddr, Vec<u8>)>,
    /// The events to deliver to all light members.
    pub events: Vec<UserEvent>,
    members: BTreeMap<u64, LightMember>,
    /// The keys of the light members that have joined.
    joined: Vec<u64>,
    /// The keys of the full members, each with the number of probes since its last packet.
    full: BTreeMap<u64, u32>,
    /// Hashes of the updates that were passed on.
    seen: HashSet<u64>,
    rounds: u32,
}

pub struct LightMember {
    pub tags: Tags,
    pub control: Option<Control>,
    id: Id,
    incarnation: u16,
    record: Record,
}

type Update = foca::Member<Id>;

/// The start of the name of each light member, in any process.
const NAME_PREFIX: &str = "light-";
/// Time since the removal of a made-up host. A real member has only its tombstone by then.
const DEPARTED_SECS: u32 = 3600;
/// Maximum number of remembered updates. Beyond it, all are forgotten.
const SEEN_MAX: usize = 1 << 20;

impl Relay {
    /// Adds a light member that has not joined yet.
    pub fn add(&mut self, id: Id, name: Text, tags: Tags, control: Option<Control>) {
        let record = Record { version: id.generation << 16, name, tags: Arc::default() };
        self.members.insert(id.key, LightMember { tags, control, id, incarnation: 0, record });
        self.sign(id.key);
    }

    /// Changes a light member. It signs a new record if its tags or its credential differ.
    pub fn change(&mut self, own: u64, change: impl FnOnce(&mut LightMember)) {
        let signed = |member: &LightMember| {
            (member.tags.clone(), member.control.as_ref().map(|control| control.credential.clone()))
        };
        let before = signed(self.member(own));
        change(self.member(own));
        if signed(self.member(own)) != before {
            self.sign(own);
        }
    }

    pub fn own_row(&self, own: u64) -> Row {
        let member = &self.members[&own];
        Row { id: member.id, state: State::Alive, age_secs: 0, record: Some(member.record.clone()) }
    }

    pub fn on_joined(&mut self, own: u64) {
        if self.table.get(own).is_none() {
            self.joined.push(own);
            self.announce(own);
        }
    }

    pub fn any_joined(&self) -> Option<u64> {
        fastrand::choice(&self.joined).copied()
    }

    /// Returns the full members that have not left.
    pub fn full_members(&self) -> impl Iterator<Item = &Entry> {
        self.full.keys().filter_map(|key| self.table.get(*key)).filter(|entry| entry.state < State::Left)
    }

    /// Returns the row of a made-up host that was removed. Its record is a copy of that of a light member.
    pub fn departed_row(&self, own: u64, number: usize) -> Row {
        let member = &self.members[&own];
        let name = Text::from(format!("{NAME_PREFIX}departed-{number}"));
        let id = Id { key: key(&name), ..member.id };
        Row {
            id,
            state: State::Pruned,
            age_secs: DEPARTED_SECS,
            record: Some(Record { name, ..member.record.clone() }),
        }
    }

    /// Probes the full members, and declares the silent ones failed. Call it once in each probe interval.
    pub fn probe(&mut self, timing: &Timing) {
        self.rounds += 1;
        let sync_rounds = timing.sync_interval.div_duration_f64(timing.probe_interval).ceil() as u32;
        let silence_max = timing.probe_interval + timing.suspicion_min(self.table.size());
        for Entry { id, state, .. } in Vec::from_iter(self.full_members().cloned()) {
            let Some(own) = self.any_joined() else { return };
            let unanswered = self.full.entry(id.key).or_default();
            let is_silent = timing.probe_interval * *unanswered > silence_max;
            *unanswered += 1;
            if is_silent && state.is_present() {
                self.on_update(own, Update::down(id));
            }
            self.send(own, id, self.swim(own, id, Message::Ping(0), Vec::new()));
            if self.rounds.is_multiple_of(sync_rounds) {
                let body = Body::Digest { from: self.members[&own].id, digest: self.table.digest() };
                self.send(own, id, Packet::new(&id, body));
            }
        }
    }

    pub fn on_packet(&mut self, own: u64, bytes: &[u8]) {
        if let Some((to, response)) = self.respond(own, bytes) {
            self.send(own, to, response);
        }
    }

    pub fn on_request(&mut self, own: u64, request: Request) -> Option<Reply> {
        match request {
            Request::Ping(bytes) => Some(Reply::Ack(self.respond(own, &bytes)?.1.encode())),
            Request::Sync { me, sums, .. } => {
                let mut reply = self.responder.as_mut()?.sync_reply_from(&mut self.table, &me, &sums);
                if let Reply::Rows { rows, .. } = &mut reply {
                    rows.retain(|row| row.id.key != own);
                    rows.push(self.own_row(own));
                }
                self.on_requester(own, me);
                Some(reply)
            }
            Request::Push { rows, .. } => {
                self.on_rows(rows);
                Some(Reply::Done)
            }
            Request::Answer { .. } => Some(Reply::Done),
        }
    }

    pub fn on_rows(&mut self, rows: Vec<Row>) {
        for row in rows {
            // A real member would check such a report with a probe, too.
            if row.state != State::Failed || !self.full.contains_key(&row.id.key) {
                self.merge(row);
            }
        }
    }

    /// Passes on the record of a member that compares tables, without the tag that a client agent adds to its request.
    fn on_requester(&mut self, own: u64, row: Row) {
        let Some(mut record) = row.record else { return };
        if !is_server(&record.tags) {
            Arc::make_mut(&mut record.tags).remove(DATACENTER_ID);
        }
        self.on_item(own, Item::Record { id: row.id, record }.encode());
    }

    /// Processes a packet, and returns the response with its receiver.
    fn respond(&mut self, own: u64, bytes: &[u8]) -> Option<(Id, Packet)> {
        let me = self.members[&own].id;
        let packet = Packet::decode(bytes, &me).ok()?;
        let sender = packet.sender();
        self.full.entry(sender.key).and_modify(|unanswered| *unanswered = 0);
        if self.table.get(sender.key).is_some_and(|known| known.id == sender && known.state == State::Failed)
        {
            let notice = Body::Down { from: me, key: sender.key, generation: sender.generation };
            self.send(own, sender, Packet::to_any(notice));
        }
        if let Some(incarnation) = packet.suspect {
            self.refute(me, incarnation);
        }
        for item in packet.broadcasts {
            self.on_item(own, item);
        }
        if let Body::Down { key, generation, .. } = packet.body
            && key == own
        {
            self.on_update(own, Update::down(Id { generation, ..me }));
        }

        let Body::Swim { header, updates } = packet.body else { return None };
        for update in
            updates.into_iter().chain([Update::new(sender, header.src_incarnation, foca::State::Alive)])
        {
            self.on_update(own, update);
        }
        let (to, message) = match header.message {
            Message::Ping(number) => (sender, Message::Ack(number)),
            Message::PingReq { target, probe_number } => {
                (target, Message::IndirectPing { origin: sender, probe_number })
            }
            Message::IndirectPing { origin, probe_number } => {
                (sender, Message::IndirectAck { target: origin, probe_number })
            }
            Message::IndirectAck { target, probe_number } => {
                (target, Message::ForwardedAck { origin: sender, probe_number })
            }
            _ => return None,
        };
        Some((to, self.swim(own, to, message, Vec::new())))
    }

    fn on_item(&mut self, own: u64, bytes: Vec<u8>) {
        if !self.is_new(&bytes) {
            return;
        }
        let mut update = None;
        match Item::decode(&bytes) {
            Ok(Item::Record { id, .. }) if self.members.contains_key(&id.key) => return,
            Ok(Item::Record { id, record }) => {
                self.merge(Row { id, state: State::Alive, age_secs: 0, record: Some(record) });
                update = Some(Update::alive(id));
            }
            Ok(Item::Event { time, name, payload }) => {
                self.events.push(UserEvent { name, payload: payload.into(), time })
            }
            // The next comparison of tables shows the members that have left.
            _ => {}
        }
        self.spread(own, update, Some(bytes));
    }

    fn on_update(&mut self, own: u64, update: Update) {
        let id = *update.id();
        match update.state() {
            foca::State::Alive => {}
            foca::State::Suspect => self.refute(id, update.incarnation()),
            foca::State::Down => self.merge(Row { id, state: State::Failed, age_secs: 0, record: None }),
        }
        if self.full.contains_key(&id.key) && self.is_new((id, update.incarnation(), update.state() as u8)) {
            self.spread(own, Some(update), None);
        }
    }

    /// Stores what is new in a row. A light member that the row declares failed takes a new identity.
    fn merge(&mut self, row: Row) {
        let Row { id, state, age_secs, record } = row;
        let since = -1000 * i64::from(age_secs);
        if let Some(member) = self.members.get_mut(&id.key) {
            if !state.is_present() && id.generation >= member.id.generation {
                member.id.generation = id.generation + 1;
                member.incarnation = 0;
                self.sign(id.key);
            }
            return;
        }
        let mut entry = self.table.get(id.key).cloned().unwrap_or(Entry { id, state, since, record: None });
        if (id.generation, state) > (entry.id.generation, entry.state) {
            entry = Entry { id, state, ..entry };
        }
        let version = entry.record.as_ref().map(|known| known.version);
        if let Some(record) = record.filter(|record| Some(record.version) > version) {
            if !record.name.starts_with(NAME_PREFIX) {
                self.full.insert(id.key, 0);
            }
            let is_tombstone = state == State::Pruned && age_secs >= DEPARTED_SECS;
            entry.record =
                Some(StoredRecord::new(if is_tombstone { record.into_tombstone() } else { record }));
        }
        self.table.insert(entry);
    }

    /// Refutes a suspicion, if it is about a light member of this process.
    fn refute(&mut self, id: Id, incarnation: u16) {
        let Some(member) = self.members.get_mut(&id.key) else { return };
        if member.id == id && incarnation >= member.incarnation {
            member.incarnation = incarnation.saturating_add(1);
            self.spread(id.key, None, None);
        }
    }

    fn sign(&mut self, own: u64) {
        let member = self.member(own);
        member.record.version += 1;
        member.record.tags = Arc::new(member.tags.clone());
        if let Some(control) = &member.control {
            control.sign(&member.id, &mut member.record);
        }
        if self.table.get(own).is_some() {
            self.announce(own);
        }
    }

    fn announce(&mut self, own: u64) {
        let id = self.members[&own].id;
        let record = self.members[&own].record.clone();
        self.table.insert(Entry {
            id,
            state: State::Alive,
            since: 0,
            record: Some(StoredRecord::new(record.clone())),
        });
        self.spread(own, None, Some(Item::Record { id, record }.encode()));
    }

    /// Sends news to all full members. The header of each packet says that its sender is alive.
    fn spread(&mut self, own: u64, update: Option<Update>, item: Option<Vec<u8>>) {
        for to in Vec::from_iter(self.full_members().map(|entry| entry.id)) {
            let packet = self.swim(own, to, Message::Gossip, Vec::from_iter(update.clone()));
            self.send(own, to, Packet { broadcasts: Vec::from_iter(item.clone()), ..packet });
        }
    }

    fn swim(&self, own: u64, to: Id, message: Message<Id>, updates: Vec<Update>) -> Packet {
        let member = &self.members[&own];
        let header = Header { src: member.id, src_incarnation: member.incarnation, dst: to, message };
        Packet::new(&to, Body::Swim { header, updates })
    }

    fn send(&mut self, own: u64, to: Id, packet: Packet) {
        self.packets.push((own, to.address, packet.encode()));
    }

    fn is_new(&mut self, news: impl Hash) -> bool {
        if self.seen.len() >= SEEN_MAX {
            self.seen.clear();
        }
        self.seen.insert(self.seen.hasher().hash_one(news))
    }

    fn member(&mut self, own: u64) -> &mut LightMember {
        self.members.get_mut(&own).expect("a light member is added before its first input")
    }
}
