//! Keys that sign a zone: their files, and their DNSKEY and DS records (RFC 4034, RFC 6605).

use std::fmt;

use base64::{Engine, prelude::BASE64_STANDARD};
use hickory_proto::{
    dnssec::{
        Algorithm, DigestType, PublicKeyBuf, SigningKey, TBS,
        crypto::EcdsaSigningKey,
        rdata::{DNSKEY, DS},
    },
    rr::Name,
    serialize::binary::{BinDecodable, BinEncodable},
};
use rustls::pki_types::{PrivateKeyDer, SubjectPublicKeyInfoDer, pem::PemObject};

use crate::protocol::wire::name_of;

/// The key that signs responses, and the keys in the zone's DNSKEY record set.
pub struct ZoneKeys {
    private: PrivateKey,
    /// Data of the DNSKEY records, without duplicates. The first one is that of the signing key.
    records: Vec<Vec<u8>>,
    tag: u16,
}

/// A private ECDSA key on the curve P-256.
pub struct PrivateKey {
    key: EcdsaSigningKey,
    public: PublicKey,
}

/// A public ECDSA key on the curve P-256: the two coordinates of its point.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PublicKey([u8; 64]);

/// Why a key cannot be used. No message contains a part of the key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum KeyError {
    #[error("the file contains no private key; expected the .pem file from `lictor dns key create`")]
    NoPrivateKey,
    #[error("the file contains no key; expected a file from `lictor dns key create`")]
    NoKey,
    #[error(
        "the key has another algorithm or format; expected an ECDSA P-256 key in PKCS #8, as from `lictor dns key create`"
    )]
    Unsupported,
    #[error("the system provides no random numbers")]
    NoRandomNumbers,
}

pub const ALGORITHM: Algorithm = Algorithm::ECDSAP256SHA256;
pub const SIGNATURE_BYTES: usize = 64;
/// What precedes the coordinates of a P-256 key in a `SubjectPublicKeyInfo` (RFC 5480).
const PUBLIC_KEY_PREFIX: &[u8] = b"\x30\x59\x30\x13\x06\x07\x2a\x86\x48\xce\x3d\x02\x01\
                                   \x06\x08\x2a\x86\x48\xce\x3d\x03\x01\x07\x03\x42\x00\x04";

impl ZoneKeys {
    /// `published` are further keys that validators must accept, for example during a rollover.
    pub fn new(private: PrivateKey, published: &[PublicKey]) -> ZoneKeys {
        let mut records = Vec::new();
        for key in [&private.public].into_iter().chain(published) {
            let record = key.dnskey().to_bytes().expect("a DNSKEY record is short");
            if !records.contains(&record) {
                records.push(record);
            }
        }
        ZoneKeys { tag: private.public.tag(), private, records }
    }

    /// Returns the data of the DNSKEY records.
    pub(crate) fn records(&self) -> &[Vec<u8>] {
        &self.records
    }

    /// Returns the public part of the signing key.
    pub(crate) fn signing_key(&self) -> &PublicKey {
        &self.private.public
    }

    /// Returns the key tag of the signing key.
    pub(crate) fn tag(&self) -> u16 {
        self.tag
    }

    /// Returns the signature of some data. `None` if the system provides no random numbers.
    pub(crate) fn sign(&self, data: &[u8]) -> Option<Vec<u8>> {
        self.private.key.sign(&TBS::from(data)).ok()
    }
}

impl PartialEq for ZoneKeys {
    fn eq(&self, other: &ZoneKeys) -> bool {
        self.records == other.records
    }
}

/// Shows only key tags, so that no log can contain the private key.
impl fmt::Debug for ZoneKeys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let tags: Vec<u16> = self.records.iter().map(|it| DNSKEY::calculate_key_tag_internal(it)).collect();
        write!(f, "ZoneKeys({tags:?})")
    }
}

impl PrivateKey {
    /// Returns the PEM text of a new key.
    ///
    /// # Errors
    /// If the system provides no random numbers.
    pub fn generate_pem() -> Result<String, KeyError> {
        let key = EcdsaSigningKey::generate_pkcs8(ALGORITHM).map_err(|_| KeyError::NoRandomNumbers)?;
        Ok(pem("PRIVATE KEY", key.secret_pkcs8_der()))
    }

    /// Reads the first private key of a PEM file.
    ///
    /// # Errors
    /// If there is none, or if it is of another kind.
    pub fn parse(pem: &[u8]) -> Result<PrivateKey, KeyError> {
        let der = PrivateKeyDer::from_pem_slice(pem).map_err(|_| KeyError::NoPrivateKey)?;
        let key = EcdsaSigningKey::from_key_der(&der, ALGORITHM).map_err(|_| KeyError::Unsupported)?;
        let public = key.to_public_key().ok().and_then(|public| public.into_inner().try_into().ok());
        Ok(PrivateKey { key, public: PublicKey(public.ok_or(KeyError::Unsupported)?) })
    }

    pub fn public(&self) -> PublicKey {
        self.public
    }
}

impl PublicKey {
    /// Reads a PEM file with a public or a private key.
    ///
    /// # Errors
    /// If there is no key, or if it is of another kind.
    pub fn parse(pem: &[u8]) -> Result<PublicKey, KeyError> {
        let Ok(der) = SubjectPublicKeyInfoDer::from_pem_slice(pem) else {
            return match PrivateKey::parse(pem) {
                Err(KeyError::NoPrivateKey) => Err(KeyError::NoKey),
                result => result.map(|key| key.public),
            };
        };
        let point = der.strip_prefix(PUBLIC_KEY_PREFIX).and_then(|point| point.try_into().ok());
        point.map(PublicKey).ok_or(KeyError::Unsupported)
    }

    pub fn pem(&self) -> String {
        pem("PUBLIC KEY", &[PUBLIC_KEY_PREFIX, &self.0].concat())
    }

    /// Returns the number by which signatures and DS records refer to the key (RFC 4034 Appendix B).
    pub(crate) fn tag(&self) -> u16 {
        self.dnskey().calculate_key_tag().expect("a DNSKEY record is short")
    }

    /// Returns the DS record for the parent of a zone, as a line of a zone file. `None` if `zone` is not a host name.
    pub fn ds_record(&self, zone: &str) -> Option<String> {
        let zone = zone.strip_suffix('.').unwrap_or(zone).to_ascii_lowercase();
        let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_' | b'.');
        let labels = name_of(&format!("{zone}.")).filter(|_| zone.bytes().all(is_plain))?;
        let name = Name::from_bytes(&[&labels[..], &[0]].concat()).ok()?;
        let digest = self.dnskey().to_digest(&name, DigestType::SHA256).ok()?;
        let ds = DS::new(self.tag(), ALGORITHM, DigestType::SHA256, digest.as_ref().to_vec());
        Some(format!("{zone}. IN DS {ds}"))
    }

    pub(crate) fn bytes(&self) -> &[u8] {
        &self.0
    }

    /// Returns the record of a key with the flags 257, which signs all record sets.
    fn dnskey(&self) -> DNSKEY {
        DNSKEY::new(true, true, false, PublicKeyBuf::new(self.0.to_vec(), ALGORITHM))
    }
}

fn pem(label: &str, der: &[u8]) -> String {
    // 48 bytes give a line of 64 characters.
    let lines: Vec<String> = der.chunks(48).map(|line| BASE64_STANDARD.encode(line)).collect();
    format!("-----BEGIN {label}-----\n{}\n-----END {label}-----\n", lines.join("\n"))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The key and the record are those of RFC 6605 §6.1.
    #[test]
    fn ds_record_is_that_of_the_rfc() {
        let point =
            "GojIhhXUN/u4v54ZQqGSnyhWJwaubCvTmeexv7bR6edbkrSqQpF64cYbcB7wNcP+e+MAnLr+Wi9xMWyQLc8NAA==";
        let key = PublicKey(BASE64_STANDARD.decode(point).unwrap().try_into().unwrap());
        let ds =
            "example.net. IN DS 55648 13 2 B4C8C1FE2E7477127B27115656AD6256F424625BF5C1E2770CE6D6E37DF61D17";
        assert_eq!(key.ds_record("Example.NET").unwrap(), ds);
        assert_eq!(key.ds_record("example.net.").unwrap(), ds);
        for zone in ["", ".", "a..b", "a..", "a b", "a;b", &"a".repeat(64)] {
            assert_eq!(key.ds_record(zone), None, "{zone:?}");
        }
    }

    #[test]
    fn both_files_of_a_key_give_the_same_public_key() {
        let text = PrivateKey::generate_pem().unwrap();
        let public = PrivateKey::parse(text.as_bytes()).unwrap().public();
        assert_eq!(PublicKey::parse(text.as_bytes()), Ok(public));
        assert_eq!(PublicKey::parse(public.pem().as_bytes()), Ok(public));
        assert_eq!(PrivateKey::parse(public.pem().as_bytes()).err(), Some(KeyError::NoPrivateKey));
        assert_eq!(PublicKey::parse(b"key"), Err(KeyError::NoKey));
        for label in ["PUBLIC KEY", "PRIVATE KEY", "EC PRIVATE KEY"] {
            assert_eq!(PublicKey::parse(pem(label, &[0x30; 91]).as_bytes()), Err(KeyError::Unsupported));
        }
        let keys = ZoneKeys::new(PrivateKey::parse(text.as_bytes()).unwrap(), &[public]);
        assert_eq!(format!("{keys:?}"), format!("ZoneKeys([{}])", public.tag()));
    }
}
