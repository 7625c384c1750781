//! `lictor tls`: creates and renews the certificates with which agents, commands and browsers recognize each other.

use std::{
    fs::{self, OpenOptions, Permissions},
    io::{self, Write},
    net::{IpAddr, Ipv4Addr},
    os::unix::fs::{OpenOptionsExt, PermissionsExt},
    path::{Path, PathBuf},
};

use clap::Args;
use rcgen::ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth};
use rustls::pki_types::UnixTime;

use super::{
    failure::{Failure, Outcome, ResultExt},
    flags::is_set,
    output::print,
};
use lictor_cluster::pki::{Authority, AuthorityRequest, CertificateRequest, Issued, create_authority};
use lictor_io::{clock, net::reason};

#[derive(Args)]
pub struct CreateAuthority {
    /// domain of the datacenter, which also names the files (default: consul)
    #[arg(long, value_name = "DOMAIN")]
    domain: Option<String>,
    /// number of days for which the authority is valid (default: 1825)
    #[arg(long, value_name = "DAYS")]
    days: Option<u32>,
    /// name of the authority (default: "Consul Agent CA" with a number)
    #[arg(long, value_name = "NAME")]
    common_name: Option<String>,
    /// ID of a cluster, which is added to the certificate as a URI
    #[arg(long, value_name = "ID")]
    cluster_id: Option<String>,
    /// let the authority sign certificates only for names in the domain and for localhost
    #[arg(long)]
    name_constraint: bool,
    /// with -name-constraint, another domain for which the authority may sign certificates; can be repeated
    #[arg(long, value_name = "DOMAIN")]
    additional_name_constraint: Vec<String>,
}

/// Files of the authority that signs certificates.
#[derive(Args)]
struct AuthorityFiles {
    /// domain of the datacenter (default: consul)
    #[arg(long, value_name = "DOMAIN")]
    domain: Option<String>,
    /// certificate of the authority (default: DOMAIN-agent-ca.pem)
    #[arg(long, value_name = "FILE")]
    ca: Option<String>,
    /// private key of the authority (default: DOMAIN-agent-ca-key.pem)
    #[arg(long, value_name = "FILE")]
    key: Option<String>,
}

#[derive(Args)]
pub struct CreateCertificate {
    #[command(flatten)]
    authority: AuthorityFiles,
    /// create a certificate for a server
    #[arg(long)]
    server: bool,
    /// create a certificate for a client agent
    #[arg(long)]
    client: bool,
    /// create a certificate for commands and other clients of the HTTP API
    #[arg(long)]
    cli: bool,
    /// datacenter of the agent (default: dc1)
    #[arg(long, value_name = "NAME")]
    dc: Option<String>,
    /// name of the server's node, which is added as NODE.server.DC.DOMAIN
    #[arg(long, value_name = "NAME")]
    node: Option<String>,
    /// number of days for which the certificate is valid (default: 365)
    #[arg(long, value_name = "DAYS")]
    days: Option<u32>,
    /// another DNS name at which clients reach the agent; can be repeated
    #[arg(long, value_name = "NAME")]
    additional_dnsname: Vec<String>,
    /// another IP address at which clients reach the agent; can be repeated
    #[arg(long, value_name = "ADDRESS")]
    additional_ipaddress: Vec<String>,
}

#[derive(Args)]
pub struct RenewCertificate {
    #[command(flatten)]
    authority: AuthorityFiles,
    /// number of days for which the new certificates are valid (default: as many as before)
    #[arg(long, value_name = "DAYS")]
    days: Option<u32>,
    /// files with the certificates to renew
    #[arg(value_name = "FILE", required = true)]
    files: Vec<PathBuf>,
}

const DEFAULT_DOMAIN: &str = "consul";
/// Number of certificates of one kind that a directory can contain.
const FILES_MAX: u32 = 10_000;
const WARNING: &str = "==> WARNING: Server Certificates grants authority to become a
    server and access all state in the cluster including root keys
    and all ACL tokens. Do not distribute them to production hosts
    that are not server nodes. Store them as securely as CA keys.";

/// `lictor tls ca create`
pub fn create_ca(arguments: CreateAuthority) -> Outcome {
    let domain = arguments.domain.filter(is_set).unwrap_or_else(|| DEFAULT_DOMAIN.into());
    let (certificate, key) = authority_files(&domain);
    if let Some(existing) = [&certificate, &key].into_iter().find(|file| Path::new(file).exists()) {
        return Err(Failure::new(format!("{existing} already exists.")));
    }
    let additional = arguments.additional_name_constraint;
    if !additional.is_empty() && !arguments.name_constraint {
        return Err(Failure::new("-additional-name-constraint requires -name-constraint"));
    }
    let own = arguments.name_constraint.then(|| [domain.clone(), "localhost".into()]);
    let request = AuthorityRequest {
        common_name: arguments.common_name.filter(is_set),
        uri: arguments.cluster_id.filter(is_set).map(|id| format!("spiffe://{id}.{domain}")),
        permitted_domains: additional.into_iter().chain(own.into_iter().flatten()).collect(),
        days: arguments.days.unwrap_or(1825),
    };
    let issued = create_authority(request, now()).context("Error creating the CA")?;
    save(&issued, &certificate, &key)?;
    print(format!("==> Saved {certificate}\n==> Saved {key}"))
}

/// `lictor tls cert create`
pub fn create_cert(arguments: CreateCertificate) -> Outcome {
    let CreateCertificate { authority, server, client, cli, dc, node, days, .. } = arguments;
    let kind = match (server, client, cli) {
        (true, false, false) => "server",
        (false, true, false) => "client",
        (false, false, true) => "cli",
        _ => return Err(Failure::new("Please provide either -server, -client, or -cli")),
    };
    let node = node.filter(is_set);
    if node.is_some() && !server {
        return Err(Failure::new("-node requires -server"));
    }
    if cli && !(arguments.additional_dnsname.is_empty() && arguments.additional_ipaddress.is_empty()) {
        let text = "-additional-dnsname and -additional-ipaddress require -server or -client";
        return Err(Failure::new(text));
    }
    let mut addresses = Vec::new();
    for text in &arguments.additional_ipaddress {
        let invalid = |_| format!("{text:?} in -additional-ipaddress is not an IP address");
        addresses.push(text.parse().map_err(invalid).context("failed to parse certificate")?);
    }
    let (ca, using) = authority.load()?;
    let dc = dc.filter(is_set).unwrap_or_else(|| "dc1".into());
    let domain = authority.domain();
    let common_name = format!("{kind}.{dc}.{domain}");
    let mut dns_names = arguments.additional_dnsname;
    dns_names.extend(node.map(|node| format!("{node}.{common_name}")));
    dns_names.extend([common_name.clone(), "localhost".into()]);
    if !cli {
        addresses.push(IpAddr::from(Ipv4Addr::LOCALHOST));
    }
    let extended_usages = match kind {
        "server" => vec![ServerAuth, ClientAuth],
        "client" => vec![ClientAuth, ServerAuth],
        _ => Vec::new(),
    };
    let days = days.unwrap_or(365);
    let request = CertificateRequest { common_name, dns_names, addresses, extended_usages, days };
    let issued = ca.issue(request, now()).context("Error creating the certificate")?;
    let prefix = format!("{dc}-{kind}-{domain}");
    let names = (0..FILES_MAX).map(|n| (format!("{prefix}-{n}.pem"), format!("{prefix}-{n}-key.pem")));
    let mut free = names.filter(|(file, key)| !Path::new(file).exists() && !Path::new(key).exists());
    let (file, key) = free.next().ok_or_else(|| {
        Failure::new(format!("{FILES_MAX} certificates of this kind already exist in this directory"))
    })?;
    save(&issued, &file, &key)?;
    let warning = if server { format!("{WARNING}\n") } else { String::new() };
    print(format!("{warning}{using}\n==> Saved {file}\n==> Saved {key}"))
}

/// `lictor tls cert renew`
pub fn renew_cert(arguments: RenewCertificate) -> Outcome {
    let (ca, using) = arguments.authority.load()?;
    // Nothing is replaced if one of the files cannot be renewed.
    let renew = |file: &PathBuf| {
        let old = fs::read(file).map_err(|error| format!("open {}: {}", file.display(), reason(&error)))?;
        // The file can also contain other certificates and the private key, which stay the same.
        let (start, end) = first_certificate(&old).unwrap_or((0, old.len()));
        let new = ca.renew(&old[start..end], arguments.days, now());
        let new = new.map_err(|error| format!("{}: {error}", file.display()))?;
        Ok((file.clone(), [&old[..start], new.trim_end().as_bytes(), &old[end..]].concat()))
    };
    let renewed: Result<Vec<_>, String> = arguments.files.iter().map(renew).collect();
    let renewed = renewed.context("Error renewing the certificate")?;
    print(using)?;
    for (file, content) in renewed {
        let replaced = replace(&file, &content);
        replaced.map_err(|error| Failure::new(format!("Error writing {}: {error}", file.display())))?;
        print(format!("==> Renewed {}", file.display()))?;
    }
    Ok(())
}

impl AuthorityFiles {
    fn domain(&self) -> &str {
        self.domain.as_deref().filter(is_set).unwrap_or(DEFAULT_DOMAIN)
    }

    /// Reads the authority, and returns it with a line that names its files.
    fn load(&self) -> Result<(Authority, String), Failure> {
        let (default_ca, default_key) = authority_files(self.domain());
        let ca = self.ca.as_ref().unwrap_or(&default_ca);
        let key = self.key.as_ref().unwrap_or(&default_key);
        for (file, name) in [(ca, "ca"), (key, "key")] {
            if file.is_empty() {
                return Err(Failure::new(format!("Please provide the {name}")));
            }
        }
        let read = |what: &str, file: &str| {
            let error =
                |error| Failure::new(format!("Error reading {what}: open {file}: {}", reason(&error)));
            fs::read(file).map_err(error)
        };
        let authority = Authority::parse(&read("CA", ca)?, &read("CA key", key)?);
        Ok((authority.context("Error reading the CA")?, format!("==> Using {ca} and {key}")))
    }
}

/// Returns the default names of an authority's certificate and key.
fn authority_files(domain: &str) -> (String, String) {
    (format!("{domain}-agent-ca.pem"), format!("{domain}-agent-ca-key.pem"))
}

/// Returns the start and the end of the first certificate in a PEM file, without the line break after it.
fn first_certificate(pem: &[u8]) -> Option<(usize, usize)> {
    const BEGIN: &[u8] = b"-----BEGIN CERTIFICATE-----";
    const END: &[u8] = b"-----END CERTIFICATE-----";
    let end = pem.windows(END.len()).position(|text| text == END)?;
    let start = pem[..end].windows(BEGIN.len()).rposition(|text| text == BEGIN)?;
    Some((start, end + END.len()))
}

/// Writes a certificate and its key to new files. Only this user can read the key. If one file cannot be written,
/// neither is left.
fn save(issued: &Issued, certificate: &str, key: &str) -> Outcome {
    let write = |file: &str, content: &str, mode| {
        let written = create(Path::new(file), content.as_bytes(), mode);
        written.map_err(|error| Failure::new(format!("Error writing {file}: {}", reason(&error))))
    };
    write(key, &issued.key, 0o600)?;
    write(certificate, &issued.certificate, 0o666).inspect_err(|_| drop(fs::remove_file(key)))
}

/// Writes a new file. If this fails, the file is deleted.
pub(super) fn create(file: &Path, content: &[u8], mode: u32) -> io::Result<()> {
    let mut created = OpenOptions::new().write(true).create_new(true).mode(mode).open(file)?;
    created.write_all(content).inspect_err(|_| drop(fs::remove_file(file)))
}

/// Replaces a file at once, so that an agent never reads half of it. Owner and permissions stay the same. Until they
/// are set, only this user can read the new file, because it may contain a private key.
fn replace(file: &Path, content: &[u8]) -> io::Result<()> {
    use std::os::unix::fs::{MetadataExt, chown};
    let old = fs::metadata(file)?;
    let mut new = file.to_path_buf().into_os_string();
    new.push(".new");
    // An interrupted command can have left this file.
    let _ignored = fs::remove_file(&new);
    create(Path::new(&new), content, 0o600)?;
    chown(&new, Some(old.uid()), Some(old.gid()))?;
    fs::set_permissions(&new, Permissions::from_mode(old.mode()))?;
    fs::rename(&new, file)
}

fn now() -> UnixTime {
    UnixTime::since_unix_epoch(clock::since_1970())
}
