//! Reads the block `auto_encrypt`, with which client agents get their certificates from the servers.

use crate::{input::reader::Fields, own_address::is_invited};
use lictor_io::net::tls::AutoEncrypt;

/// Reads the block, and reports invalid values.
pub fn read(top: &mut Fields) -> AutoEncrypt {
    let is_invited = is_invited(top);
    AutoEncrypt { is_invited, is_for_https: wants_https(top) && is_invited, ..read_block(top) }
}

fn wants_https(top: &mut Fields) -> bool {
    top.block("lictor").and_then(|mut block| block.bool("https")) == Some(true)
}

fn read_block(top: &mut Fields) -> AutoEncrypt {
    let Some(mut block) = top.block("auto_encrypt") else { return AutoEncrypt::default() };
    let requests = block.bool("tls") == Some(true);
    let allows = block.bool("allow_tls") == Some(true);
    let mut settings = AutoEncrypt { requests, allows, ..AutoEncrypt::default() };
    settings.dns_names = block.texts("dns_san").unwrap_or_default();
    settings.dns_names.retain(|name| !name.is_empty() && name != "localhost");
    for text in block.texts("ip_san").unwrap_or_default() {
        match text.trim().parse() {
            Ok(address) => settings.addresses.push(address),
            Err(_) => block.warn("ip_san", format!("Cannot parse ip {text:?} from AutoEncrypt.IPSAN")),
        }
    }
    block.finish();
    settings
}

/// Checks the block against the other settings of the agent.
pub fn check(top: &mut Fields, config: &crate::Config) {
    let tls = &config.agent.reloadable.tls;
    let AutoEncrypt { is_invited, requests, .. } = tls.auto_encrypt;
    if is_invited && (requests || tls.internal_rpc.authorities.is_none() || config.agent.acls.is_none()) {
        let text =
            "lictor.invited needs acl.enabled and tls.internal_rpc.ca_file, and excludes auto_encrypt.tls";
        top.error("lictor", text);
    }
    if !is_invited && wants_https(top) {
        top.error(
            "lictor",
            "lictor.https needs a host from `lictor init`; on others, set ports.https and tls.https",
        );
    }
    let Some(block) = top.block("auto_encrypt") else { return };
    let (AutoEncrypt { requests, allows, .. }, rpc) = (&tls.auto_encrypt, &tls.internal_rpc);
    if *requests && config.server {
        block.error("tls", "auto_encrypt.tls can only be used on a client.");
    } else if *requests && rpc.authorities.is_none() {
        block.error("tls", "auto_encrypt.tls needs tls.internal_rpc.ca_file, to recognize the servers");
    }
    if !*allows {
        return;
    }
    if !config.server {
        block.error("allow_tls", "auto_encrypt.allow_tls can only be used on a server.");
    } else if rpc.identity.is_none() && !is_invited || rpc.authorities.is_none() {
        let text = "auto_encrypt.allow_tls needs ca_file, cert_file and key_file in tls.internal_rpc";
        block.error("allow_tls", text);
    } else if !config.agent.mesh.is_enabled {
        block.error(
            "allow_tls",
            "auto_encrypt.allow_tls needs the service mesh, which is off; see the block connect",
        );
    }
}
