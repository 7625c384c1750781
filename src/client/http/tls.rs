//! The settings of TLS connections to an agent.

use std::sync::Arc;

use rustls::{
    ClientConfig, DEFAULT_VERSIONS, SignatureScheme, client::ResolvesClientCert, pki_types::ServerName,
    sign::CertifiedKey,
};

use lictor_io::net::tls::{IdentityFiles, TrustedServers, client_config, provider};

/// What TLS connections to the agent need.
pub struct TlsClient {
    pub config: Arc<ClientConfig>,
    /// Name that the agent's certificate must have.
    pub server_name: ServerName<'static>,
}

impl TlsClient {
    /// Returns what an agent needs to connect to itself. It does not verify its own certificate.
    ///
    /// # Errors
    /// The host is invalid.
    pub fn of_own_agent(identity: Option<&IdentityFiles>, host: &str) -> Result<TlsClient, String> {
        let mut client = TlsClient::new(TrustedServers::All, None, host.into())?;
        if let Some(files) = identity {
            let identity = Arc::new(RenewableIdentity(files.clone()));
            Arc::make_mut(&mut client.config).client_auth_cert_resolver = identity;
        }
        Ok(client)
    }

    /// `name` is the name that the certificate of the agent must have.
    ///
    /// # Errors
    /// That name is invalid.
    pub fn new(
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
