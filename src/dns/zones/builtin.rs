//! Zones of `localhost` and its addresses (RFC 6761). Agents without recursors serve them. Their zone files
//! are in `zones/`. The folder `builtin` has links to them, because a package contains only files below its own folder.

use std::sync::{Arc, LazyLock};

use super::{master, zone::Zone};

pub fn zones() -> &'static [Arc<Zone>] {
    static ZONES: LazyLock<Vec<Arc<Zone>>> =
        LazyLock::new(|| FILES.iter().map(|text| Arc::new(zone(text))).collect());
    &ZONES
}

const FILES: [&str; 3] = [
    include_str!("builtin/localhost.zone"),
    include_str!("builtin/loopback-v4.zone"),
    include_str!("builtin/loopback-v6.zone"),
];

fn zone(text: &str) -> Zone {
    let mut open = |_: &str, _: &str| Err("built-in zones include no files".to_string());
    let read = master::read("zones".into(), text.as_bytes(), None, &mut open);
    read.zone.unwrap_or_else(|errors| panic!("a built-in zone is invalid: {errors:?}"))
}

#[cfg(test)]
mod tests {
    #[test]
    fn built_in_zones_are_valid() {
        let names: Vec<String> =
            super::zones().iter().map(|zone| crate::zones::zone::display_name(&zone.name)).collect();
        assert_eq!(names[..2], ["localhost.", "127.in-addr.arpa."]);
        assert_eq!(names.len(), 3);
    }
}
