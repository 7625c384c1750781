//! A certificate authority for tests with TLS.

#![allow(dead_code, reason = "each program uses its own part")]

use std::{fs, path::Path};

use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, IsCa, Issuer, KeyPair, SanType,
    date_time_ymd,
};
use rustls::{
    ServerConfig,
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject},
};

pub struct Authority {
    issuer: Issuer<'static, KeyPair>,
    /// Certificate of the authority.
    pub pem: String,
}

/// A certificate with its private key, both in PEM.
pub struct Issued {
    pub certificate: String,
    pub key: String,
}

impl Authority {
    pub fn new() -> Authority {
        // Certificates name their authority, so two authorities need different names.
        let name = format!("Test authority {}", fastrand::u64(..));
        let (mut params, key) = (params(&name, &[]), new_key());
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let pem = params.self_signed(&key).unwrap().pem();
        Authority { issuer: Issuer::new(params, key), pem }
    }

    pub fn key_pem(&self) -> String {
        self.issuer.key().serialize_pem()
    }

    /// Returns a certificate for these names, IP addresses and URIs.
    pub fn issue(&self, names: &[&str]) -> Issued {
        self.sign(params("Test server", names))
    }

    pub fn issue_expired(&self, names: &[&str]) -> Issued {
        let mut params = params("Test server", names);
        params.not_after = date_time_ymd(2020, 1, 1);
        self.sign(params)
    }

    fn sign(&self, params: CertificateParams) -> Issued {
        let key = new_key();
        let certificate = params.signed_by(&key, &self.issuer).unwrap().pem();
        Issued { certificate, key: key.serialize_pem() }
    }

    /// Writes the authority's certificate to `ca.pem`, and a new certificate for an agent at `address` to `agent.pem`.
    /// Returns the configuration with which the agent uses them.
    pub fn write_agent_files(&self, folder: &Path, address: std::net::Ipv4Addr) -> String {
        let issued = self.issue(&["localhost", &address.to_string()]);
        let (certificate, key) = (folder.join("agent.pem"), folder.join("agent-key.pem"));
        fs::write(folder.join("ca.pem"), &self.pem).unwrap();
        fs::write(&certificate, issued.certificate).unwrap();
        fs::write(&key, issued.key).unwrap();
        format!(r#"tls {{ https {{ cert_file = {certificate:?}, key_file = {key:?} }} }}"#)
    }
}

impl Issued {
    /// Returns the configuration of a server with this certificate.
    pub fn server_config(&self, protocol: &str) -> ServerConfig {
        let chain = vec![CertificateDer::from_pem_slice(self.certificate.as_bytes()).unwrap()];
        let key = PrivateKeyDer::from_pem_slice(self.key.as_bytes()).unwrap();
        let builder = ServerConfig::builder_with_provider(lictor_io::net::tls::provider());
        let builder = builder.with_safe_default_protocol_versions().unwrap().with_no_client_auth();
        let mut config = builder.with_single_cert(chain, key).unwrap();
        config.alpn_protocols = vec![protocol.into()];
        config
    }
}

fn params(subject: &str, names: &[&str]) -> CertificateParams {
    let (uris, names): (Vec<String>, Vec<String>) =
        names.iter().map(|name| name.to_string()).partition(|name| name.contains("://"));
    let mut params = CertificateParams::new(names).unwrap();
    params.subject_alt_names.extend(uris.into_iter().map(|uri| SanType::URI(uri.try_into().unwrap())));
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, subject);
    params
}

/// Returns a key on the curve that `lictor tls` uses. The default of rcgen is much slower.
fn new_key() -> KeyPair {
    KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap()
}
