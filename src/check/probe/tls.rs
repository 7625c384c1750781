//! TLS configurations of the probes.

use std::{
    fs, io,
    path::PathBuf,
    sync::{Arc, Mutex, OnceLock},
};

use rustls::{
    ClientConfig, DEFAULT_VERSIONS, Error, NamedGroup, RootCertStore,
    client::Resumption,
    crypto::{ActiveKeyExchange, CryptoProvider, SupportedKxGroup},
};

use crate::Tls;
use lictor_io::{
    mutex::lock,
    net::tls::{self, TrustedServers, client_config, provider},
    shortage::is_shortage,
};

/// The servers that probes trust, and the client configurations. Each configuration is built when it is first used.
pub struct Trust {
    trusted: TrustedServers,
    clients: Mutex<[Option<Arc<ClientConfig>>; 4]>,
    /// The authorities that these have, if they are those of the host.
    of_host: Mutex<Option<HostAuthorities>>,
    /// Certificates of the agent. Probes use them if `tls::Settings::checks` is true.
    agent: OnceLock<Arc<tls::Tls>>,
    /// The directory of `lictor cert`, whose issuers count beside the authorities of the system.
    service_certificates: OnceLock<PathBuf>,
}

struct HostAuthorities {
    /// A reload replaces them.
    of_system: Arc<RootCertStore>,
    /// The content of the file with the intermediates of `lictor cert`.
    issuers: Vec<u8>,
    all: Arc<RootCertStore>,
}

/// The protocol to use over TLS.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Protocol {
    /// Any protocol. The handshake does not negotiate one.
    Any,
    Http2,
}

impl Default for Trust {
    fn default() -> Trust {
        Trust::new(TrustedServers::OfSystem)
    }
}

impl Trust {
    pub fn new(trusted: TrustedServers) -> Trust {
        Trust {
            trusted,
            clients: Mutex::default(),
            of_host: Mutex::default(),
            agent: OnceLock::new(),
            service_certificates: OnceLock::new(),
        }
    }

    /// Trusts the authorities of the system and the issuers of `lictor cert`, and presents no certificate.
    pub fn of_host(settings: &tls::Settings) -> Trust {
        let trust = Trust::default();
        trust.add_service_issuers(settings);
        trust
    }

    fn add_service_issuers(&self, settings: &tls::Settings) {
        if let Some(directory) = &settings.service_certificates {
            let _is_set = self.service_certificates.set(directory.clone());
        }
    }

    /// Sets the certificates of the agent. Only the first call has an effect.
    pub fn set_agent(&self, tls: Arc<tls::Tls>) {
        self.add_service_issuers(tls.current().settings());
        let _is_set = self.agent.set(tls);
    }

    /// Loads the authorities of the operating system if a check needs them, so that no configuration lacks them.
    pub(super) fn load(&self, tls: &Tls) -> io::Result<()> {
        let agent = self.agent.get().map(|agent| agent.current()).filter(|agent| agent.settings().checks);
        let has_own = agent.is_some_and(|agent| agent.internal_rpc.authorities.is_some());
        match self.trusted {
            TrustedServers::OfSystem if !tls.skip_verify && !has_own => {
                self.set_authorities(tls::load_system_authorities()?, self.read_service_issuers()?);
                Ok(())
            }
            _ => Ok(()),
        }
    }

    /// Reads the intermediates of `lictor cert`. Each check does this, because a rotation changes them just before the certificates.
    fn read_service_issuers(&self) -> io::Result<Vec<u8>> {
        match self.service_certificates.get().map(|directory| fs::read(directory.join(tls::SERVICE_ISSUERS)))
        {
            Some(Err(error)) if is_shortage(&error) => Err(error),
            result => Ok(result.and_then(Result::ok).unwrap_or_default()),
        }
    }

    fn set_authorities(&self, of_system: Arc<RootCertStore>, issuers: Vec<u8>) {
        let mut clients = lock(&self.clients);
        let mut of_host = lock(&self.of_host);
        if of_host
            .as_ref()
            .is_some_and(|last| Arc::ptr_eq(&last.of_system, &of_system) && last.issuers == issuers)
        {
            return;
        }
        let mut all = of_system.clone();
        if !issuers.is_empty() {
            tls::add_service_issuers(Arc::make_mut(&mut all), &issuers);
        }
        *of_host = Some(HostAuthorities { of_system, issuers, all });
        clients.fill(None);
    }

    fn trusted(&self) -> TrustedServers {
        lock(&self.of_host)
            .as_ref()
            .map_or_else(|| self.trusted.clone(), |host| TrustedServers::Of(host.all.clone()))
    }

    /// Returns the configuration for a check, and the name that the server's certificate must have.
    pub fn client(&self, tls: &Tls, host: &str, protocol: Protocol) -> (Arc<ClientConfig>, String) {
        let own_name = Some(&tls.server_name).filter(|name| !name.is_empty());
        let agent = self.agent.get().map(|agent| agent.current()).filter(|agent| agent.settings().checks);
        if let Some(agent) = agent {
            let name = own_name.unwrap_or(&agent.settings().server_name).clone();
            let connections = &agent.internal_rpc;
            let trusted = connections.authorities.clone().map_or_else(|| self.trusted(), TrustedServers::Of);
            let config = build(trusted, connections.key.clone(), tls.skip_verify, protocol, provider());
            return (Arc::new(config), name);
        }
        let at = usize::from(tls.skip_verify) + 2 * usize::from(protocol == Protocol::Http2);
        let build = || Arc::new(build(self.trusted(), None, tls.skip_verify, protocol, provider()));
        (lock(&self.clients)[at].get_or_insert_with(build).clone(), own_name.map_or(host, |name| name).into())
    }

    /// Returns a configuration without verification that also names the curve P-521. With TLS 1.2, a server whose key
    /// has this curve refuses other clients. It serves only for a second attempt, because servers might choose the curve
    /// for the key exchange, which ring cannot do.
    pub(super) fn client_for_p521(&self, protocol: Protocol) -> Arc<ClientConfig> {
        let agent = self.agent.get().map(|agent| agent.current()).filter(|agent| agent.settings().checks);
        let mut provider = CryptoProvider::clone(&provider());
        provider.kx_groups.push(&P521);
        let key = agent.and_then(|agent| agent.internal_rpc.key.clone());
        Arc::new(build(TrustedServers::All, key, true, protocol, provider.into()))
    }
}

/// The curve P-521 in the list of a client's curves. A key exchange with it fails.
#[derive(Debug)]
struct P521;

impl SupportedKxGroup for P521 {
    fn start(&self) -> Result<Box<dyn ActiveKeyExchange>, Error> {
        Err(Error::General("a key exchange with the curve P-521 is not supported".into()))
    }

    fn name(&self) -> NamedGroup {
        NamedGroup::secp521r1
    }
}

fn build(
    trusted: TrustedServers,
    key: Option<Arc<rustls::sign::CertifiedKey>>,
    skip_verify: bool,
    protocol: Protocol,
    provider: Arc<CryptoProvider>,
) -> ClientConfig {
    let trusted = if skip_verify { TrustedServers::All } else { trusted };
    let mut config = client_config(trusted, key, provider, DEFAULT_VERSIONS)
        .expect("ring has suites for the versions that rustls speaks");
    // Each run needs a full handshake, because a resumed session would not show that the certificate has expired.
    config.resumption = Resumption::disabled();
    if protocol == Protocol::Http2 {
        config.alpn_protocols = vec![b"h2".to_vec()];
    }
    config
}
