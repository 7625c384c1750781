//! Tests of the settings of auth methods, and of the checks of JWTs.

use std::time::Duration;

use base64::{Engine, prelude::BASE64_URL_SAFE_NO_PAD};
use rcgen::{KeyPair, PKCS_ECDSA_P256_SHA256, PublicKeyData};
use ring::{
    rand::SystemRandom,
    signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair},
};
use serde_json::{Value, json};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpListener,
};

use super::{keys::Key, *};
use lictor_catalog::filter::Filter;

/// Seconds since 1970.
const NOW: i64 = 1_800_000_000;

fn sign(key: &KeyPair, claims: &Value) -> String {
    let random = SystemRandom::new();
    let signer =
        EcdsaKeyPair::from_pkcs8(&ECDSA_P256_SHA256_FIXED_SIGNING, key.serialized_der(), &random).unwrap();
    let encode = |value: &[u8]| BASE64_URL_SAFE_NO_PAD.encode(value);
    let head = encode(json!({ "alg": "ES256" }).to_string().as_bytes());
    let message = format!("{head}.{}", encode(claims.to_string().as_bytes()));
    let signature = signer.sign(&random, message.as_bytes()).unwrap();
    format!("{message}.{}", encode(signature.as_ref()))
}

fn config(key: &KeyPair, more: &Value) -> JwtConfig {
    let mut config = json!({ "JWTValidationPubKeys": [key.public_key_pem()] });
    config.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
    JwtConfig::parse(&config.to_string()).unwrap()
}

fn keys_of(config: &JwtConfig) -> Vec<Key> {
    let KeySource::Static(keys) = &config.keys else { panic!("the keys are not static") };
    keys::of_pem(keys).unwrap()
}

fn login(config: &JwtConfig, token: &str) -> Result<LoginClaims, String> {
    config.verify(token, &keys_of(config), (NOW * NANOS) as u64).map_err(|error| error.to_string())
}

#[test]
fn issuer_audience_and_times_are_checked() {
    let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).unwrap();
    let bound = config(&key, &json!({ "BoundIssuer": "iss", "BoundAudiences": ["a", "b"] }));
    let unbound = config(&key, &json!({}));
    let strict = config(&key, &json!({ "ClockSkewLeeway": "-1s" }));
    let table = [
        (&bound, json!({ "iss": "iss", "aud": "b", "exp": NOW + 1 }), ""),
        (&bound, json!({ "iss": "iss", "aud": ["x", "a"], "iat": NOW }), ""),
        (&bound, json!({ "iss": "other", "aud": "b", "exp": NOW + 1 }), "invalid issuer (iss)"),
        (&bound, json!({ "iss": "iss", "exp": NOW + 1 }), "aud claim does not match any bound audience"),
        (
            &unbound,
            json!({ "aud": "b", "exp": NOW + 1 }),
            "audience claim found in JWT but no audiences are bound",
        ),
        (&unbound, json!({}), "no issue time, notbefore, or expiration time encoded in token"),
        (&unbound, json!({ "exp": NOW - 60 }), ""),
        (&unbound, json!({ "exp": NOW - 61 }), "the token is expired (exp)"),
        (&strict, json!({ "exp": NOW - 1 }), "the token is expired (exp)"),
        (&unbound, json!({ "iat": NOW - 210 }), ""),
        (&unbound, json!({ "iat": NOW - 211 }), "the token is expired (exp)"),
        (&unbound, json!({ "nbf": NOW + 61, "exp": NOW + 99 }), "the token is not valid yet (nbf or iat)"),
        (&unbound, json!({ "exp": "soon" }), "a time is not a number"),
    ];
    for (config, claims, expected) in table {
        let found = login(config, &sign(&key, &claims)).err().unwrap_or_default();
        let expected =
            if expected.is_empty() { String::new() } else { format!("error validating claims: {expected}") };
        assert_eq!(found, expected, "{claims}");
    }
}

#[test]
fn signature_must_match_a_key() {
    let (key, other) = (
        KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).unwrap(),
        KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).unwrap(),
    );
    let (config, claims) = (config(&key, &json!({})), json!({ "exp": NOW }));
    let unknown = "no known key successfully validated the token signature";
    assert_eq!(login(&config, &sign(&other, &claims)).unwrap_err(), unknown);
    let token = sign(&key, &claims);
    let (message, signature) = token.rsplit_once('.').unwrap();
    let head = |text: &str| BASE64_URL_SAFE_NO_PAD.encode(text);
    let (_, payload) = message.split_once('.').unwrap();
    for forged in [
        format!("{}.{payload}.{signature}", head(r#"{"alg":"RS256"}"#)),
        format!("{}.{payload}.{signature}", head(r#"{"alg":"HS256"}"#)),
        format!("{message}."),
    ] {
        assert_eq!(login(&config, &forged).unwrap_err(), unknown, "{forged}");
    }
    for forged in [format!("{}.{payload}.", head(r#"{"alg":"none"}"#)), "a.b".into(), String::new()] {
        let fault = login(&config, &forged).unwrap_err();
        assert!(fault.starts_with("error parsing token: "), "{forged}: {fault}");
    }
    let rsa_only = super::tests::config(&key, &json!({ "JWTSupportedAlgs": ["RS256"] }));
    assert!(login(&rsa_only, &token).unwrap_err().contains("ES256 is not permitted"));
}

#[test]
fn claims_become_variables_and_lists() {
    let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).unwrap();
    let mappings = json!({
        "ClaimMappings": { "sub": "user", "/org/id": "org", "missing": "x" },
        "ListClaimMappings": { "groups": "groups", "sub": "subs" },
    });
    let config = config(&key, &mappings);
    let claims = json!({ "exp": NOW, "sub": "Bob", "org": { "id": 7 }, "groups": ["ops", true] });
    let found = login(&config, &sign(&key, &claims)).unwrap();
    let value = |name: &str| found.value.get(name).map(ToString::to_string);
    assert_eq!((value("user"), value("org"), value("x")), (Some("Bob".into()), Some("7".into()), None));
    assert_eq!(found.list.get("groups").unwrap()[..], ["ops".into(), "true".into()]);
    assert_eq!(found.list.get("subs").unwrap()[..], ["Bob".into()]);
    assert!(config.has_variable("value.user") && !config.has_variable("value.nope"));
    let object = sign(&key, &json!({ "exp": NOW, "org": { "id": {} } }));
    assert_eq!(
        login(&config, &object).unwrap_err(),
        "error converting claim '/org/id' to string from unknown type"
    );
}

#[test]
fn key_sets_contain_keys_with_ids() {
    let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).unwrap();
    let point = key.der_bytes();
    let (x, y) = point[1..].split_at(32);
    let encode = |bytes: &[u8]| BASE64_URL_SAFE_NO_PAD.encode(bytes);
    let set = json!({ "keys": [
        { "kty": "oct", "k": "c2VjcmV0", "kid": "0" },
        { "kty": "EC", "crv": "P-256", "x": encode(x), "y": encode(y), "kid": "1", "use": "sig" },
    ] });
    let keys = keys::of_key_set(set.to_string().as_bytes()).unwrap();
    assert_eq!(keys.len(), 1, "a secret is no public key");
    let token = sign(&key, &json!({ "a": 1 }));
    assert_eq!(keys::verify(&token, &keys, &["ES256".into()]), Ok(json!({ "a": 1 })));
}

#[test]
fn invalid_settings_are_rejected() {
    let one = "exactly one of 'JWTValidationPubKeys', 'JWKSURL', or 'OIDCDiscoveryURL' must be set for type \"jwt\"";
    for (config, expected) in [
        ("{}", one),
        (r#"{"JWKSURL":"http://a","OIDCDiscoveryURL":"http://b"}"#, one),
        (
            r#"{"JWKSURL":"http://a","Foo":1}"#,
            "error decoding config: 1 error(s) decoding:\n\n* '' has invalid keys: Foo",
        ),
        (r#"{"JWKSURL":"http://a","JWTSupportedAlgs":["HS256"]}"#, "Invalid supported algorithm: HS256"),
        (
            r#"{"JWTValidationPubKeys":["x"]}"#,
            "error parsing public key: data does not contain any valid PEM block",
        ),
    ] {
        assert_eq!(JwtConfig::parse(config).unwrap_err(), expected, "{config}");
    }
}

#[test]
fn selectors_match_no_missing_claims() {
    let claims =
        LoginClaims { value: [("user", "bob".into())].into_iter().collect(), ..LoginClaims::default() };
    for (selector, expected) in [
        ("value.user == bob", true),
        ("value.user matches `^b`", true),
        ("value.team matches `^b`", false),
        ("value.team == ``", true),
        ("ops in list.groups", false),
        ("user in value and list is empty", true),
    ] {
        let filter = Filter::<LoginClaims>::parse(selector).unwrap();
        assert_eq!(filter.matches(&claims), expected, "{selector}");
    }
    assert!(Filter::<LoginClaims>::parse("user == bob").is_err());
}

/// Returns a key set in which a leading zero and padding surround each coordinate.
fn careless_key_set(key: &KeyPair) -> Value {
    let (x, y) = key.der_bytes()[1..].split_at(32);
    let encode = |bytes: &[u8]| base64::prelude::BASE64_URL_SAFE.encode([&[0, 0][..], bytes].concat());
    json!({ "keys": [7, { "kty": "RSA", "kid": 1 }, { "kty": "EC", "crv": "P-256", "x": encode(x), "y": encode(y) }] })
}

#[test]
fn modulus_may_have_a_leading_zero() {
    let (modulus, token) = include_str!("testdata/rsa.txt").trim().split_once('\n').unwrap();
    let modulus = BASE64_URL_SAFE_NO_PAD.decode(modulus).unwrap();
    for zeros in [&[][..], &[0]] {
        let modulus = BASE64_URL_SAFE_NO_PAD.encode([zeros, &modulus[..]].concat());
        let set = json!({ "keys": [{ "kty": "RSA", "n": modulus, "e": "AAEAAQ==" }] });
        let keys = keys::of_key_set(set.to_string().as_bytes()).unwrap();
        assert_eq!(keys::verify(token, &keys, &[]), Ok(json!({ "a": 1 })));
    }
}

#[test]
fn redirect_must_not_leave_https() {
    let target =
        |from: &str, location| fetch::redirect_target(&from.parse().unwrap(), location).map(String::from);
    assert_eq!(target("https://a/b/c", "d").unwrap(), "https://a/b/d");
    assert_eq!(target("http://a/", "https://b/").unwrap(), "https://b/");
    assert!(target("https://a/", "http://a/").unwrap_err().contains("expected one to an https URL"));
}

#[tokio::test]
async fn keys_behind_a_redirect_outlast_an_outage_of_the_provider() {
    let [key, unknown] = [(); 2].map(|()| KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).unwrap());
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}/old", listener.local_addr().unwrap());
    let found = format!("HTTP/1.1 200 OK\r\n\r\n{}", careless_key_set(&key));
    tokio::spawn(async move {
        let responses = ["HTTP/1.1 302 Found\r\nLocation: /new\r\n\r\n", &found];
        for response in responses.into_iter().chain(std::iter::repeat("HTTP/1.1 503 Down\r\n\r\n")) {
            let (mut stream, _) = listener.accept().await.unwrap();
            assert!(stream.read(&mut [0; 1024]).await.unwrap() > 0);
            stream.write_all(response.as_bytes()).await.unwrap();
        }
    });
    let config = JwtConfig::parse(&json!({ "JWKSURL": url }).to_string()).unwrap();
    let cache = cache::LoginKeys::default();
    let login = async |key: &KeyPair| {
        cache.verify(&config, &sign(key, &json!({ "exp": NOW })), (NOW * NANOS) as u64).await.map(drop)
    };
    assert_eq!(login(&key).await, Ok(()));
    for (secs, has_keys) in [(11, true), (600, true), (3000, false)] {
        tokio::time::pause();
        tokio::time::advance(Duration::from_secs(secs)).await;
        tokio::time::resume();
        assert!(
            matches!(login(&unknown).await, Err(VerifyError::Keys(text)) if text.contains("cannot be fetched"))
        );
        assert_eq!(login(&key).await.is_ok(), has_keys, "after {secs} more seconds");
    }
}
