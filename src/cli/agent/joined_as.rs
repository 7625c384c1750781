//! Remembers the settings with which an invited host has joined, and warns if an edit would cut it off.

use serde::{Deserialize, Serialize};

use crate::host_setup::init::layout::read_data;
use lictor_config::Config;
use lictor_io::atomic_file;

/// The settings for which the token of the host and the certificates are valid.
#[derive(Serialize, Deserialize)]
struct JoinedAs {
    node_name: String,
    datacenter: String,
    server: bool,
    domain: String,
}

/// Name of the file in the data directory.
const FILE: &str = "joined-as.json";
const JOIN_AGAIN: &str =
    "To change it safely, run `lictor reset`, and then `lictor init` with a new invitation";

/// Stores the settings at the first start of an invited agent.
pub fn remember(config: &Config) {
    let Some(data_dir) = config.data_dir.as_ref().filter(|_| config.is_invited()) else { return };
    if JoinedAs::read(config).is_some() {
        return;
    }
    let bytes = serde_json::to_vec(&JoinedAs::of(config)).expect("texts can be encoded");
    // A damaged file counts as missing, so it needs no sync.
    if let Err(error) = atomic_file::write_without_sync(&data_dir.join(FILE), &bytes) {
        tracing::warn!(error, "cannot store the settings with which this host has joined");
    }
}

/// Returns a warning for each of the settings that differs now.
pub fn warnings(config: &Config) -> Vec<String> {
    let Some((joined, data_dir)) = JoinedAs::read(config).zip(config.data_dir.as_ref()) else {
        return Vec::new();
    };
    let found = JoinedAs::of(config);
    let second_domain = format!(
        "To answer for both domains, add alt_domain = {:?}. If you have changed it on all hosts, delete {} instead",
        found.domain,
        data_dir.join(FILE).display()
    );
    let settings = [
        ("node_name", found.node_name, joined.node_name, JOIN_AGAIN),
        ("datacenter", found.datacenter, joined.datacenter, JOIN_AGAIN),
        ("server", found.server.to_string(), joined.server.to_string(), JOIN_AGAIN),
        ("domain", found.domain, joined.domain, &second_domain),
    ];
    let changed = settings.into_iter().filter(|(_, found, joined, _)| !found.eq_ignore_ascii_case(joined));
    let describe = |(key, found, joined, advice)| {
        format!(
            "{key} is {found:?}, but this host has joined with {joined:?}, so a start with it cuts the host off. Restore the former value. {advice}"
        )
    };
    changed.map(describe).collect()
}

impl JoinedAs {
    fn of(config: &Config) -> JoinedAs {
        JoinedAs {
            node_name: config.node_name.clone(),
            datacenter: config.datacenter.clone(),
            server: config.server,
            domain: config.agent.reloadable.dns.domain.trim_end_matches('.').into(),
        }
    }

    fn read(config: &Config) -> Option<JoinedAs> {
        let data_dir = config.data_dir.as_ref().filter(|_| config.is_invited())?;
        serde_json::from_slice(&read_data(data_dir, FILE)?).ok()
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn stored_format_is_unchanged() {
        let sample = std::fs::read_to_string("../../tests/formats/v10/joined-as.json").unwrap();
        let read: super::JoinedAs = serde_json::from_str(&sample).unwrap();
        assert_eq!(serde_json::to_string(&read).unwrap(), sample);
    }
}
