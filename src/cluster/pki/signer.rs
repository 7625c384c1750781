//! Signs the certificates of the service mesh: roots, bridges between roots, intermediates and leaves. All times are
//! in seconds since 1970.

use std::time::Duration;

use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    KeyIdMethod, KeyUsagePurpose, PublicKeyData, SanType,
};
use rustls::{
    pki_types::{CertificateDer, UnixTime, pem::PemObject},
    server::WebPkiClientVerifier,
};
use x509_parser::{certificate::X509Certificate, prelude::ASN1Time, public_key::PublicKey};

use super::{
    issuer::Issuer,
    key::{AuthorityKey, key_id, pem},
    request::{IntermediateRequest, LeafRequest, alternative_names, create_request},
    spiffe::SpiffeId,
    x509::{CLOCK_DIFFERENCE_SECS, CertificateInfo, first_certificate, hex, ia5, parse, random_serial},
};
use lictor_catalog::KeyKind;
use lictor_io::net::tls::{provider, trust_store};

/// A root or an intermediate with its private key.
pub struct Signer {
    /// The certificate as PEM, without any other text.
    pub certificate: String,
    pub info: CertificateInfo,
    pub key_kind: KeyKind,
    /// Number of authorities that may follow this one in a chain. `None` if there is no limit.
    pub depth_max: Option<u32>,
    issuer: Issuer,
}

/// Returns whether a private key belongs to a certificate. Both are PEM.
pub(crate) fn is_key_of(key: &str, certificate: &str) -> Result<bool, String> {
    Ok(AuthorityKey::parse(key)?.belongs_to(&parse(&first_certificate(certificate)?)?))
}

impl Signer {
    /// Reads a certificate and its private key from PEM.
    pub fn parse(certificate: &str, key: &str) -> Result<Signer, String> {
        let (der, key) = (first_certificate(certificate)?, AuthorityKey::parse(key)?);
        let parsed = parse(&der)?;
        if !key.belongs_to(&parsed) {
            return Err("the private key does not belong to the certificate".into());
        }
        let may_sign = parsed.key_usage().is_ok_and(|usage| usage.is_none_or(|it| it.value.key_cert_sign()));
        if !parsed.is_ca() || !may_sign {
            return Err(
                "the certificate is not that of an authority; expected CA:TRUE and keyCertSign".into()
            );
        }
        if parsed.subject().iter_attributes().next().is_none() {
            return Err("the certificate has no subject; expected one or more attributes".into());
        }
        Ok(Signer {
            certificate: pem("CERTIFICATE", &der),
            info: CertificateInfo::from_der(&der)?,
            key_kind: key_kind(&parsed)?,
            depth_max: parsed.basic_constraints().ok().flatten().and_then(|it| it.value.path_len_constraint),
            issuer: Issuer::new(&parsed, key),
        })
    }

    /// Creates a root for a private key in PEM.
    pub fn create_root(key: &str, trust_domain: &str, now: i64, end: i64) -> Result<Signer, String> {
        let own = AuthorityKey::parse(key)?;
        let mut params = authority_params(key_id(&own), trust_domain, now, end)?;
        params.distinguished_name = new_subject("pri", trust_domain)?;
        // A JSON number with more than 53 bits loses digits in many clients.
        params.serial_number = Some(((random_serial() >> 76) as u64 + 1).into());
        Signer::parse(&params.self_signed(&own).map_err(|error| error.to_string())?.pem(), key)
    }

    /// Returns the identifier of the key, as the certificates that it signs have it.
    pub fn key_id(&self) -> String {
        hex(&self.issuer.key_id)
    }

    /// Signs the name and the key of a new root. With this bridge, peers that trust only this root accept the
    /// certificates of the new one.
    pub fn sign_bridge(
        &self,
        new: &Signer,
        trust_domain: &str,
        now: i64,
        end: i64,
    ) -> Result<String, String> {
        let mut params = authority_params(new.issuer.key_id.clone(), trust_domain, now, end)?;
        // This name is replaced. Without one, rcgen would mark the alternative names as critical.
        params.distinguished_name = new_subject("pri", trust_domain)?;
        Ok(pem("CERTIFICATE", &self.issuer.sign(&params, &new.issuer.key, Some(&new.issuer.name))?))
    }

    /// Signs an authority that can sign only leaves. It ends no later than this certificate.
    pub fn sign_intermediate(
        &self,
        IntermediateRequest(key): &IntermediateRequest,
        trust_domain: &str,
        now: i64,
        life_secs: i64,
    ) -> Result<String, String> {
        let mut params = authority_params(key_id(key), trust_domain, now, self.end(now, life_secs)?)?;
        params.distinguished_name = new_subject("sec", trust_domain)?;
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        self.sign(&params, key)
    }

    /// Signs a request that [`LeafRequest::admit`] has accepted. The leaf ends no later than this certificate.
    pub fn sign_leaf(&self, request: &LeafRequest, now: i64, life_secs: i64) -> Result<String, String> {
        use KeyUsagePurpose::{DataEncipherment, DigitalSignature, KeyAgreement, KeyEncipherment};
        let mut params = params(key_id(&request.key), now, self.end(now, life_secs)?)?;
        params.subject_alt_names = alternative_names(&request.id, &request.dns_names, &request.addresses)?;
        params.is_ca = IsCa::ExplicitNoCa;
        params.key_usages = vec![DigitalSignature, KeyEncipherment, DataEncipherment, KeyAgreement];
        params.extended_key_usages =
            vec![ExtendedKeyUsagePurpose::ClientAuth, ExtendedKeyUsagePurpose::ServerAuth];
        self.sign(&params, &request.key)
    }

    /// Signs a leaf as a test, and checks that a peer accepts it. The peer trusts only `root`, and receives the
    /// certificates in `chain` after the leaf.
    pub fn verify(&self, chain: &str, root: &str, trust_domain: &str, now: i64) -> Result<(), String> {
        if self.info.not_before > now {
            return Err("the certificate of the authority is not valid yet; check the clocks".into());
        }
        let id = SpiffeId::Service {
            trust_domain: trust_domain.into(),
            datacenter: "test".into(),
            name: "test".into(),
        };
        let request = LeafRequest::parse(&create_request(&id, &[], &[])?.request)?;
        verify_chain(&(self.sign_leaf(&request, now, 2 * CLOCK_DIFFERENCE_SECS)? + chain), root, now)
            .map_err(|error| format!("peers would reject the certificates of this authority: {error}"))
    }

    fn sign(&self, params: &CertificateParams, key: &impl PublicKeyData) -> Result<String, String> {
        Ok(pem("CERTIFICATE", &self.issuer.sign(params, key, None)?))
    }

    /// Returns the end of a new certificate.
    fn end(&self, now: i64, life_secs: i64) -> Result<i64, String> {
        if self.info.not_after <= now {
            return Err(format!(
                "the certificate of the authority expired on {}",
                time(self.info.not_after)?
            ));
        }
        Ok((now - CLOCK_DIFFERENCE_SECS + life_secs).min(self.info.not_after))
    }
}

/// Verifies a leaf with the certificates after it, as a peer does that trusts these roots. Both are PEM.
pub(crate) fn verify_chain(chain: &str, roots: &str, now: i64) -> Result<(), String> {
    let read = |pem: &str| CertificateDer::pem_slice_iter(pem.as_bytes()).flatten().collect::<Vec<_>>();
    let chain = read(chain);
    let store = trust_store(read(roots));
    let verifier = WebPkiClientVerifier::builder_with_provider(store.into(), provider()).build();
    let verifier = verifier.map_err(|error| error.to_string())?;
    let (leaf, others) = chain.split_first().ok_or("the chain is empty")?;
    let now = UnixTime::since_unix_epoch(Duration::from_secs(now.unsigned_abs()));
    verifier.verify_client_cert(leaf, others, now).map(drop).map_err(|error| error.to_string())
}

/// Returns what all new certificates have in common. Serial numbers are random, so that signing writes nothing.
fn params(key_id: Vec<u8>, now: i64, end: i64) -> Result<CertificateParams, String> {
    let mut params = CertificateParams::default();
    params.not_before = time(now - CLOCK_DIFFERENCE_SECS)?.to_datetime();
    params.not_after = time(end)?.to_datetime();
    params.serial_number = Some(random_serial().to_be_bytes().to_vec().into());
    params.distinguished_name = DistinguishedName::new();
    params.key_identifier_method = KeyIdMethod::PreSpecified(key_id);
    params.use_authority_key_identifier_extension = true;
    Ok(params)
}

fn authority_params(
    key_id: Vec<u8>,
    trust_domain: &str,
    now: i64,
    end: i64,
) -> Result<CertificateParams, String> {
    let mut params = params(key_id, now, end)?;
    params.subject_alt_names = vec![SanType::URI(ia5(format!("spiffe://{trust_domain}"))?)];
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.key_usages =
        vec![KeyUsagePurpose::DigitalSignature, KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    Ok(params)
}

fn time(secs: i64) -> Result<ASN1Time, String> {
    ASN1Time::from_timestamp(secs).map_err(|_| format!("the time {secs} is out of range"))
}

/// Returns a unique name in Consul's form. `role` says whether the datacenter is the primary or a secondary one.
fn new_subject(role: &str, trust_domain: &str) -> Result<DistinguishedName, String> {
    let (unique, start) = (random_serial() as u32, trust_domain.get(..8).unwrap_or(trust_domain));
    let mut name = DistinguishedName::new();
    name.push(DnType::CommonName, format!("{role}-{unique:08x}.consul.ca.{start}.consul"));
    Ok(name)
}

fn key_kind(certificate: &X509Certificate) -> Result<KeyKind, String> {
    let kind = match certificate.public_key().parsed() {
        Ok(PublicKey::EC(point)) => point.key_size().try_into().ok().map(KeyKind::Ec),
        Ok(PublicKey::RSA(key)) => key.key_size().try_into().ok().map(KeyKind::Rsa),
        _ => None,
    };
    kind.ok_or_else(|| "the type of the key is not supported; expected EC or RSA".into())
}
