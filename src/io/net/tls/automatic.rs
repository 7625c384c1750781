//! Certificates that the authority of the mesh gives to client agents (`auto_encrypt`). They admit a client agent to
//! port 8300, and never identify a server.

use std::{net::IpAddr, sync::Arc};

use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, RootCertStore, SignatureScheme,
    client::danger::HandshakeSignatureValid,
    pki_types::{CertificateDer, UnixTime},
    server::{
        WebPkiClientVerifier,
        danger::{ClientCertVerified, ClientCertVerifier},
    },
    sign::CertifiedKey,
};
use x509_parser::{
    extensions::GeneralName,
    prelude::{FromDer, X509Certificate},
};

use super::provider;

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
}

/// What this agent has received from the authority of the mesh.
#[derive(Clone, Default)]
pub struct Automatic {
    /// The certificate of this client agent.
    pub own: Option<Arc<CertifiedKey>>,
    /// Why the last request for that certificate failed. `None` if it did not.
    pub problem: Option<String>,
    /// The client agents that this server accepts.
    pub agents: Option<MeshAgents>,
}

/// Recognizes the certificates of the client agents of one datacenter.
#[derive(Clone, Debug)]
pub struct MeshAgents {
    /// The beginning of their identities, up to the name of the node.
    prefix: String,
    verifier: Arc<dyn ClientCertVerifier>,
}

/// Verifies the certificates of other agents: those of the mesh with its roots, and all others with `ca_file`. They
/// stay apart even if an operator uses one root for both.
#[derive(Debug)]
pub(super) struct AgentVerifier {
    pub files: Arc<dyn ClientCertVerifier>,
    pub mesh: Option<MeshAgents>,
}

impl MeshAgents {
    /// Returns `None` if there is no valid root.
    pub fn new<'a>(
        prefix: String,
        roots: impl IntoIterator<Item = CertificateDer<'a>>,
    ) -> Option<MeshAgents> {
        let mut store = RootCertStore::empty();
        store.add_parsable_certificates(roots);
        let verifier = WebPkiClientVerifier::builder_with_provider(store.into(), provider()).build().ok()?;
        Some(MeshAgents { prefix, verifier })
    }
}

/// Returns the identity that a certificate has in a mesh, such as `spiffe://ID.consul/ns/default/dc/dc1/svc/web`.
pub fn mesh_identity(certificate: &CertificateDer) -> Option<String> {
    let (_, parsed) = X509Certificate::from_der(certificate).ok()?;
    parsed.subject_alternative_name().ok()??.value.general_names.iter().find_map(|name| {
        let GeneralName::URI(uri) = name else { return None };
        let lower_case = uri.to_ascii_lowercase();
        let (trust_domain, path) = lower_case.strip_prefix("spiffe://")?.split_once('/')?;
        (trust_domain.ends_with(".consul") && !path.is_empty()).then(|| uri.to_string())
    })
}

impl ClientCertVerifier for AgentVerifier {
    fn verify_client_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let verifier = match (mesh_identity(certificate), &self.mesh) {
            (None, _) => &self.files,
            (Some(identity), Some(mesh)) if identity.starts_with(&mesh.prefix) => &mesh.verifier,
            _ => return Err(CertificateError::ApplicationVerificationFailure.into()),
        };
        verifier.verify_client_cert(certificate, intermediates, now)
    }

    fn client_auth_mandatory(&self) -> bool {
        self.files.client_auth_mandatory()
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.files.root_hint_subjects()
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.files.verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.files.verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.files.supported_verify_schemes()
    }
}
