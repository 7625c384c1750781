//! TLS for all listeners and connections of this agent: [`Settings`] name the files, and [`Tls`] has the loaded
//! certificates.

mod automatic;
mod client;
mod crypto;
mod files;
mod handshake;
mod invited;
mod known_keys;
mod names;
mod service_issuers;
mod settings;
mod store;
mod trust;
mod unsupported;
mod verify;

use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
    sync::{Arc, Mutex},
};

use arc_swap::ArcSwap;
use rustls::{
    ClientConfig, RootCertStore, ServerConfig, SupportedProtocolVersion,
    client::Resumption,
    crypto::CryptoProvider,
    server::{NoServerSessionStorage, WebPkiClientVerifier},
    sign::{CertifiedKey, SingleCertAndKey},
    version::{TLS12, TLS13},
};
use tokio::sync::{Notify, futures::Notified};
use uuid::Uuid;
use x509_parser::prelude::{FromDer, X509Certificate};

use crate::{
    file_watch::{FileStates, FileWatch},
    mutex::lock,
};

pub use automatic::{AutoEncrypt, Automatic, MeshAgents};
pub use client::{
    RecursorClients, TrustedServers, client_config, load_system_authorities, reload_system_authorities,
};
pub use crypto::provider;
pub use handshake::{HandshakeLog, explain, explain_unsupported};
pub use invited::{HOST_URI, HTTPS_UNIT, InvitedHosts, invited_host, is_only_for_https};
pub use known_keys::KnownKeys;
pub use names::{certificate_error, check_name};
pub use service_issuers::{SERVICE_ISSUERS, add_service_issuers, service_certificates};
pub use settings::{
    AuthorityFiles, CipherSuiteError, ConnectionSettings, IdentityFiles, Missing, Settings, Version,
    parse_cipher_suite,
};
pub use store::{checked_trust_store, trust_store};
pub use trust::{Trust, certificate_key, host_key_id, is_issued_by, is_signed_by, mesh_identity};

/// The loaded certificates and keys of an agent. A reload replaces all of them at once.
pub struct Tls {
    loaded: ArcSwap<Loaded>,
    replaced: Notify,
    /// It outlasts reloads. Its lock is held while `loaded` is replaced.
    automatic: Mutex<Automatic>,
    /// Notified when a server rejects the automatic certificate.
    pub rejected: Notify,
}

/// A complete set of certificates and keys, and the settings from which it was loaded.
#[derive(Clone)]
pub struct Loaded {
    known_keys: KnownKeys,
    pub https: Connections,
    /// For accepted connections with DNS over TLS. They use the certificate of HTTPS, and admit clients without one.
    pub dns: Option<Arc<ServerConfig>>,
    pub grpc: Connections,
    pub internal_rpc: Connections,
    /// For connections to recursors.
    pub recursors: Arc<RecursorClients>,
    settings: Settings,
    /// State of the files just before they were read.
    files: FileStates,
}

/// What the connections of one kind use.
#[derive(Clone, Default)]
pub struct Connections {
    /// For accepted connections. `None` without a certificate.
    pub server: Option<Arc<ServerConfig>>,
    /// For connections to servers. `None` without `verify_outgoing`.
    pub client: Option<Arc<ClientConfig>>,
    /// Authorities that sign the certificates of other agents.
    pub authorities: Option<Arc<RootCertStore>>,
    /// Certificate of this agent with its private key.
    pub key: Option<Arc<CertifiedKey>>,
    /// File and lifetime of the certificate.
    pub certificate: Option<Certificate>,
}

/// File and end of the lifetime of a certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Certificate {
    pub file: PathBuf,
    /// Seconds since 1970 at which the certificate expires.
    pub expires_secs: i64,
}

/// Protocols of HTTPS listeners, with the preferred one first.
const HTTPS_PROTOCOLS: &[&str] = &["h2", "http/1.1"];
const GRPC_PROTOCOLS: &[&str] = &["h2"];
/// Protocol of listeners for DNS over TLS.
const DNS_PROTOCOLS: &[&str] = &["dot"];

/// The programs that connect to a listener.
#[derive(Clone, Copy)]
enum Callers<'a> {
    /// Clients of this agent. A certificate is requested only if they must have one.
    Clients,
    /// Other agents. A certificate is always requested, so that servers can identify themselves. Sessions are not
    /// resumed, because that would accept certificates that have expired since. It would also save little: the
    /// connections last long, and after a restart of a server no session is known. The value recognizes
    /// agents with an automatic certificate.
    Agents(Option<&'a MeshAgents>, &'a InvitedHosts),
}

impl Tls {
    /// Returns the current set. Connections keep the set with which they were opened.
    pub fn current(&self) -> Arc<Loaded> {
        self.loaded.load_full()
    }

    pub fn replace(&self, new: Loaded) {
        self.publish(&lock(&self.automatic), new);
    }

    pub fn automatic(&self) -> Automatic {
        lock(&self.automatic).clone()
    }

    /// Changes what the authority of the mesh has provided. New connections use it.
    pub fn change_automatic(&self, change: impl FnOnce(&mut Automatic)) {
        let mut automatic = lock(&self.automatic);
        change(&mut automatic);
        self.publish(&automatic, Loaded::clone(&self.current()));
    }

    fn publish(&self, automatic: &Automatic, mut new: Loaded) {
        if let Err(error) = new.configure(automatic) {
            tracing::error!(%error, "auto_encrypt: the certificates cannot be used");
        }
        self.loaded.store(Arc::new(new));
        self.replaced.notify_waiters();
    }

    /// Returns a future that ends when [`Tls::replace`] is called after this.
    pub fn replaced(&self) -> Notified<'_> {
        self.replaced.notified()
    }

    /// Loads the set again if a file has changed. Call this regularly with the same `watch`. Returns whether there is
    /// a new set.
    ///
    /// # Errors
    /// Returns what is wrong with the new files. The old set stays in use.
    pub fn reload_changed(&self, watch: &mut FileWatch) -> Result<bool, String> {
        let current = self.loaded.load();
        let files = files::states(&current.settings);
        if !watch.must_load(files, &current.files) {
            return Ok(false);
        }
        let new = Loaded::load(&current.settings)?;
        let automatic = lock(&self.automatic);
        // A reload of the configuration may have changed the settings in the meantime.
        if self.current().settings == new.settings {
            self.publish(&automatic, new);
        }
        Ok(true)
    }
}

impl From<Loaded> for Tls {
    fn from(loaded: Loaded) -> Self {
        let (replaced, rejected) = (Notify::new(), Notify::new());
        Tls { loaded: ArcSwap::from_pointee(loaded), replaced, automatic: Mutex::default(), rejected }
    }
}

impl Loaded {
    /// Reads all files that the settings name.
    ///
    /// # Errors
    /// Returns the first file that cannot be used, and why.
    pub fn load(settings: &Settings) -> Result<Loaded, String> {
        let files = files::states(settings);
        let https = Connections::load(&settings.https)?;
        let authorities = settings.recursor_authorities.as_ref().map(|files| files.read()).transpose()?;
        let mut loaded = Loaded {
            recursors: Arc::new(RecursorClients::new(authorities.map(Arc::new))),
            https,
            dns: None,
            grpc: Connections::load(&settings.grpc)?,
            internal_rpc: Connections::load(&settings.internal_rpc)?,
            settings: settings.clone(),
            known_keys: KnownKeys::default(),
            files,
        };
        loaded.configure(&Automatic::default()).map_err(describe)?;
        Ok(loaded)
    }

    /// Creates the configurations of all connections. The automatic certificate serves listeners without one of
    /// their own, and all connections to servers.
    fn configure(&mut self, automatic: &Automatic) -> Result<(), rustls::Error> {
        let Settings { https, grpc, internal_rpc, auto_encrypt, .. } = &self.settings;
        for (connections, is_automatic) in [
            (&mut self.https, https.identity.is_none()),
            (&mut self.grpc, grpc.identity.is_none() && auto_encrypt.is_for_grpc),
            (&mut self.internal_rpc, true),
        ] {
            if auto_encrypt.requests && is_automatic {
                connections.key.clone_from(&automatic.own);
            }
        }
        if auto_encrypt.is_invited {
            self.internal_rpc.key.clone_from(&automatic.own);
        }
        if auto_encrypt.is_for_https && https.identity.is_none() {
            self.https.key.clone_from(&automatic.https);
        }
        let mut hosts = automatic.hosts.clone();
        if let Some(trust) = &automatic.trust {
            (self.internal_rpc.authorities, hosts.verifier) = (Some(trust.store().into()), None);
        }
        self.known_keys.clone_from(&automatic.known_keys);
        hosts.known_keys.clone_from(&automatic.known_keys);
        self.https.configure(https, HTTPS_PROTOCOLS, Callers::Clients)?;
        self.grpc.configure(grpc, GRPC_PROTOCOLS, Callers::Clients)?;
        // An agent that requests its certificate has none yet. `rpc` permits it nothing else.
        let enrolls = auto_encrypt.allows || auto_encrypt.is_invited || automatic.hosts.has_authority();
        let verify_incoming = internal_rpc.verify_incoming && !enrolls;
        let agents = Callers::Agents(automatic.agents.as_ref().filter(|_| auto_encrypt.allows), &hosts);
        self.internal_rpc.configure(
            &ConnectionSettings { verify_incoming, ..internal_rpc.clone() },
            &[],
            agents,
        )?;
        // Resolvers and other DNS clients have no certificates.
        let dns = self
            .https
            .key
            .clone()
            .map(|key| server_config(https, None, key, DNS_PROTOCOLS, Callers::Clients));
        self.dns = dns.transpose()?;
        Ok(())
    }

    /// Returns the configuration for a connection to a server on which this agent presents no certificate.
    pub fn anonymous_client(&self) -> Option<Arc<ClientConfig>> {
        outgoing_config(
            &self.settings.internal_rpc,
            self.internal_rpc.authorities.clone()?,
            self.known_keys.clone(),
            None,
        )
        .ok()
    }

    /// Works like [`Loaded::anonymous_client`], but also accepts the servers with these keys, with any certificate.
    pub fn client_for_known_servers(&self, keys: BTreeSet<Uuid>) -> Option<Arc<ClientConfig>> {
        let trusted = TrustedServers::Known { authorities: self.internal_rpc.authorities.clone()?, keys };
        agent_config(&self.settings.internal_rpc, trusted, None).ok()
    }

    /// Returns whether the settings name any file.
    pub fn has_files(&self) -> bool {
        !self.files.is_empty()
    }

    pub fn settings(&self) -> &Settings {
        &self.settings
    }

    /// Returns the certificates of this agent, each file once.
    pub fn certificates(&self) -> Vec<&Certificate> {
        let all = [&self.https, &self.grpc, &self.internal_rpc];
        let mut certificates: Vec<_> = all.into_iter().filter_map(|one| one.certificate.as_ref()).collect();
        certificates.sort_by_key(|certificate| &certificate.file);
        certificates.dedup();
        certificates
    }
}

impl Connections {
    fn load(settings: &ConnectionSettings) -> Result<Connections, String> {
        let authorities = settings.authorities.as_ref().map(|files| files.read()).transpose()?.map(Arc::new);
        let key = settings.identity.as_ref().map(|files| files.read()).transpose()?;
        let certificate = match (&settings.identity, &key) {
            (Some(files), Some(key)) => Some(Certificate::new(&files.certificate, key)?),
            _ => None,
        };
        Ok(Connections { authorities, key, certificate, ..Connections::default() })
    }

    fn configure(
        &mut self,
        settings: &ConnectionSettings,
        protocols: &[&str],
        callers: Callers,
    ) -> Result<(), rustls::Error> {
        let Connections { authorities, key, .. } = &*self;
        let server =
            key.clone().map(|key| server_config(settings, authorities.clone(), key, protocols, callers));
        let client = authorities.clone().filter(|_| settings.verify_outgoing);
        let known = if let Callers::Agents(_, hosts) = callers {
            hosts.known_keys.clone()
        } else {
            KnownKeys::default()
        };
        let client = client.map(|authorities| outgoing_config(settings, authorities, known, key.clone()));
        (self.server, self.client) = (server.transpose()?, client.transpose()?);
        Ok(())
    }
}

fn describe(error: rustls::Error) -> String {
    format!("invalid TLS settings: {error}")
}

impl Certificate {
    fn new(file: &Path, key: &CertifiedKey) -> Result<Certificate, String> {
        let parsed = key.end_entity_cert().ok().and_then(|der| X509Certificate::from_der(der).ok());
        let (_, parsed) = parsed.ok_or_else(|| format!("{}: the certificate is invalid", file.display()))?;
        // Others also reject the certificate if an intermediate one in its chain has expired.
        let chain = key.cert.iter().filter_map(|der| Some(X509Certificate::from_der(der).ok()?.1));
        let end = |certificate: X509Certificate| certificate.validity().not_after.timestamp();
        Ok(Certificate { file: file.into(), expires_secs: chain.map(end).fold(end(parsed), i64::min) })
    }
}

fn server_config(
    settings: &ConnectionSettings,
    authorities: Option<Arc<RootCertStore>>,
    key: Arc<CertifiedKey>,
    protocols: &[&str],
    callers: Callers,
) -> Result<Arc<ServerConfig>, rustls::Error> {
    let provider = Arc::new(allowed_suites(settings));
    let builder = ServerConfig::builder_with_details(provider.clone(), crate::clock::for_tls())
        .with_protocol_versions(versions(settings))?;
    let is_for_agents = matches!(callers, Callers::Agents(..));
    let builder = match authorities.filter(|_| settings.verify_incoming || is_for_agents) {
        Some(authorities) => {
            let mut verifier = WebPkiClientVerifier::builder_with_provider(authorities.clone(), provider);
            if !settings.verify_incoming {
                verifier = verifier.allow_unauthenticated();
            }
            let standard = verifier.build().map_err(|error| rustls::Error::General(error.to_string()))?;
            let (mesh, hosts) = match callers {
                Callers::Agents(mesh, hosts) => (mesh.cloned(), hosts.clone()),
                Callers::Clients => Default::default(),
            };
            let verifier = verify::ClientVerifier { standard, authorities, is_for_agents, mesh, hosts };
            builder.with_client_cert_verifier(Arc::new(verifier))
        }
        None => builder.with_no_client_auth(),
    };
    let mut config = builder.with_cert_resolver(Arc::new(SingleCertAndKey::from(key)));
    if is_for_agents {
        (config.session_storage, config.send_tls13_tickets) = (Arc::new(NoServerSessionStorage {}), 0);
    }
    config.alpn_protocols = protocols.iter().map(|name| name.as_bytes().to_vec()).collect();
    Ok(Arc::new(config))
}

/// Returns the configuration of connections to other agents.
fn outgoing_config(
    settings: &ConnectionSettings,
    authorities: Arc<RootCertStore>,
    known: KnownKeys,
    key: Option<Arc<CertifiedKey>>,
) -> Result<Arc<ClientConfig>, rustls::Error> {
    let trusted = match settings.verify_server_hostname {
        true => TrustedServers::Agents { authorities, known },
        false => TrustedServers::WithAnyName(authorities),
    };
    agent_config(settings, trusted, key)
}

fn agent_config(
    settings: &ConnectionSettings,
    trusted: TrustedServers,
    key: Option<Arc<CertifiedKey>>,
) -> Result<Arc<ClientConfig>, rustls::Error> {
    // A rustls server chooses P-384 whenever the client offers it. That costs another round trip, and most of the CPU
    // time of the handshake. Agents of all versions support X25519.
    let mut provider = allowed_suites(settings);
    provider.kx_groups.retain(|group| group.name() != rustls::NamedGroup::secp384r1);
    let mut config = client_config(trusted, key, Arc::new(provider), versions(settings))?;
    config.resumption = Resumption::disabled();
    Ok(Arc::new(config))
}

fn versions(settings: &ConnectionSettings) -> &'static [&'static SupportedProtocolVersion] {
    static FROM_TLS12: [&SupportedProtocolVersion; 2] = [&TLS13, &TLS12];
    static FROM_TLS13: [&SupportedProtocolVersion; 1] = [&TLS13];
    match settings.version_min {
        Version::Tls12 => &FROM_TLS12,
        Version::Tls13 => &FROM_TLS13,
    }
}

/// Returns the cryptography with only the allowed cipher suites.
fn allowed_suites(settings: &ConnectionSettings) -> CryptoProvider {
    let mut provider = CryptoProvider::clone(&provider());
    if let Some(allowed) = &settings.cipher_suites {
        provider.cipher_suites.retain(|suite| suite.tls13().is_some() || allowed.contains(&suite.suite()));
    }
    provider
}
