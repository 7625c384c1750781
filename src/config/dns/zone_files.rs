//! Reads `lictor.dns.zone_files`: zone files with the names of their zones.

use std::{fs, path::PathBuf};

use crate::input::reader::Fields;
use lictor_dns::parse_origin;
use lictor_io::plain_text::display_io_error;

/// Returns each name with its file. The files are loaded later, and errors in them do not prevent the start.
pub fn read(dns: &mut Fields) -> Vec<(String, PathBuf)> {
    let mut files = Vec::new();
    for (name, (path, location)) in dns.map("zone_files").unwrap_or_default() {
        let is_name = !name.is_empty() && !name.contains(char::is_whitespace) && !name.starts_with('/');
        let problem = match fs::metadata(&path) {
            _ if !is_name || parse_origin(&name).is_none() => format!("{name:?} is not the name of a zone"),
            Err(error) => format!("{path:?}: {}", display_io_error(&error)),
            Ok(found) if found.is_dir() => format!("{path:?} is a directory"),
            Ok(_) => {
                files.push((name, path.into()));
                continue;
            }
        };
        let expected = r#"expected a zone and its file, such as "corp.example" = "/etc/bind/db.corp""#;
        dns.diagnostics.error(location, format!("{}: {problem}; {expected}", dns.path("zone_files")));
    }
    files
}
