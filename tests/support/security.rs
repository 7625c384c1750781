//! The settings with which operators secure a datacenter: a gossip key, TLS between agents, and access control.

use std::{
    fs,
    path::{Path, PathBuf},
    sync::LazyLock,
};

use super::authority::Authority;

/// Secret of the token with all rights.
pub const ROOT: &str = "5c3a7ae2-1f34-4e0c-9a54-0d8f3b1c2e77";
pub const GOSSIP_KEY: &str = "3b1mXg0F8mJ0cU5hT2lYb0h6d1JmN2pLcDRzVnE5ZUE=";

static AUTHORITY: LazyLock<Authority> = LazyLock::new(Authority::new);

/// Writes the certificate of the authority, a certificate with this name, and its key to `folder`. Returns the files.
pub fn write_certificates(folder: &Path, name: &str) -> [PathBuf; 3] {
    let issued = AUTHORITY.issue(&[name]);
    [("ca.pem", &AUTHORITY.pem), ("agent.pem", &issued.certificate), ("agent-key.pem", &issued.key)].map(
        |(file, text)| {
            fs::write(folder.join(file), text).unwrap();
            folder.join(file)
        },
    )
}

/// Writes a certificate for an agent to `folder`. Returns a configuration with which the agent encrypts and verifies
/// all traffic between agents, and denies requests without a token. `tokens` is the content of `acl.tokens`.
pub fn configure(folder: &Path, datacenter: &str, is_server: bool, primary: &str, tokens: &str) -> String {
    let role = if is_server { "server" } else { "client" };
    let [ca, certificate, key] = write_certificates(folder, &format!("{role}.{datacenter}.consul"));
    let server_tokens = match (is_server, datacenter == primary) {
        (true, true) => format!(r#"initial_management = "{ROOT}""#),
        (true, false) => format!(r#"replication = "{ROOT}""#),
        (false, _) => String::new(),
    };
    format!(
        r#"
        encrypt = "{GOSSIP_KEY}"
        primary_datacenter = "{primary}"
        tls {{
          internal_rpc {{
            ca_file = {ca:?}
            cert_file = {certificate:?}
            key_file = {key:?}
            verify_incoming = true
            verify_outgoing = true
            verify_server_hostname = true
          }}
        }}
        acl {{
          enabled = true
          default_policy = "deny"
          enable_token_replication = true
          tokens {{
            {server_tokens}
            {tokens}
          }}
        }}
        "#
    )
}
