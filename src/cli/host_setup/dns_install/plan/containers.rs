//! Plans the changes that make the agent the name server of containers.

use serde_json::{Map, Value, json};

use super::{MODE, Plan};
use crate::host_setup::dns_install::{
    files::{Change, File, Files, State},
    link,
};
use lictor_dns::LINK_ADDRESS;
use lictor_io::plain_text;

pub const AGENT_PATH: &str = "/etc/lictor.d/containers-dns.hcl";
pub const DOCKER_PATH: &str = "/etc/docker/daemon.json";
const PODMAN_PATH: &str = "/etc/containers/containers.conf.d/lictor.conf";

/// Returns the changes that create the link.
pub fn link(files: &dyn Files) -> Result<Vec<Change>, String> {
    let mut plan = Plan { files, changes: Vec::new() };
    plan.write_all(link::unit(files.state(link::RESOLVED_PATH)? != State::Missing))?;
    Ok(plan.effective_changes())
}

/// Returns the changes after which the agent answers at the address of the link.
pub fn listener(files: &dyn Files) -> Result<Vec<Change>, String> {
    let mut plan = Plan { files, changes: Vec::new() };
    let text = format!("lictor {{\n  dns {{\n    listen = [\"{LINK_ADDRESS}:53\"]\n  }}\n}}\n");
    plan.write_own(AGENT_PATH, "#", &text, MODE)?;
    Ok(plan.effective_changes())
}

/// Returns the changes after which the engines give that address to their containers.
pub fn engines(files: &dyn Files, has_docker: bool, has_podman: bool) -> Result<Vec<Change>, String> {
    let mut plan = Plan { files, changes: Vec::new() };
    if has_docker {
        let (file, mut settings) = plan.read_docker()?;
        match settings.insert("dns".into(), json!([LINK_ADDRESS])).filter(|former| *former != json!([])) {
            None => plan.write_docker(file, settings)?,
            Some(former) if former[0] == json!(LINK_ADDRESS) => {}
            Some(former) => {
                return Err(format!(
                    "{DOCKER_PATH}: found \"dns\": {former}; expected no such key. Remove it, or put \"{LINK_ADDRESS}\" first"
                ));
            }
        }
    }
    if has_podman {
        plan.write_own(
            PODMAN_PATH,
            "#",
            &format!("[containers]\ndns_servers = [\"{LINK_ADDRESS}\"]\n"),
            MODE,
        )?;
    }
    Ok(plan.effective_changes())
}

/// Returns the changes that remove both. The link stays if systemd-resolved uses it.
pub fn undo(files: &dyn Files) -> Result<Vec<Change>, String> {
    let mut plan = Plan { files, changes: Vec::new() };
    plan.remove_own(AGENT_PATH)?;
    plan.remove_own(PODMAN_PATH)?;
    if files.read(DOCKER_PATH)?.is_some_and(|text| text.contains(&LINK_ADDRESS.to_string())) {
        let (file, mut settings) = plan.read_docker()?;
        if let Some(Value::Array(servers)) = settings.get_mut("dns") {
            servers.retain(|server| *server != json!(LINK_ADDRESS));
        }
        settings.retain(|key, value| key != "dns" || *value != json!([]));
        plan.write_docker(file, settings)?;
    }
    if files.state(link::RESOLVED_PATH)? == State::Missing {
        plan.remove_all(link::unit(false))?;
    }
    Ok(plan.effective_changes())
}

impl Plan<'_> {
    fn read_docker(&self) -> Result<(File, Map<String, Value>), String> {
        let file = match self.state(DOCKER_PATH)? {
            State::Missing => File::from_bytes(Vec::new(), MODE, None),
            State::File(file) => file,
            _ => {
                return Err(format!(
                    "{DOCKER_PATH}: found a link or a directory; expected a file or nothing"
                ));
            }
        };
        let text = plain_text::decode(&file.bytes()).map_err(|error| format!("{DOCKER_PATH}: {error}"))?;
        if text.trim().is_empty() {
            return Ok((file, Map::new()));
        }
        let settings = serde_json::from_str(&text).map_err(|error| format!("{DOCKER_PATH}: {error}"))?;
        Ok((file, settings))
    }

    fn write_docker(&mut self, file: File, settings: Map<String, Value>) -> Result<(), String> {
        if settings.is_empty() {
            return self.set(DOCKER_PATH, State::Missing);
        }
        if self.state("/etc/docker")? == State::Missing {
            self.set("/etc/docker", State::Folder)?;
        }
        let text = format!("{:#}\n", Value::Object(settings));
        self.set(DOCKER_PATH, State::File(File { text, is_latin1: false, ..file }))
    }
}
