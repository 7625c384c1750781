//! Reads MessagePack as Consul writes it, one value at a time. Texts and bytes have the same markers there, so a text need
//! not be UTF-8.

use std::{
    borrow::Cow,
    io::{self, Read},
};

use rmpv::{
    Value,
    decode::{Error, read_value_with_max_depth},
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
    #[error("it has a value of the extension type {0}, which Consul does not write")]
    Extension(i8),
    #[error("it has more than {RECORD_BYTES_MAX} bytes")]
    Bytes,
    #[error("it has more than {PARTS_MAX} parts")]
    Parts,
    #[error("it has more than {DEPTH_MAX} levels")]
    Depth,
}

/// Maximum size of one record, such as a key with its value. A snapshot with a larger one is rejected.
const RECORD_BYTES_MAX: u64 = 16 << 20;
/// Maximum number of parts in one record. A value has up to three: its type, length and content. A snapshot with more is
/// rejected.
const PARTS_MAX: usize = 1 << 20;
/// Maximum depth of lists and maps in a record. A snapshot with a deeper one is rejected.
const DEPTH_MAX: usize = 48;

/// Ends at the limits of a record. Without the limit on parts, each byte could become a value of 32 bytes.
struct RecordReader<'a> {
    from: io::Take<&'a mut dyn Read>,
    parts: usize,
}

impl Item {
    /// Reads the next value. Memory grows only with the bytes that are there, whatever their lengths claim.
    pub fn read(from: &mut dyn Read) -> Result<Item, PackedError> {
        let mut reader = RecordReader { from: from.take(RECORD_BYTES_MAX), parts: 0 };
        // rmpv counts two steps for a list or map, and three for a text.
        match read_value_with_max_depth(&mut reader, 2 * DEPTH_MAX + 3) {
            Ok(value) => value.try_into(),
            Err(Error::DepthLimitExceeded) => Err(PackedError::Depth),
            Err(_) if reader.parts > PARTS_MAX => Err(PackedError::Parts),
            Err(_) if reader.from.limit() == 0 => Err(PackedError::Bytes),
            Err(Error::InvalidMarkerRead(error) | Error::InvalidDataRead(error)) => Err(error.into()),
        }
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

impl TryFrom<Value> for Item {
    type Error = PackedError;

    fn try_from(value: Value) -> Result<Item, PackedError> {
        let member = |(key, value): (Value, Value)| {
            let key = String::from_utf8_lossy(key.as_slice().unwrap_or_default()).into_owned();
            Item::try_from(value).map(|item| (key, item))
        };
        Ok(match value {
            Value::Nil => Item::Nil,
            Value::Boolean(flag) => Item::Bool(flag),
            Value::Integer(number) => match number.as_i64() {
                Some(signed) => Item::Int(signed.into()),
                None => Item::Int(number.as_u64().unwrap_or_default().into()),
            },
            Value::F32(number) => Item::Float(number.into()),
            Value::F64(number) => Item::Float(number),
            Value::String(text) => Item::Bytes(text.into_bytes()),
            Value::Binary(bytes) => Item::Bytes(bytes),
            Value::Array(values) => {
                Item::List(values.into_iter().map(Item::try_from).collect::<Result<_, _>>()?)
            }
            Value::Map(members) => Item::Map(members.into_iter().map(member).collect::<Result<_, _>>()?),
            Value::Ext(kind, _) => return Err(PackedError::Extension(kind)),
        })
    }
}

impl Read for RecordReader<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.parts += 1;
        if self.parts > PARTS_MAX { Ok(0) } else { self.from.read(buffer) }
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
