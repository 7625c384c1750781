//! The encryption keys of a pool. Operators replace a key on all members in steps: install the new key, use
//! it, remove the old one.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
};

use base64::{DecodeError, Engine, engine::general_purpose::STANDARD};
use ring::digest::{SHA256, digest};
use serde::{Deserialize, Serialize};

use lictor_catalog::Text;

/// A secret of 16, 24 or 32 bytes that all members share.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Key(Vec<u8>);

/// Error returned if a text is not a valid key. Its message is the same as Consul's.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ParseKeyError {
    #[error("illegal base64 data at input byte {0}")]
    NoBase64(usize),
    #[error("key size must be 16, 24 or 32 bytes")]
    Size,
}

impl Key {
    /// Parses a key in base64.
    ///
    /// # Errors
    /// If the text is not base64, or the key has another length.
    pub fn parse(text: &str) -> Result<Key, ParseKeyError> {
        let bytes = STANDARD.decode(text).map_err(|error| {
            ParseKeyError::NoBase64(match error {
                DecodeError::InvalidByte(at, _) | DecodeError::InvalidLastSymbol { offset: at, .. } => at,
                // Consul reports the start of the last, incomplete group of four characters.
                DecodeError::InvalidLength(length) => length / 4 * 4,
                DecodeError::InvalidPadding => text.len() / 4 * 4,
            })
        })?;
        Key::from_bytes(bytes)
    }

    /// Creates a key.
    ///
    /// # Errors
    /// If there are not 16, 24 or 32 bytes.
    pub fn from_bytes(bytes: Vec<u8>) -> Result<Key, ParseKeyError> {
        matches!(bytes.len(), 16 | 24 | 32).then_some(Key(bytes)).ok_or(ParseKeyError::Size)
    }

    pub fn bytes(&self) -> &[u8] {
        &self.0
    }

    /// Returns a value that identifies this key without revealing it.
    pub(crate) fn fingerprint(&self) -> Key {
        Key(digest(&SHA256, &[b"lictor key ", self.bytes()].concat()).as_ref().to_vec())
    }

    /// Returns the key in base64, for files and operators. It must not be logged.
    pub fn base64(&self) -> String {
        STANDARD.encode(&self.0)
    }
}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Key(…)")
    }
}

/// The keys of a pool. The first one, the primary key, encrypts. If there are none, messages are not
/// encrypted.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Keyring {
    keys: Vec<Key>,
}

/// An operation on the keyrings of all members.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Operation {
    List,
    Install(Key),
    Use(Key),
    Remove(Key),
    /// Sets all keys, with the primary one first. Other members cannot request this.
    Replace(Vec<Key>),
}

/// Error returned if an operation is rejected. Its message is the same as Consul's.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    #[error("Keyring is empty (encryption not enabled)")]
    Empty,
    #[error("Requested key is not in the keyring")]
    Unknown,
    #[error("Removing the primary key is not allowed")]
    Primary,
    #[error("The keyring already has {KEYS_MAX} keys; remove one that is no longer used")]
    Full,
}

/// Maximum number of keys in a keyring.
const KEYS_MAX: usize = 64;

impl Keyring {
    /// Creates a keyring with one key, or without any.
    pub fn new(primary: Option<Key>) -> Keyring {
        Keyring { keys: primary.into_iter().collect() }
    }

    /// Parses the keyring's file: a JSON list of keys in base64, the primary key first.
    ///
    /// # Errors
    /// If the content is invalid.
    pub fn parse(json: &[u8]) -> Result<Keyring, String> {
        let texts: Vec<String> =
            serde_json::from_slice(json).map_err(|error| format!("expected a JSON list of keys: {error}"))?;
        let mut keys: Vec<Key> = Vec::new();
        for (at, text) in texts.iter().enumerate() {
            let key =
                Key::parse(text).map_err(|error| format!("key {} of {}: {error}", at + 1, texts.len()))?;
            if !keys.contains(&key) {
                keys.push(key);
            }
        }
        match keys.len() {
            0 => Err("expected at least one key, found none".into()),
            1..=KEYS_MAX => Ok(Keyring { keys }),
            more => Err(format!("expected at most {KEYS_MAX} keys, found {more}")),
        }
    }

    /// Returns the content of the keyring's file.
    pub fn json(&self) -> String {
        let texts: Vec<String> = self.keys.iter().map(Key::base64).collect();
        format!("{texts:#?}\n").replace(",\n]", "\n]")
    }

    pub fn primary(&self) -> Option<&Key> {
        self.keys.first()
    }

    pub fn keys(&self) -> &[Key] {
        &self.keys
    }

    pub fn is_empty(&self) -> bool {
        self.keys.is_empty()
    }

    /// Returns the keyring after an operation. Repeating an operation has no effect, so operators can repeat
    /// one that failed on some members.
    ///
    /// # Errors
    /// If the operation is not possible.
    pub fn after(&self, operation: &Operation) -> Result<Keyring, Refusal> {
        let mut keys = self.keys.clone();
        let place = |wanted: &Key| keys.iter().position(|key| key == wanted);
        match operation {
            Operation::Replace(new) if !new.is_empty() => keys = new.iter().take(KEYS_MAX).cloned().collect(),
            _ if self.is_empty() => return Err(Refusal::Empty),
            Operation::List | Operation::Replace(_) => {}
            Operation::Install(key) if place(key).is_some() => {}
            Operation::Install(_) if keys.len() >= KEYS_MAX => return Err(Refusal::Full),
            Operation::Install(key) => keys.push(key.clone()),
            Operation::Use(key) => {
                let at = place(key).ok_or(Refusal::Unknown)?;
                keys[..=at].rotate_right(1);
            }
            Operation::Remove(key) => match place(key) {
                Some(0) => return Err(Refusal::Primary),
                Some(at) => drop(keys.remove(at)),
                None => {}
            },
        }
        Ok(Keyring { keys })
    }
}

/// A member's response to an operation: its keys afterwards, the primary key first, or the reason why it
/// failed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum KeyringReply {
    Keys(Vec<Key>),
    Refused(String),
}

/// The responses of all members to an operation.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Report {
    /// Number of members to which the operation was sent.
    pub members: usize,
    /// Members that have not responded.
    pub silent: BTreeSet<Text>,
    /// Members that have failed. The operation was not sent to them, so they keep their keys.
    pub failed: Vec<Text>,
    /// Number of members that responded.
    pub answered: usize,
    /// Errors, by member.
    pub refused: BTreeMap<Text, String>,
    /// Number of members that have a key, by key in base64.
    pub keys: BTreeMap<String, usize>,
    /// Number of members that use a key as their primary key, by key in base64.
    pub primary: BTreeMap<String, usize>,
}

impl Report {
    /// Creates the report of an operation that is sent to the members `asked`.
    pub fn new(asked: BTreeSet<Text>, failed: Vec<Text>) -> Report {
        Report { members: asked.len(), silent: asked, failed, ..Report::default() }
    }

    pub fn add(&mut self, member: &Text, reply: KeyringReply) {
        self.answered += 1;
        self.silent.remove(member);
        match reply {
            KeyringReply::Refused(why) => drop(self.refused.insert(member.clone(), why)),
            KeyringReply::Keys(keys) => {
                if let Some(primary) = keys.first() {
                    *self.primary.entry(primary.base64()).or_default() += 1;
                }
                for key in keys {
                    *self.keys.entry(key.base64()).or_default() += 1;
                }
            }
        }
    }

    /// Returns why the operation did not succeed on all members, in Consul's words, or `None` if it did.
    pub fn error(&self) -> Option<String> {
        let Report { members, answered, refused, .. } = self;
        if !refused.is_empty() {
            Some(format!("{}/{members} nodes reported failure", refused.len()))
        } else if answered < members {
            Some(format!("{answered}/{members} nodes reported success"))
        } else {
            None
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(byte: u8) -> Key {
        Key::from_bytes(vec![byte; 16]).unwrap()
    }

    #[test]
    fn key_is_base64_of_16_24_or_32_bytes() {
        for length in [16, 24, 32] {
            let text = STANDARD.encode(vec![7; length]);
            assert_eq!(Key::parse(&text).unwrap().base64(), text);
        }
        assert_eq!(Key::parse("a2V5"), Err(ParseKeyError::Size));
        assert_eq!(Key::parse(""), Err(ParseKeyError::Size));
        assert_eq!(Key::parse("*").unwrap_err().to_string(), "illegal base64 data at input byte 0");
        assert_eq!(Key::parse("a2V5a2V*"), Err(ParseKeyError::NoBase64(7)));
        assert_eq!(Key::parse("a2V5a2V"), Err(ParseKeyError::NoBase64(4)));
        assert_eq!(format!("{:?}", key(1)), "Key(…)", "keys are not logged");
    }

    #[test]
    fn key_is_replaced_in_three_steps() {
        let (old, new) = (key(1), key(2));
        let ring = Keyring::new(Some(old.clone()));
        assert_eq!(ring.after(&Operation::Use(new.clone())), Err(Refusal::Unknown));
        assert_eq!(ring.after(&Operation::Remove(old.clone())), Err(Refusal::Primary));
        assert_eq!(ring.after(&Operation::Remove(new.clone())).unwrap(), ring, "the key was already removed");
        let ring = ring.after(&Operation::Install(new.clone())).unwrap();
        assert_eq!(ring.keys(), [old.clone(), new.clone()]);
        assert_eq!(ring.after(&Operation::Install(old.clone())).unwrap(), ring);
        assert_eq!(ring.after(&Operation::List).unwrap(), ring);
        let ring = ring.after(&Operation::Use(new.clone())).unwrap();
        assert_eq!(ring.primary(), Some(&new));
        let ring = ring.after(&Operation::Remove(old)).unwrap();
        assert_eq!(ring.keys(), [new]);
    }

    #[test]
    fn operations_fail_without_encryption() {
        let none = Keyring::default();
        for operation in [Operation::List, Operation::Install(key(1)), Operation::Use(key(1))] {
            let refused = none.after(&operation).unwrap_err();
            assert_eq!(refused.to_string(), "Keyring is empty (encryption not enabled)");
        }
    }

    #[test]
    fn number_of_keys_is_limited() {
        let mut ring = Keyring::new(Some(key(0)));
        for byte in 1..64 {
            ring = ring.after(&Operation::Install(key(byte))).unwrap();
        }
        assert_eq!(ring.after(&Operation::Install(key(64))), Err(Refusal::Full));
        assert_eq!(ring.after(&Operation::Install(key(63))).unwrap(), ring);
    }

    #[test]
    fn keyring_file_is_a_json_list() {
        let ring = Keyring { keys: vec![key(1), key(2)] };
        let json = ring.json();
        assert_eq!(json, "[\n    \"AQEBAQEBAQEBAQEBAQEBAQ==\",\n    \"AgICAgICAgICAgICAgICAg==\"\n]\n");
        assert_eq!(Keyring::parse(json.as_bytes()), Ok(ring.clone()));
        let twice = br#"["AQEBAQEBAQEBAQEBAQEBAQ==","AgICAgICAgICAgICAgICAg==","AQEBAQEBAQEBAQEBAQEBAQ=="]"#;
        assert_eq!(Keyring::parse(twice), Ok(ring));
        for (bytes, expected) in [
            (&b"[]"[..], "expected at least one key"),
            (b"", "expected a JSON list of keys"),
            (b"{}", "expected a JSON list of keys"),
            (b"[1]", "expected a JSON list of keys"),
            (br#"["AQEBAQEBAQEBAQEBAQEBAQ==","a2V5"]"#, "key 2 of 2: key size must be"),
        ] {
            let fault = Keyring::parse(bytes).unwrap_err();
            assert!(fault.starts_with(expected), "{fault}");
        }
    }

    #[test]
    fn files_of_released_versions_can_be_read() {
        let bytes = include_bytes!("../../tests/formats/v3/serf/local.keyring");
        let ring = Keyring::parse(bytes).unwrap();
        assert_eq!(ring.keys(), [key(2), Key::from_bytes(vec![1; 32]).unwrap()]);
        assert_eq!(ring.json().as_bytes(), bytes);
    }

    #[test]
    fn report_counts_the_members_that_have_each_key() {
        let new = |members: &[&str]| {
            Report::new(members.iter().map(|name| Text::from(*name)).collect(), Vec::new())
        };
        let mut report = new(&["a", "b", "c"]);
        report.add(&"a".into(), KeyringReply::Keys(vec![key(1), key(2)]));
        report.add(&"b".into(), KeyringReply::Keys(vec![key(2)]));
        assert_eq!(report.error().as_deref(), Some("2/3 nodes reported success"));
        report.add(&"c".into(), KeyringReply::Keys(vec![key(2)]));
        assert_eq!(report.error(), None);
        assert_eq!(report.keys[&key(2).base64()], 3);
        assert_eq!(report.primary, [(key(1).base64(), 1), (key(2).base64(), 2)].into());
        let mut report = new(&["a", "b"]);
        report.add(&"a".into(), KeyringReply::Refused(Refusal::Primary.to_string()));
        assert_eq!(report.error().as_deref(), Some("1/2 nodes reported failure"));
        assert_eq!(report.silent, ["b".into()].into());
    }
}
