//! Encrypts and authenticates all messages between members. Without keys, it only adds a checksum.
//!
//! ```text
//! encrypted    1 | key ID 4 | start 8 | count 8 | AES-256-GCM | tag 16      37 bytes more
//! unencrypted  1 | 0 0 0 0  | CRC-32 4          | plaintext                   9 bytes more
//! ```
//!
//! Each start of a member has its own key, derived from the keyring's key and a random 8-byte number,
//! `start`. The message count can therefore serve as the nonce, and is never used twice. Receivers accept
//! each message only once.
//!
//! Authenticated data also includes this header, the pool, and for streams the position in the stream.

mod replay;
mod stream;

use std::collections::HashMap;

use ahash::RandomState;
use ring::{
    aead::{AES_256_GCM, Aad, LessSafeKey, MAX_TAG_LEN, NONCE_LEN, Nonce, UnboundKey},
    digest::{SHA256, digest},
    hkdf::{HKDF_SHA256, KeyType, Prk, Salt},
};

use self::replay::ReplayFilter;
pub use self::stream::{CHUNK_BYTES, CHUNK_SEALED_BYTES_MAX, Direction};
use super::keyring::{Key, Keyring};

/// Maximum number of bytes that encryption adds to a packet.
pub const OVERHEAD: usize = HEADER_BYTES + MAX_TAG_LEN;

/// Encrypts and decrypts messages with a keyring, which may change.
pub struct Seal {
    keyring: Keyring,
    /// The keys of `keyring`, prepared for use.
    keys: Vec<PreparedKey>,
    verify_incoming: bool,
    verify_outgoing: bool,
    packets: Label,
    streams: Label,
    start: u64,
    packets_sealed: u64,
    chunks_sealed: u64,
    /// Derived keys of other members, by key ID and start. Missing ones are derived again.
    subkeys: HashMap<(u32, u64), LessSafeKey, RandomState>,
    replay_filter: ReplayFilter,
}

/// Error returned if a message is rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum OpenError {
    #[error("too short or too long")]
    Size,
    #[error("of an unknown protocol version")]
    Version,
    #[error("not encrypted, although encrypt_verify_incoming requires it")]
    Unencrypted,
    #[error("encrypted with a key that is not in the keyring")]
    Key,
    #[error("damaged, or from another pool")]
    Broken,
    #[error("received before")]
    Replayed,
}

impl OpenError {
    /// All errors, in the order of [`OpenError::index`].
    pub const ALL: [OpenError; 6] = [
        OpenError::Size,
        OpenError::Version,
        OpenError::Unencrypted,
        OpenError::Key,
        OpenError::Broken,
        OpenError::Replayed,
    ];

    /// Returns the position of this error's counter.
    pub fn index(self) -> usize {
        self as usize
    }
}

/// Settings for the encryption of a pool.
#[derive(Clone, Debug)]
pub struct Settings {
    /// Label of the pool's packets. Members reject packets with another label.
    pub packets: String,
    /// Label of the pool's streams. Members reject streams with another label.
    pub streams: String,
    /// Whether received messages must be encrypted, if there are keys. This is off while operators distribute
    /// the first key.
    pub verify_incoming: bool,
    /// Whether sent messages are encrypted, if there are keys. This is off while operators distribute the
    /// first key.
    pub verify_outgoing: bool,
}

/// Identifies an encrypted message: the start of its sender, and the message's number since then.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Origin {
    start: u64,
    count: u64,
}

/// A key of the keyring: its ID in messages, the secret from which keys are derived, and this member's
/// derived key.
struct PreparedKey {
    id: u32,
    root: Prk,
    own: LessSafeKey,
}

type Label = [u8; 16];

const VERSION: u8 = 1;
/// Header of an encrypted message: version, key ID, start, count.
const HEADER_BYTES: usize = 1 + 4 + 8 + 8;
/// Header of an unencrypted message: version, zero as the key ID, checksum.
const UNENCRYPTED_HEADER_BYTES: usize = 1 + 4 + 4;
const SUBKEYS_MAX: usize = 1 << 10;
/// Number space of packets. Requests and replies have their own, so that nonces are unique.
const PACKETS: u8 = 0;
/// Size of the authenticated position in a stream.
const POSITION_BYTES: usize = 22;
const NO_POSITION: [u8; POSITION_BYTES] = [0; POSITION_BYTES];

impl Seal {
    /// Creates the encryption state. `start` must be a new random number each time a member starts.
    pub fn new(settings: &Settings, start: u64, keyring: Keyring) -> Seal {
        let label = |text: &str| -> Label {
            let digest = digest(&SHA256, text.as_bytes());
            std::array::from_fn(|at| digest.as_ref()[at])
        };
        let mut seal = Seal {
            keyring: Keyring::default(),
            keys: Vec::new(),
            verify_incoming: settings.verify_incoming,
            verify_outgoing: settings.verify_outgoing,
            packets: label(&settings.packets),
            streams: label(&settings.streams),
            start,
            packets_sealed: 0,
            chunks_sealed: 0,
            subkeys: HashMap::default(),
            replay_filter: ReplayFilter::default(),
        };
        seal.set_keyring(keyring);
        seal
    }

    /// Returns a separate state that encrypts with another key of the keyring. `start` must be a new random number.
    pub(crate) fn with_primary(&self, key: Key, start: u64) -> Option<Seal> {
        let keyring = self.keyring.after(&crate::Operation::Use(key)).ok()?;
        let keys = keyring.keys().iter().map(|key| PreparedKey::new(key, start)).collect();
        Some(Seal {
            keyring,
            keys,
            start,
            subkeys: HashMap::default(),
            replay_filter: ReplayFilter::default(),
            ..*self
        })
    }

    pub fn keyring(&self) -> &Keyring {
        &self.keyring
    }

    /// Replaces the keyring. Message counts and replay protection continue.
    pub fn set_keyring(&mut self, keyring: Keyring) {
        self.keys = keyring.keys().iter().map(|key| PreparedKey::new(key, self.start)).collect();
        self.subkeys.retain(|(id, _), _| self.keys.iter().any(|key| key.id == *id));
        self.keyring = keyring;
    }

    /// Encrypts a packet and appends it to `out`.
    pub fn seal_packet(&mut self, plain: &[u8], out: &mut Vec<u8>) {
        self.packets_sealed += 1;
        let origin = Origin { start: self.start, count: self.packets_sealed };
        self.seal(PACKETS, self.packets, &NO_POSITION, origin, self.encrypts(), plain, out);
    }

    /// Decrypts a packet.
    ///
    /// # Errors
    /// If the packet is rejected.
    pub fn open_packet<'a>(&mut self, bytes: &'a mut [u8]) -> Result<&'a [u8], OpenError> {
        let (plain, origin) = self.open(PACKETS, self.packets, &NO_POSITION, true, bytes)?;
        if let Some(Origin { start, count }) = origin {
            self.replay_filter.take(start, PACKETS, count);
        }
        Ok(plain)
    }

    /// Returns whether the messages of this member are encrypted.
    pub fn encrypts(&self) -> bool {
        self.verify_outgoing && !self.keys.is_empty()
    }

    /// Appends a message to `out`, unencrypted unless `sealed`.
    #[expect(clippy::too_many_arguments, reason = "all parts of a message")]
    fn seal(
        &self,
        space: u8,
        label: Label,
        position: &[u8; POSITION_BYTES],
        origin: Origin,
        sealed: bool,
        plain: &[u8],
        out: &mut Vec<u8>,
    ) {
        let begin = out.len();
        out.push(VERSION);
        let Some(key) = self.keys.first().filter(|_| sealed) else {
            out.extend_from_slice(&[0; 4]);
            out.extend_from_slice(&checksum(space, label, position, plain));
            return out.extend_from_slice(plain);
        };
        out.extend_from_slice(&key.id.to_be_bytes());
        out.extend_from_slice(&origin.start.to_be_bytes());
        out.extend_from_slice(&origin.count.to_be_bytes());
        out.extend_from_slice(plain);
        let (header, content) = out[begin..].split_at_mut(HEADER_BYTES);
        let authenticated = authenticated(header, space, label, position);
        let tag = key
            .own
            .seal_in_place_separate_tag(nonce(space, origin.count), Aad::from(authenticated), content)
            .expect("messages are much smaller than AES-GCM's limit of 64 GiB");
        out.extend_from_slice(tag.as_ref());
    }

    /// Decrypts a message, and returns its origin too. With `once`, repeated messages are rejected; the
    /// caller must record each accepted one.
    fn open<'a>(
        &mut self,
        space: u8,
        label: Label,
        position: &[u8; POSITION_BYTES],
        once: bool,
        bytes: &'a mut [u8],
    ) -> Result<(&'a [u8], Option<Origin>), OpenError> {
        if bytes.len() < UNENCRYPTED_HEADER_BYTES {
            return Err(OpenError::Size);
        }
        if bytes[0] != VERSION {
            return Err(OpenError::Version);
        }
        let id = u32::from_be_bytes(four(&bytes[1..]));
        if id == 0 {
            if self.verify_incoming && !self.keys.is_empty() {
                return Err(OpenError::Unencrypted);
            }
            let (header, plain) = bytes.split_at(UNENCRYPTED_HEADER_BYTES);
            let is_whole = checksum(space, label, position, plain) == header[5..];
            return if is_whole { Ok((plain, None)) } else { Err(OpenError::Broken) };
        }
        if bytes.len() < OVERHEAD {
            return Err(OpenError::Size);
        }
        let (header, content) = bytes.split_at_mut(HEADER_BYTES);
        let origin = Origin {
            start: u64::from_be_bytes(eight(&header[5..])),
            count: u64::from_be_bytes(eight(&header[13..])),
        };
        // This check comes first, because it is cheap and replayed messages need no key.
        if once && !self.replay_filter.is_new(origin.start, space, origin.count) {
            return Err(OpenError::Replayed);
        }
        let authenticated = authenticated(header, space, label, position);
        let (nonce, authenticated) = (nonce(space, origin.count), Aad::from(authenticated));
        if let Some(known) = self.subkeys.get(&(id, origin.start)) {
            let plain = known.open_in_place(nonce, authenticated, content).map_err(|_| OpenError::Broken)?;
            return Ok((plain, Some(origin)));
        }
        let key = self.keys.iter().find(|key| key.id == id).ok_or(OpenError::Key)?;
        let subkey = derive(&key.root, origin.start);
        let plain = subkey.open_in_place(nonce, authenticated, content).map_err(|_| OpenError::Broken)?;
        // Only keys of authenticated senders are stored. Beyond the limit, all are derived again, which takes
        // 1.4 µs each.
        if self.subkeys.len() >= SUBKEYS_MAX {
            self.subkeys.clear();
        }
        self.subkeys.insert((id, origin.start), subkey);
        Ok((plain, Some(origin)))
    }
}

impl PreparedKey {
    fn new(key: &Key, start: u64) -> PreparedKey {
        let root = Salt::new(HKDF_SHA256, b"lictor gossip 1").extract(key.bytes());
        let mut id = [0; 4];
        let filled = root.expand(&[b"id"], Length(4)).and_then(|okm| okm.fill(&mut id));
        filled.expect("HKDF can return 4 bytes");
        // A key ID of 0 means that the message is not encrypted.
        PreparedKey { id: u32::from_be_bytes(id).max(1), own: derive(&root, start), root }
    }
}

struct Length(usize);

impl KeyType for Length {
    fn len(&self) -> usize {
        self.0
    }
}

fn derive(root: &Prk, start: u64) -> LessSafeKey {
    let start = start.to_be_bytes();
    let info = [&b"key"[..], &start];
    let okm = root.expand(&info, &AES_256_GCM).expect("HKDF can return 32 bytes");
    LessSafeKey::new(UnboundKey::from(okm))
}

fn nonce(space: u8, count: u64) -> Nonce {
    let mut nonce = [0; NONCE_LEN];
    nonce[0] = space;
    nonce[4..].copy_from_slice(&count.to_be_bytes());
    Nonce::assume_unique_for_key(nonce)
}

/// Returns the additional authenticated data of a message.
fn authenticated(
    header: &[u8],
    space: u8,
    label: Label,
    position: &[u8; POSITION_BYTES],
) -> [u8; HEADER_BYTES + 1 + 16 + POSITION_BYTES] {
    let mut all = [0; HEADER_BYTES + 1 + 16 + POSITION_BYTES];
    all[..HEADER_BYTES].copy_from_slice(header);
    all[HEADER_BYTES] = space;
    all[HEADER_BYTES + 1..HEADER_BYTES + 17].copy_from_slice(&label);
    all[HEADER_BYTES + 17..].copy_from_slice(position);
    all
}

/// Returns a checksum that detects accidental changes. It does not protect against attackers.
fn checksum(space: u8, label: Label, position: &[u8; POSITION_BYTES], plain: &[u8]) -> [u8; 4] {
    let mut crc = crc32fast::Hasher::new();
    crc.update(&[VERSION, space]);
    crc.update(&label);
    crc.update(position);
    crc.update(plain);
    crc.finalize().to_be_bytes()
}

fn four(bytes: &[u8]) -> [u8; 4] {
    std::array::from_fn(|at| bytes[at])
}

fn eight(bytes: &[u8]) -> [u8; 8] {
    std::array::from_fn(|at| bytes[at])
}

#[cfg(test)]
mod tests;
