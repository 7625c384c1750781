//! Compiles regular expressions, and keeps them for later requests.

use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

use ahash::AHashMap;
use regex::{Error, Regex, RegexBuilder};

use super::translate::translate;

/// Compiled expressions by their text. If they need too much memory, random ones are removed.
pub struct Cache {
    /// Maximum size of a compiled expression. Larger ones are rejected.
    compiled_bytes_max: usize,
    total_bytes_max: usize,
    entries: Mutex<Entries>,
}

#[derive(Default)]
struct Entries {
    by_text: AHashMap<Arc<str>, Entry>,
    total_bytes: usize,
}

#[derive(Default)]
struct Entry {
    /// The first caller compiles the expression, and others wait for it.
    compiled: Arc<OnceLock<Result<Regex, Error>>>,
    /// An upper limit for the size. The `regex` crate does not reveal the real one.
    bytes: usize,
}

/// Size that usual expressions do not reach when compiled. Larger ones count with the maximum size.
const SMALL_BYTES: usize = 32 << 10;
/// Maximum size of the states that an expression builds while it runs.
const SEARCH_BYTES_MAX: usize = 256 << 10;

impl Cache {
    pub fn new(compiled_bytes_max: usize, total_bytes_max: usize) -> Cache {
        Cache { compiled_bytes_max, total_bytes_max, entries: Mutex::default() }
    }

    /// Returns an expression that a [`Budget`](super::Budget) has accepted, or that is stored.
    ///
    /// # Errors
    /// If the expression is invalid, or too large when compiled.
    pub fn compile(&self, text: &str) -> Result<Regex, Error> {
        let compiled = self.entry(text, SMALL_BYTES);
        let compile = || {
            let mut builder = RegexBuilder::new(&translate(text));
            match builder.dfa_size_limit(SEARCH_BYTES_MAX).size_limit(SMALL_BYTES).build() {
                Err(Error::CompiledTooBig(_)) => {
                    self.entry(text, self.compiled_bytes_max);
                    builder.size_limit(self.compiled_bytes_max).build()
                }
                result => result,
            }
        };
        // A clone shares the compiled expression, but not the memory that a search needs.
        compiled.get_or_init(compile).clone()
    }

    /// Returns the place for an expression, and reserves at least this size for it.
    fn entry(&self, text: &str, bytes: usize) -> Arc<OnceLock<Result<Regex, Error>>> {
        let mut entries = self.entries();
        if let Some(entry) = entries.by_text.get(text).filter(|entry| entry.bytes >= bytes) {
            return entry.compiled.clone();
        }
        let Entry { compiled, bytes: reserved } = entries.by_text.remove(text).unwrap_or_default();
        entries.total_bytes = entries.total_bytes - reserved + bytes;
        while entries.total_bytes > self.total_bytes_max && !entries.by_text.is_empty() {
            let removed = entries.by_text.keys().nth(fastrand::usize(..entries.by_text.len())).cloned();
            let removed = removed.and_then(|text| entries.by_text.remove(&text));
            entries.total_bytes -= removed.map_or(0, |entry| entry.bytes);
        }
        entries.by_text.insert(text.into(), Entry { compiled: compiled.clone(), bytes });
        compiled
    }

    fn entries(&self) -> MutexGuard<'_, Entries> {
        self.entries.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expressions_are_compiled_once_until_the_memory_is_used_up() {
        let cache = Cache::new(8 * SMALL_BYTES, 200 * SMALL_BYTES);
        let texts: Vec<String> = (0..200).map(|number| format!(r"^{number}-\w{{6}}$")).collect();
        // Clones share their text.
        let compile_all = || texts.iter().map(|text| cache.compile(text).unwrap()).collect::<Vec<_>>();
        let (first, second) = (compile_all(), compile_all());
        assert!(
            first.iter().zip(&second).all(|(first, second)| std::ptr::eq(first.as_str(), second.as_str()))
        );
        assert!(cache.compile("^a{2000}$").unwrap().is_match(&"a".repeat(2000)));
        assert_eq!(cache.entries().by_text.len(), 200 - 8 + 1);
        assert!(matches!(cache.compile("(a{1000}){1000}"), Err(Error::CompiledTooBig(_))));
        assert!(cache.entries().total_bytes <= 200 * SMALL_BYTES);
    }
}
