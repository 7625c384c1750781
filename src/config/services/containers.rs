//! Reads `lictor.containers`: the engine whose containers this agent registers.

use crate::input::reader::Fields;
use lictor_sources::containers::Settings;

pub fn read(own: &mut Fields) -> Option<Settings> {
    let mut block = own.block("containers")?;
    let socket = block.non_empty_text("socket").and_then(|text| {
        let report = |error| block.error("socket", format!("{}: {error}", block.path("socket")));
        text.parse().map_err(report).ok()
    });
    let compose = block.bool("compose").unwrap_or(false);
    let settings = Settings { socket, compose, network: block.non_empty_text("network") };
    let is_enabled = block.bool("enabled").unwrap_or(true);
    block.finish();
    is_enabled.then_some(settings)
}
