//! Creates and checks the signing requests (PKCS #10) of the service mesh.

use std::net::IpAddr;

use rcgen::{CertificateParams, DistinguishedName, SanType, SubjectPublicKeyInfo};
use rustls::pki_types::{CertificateSigningRequestDer, pem::PemObject};
use x509_parser::{
    certification_request::X509CertificationRequest,
    extensions::{GeneralName, ParsedExtension},
    prelude::FromDer,
};

use super::{
    key::{AuthorityKey, key_pem, new_key},
    spiffe::SpiffeId,
    x509::ia5,
};

/// A new private key and the signing request for it, as PEM.
pub struct KeyAndRequest {
    pub key: String,
    pub request: String,
}

/// What a certificate takes from the request of a service or an agent. Its subject and other extensions are ignored.
pub struct LeafRequest {
    pub id: SpiffeId,
    pub dns_names: Vec<String>,
    pub addresses: Vec<IpAddr>,
    pub(super) key: SubjectPublicKeyInfo,
}

/// The public key for which a secondary datacenter requests a certificate.
pub struct IntermediateRequest(pub(super) SubjectPublicKeyInfo);

/// Maximum size of a request in PEM. A larger one is rejected.
const REQUEST_BYTES_MAX: usize = 32 << 10;
/// Maximum length of a DNS name. A longer one is rejected.
const NAME_BYTES_MAX: usize = 253;

/// Creates a key, and a request for a certificate with this identity. Only agents may have DNS names and addresses.
pub fn create_request(
    id: &SpiffeId,
    dns_names: &[String],
    addresses: &[IpAddr],
) -> Result<KeyAndRequest, String> {
    let key = new_key()?;
    let request = request_pem(&key, alternative_names(id, dns_names, addresses)?)?;
    Ok(KeyAndRequest { key: key_pem(&key)?, request })
}

/// Returns the identity for which a signing request asks. `None` if the request is invalid.
pub fn requested_identity(pem: &str) -> Option<SpiffeId> {
    LeafRequest::parse(pem).ok().map(|request| request.id)
}

/// Returns the public key in a signing request, after it has verified that the sender has the private key.
pub fn requested_key(pem: &str) -> Result<SubjectPublicKeyInfo, String> {
    Ok(verified(&request_der(pem)?)?.1)
}

impl LeafRequest {
    /// Reads a request from PEM, and verifies that its sender has the private key.
    pub fn parse(pem: &str) -> Result<LeafRequest, String> {
        let der = request_der(pem)?;
        let (request, key) = verified(&der)?;
        let (mut uris, mut dns_names, mut addresses) = (Vec::new(), Vec::new(), Vec::new());
        for extension in request.requested_extensions().into_iter().flatten() {
            let ParsedExtension::SubjectAlternativeName(names) = extension else { continue };
            for name in &names.general_names {
                match name {
                    GeneralName::URI(uri) => uris.push(*uri),
                    GeneralName::DNSName(name) => dns_names.push(name.to_string()),
                    GeneralName::IPAddress(bytes) => addresses.push(address(bytes)?),
                    GeneralName::RFC822Name(_) => {
                        return Err("CSR SAN does not allow specifying email addresses".into());
                    }
                    _ => return Err("CSR SAN may contain only a URI, DNS names and IP addresses".into()),
                }
            }
        }
        let [uri] = uris[..] else {
            return Err(format!("CSR SAN contains an invalid number of URIs: {}", uris.len()));
        };
        Ok(LeafRequest { id: uri.parse()?, dns_names, addresses, key })
    }

    /// Checks that the authority of a datacenter may sign the requested names. An agent gets the trust domain, which
    /// it cannot know yet. `domain` is the one in the names of servers, `server.DATACENTER.DOMAIN`.
    pub fn admit(&mut self, own_trust_domain: &str, datacenter: &str, domain: &str) -> Result<(), String> {
        if self.id.datacenter() != datacenter {
            let other = self.id.datacenter().escape_debug();
            return Err(format!(
                "SPIFFE ID in CSR from a different datacenter: {other}, we are {datacenter}"
            ));
        }
        match &mut self.id {
            SpiffeId::Service { trust_domain, .. } if trust_domain.as_str() != own_trust_domain => {
                Err(format!(
                    "SPIFFE ID in CSR from a different trust domain: {trust_domain}, we are {own_trust_domain}"
                ))
            }
            SpiffeId::Service { .. } if !self.dns_names.is_empty() || !self.addresses.is_empty() => Err(
                "the certificate of a service cannot have DNS names or IP addresses; expected only its URI"
                    .into(),
            ),
            SpiffeId::Service { name, .. } => SpiffeId::check_service_name(name),
            SpiffeId::Agent { trust_domain, .. } => {
                *trust_domain = own_trust_domain.into();
                self.dns_names.iter().try_for_each(|name| check_dns_name(name, own_trust_domain, domain))
            }
        }
    }
}

impl IntermediateRequest {
    /// Returns a request for a private key. Both are PEM.
    pub fn create(key: &str) -> Result<String, String> {
        request_pem(&AuthorityKey::parse(key)?, Vec::new())
    }

    /// Reads a request from PEM, and verifies that its sender has the private key.
    pub fn parse(pem: &str) -> Result<IntermediateRequest, String> {
        requested_key(pem).map(IntermediateRequest)
    }
}

pub(super) fn alternative_names(
    id: &SpiffeId,
    dns_names: &[String],
    addresses: &[IpAddr],
) -> Result<Vec<SanType>, String> {
    let mut names = vec![SanType::URI(ia5(id.to_string())?)];
    for name in dns_names {
        names.push(SanType::DnsName(ia5(name.clone())?));
    }
    names.extend(addresses.iter().copied().map(SanType::IpAddress));
    Ok(names)
}

pub fn request_pem(key: &impl rcgen::SigningKey, names: Vec<SanType>) -> Result<String, String> {
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    params.subject_alt_names = names;
    params.serialize_request(key).and_then(|request| request.pem()).map_err(|error| error.to_string())
}

fn request_der(pem: &str) -> Result<CertificateSigningRequestDer<'static>, String> {
    if pem.len() > REQUEST_BYTES_MAX {
        return Err(format!("the CSR has {} bytes; expected at most {REQUEST_BYTES_MAX}", pem.len()));
    }
    let der = CertificateSigningRequestDer::from_pem_slice(pem.as_bytes());
    der.map_err(|_| "no PEM-encoded data found: expected a certificate request".into())
}

fn verified(der: &[u8]) -> Result<(X509CertificationRequest<'_>, SubjectPublicKeyInfo), String> {
    let (_, request) = X509CertificationRequest::from_der(der)
        .map_err(|error| format!("failed to parse the CSR: {error}"))?;
    request
        .verify_signature()
        .map_err(|_| "the signature of the CSR is invalid, or its algorithm is not supported")?;
    let key = SubjectPublicKeyInfo::from_der(request.certification_request_info.subject_pki.raw);
    Ok((request, key.map_err(|_| "the type of the key in the CSR is not supported")?))
}

fn address(bytes: &[u8]) -> Result<IpAddr, String> {
    let address = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
    let address = address.or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from));
    address.map_err(|_| "CSR SAN contains an invalid IP address".into())
}

/// Rejects a name with which an agent could pose as a server of any datacenter, or as a service. Only a whole first
/// label may be a wildcard, because clients disagree about what other forms match.
fn check_dns_name(name: &str, trust_domain: &str, domain: &str) -> Result<(), String> {
    let lower = name.to_ascii_lowercase();
    let is_label = |label: &str| {
        !label.is_empty() && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
    };
    if name.len() > NAME_BYTES_MAX || !lower.strip_prefix("*.").unwrap_or(&lower).split('.').all(is_label) {
        return Err(format!(
            "the DNS name {name:?} is invalid; expected labels of letters, digits, - and _, optionally after \"*.\""
        ));
    }
    let below =
        |domain: &str| lower.strip_suffix(&format!(".{}", domain.trim_matches('.').to_ascii_lowercase()));
    for domain in [domain, "consul"] {
        if matches!(below(domain).and_then(|labels| labels.rsplit('.').nth(1)), Some("server" | "*")) {
            let domain = domain.trim_matches('.');
            return Err(format!(
                "the DNS name {name:?} matches server.DATACENTER.{domain}, which identifies servers"
            ));
        }
    }
    match below(trust_domain) {
        Some(_) => {
            Err(format!("the DNS name {name:?} is in the trust domain, whose names identify services"))
        }
        None => Ok(()),
    }
}
