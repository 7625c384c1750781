//! Decodes the tags of members. Most names and values are equal in all members, so they share their memory.

use std::{cell::Cell, fmt, sync::Arc};

use serde::{
    Deserializer,
    de::{MapAccess, Visitor},
};

use crate::member::Tags;
use lictor_catalog::Text;

thread_local! {
    /// The tags that this thread decoded last.
    static PREVIOUS: Cell<Option<Arc<Tags>>> = const { Cell::new(None) };
}

pub(super) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Arc<Tags>, D::Error> {
    let previous = PREVIOUS.take().unwrap_or_default();
    let tags = Arc::new(from.deserialize_map(SharingWith(&previous))?);
    PREVIOUS.set(Some(Arc::clone(&tags)));
    Ok(tags)
}

/// Builds tags that use the texts of these tags where they are equal.
struct SharingWith<'a>(&'a Tags);

impl<'de> Visitor<'de> for SharingWith<'_> {
    type Value = Tags;

    fn expecting(&self, f: &mut fmt::Formatter) -> fmt::Result {
        f.write_str("the tags of a member")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Tags, A::Error> {
        let mut tags = Tags::new();
        while let Some((name, value)) = map.next_entry::<&str, &str>()? {
            let (known_name, known_value) = self.0.get_key_value(name).unzip();
            tags.insert(share(known_name, name), share(known_value, value));
        }
        Ok(tags)
    }
}

fn share(known: Option<&Text>, text: &str) -> Text {
    known.filter(|known| ***known == *text).map_or_else(|| text.into(), Arc::clone)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::item::Record;

    #[test]
    fn equal_values_of_two_members_share_their_memory() {
        let records = ["1", "2"].map(|id| {
            let tags = Arc::new([("dc".into(), "north".into()), ("id".into(), id.into())].into());
            Record { version: 1, name: id.into(), tags }
        });
        let decoded: [Record; 2] = postcard::from_bytes(&postcard::to_vec(&records).unwrap()).unwrap();
        assert_eq!(decoded, records);
        assert!(Arc::ptr_eq(&decoded[0].tags["dc"], &decoded[1].tags["dc"]));
    }
}
