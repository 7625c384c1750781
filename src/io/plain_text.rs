//! Reads text files as editors of other systems save them: with a byte order mark, in UTF-16, or with CR line ends.

use std::{
    fs,
    io::{self, ErrorKind, Read},
    path::Path,
};

/// Maximum size of a file with certificates, a token or rules. A larger one is an error.
const SMALL_BYTES_MAX: u64 = 16 << 20;
/// Maximum size of the values, keys or snapshot that a command sends. A server restores no larger catalog.
const DATA_BYTES_MAX: u64 = 1 << 30;
const BYTE_ORDER_MARK: &[u8] = "\u{feff}".as_bytes();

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

/// Returns the normalized text of a file with certificates, a token or rules. The file may be a pipe.
///
/// # Errors
/// The kind is [`ErrorKind::FileTooLarge`] beyond [`SMALL_BYTES_MAX`].
pub(crate) fn read_small(path: &Path) -> io::Result<Vec<u8>> {
    read_limited(&mut fs::File::open(path)?, SMALL_BYTES_MAX).map(normalize)
}

/// Works like [`read_small`] for any source, and requires valid text.
pub fn read_small_text(from: &mut dyn Read) -> io::Result<String> {
    let text = String::from_utf8(normalize(read_limited(from, SMALL_BYTES_MAX)?));
    text.map_err(|_| io::Error::new(ErrorKind::InvalidData, "the text is neither UTF-8 nor UTF-16"))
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
    if fs::metadata(path)?.is_file() {
        read(path, DATA_BYTES_MAX)
    } else {
        read_data(&mut fs::File::open(path)?)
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

/// Returns a text without a byte order mark, in UTF-8 instead of UTF-16, and with LF instead of CR as its line end. Other
/// bytes stay as they are, also if they are not UTF-8.
pub fn normalize(bytes: Vec<u8>) -> Vec<u8> {
    let mut text = match from_utf16(&bytes) {
        Some(Ok(text) | Err(text)) => text.into_bytes(),
        None => bytes,
    };
    if text.starts_with(BYTE_ORDER_MARK) {
        text.drain(..BYTE_ORDER_MARK.len());
    }
    let is_single = |text: &[u8], at: usize| text[at] == b'\r' && text.get(at + 1) != Some(&b'\n');
    // In a file whose lines end with LF, a CR may be data.
    if text.contains(&b'\r')
        && (0..text.len()).filter(|at| is_single(&text, *at)).count()
            > text.iter().filter(|byte| **byte == b'\n').count()
    {
        for at in 0..text.len() {
            if is_single(&text, at) {
                text[at] = b'\n';
            }
        }
    }
    text
}

/// Decodes a text if it is in UTF-16. The error has the text with replacements for its invalid parts.
pub fn from_utf16(bytes: &[u8]) -> Option<Result<String, String>> {
    // Without a byte order mark, the zero byte of the first ASCII character shows the encoding.
    let unit = match bytes {
        [0xff, 0xfe, ..] | [1..=0xff, 0, ..] => u16::from_le_bytes,
        [0xfe, 0xff, ..] | [0, 1..=0xff, ..] => u16::from_be_bytes,
        _ => return None,
    };
    let (pairs, rest) = bytes.as_chunks();
    let units: Vec<u16> = pairs.iter().copied().map(unit).collect();
    let text = String::from_utf16(&units).ok().filter(|_| rest.is_empty());
    Some(text.ok_or_else(|| String::from_utf16_lossy(&units)))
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
    fn encodings_and_line_ends_give_the_same_text() {
        let text = "a é\nb\n";
        let utf16 = |text: &str, bytes: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(bytes).collect();
        for saved in [text.to_string(), format!("\u{feff}{text}"), text.replace('\n', "\r")] {
            let (little, big) = (utf16(&saved, u16::to_le_bytes), utf16(&saved, u16::to_be_bytes));
            for bytes in [little, big, saved.into_bytes()] {
                assert_eq!(normalize(bytes), text.as_bytes());
            }
        }
        for unchanged in [&b"a\r\nb\r\n"[..], b"a\rb\nc\n", b"caf\xe9\n", b""] {
            assert_eq!(normalize(unchanged.to_vec()), unchanged);
        }
    }
}
