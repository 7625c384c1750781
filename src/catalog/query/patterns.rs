//! Compiles the regular expressions of templates, and keeps them for later queries.
//!
//! Commands do not use them, so servers with different versions or limits still have equal catalogs.

use std::sync::LazyLock;

use regex::Regex;

use crate::pattern::{Budget, Cache, describe};

/// Maximum size of a compiled regular expression. Larger ones are rejected.
const COMPILED_BYTES_MAX: usize = 1 << 20;
/// Maximum size of all compiled expressions. It is enough for 4096 usual ones.
const CACHE_BYTES_MAX: usize = 128 << 20;

static CACHE: LazyLock<Cache> = LazyLock::new(|| Cache::new(COMPILED_BYTES_MAX, CACHE_BYTES_MAX));

/// Checks the expression of a new template.
///
/// # Errors
/// Returns why it is invalid, or which limit it exceeds.
pub fn check(text: &str) -> Result<(), String> {
    Budget::default().spend(text).map_err(describe)?;
    CACHE.compile(text).map(drop).map_err(|error| match error {
        regex::Error::CompiledTooBig(_) => {
            format!("the compiled expression needs more than {COMPILED_BYTES_MAX} bytes")
        }
        error => describe(error),
    })
}

/// Returns the expression of a stored template. It may exceed the limits for new ones, because an earlier version may
/// have stored it.
pub fn stored(text: &str) -> Option<Regex> {
    CACHE.compile(text).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stored_expression_above_the_limits_is_compiled_once() {
        let text = format!("^{}$", "(a)".repeat(100));
        assert!(check(&text).unwrap_err().contains("more than 64 capture groups"));
        let (first, second) = (stored(&text).unwrap(), stored(&text).unwrap());
        assert!(first.is_match(&"a".repeat(100)) && std::ptr::eq(first.as_str(), second.as_str()));
    }
}
