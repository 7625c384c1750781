//! Encodes and decodes MessagePack with field names, the format of stored records and of messages between agents.
//!
//! The compiler generates the code of a record once for each type of reader and writer. This module has one of each, so
//! other modules must not call `rmp_serde` themselves.

mod reader;

use std::io;

use serde::{Deserialize, Serialize};

use self::reader::Reader;

pub fn encode(value: &impl Serialize) -> Result<Vec<u8>, String> {
    let mut bytes = Vec::new();
    append(&mut bytes, value).map(|()| bytes)
}

/// Encodes a value at the end of `bytes`.
pub fn append(bytes: &mut Vec<u8>, value: &impl Serialize) -> Result<(), String> {
    rmp_serde::encode::write_named(&mut Writer::Bytes(bytes), value).map_err(|error| error.to_string())
}

/// Returns the size of a value when it is encoded. Its size in memory is similar.
pub fn bytes_of<T: Serialize>(value: &T) -> usize {
    count_bytes(value, usize::MAX)
}

/// Returns the size of a value when it is encoded, but stops counting above `bytes_max`.
pub fn count_bytes(value: &impl Serialize, bytes_max: usize) -> usize {
    let mut bytes = 0;
    // If a value cannot be encoded, the part before the error is counted.
    drop(rmp_serde::encode::write_named(&mut Writer::Count { bytes: &mut bytes, bytes_max }, value));
    bytes
}

pub fn decode<'a, T: Deserialize<'a>>(bytes: &'a [u8]) -> Result<T, String> {
    T::deserialize(&mut Reader::new(bytes)).map_err(|error| error.to_string())
}

/// Decodes values that follow each other until the end of `bytes`.
pub fn decode_all<'a, T: Deserialize<'a>>(bytes: &'a [u8]) -> Result<Vec<T>, String> {
    let (mut reader, mut values) = (Reader::new(bytes), Vec::new());
    while !reader.is_at_end() {
        values.push(T::deserialize(&mut reader).map_err(|error| error.to_string())?);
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

#[cfg(test)]
mod tests {
    use std::{collections::BTreeMap, net::SocketAddr, time::Duration};

    use super::*;

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    enum Sample {
        Unit,
        Numbers(Vec<i64>, Vec<u64>, f32, f64),
        Nested(Option<Box<Sample>>),
        Fields {
            texts: BTreeMap<String, (char, bool, ())>,
            bytes: bytes::Bytes,
            peer: (SocketAddr, Duration),
        },
    }

    /// The lengths and numbers are on both sides of each limit at which their form changes.
    #[test]
    fn reader_accepts_each_form_of_the_writer_and_no_part_of_it() {
        let limits = || (0..64).flat_map(|bits| [(1_u64 << bits) - 1, 1 << bits]).chain([u64::MAX]);
        let signed = limits().flat_map(|limit| [limit.cast_signed(), !limit.cast_signed()]).collect();
        let mut samples =
            vec![Sample::Numbers(signed, limits().collect(), 0.1, -1e300), Sample::Nested(None)];
        for length in [0, 15, 16, 31, 32, 255, 256, 65_535, 65_536] {
            let keys = (0..length).map(|key| key.to_string()).chain(["a".repeat(length)]);
            let texts = keys.map(|key| (key, ('é', length % 2 == 0, ()))).collect();
            let peer = ("[2001:db8::1]:53".parse().unwrap(), Duration::from_millis(1_500));
            samples.push(Sample::Fields { texts, bytes: vec![0xff; length].into(), peer });
            samples.push(Sample::Numbers(vec![-1; length], Vec::new(), 0.0, 0.0));
        }
        for sample in samples.into_iter().chain([Sample::Nested(Some(Box::new(Sample::Unit)))]) {
            let bytes = encode(&sample).unwrap();
            assert!(decode(&bytes) == Ok(sample));
            assert!(decode_all::<serde::de::IgnoredAny>(&bytes).is_ok_and(|values| values.len() == 1));
            assert!((0..bytes.len().min(500)).all(|length| decode::<Sample>(&bytes[..length]).is_err()));
        }
    }

    #[test]
    fn deep_values_and_false_lengths_are_rejected() {
        let nested = |depth| [b"\x81\xa6Nested".repeat(depth), vec![0xc0]].concat();
        assert!(decode::<Sample>(&nested(96)).is_ok());
        assert!(decode::<Sample>(&nested(97)).is_err_and(|error| error.contains("depth limit")));
        assert!(decode::<Vec<u8>>(&[0xdd, 0xff, 0xff, 0xff, 0xff, 1]).is_err());
        assert_eq!(decode::<(u8,)>(&[0x92, 1, 2]), Err("1 items too many".into()));
    }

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
