//! Reads the text of a configuration file, in the encodings and with the line ends that editors and scripts produce.

use std::{
    fs::File,
    io::{self, Read},
    path::Path,
};

use lictor_io::plain_text::from_utf16;

/// Maximum size of a file. A larger one is an error.
pub(crate) const FILE_BYTES_MAX: u64 = 16 << 20;

/// Returns the content of a file, or `None` if it is too large. Pipes and devices are read only up to the limit.
pub(crate) fn read(path: &Path) -> io::Result<Option<Vec<u8>>> {
    let (file, mut bytes) = (File::open(path)?, Vec::new());
    if file.metadata()?.len() > FILE_BYTES_MAX {
        return Ok(None);
    }
    let length = file.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes)?;
    Ok((length as u64 <= FILE_BYTES_MAX).then_some(bytes))
}

/// Decodes UTF-8 or UTF-16. If lines end with only CR, it becomes LF.
pub(crate) fn decode(bytes: Vec<u8>) -> Result<String, String> {
    if let [0xff, 0xfe, 0, 0, ..]
    | [0, 0, 0xfe, 0xff, ..]
    | [1..=0xff, 0, 0, 0, ..]
    | [0, 0, 0, 1..=0xff, ..] = bytes[..]
    {
        return Err("found UTF-32; expected UTF-8 or UTF-16".into());
    }
    let text = match from_utf16(&bytes) {
        Some(text) => text.map_err(|_| "found invalid UTF-16; expected UTF-8 text")?,
        None => String::from_utf8(bytes).map_err(|error| {
            let (valid, rest) = error.as_bytes().split_at(error.utf8_error().valid_up_to());
            let line = 1 + valid.iter().filter(|byte| **byte == b'\n').count();
            format!("found the byte {:#04x} in line {line}, as in Latin-1; expected UTF-8 text", rest[0])
        })?,
    };
    Ok(if text.trim_end().contains('\n') { text } else { text.replace('\r', "\n") })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn utf16_is_read_with_and_without_a_byte_order_mark() {
        for text in ["\u{feff}a = \"ä😀\"\r\nb = 1", "a = \"ä😀\"\r\nb = 1"] {
            for bytes_of in [u16::to_le_bytes, u16::to_be_bytes] {
                assert_eq!(decode(text.encode_utf16().flat_map(bytes_of).collect()).as_deref(), Ok(text));
            }
        }
    }

    #[test]
    fn other_encodings_are_refused_with_their_name() {
        for (bytes, name) in [
            (&b"\xff\xfe\0\0a\0\0\0"[..], "UTF-32"),
            (b"\xff\xfea\0b", "invalid UTF-16"),
            (b"a = 1\n# M\xfcller", "0xfc in line 2, as in Latin-1"),
        ] {
            assert!(decode(bytes.into()).unwrap_err().contains(name), "{name}");
        }
    }

    #[test]
    fn endless_file_is_refused() {
        assert_eq!(read(Path::new("/dev/zero")).unwrap(), None);
    }
}
