//! Refuses `-ignore-security-key` for settings that lictor supports.
//!
//! Accepting the flag without effect would lock out the clients of an operator who relies on it, and obeying it would leave an
//! agent open whose files say that it is secured.

use crate::input::reader::Diagnostics;
use lictor_catalog::syntax::SourceLocation;

/// Reports an error for each value of the flag that names a key of access control or TLS.
pub(crate) fn check(diagnostics: &Diagnostics) {
    for key in diagnostics.ignored_security.iter().filter(|key| is_supported(&key.to_lowercase())) {
        let text = format!(
            "-ignore-security-key={key}: lictor supports this key, and no longer ignores it; remove the flag, and the setting takes effect. To keep running without that protection, delete the key from the configuration, too"
        );
        diagnostics.error(SourceLocation::default(), text);
    }
}

fn is_supported(path: &str) -> bool {
    const BLOCKS_AND_KEYS: [&str; 8] =
        ["acl", "auto_encrypt", "tls", "ca_file", "ca_path", "cert_file", "key_file", "encrypt"];
    const PREFIXES: [&str; 4] = ["acl_", "encrypt_", "tls_", "verify_"];
    const UNSUPPORTED: [&str; 4] = [
        "acl.msp_disable_bootstrap",
        "acl.tokens.managed_service_provider",
        "acl_enforce_version_8",
        "tls_prefer_server_cipher_suites",
    ];
    if UNSUPPORTED.contains(&path) {
        return false;
    }
    let top_level = path.split('.').next().unwrap_or(path);
    path == "ports.https"
        || BLOCKS_AND_KEYS.contains(&top_level)
        || PREFIXES.iter().any(|prefix| top_level.starts_with(prefix))
}
