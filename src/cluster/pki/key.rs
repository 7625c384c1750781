//! Creates and reads private keys.

use std::{fmt::Write, io, sync::Arc};

use base64::{Engine, prelude::BASE64_STANDARD};
use rcgen::{KeyPair, PublicKeyData, SubjectPublicKeyInfo};
use ring::{
    digest,
    rand::{SecureRandom, SystemRandom},
};
use rsa::{
    pkcs8::EncodePrivateKey,
    rand_core::{TryCryptoRng, TryRng},
};
use rustls::{
    SignatureScheme,
    pki_types::{PrivateKeyDer, pem::PemObject},
    sign::SigningKey,
};
use x509_parser::certificate::X509Certificate;

use lictor_catalog::KeyKind;
use lictor_io::net::tls::provider;

/// Private key of an authority in any format that rustls can read.
pub struct AuthorityKey {
    key: Arc<dyn SigningKey>,
    public: SubjectPublicKeyInfo,
}

/// The random numbers of the operating system, in the form that the crate `rsa` needs.
struct Random(SystemRandom);

/// Creates a private key for an authority, as PEM. An RSA key can take several seconds.
pub(crate) fn create_key(kind: KeyKind) -> Result<String, String> {
    let algorithm = match kind {
        KeyKind::Ec(256) => &rcgen::PKCS_ECDSA_P256_SHA256,
        KeyKind::Ec(384) => &rcgen::PKCS_ECDSA_P384_SHA384,
        KeyKind::Ec(bits) => return Err(format!("EC keys with {bits} bits are not supported")),
        KeyKind::Rsa(bits) => {
            let key = rsa::PrivateKey::new(&mut Random(SystemRandom::new()), bits.into());
            let encoded = key.map_err(|error| error.to_string())?.to_pkcs8_der();
            return Ok(pem("PRIVATE KEY", encoded.map_err(|error| error.to_string())?.as_bytes()));
        }
    };
    Ok(KeyPair::generate_for(algorithm).map_err(|error| error.to_string())?.serialize_pem())
}

/// Checks that an authority can sign with a private key in PEM.
pub fn check_key(key: &str) -> Result<(), String> {
    AuthorityKey::parse(key).map(drop)
}

impl AuthorityKey {
    pub fn load(key: PrivateKeyDer<'static>) -> Result<AuthorityKey, String> {
        let key = provider().key_provider.load_private_key(key).map_err(|error| error.to_string())?;
        let public = key.public_key().ok_or("the type of the CA key is not supported")?;
        let public = SubjectPublicKeyInfo::from_der(&public).map_err(|error| error.to_string())?;
        Ok(AuthorityKey { key, public })
    }

    /// Reads a key from PEM. Errors contain no part of it.
    pub fn parse(key: &str) -> Result<AuthorityKey, String> {
        let key = PrivateKeyDer::from_pem_slice(key.as_bytes())
            .map_err(|_| "no PEM-encoded data found: expected a private key without a password")?;
        AuthorityKey::load(key).ok().filter(|key| key.algorithm() != &rcgen::PKCS_ED25519).ok_or_else(|| {
            "the private key is not supported; expected EC with 256 or 384 bits, or RSA with 2048, 3072 or 4096 bits".into()
        })
    }

    pub fn belongs_to(&self, certificate: &X509Certificate) -> bool {
        *certificate.public_key().raw == *self.subject_public_key_info()
    }
}

impl PublicKeyData for AuthorityKey {
    fn der_bytes(&self) -> &[u8] {
        self.public.der_bytes()
    }

    fn algorithm(&self) -> &'static rcgen::SignatureAlgorithm {
        self.public.algorithm()
    }
}

impl rcgen::SigningKey for AuthorityKey {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, rcgen::Error> {
        let algorithm = self.public.algorithm();
        let scheme = if algorithm == &rcgen::PKCS_ECDSA_P256_SHA256 {
            SignatureScheme::ECDSA_NISTP256_SHA256
        } else if algorithm == &rcgen::PKCS_ECDSA_P384_SHA384 {
            SignatureScheme::ECDSA_NISTP384_SHA384
        } else if algorithm == &rcgen::PKCS_ED25519 {
            SignatureScheme::ED25519
        } else {
            SignatureScheme::RSA_PKCS1_SHA256
        };
        let signer = self.key.choose_scheme(&[scheme]).ok_or(rcgen::Error::UnsupportedSignatureAlgorithm)?;
        signer.sign(message).map_err(|_| rcgen::Error::RemoteKeyError)
    }
}

impl TryRng for Random {
    type Error = io::Error;

    fn try_next_u32(&mut self) -> io::Result<u32> {
        self.try_next_u64().map(|number| number as u32)
    }

    fn try_next_u64(&mut self) -> io::Result<u64> {
        let mut bytes = [0; 8];
        self.try_fill_bytes(&mut bytes).map(|()| u64::from_le_bytes(bytes))
    }

    fn try_fill_bytes(&mut self, bytes: &mut [u8]) -> io::Result<()> {
        self.0.fill(bytes).map_err(|_| io::Error::other("the system returned no random numbers"))
    }
}

impl TryCryptoRng for Random {}

pub fn new_key() -> Result<KeyPair, String> {
    KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).map_err(|error| error.to_string())
}

/// Returns the subject key identifier for a public key.
pub fn key_id(key: &impl PublicKeyData) -> Vec<u8> {
    digest::digest(&digest::SHA256, key.der_bytes()).as_ref().to_vec()
}

/// Returns a key of [`new_key`] in the format of `EC PRIVATE KEY` (RFC 5915), which Consul writes, too.
pub fn key_pem(key: &KeyPair) -> Result<String, String> {
    const PKCS8_START: usize = 36;
    const SCALAR_BYTES: usize = 32;
    const VERSION_1: [u8; 5] = [0x02, 0x01, 0x01, 0x04, 0x20];
    const CURVE_P256: [u8; 12] = [0xa0, 0x0a, 0x06, 0x08, 0x2a, 0x86, 0x48, 0xce, 0x3d, 0x03, 0x01, 0x07];
    const PUBLIC_KEY: [u8; 5] = [0xa1, 0x44, 0x03, 0x42, 0x00];
    let pkcs8 = key.serialized_der();
    let scalar = pkcs8.get(PKCS8_START..PKCS8_START + SCALAR_BYTES).ok_or("the new key is invalid")?;
    let content = [&VERSION_1, scalar, &CURVE_P256, &PUBLIC_KEY, key.der_bytes()].concat();
    let length = u8::try_from(content.len()).map_err(|_| "the new key is invalid")?;
    Ok(pem("EC PRIVATE KEY", &[&[0x30, length], content.as_slice()].concat()))
}

pub fn pem(label: &str, der: &[u8]) -> String {
    let mut pem = format!("-----BEGIN {label}-----\n");
    for line in BASE64_STANDARD.encode(der).as_bytes().chunks(64) {
        let _infallible = writeln!(pem, "{}", String::from_utf8_lossy(line));
    }
    format!("{pem}-----END {label}-----\n")
}
