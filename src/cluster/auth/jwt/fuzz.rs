//! Fuzz target for JWTs, their claims and keys, TokenReviews, the settings of auth methods, and the names in binding rules.

use std::sync::LazyLock;

use serde_json::Value;

use super::{JwtConfig, KeySource, NANOS, keys};
use crate::auth::{
    bind_name::fill_bind_name,
    kubernetes::{KubernetesConfig, service_account},
};

/// An auth method in the first paragraph, and the only JWT that its key has signed in the second.
const SEEDS: &str = include_str!("../../../../tests/fuzz/seeds/jwt.txt");
/// A time at which that JWT is valid, in seconds since 1970.
const NOW: i64 = 1_800_000_000;

/// Parses the input as each of these. No other JWT may give a login.
pub fn jwt(input: &[u8]) -> bool {
    static METHOD: LazyLock<(JwtConfig, Vec<keys::Key>)> = LazyLock::new(|| {
        let config = JwtConfig::parse(seed(0)).expect("the auth method is valid");
        let KeySource::Static(pems) = &config.keys else { panic!("the keys are not static") };
        let keys = keys::of_pem(pems).expect("the key is valid");
        (config, keys)
    });
    let (text, (method, own_keys)) = (&*String::from_utf8_lossy(input), &*METHOD);
    let login =
        |config: &JwtConfig, token, keys: &[keys::Key]| config.verify(token, keys, (NOW * NANOS) as u64);
    assert_eq!(login(method, text, own_keys).is_ok(), text == seed(1));
    let config = JwtConfig::parse(text).inspect(|config| assert!(login(config, seed(1), &[]).is_err()));
    let keys = keys::of_key_set(input).or_else(|_| keys::of_pem(&[text.into()]));
    let unsigned = format!("{}.AAAA", seed(1).rsplit_once('.').expect("a JWT has a signature").0);
    let keys = keys.inspect(|keys| assert!(login(method, &unsigned, keys).is_err()));
    let claims =
        serde_json::from_slice::<Value>(input).ok().filter(|claims| method.check(claims, NOW).is_ok());
    if let Some(claims) = &claims {
        assert!(claims["iss"] == "iss" && claims["exp"].as_f64().is_none_or(|end| end >= (NOW - 60) as f64));
        assert!(method.map(claims).is_err() || !claims["sub"].is_object());
    }
    let is_cluster = KubernetesConfig::parse(text).is_ok();
    assert!(
        KubernetesConfig::parse(&KubernetesConfig::without_secret(text)).is_err(),
        "the token is not hidden"
    );
    let review = serde_json::from_slice(input).unwrap_or_default();
    let account = service_account(&review).inspect(|account| {
        let user = format!("system:serviceaccount:{}:{}", account.namespace, account.name);
        assert!(review["status"]["authenticated"] == true && review["status"]["user"]["username"] == user);
    });
    let escaped = text.replace("${", "$${");
    assert_eq!(fill_bind_name(&escaped, |_| None).as_deref(), Ok(text));
    assert!(fill_bind_name(text, |_| Some(String::new())).unwrap_or_default().len() <= text.len());
    keys::check_header(text).is_ok()
        || config.is_ok()
        || keys.is_ok()
        || claims.is_some()
        || is_cluster
        || account.is_ok()
}

fn seed(number: usize) -> &'static str {
    SEEDS.split("\n\n").nth(number).expect("the seed exists")
}
