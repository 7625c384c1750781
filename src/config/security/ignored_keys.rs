//! Applies `-ignore-security-key` to settings that lictor supports now.
//!
//! Earlier versions needed the flag to start with access control or TLS in their files. If these settings took effect
//! with an upgrade, clients without a token and agents of the old version would be locked out. So they stay ignored.

use super::{acl, tls};
use crate::{
    input::reader::{Diagnostics, Fields},
    unsupported_keys::warn_of_ignored,
};
use lictor_catalog::syntax::{Kind, Member};
use lictor_io::net::tls::Loaded;

/// Removes the ignored keys from all sources, and reports them. `merged` is the combination of these sources.
pub(crate) fn remove(merged: &mut Vec<Member>, sources: &mut [Vec<Member>], diagnostics: &Diagnostics) {
    if diagnostics.ignored_security.is_empty() {
        return;
    }
    let (ignores_acl, ignores_tls) = (!acl_is_harmless(merged), !tls_is_harmless(merged, diagnostics));
    let is_ignored = |path: &str| {
        diagnostics.ignores_security(path)
            && (ignores_acl && is_acl_key(path) || ignores_tls && is_tls_key(path))
    };
    remove_keys(merged, "", &is_ignored, diagnostics);
    for source in sources {
        remove_keys(source, "", &is_ignored, &Diagnostics::default());
    }
}

/// Returns whether requests are checked less strictly without this key.
pub(crate) fn restricts_access(path: &str) -> bool {
    ["acl", "acl.enabled", "acl.default_policy", "acl_default_policy", "acl_datacenter"].contains(&path)
}

fn is_acl_key(path: &str) -> bool {
    path == "acl" || path.starts_with("acl.") || path.starts_with("acl_")
}

fn is_tls_key(path: &str) -> bool {
    ["tls", "ca_file", "ca_path", "cert_file", "key_file", "ports.https"].contains(&path)
        || ["tls.", "tls_", "verify_"].iter().any(|start| path.starts_with(start))
}

/// Returns whether the keys for access control are valid and leave it disabled.
fn acl_is_harmless(merged: &[Member]) -> bool {
    let trial = Diagnostics::default();
    acl::read(&mut Fields::top(merged, &trial), "").settings.is_none() && trial.error_count() == 0
}

/// Returns whether the keys for TLS work, and the flag names none that changes the connections between agents. Such
/// keys take effect in spite of the flag, because agents already serve HTTPS with them.
fn tls_is_harmless(merged: &[Member], diagnostics: &Diagnostics) -> bool {
    let trial = diagnostics.empty_copy();
    let keys = tls::read(&mut Fields::top(merged, &trial));
    if keys.verification_between_agents().iter().any(|path| diagnostics.ignores_security(path)) {
        return false;
    }
    let settings = keys.settings("", &trial);
    trial.error_count() == 0 && Loaded::load(&settings).is_ok()
}

fn remove_keys(
    members: &mut Vec<Member>,
    parent: &str,
    is_ignored: &dyn Fn(&str) -> bool,
    diagnostics: &Diagnostics,
) {
    members.retain_mut(|member| {
        let path = format!("{parent}{}", member.key.to_lowercase());
        if is_ignored(&path) {
            warn_of_ignored(diagnostics, &path, member.value.location.clone());
            return false;
        }
        if let Kind::Object(inner) = &mut member.value.kind {
            remove_keys(inner, &format!("{path}."), is_ignored, diagnostics);
        }
        true
    });
}
