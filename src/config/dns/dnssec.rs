//! Reads `lictor.dns.dnssec`: the keys with which responses are signed.

use std::{path::Path, sync::Arc};

use crate::input::reader::Fields;
use lictor_dns::{KeyError, PrivateKey, PublicKey, ZoneKeys};
use lictor_io::plain_text::{display_io_error, normalize, read_small};

/// Maximum number of further keys. With more, the DNSKEY records would not fit into a UDP response.
const PUBLISHED_MAX: usize = 8;

/// Checks the types of the keys in the block. [`load`] reads the files, because a later source may name others.
pub fn check(dns: &mut Fields) {
    let Some(mut block) = dns.block("dnssec") else { return };
    block.text("key_file");
    block.texts("publish");
    block.finish();
}

/// Reads the files that the merged configuration names. `None` if responses are not signed.
pub fn load(top: &mut Fields) -> Option<Arc<ZoneKeys>> {
    let mut block = top.block("lictor")?.block("dns")?.block("dnssec")?;
    let (key_file, publish) =
        (block.non_empty_text("key_file"), block.located_texts("publish").unwrap_or_default());
    let path = block.path("publish");
    if publish.len() > PUBLISHED_MAX {
        let text = format!("{path}: found {} keys; expected at most {PUBLISHED_MAX}", publish.len());
        return block.invalid("publish", text);
    }
    if key_file.is_none() && !publish.is_empty() {
        let text = format!("{path}: no key signs the responses; expected key_file in the same block");
        return block.invalid("publish", text);
    }
    let published = publish.into_iter().filter_map(|(file, location)| {
        let report = |problem| block.diagnostics.error(location, format!("{path}: {problem}"));
        read_key(&file, PublicKey::parse).map_err(report).ok()
    });
    let published: Vec<PublicKey> = published.collect();
    match read_key(&key_file?, PrivateKey::parse) {
        Ok(key) => Some(Arc::new(ZoneKeys::new(key, &published))),
        Err(problem) => block.invalid("key_file", format!("{}: {problem}", block.path("key_file"))),
    }
}

/// Reads a key from a file.
///
/// # Errors
/// Returns the name of the file, and what is wrong with it.
pub fn read_key<K>(file: &str, parse: fn(&[u8]) -> Result<K, KeyError>) -> Result<K, String> {
    let problem = match read_small(Path::new(file)) {
        Ok(bytes) => match parse(&normalize(&bytes)) {
            Ok(key) => return Ok(key),
            Err(error) => error.to_string(),
        },
        Err(error) => format!("{}; expected a file from `lictor dns key create`", display_io_error(&error)),
    };
    Err(format!("{file:?}: {problem}"))
}
