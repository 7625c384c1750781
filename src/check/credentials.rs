//! Hides the credentials in the `Definition` of a check in the catalog.

use std::borrow::Cow;

use serde_json::{Value, json};

use crate::probe::without_userinfo;

/// A header has a secret if its name contains one of these.
const SECRET_WORDS: [&str; 6] = ["auth", "cookie", "key", "password", "secret", "token"];

/// Returns a definition as those see it who may not write its check.
pub fn without_credentials(definition: &str) -> Cow<'_, str> {
    if !definition.contains('@') && !definition.contains("\"Header\"") {
        return definition.into();
    }
    let original: Value = serde_json::from_str(definition).unwrap_or_default();
    let mut public = original.clone();
    if let Some(Value::String(url)) = public.get_mut("HTTP") {
        *url = without_userinfo(url);
    }
    for (name, values) in public.get_mut("Header").and_then(Value::as_object_mut).into_iter().flatten() {
        if SECRET_WORDS.iter().any(|word| name.to_ascii_lowercase().contains(word)) {
            *values = json!(["***"]);
        }
    }
    if public == original { definition.into() } else { public.to_string().into() }
}
