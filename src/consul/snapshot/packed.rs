//! Reads MessagePack as Consul writes it, one value at a time. Texts and bytes have the same markers there, so a text need
//! not be UTF-8.

use std::{
    borrow::Cow,
    io::{self, Read},
};

/// A value of MessagePack.
#[derive(Clone, Debug, Default, PartialEq)]
pub enum Item {
    #[default]
    Nil,
    Bool(bool),
    Int(i128),
    Float(f64),
    Bytes(Vec<u8>),
    List(Vec<Item>),
    /// A key that is not a text is empty.
    Map(Vec<(String, Item)>),
}

/// Reason why bytes are not a value.
#[derive(Debug, thiserror::Error)]
pub enum PackedError {
    #[error("it ends too early")]
    Incomplete,
    #[error("{0}")]
    Io(io::Error),
    #[error("it has the byte {0:#04x} where a value is expected")]
    Marker(u8),
    #[error("it has more than {RECORD_BYTES_MAX} bytes")]
    Bytes,
    #[error("it has more than {VALUES_MAX} values")]
    Values,
    #[error("it has more than {DEPTH_MAX} levels")]
    Depth,
}

/// Maximum size of one record, such as a key with its value. A snapshot with a larger one is rejected.
const RECORD_BYTES_MAX: u64 = 16 << 20;
/// Maximum number of values in one record. A snapshot with more is rejected.
const VALUES_MAX: usize = 1 << 20;
/// Maximum depth of lists and maps in a record. A snapshot with a deeper one is rejected.
const DEPTH_MAX: usize = 48;

struct Reader<'a> {
    from: io::Take<&'a mut dyn Read>,
    values: usize,
}

impl Item {
    /// Reads the next value. Memory grows only with the bytes that are there, whatever their lengths claim.
    pub fn read(from: &mut dyn Read) -> Result<Item, PackedError> {
        let mut reader = Reader { from: from.take(RECORD_BYTES_MAX), values: 0 };
        reader.item(0).map_err(|error| match error {
            PackedError::Incomplete if reader.from.limit() == 0 => PackedError::Bytes,
            other => other,
        })
    }

    /// Returns the value of a key, or `Nil` if this is not a map with that key.
    pub fn get(&self, key: &str) -> &Item {
        let Item::Map(members) = self else { return &Item::Nil };
        members.iter().find(|(name, _)| name == key).map_or(&Item::Nil, |(_, item)| item)
    }

    /// Removes a key, and returns its value as [`Item::get`] does.
    pub fn take(&mut self, key: &str) -> Item {
        let Item::Map(members) = self else { return Item::Nil };
        members.iter().position(|(name, _)| name == key).map_or(Item::Nil, |at| members.remove(at).1)
    }

    /// Adds or replaces a key, if this is a map.
    pub fn set(&mut self, key: &str, item: Item) {
        self.take(key);
        if let Item::Map(members) = self {
            members.push((key.into(), item));
        }
    }

    pub fn rename(&mut self, key: &str, new: &str) {
        let item = self.take(key);
        self.set(new, item);
    }

    /// Returns the bytes of a text. Other values have none.
    pub fn bytes(&self) -> &[u8] {
        if let Item::Bytes(bytes) = self { bytes } else { &[] }
    }

    /// Returns the text under a key. Bytes that are not UTF-8 become U+FFFD, as in Consul's responses.
    pub fn text(&self, key: &str) -> Cow<'_, str> {
        String::from_utf8_lossy(self.get(key).bytes())
    }

    /// Returns the number under a key, or 0.
    pub fn number(&self, key: &str) -> u64 {
        if let Item::Int(number) = self.get(key) { u64::try_from(*number).unwrap_or(0) } else { 0 }
    }

    /// Returns the indexes at which a record was created and last modified.
    pub fn indexes(&self) -> [u64; 2] {
        ["CreateIndex", "ModifyIndex"].map(|key| self.number(key))
    }
}

impl From<&str> for Item {
    fn from(text: &str) -> Item {
        Item::Bytes(text.into())
    }
}

impl Reader<'_> {
    fn item(&mut self, depth: usize) -> Result<Item, PackedError> {
        self.values += 1;
        if self.values > VALUES_MAX {
            return Err(PackedError::Values);
        }
        if depth > DEPTH_MAX {
            return Err(PackedError::Depth);
        }
        let marker = self.unsigned(1)? as u8;
        Ok(match marker {
            0x00..=0x7f | 0xe0..=0xff => Item::Int((marker as i8).into()),
            0x80..=0x8f => self.map((marker & 0x0f).into(), depth)?,
            0x90..=0x9f => self.list((marker & 0x0f).into(), depth)?,
            0xa0..=0xbf => self.bytes((marker & 0x1f).into())?,
            0xc0 => Item::Nil,
            0xc2 | 0xc3 => Item::Bool(marker == 0xc3),
            0xc4..=0xc6 => self.unsigned(1 << (marker - 0xc4)).and_then(|length| self.bytes(length))?,
            0xca => Item::Float(f32::from_bits(self.unsigned(4)? as u32).into()),
            0xcb => Item::Float(f64::from_bits(self.unsigned(8)?)),
            0xcc..=0xcf => Item::Int(self.unsigned(1 << (marker - 0xcc))?.into()),
            0xd0..=0xd3 => {
                let length = 1 << (marker - 0xd0);
                let unused_bits = 64 - 8 * length;
                Item::Int((((self.unsigned(length)? << unused_bits) as i64) >> unused_bits).into())
            }
            0xd9..=0xdb => self.unsigned(1 << (marker - 0xd9)).and_then(|length| self.bytes(length))?,
            0xdc | 0xdd => self.unsigned(2 << (marker - 0xdc)).and_then(|count| self.list(count, depth))?,
            0xde | 0xdf => self.unsigned(2 << (marker - 0xde)).and_then(|count| self.map(count, depth))?,
            _ => return Err(PackedError::Marker(marker)),
        })
    }

    /// Reads a big-endian number of up to 8 bytes.
    fn unsigned(&mut self, length: usize) -> Result<u64, PackedError> {
        let mut bytes = [0; 8];
        self.from.read_exact(&mut bytes[8 - length..])?;
        Ok(u64::from_be_bytes(bytes))
    }

    fn bytes(&mut self, length: u64) -> Result<Item, PackedError> {
        if length > self.from.limit() {
            return Err(PackedError::Bytes);
        }
        let mut bytes = Vec::with_capacity(length.min(4096) as usize);
        (&mut self.from).take(length).read_to_end(&mut bytes)?;
        if bytes.len() as u64 == length { Ok(Item::Bytes(bytes)) } else { Err(PackedError::Incomplete) }
    }

    fn list(&mut self, count: u64, depth: usize) -> Result<Item, PackedError> {
        (0..count).map(|_| self.item(depth + 1)).collect::<Result<_, _>>().map(Item::List)
    }

    fn map(&mut self, count: u64, depth: usize) -> Result<Item, PackedError> {
        let member = |_| {
            let key = String::from_utf8_lossy(self.item(depth + 1)?.bytes()).into_owned();
            Ok((key, self.item(depth + 1)?))
        };
        (0..count).map(member).collect::<Result<_, _>>().map(Item::Map)
    }
}

impl From<io::Error> for PackedError {
    fn from(error: io::Error) -> PackedError {
        if error.kind() == io::ErrorKind::UnexpectedEof {
            PackedError::Incomplete
        } else {
            PackedError::Io(error)
        }
    }
}
