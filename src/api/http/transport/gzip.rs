//! Compresses response bodies, and keeps the result for JSON that many responses share.

use std::io::{self, Write};

use bytes::Bytes;
use flate2::{Compression, write::GzEncoder};
use tokio::sync::OnceCell;

use lictor_io::task::spawn_blocking;

/// Minimum size of a body that is compressed.
pub const BYTES_MIN: usize = 1400;
/// Maximum size of a body that is compressed at once. Larger ones are compressed on a separate thread, so that they do
/// not delay other requests.
const INLINE_BYTES_MAX: usize = 64 * 1024;

/// Compact JSON that is compressed at most once.
pub struct SharedJson {
    pub json: Bytes,
    compressed: OnceCell<Bytes>,
}

impl SharedJson {
    pub fn new(mut json: Vec<u8>) -> SharedJson {
        json.shrink_to_fit();
        SharedJson { json: json.into(), compressed: OnceCell::new() }
    }

    /// Works like [`compress`]. The first caller compresses the JSON, and others wait for the result.
    pub async fn compressed(&self) -> Option<Bytes> {
        let make = || async { compress(&self.json).await.ok_or(()) };
        self.compressed.get_or_try_init(make).await.ok().cloned()
    }
}

/// Compresses a body. Returns `None` on an error; the body is then sent uncompressed.
pub async fn compress(bytes: &Bytes) -> Option<Bytes> {
    let gzip = |bytes: &[u8]| {
        let mut encoder = GzEncoder::new(Vec::with_capacity(bytes.len() / 4), Compression::fast());
        encoder.write_all(bytes)?;
        encoder.finish().map(Bytes::from)
    };
    compress_with(bytes, gzip).await
}

/// Calls a function that compresses a body, on a separate thread if the body is large.
pub async fn compress_with<T: Send + 'static>(bytes: &Bytes, gzip: fn(&[u8]) -> io::Result<T>) -> Option<T> {
    if bytes.len() <= INLINE_BYTES_MAX {
        return gzip(bytes).ok();
    }
    let bytes = bytes.clone();
    spawn_blocking(move || gzip(&bytes)).await.ok()?.ok()
}
