//! Shared texts, and the lower-case keys by which names are looked up.

use std::{borrow::Cow, sync::Arc};

/// Immutable text that is cheap to clone. An empty text needs no allocation.
pub type Text = Arc<str>;

/// A lower-cased name, used as key in lookups.
pub type Key = Arc<str>;

/// Returns a name in lower case, as used in lookups.
pub fn fold(name: &str) -> Cow<'_, str> {
    if name.bytes().any(|byte| byte.is_ascii_uppercase()) {
        Cow::Owned(name.to_ascii_lowercase())
    } else {
        Cow::Borrowed(name)
    }
}

/// Returns a name in lower case as an owned key. If the name is lower-cased already, both share memory.
pub fn fold_key(name: &Text) -> Key {
    match fold(name) {
        Cow::Borrowed(_) => name.clone(),
        Cow::Owned(folded) => folded.into(),
    }
}
