//! Prevents a server that ignores the settings of access control from publishing a catalog with tokens.

use std::sync::{Arc, Mutex};

use tokio_util::sync::CancellationToken;

use lictor_catalog::{ANONYMOUS, Catalog};
use lictor_io::mutex::lock;

/// Decides whether a catalog may be published. It is open until [`TokenGate::close`] is called.
#[derive(Default)]
pub struct TokenGate {
    is_closed: Mutex<bool>,
    /// Cancelled when the closed gate has seen a catalog with tokens.
    pub refused: CancellationToken,
}

impl TokenGate {
    /// Refuses all further catalogs with tokens. `published` returns the current catalog, which counts, too.
    pub fn close(&self, published: impl FnOnce() -> Arc<Catalog>) {
        *lock(&self.is_closed) = true;
        if has_tokens(&published()) {
            self.refused.cancel();
        }
    }

    /// Calls `publish` unless the catalog is refused.
    pub(super) fn pass<T>(&self, catalog: Catalog, publish: impl FnOnce(Catalog) -> T) -> Option<T> {
        let is_closed = lock(&self.is_closed);
        if *is_closed && (self.refused.is_cancelled() || has_tokens(&catalog)) {
            self.refused.cancel();
            return None;
        }
        Some(publish(catalog))
    }
}

fn has_tokens(catalog: &Catalog) -> bool {
    catalog.tokens().any(|token| token.accessor != ANONYMOUS)
}
