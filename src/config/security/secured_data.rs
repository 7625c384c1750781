//! Refuses a configuration that would serve the data of `lictor init` without its protection. That happens if another
//! file replaces `lictor.hcl`, for example that of a package.

use crate::{Config, input::reader::Fields, unsupported_keys::warn_of_ignored};
use lictor_cluster::data_dir::INVITED_CERTIFICATE_FILE;

/// The value of `-ignore-security-key` that accepts such a configuration.
pub const UNPROTECTED_KEY: &str = "lictor.invited";

/// Reports an error if an invited agent has used the data directory, and access control or TLS is off now.
pub fn check(top: &Fields, config: &Config) {
    let missing = if config.agent.acls.is_none() {
        "acl.enabled"
    } else if config.server && !config.agent.reloadable.tls.internal_rpc.verify_incoming {
        "tls.internal_rpc.verify_incoming"
    } else {
        return;
    };
    let Some(data_dir) = config.data_dir.as_ref().filter(|path| path.join(INVITED_CERTIFICATE_FILE).exists())
    else {
        return;
    };
    if top.diagnostics.ignores_security(UNPROTECTED_KEY) {
        return warn_of_ignored(top.diagnostics, UNPROTECTED_KEY, top.location_of("data_dir"));
    }
    let text = format!(
        "`lictor init` has secured the data in {}, but this configuration lacks {missing} = true; restore the lictor.hcl that it wrote, or serve the data without that protection with -ignore-security-key={UNPROTECTED_KEY}",
        data_dir.display()
    );
    top.error("data_dir", text);
}
