//! Selects the implementation of the cryptography for TLS.

use std::sync::Arc;

use rustls::crypto::{CryptoProvider, ring};

/// Returns the cryptography that all TLS code uses.
pub fn provider() -> Arc<CryptoProvider> {
    // rustls deprecates this provider because it has no post-quantum key exchange. The alternative, aws-lc, is a large
    // C library that would have to be built, too.
    #[allow(deprecated)]
    let mut provider = ring::default_provider();
    // By default, a rustls client sends a key share for P-384, which costs more than the rest of a handshake.
    provider.kx_groups.sort_by_key(|group| group.name() != rustls::NamedGroup::X25519);
    Arc::new(provider)
}
