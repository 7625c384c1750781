//! Verifies the certificates of servers and clients.
//!
//! In addition to rustls, this accepts a certificate that is itself among the trusted ones, as Go does. `openssl req
//! -x509` creates such certificates. Errors name what is unsupported about a certificate.

use std::{collections::BTreeSet, sync::Arc};

use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, RootCertStore, SignatureScheme,
    client::{
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
        verify_server_cert_signed_by_trust_anchor, verify_server_name,
    },
    crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature},
    pki_types::{CertificateDer, ServerName, UnixTime},
    server::{
        ParsedCertificate,
        danger::{ClientCertVerified, ClientCertVerifier},
    },
};
use uuid::Uuid;
use x509_parser::{
    extensions::ExtendedKeyUsage,
    prelude::{FromDer, X509Certificate},
};

use super::{
    automatic::MeshAgents,
    invited::{InvitedHosts, invited_host},
    known_keys::KnownKeys,
    store::trust_store,
    trust::{certificate_key, host_key_id, mesh_identity},
    unsupported::Unsupported,
};

/// Verifies the certificate of a server.
#[derive(Debug)]
pub struct ServerVerifier {
    /// `None` accepts every server.
    pub authorities: Option<Arc<RootCertStore>>,
    pub verifies_name: bool,
    /// A server with one of these keys needs no valid certificate.
    pub known_keys: BTreeSet<Uuid>,
    /// The servers whose certificates count whatever the date is.
    pub undated: KnownKeys,
    pub algorithms: WebPkiSupportedAlgorithms,
}

/// Verifies the certificate of a client.
#[derive(Debug)]
pub struct ClientVerifier {
    /// The verifier of rustls for the same authorities.
    pub standard: Arc<dyn ClientCertVerifier>,
    pub authorities: Arc<RootCertStore>,
    /// Whether the clients are other agents. A certificate of the mesh is then verified only with `mesh`, and any other
    /// only with `authorities`. They stay apart even if an operator uses one root for both.
    pub is_for_agents: bool,
    pub mesh: Option<MeshAgents>,
    pub hosts: InvitedHosts,
}

impl ServerCertVerifier for ServerVerifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let Some(authorities) = &self.authorities else { return Ok(ServerCertVerified::assertion()) };
        let is_known = |key: Vec<u8>| self.known_keys.contains(&host_key_id(&key));
        if !self.known_keys.is_empty() && certificate_key(certificate).is_some_and(is_known) {
            return Ok(ServerCertVerified::assertion());
        }
        let now = self.undated.time_for_server(certificate, now);
        let parsed =
            ParsedCertificate::try_from(certificate).map_err(|error| name_content(error, certificate))?;
        if let Err(error) = verify_server_cert_signed_by_trust_anchor(
            &parsed,
            authorities,
            intermediates,
            now,
            self.algorithms.all,
        ) && !is_trusted_itself(certificate, authorities, now, |usage| usage.server_auth)
        {
            return Err(name_cause(error, certificate, intermediates));
        }
        if self.verifies_name {
            verify_server_name(&parsed, name)?;
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.verify_key(certificate, || {
            verify_tls12_signature(message, certificate, signature, &self.algorithms)
        })
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.verify_key(certificate, || {
            verify_tls13_signature(message, certificate, signature, &self.algorithms)
        })
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        let mut schemes = self.algorithms.supported_schemes();
        schemes.extend(self.authorities.is_none().then_some(SignatureScheme::ECDSA_NISTP521_SHA512));
        schemes
    }
}

impl ServerVerifier {
    /// Verifies that the server has the key of its certificate. If every certificate is accepted, this proves nothing,
    /// and would only reject the keys that ring does not support.
    fn verify_key(
        &self,
        certificate: &CertificateDer,
        verify: impl FnOnce() -> Result<HandshakeSignatureValid, Error>,
    ) -> Result<HandshakeSignatureValid, Error> {
        match self.authorities {
            Some(_) => verify().map_err(|error| name_content(error, certificate)),
            None => Ok(HandshakeSignatureValid::assertion()),
        }
    }
}

impl ClientCertVerifier for ClientVerifier {
    fn offer_client_auth(&self) -> bool {
        self.standard.offer_client_auth()
    }

    fn client_auth_mandatory(&self) -> bool {
        self.standard.client_auth_mandatory()
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.standard.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        if self.is_for_agents
            && let Some(identity) = mesh_identity(certificate)
        {
            let verifier = self.mesh.as_ref().and_then(|mesh| mesh.verifier_for(&identity));
            let verifier = verifier.ok_or(CertificateError::ApplicationVerificationFailure)?;
            return verifier.verify_client_cert(certificate, intermediates, now);
        }
        let now = self.hosts.known_keys.time_for_caller(certificate, now);
        if let Some(host) = invited_host(certificate) {
            if self.hosts.is_removed(host) {
                return Err(CertificateError::Revoked.into());
            }
            if let Some(verifier) = &self.hosts.verifier {
                return verifier.verify_client_cert(certificate, intermediates, now);
            }
        }
        let Err(error) = self.standard.verify_client_cert(certificate, intermediates, now) else {
            return Ok(ClientCertVerified::assertion());
        };
        ParsedCertificate::try_from(certificate).map_err(|error| name_content(error, certificate))?;
        match is_trusted_itself(certificate, &self.authorities, now, |usage| usage.client_auth) {
            true => Ok(ClientCertVerified::assertion()),
            false => Err(name_cause(error, certificate, intermediates)),
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let verified = self.standard.verify_tls12_signature(message, certificate, signature);
        verified.map_err(|error| name_content(error, certificate))
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let verified = self.standard.verify_tls13_signature(message, certificate, signature);
        verified.map_err(|error| name_content(error, certificate))
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.standard.supported_verify_schemes()
    }
}

/// Returns whether a certificate has the subject and the key of an authority, and is valid now for this use.
///
/// Its signature does not matter: the handshake proves that the other side has the key of the authority, with which it
/// could sign any certificate. This is not true for an authority with name constraints, so those never count.
fn is_trusted_itself(
    certificate: &CertificateDer,
    authorities: &RootCertStore,
    now: UnixTime,
    allows_use: fn(&ExtendedKeyUsage) -> bool,
) -> bool {
    let own = trust_store([certificate.clone()]);
    let Ok((_, parsed)) = X509Certificate::from_der(certificate) else { return false };
    let lifetime = parsed.validity().not_before.timestamp()..=parsed.validity().not_after.timestamp();
    own.roots.iter().any(|own| own.name_constraints.is_none() && authorities.roots.contains(own))
        && i64::try_from(now.as_secs()).is_ok_and(|now| lifetime.contains(&now))
        && parsed.extended_key_usage().is_ok_and(|usage| usage.is_none_or(|usage| allows_use(usage.value)))
}

/// Replaces an error by what is unsupported about the format or the key of the certificate, if there is anything.
fn name_content(error: Error, certificate: &CertificateDer) -> Error {
    Unsupported::in_content(certificate).map_or(error, Error::from)
}

/// Replaces the error of an invalid chain by one that names the cause, unless it is clear already.
fn name_cause(error: Error, certificate: &CertificateDer, intermediates: &[CertificateDer]) -> Error {
    let Error::InvalidCertificate(cause) = &error else { return error };
    match cause {
        CertificateError::Other(_) => match X509Certificate::from_der(certificate) {
            Ok((_, parsed)) if parsed.subject() == parsed.issuer() => CertificateError::UnknownIssuer.into(),
            Ok((_, parsed)) if parsed.is_ca() => Unsupported::Authority.into(),
            _ => error,
        },
        CertificateError::BadSignature
        | CertificateError::UnsupportedSignatureAlgorithmContext { .. }
        | CertificateError::UnsupportedSignatureAlgorithmForPublicKeyContext { .. } => {
            let mut chain = [certificate].into_iter().chain(intermediates);
            chain.find_map(Unsupported::in_signature).map_or(error, Error::from)
        }
        _ => error,
    }
}

#[cfg(test)]
mod tests {
    use rcgen::{
        BasicConstraints, CertificateParams, ExtendedKeyUsagePurpose, GeneralSubtree, IsCa, KeyPair,
        NameConstraints, date_time_ymd,
    };

    use super::*;
    use crate::net::tls::{certificate_error, provider};

    /// Returns a self-signed certificate with `CA:TRUE` for `a.test`.
    fn self_signed(key: &KeyPair, change: fn(&mut CertificateParams)) -> CertificateDer<'static> {
        let mut params = CertificateParams::new(["a.test".to_string()]).unwrap();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        change(&mut params);
        params.self_signed(key).unwrap().der().clone()
    }

    /// Returns why the certificate of a server is rejected, or an empty text.
    fn fault(certificate: &CertificateDer, trusted: &CertificateDer, name: &str) -> String {
        let mut authorities = RootCertStore::empty();
        authorities.add(trusted.clone()).unwrap();
        let algorithms = provider().signature_verification_algorithms;
        let verifier = ServerVerifier {
            authorities: Some(authorities.into()),
            verifies_name: true,
            known_keys: BTreeSet::new(),
            undated: KnownKeys::default(),
            algorithms,
        };
        match verifier.verify_server_cert(certificate, &[], &name.try_into().unwrap(), &[], UnixTime::now()) {
            Ok(_) => String::new(),
            Err(Error::InvalidCertificate(error)) => certificate_error(&error),
            Err(error) => error.to_string(),
        }
    }

    #[test]
    fn trusted_self_signed_certificate_needs_its_key_name_lifetime_and_use() {
        let (key, unknown) = (KeyPair::generate().unwrap(), "certificate signed by unknown authority");
        let good = self_signed(&key, |_| {});
        assert_eq!(fault(&good, &good, "a.test"), "");
        assert_eq!(fault(&good, &good, "b.test"), "certificate is valid for a.test, not b.test");
        assert_eq!(fault(&self_signed(&KeyPair::generate().unwrap(), |_| {}), &good, "a.test"), unknown);
        let expired = self_signed(&key, |params| params.not_after = date_time_ymd(2001, 1, 1));
        assert_eq!(fault(&expired, &expired, "a.test"), "certificate has expired or is not yet valid");
        let for_clients = self_signed(&key, |params| {
            params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth]
        });
        assert_ne!(fault(&for_clients, &for_clients, "a.test"), "");
        let constrained = self_signed(&key, |params| {
            let permitted_subtrees = vec![GeneralSubtree::DnsName("b.test".into())];
            params.name_constraints = Some(NameConstraints { permitted_subtrees, excluded_subtrees: vec![] });
        });
        assert_eq!([&good, &constrained].map(|sent| fault(sent, &constrained, "a.test")), [unknown; 2]);
    }
}
