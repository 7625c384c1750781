//! Reads the block `autopilot`: the settings for adding and removing servers that a datacenter begins with.

use crate::input::reader::Fields;
use lictor_catalog::Autopilot;

/// Returns the settings, or `None` if there is no such block.
pub fn read(top: &mut Fields) -> Option<Autopilot> {
    let (mut block, mut autopilot) = (top.block("autopilot")?, Autopilot::default());
    for (key, setting) in [
        ("cleanup_dead_servers", &mut autopilot.cleanup_dead_servers),
        ("disable_upgrade_migration", &mut autopilot.disable_upgrade_migration),
    ] {
        *setting = block.bool(key).unwrap_or(*setting);
    }
    for (key, setting) in [
        ("last_contact_threshold", &mut autopilot.last_contact_threshold_nanos),
        ("server_stabilization_time", &mut autopilot.server_stabilization_nanos),
    ] {
        *setting = block.duration_text(key).map_or(*setting, |duration| duration.nanos);
    }
    for (key, setting) in
        [("max_trailing_logs", &mut autopilot.max_trailing_logs), ("min_quorum", &mut autopilot.min_quorum)]
    {
        *setting = block.count(key, i64::MAX).unwrap_or(*setting);
    }
    for (key, setting) in [
        ("redundancy_zone_tag", &mut autopilot.redundancy_zone_tag),
        ("upgrade_version_tag", &mut autopilot.upgrade_version_tag),
    ] {
        *setting = block.text(key).unwrap_or_default().into();
    }
    block.finish();
    Some(autopilot)
}
