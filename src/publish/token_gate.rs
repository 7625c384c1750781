//! Prevents a server that ignores the settings of access control from publishing a catalog with tokens.

use std::sync::{Arc, Mutex};

use tokio_util::sync::CancellationToken;

use crate::{
    catalog::{ANONYMOUS, Catalog},
    mutex::lock,
};

/// Decides whether a catalog may be published. It is open until [`TokenGate::close`] is called.
#[derive(Default)]
pub(crate) struct TokenGate {
    is_closed: Mutex<bool>,
    /// Cancelled when the closed gate has seen a catalog with tokens.
    pub(crate) refused: CancellationToken,
}

impl TokenGate {
    /// Refuses all further catalogs with tokens. `published` returns the current catalog, which counts, too.
    pub(crate) fn close(&self, published: impl FnOnce() -> Arc<Catalog>) {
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
