//! Reads the configuration keys for the encryption of gossip.

use std::path::Path;

use crate::input::reader::Fields;
use lictor_gossip::{Encryption, Key, ParseKeyError};

/// Reads the encryption settings. The keyring is saved in the data directory, but not in dev mode by default.
pub fn read(top: &mut Fields, data_dir: Option<&Path>, dev: bool) -> Encryption {
    let is_saved = !top.bool("disable_keyring_file").unwrap_or(dev);
    Encryption {
        key: read_key(top),
        keyring: data_dir.filter(|_| is_saved).map(|folder| folder.join("serf/local.keyring")),
        verify_incoming: top.bool("encrypt_verify_incoming").unwrap_or(true),
        verify_outgoing: top.bool("encrypt_verify_outgoing").unwrap_or(true),
    }
}

/// Reads the gossip key. Error messages do not contain it, because it must not appear in the log.
fn read_key(top: &mut Fields) -> Option<Key> {
    let text = top.non_empty_text("encrypt")?;
    Key::parse(&text)
        .map_err(|error| {
            let reason = match error {
                ParseKeyError::NoBase64(_) => "encrypt has invalid key",
                ParseKeyError::Size => "Failed to configure keyring: Invalid key",
            };
            top.error("encrypt", format!("{reason}: {error}; expected a key from `lictor keygen`"));
        })
        .ok()
}
