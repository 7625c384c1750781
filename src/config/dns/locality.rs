//! Reads where a node or a service runs (`locality`), and which instances responses prefer (`lictor.dns.prefer`).

use crate::input::reader::Fields;
use lictor_catalog::Locality;
use lictor_dns::{Level, Prefer};

/// Maximum size of the name of a region or a zone. A locality with a longer one is ignored.
const NAME_BYTES_MAX: usize = 255;
/// Maximum number of entries in `prefer`, because each query compares its name with them. More are an error.
const PATTERNS_MAX: usize = 4096;

/// Reads the block `locality` of the agent or of a service. An invalid one only causes a warning, because earlier
/// versions accepted any content.
pub fn read(parent: &mut Fields) -> Locality {
    parent.tolerantly("the locality is ignored", |parent| {
        let errors_before = parent.diagnostics.error_count();
        let Some(mut block) = parent.block("locality") else { return Locality::default() };
        let [region, zone] = ["region", "zone"].map(|key| read_name(&mut block, key));
        block.finish();
        let is_valid = parent.diagnostics.error_count() == errors_before;
        if is_valid { Locality { region: region.into(), zone: zone.into() } } else { Locality::default() }
    })
}

fn read_name(block: &mut Fields, key: &str) -> String {
    let name = block.text(key).unwrap_or_default();
    if name.len() > NAME_BYTES_MAX {
        let text =
            format!("{}: found {} bytes; expected at most {NAME_BYTES_MAX}", block.path(key), name.len());
        block.error(key, text);
    }
    name
}

/// Reads `prefer`. `locality` is that of the agent.
pub fn read_prefer(dns: &mut Fields, locality: &Locality) -> Prefer {
    let (path, entries) = (dns.path("prefer"), dns.map("prefer").unwrap_or_default());
    if entries.len() > PATTERNS_MAX {
        dns.error(
            "prefer",
            format!("{path}: found {} entries; expected at most {PATTERNS_MAX}", entries.len()),
        );
    }
    let mut patterns = Vec::new();
    for (pattern, (text, location)) in entries {
        let name = pattern.strip_suffix('*').unwrap_or(&pattern);
        if pattern.is_empty() || name.contains('*') {
            let expected = r#"expected the name of a service, or its start and "*""#;
            dns.diagnostics.error(location, format!("{path}: found the key {pattern:?}; {expected}"));
            continue;
        }
        let Some(level) = Level::from_name(&text) else {
            let expected = r#"expected "node", "zone", "region" or "datacenter""#;
            dns.diagnostics.error(location, format!("{path}[{pattern}]: found {text:?}; {expected}"));
            continue;
        };
        if level == Level::Zone && locality.zone.is_empty()
            || level == Level::Region && locality.region.is_empty()
        {
            let level = level.as_str();
            let text = format!(
                "{path}[{pattern}]: the level {level} is skipped, because locality.{level} is not set"
            );
            dns.diagnostics.warn(location, text);
        }
        patterns.push((pattern, level));
    }
    patterns.into_iter().collect()
}
