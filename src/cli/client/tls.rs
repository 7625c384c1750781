//! Flags and environment variables for TLS connections to the agent.

use std::{path::PathBuf, sync::Arc};

use clap::Args;
use rustls::{
    ClientConfig, DEFAULT_VERSIONS, SignatureScheme, client::ResolvesClientCert, pki_types::ServerName,
    sign::CertifiedKey,
};

use super::endpoint::boolean;
use crate::flags::is_set;
use lictor_io::net::tls::{AuthorityFiles, IdentityFiles, TrustedServers, client_config, provider};

#[derive(Args, Clone, Default)]
#[command(next_help_heading = "Connection to the agent")]
pub struct TlsFlags {
    /// file with the certificate authorities that sign the agent's certificate (default $CONSUL_CACERT, or those of the
    /// system)
    #[arg(long, value_name = "FILE")]
    pub ca_file: Option<String>,
    /// directory with such files (default $CONSUL_CAPATH)
    #[arg(long, value_name = "DIRECTORY")]
    pub ca_path: Option<String>,
    /// certificate of this command, if the agent requires one (default $CONSUL_CLIENT_CERT)
    #[arg(long, value_name = "FILE")]
    pub client_cert: Option<String>,
    /// private key of this certificate (default $CONSUL_CLIENT_KEY)
    #[arg(long, value_name = "FILE")]
    pub client_key: Option<String>,
    /// name in the agent's certificate (default $CONSUL_TLS_SERVER_NAME, or the host in the address)
    #[arg(long, value_name = "NAME")]
    pub tls_server_name: Option<String>,
}

/// What TLS connections to the agent need.
pub struct TlsClient {
    pub config: Arc<ClientConfig>,
    /// Name that the agent's certificate must have.
    pub server_name: ServerName<'static>,
}

impl TlsClient {
    /// Reads the files that the flags or variables name. Flags override variables.
    ///
    /// # Errors
    /// Returns which file or flag is wrong.
    pub fn new(
        flags: TlsFlags,
        host: &str,
        variable: impl Fn(&str) -> Option<String>,
    ) -> Result<TlsClient, String> {
        let value = |flag: Option<String>, name: &str| flag.filter(is_set).or_else(|| variable(name));
        let path = |flag, name| value(flag, name).map(PathBuf::from);
        let file = path(flags.ca_file, "CONSUL_CACERT").map(AuthorityFiles::File);
        let authorities =
            file.or_else(|| path(flags.ca_path, "CONSUL_CAPATH").map(AuthorityFiles::Directory));
        // An invalid value must not turn the verification off.
        let verifies = boolean("CONSUL_HTTP_SSL_VERIFY", &variable).unwrap_or(true);
        let trusted = match authorities {
            _ if !verifies => TrustedServers::All,
            Some(files) => TrustedServers::Of(files.read()?.into()),
            None => TrustedServers::OfSystem,
        };
        let certificate = path(flags.client_cert, "CONSUL_CLIENT_CERT");
        let key = match (certificate, path(flags.client_key, "CONSUL_CLIENT_KEY")) {
            (Some(certificate), Some(key)) => Some(IdentityFiles { certificate, key }.read()?),
            (None, None) => None,
            _ => return Err("both client cert and client key must be provided".into()),
        };
        let name = value(flags.tls_server_name, "CONSUL_TLS_SERVER_NAME").unwrap_or_else(|| host.into());
        TlsClient::build(trusted, key, name)
    }

    /// Returns what an agent needs to connect to itself. It does not verify its own certificate.
    ///
    /// # Errors
    /// The host is invalid.
    pub fn of_own_agent(identity: Option<&IdentityFiles>, host: &str) -> Result<TlsClient, String> {
        let mut client = TlsClient::build(TrustedServers::All, None, host.into())?;
        if let Some(files) = identity {
            let identity = Arc::new(RenewableIdentity(files.clone()));
            Arc::make_mut(&mut client.config).client_auth_cert_resolver = identity;
        }
        Ok(client)
    }

    fn build(
        trusted: TrustedServers,
        key: Option<Arc<CertifiedKey>>,
        name: String,
    ) -> Result<TlsClient, String> {
        let server_name = ServerName::try_from(name.clone());
        let config = client_config(trusted, key, provider(), DEFAULT_VERSIONS);
        Ok(TlsClient {
            config: Arc::new(config.map_err(|error| error.to_string())?),
            server_name: server_name.map_err(|error| format!("invalid server name {name:?}: {error}"))?,
        })
    }
}

/// Certificate that is read for each connection, because it is renewed while the agent runs.
#[derive(Debug)]
struct RenewableIdentity(IdentityFiles);

impl ResolvesClientCert for RenewableIdentity {
    fn resolve(&self, _: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        self.0.read().ok()
    }

    fn has_certs(&self) -> bool {
        true
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn agent_uses_its_renewed_certificate_for_new_connections() {
        let temporary = tempfile::tempdir().unwrap();
        let folder = temporary.path().join("identity");
        fs::create_dir_all(&folder).unwrap();
        let files = IdentityFiles { certificate: folder.join("certificate"), key: folder.join("key") };
        let client = TlsClient::of_own_agent(Some(&files), "127.0.0.1").unwrap();
        for _ in 0..2 {
            let renewed = rcgen::generate_simple_self_signed(["agent".to_string()]).unwrap();
            fs::write(&files.certificate, renewed.cert.pem()).unwrap();
            fs::write(&files.key, renewed.signing_key.serialize_pem()).unwrap();
            let presented = client.config.client_auth_cert_resolver.resolve(&[], &[]).unwrap();
            assert_eq!(presented.cert, [renewed.cert.der().clone()]);
        }
    }
}
