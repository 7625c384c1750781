//! Configurations of outgoing TLS connections.

use std::{
    collections::BTreeSet,
    error::Error as _,
    io,
    sync::{Arc, OnceLock},
};

use arc_swap::ArcSwapOption;
use rustls::{
    ClientConfig, DEFAULT_VERSIONS, Error, RootCertStore, SupportedProtocolVersion,
    crypto::CryptoProvider,
    sign::{CertifiedKey, SingleCertAndKey},
};
use uuid::Uuid;

use super::{known_keys::KnownKeys, provider, store::trust_store, verify::ServerVerifier};
use crate::shortage::is_shortage;

/// The servers to which a client connects.
#[derive(Clone)]
pub enum TrustedServers {
    /// Servers whose certificates these authorities have signed.
    Of(Arc<RootCertStore>),
    /// Servers whose certificates these authorities have signed, whatever names the certificates have.
    WithAnyName(Arc<RootCertStore>),
    /// Servers whose certificates an authority that the operating system trusts has signed.
    OfSystem,
    /// Like `Of`, and also the servers with the keys that have these [IDs](super::host_key_id).
    Known { authorities: Arc<RootCertStore>, keys: BTreeSet<Uuid> },
    /// Like `Of`, but the dates in the certificates of known servers do not matter.
    Agents { authorities: Arc<RootCertStore>, known: KnownKeys },
    /// All servers. Their certificates are not verified.
    All,
}

/// Configurations of connections to recursors. Each is created when it is first used.
#[derive(Default)]
pub struct RecursorClients {
    /// Authorities that are trusted in addition to those of the operating system.
    authorities: Option<Arc<RootCertStore>>,
    tls: OnceLock<Arc<ClientConfig>>,
    https: OnceLock<Arc<ClientConfig>>,
}

impl RecursorClients {
    pub fn new(authorities: Option<Arc<RootCertStore>>) -> Self {
        RecursorClients { authorities, ..RecursorClients::default() }
    }

    /// Returns the configuration for DNS over TLS.
    pub fn for_tls(&self) -> Arc<ClientConfig> {
        self.tls.get_or_init(|| self.create("dot")).clone()
    }

    /// Returns the configuration for DNS over HTTPS.
    pub fn for_https(&self) -> Arc<ClientConfig> {
        self.https.get_or_init(|| self.create("h2")).clone()
    }

    fn create(&self, protocol: &str) -> Arc<ClientConfig> {
        let trusted = match &self.authorities {
            Some(additional) => {
                let mut all = RootCertStore::clone(&system_authorities());
                all.extend(additional.roots.iter().cloned());
                TrustedServers::Of(all.into())
            }
            None => TrustedServers::OfSystem,
        };
        let config = client_config(trusted, None, provider(), DEFAULT_VERSIONS);
        let mut config = config.expect("ring has suites for the versions that rustls speaks");
        config.alpn_protocols = vec![protocol.into()];
        Arc::new(config)
    }
}

/// Returns the configuration of a client. It presents `key` to servers that ask for a certificate.
pub fn client_config(
    trusted: TrustedServers,
    key: Option<Arc<CertifiedKey>>,
    provider: Arc<CryptoProvider>,
    versions: &[&'static SupportedProtocolVersion],
) -> Result<ClientConfig, Error> {
    let mut known_keys = BTreeSet::new();
    let mut undated = KnownKeys::default();
    let (authorities, verifies_name) = match trusted {
        TrustedServers::Agents { authorities, known } => {
            undated = known;
            (Some(authorities), true)
        }
        TrustedServers::Known { authorities, keys } => {
            known_keys = keys;
            (Some(authorities), true)
        }
        TrustedServers::Of(authorities) => (Some(authorities), true),
        TrustedServers::WithAnyName(authorities) => (Some(authorities), false),
        TrustedServers::OfSystem => (Some(system_authorities()), true),
        TrustedServers::All => (None, false),
    };
    let algorithms = provider.signature_verification_algorithms;
    let verifier = Arc::new(ServerVerifier { authorities, verifies_name, known_keys, undated, algorithms });
    let builder = ClientConfig::builder_with_details(provider, crate::clock::for_tls())
        .with_protocol_versions(versions)?;
    let builder = builder.dangerous().with_custom_certificate_verifier(verifier);
    Ok(match key {
        Some(key) => builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(key))),
        None => builder.with_no_client_auth(),
    })
}

static SYSTEM_AUTHORITIES: ArcSwapOption<RootCertStore> = ArcSwapOption::const_empty();

fn system_authorities() -> Arc<RootCertStore> {
    load_system_authorities().unwrap_or_else(|_| Arc::new(RootCertStore::empty()))
}

/// Returns the authorities that the operating system trusts. They are kept, because reading them takes about 10 ms.
///
/// # Errors
/// If this process lacks the resources to read them. The next call tries again.
pub fn load_system_authorities() -> io::Result<Arc<RootCertStore>> {
    SYSTEM_AUTHORITIES.load_full().map_or_else(read_system_authorities, Ok)
}

/// Reads them again if they are in use. After an error, the former ones stay.
pub fn reload_system_authorities() -> io::Result<()> {
    SYSTEM_AUTHORITIES.load_full().map_or(Ok(()), |_| read_system_authorities().map(drop))
}

fn read_system_authorities() -> io::Result<Arc<RootCertStore>> {
    let loaded = rustls_native_certs::load_native_certs();
    let mut errors = loaded.errors.iter().filter_map(|error| error.source()?.downcast_ref::<io::Error>());
    if let Some(number) = errors.find(|error| is_shortage(error)).and_then(io::Error::raw_os_error) {
        return Err(io::Error::from_raw_os_error(number));
    }
    let authorities = Arc::new(trust_store(loaded.certs));
    SYSTEM_AUTHORITIES.store(Some(authorities.clone()));
    Ok(authorities)
}
