//! The certificate of the proxy and the roots that it trusts, and the handshakes that identify its peers.

use std::{cell::RefCell, convert::Infallible, io, sync::Arc};

use rustls::{
    ClientConfig, Connection, DEFAULT_VERSIONS, ServerConfig,
    client::Resumption,
    pki_types::{CertificateDer, PrivateKeyDer, ServerName, pem::PemObject},
    server::{NoServerSessionStorage, WebPkiClientVerifier},
    sign::{CertifiedKey, SingleCertAndKey},
};
use serde::Deserialize;
use tokio::sync::watch;
use tokio_rustls::{TlsAcceptor, TlsConnector};

use super::follow::{self, WAIT};
use crate::client::Client;
use lictor_catalog::CaRoots;
use lictor_client::{ClientError, Request, Response};
use lictor_cluster::pki::{CertificateInfo, SpiffeId};
use lictor_io::net::{
    relay::{Secured, Stream},
    tls::{TrustedServers, checked_trust_store, client_config, provider},
};

/// Sessions are never resumed, so that each connection is verified with the current roots and the current time.
pub struct Credentials {
    trust_domain: String,
    server: Arc<ServerConfig>,
    client: Arc<ClientConfig>,
}

/// The response of `/v1/agent/connect/ca/leaf`.
#[derive(Deserialize, PartialEq)]
struct Leaf {
    #[serde(rename = "SerialNumber")]
    serial: String,
    #[serde(rename = "CertPEM")]
    chain: String,
    #[serde(rename = "PrivateKeyPEM")]
    key: String,
}

/// Publishes new credentials whenever the roots or the certificate of a service change.
pub async fn follow(
    client: &Client,
    service: &str,
    credentials: &watch::Sender<Option<Arc<Credentials>>>,
) -> Infallible {
    let (roots, leaf) = (RefCell::new(None::<CaRoots>), RefCell::new(None::<Leaf>));
    let publish = || -> Result<(), ClientError> {
        if let (Some(roots), Some(leaf)) = (&*roots.borrow(), &*leaf.borrow()) {
            let new = Credentials::new(roots, leaf);
            let new = new.map_err(|error| ClientError::Failed(format!("invalid certificates: {error}")))?;
            credentials.send_replace(Some(Arc::new(new)));
        }
        Ok(())
    };
    let receive_roots = |result: Result<Response, ClientError>| {
        let response = result?;
        roots.replace(Some(response.read()?));
        publish().map(|()| response.index)
    };
    let receive_leaf = |result: Result<Response, ClientError>| {
        let response = result?;
        let new: Leaf = response.read()?;
        if leaf.borrow().as_ref() != Some(&new) {
            tracing::info!(service, serial = new.serial, "Received a certificate");
        }
        leaf.replace(Some(new));
        publish().map(|()| response.index)
    };
    let roots_request = |index| Request::get("/v1/agent/connect/ca/roots").newer_than(index, WAIT);
    let leaf_request =
        |index| Request::get(format!("/v1/agent/connect/ca/leaf/{service}")).newer_than(index, WAIT);
    tokio::select! {
        never = follow::follow(client, "the roots", &roots_request, &receive_roots) => never,
        never = follow::follow(client, "the certificate", &leaf_request, &receive_leaf) => never,
    }
}

impl Credentials {
    fn new(roots: &CaRoots, leaf: &Leaf) -> Result<Credentials, Box<dyn std::error::Error>> {
        let certificates =
            roots.roots.iter().map(|root| CertificateDer::from_pem_slice(root.root_cert.as_bytes()));
        let trusted = Arc::new(checked_trust_store(certificates.collect::<Result<Vec<_>, _>>()?)?);
        let chain = CertificateDer::pem_slice_iter(leaf.chain.as_bytes()).collect::<Result<_, _>>()?;
        let key = PrivateKeyDer::from_pem_slice(leaf.key.as_bytes()).map_err(|_| "found no private key")?;
        let key = Arc::new(CertifiedKey::from_der(chain, key, &provider())?);
        let verifier = WebPkiClientVerifier::builder_with_provider(trusted.clone(), provider());
        let mut server = ServerConfig::builder_with_provider(provider())
            .with_protocol_versions(DEFAULT_VERSIONS)?
            .with_client_cert_verifier(verifier.clear_root_hint_subjects().build()?)
            .with_cert_resolver(Arc::new(SingleCertAndKey::from(key.clone())));
        server.session_storage = Arc::new(NoServerSessionStorage {});
        server.send_tls13_tickets = 0;
        // The certificate of a service has no DNS name. `connect` checks its identity instead.
        let mut client =
            client_config(TrustedServers::WithAnyName(trusted), Some(key), provider(), DEFAULT_VERSIONS)?;
        client.resumption = Resumption::disabled();
        Ok(Credentials {
            trust_domain: roots.trust_domain.to_string(),
            server: server.into(),
            client: client.into(),
        })
    }

    /// Performs the handshake with a client, and returns the name of its service.
    ///
    /// # Errors
    /// If the handshake fails, or if the client is not a service of this trust domain.
    pub async fn accept(&self, stream: Stream) -> io::Result<(Secured, String)> {
        let (stream, tls) = TlsAcceptor::from(self.server.clone()).accept(stream).await?.into_inner();
        let tls = Connection::from(tls);
        let (_, name) = service_of(peer(&tls), &self.trust_domain).map_err(io::Error::other)?;
        Ok((Secured { stream, tls }, name))
    }

    /// Performs the handshake with an endpoint of a service. `sni` is the name by which a gateway would select it.
    ///
    /// # Errors
    /// If the handshake fails, or if the endpoint is not this service.
    pub async fn connect(
        &self,
        stream: Stream,
        sni: &str,
        datacenter: &str,
        service: &str,
    ) -> io::Result<Secured> {
        // No name is sent for an address, and the name of a service may be invalid in DNS.
        let sni = ServerName::try_from(sni.to_string()).unwrap_or(std::net::Ipv4Addr::UNSPECIFIED.into());
        let (stream, tls) = TlsConnector::from(self.client.clone()).connect(sni, stream).await?.into_inner();
        let tls = Connection::from(tls);
        let found = service_of(peer(&tls), &self.trust_domain).map_err(io::Error::other)?;
        // Rules of access control distinguish letter case, so another spelling is another identity.
        if (&*found.0, &*found.1) != (datacenter, service) {
            let text = format!(
                "its certificate is for {:?} in {}; expected {service:?} in {datacenter}",
                found.1, found.0
            );
            return Err(io::Error::other(text));
        }
        Ok(Secured { stream, tls })
    }
}

/// Returns the identity in the certificate of the peer, which the handshake has verified.
fn peer(tls: &Connection) -> Option<SpiffeId> {
    CertificateInfo::from_der(tls.peer_certificates()?.first()?).ok()?.id
}

/// Returns the datacenter and the name of a service of this trust domain.
fn service_of(id: Option<SpiffeId>, own_domain: &str) -> Result<(String, String), String> {
    match id {
        Some(SpiffeId::Service { trust_domain, datacenter, name })
            if trust_domain.eq_ignore_ascii_case(own_domain) =>
        {
            Ok((datacenter, name))
        }
        Some(other) => Err(format!("its certificate is for {other}; expected a service of {own_domain}")),
        None => Err(format!("its certificate has no identity; expected a service of {own_domain}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_services_of_the_own_trust_domain_are_peers() {
        let peer = |uri: &str| service_of(Some(uri.parse().unwrap()), "own.consul");
        assert_eq!(peer("spiffe://own.consul/ns/default/dc/dc2/svc/web"), Ok(("dc2".into(), "web".into())));
        assert!(peer("spiffe://other.consul/ns/default/dc/dc1/svc/web").is_err());
        assert!(peer("spiffe://own.consul/agent/client/dc/dc1/id/web").is_err());
        assert!(service_of(None, "own.consul").is_err());
    }
}
