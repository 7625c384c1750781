//! A member of a gossip pool, as a client reads it from `/v1/agent/members`.

use std::collections::BTreeMap;

use serde::Deserialize;

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Member {
    pub name: String,
    addr: String,
    pub port: u16,
    pub tags: BTreeMap<String, String>,
    status: u64,
}

impl Member {
    pub fn tag(&self, name: &str) -> &str {
        self.tags.get(name).map_or("", String::as_str)
    }

    pub fn is_server(&self) -> bool {
        self.tag("role") == "consul"
    }

    pub fn status(&self) -> &'static str {
        Member::status_name(Some(self.status))
    }

    /// Returns the address of the member with one of its ports.
    pub fn address(&self, port: &str) -> String {
        let ip = &self.addr;
        if ip.contains(':') { format!("[{ip}]:{port}") } else { format!("{ip}:{port}") }
    }

    /// Returns the name for the number in the key `Status`.
    pub fn status_name(status: Option<u64>) -> &'static str {
        match status {
            Some(1) => "alive",
            Some(2) => "leaving",
            Some(3) => "left",
            Some(4) => "failed",
            _ => "none",
        }
    }
}
