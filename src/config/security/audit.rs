//! Reads `lictor.audit`: the file of the audit log, and its limits.

use crate::{input::reader::Fields, log::read_file};
use lictor_api::audit::Settings;

/// Name of the file if `file` is a directory.
const FILE_NAME: &str = "audit.log";
const DENIED_PER_SEC: u32 = 10;

pub fn read(own: &mut Fields) -> Option<Settings> {
    let mut block = own.block("audit")?;
    if block.peek("file").is_none() {
        own.warn("audit", "the audit log is off, because lictor.audit.file is not set");
    }
    let file = read_file(&mut block, "", FILE_NAME);
    let denied_per_sec = block.between("denied_per_second", 1..=1_000_000).unwrap_or(DENIED_PER_SEC);
    block.finish();
    Some(Settings { file: file?, denied_per_sec })
}
