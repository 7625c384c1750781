//! An identity provider for tests of logins with JWTs.

use std::time::SystemTime;

use base64::{Engine, prelude::BASE64_URL_SAFE_NO_PAD};
use rcgen::{KeyPair, PKCS_ECDSA_P256_SHA256, PublicKeyData};
use ring::{
    rand::SystemRandom,
    signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair},
};
use serde_json::{Value, json};

pub struct Issuer(KeyPair);

impl Issuer {
    pub fn new() -> Issuer {
        Issuer(KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).unwrap())
    }

    pub fn public_key_pem(&self) -> String {
        self.0.public_key_pem()
    }

    /// Returns the public key as a JSON Web Key Set.
    pub fn key_set(&self) -> Value {
        let (x, y) = self.0.der_bytes()[1..].split_at(32);
        json!({ "keys": [{ "kty": "EC", "crv": "P-256", "x": encode(x), "y": encode(y), "kid": "1" }] })
    }

    /// Returns a JWT for the issuer `iss` and the audience `aud`, which is valid now. `claims` override these.
    pub fn sign(&self, claims: &Value) -> String {
        let mut all = json!({ "iss": "iss", "aud": "aud", "iat": now_secs() });
        all.as_object_mut().unwrap().extend(claims.as_object().unwrap().clone());
        let random = SystemRandom::new();
        let key = self.0.serialized_der();
        let key = EcdsaKeyPair::from_pkcs8(&ECDSA_P256_SHA256_FIXED_SIGNING, key, &random).unwrap();
        let head = encode(br#"{"alg":"ES256","kid":"1"}"#);
        let message = format!("{head}.{}", encode(all.to_string().as_bytes()));
        let signature = key.sign(&random, message.as_bytes()).unwrap();
        format!("{message}.{}", encode(signature.as_ref()))
    }
}

fn encode(bytes: &[u8]) -> String {
    BASE64_URL_SAFE_NO_PAD.encode(bytes)
}

fn now_secs() -> u64 {
    super::system::wall_clock().duration_since(SystemTime::UNIX_EPOCH).unwrap().as_secs()
}
