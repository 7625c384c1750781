//! Encodes each list of endpoints once for all streams.

use std::sync::{Arc, Mutex, Weak};

use ahash::AHashMap;

use super::{resources, wire::Encoded};
use crate::Endpoint;
use lictor_catalog::Text;
use lictor_io::{mutex::lock, telemetry::Counter};

/// The encoded endpoints that streams use.
#[derive(Default)]
pub(super) struct SharedEndpoints {
    table: Mutex<Table>,
    /// Number of times that a list was encoded.
    pub encodings: Counter,
}

#[derive(Default)]
struct Table {
    /// The key is the name of the resource and the address of the list. So a stream finds only what was encoded from the
    /// list that its own feed has.
    slots: AHashMap<(Text, usize), Slot>,
    /// Number of slots at which the unused ones are removed.
    cleanup_at: usize,
}

struct Slot {
    /// Keeps the address from being used for another list.
    _list: Arc<[Endpoint]>,
    encoded: Weak<Encoded>,
}

impl SharedEndpoints {
    /// Returns the resource with this name and these endpoints.
    pub fn get(&self, name: &Text, list: &Arc<[Endpoint]>) -> Arc<Encoded> {
        let (mut table, key) = (lock(&self.table), (name.clone(), Arc::as_ptr(list).addr()));
        if let Some(encoded) = table.slots.get(&key).and_then(|slot| slot.encoded.upgrade()) {
            return encoded;
        }
        if table.slots.len() >= table.cleanup_at {
            table.slots.retain(|_, slot| slot.encoded.strong_count() > 0);
            table.cleanup_at = table.slots.len() * 2;
        }
        let encoded = Arc::new(Encoded::new(resources::endpoints(name, list)));
        table.slots.insert(key, Slot { _list: list.clone(), encoded: Arc::downgrade(&encoded) });
        self.encodings.add(1);
        encoded
    }
}
