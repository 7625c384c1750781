//! Cached lists of a service's instances, as JSON and as gzip. Each chunk of instances is encoded at the first request
//! and again after a change, because the cache is stored in the chunk. Requests that sort or alter instances do not use
//! this cache. `encode` writes their lists, and both ways give the same text.
//!
//! A request that selects instances, by its parameters or by its rights, tests each instance. The result of these tests
//! is the key of its cached list, so the key cannot lack anything on which the list depends.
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

use super::{Json, encode, recent::Recent};
use crate::http::transport::{ResponseBody, gzip::compress_with};
use lictor_catalog::{Chunk, Instance, ServiceEntry};

/// A list of instances of a service, with one part for each chunk that has some of them.
#[derive(Default)]
pub struct List(Vec<Arc<EncodedList>>);

/// How an instance is written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Form {
    /// With its checks, as under `/v1/health`.
    Health,
    /// In one object with its node, as under `/v1/catalog`.
    Catalog,
}

/// The cached selections of a chunk contain at most this many times its number of instances, in each form. Beyond that,
/// the selection that was unused for the longest time is removed.
const SELECTED_COPIES_MAX: usize = 3;

impl List {
    /// Returns all instances of a service.
    pub fn of_all(service: &ServiceEntry, form: Form) -> List {
        List(service.chunks().iter().map(|chunk| FormCache::of(chunk, form).all(chunk, form)).collect())
    }

    /// Returns the instances of a service for which `is_wanted` is true. It is called once for each instance.
    pub fn of_selected(service: &ServiceEntry, form: Form, is_wanted: impl Fn(&Instance) -> bool) -> List {
        let mut selection = Selection::new();
        let parts = service.chunks().iter().filter_map(|chunk| {
            selection.clear();
            selection.extend(chunk.instances().iter().map(|instance| is_wanted(instance)));
            FormCache::of(chunk, form).selected(chunk, form, &selection)
        });
        List(parts.collect())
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
        self.0.iter().map(|list| &**list)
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
    all: OnceLock<Arc<EncodedList>>,
    selected: Recent<Selection, EncodedList>,
}

/// Says for each instance of a chunk whether a list contains it.
type Selection = Vec<bool>;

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

impl FormCache {
    fn of(chunk: &Chunk, form: Form) -> &FormCache {
        let slot = chunk.http_slot().get_or_init(|| Box::new(ChunkCache::default()));
        let cache: &ChunkCache = slot.downcast_ref().expect("only this module writes to this slot");
        match form {
            Form::Health => &cache.health,
            Form::Catalog => &cache.catalog,
        }
    }

    fn all(&self, chunk: &Chunk, form: Form) -> Arc<EncodedList> {
        self.all.get_or_init(|| Arc::new(EncodedList::of(chunk.instances().iter(), form))).clone()
    }

    /// Returns the selected instances, or `None` if there are none.
    fn selected(&self, chunk: &Chunk, form: Form, selection: &Selection) -> Option<Arc<EncodedList>> {
        match selection.iter().filter(|is_selected| **is_selected).count() {
            0 => None,
            count if count == selection.len() => Some(self.all(chunk, form)),
            count => {
                Some(self.selected.get_or_make(selection, SELECTED_COPIES_MAX * selection.len(), || {
                    let instances =
                        chunk.instances().iter().zip(selection).filter(|(_, is_selected)| **is_selected);
                    (EncodedList::of(instances.map(|(instance, _)| instance), form), count)
                }))
            }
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
        let make = || async { compress_with(&self.json, GzipMember::of).await.ok_or(()) };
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
    fn write(self, json: &mut Json, instance: &Instance) {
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
    use lictor_catalog::{Catalog, Check, Command, Health, Node, Register, Service, Status, Target};

    type Test = fn(&Instance) -> bool;

    const TESTS: [Test; 4] = [
        |_| true,
        |instance| instance.health == Health::Passing,
        |instance| instance.service.port < 20_000,
        |instance| instance.node.name.starts_with("n9"),
    ];

    /// Encodes the list without the cache.
    fn encode_directly(service: &ServiceEntry, form: Form, test: Test) -> Vec<u8> {
        let mut json = Json::default();
        let actual = service.instances().filter(|instance| test(instance));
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
            if step % 601 != 0 && step < 3_992 {
                continue;
            }
            let published = catalog.clone();
            let Some(service) = published.service("web") else { continue };
            several += usize::from(service.chunks().len() > 1);
            assert!(
                List::of_all(service, Form::Health).to_vec()
                    == encode_directly(service, Form::Health, TESTS[0])
            );
            for (form, at) in
                [Form::Health, Form::Catalog].into_iter().flat_map(|form| [0, 1, 2, 3].map(|at| (form, at)))
            {
                let (list, expected) =
                    (List::of_selected(service, form, TESTS[at]), encode_directly(service, form, TESTS[at]));
                let actual = list.to_vec();
                assert!(actual == expected, "step {step}, {form:?}, test {at}");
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
                assert!(unzipped == expected, "step {step}, {form:?}, test {at}, unzipped");
                compressed_count += 1;
            }
        }
        assert!(compressed_count > 50 && several > 2, "{compressed_count} {several}");
    }

    #[test]
    fn only_changed_chunks_are_encoded_again() {
        TESTS[..3].iter().copied().for_each(assert_only_changed_chunk_is_encoded_again);
    }

    fn assert_only_changed_chunk_is_encoded_again(test: Test) {
        let mut random = fastrand::Rng::with_seed(3);
        let mut catalog = Catalog::default();
        (0..2_000).for_each(|_| drop(catalog.apply(change(&mut random, 3_000))));
        // The texts are kept, because a new text could get the address of one that was freed.
        let mut texts = Vec::new();
        let mut addresses = |catalog: &Catalog| -> Vec<*const u8> {
            let list = List::of_selected(catalog.service("web").unwrap(), Form::Health, test);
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
