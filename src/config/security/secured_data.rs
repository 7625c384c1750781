//! Refuses a configuration that would serve the data of `lictor init` without its protection. That happens if another
//! file replaces `lictor.hcl`, for example that of a package.

use std::{fs::File, io::Read, path::Path};

use crate::{Config, input::reader::Fields, unsupported_keys::warn_of_ignored};
use lictor_cluster::node::data_dir::INVITED_CERTIFICATE_FILE;

/// The value of `-ignore-security-key` that accepts such a configuration.
pub const UNPROTECTED_KEY: &str = "lictor.invited";

/// Reports an error if an invited agent has used the data directory, and access control or TLS is off now.
pub fn check(top: &Fields, config: &Config) {
    let missing = if config.agent.acls.is_none() {
        "acl { enabled = true }"
    } else if config.server && !config.agent.reloadable.tls.internal_rpc.verify_incoming {
        "tls { internal_rpc { verify_incoming = true } }"
    } else {
        return;
    };
    let Some(data_dir) = config.data_dir.as_ref().filter(|path| is_of_invited_agent(path)) else {
        return;
    };
    if top.diagnostics.ignores_security(UNPROTECTED_KEY) {
        return warn_of_ignored(top.diagnostics, UNPROTECTED_KEY, top.location_of("data_dir"));
    }
    let text = format!(
        "`lictor init` has secured the data in {}, but this configuration lacks {missing}; restore the lictor.hcl that it wrote, or serve the data without that protection with -ignore-security-key={UNPROTECTED_KEY}",
        data_dir.display()
    );
    top.error("data_dir", text);
}

/// An operator may have given another certificate the same name. That of an invited agent starts with its quoted name.
fn is_of_invited_agent(data_dir: &Path) -> bool {
    let mut start = [0; 3];
    let read =
        File::open(data_dir.join(INVITED_CERTIFICATE_FILE)).and_then(|mut file| file.read_exact(&mut start));
    read.is_ok() && start == *b"# \""
}
