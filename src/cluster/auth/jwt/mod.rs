//! Auth methods of the type `jwt`: their settings, and the checks of a JWT with which a client logs in.
//!
//! The module `keys` verifies signatures, `fetch` reads the keys of an identity provider, and `cache` keeps them. This
//! file does no I/O.

pub mod cache;
pub mod fetch;
#[cfg(any(test, debug_assertions))]
pub mod fuzz;
pub(super) mod keys;

use serde_json::Value;

use self::keys::VerifyError;
use super::claims::LoginClaims;
use lictor_catalog::syntax::{
    DurationText,
    decode::{self, Malformed, Pairs, from_body},
};

/// The settings of an auth method, from its `Config` object.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JwtConfig {
    keys: KeySource,
    /// Names of permitted algorithms. If it is empty, all that suit a key are permitted.
    algorithms: Vec<String>,
    /// Issuer that the JWT must have. If it is empty, every issuer is valid.
    issuer: String,
    audiences: Vec<String>,
    leeway: Leeway,
    /// Claims that become variables with one value, and the names of the variables.
    values: Vec<(String, String)>,
    /// Claims that become lists, and the names of the lists.
    lists: Vec<(String, String)>,
}

/// Where the keys for signatures come from.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum KeySource {
    /// Public keys or certificates in PEM.
    Static(Vec<String>),
    /// URL of a JSON Web Key Set, and the authorities of its server in PEM.
    KeySet { url: String, authorities: String },
    /// URL of an OpenID provider, and the authorities of its server in PEM.
    Discovery { url: String, authorities: String },
}

/// Tolerances in seconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Leeway {
    /// Lifetime of a JWT that has no `exp`.
    expiration: i64,
    /// Time before `exp` from which a JWT without `nbf` and `iat` is valid.
    not_before: i64,
    clock_skew: i64,
}

decode::keys! {
    struct ConfigBody {
        keys: Vec<String> = "JWTValidationPubKeys",
        key_set_authorities: String = "JWKSCACert",
        key_set_url: String = "JWKSURL",
        discovery_authorities: String = "OIDCDiscoveryCACert",
        discovery_url: String = "OIDCDiscoveryURL",
        algorithms: Vec<String> = "JWTSupportedAlgs",
        bound_audiences: Vec<String>,
        expiration_leeway: DurationText,
        not_before_leeway: DurationText,
        clock_skew_leeway: DurationText,
        bound_issuer: String,
        claim_mappings: Pairs<String>,
        list_claim_mappings: Pairs<String>,
    }
}

const NANOS: i64 = 1_000_000_000;

impl JwtConfig {
    /// Reads the `Config` object of an auth method.
    ///
    /// # Errors
    /// Returns Consul's text, without its beginning `Invalid Auth Method: `.
    pub fn parse(json: &str) -> Result<JwtConfig, String> {
        let invalid = |fault| match fault {
            Malformed::UnknownField(key) => {
                format!("1 error(s) decoding:\n\n* '' has invalid keys: {}", key.escape_debug())
            }
            Malformed::Other(text) => text,
        };
        let body = from_body(json.as_bytes())
            .map_err(|error| format!("error decoding config: {}", invalid(error)))?;
        let config = JwtConfig::build(body).ok_or(
            "exactly one of 'JWTValidationPubKeys', 'JWKSURL', or 'OIDCDiscoveryURL' must be set for type \"jwt\"",
        )?;
        if let KeySource::Static(keys) = &config.keys {
            keys::of_pem(keys)?;
        }
        if let Some(unknown) = config.algorithms.iter().find(|name| keys::algorithm(name).is_none()) {
            return Err(format!("Invalid supported algorithm: {unknown}"));
        }
        Ok(config)
    }

    /// Returns `None` unless there is exactly one source of keys.
    fn build(body: ConfigBody) -> Option<JwtConfig> {
        let secs = |given: DurationText, default| {
            if given.nanos == 0 { default } else { (given.nanos / NANOS).max(0) }
        };
        let leeway = Leeway {
            expiration: secs(body.expiration_leeway, 150),
            not_before: secs(body.not_before_leeway, 150),
            clock_skew: secs(body.clock_skew_leeway, 60),
        };
        let ConfigBody { algorithms, bound_audiences: audiences, bound_issuer: mut issuer, .. } = body;
        let keys = match (body.keys.is_empty(), body.key_set_url.is_empty(), body.discovery_url.is_empty()) {
            (false, true, true) => KeySource::Static(body.keys),
            (true, false, true) => {
                KeySource::KeySet { url: body.key_set_url, authorities: body.key_set_authorities }
            }
            (true, true, false) => {
                // The issuer of an OpenID provider is its URL.
                issuer = if issuer.is_empty() { body.discovery_url.clone() } else { issuer };
                KeySource::Discovery { url: body.discovery_url, authorities: body.discovery_authorities }
            }
            _ => return None,
        };
        let (values, lists) = (body.claim_mappings.0, body.list_claim_mappings.0);
        Some(JwtConfig { keys, algorithms, issuer, audiences, leeway, values, lists })
    }

    /// Returns whether binding rules can use a variable, such as `value.user`.
    pub fn has_variable(&self, name: &str) -> bool {
        name.strip_prefix("value.").is_some_and(|name| self.values.iter().any(|(_, known)| known == name))
    }

    /// Verifies a JWT, and returns the claims that binding rules use. `now` is in nanoseconds since 1970.
    ///
    /// # Errors
    /// Returns why the client may not log in.
    pub fn verify(&self, token: &str, keys: &[keys::Key], now: u64) -> Result<LoginClaims, VerifyError> {
        let claims = keys::verify(token, keys, &self.algorithms)?;
        let now = i64::try_from(now).unwrap_or(i64::MAX) / NANOS;
        self.check(&claims, now)
            .map_err(|fault| VerifyError::Token(format!("error validating claims: {fault}")))?;
        self.map(&claims).map_err(VerifyError::Token)
    }

    /// Checks issuer, audience and times. `now` is in seconds since 1970.
    fn check(&self, claims: &Value, now: i64) -> Result<(), &'static str> {
        let time = |name: &str| match &claims[name] {
            Value::Null => Ok(None),
            value => value.as_f64().map(|secs| Some(secs as i64)).ok_or("a time is not a number"),
        };
        let (expires, not_before, issued) = (time("exp")?, time("nbf")?, time("iat")?);
        let start = not_before.max(issued);
        let (from, until) = match (start, expires) {
            (None, None) => return Err("no issue time, notbefore, or expiration time encoded in token"),
            (Some(start), None) => (start, start.saturating_add(self.leeway.expiration)),
            (None, Some(end)) => (end.saturating_sub(self.leeway.not_before), end),
            (Some(start), Some(end)) => (start, end),
        };
        if now > until.saturating_add(self.leeway.clock_skew) {
            return Err("the token is expired (exp)");
        }
        if now.saturating_add(self.leeway.clock_skew) < from {
            return Err("the token is not valid yet (nbf or iat)");
        }
        if !self.issuer.is_empty() && claims["iss"].as_str() != Some(&self.issuer) {
            return Err("invalid issuer (iss)");
        }
        let audiences: Vec<&str> = match &claims["aud"] {
            Value::Array(all) => all.iter().filter_map(Value::as_str).collect(),
            one => one.as_str().into_iter().collect(),
        };
        let is_bound = |audience: &&str| self.audiences.iter().any(|bound| bound == audience);
        match self.audiences.is_empty() {
            true if !audiences.is_empty() => Err("audience claim found in JWT but no audiences are bound"),
            false if !audiences.iter().any(is_bound) => Err("aud claim does not match any bound audience"),
            _ => Ok(()),
        }
    }

    /// Returns the mapped claims. Missing ones are left out.
    fn map(&self, claims: &Value) -> Result<LoginClaims, String> {
        let text = |claim: &str, value: &Value| match value {
            Value::String(text) => Ok(text.as_str().into()),
            Value::Number(_) | Value::Bool(_) => Ok(value.to_string().into()),
            _ => Err(format!("error converting claim '{claim}' to string from unknown type")),
        };
        let find = |claim: &str| {
            let found = if claim.starts_with('/') { claims.pointer(claim) } else { claims.get(claim) };
            found.filter(|value| !value.is_null())
        };
        let values = self.values.iter().filter_map(|(claim, name)| {
            let value = find(claim)?;
            Some(text(claim, value).map(|text| (name.as_str(), text)))
        });
        let lists = self.lists.iter().filter_map(|(claim, name)| {
            let items = match find(claim)? {
                Value::Array(items) => items.iter().map(|item| text(claim, item)).collect(),
                one => text(claim, one).map(|text| vec![text]),
            };
            Some(items.map(|items: Vec<_>| (name.as_str(), items)))
        });
        Ok(LoginClaims {
            value: values.collect::<Result<Vec<_>, _>>()?.into_iter().collect(),
            list: lists.collect::<Result<Vec<_>, _>>()?.into_iter().collect(),
        })
    }
}

#[cfg(test)]
mod tests;
