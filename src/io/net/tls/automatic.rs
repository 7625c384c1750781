//! Certificates that the authority of the mesh gives to client agents (`auto_encrypt`). They admit a client agent to
//! port 8300, and never identify a server.

use std::{net::IpAddr, sync::Arc};

use rustls::{
    pki_types::CertificateDer,
    server::{WebPkiClientVerifier, danger::ClientCertVerifier},
    sign::CertifiedKey,
};

use super::{
    invited::InvitedHosts,
    known_keys::{KnownKeys, end_secs},
    provider,
    store::trust_store,
    trust::Trust,
};

/// The settings of the block `auto_encrypt`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AutoEncrypt {
    /// Whether this client agent requests its certificate from the servers.
    pub requests: bool,
    /// Whether this server signs and accepts such certificates.
    pub allows: bool,
    /// Names of the certificate, in addition to `localhost`.
    pub dns_names: Vec<String>,
    /// Addresses of the certificate, in addition to those of the loopback interface.
    pub addresses: Vec<IpAddr>,
    /// Whether the listener for gRPC uses the certificate if it has no other.
    pub is_for_grpc: bool,
    /// Whether this agent gets its certificate with the token of its host, as `lictor.invited` says.
    pub is_invited: bool,
    /// Whether this invited agent also gets a certificate for HTTPS, as `lictor.https` says.
    pub is_for_https: bool,
}

/// What this agent has received from the authority of the mesh.
#[derive(Clone, Default)]
pub struct Automatic {
    /// The certificate of this client agent.
    pub own: Option<Arc<CertifiedKey>>,
    /// Why the last request for that certificate failed. `None` if it did not.
    pub problem: Option<String>,
    /// The certificate of an invited agent for HTTPS, and why the last request for it failed.
    pub https: Option<Arc<CertifiedKey>>,
    pub https_problem: Option<String>,
    /// The client agents that this server accepts.
    pub agents: Option<MeshAgents>,
    pub hosts: InvitedHosts,
    /// `None` before the first rotation.
    pub trust: Option<Arc<Trust>>,
    pub known_keys: KnownKeys,
}

impl Automatic {
    /// Returns the end of the agent's certificate, in seconds since 1970.
    pub fn end_secs(&self) -> Option<i64> {
        end_secs(self.own.as_ref()?.cert.first()?)
    }

    /// Returns the end of the certificate for HTTPS, in seconds since 1970.
    pub fn https_end_secs(&self) -> Option<i64> {
        end_secs(self.https.as_ref()?.cert.first()?)
    }
}

/// Recognizes the certificates of the client agents of one datacenter.
#[derive(Clone, Debug)]
pub struct MeshAgents {
    /// The beginning of their identities, up to the name of the node.
    prefix: String,
    verifier: Arc<dyn ClientCertVerifier>,
}

impl MeshAgents {
    /// Returns `None` if there is no valid root.
    pub fn new<'a>(
        prefix: String,
        roots: impl IntoIterator<Item = CertificateDer<'a>>,
    ) -> Option<MeshAgents> {
        let store = trust_store(roots);
        let verifier = WebPkiClientVerifier::builder_with_provider(store.into(), provider()).build().ok()?;
        Some(MeshAgents { prefix, verifier })
    }

    /// Returns the verifier for a certificate with this identity, if that is one of these agents.
    pub(super) fn verifier_for(&self, identity: &str) -> Option<&dyn ClientCertVerifier> {
        identity.starts_with(&self.prefix).then_some(&*self.verifier)
    }
}
