//! A small cache of the values that were used last.

use std::sync::{Arc, Mutex};

use lictor_io::mutex::lock;

/// Maximum number of values. Beyond it, the value that was unused for the longest time is removed.
const VALUES_MAX: usize = 32;

/// Values with their keys. The value that was used last comes first.
pub struct Recent<K, V>(Mutex<Vec<Entry<K, V>>>);

struct Entry<K, V> {
    key: K,
    value: Arc<V>,
    size: usize,
}

impl<K, V> Default for Recent<K, V> {
    fn default() -> Self {
        Recent(Mutex::default())
    }
}

impl<K: PartialEq + Clone, V> Recent<K, V> {
    /// Returns the value of a key. If there is none, `make` returns it with its size, and other callers do not wait for
    /// that. Older values are then removed until all sizes add up to at most `size_max`. The new value always stays.
    pub fn get_or_make(&self, key: &K, size_max: usize, make: impl FnOnce() -> (V, usize)) -> Arc<V> {
        if let Some(value) = use_entry(&mut lock(&self.0), key) {
            return value;
        }
        let (value, size) = make();
        let mut entries = lock(&self.0);
        if let Some(made_meanwhile) = use_entry(&mut entries, key) {
            return made_meanwhile;
        }
        let value = Arc::new(value);
        entries.insert(0, Entry { key: key.clone(), value: value.clone(), size });
        let mut total = 0;
        let fitting = entries.iter().take_while(|entry| {
            total += entry.size;
            total <= size_max
        });
        let count = fitting.count().clamp(1, VALUES_MAX);
        entries.truncate(count);
        value
    }
}

/// Moves the entry with this key to the front, and returns its value.
fn use_entry<K: PartialEq, V>(entries: &mut [Entry<K, V>], key: &K) -> Option<Arc<V>> {
    let at = entries.iter().position(|entry| entry.key == *key)?;
    entries[..=at].rotate_right(1);
    Some(entries[0].value.clone())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_that_were_unused_for_the_longest_time_are_removed() {
        let recent = Recent::default();
        let keys = || lock(&recent.0).iter().map(|entry| entry.key).collect::<Vec<usize>>();
        let table: [(usize, usize, bool, &[usize]); 6] = [
            // The key and its size; whether the value is made, and the keys afterwards.
            (1, 4, true, &[1]),
            (2, 4, true, &[2, 1]),
            (1, 4, false, &[1, 2]),
            (3, 4, true, &[3, 1]),
            (4, 11, true, &[4]),
            (5, 1, true, &[5]),
        ];
        for (key, size, is_made, expected) in table {
            let mut was_made = false;
            let value = recent.get_or_make(&key, 10, || {
                was_made = true;
                (key * 10, size)
            });
            assert_eq!((*value, was_made, &*keys()), (key * 10, is_made, expected));
        }
        (100..200).for_each(|key| drop(recent.get_or_make(&key, 10, || (0, 0))));
        assert_eq!(keys().len(), VALUES_MAX);
    }
}
