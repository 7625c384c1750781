//! Cached lists of a service's instances, as JSON and as gzip. Each chunk of instances is encoded at the first request
//! and again after a change, because the cache is stored in the chunk. Requests that filter or sort instances do not
//! use this cache. `encode` writes their lists, and both ways give the same text.
//!
//! A service with several chunks needs one JSON list and one gzip member. These are joined from the cached parts:
//!
//! ```text
//! json    [ items ]                             [ items , items , items ]
//! gzip    head [ items ] last crc length        head [ items , items , items ] last crc length
//! ```
//!
//! In the gzip form, brackets and commas are stored blocks, and the items of each chunk end on a whole byte (RFC 1951
//! §3.2.4).

use std::{
    io::{self, Write},
    mem::take,
    sync::{Arc, OnceLock},
};

use bytes::Bytes;
use crc32fast::Hasher;
use flate2::{Compression, write::DeflateEncoder};
use tokio::sync::OnceCell;

use super::{
    encode::{self, Json},
    response_body::ResponseBody,
};
use crate::{
    catalog::{Chunk, Health, Instance, ServiceEntry},
    task::spawn_blocking,
};

/// A list of the instances of a service.
pub struct List {
    chunks: Vec<Arc<Chunk>>,
    form: Form,
    passing: bool,
}

/// How an instance is written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Form {
    /// With its checks, as under `/v1/health`.
    Health,
    /// In one object with its node, as under `/v1/catalog`.
    Catalog,
}

/// Maximum size of a body that is compressed at once. Larger ones are compressed on a separate thread, so
/// that they do not delay other requests.
pub const INLINE_GZIP_BYTES_MAX: usize = 64 * 1024;

impl List {
    /// Returns all instances of a service, or with `passing` only those that pass. Without a service the list is empty.
    pub fn of(service: Option<&Arc<ServiceEntry>>, form: Form, passing: bool) -> List {
        List { chunks: service.map(|service| service.chunks().to_vec()).unwrap_or_default(), form, passing }
    }

    /// Returns the length of the JSON.
    pub fn bytes(&self) -> usize {
        let (lists, bytes) =
            self.lists().fold((0, 0), |(lists, bytes), list| (lists + 1, bytes + list.json.len()));
        // Each part has two brackets. The joined list has two in total, and a comma between two parts.
        if lists == 0 { EMPTY.len() } else { bytes - (lists - 1) }
    }

    pub fn response_body(&self) -> ResponseBody {
        let mut lists = self.lists();
        let Some(first) = lists.next() else { return ResponseBody::One(Bytes::from_static(EMPTY)) };
        let Some(second) = lists.next() else { return ResponseBody::One(first.json.clone()) };
        let mut buffers = vec![first.json.slice(..first.json.len() - 1)];
        for list in [second].into_iter().chain(lists) {
            buffers.extend([Bytes::from_static(b","), list.json.slice(1..list.json.len() - 1)]);
        }
        buffers.push(Bytes::from_static(b"]"));
        buffers.into()
    }

    /// Returns the list as one gzip member. Returns `None` if the list is empty or compression fails.
    pub async fn compressed(&self) -> Option<ResponseBody> {
        let mut members = Vec::new();
        for list in self.lists() {
            members.push(list.member().await?);
        }
        let (first, rest) = members.split_first()?;
        if rest.is_empty() {
            return Some(ResponseBody::One(first.whole.clone()));
        }
        let mut check = Hasher::new();
        check.update(b"[");
        let mut buffers = vec![Bytes::from_static(&HEAD), Bytes::from_static(&OPEN)];
        for (at, member) in members.iter().enumerate() {
            if at > 0 {
                check.update(b",");
                buffers.push(Bytes::from_static(&COMMA));
            }
            check.combine(&member.check);
            buffers.push(member.items.clone());
        }
        check.update(b"]");
        buffers.push([&CLOSE[..], &member_end(check, self.bytes())].concat().into());
        Some(buffers.into())
    }

    pub fn to_vec(&self) -> Vec<u8> {
        self.response_body().to_vec()
    }

    fn lists(&self) -> impl Iterator<Item = &EncodedList> {
        self.chunks.iter().filter_map(|chunk| ChunkCache::of(chunk).list(chunk, self.form, self.passing))
    }
}

/// An empty list.
const EMPTY: &[u8] = b"[]";

/// The cached lists of one chunk.
#[derive(Default)]
struct ChunkCache {
    health: FormCache,
    catalog: FormCache,
}

#[derive(Default)]
struct FormCache {
    all: OnceLock<EncodedList>,
    passing: OnceLock<Passing>,
}

enum Passing {
    All,
    Some(EncodedList),
    None,
}

/// Encoded instances of one chunk. There is at least one.
struct EncodedList {
    json: Bytes,
    member: OnceCell<GzipMember>,
}

/// An encoded list as a gzip member.
struct GzipMember {
    whole: Bytes,
    /// The compressed items without the brackets.
    items: Bytes,
    /// Checksum of the uncompressed items.
    check: Hasher,
}

impl ChunkCache {
    fn of(chunk: &Chunk) -> &ChunkCache {
        let slot = chunk.http_slot().get_or_init(|| Box::new(ChunkCache::default()));
        slot.downcast_ref().expect("only this module writes to this slot")
    }

    /// Returns the encoded instances. Returns `None` if only passing ones are requested and there are none.
    fn list(&self, chunk: &Chunk, form: Form, passing: bool) -> Option<&EncodedList> {
        let lists = match form {
            Form::Health => &self.health,
            Form::Catalog => &self.catalog,
        };
        let all = || lists.all.get_or_init(|| EncodedList::of(chunk.instances().iter(), form));
        if !passing {
            return Some(all());
        }
        match lists.passing.get_or_init(|| Passing::of(chunk, form)) {
            Passing::All => Some(all()),
            Passing::Some(list) => Some(list),
            Passing::None => None,
        }
    }
}

impl Passing {
    fn of(chunk: &Chunk, form: Form) -> Passing {
        let passes = |instance: &&Arc<Instance>| instance.health == Health::Passing;
        match chunk.instances().iter().filter(passes).count() {
            0 => Passing::None,
            count if count == chunk.instances().len() => Passing::All,
            _ => Passing::Some(EncodedList::of(chunk.instances().iter().filter(passes), form)),
        }
    }
}

impl EncodedList {
    fn of<'a>(instances: impl Iterator<Item = &'a Arc<Instance>>, form: Form) -> EncodedList {
        let mut json = Json::default();
        json.list(|json| instances.for_each(|instance| form.write(json, instance)));
        let mut json = json.into_bytes();
        json.shrink_to_fit();
        EncodedList { json: json.into(), member: OnceCell::new() }
    }

    /// Returns the compressed list. The first caller compresses it, and others wait for the result.
    async fn member(&self) -> Option<&GzipMember> {
        let make = || async {
            let json = self.json.clone();
            match json.len() <= INLINE_GZIP_BYTES_MAX {
                true => GzipMember::of(&json).map_err(drop),
                false => {
                    let made = spawn_blocking(move || GzipMember::of(&json)).await;
                    made.map_err(drop)?.map_err(drop)
                }
            }
        };
        self.member.get_or_try_init(make).await.ok()
    }
}

impl GzipMember {
    fn of(json: &[u8]) -> io::Result<GzipMember> {
        let items = json.get(1..json.len() - 1).unwrap_or_default();
        let mut whole = Vec::with_capacity(json.len() / 8);
        whole.extend([&HEAD[..], &OPEN].concat());
        let before = whole.len();
        let mut encoder = DeflateEncoder::new(whole, Compression::fast());
        encoder.write_all(items)?;
        encoder.flush()?; // ends on a whole byte, but not with the last block
        let mut whole = take(encoder.get_mut());
        let after = whole.len();
        let (mut check, mut check_items) = (Hasher::new(), Hasher::new());
        check.update(json);
        check_items.update(items);
        whole.extend([&CLOSE[..], &member_end(check, json.len())].concat());
        whole.shrink_to_fit();
        let whole = Bytes::from(whole);
        Ok(GzipMember { items: whole.slice(before..after), whole, check: check_items })
    }
}

impl Form {
    pub fn write(self, json: &mut Json, instance: &Instance) {
        match self {
            Form::Health => encode::instance(json, instance),
            Form::Catalog => encode::service_node(json, &instance.node, &instance.service),
        }
    }
}

/// Header of a gzip member: deflate, no file name, no time, unknown operating system (RFC 1952 §2.3).
const HEAD: [u8; 10] = [0x1f, 0x8b, 8, 0, 0, 0, 0, 0, 0, 0xff];
/// The last block of a member, which is empty.
const LAST: [u8; 2] = [3, 0];

const OPEN: [u8; 6] = stored_block(b'[');
const COMMA: [u8; 6] = stored_block(b',');
const CLOSE: [u8; 6] = stored_block(b']');

/// Returns a stored block that contains one byte (RFC 1951 §3.2.4).
const fn stored_block(byte: u8) -> [u8; 6] {
    [0, 1, 0, 0xfe, 0xff, byte]
}

/// Returns the end of a member: its last block, checksum and length.
fn member_end(check: Hasher, bytes: usize) -> Vec<u8> {
    [&LAST[..], &check.finalize().to_le_bytes(), &(bytes as u32).to_le_bytes()].concat()
}

#[cfg(test)]
mod tests {
    use std::io::Read;

    use flate2::bufread::GzDecoder;

    use super::*;
    use crate::catalog::{Catalog, Check, Command, Node, Register, Service, Status, Target};

    /// Encodes the list without the cache.
    fn encode_directly(service: Option<&Arc<ServiceEntry>>, form: Form, passing: bool) -> Vec<u8> {
        let mut json = Json::default();
        let instances = service.into_iter().flat_map(|service| service.instances());
        let actual = instances.filter(|instance| !passing || instance.health == Health::Passing);
        json.list(|json| actual.for_each(|instance| form.write(json, instance)));
        json.into_bytes()
    }

    /// Returns a random registration or deregistration of an instance. The service keeps roughly this number of
    /// instances.
    fn change(random: &mut fastrand::Rng, instances: u32) -> Command {
        let node = format!("n{}", random.u32(..instances));
        if random.u32(..4) == 0 {
            return Command::Deregister { node: node.into(), target: Target::Node };
        }
        let status = ["passing", "passing", "passing", "critical"][random.usize(..4)];
        let check = Check {
            id: "c".into(),
            status: Status::from(status),
            output: "\"<é>\"".repeat(random.usize(..4)).into(),
            service_id: "web".into(),
            ..Check::default()
        };
        let service =
            Service { id: "web".into(), name: "web".into(), port: random.u16(..), ..Service::default() };
        let node = Node { name: node.into(), address: "10.0.0.1".into(), ..Node::default() };
        Command::Register(Box::new(Register {
            node,
            service: Some(service),
            checks: vec![check],
            ..Register::default()
        }))
    }

    /// Compares both ways for catalogs of many sizes. Chunks that did not change keep their cached lists.
    #[tokio::test]
    async fn cached_lists_equal_directly_encoded_lists() {
        let mut random = fastrand::Rng::with_seed(11);
        let mut catalog = Catalog::default();
        let (mut compressed_count, mut several) = (0, 0);
        for step in 0..4_000 {
            let (_, _) = catalog.apply(change(&mut random, if step < 3_000 { 1_500 } else { 2 }));
            if step % 601 != 0 && step < 3_980 {
                continue;
            }
            let published = catalog.clone();
            let service = published.service("web");
            several += usize::from(service.is_some_and(|service| service.chunks().len() > 1));
            for (form, passing) in
                [(Form::Health, false), (Form::Health, true), (Form::Catalog, false), (Form::Catalog, true)]
            {
                let (list, expected) =
                    (List::of(service, form, passing), encode_directly(service, form, passing));
                let actual = list.to_vec();
                assert!(actual == expected, "step {step}, {form:?}, passing {passing}");
                assert_eq!(list.bytes(), expected.len());
                let Some(compressed) = list.compressed().await else {
                    assert_eq!(actual, EMPTY);
                    continue;
                };
                let compressed = compressed.to_vec();
                let mut unzipped = Vec::new();
                let mut decoder = GzDecoder::new(&*compressed);
                decoder.read_to_end(&mut unzipped).expect("a complete gzip member");
                assert!(decoder.into_inner().is_empty(), "there is only one member");
                assert!(unzipped == expected, "step {step}, {form:?}, passing {passing}, unzipped");
                compressed_count += 1;
            }
        }
        assert!(compressed_count > 50 && several > 2, "{compressed_count} {several}");
    }

    #[test]
    fn only_changed_chunks_are_encoded_again() {
        let mut random = fastrand::Rng::with_seed(3);
        let mut catalog = Catalog::default();
        (0..2_000).for_each(|_| drop(catalog.apply(change(&mut random, 3_000))));
        // The texts are kept, because a new text could get the address of one that was freed.
        let mut texts = Vec::new();
        let mut addresses = |catalog: &Catalog| -> Vec<*const u8> {
            let list = List::of(catalog.service("web"), Form::Health, false);
            texts.extend(list.lists().map(|list| list.json.clone()));
            list.lists().map(|list| list.json.as_ptr()).collect()
        };
        let first = addresses(&catalog);
        assert!(
            first.len() > 1 && addresses(&catalog.clone()) == first,
            "an unchanged list is not encoded again"
        );
        let node =
            catalog.service("web").and_then(|service| service.instances().next()).unwrap().node.name.clone();
        let gone = Command::Deregister { node, target: Target::Service("web".into()) };
        drop(catalog.apply(gone));
        let second = addresses(&catalog);
        assert!(
            second[0] != first[0] && second[1..] == first[1..],
            "only the changed chunk is encoded again"
        );
    }
}
