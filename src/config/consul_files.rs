//! Turns the configuration of a client agent of Consul into files for an invited host, without the keys that `lictor init` sets.

use std::{
    collections::BTreeSet,
    net::Ipv4Addr,
    path::{Path, PathBuf},
};

use crate::{
    Config, Flags,
    input::{
        hcl_text::{quote, render},
        reader::Diagnostics,
        sources,
    },
    load::load,
};
use lictor_catalog::syntax::{Kind, Member};
use lictor_io::{
    net::tls::{AuthorityFiles, ConnectionSettings},
    plain_text,
};

/// The configuration of an agent of Consul, and its copies.
pub struct ConsulFiles {
    /// What the original files say.
    pub config: Config,
    /// The name and the text of each copy. They keep their order, and come before the files of `lictor init`.
    pub copies: Vec<(String, String)>,
    /// The certificates, keys and authorities to which the copies refer.
    pub certificates: Vec<PathBuf>,
    /// The paths of the keys that the copies lack.
    pub left_out: BTreeSet<String>,
}

/// The key for the gossip key. It does no harm if it has the value of the invitation.
pub const GOSSIP_KEY: &str = "encrypt";

/// Keys that `lictor init` sets, that belong to Consul's datacenter, or that name files which the unit may not write.
const LEFT_OUT: &[&str] = &[
    "acl.default_policy",
    "acl.enable_token_persistence",
    "acl.enabled",
    "acl.tokens",
    "acl_agent_master_token",
    "acl_agent_token",
    "acl_datacenter",
    "acl_default_policy",
    "acl_master_token",
    "acl_replication_token",
    "acl_token",
    "auto_config",
    "auto_encrypt",
    "data_dir",
    "datacenter",
    "disable_keyring_file",
    "domain",
    "encrypt",
    "encrypt_verify_incoming",
    "encrypt_verify_outgoing",
    "log_file",
    "node_name",
    "pid_file",
    "ports.server",
    "primary_datacenter",
    "rejoin_after_leave",
    "retry_join",
    "retry_join_wan",
    "server",
    "start_join",
    "start_join_wan",
    "verify_incoming_https",
    "verify_incoming_rpc",
];
/// Keys that are left out at the top level and in each block of `tls`.
const TLS_KEYS: &[&str] = &[
    "ca_file",
    "ca_path",
    "cert_file",
    "key_file",
    "use_auto_cert",
    "verify_incoming",
    "verify_outgoing",
    "verify_server_hostname",
];
/// The blocks that can contain keys which are left out.
const BLOCKS: &[&str] = &["acl", "ports", "tls", "tls.defaults", "tls.grpc", "tls.https", "tls.internal_rpc"];
/// Start of the name of each copy.
const PREFIX: &str = "consul-";
/// Name of the file with the certificates for HTTPS and gRPC.
const TLS_FILE: &str = "consul.tls.hcl";

/// Returns whether these paths have any configuration file.
pub fn exist(paths: &[String]) -> bool {
    paths.iter().any(|path| !list(path).is_empty())
}

/// Reads the files and directories of an agent. A file without a key to leave out is copied with its comments.
///
/// # Errors
/// Returns all errors of the configuration.
pub fn read(paths: &[String]) -> Result<ConsulFiles, String> {
    let flags = Flags {
        paths: paths.to_vec(),
        // The invitation replaces it.
        ignored_security: vec!["auto_config".into()],
        own_address: Some(Ipv4Addr::LOCALHOST.into()),
        validate: true,
        ..Flags::default()
    };
    let config = load(&flags).map_err(|errors| errors.to_string())?;
    let (mut copies, mut left_out) = (Vec::<(String, String)>::new(), BTreeSet::new());
    for (position, path) in paths.iter().enumerate() {
        let prefix = if paths.len() == 1 { PREFIX.into() } else { format!("{PREFIX}{position:02}-") };
        for file in list(path) {
            let Some(mut members) = sources::read_file(&file, None, &Diagnostics::default()) else {
                continue;
            };
            let mut name = format!("{prefix}{}", file.file_name().unwrap_or_default().display());
            // The copy of `a.json` may have got the name of `a.json.hcl`.
            while copies.iter().rev().take_while(|(other, _)| *other >= name).any(|(other, _)| *other == name)
            {
                name += ".hcl";
            }
            let mut removed = Vec::new();
            remove_keys(&mut members, "", &mut removed);
            if removed.is_empty() {
                copies.push((name, read_text(&file)?));
            } else if !members.is_empty() {
                let name = if name.ends_with(".hcl") { name } else { format!("{name}.hcl") };
                let heading =
                    format!("# Copied by `lictor init` from {file:?}, without {}.", removed.join(", "));
                copies.push((name, format!("{heading}\n{}", render(&members))));
            }
            left_out.extend(removed);
        }
    }
    copies.extend(own_certificates(&config).map(|text| (TLS_FILE.into(), text)));
    let files = open_listeners(&config).flat_map(|(_, settings)| certificate_files(settings));
    let certificates = files.map(|(_, path)| path.clone()).collect();
    Ok(ConsulFiles { config, copies, certificates, left_out })
}

/// Returns the files in a directory that have the name of a copy.
pub fn copies_in(directory: &Path) -> Vec<PathBuf> {
    let is_copy = |name: &str| name.starts_with(PREFIX) || name == TLS_FILE;
    let mut files = list(&directory.to_string_lossy());
    files.retain(|file| file.file_name().is_some_and(|name| is_copy(&name.to_string_lossy())));
    files
}

/// Returns the keys of a configuration that would replace the values of an invitation, or exclude one.
pub fn conflicts_with_invitation(flags: &Flags) -> Vec<&'static str> {
    const KEYS: [&str; 4] = [GOSSIP_KEY, "auto_encrypt.tls", "tls.internal_rpc.ca_file", "acl.tokens.agent"];
    let mut trees = sources::read(flags, &Diagnostics::default());
    trees.iter_mut().for_each(|tree| sources::unwrap_blocks(tree));
    KEYS.into_iter().filter(|path| trees.iter().any(|tree| is_set(tree, path))).collect()
}

fn is_set(members: &[Member], path: &str) -> bool {
    let (key, rest) = path.split_once('.').unwrap_or((path, ""));
    let mut values = members.iter().filter(|member| member.key.eq_ignore_ascii_case(key));
    values.any(|member| match &member.value.kind {
        Kind::Object(inner) => is_set(inner, rest),
        Kind::Text(text) => !text.is_empty(),
        Kind::Bool(is_on) => *is_on,
        _ => false,
    })
}

fn list(path: &str) -> Vec<PathBuf> {
    // `load` reports problems.
    sources::files(Path::new(path), None, &Diagnostics::default())
}

fn read_text(file: &Path) -> Result<String, String> {
    let failed = |reason: &dyn std::fmt::Display| format!("{}: {reason}", file.display());
    let bytes = plain_text::read_small(file).map_err(|error| failed(&error))?;
    plain_text::decode(&bytes).map_err(|error| failed(&error))
}

/// Removes the keys to leave out from the block at `parent`, and adds their paths to `removed`. Blocks that become
/// empty are removed, too.
fn remove_keys(members: &mut Vec<Member>, parent: &str, removed: &mut Vec<String>) {
    members.retain_mut(|member| {
        let key = member.key.to_lowercase();
        let path = if parent.is_empty() { key.clone() } else { format!("{parent}.{key}") };
        let has_tls_keys = parent.is_empty() || parent.starts_with("tls.");
        if LEFT_OUT.contains(&&*path) || has_tls_keys && TLS_KEYS.contains(&&*key) {
            removed.push(path);
            return false;
        }
        if !BLOCKS.contains(&&*path) {
            return true;
        }
        let mut is_kept = |block: &mut Kind| {
            let Kind::Object(inner) = block else { return true };
            remove_keys(inner, &path, removed);
            !inner.is_empty()
        };
        match &mut member.value.kind {
            Kind::List(blocks) => {
                blocks.retain_mut(|block| is_kept(&mut block.kind));
                !blocks.is_empty()
            }
            block => is_kept(block),
        }
    });
}

/// Returns the text of a file that keeps the certificates which the clients of HTTPS and gRPC know. `None` if these
/// have no certificate in a file, or no port.
fn own_certificates(config: &Config) -> Option<String> {
    let blocks: String =
        open_listeners(config).filter_map(|(name, settings)| certificate_block(name, settings)).collect();
    let heading = "# Written by `lictor init`: the certificates that Consul has used for its clients.";
    (!blocks.is_empty()).then(|| format!("{heading}\ntls {{\n{blocks}}}\n"))
}

/// Returns the name and the settings of each listener with TLS that has a port.
fn open_listeners(config: &Config) -> impl Iterator<Item = (&'static str, &ConnectionSettings)> {
    let agent = &config.agent;
    let tls = &agent.reloadable.tls;
    let listeners = [("https", &tls.https, &agent.https_addrs), ("grpc", &tls.grpc, &agent.grpc_tls_addrs)];
    let open = listeners.into_iter().filter(|(_, _, addresses)| !addresses.is_empty());
    open.map(|(name, settings, _)| (name, settings))
}

/// Returns the key and the path of each file of a listener. It is empty without a certificate.
fn certificate_files(settings: &ConnectionSettings) -> Vec<(&'static str, &PathBuf)> {
    let Some(identity) = &settings.identity else { return Vec::new() };
    let authorities = settings.authorities.as_ref().map(|files| match files {
        AuthorityFiles::File(path) => ("ca_file", path),
        AuthorityFiles::Directory(path) => ("ca_path", path),
    });
    [("cert_file", &identity.certificate), ("key_file", &identity.key)]
        .into_iter()
        .chain(authorities)
        .collect()
}

fn certificate_block(name: &str, settings: &ConnectionSettings) -> Option<String> {
    let files = certificate_files(settings).into_iter();
    let lines: String =
        files.map(|(key, path)| format!("    {key} = {}\n", quote(&path.to_string_lossy()))).collect();
    let verifies = settings.verify_incoming;
    (!lines.is_empty()).then(|| format!("  {name} {{\n{lines}    verify_incoming = {verifies}\n  }}\n"))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn copies_lack_the_keys_of_the_datacenter_and_keep_the_certificate_for_https() {
        let folder = tempfile::tempdir().unwrap();
        let service = "# The shop.\nservice { name = \"web\", meta { encrypt = \"yes\" } }\n";
        let agent = r#"{"Encrypt": "AAAAAAAAAAAAAAAAAAAAAA==", "ports": [{"https": 8501, "server": 8305}], "log_level": null,
            "acl": {"enabled": true, "down_policy": "deny", "tokens": {"agent": "a"}}}"#;
        let tls = r#"ca_file = "/ca.pem"
            tls { defaults { cert_file = "/own.pem", key_file = "/own.key", verify_incoming = true } }"#;
        for (name, text) in [
            ("agent.json", agent),
            ("agent.json.hcl", "retry_max = 1"),
            ("tls.hcl", tls),
            ("web.hcl", service),
            ("ca.pem", ""),
        ] {
            fs::write(folder.path().join(name), text).unwrap();
        }
        let files = read(&[folder.path().display().to_string()]).unwrap();

        let names = Vec::from_iter(files.copies.iter().map(|(name, _)| name.as_str()));
        assert_eq!(names, ["consul-agent.json.hcl", "consul-agent.json.hcl.hcl", "consul-web.hcl", TLS_FILE]);
        assert_eq!(files.certificates, ["/own.pem", "/own.key", "/ca.pem"].map(PathBuf::from));
        let body = |position: usize| files.copies[position].1.split_once('\n').unwrap().1;
        assert_eq!(body(0), "ports = [{\n  https = 8501\n}]\nacl {\n  down_policy = \"deny\"\n}\n");
        assert_eq!(files.copies[2].1, service);
        assert_eq!(
            body(3).split_whitespace().collect::<Vec<_>>().join(" "),
            r#"tls { https { cert_file = "/own.pem" key_file = "/own.key" ca_file = "/ca.pem" verify_incoming = true } }"#
        );
        assert_eq!(
            Vec::from_iter(files.left_out).join(" "),
            "acl.enabled acl.tokens ca_file encrypt ports.server tls.defaults.cert_file tls.defaults.key_file tls.defaults.verify_incoming"
        );
    }
}
