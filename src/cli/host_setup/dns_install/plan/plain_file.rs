//! Adds lictor's lines to the text of a plain `resolv.conf`, and takes them out again.

use std::net::SocketAddr;

use lictor_agent::host::resolv_conf::{MARKER, has_option};
use lictor_io::net::name_servers;

/// Returns the lines of the old `resolv.conf` that stay after our name server.
///
/// The option `rotate` is removed, because the other servers do not know the names of the catalog. systemd-resolved is
/// replaced by its servers, which are in `of_resolved`, because it would read the new file and send queries back.
pub fn remaining_lines(original: &str, ours: &str, of_resolved: Option<&str>) -> String {
    let mut servers = name_servers(ours);
    let lines = original.lines().flat_map(|line| {
        match of_resolved.filter(|_| name_servers(line).iter().any(is_stub)) {
            Some(text) => text.lines().filter(|line| !name_servers(line).is_empty()).collect(),
            None => vec![line],
        }
    });
    let remaining = lines.filter_map(|line| {
        if let Some(server) = name_servers(line).pop() {
            let is_new = !servers.contains(&server);
            servers.push(server);
            return is_new.then(|| format!("{line}\n"));
        }
        let words: Vec<&str> = line.split_whitespace().collect();
        if words.first() != Some(&"options") || !words.contains(&"rotate") {
            return Some(format!("{line}\n"));
        }
        let words: Vec<&str> = words.into_iter().filter(|word| *word != "rotate").collect();
        (words.len() > 1).then(|| words.join(" ") + "\n")
    });
    remaining.collect()
}

/// Returns what the file would be without lictor, if someone has edited it since it was made from `original`. `ours` is
/// the line with our name server.
pub fn edited_original(current: &str, original: &str, ours: &str) -> Option<String> {
    // The servers of systemd-resolved change by themselves, so they are no edit.
    let follows_resolved = name_servers(original).iter().any(is_stub);
    let is_derived = |line: &str| follows_resolved && !name_servers(line).is_empty();
    let of_operator = |text: &str| {
        let is_ours = |line: &str| {
            line.contains(MARKER) || name_servers(line) == name_servers(ours) || is_derived(line)
        };
        String::from_iter(text.lines().filter(|line| !is_ours(line)).flat_map(|line| [line, "\n"]))
    };
    let mut edited = of_operator(current);
    if edited == of_operator(&remaining_lines(original, ours, None)) {
        return None;
    }
    edited.extend(original.lines().filter(|line| is_derived(line)).flat_map(|line| [line, "\n"]));
    if has_option(original, "rotate") && !has_option(&edited, "rotate") {
        edited += "options rotate\n";
    }
    Some(edited)
}

/// Returns whether systemd-resolved has this address.
pub fn is_stub(server: &SocketAddr) -> bool {
    matches!(&*server.ip().to_string(), "127.0.0.53" | "127.0.0.54")
}
