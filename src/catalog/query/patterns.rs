//! Compiles the regular expressions of templates, and keeps those that were used last.
//!
//! Commands do not use them, so servers with different versions or limits still have equal catalogs.

use std::sync::{Arc, LazyLock, Mutex, OnceLock, PoisonError};

use ahash::AHashMap;
use regex::Regex;

use crate::{
    catalog::Text,
    pattern::{self, Budget},
};

/// Maximum size of a compiled regular expression. Larger ones are rejected.
const COMPILED_BYTES_MAX: usize = 1 << 20;
/// Maximum number of compiled expressions in memory. A further one replaces a random one.
const CACHED_MAX: usize = 128;

/// An expression that is compiled by its first user. `None` if it is invalid.
type Compiled = Arc<OnceLock<Option<Regex>>>;

static CACHE: LazyLock<Mutex<AHashMap<Text, Compiled>>> = LazyLock::new(Mutex::default);

/// Checks the expression of a new template.
///
/// # Errors
/// Returns why it is invalid, or which limit it exceeds.
pub fn check(text: &str) -> Result<(), String> {
    Budget::default().spend(text).map_err(|error| error.to_string())?;
    pattern::compile(text, COMPILED_BYTES_MAX).map(drop).map_err(|error| match error {
        regex::Error::CompiledTooBig(_) => {
            format!("the compiled expression needs more than {COMPILED_BYTES_MAX} bytes")
        }
        error => error.to_string(),
    })
}

/// Returns the expression of a stored template. It may exceed the limits for new ones, because an earlier version may
/// have stored it.
pub fn stored(text: &Text) -> Option<Regex> {
    // A clone shares the compiled expression, but not the memory that a search needs.
    cached(text).get_or_init(|| pattern::compile(text, COMPILED_BYTES_MAX).ok()).clone()
}

fn cached(text: &Text) -> Compiled {
    let mut cache = CACHE.lock().unwrap_or_else(PoisonError::into_inner);
    if let Some(compiled) = cache.get(text) {
        return compiled.clone();
    }
    if cache.len() >= CACHED_MAX
        && let Some(replaced) = cache.keys().nth(cache.hasher().hash_one(text) as usize % CACHED_MAX).cloned()
    {
        cache.remove(&replaced);
    }
    cache.entry(text.clone()).or_default().clone()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stored_expression_above_the_limits_is_compiled_once() {
        let text = Text::from(format!("^{}$", "(a)".repeat(100)));
        assert!(check(&text).unwrap_err().contains("more than 64 capture groups"));
        assert!(stored(&text).unwrap().is_match(&"a".repeat(100)));
        assert!(cached(&text).get().is_some());
        for number in 0..2 * CACHED_MAX {
            cached(&number.to_string().into());
        }
        assert_eq!(CACHE.lock().unwrap().len(), CACHED_MAX);
    }
}
