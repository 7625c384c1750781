//! `lictor connect prepare-unit`: gives the unit of a sidecar its token, and the address of the agent.

use std::path::PathBuf;

use clap::Args;

use crate::{
    failure::{Failure, Outcome},
    host_setup::init::layout::{HOST_KEY, Layout, read_data},
};
use lictor_admission::host::{HostKey, KEY_FILE, SidecarKey};
use lictor_catalog::check_host_name;
use lictor_io::atomic_file;

#[derive(Args)]
pub struct PrepareUnit {
    /// ID of the instance
    id: String,
    /// directory for the file with the environment variables, which has the name of the ID
    #[arg(long, value_name = "DIRECTORY", default_value = "/run/lictor-sidecar")]
    into: PathBuf,
}

pub fn prepare(PrepareUnit { id, into }: PrepareUnit) -> Outcome {
    let write = || {
        check_host_name("instance", &id)?;
        let (layout, host) = Layout::find().ok_or("this needs root, on a host from `lictor init`")?;
        // A host of 0.1.0 has its key in the data directory.
        let key = atomic_file::read(&layout.file(HOST_KEY))?.or_else(|| read_data(&layout.data, KEY_FILE));
        let key = key.ok_or("this host has no key yet; restart its agent")?;
        let token = SidecarKey::new(&HostKey::parse(String::from_utf8_lossy(&key).into())?).token(&id);
        atomic_file::create_directory(&into)?;
        let text = format!("CONSUL_HTTP_ADDR={}\nCONSUL_HTTP_TOKEN={token}\n", host.http_addr);
        atomic_file::write(&into.join(&id), text.as_bytes())
    };
    write().map_err(|error: String| Failure::new(format!("Error: {error}")))
}
