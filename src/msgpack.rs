//! Encodes and decodes MessagePack with field names, the format of stored records and of messages between agents.
//!
//! The compiler generates the code of a record once for each type of reader and writer. This module has one of each, so
//! other modules must not call `rmp_serde` themselves.

use std::io;

use serde::{Deserialize, Deserializer, Serialize};

/// Maximum nesting depth of a value in a sequence, about twice what valid rows need. Deeper values are rejected,
/// because decoding them could overflow the stack.
const DEPTH_MAX: usize = 64;

pub(crate) fn encode(value: &impl Serialize) -> Result<Vec<u8>, String> {
    let mut bytes = Vec::new();
    append(&mut bytes, value).map(|()| bytes)
}

/// Encodes a value at the end of `bytes`.
pub(crate) fn append(bytes: &mut Vec<u8>, value: &impl Serialize) -> Result<(), String> {
    rmp_serde::encode::write_named(&mut Writer::Bytes(bytes), value).map_err(|error| error.to_string())
}

/// Returns the size of a value when it is encoded. Its size in memory is similar.
pub fn bytes_of<T: Serialize>(value: &T) -> usize {
    count_bytes(value, usize::MAX)
}

/// Returns the size of a value when it is encoded, but stops counting above `bytes_max`.
pub(crate) fn count_bytes(value: &impl Serialize, bytes_max: usize) -> usize {
    let mut bytes = 0;
    // If a value cannot be encoded, the part before the error is counted.
    drop(rmp_serde::encode::write_named(&mut Writer::Count { bytes: &mut bytes, bytes_max }, value));
    bytes
}

pub(crate) fn decode<'a, T: Deserialize<'a>>(bytes: &'a [u8]) -> Result<T, String> {
    rmp_serde::from_slice(bytes).map_err(|error| error.to_string())
}

/// Decodes values that follow each other until the end of `bytes`.
pub(crate) fn decode_all<'a, T: Deserialize<'a>>(bytes: &'a [u8]) -> Result<Vec<T>, String> {
    let (mut reader, mut values) = (rmp_serde::Deserializer::from_read_ref(bytes), Vec::new());
    reader.set_max_depth(DEPTH_MAX);
    // The reader does not report its position. Only reading the first byte of a value can fail here, so an error is
    // the end.
    while let Ok(attempt) = Option::<Attempt<T>>::deserialize(&mut reader) {
        values.push(attempt.ok_or("a value is nil")?.0?);
    }
    Ok(values)
}

enum Writer<'a> {
    Bytes(&'a mut Vec<u8>),
    Count { bytes: &'a mut usize, bytes_max: usize },
}

impl io::Write for Writer<'_> {
    fn write(&mut self, more: &[u8]) -> io::Result<usize> {
        self.write_all(more).map(|()| more.len())
    }

    fn write_all(&mut self, more: &[u8]) -> io::Result<()> {
        match self {
            Writer::Bytes(bytes) => bytes.extend_from_slice(more),
            Writer::Count { bytes, bytes_max } => {
                **bytes += more.len();
                if **bytes > *bytes_max {
                    return Err(io::ErrorKind::FileTooLarge.into());
                }
            }
        }
        Ok(())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// A decoded value, or the reason why it is invalid.
struct Attempt<T>(Result<T, String>);

impl<'a, T: Deserialize<'a>> Deserialize<'a> for Attempt<T> {
    fn deserialize<D: Deserializer<'a>>(reader: D) -> Result<Self, D::Error> {
        Ok(Attempt(T::deserialize(reader).map_err(|error| error.to_string())))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sequence_ends_only_between_two_values() {
        let (values, mut bytes) = ([vec![1_u32, 70_000], vec![2, 3]], Vec::new());
        values.iter().for_each(|value| append(&mut bytes, value).unwrap());
        assert_eq!(bytes.len(), values.iter().map(bytes_of).sum::<usize>());
        let complete = |length: usize| Some((length, decode_all::<Vec<u32>>(&bytes[..length]).ok()?.len()));
        assert_eq!((0..=bytes.len()).filter_map(complete).collect::<Vec<_>>(), [(0, 0), (7, 1), (10, 2)]);
        assert_eq!(decode_all(&bytes), Ok(values.to_vec()));
        assert!(decode_all::<Vec<u32>>(&[0xc0]).is_err());
    }
}
