//! A set of 64-bit keys that is emptied at no cost and reused for all queries of a thread.
//!
//! Longer values are hashed to 64 bits. If two of them collide, a response lacks one record.

use std::net::Ipv6Addr;

pub struct Seen {
    /// For each slot the query that wrote it, and its key.
    slots: Vec<(u32, u64)>,
    query: u32,
    count: usize,
}

impl Default for Seen {
    fn default() -> Self {
        Seen { slots: vec![(0, 0); 256], query: 0, count: 0 }
    }
}

impl Seen {
    pub fn clear(&mut self) {
        self.count = 0;
        self.query = self.query.wrapping_add(1);
        if self.query == 0 {
            self.slots.fill((0, 0));
            self.query = 1;
        }
    }

    /// Adds a key, and returns whether it is new.
    #[inline]
    pub fn insert(&mut self, key: u64) -> bool {
        if 2 * self.count >= self.slots.len() {
            self.grow();
        }
        let mask = self.slots.len() - 1;
        let mut at = (mixed(key) >> 32) as usize & mask;
        loop {
            let slot = &mut self.slots[at];
            if slot.0 != self.query {
                *slot = (self.query, key);
                self.count += 1;
                return true;
            }
            if slot.1 == key {
                return false;
            }
            at = (at + 1) & mask;
        }
    }

    #[cold]
    fn grow(&mut self) {
        let larger = vec![(0, 0); 2 * self.slots.len()];
        let (former, query) = (std::mem::replace(&mut self.slots, larger), self.query);
        self.count = 0;
        for (_, key) in former.into_iter().filter(|slot| slot.0 == query) {
            self.insert(key);
        }
    }
}

pub fn key_of_v6(address: Ipv6Addr) -> u64 {
    let bits = u128::from(address);
    mixed((bits >> 64) as u64) ^ bits as u64
}

/// Distributes differences in a few bits over all bits.
pub fn mixed(bits: u64) -> u64 {
    let spread = (bits ^ (bits >> 32)).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    spread ^ (spread >> 29)
}
