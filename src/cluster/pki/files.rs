//! The authority whose files `lictor tls` writes, and the certificates that it signs for agents and their clients.

use std::net::IpAddr;

use rcgen::{
    BasicConstraints, CertificateParams, CustomExtension, DistinguishedName, DnType, ExtendedKeyUsagePurpose,
    GeneralSubtree, IsCa, KeyIdMethod, KeyUsagePurpose, NameConstraints, PublicKeyData, SanType,
    SubjectPublicKeyInfo,
};
use rustls::{
    CertificateError, Error,
    client::{WebPkiServerVerifier, danger::ServerCertVerifier},
    pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime, pem::PemObject},
};
use x509_parser::{
    certificate::X509Certificate, extensions::GeneralName,
    oid_registry::OID_X509_EXT_AUTHORITY_KEY_IDENTIFIER, prelude::ASN1Time,
};

use super::{
    issuer::Issuer,
    key::{AuthorityKey, key_id, key_pem, new_key, pem},
    x509::{CLOCK_DIFFERENCE_SECS, ia5, parse, random_serial},
};
use lictor_io::net::tls::{checked_trust_store, provider};

/// Names and lifetime of a new authority.
pub struct AuthorityRequest {
    /// Default: `Consul Agent CA` with the serial number.
    pub common_name: Option<String>,
    pub uri: Option<String>,
    /// The only DNS domains for which the authority may sign certificates. If this is empty, it may sign for all.
    pub permitted_domains: Vec<String>,
    pub days: u32,
}

/// Names and lifetime of a new certificate.
pub struct CertificateRequest {
    pub common_name: String,
    pub dns_names: Vec<String>,
    pub addresses: Vec<IpAddr>,
    pub extended_usages: Vec<ExtendedKeyUsagePurpose>,
    pub days: u32,
}

/// A certificate and its private key, as PEM.
pub struct Issued {
    pub certificate: String,
    pub key: String,
}

/// A certificate authority that can sign certificates.
pub struct Authority {
    certificate: CertificateDer<'static>,
    issuer: Issuer,
}

const DAY_SECS: i64 = 24 * 60 * 60;

/// Creates an authority that signs its own certificate.
pub fn create_authority(request: AuthorityRequest, now: UnixTime) -> Result<Issued, String> {
    let serial = random_serial();
    let name = request.common_name.unwrap_or_else(|| format!("Consul Agent CA {serial}"));
    let key = new_key()?;
    let mut params = params(&name, serial, &key, request.days, now)?;
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.key_usages =
        vec![KeyUsagePurpose::DigitalSignature, KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    if let Some(uri) = request.uri {
        params.subject_alt_names.push(SanType::URI(ia5(uri)?));
    }
    let permitted_subtrees: Vec<_> =
        request.permitted_domains.into_iter().map(GeneralSubtree::DnsName).collect();
    params.name_constraints = (!permitted_subtrees.is_empty())
        .then_some(NameConstraints { permitted_subtrees, excluded_subtrees: Vec::new() });
    let certificate = params.self_signed(&key).map_err(|error| error.to_string())?;
    Ok(Issued { certificate: certificate.pem(), key: key_pem(&key)? })
}

impl Authority {
    /// Reads the certificate and the private key of an authority from PEM.
    pub fn parse(certificate: &[u8], key: &[u8]) -> Result<Authority, String> {
        let certificate = CertificateDer::from_pem_slice(certificate).map_err(
            |_| "the CA file contains no certificate; expected a file from `lictor tls ca create`",
        )?;
        let key = PrivateKeyDer::from_pem_slice(key).map_err(
            |_| "the CA key file contains no private key; expected a file from `lictor tls ca create`",
        )?;
        let key = AuthorityKey::load(key)?;
        if !key.belongs_to(&parse(&certificate)?) {
            return Err("x509: provided PrivateKey doesn't match parent's PublicKey".into());
        }
        let issuer = Issuer::new(&parse(&certificate)?, key);
        Ok(Authority { issuer, certificate })
    }

    /// Creates a key and a certificate for it.
    pub fn issue(&self, request: CertificateRequest, now: UnixTime) -> Result<Issued, String> {
        let key = new_key()?;
        let mut params = params(&request.common_name, random_serial(), &key, request.days, now)?;
        params.is_ca = IsCa::ExplicitNoCa;
        params.use_authority_key_identifier_extension = true;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature, KeyUsagePurpose::KeyEncipherment];
        params.extended_key_usages = request.extended_usages;
        for name in request.dns_names {
            params.subject_alt_names.push(SanType::DnsName(ia5(name)?));
        }
        params.subject_alt_names.extend(request.addresses.into_iter().map(SanType::IpAddress));
        Ok(Issued { certificate: self.sign(&params, &key, None, now)?, key: key_pem(&key)? })
    }

    /// Signs a copy of a certificate with the same key, names and extensions and a new lifetime. `None` keeps the
    /// number of days for which the old certificate was valid.
    pub fn renew(&self, certificate: &[u8], days: Option<u32>, now: UnixTime) -> Result<String, String> {
        let old =
            CertificateDer::from_pem_slice(certificate).map_err(|_| "the file contains no certificate")?;
        let old = parse(&old)?;
        let authority = parse(&self.certificate)?;
        if old.issuer().as_raw() != authority.subject().as_raw() {
            return Err(format!("another authority has issued this certificate: {}", old.issuer()));
        }
        if !is_signed_by(&old, &authority) {
            return Err("the certificate is not signed with the key of this authority".into());
        }
        if old.is_ca() {
            return Err("this is the certificate of an authority".into());
        }
        let lifetime = old.validity().not_after.timestamp() - old.validity().not_before.timestamp();
        let days = days.unwrap_or_else(|| u32::try_from(lifetime / DAY_SECS).unwrap_or(0).max(1));
        let key = SubjectPublicKeyInfo::from_der(old.public_key().raw).map_err(|error| error.to_string())?;
        let mut params = params("", random_serial(), &key, days, now)?;
        params.use_authority_key_identifier_extension = true;
        for extension in old.extensions() {
            if extension.oid == OID_X509_EXT_AUTHORITY_KEY_IDENTIFIER {
                continue;
            }
            let oid: Vec<u64> = extension.oid.iter().ok_or("an extension is invalid")?.collect();
            let mut copy = CustomExtension::from_oid_content(&oid, extension.value.to_vec());
            copy.set_criticality(extension.critical);
            params.custom_extensions.push(copy);
        }
        self.sign(&params, &key, Some(old.subject().as_raw()), now)
    }

    /// Signs a certificate, and checks that clients who trust this authority accept it. Returns it as PEM.
    fn sign(
        &self,
        params: &CertificateParams,
        key: &impl PublicKeyData,
        subject: Option<&[u8]>,
        now: UnixTime,
    ) -> Result<String, String> {
        // The verifier does not check the dates of the authority.
        let expiry = parse(&self.certificate)?.validity().not_after;
        if expiry.timestamp() < i64::try_from(now.as_secs()).unwrap_or(i64::MAX) {
            return Err(format!("the certificate authority expired on {expiry}"));
        }
        let certificate = CertificateDer::from(self.issuer.sign(params, key, subject)?);
        match self.verify(&certificate, now) {
            Ok(()) => Ok(pem("CERTIFICATE", &certificate)),
            Err(Error::InvalidCertificate(
                CertificateError::Expired
                | CertificateError::ExpiredContext { .. }
                | CertificateError::NotValidYetContext { .. },
            )) => {
                let text = "x509: certificate has expired or is not yet valid";
                Err(format!("{text}: this is about the new certificate or that of its authority"))
            }
            Err(error) => Err(match self.forbidden_name(&certificate)? {
                Some(name) => format!(
                    "x509: a root or intermediate certificate is not authorized to sign for this name: DNS name {name:?} is not permitted by any constraint"
                ),
                None => error.to_string(),
            }),
        }
    }

    fn verify(&self, certificate: &CertificateDer, now: UnixTime) -> Result<(), Error> {
        let roots = checked_trust_store([self.certificate.clone()])?;
        let verifier = WebPkiServerVerifier::builder_with_provider(roots.into(), provider())
            .build()
            .map_err(|error| Error::General(error.to_string()))?;
        // The verifier also checks the server's name, so pass one from the certificate.
        let parsed = parse(certificate).map_err(Error::General)?;
        let name = dns_names(&parsed).find_map(|name| ServerName::try_from(name.to_string()).ok());
        let name = name.ok_or_else(|| Error::General("the certificate has no valid DNS name".into()))?;
        verifier.verify_server_cert(certificate, &[], &name, &[], now).map(drop)
    }

    /// Returns the first DNS name that the authority's name constraints do not permit.
    fn forbidden_name(&self, certificate: &CertificateDer) -> Result<Option<String>, String> {
        let (authority, certificate) = (parse(&self.certificate)?, parse(certificate)?);
        let constraints = authority.name_constraints().ok().flatten().map(|extension| extension.value);
        let Some(permitted) = constraints.and_then(|constraints| constraints.permitted_subtrees.as_ref())
        else {
            return Ok(None);
        };
        let is_permitted = |name: &str| {
            permitted.iter().any(|subtree| match subtree.base {
                GeneralName::DNSName(domain) => {
                    name.strip_suffix(domain).is_some_and(|rest| rest.is_empty() || rest.ends_with('.'))
                }
                _ => false,
            })
        };
        Ok(dns_names(&certificate).find(|name| !is_permitted(name)).map(str::to_string))
    }
}

/// Returns what all new certificates have in common.
fn params(
    common_name: &str,
    serial: u128,
    key: &impl PublicKeyData,
    days: u32,
    now: UnixTime,
) -> Result<CertificateParams, String> {
    let start = i64::try_from(now.as_secs()).unwrap_or(i64::MAX / 2) - CLOCK_DIFFERENCE_SECS;
    let time = |secs| ASN1Time::from_timestamp(secs).map_err(|_| format!("{days} days are too many"));
    let mut params = CertificateParams::default();
    params.not_before = time(start)?.to_datetime();
    params.not_after = time(start + i64::from(days) * DAY_SECS)?.to_datetime();
    params.serial_number = Some(serial.to_be_bytes().to_vec().into());
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, common_name);
    params.key_identifier_method = KeyIdMethod::PreSpecified(key_id(key));
    Ok(params)
}

/// Returns whether the key of the authority has signed the certificate. The dates of both are ignored, because expired
/// certificates can be renewed.
fn is_signed_by(certificate: &X509Certificate, authority: &X509Certificate) -> bool {
    let key = &authority.public_key().subject_public_key.data;
    let (message, signature) = (certificate.tbs_certificate.as_ref(), &certificate.signature_value.data);
    let algorithms = provider().signature_verification_algorithms.all;
    algorithms.iter().any(|algorithm| algorithm.verify_signature(key, message, signature).is_ok())
}

fn dns_names<'a>(certificate: &'a X509Certificate) -> impl Iterator<Item = &'a str> {
    let names = certificate.subject_alternative_name().ok().flatten();
    names.into_iter().flat_map(|names| &names.value.general_names).filter_map(|name| match name {
        GeneralName::DNSName(name) => Some(*name),
        _ => None,
    })
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn at_day(day: u64) -> UnixTime {
        UnixTime::since_unix_epoch(Duration::from_secs(1_800_000_000 + day * 86400))
    }

    /// Creates an authority that is valid for 100 days. All have the same name.
    fn authority() -> Authority {
        let common_name = Some("Root".into());
        let request = AuthorityRequest { common_name, uri: None, permitted_domains: Vec::new(), days: 100 };
        let Issued { certificate, key } = create_authority(request, at_day(0)).unwrap();
        Authority::parse(certificate.as_bytes(), key.as_bytes()).unwrap()
    }

    fn issue(authority: &Authority, now: UnixTime) -> Result<String, String> {
        let request = CertificateRequest {
            common_name: "web".into(),
            dns_names: vec!["web".into()],
            addresses: Vec::new(),
            extended_usages: Vec::new(),
            days: 10,
        };
        authority.issue(request, now).map(|issued| issued.certificate)
    }

    #[test]
    fn only_the_authority_that_signed_a_certificate_renews_it() {
        let (first, second) = (authority(), authority());
        let old = issue(&first, at_day(0)).unwrap();
        for day in [5, 50] {
            first.renew(old.as_bytes(), None, at_day(day)).unwrap();
            assert_eq!(
                second.renew(old.as_bytes(), None, at_day(day)).unwrap_err(),
                "the certificate is not signed with the key of this authority"
            );
        }
    }

    #[test]
    fn expired_authority_signs_nothing() {
        let authority = authority();
        let old = issue(&authority, at_day(99)).unwrap();
        let renewed = authority.renew(old.as_bytes(), None, at_day(101));
        for result in [issue(&authority, at_day(101)), renewed] {
            let error = result.unwrap_err();
            assert!(error.starts_with("the certificate authority expired on Apr 25 "), "{error}");
        }
    }
}
