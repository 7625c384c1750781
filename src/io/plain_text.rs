//! Reads text files as editors of other systems save them: with a byte order mark, in UTF-16, or with CR line ends.

use std::{
    fs,
    io::{self, ErrorKind, Read},
    path::Path,
};

use encoding_rs::UTF_8;

/// Maximum size of a file with configuration, certificates, a token or rules. A larger one is an error.
pub const SMALL_BYTES_MAX: u64 = 16 << 20;
/// Maximum size of the values, keys or snapshot that a command sends. A server restores no larger catalog.
const DATA_BYTES_MAX: u64 = 1 << 30;
const BYTE_ORDER_MARK: &[u8] = "\u{feff}".as_bytes();
/// The bytes that [`normalize`] writes in place of invalid UTF-16. They are invalid UTF-8, so parsers still find the error.
pub const INVALID_UTF16: &[u8] = b"\xed\xa0\x80";

/// Reason why bytes are not text. Lines start at 1.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum TextError {
    #[error("found the byte {byte:#04x} in line {line}, as in Latin-1; expected UTF-8 text")]
    Utf8 { line: usize, byte: u8 },
    #[error("found invalid UTF-16 in line {line}; expected UTF-8 text")]
    Utf16 { line: usize },
}

/// Returns the bytes of a regular file. Others, such as pipes, may never end.
///
/// # Errors
/// The kind is [`ErrorKind::FileTooLarge`] if the file has more than `bytes_max` bytes.
pub fn read(path: &Path, bytes_max: u64) -> io::Result<Vec<u8>> {
    let found = fs::metadata(path)?;
    if !found.is_file() {
        return Err(io::Error::other("not a regular file"));
    }
    if found.len() > bytes_max {
        return Err(too_large(bytes_max));
    }
    read_limited(&mut fs::File::open(path)?, bytes_max)
}

/// Returns the exact bytes of a file with configuration, certificates, a token or rules. The file may be a pipe.
///
/// # Errors
/// The kind is [`ErrorKind::FileTooLarge`] beyond [`SMALL_BYTES_MAX`].
pub fn read_small(path: &Path) -> io::Result<Vec<u8>> {
    read_file_or_pipe(path, SMALL_BYTES_MAX)
}

/// Works like [`read_small`] for any source, and decodes the text.
pub fn read_small_text(from: &mut dyn Read) -> io::Result<String> {
    decode(&read_limited(from, SMALL_BYTES_MAX)?)
        .map_err(|error| io::Error::new(ErrorKind::InvalidData, error))
}

/// Returns the exact bytes that a command sends.
///
/// # Errors
/// The kind is [`ErrorKind::FileTooLarge`] beyond [`DATA_BYTES_MAX`].
pub fn read_data(from: &mut dyn Read) -> io::Result<Vec<u8>> {
    read_limited(from, DATA_BYTES_MAX)
}

/// Works like [`read_data`] for a file, which may be a pipe.
pub fn read_data_file(path: &Path) -> io::Result<Vec<u8>> {
    read_file_or_pipe(path, DATA_BYTES_MAX)
}

fn read_file_or_pipe(path: &Path, bytes_max: u64) -> io::Result<Vec<u8>> {
    if fs::metadata(path)?.is_file() {
        read(path, bytes_max)
    } else {
        read_limited(&mut fs::File::open(path)?, bytes_max)
    }
}

fn read_limited(from: &mut dyn Read, bytes_max: u64) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    from.take(bytes_max + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > bytes_max { Err(too_large(bytes_max)) } else { Ok(bytes) }
}

fn too_large(bytes_max: u64) -> io::Error {
    io::Error::new(ErrorKind::FileTooLarge, format!("the file has more than {bytes_max} bytes"))
}

/// Works like [`normalize`], and requires valid text.
pub fn decode(bytes: &[u8]) -> Result<String, TextError> {
    String::from_utf8(normalize(bytes)).map_err(|error| {
        let (valid, rest) = error.as_bytes().split_at(error.utf8_error().valid_up_to());
        let line = valid.split(|byte| *byte == b'\n').count();
        if rest.starts_with(INVALID_UTF16) {
            TextError::Utf16 { line }
        } else {
            TextError::Utf8 { line, byte: rest[0] }
        }
    })
}

/// Converts UTF-8, or UTF-16 with a byte order mark, to UTF-8 without one. If most lines end with CR, it becomes LF.
///
/// Invalid parts stay invalid, so that a parser can ignore them in a comment and reject them elsewhere.
pub fn normalize(bytes: &[u8]) -> Vec<u8> {
    let mut text = match UTF_8.decode(bytes) {
        (text, _, false) => text.into_owned().into_bytes(),
        (_, encoding, true) if encoding == UTF_8 => {
            bytes.strip_prefix(BYTE_ORDER_MARK).unwrap_or(bytes).to_vec()
        }
        (text, _, true) => Vec::from_iter(text.split('\u{fffd}').map(str::as_bytes)).join(INVALID_UTF16),
    };
    // In a file whose lines end with LF, a CR may be data.
    let is_single_cr = |text: &[u8], at: usize| match text[at..] {
        [b'\r', b'\n', ..] | [b'\r', b'\r', b'\n', ..] => false,
        _ => text[at] == b'\r',
    };
    let single_crs = (0..text.len()).filter(|at| is_single_cr(&text, *at));
    let line_feeds = text.trim_ascii_end().iter().filter(|byte| **byte == b'\n');
    if text.contains(&b'\r') && single_crs.count() > line_feeds.count() {
        for at in 0..text.len() {
            if is_single_cr(&text, at) {
                text[at] = b'\n';
            }
        }
    }
    text
}

/// Returns an I/O error in Consul's wording, which scripts may parse.
pub fn display_io_error(error: &io::Error) -> String {
    match error.kind() {
        ErrorKind::NotFound => "no such file or directory".into(),
        ErrorKind::PermissionDenied => "permission denied".into(),
        _ => error.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn data_file_beyond_the_limit_is_refused_without_reading_it() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("sparse");
        fs::File::create(&path).unwrap().set_len(DATA_BYTES_MAX + 1).unwrap();
        assert_eq!(read_data_file(&path).unwrap_err().kind(), ErrorKind::FileTooLarge);
        assert_eq!(read_data_file("/dev/null".as_ref()).unwrap(), b"");
    }

    #[test]
    fn endless_file_is_refused() {
        assert_eq!(read_small("/dev/zero".as_ref()).unwrap_err().kind(), ErrorKind::FileTooLarge);
    }

    #[test]
    fn encodings_and_line_ends_give_the_same_text() {
        for (saved, expected) in [
            ("a é😀\nb\n", "a é😀\nb\n"),
            ("a\r\nb\r\n", "a\r\nb\r\n"),
            ("a\r\r\nb\r\r\n", "a\r\r\nb\r\r\n"),
            ("a\rb\r", "a\nb\n"),
            ("a\rb\n", "a\nb\n"),
            ("a\rb\rc\r\n", "a\nb\nc\r\n"),
            ("a\rb\nc\n", "a\rb\nc\n"),
            ("\u{fffd}", "\u{fffd}"),
            ("", ""),
        ] {
            let marked = format!("\u{feff}{saved}");
            let little = marked.encode_utf16().flat_map(u16::to_le_bytes).collect();
            let big = marked.encode_utf16().flat_map(u16::to_be_bytes).collect();
            for bytes in [little, big, saved.into(), marked.into_bytes()] {
                assert_eq!(decode(&bytes).as_deref(), Ok(expected), "{bytes:x?}");
            }
        }
    }

    #[test]
    fn invalid_text_is_an_error_with_its_line() {
        for (bytes, expected) in [
            (&b"a = 1\n# M\xfcller"[..], TextError::Utf8 { line: 2, byte: 0xfc }),
            (b"a\r\nb\r\n\xe9\r\n", TextError::Utf8 { line: 3, byte: 0xe9 }),
            (b"a\rb\r\xe9\r", TextError::Utf8 { line: 3, byte: 0xe9 }),
            (b"\xef\xbb\xbf\xef\xbf\xbd\n\xc3", TextError::Utf8 { line: 2, byte: 0xc3 }),
            (b"\xff\xfea\0b", TextError::Utf16 { line: 1 }),
            (b"\xfe\xff\0a\0\n\xd8\0\0b", TextError::Utf16 { line: 2 }),
        ] {
            assert_eq!(decode(bytes), Err(expected), "{bytes:x?}");
        }
    }

    #[test]
    fn invalid_parts_are_not_replaced_by_valid_text() {
        assert_eq!(normalize(b"caf\xe9\n"), b"caf\xe9\n");
        assert_eq!(normalize(b"\xef\xbb\xbfcaf\xe9\r"), b"caf\xe9\n");
        assert_eq!(normalize(b"\xff\xfea\0\0\xd8b\0"), b"a\xed\xa0\x80b");
    }
}
