//! Table of all known members, with digests that show at a glance whether two members have the same data.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    sync::Arc,
};

use rand::{Rng, RngExt};

use super::{
    identity::{Id, mix},
    member::{Member, Members, Status, Tags, is_server},
    presence::Presence,
    settings::DATACENTER_ID,
    wire::{
        item::{PROOF_TAG, Record, are_of_tombstone},
        stream::{Row, State},
    },
};
use lictor_catalog::{Key, Text, fold};

/// All that is known about one member.
#[derive(Clone, Debug)]
pub(crate) struct Entry {
    pub id: Id,
    pub state: State,
    /// When the member entered its state, in milliseconds since this machine started. Negative if it was
    /// earlier.
    pub since: i64,
    pub record: Option<Arc<StoredRecord>>,
}

/// A [`Record`] in the form that the table stores.
#[derive(Debug)]
pub(crate) struct StoredRecord {
    pub version: u64,
    pub name: Text,
    pub key: Key,
    /// The tags without the proof.
    pub tags: Arc<Tags>,
    proof: Option<Text>,
    /// The identity for which the proof is valid.
    pub signer: Option<Id>,
}

/// Seconds for which a member keeps its published status while the proof of its new identity is missing. It then counts as failed.
const UNPROVED_SECS_MAX: u8 = 10;

/// Number of buckets into which members are divided for comparison.
pub(crate) const BUCKETS: usize = 256;

/// Part of the reason why a server is rejected if another datacenter has the name of its own. Servers look for it in
/// refusals, so it must stay the same in all versions.
const TWO_DATACENTERS: &str = "belong to two datacenters with the name";

/// Returns whether a member has refused a server because it knows another datacenter with the same name.
pub(crate) fn is_datacenter_conflict(refusal: &str) -> bool {
    refusal.contains(TWO_DATACENTERS)
}

#[derive(Clone)]
pub(crate) struct MemberTable {
    entries: BTreeMap<u64, Entry>,
    bucket_digests: [u64; BUCKETS],
    present: usize,
    failed: usize,
    pruned: usize,
    members: Members,
    /// Node IDs and keys of the members that are present. Two of them have the same node ID only until one fails or
    /// stops.
    owners: BTreeSet<(Text, u64)>,
    /// The datacenter IDs of the servers that are alive and have one, by key.
    servers: BTreeMap<u64, Text>,
    /// The keys of all servers that were not removed.
    listed_servers: BTreeSet<u64>,
    changed: bool,
    /// Whether a member counts as present only with the identity that it has signed. Entries must be inserted again after a change.
    pub requires_proof: bool,
    /// The present members with another identity, each with the seconds for which it has had one.
    unproved: BTreeMap<u64, u8>,
}

impl Default for MemberTable {
    fn default() -> MemberTable {
        MemberTable {
            entries: BTreeMap::new(),
            bucket_digests: [0; BUCKETS],
            present: 0,
            failed: 0,
            pruned: 0,
            members: Members::new(),
            owners: BTreeSet::new(),
            servers: BTreeMap::new(),
            listed_servers: BTreeSet::new(),
            changed: false,
            requires_proof: false,
            unproved: BTreeMap::new(),
        }
    }
}

impl MemberTable {
    pub fn members(&self) -> &Members {
        &self.members
    }

    pub fn get(&self, key: u64) -> Option<&Entry> {
        self.entries.get(&key)
    }

    pub fn entries(&self) -> impl Iterator<Item = &Entry> {
        self.entries.values()
    }

    pub fn len(&self) -> usize {
        self.entries.len()
    }

    /// Returns the number of members that are alive or leaving, including this one.
    pub fn present(&self) -> usize {
        self.present
    }

    /// Returns the size of the pool. Failed members count, because they may return.
    pub fn size(&self) -> usize {
        self.present + self.failed
    }

    pub fn failed(&self) -> usize {
        self.failed
    }

    pub fn pruned(&self) -> usize {
        self.pruned
    }

    /// Returns the number of members that count towards the limit, which are all but the removed ones.
    pub fn listed(&self) -> usize {
        self.entries.len() - self.pruned
    }

    /// Returns the servers that are alive and have a datacenter ID, each with this ID.
    pub fn living_servers(&self) -> impl Iterator<Item = (&Entry, &Text)> {
        self.servers.iter().filter_map(|(key, id)| Some((self.get(*key)?, id)))
    }

    pub fn listed_servers(&self) -> impl Iterator<Item = &Entry> {
        self.listed_servers.iter().filter_map(|key| self.get(*key))
    }

    /// Returns the client agents that are present, beginning at a key.
    pub fn clients_from(&self, key: u64) -> impl Iterator<Item = &Entry> {
        let all = self.entries.range(key..).chain(self.entries.range(..key)).map(|(_, entry)| entry);
        all.filter(|entry| entry.state.is_present() && !self.listed_servers.contains(&entry.id.key))
    }

    /// Returns the living member that follows this key. The first one follows the last.
    pub fn next_alive(&self, key: u64) -> Option<Id> {
        let mut all = self.entries.range(key..).chain(self.entries.range(..key)).map(|(_, entry)| entry);
        all.find(|entry| entry.id.key != key && entry.state == State::Alive).map(|entry| entry.id)
    }

    /// Returns the name of a member in lower case.
    pub fn folded_name(&self, key: u64) -> Option<&Key> {
        Some(&self.get(key)?.record.as_ref()?.key)
    }

    pub fn announces_restart(&self, key: u64) -> bool {
        let record = self.get(key).and_then(|entry| entry.record.as_ref());
        record.is_some_and(|record| Presence::of(&record.tags) == Some(Presence::Restarting))
    }

    /// Returns whether [`MemberTable::members`] has changed since the last call.
    pub fn take_changed(&mut self) -> bool {
        std::mem::take(&mut self.changed)
    }

    pub fn insert(&mut self, entry: Entry) {
        let old = self.entries.insert(entry.id.key, entry.clone());
        if let Some(old) = &old {
            self.subtract(old);
        }
        self.present += usize::from(entry.state.is_present());
        self.pruned += usize::from(entry.state == State::Pruned);
        self.failed += usize::from(entry.state == State::Failed);
        self.bucket_digests[bucket(entry.id.key)] ^= entry.digest();
        if let Some(id) = entry.node_id().filter(|_| entry.state.is_present()) {
            self.owners.insert((id, entry.id.key));
        }
        if entry.state != State::Pruned && entry.record.as_ref().is_some_and(|record| is_server(&record.tags))
        {
            self.listed_servers.insert(entry.id.key);
        }
        let server = entry.record.as_ref().filter(|it| entry.state == State::Alive && is_server(&it.tags));
        if let Some(id) = server.and_then(|it| it.tags.get(DATACENTER_ID)).filter(|id| !id.is_empty()) {
            self.servers.insert(entry.id.key, id.clone());
        }
        if entry.state.is_present() && entry.record.is_some() && !self.is_proved(&entry) {
            self.unproved.entry(entry.id.key).or_default();
        } else {
            self.unproved.remove(&entry.id.key);
        }
        self.publish(old.as_ref(), Some(&entry));
    }

    pub fn remove(&mut self, key: u64) {
        if let Some(old) = self.entries.remove(&key) {
            self.subtract(&old);
            self.unproved.remove(&key);
            self.publish(Some(&old), None);
        }
    }

    fn subtract(&mut self, old: &Entry) {
        self.present -= usize::from(old.state.is_present());
        self.pruned -= usize::from(old.state == State::Pruned);
        self.failed -= usize::from(old.state == State::Failed);
        self.bucket_digests[bucket(old.id.key)] ^= old.digest();
        self.servers.remove(&old.id.key);
        self.listed_servers.remove(&old.id.key);
        if let Some(id) = old.node_id() {
            self.owners.remove(&(id, old.id.key));
        }
    }

    fn publish(&mut self, old: Option<&Entry>, new: Option<&Entry>) {
        let Some((entry, (key, mut member))) = new.and_then(|entry| Some((entry, entry.member()?))) else {
            self.changed |=
                old.and_then(Entry::member).is_some_and(|(key, _)| self.members.remove(&key).is_some());
            return;
        };
        let signer = entry.record.as_ref().and_then(|record| record.signer);
        // Members that were gone before the proofs stay as they are.
        if !self.is_proved(entry) && (signer.is_some() || entry.state.is_present()) {
            if self.unproved.get(&entry.id.key).is_some_and(|secs| *secs < UNPROVED_SECS_MAX) {
                return;
            }
            let id = signer.unwrap_or(entry.id);
            (member.status, member.address, member.generation) = (Status::Failed, id.address, id.generation);
        }
        if self.members.get(&key).is_none_or(|published| **published != member) {
            self.members.insert(key, Arc::new(member));
            self.changed = true;
        }
    }

    /// Returns whether the host has signed the identity of an entry, or need not do that.
    pub fn is_proved(&self, entry: &Entry) -> bool {
        let signer = entry.record.as_ref().and_then(|record| record.signer);
        !self.requires_proof
            || signer.is_some_and(|id| id.address == entry.id.address && id.generation >= entry.id.generation)
    }

    /// Counts a second for the members whose proof is missing. Returns those for which there is still time.
    pub fn age_unproved(&mut self) -> Vec<Id> {
        let waiting = self.unproved.iter_mut().filter(|(_, secs)| **secs < UNPROVED_SECS_MAX);
        let keys = Vec::from_iter(waiting.map(|(key, secs)| {
            *secs += 1;
            *key
        }));
        let entries = Vec::from_iter(keys.into_iter().filter_map(|key| self.get(key).cloned()));
        entries.iter().for_each(|entry| self.publish(None, Some(entry)));
        entries.into_iter().map(|entry| entry.id).collect()
    }

    /// Returns the reason why a member may not be in the pool of a datacenter, or `None` if it may. Reasons are
    /// another datacenter and a node ID that another member owns.
    pub fn lan_rejection(
        &self,
        me: &Id,
        datacenter: &str,
        id: &Id,
        record: &Record,
        state: State,
    ) -> Option<String> {
        let name = &record.name;
        let theirs = record.tags.get("dc").map_or("", |dc| dc);
        if theirs != datacenter {
            return Some(format!("Member '{name}' part of wrong datacenter '{theirs}'"));
        }
        let owner = self.other_owner(id, record).filter(|_| state.is_present())?;
        let whose = match owner.id.key == me.key {
            true => "this agent's ID".into(),
            false => format!("member '{}'", owner.record.as_ref()?.name),
        };
        let node_id = record.tags.get("id")?;
        Some(format!("Member '{name}' has conflicting node ID '{node_id}' with {whose}"))
    }

    /// Returns the member that owns the node ID in `record`, unless the member with this record is an owner.
    pub fn other_owner(&self, id: &Id, record: &Record) -> Option<&Entry> {
        let node_id = record.tags.get("id")?;
        if self.owners.contains(&(node_id.clone(), id.key)) {
            return None;
        }
        self.owners_of(node_id).next()
    }

    /// Returns a member that has the node ID of the one with this key, and started earlier.
    pub fn older_owner(&self, key: u64) -> Option<&Entry> {
        let entry = self.get(key)?;
        self.owners_of(&entry.node_id()?).find(|other| other.start() < entry.start())
    }

    fn owners_of(&self, node_id: &Text) -> impl Iterator<Item = &Entry> + use<'_> {
        let owners = self.owners.range((node_id.clone(), 0)..=(node_id.clone(), u64::MAX));
        owners.filter_map(|(_, key)| self.get(*key))
    }

    /// Returns the reason why a member may not be in the pool between datacenters, or `None` if it may. Only servers
    /// may, and two datacenters with the same name may not. `batch` has the rows that arrived together with the member.
    pub fn wan_rejection(&self, id: &Id, record: &Record, batch: &[Row]) -> Option<String> {
        let tag = |tags: &Tags, name: &str| tags.get(name).cloned().unwrap_or_default();
        let (name, datacenter) = (&record.name, tag(&record.tags, "dc"));
        if &*tag(&record.tags, "role") != "consul" {
            return Some(format!("Member '{name}' is not a server"));
        }
        let datacenter_id = tag(&record.tags, DATACENTER_ID);
        if datacenter_id.is_empty() {
            return Some(format!("Member '{name}' does not belong to a datacenter yet"));
        }
        // A datacenter has a new ID after all its data was deleted. An old server is gone if a server with the new ID
        // has its address.
        let is_replaced = |address: SocketAddr| {
            let known = self.entries().filter_map(|it| Some((it.id, it.state, &*it.record.as_ref()?.tags)));
            let received = batch.iter().filter_map(|it| Some((it.id, it.state, &*it.record.as_ref()?.tags)));
            let mut there =
                known.chain(received).filter(|(id, state, _)| id.address == address && state.is_present());
            address == id.address || there.any(|(.., tags)| tag(tags, DATACENTER_ID) == datacenter_id)
        };
        let others = self.entries().filter(|entry| entry.state < State::Left);
        let records = others.filter_map(|entry| Some((entry.id.address, entry.record.as_ref()?)));
        let mut same_name = records.filter(|(_, record)| tag(&record.tags, "dc") == datacenter);
        let (address, other) = same_name.find(|(address, record)| {
            tag(&record.tags, DATACENTER_ID) != datacenter_id && !is_replaced(*address)
        })?;
        let other_id = tag(&other.tags, DATACENTER_ID);
        Some(format!(
            "Members '{name}' ({}) and '{}' ({address}) {TWO_DATACENTERS} '{datacenter}' and the IDs {datacenter_id} and {other_id}: change one name, or remove the old servers with 'lictor force-leave -wan'",
            id.address, other.name
        ))
    }

    /// Returns whether the owner of the node ID in `record` started later than the member with this record.
    pub fn has_younger_owner(&self, datacenter: &str, id: &Id, record: &Record) -> bool {
        record.tags.get("dc").is_some_and(|dc| **dc == *datacenter)
            && self.other_owner(id, record).is_some_and(|owner| owner.start() > start(record.version, id))
    }

    /// Returns a digest of the whole table. It is equal on members whose tables are equal.
    pub fn digest(&self) -> u64 {
        self.bucket_digests.iter().enumerate().fold(0, |root, (at, sum)| root ^ mix(*sum ^ mix(at as u64)))
    }

    pub fn bucket_digests(&self) -> Vec<u8> {
        self.bucket_digests.iter().flat_map(|sum| (*sum as u32).to_le_bytes()).collect()
    }

    /// Returns the buckets whose digests differ from a peer's. If the peer sent no digests, all buckets
    /// differ.
    pub fn differing(&self, theirs: &[u8]) -> Vec<u8> {
        let their_digest = |at: usize| theirs.get(at * 4..at * 4 + 4);
        let differs =
            |at: &usize| their_digest(*at) != Some(&(self.bucket_digests[*at] as u32).to_le_bytes()[..]);
        (0..BUCKETS).filter(differs).map(|at| at as u8).collect()
    }

    pub fn bucket(&self, at: u8) -> impl Iterator<Item = &Entry> {
        let from = u64::from(at) << 56;
        self.entries.range(from..=from | (u64::MAX >> 8)).map(|(_, entry)| entry)
    }

    /// Returns a random entry that passes the filter, or `None` if a few attempts find none.
    pub fn random_entry(&self, random: &mut impl Rng, filter: impl Fn(&Entry) -> bool) -> Option<&Entry> {
        for _ in 0..8 {
            // Keys are unevenly distributed. Some random steps avoid that an entry after a large gap is
            // chosen too often.
            let from: u64 = random.random();
            let steps = random.random_range(0..16);
            let around = self.entries.range(from..).chain(self.entries.range(..from));
            if let Some((_, entry)) = around.filter(|(_, entry)| filter(entry)).nth(steps % self.len().max(1))
            {
                return Some(entry);
            }
        }
        None
    }

    pub fn find_by_name(&self, name: &str) -> Option<&Entry> {
        self.get(super::identity::key(name))
    }
}

/// Returns the bucket of a member's key. Keys are hashes, so the first byte is evenly distributed.
pub(crate) fn bucket(key: u64) -> usize {
    (key >> 56) as usize
}

/// Returns a value that orders members by the time at which they started. The upper bits of a record's version are the
/// first generation since the agent started.
fn start(version: u64, id: &Id) -> (u64, u64) {
    (version >> 16, id.key)
}

impl Entry {
    fn start(&self) -> (u64, u64) {
        start(self.record.as_ref().map_or(0, |record| record.version), &self.id)
    }

    fn digest(&self) -> u64 {
        let version = self.record.as_ref().map_or(0, |record| record.version);
        mix(self.id.key ^ mix(self.id.generation ^ mix(version ^ mix(self.state as u64))))
    }

    fn node_id(&self) -> Option<Text> {
        self.record.as_ref()?.tags.get("id").cloned()
    }

    fn member(&self) -> Option<(Key, Member)> {
        let record = self.record.as_ref()?;
        let status = match self.state {
            State::Alive => Status::Alive,
            State::Leaving => Status::Leaving,
            State::Failed => Status::Failed,
            State::Left => Status::Left,
            State::Pruned => return None,
        };
        let Id { address, generation, .. } = self.id;
        let (name, tags) = (record.name.clone(), record.tags.clone());
        Some((record.key.clone(), Member { name, address, status, tags, generation }))
    }

    /// Returns the record, unless it is a tombstone.
    pub fn whole_record(&self) -> Option<&Arc<StoredRecord>> {
        self.record.as_ref().filter(|record| self.state != State::Pruned || !are_of_tombstone(&record.tags))
    }

    pub fn age_secs(&self, now: i64) -> u32 {
        u32::try_from((now - self.since) / 1000).unwrap_or(u32::MAX)
    }

    pub fn row(&self, now: i64) -> Row {
        let age_secs = self.age_secs(now);
        let record = self.record.as_deref().map(StoredRecord::record);
        Row { id: self.id, state: self.state, age_secs, record }
    }

    pub fn address(&self) -> SocketAddr {
        self.id.address
    }
}

impl StoredRecord {
    pub fn new(record: Record) -> Arc<StoredRecord> {
        StoredRecord::signed(record, None)
    }

    pub fn signed(record: Record, signer: Option<Id>) -> Arc<StoredRecord> {
        let Record { version, name, mut tags } = record;
        let key = fold(&name).as_ref().into();
        let proof =
            tags.contains_key(PROOF_TAG).then(|| Arc::make_mut(&mut tags).remove(PROOF_TAG)).flatten();
        Arc::new(StoredRecord { version, name, key, tags, proof, signer })
    }

    pub fn record(&self) -> Record {
        let mut tags = Arc::clone(&self.tags);
        if let Some(proof) = &self.proof {
            Arc::make_mut(&mut tags).insert(PROOF_TAG.into(), proof.clone());
        }
        Record { version: self.version, name: self.name.clone(), tags }
    }
}
