//! Verifies the signatures of JWTs with public keys. `jsonwebtoken` reads the JWTs, and `ring` checks the signatures.

use base64::{Engine, prelude::BASE64_URL_SAFE_NO_PAD};
use jsonwebtoken::{
    Algorithm, AlgorithmFamily, DecodingKey, DecodingKeyKind, Header, Validation,
    crypto::{CryptoProvider, JwtVerifier, KeyUtils},
    decode, decode_header,
    errors::{ErrorKind, new_error},
    signature::{self, Verifier},
};
use ring::signature::{
    ECDSA_P256_SHA256_FIXED, ECDSA_P384_SHA384_FIXED, RSA_PKCS1_2048_8192_SHA256, RSA_PKCS1_2048_8192_SHA384,
    RSA_PKCS1_2048_8192_SHA512, RSA_PSS_2048_8192_SHA256, RSA_PSS_2048_8192_SHA384, RSA_PSS_2048_8192_SHA512,
    RsaParameters, RsaPublicKeyComponents, UnparsedPublicKey, VerificationAlgorithm,
};
use serde_json::Value;
use x509_parser::{pem::parse_x509_pem, prelude::FromDer, public_key::PublicKey, x509::SubjectPublicKeyInfo};

/// A public key of an identity provider.
#[derive(Clone, Debug)]
pub struct Key {
    /// ID that the header of a JWT may name.
    id: Option<String>,
    key: DecodingKey,
}

/// Why a JWT is not accepted.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum VerifyError {
    #[error("no known key successfully validated the token signature")]
    UnknownKey,
    /// The JWT is malformed, or its claims are wrong.
    #[error("{0}")]
    Token(String),
    /// The keys of the identity provider are not available.
    #[error("{0}")]
    Keys(String),
}

/// The cryptography that `jsonwebtoken` uses. It can only verify signatures.
static PROVIDER: CryptoProvider = CryptoProvider {
    signer_factory: |_, _| Err(new_error(ErrorKind::UnsupportedAlgorithm)),
    verifier_factory: |algorithm, key| {
        Ok(Box::new(RingVerifier { algorithm: *algorithm, key: key.kind().clone() }))
    },
    key_utils: KeyUtils::new_unimplemented(),
};

struct RingVerifier {
    algorithm: Algorithm,
    key: DecodingKeyKind,
}

impl JwtVerifier for RingVerifier {
    fn algorithm(&self) -> Algorithm {
        self.algorithm
    }
}

impl Verifier<Vec<u8>> for RingVerifier {
    fn verify(&self, message: &[u8], signature: &Vec<u8>) -> Result<(), signature::Error> {
        let rsa: Option<&RsaParameters> = match self.algorithm {
            Algorithm::RS256 => Some(&RSA_PKCS1_2048_8192_SHA256),
            Algorithm::RS384 => Some(&RSA_PKCS1_2048_8192_SHA384),
            Algorithm::RS512 => Some(&RSA_PKCS1_2048_8192_SHA512),
            Algorithm::PS256 => Some(&RSA_PSS_2048_8192_SHA256),
            Algorithm::PS384 => Some(&RSA_PSS_2048_8192_SHA384),
            Algorithm::PS512 => Some(&RSA_PSS_2048_8192_SHA512),
            _ => None,
        };
        let verified = match (&self.key, rsa, self.algorithm) {
            (DecodingKeyKind::RsaModulusExponent { n, e }, Some(algorithm), _) => {
                RsaPublicKeyComponents { n, e }.verify(algorithm, message, signature)
            }
            (DecodingKeyKind::SecretOrDer(key), rsa, algorithm) => {
                let algorithm: &dyn VerificationAlgorithm = match (rsa, algorithm) {
                    (Some(algorithm), _) => algorithm,
                    (None, Algorithm::ES256) => &ECDSA_P256_SHA256_FIXED,
                    (None, Algorithm::ES384) => &ECDSA_P384_SHA384_FIXED,
                    _ => return Err(signature::Error::new()),
                };
                UnparsedPublicKey::new(algorithm, key).verify(message, signature)
            }
            _ => return Err(signature::Error::new()),
        };
        verified.map_err(|_| signature::Error::new())
    }
}

/// Returns the algorithm with this name, if clients may log in with it.
pub fn algorithm(name: &str) -> Option<Algorithm> {
    let algorithm: Algorithm = name.parse().ok()?;
    matches!(algorithm.family(), AlgorithmFamily::Rsa | AlgorithmFamily::Ec).then_some(algorithm)
}

/// Reads public keys and certificates in PEM.
///
/// # Errors
/// Returns why the first invalid key is invalid.
pub fn of_pem(keys: &[String]) -> Result<Vec<Key>, String> {
    let invalid = |fault: &str| format!("error parsing public key: {fault}");
    let read = |text: &String| {
        let (_, pem) = parse_x509_pem(text.as_bytes())
            .map_err(|_| invalid("data does not contain any valid PEM block"))?;
        let certificate;
        let info = match &*pem.label {
            "CERTIFICATE" => {
                certificate = pem.parse_x509().map_err(|error| invalid(&error.to_string()))?;
                certificate.public_key().clone()
            }
            _ => {
                SubjectPublicKeyInfo::from_der(&pem.contents).map_err(|error| invalid(&error.to_string()))?.1
            }
        };
        let bytes = &info.subject_public_key.data;
        let key = match info.parsed() {
            Ok(PublicKey::RSA(_)) => DecodingKey::from_rsa_der(bytes),
            Ok(PublicKey::EC(_)) => DecodingKey::from_ec_der(bytes),
            _ => return Err(invalid("expected an RSA or ECDSA key")),
        };
        Ok(Key { id: None, key })
    };
    keys.iter().map(read).collect()
}

/// Reads a JSON Web Key Set. Invalid keys, and those of other kinds than RSA and ECDSA, are ignored (RFC 7517, section 5).
///
/// # Errors
/// If this is no key set.
pub fn of_key_set(json: &[u8]) -> Result<Vec<Key>, String> {
    let set: Value = serde_json::from_slice(json).map_err(|error| format!("invalid key set: {error}"))?;
    let keys = set["keys"].as_array().ok_or("invalid key set: expected an object with the list \"keys\"")?;
    Ok(keys.iter().filter_map(of_web_key).collect())
}

/// Reads one key of a set. Some providers write its numbers with leading zeros, or with the padding of base64.
fn of_web_key(key: &Value) -> Option<Key> {
    let number = |name: &str| -> Option<Vec<u8>> {
        let bytes = BASE64_URL_SAFE_NO_PAD.decode(key[name].as_str()?.trim_end_matches('=')).ok()?;
        Some(bytes.into_iter().skip_while(|byte| *byte == 0).collect())
    };
    let point = |coordinate_bytes: usize| {
        // 4 marks a point that is not compressed.
        let mut point = vec![4];
        for coordinate in [number("x")?, number("y")?] {
            point.resize(point.len() + coordinate_bytes.checked_sub(coordinate.len())?, 0);
            point.extend(coordinate);
        }
        Some(DecodingKey::from_ec_der(&point))
    };
    let decoding = match (key["kty"].as_str()?, key["crv"].as_str()) {
        ("RSA", _) => DecodingKey::from_rsa_raw_components(&number("n")?, &number("e")?),
        ("EC", Some("P-256")) => point(32)?,
        ("EC", Some("P-384")) => point(48)?,
        _ => return None,
    };
    Some(Key { id: key["kid"].as_str().map(String::from), key: decoding })
}

/// Parses the header of a JWT.
///
/// # Errors
/// If the text is not a JWT, or if its algorithm is unknown.
pub fn check_header(token: &str) -> Result<Header, String> {
    decode_header(token).map_err(|error| format!("error parsing token: {error}"))
}

/// Verifies the signature of a JWT, and returns its claims. `algorithms` contains the names of the permitted
/// algorithms. If it is empty, all that suit a key are permitted.
///
/// # Errors
/// Returns Consul's text.
pub fn verify(token: &str, keys: &[Key], algorithms: &[String]) -> Result<Value, VerifyError> {
    // Another call may have installed it already.
    let _installed = PROVIDER.install_default();
    let header = check_header(token).map_err(VerifyError::Token)?;
    let is_permitted = algorithms.is_empty()
        || algorithms.iter().filter_map(|name| algorithm(name)).any(|permitted| permitted == header.alg);
    if !is_permitted {
        return Err(VerifyError::Token(format!(
            "error parsing token: the algorithm {:?} is not permitted",
            header.alg
        )));
    }
    let mut validation = Validation::new(header.alg);
    // The auth method has its own rules for the claims.
    validation.required_spec_claims.clear();
    (validation.validate_exp, validation.validate_aud) = (false, false);
    let is_named = |key: &&Key| match (&key.id, &header.kid) {
        (Some(id), Some(named)) => id == named,
        _ => true,
    };
    let suitable =
        keys.iter().filter(is_named).filter(|key| key.key.family().algorithms().contains(&header.alg));
    let mut fault = VerifyError::UnknownKey;
    for key in suitable {
        match decode::<Value>(token, &key.key, &validation) {
            Ok(data) => return Ok(data.claims),
            Err(error) if *error.kind() == ErrorKind::InvalidSignature => {}
            Err(error) => fault = VerifyError::Token(format!("error parsing token: {error}")),
        }
    }
    Err(fault)
}
