//! The query string of a request, and percent-encoding. If a parameter is repeated, the first one counts.

use hyper::Uri;
use lictor_io::net::percent;

#[derive(Clone, Debug, Default, PartialEq)]
pub struct Query {
    pairs: Vec<(String, String)>,
    /// Path of the route whose handler reads the parameters. Empty until the handler is called.
    #[cfg(debug_assertions)]
    pub route: &'static str,
}

impl Query {
    /// Parses a query string. Returns `None` if it contains an invalid escape or a `;`.
    pub fn parse(raw: &str) -> Option<Query> {
        if raw.contains(';') {
            return None;
        }
        let pairs = raw.split('&').filter(|pair| !pair.is_empty()).map(|pair| {
            let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
            Some((decode_parameter(name)?, decode_parameter(value)?))
        });
        Some(Query {
            pairs: pairs.collect::<Option<_>>()?,
            #[cfg(debug_assertions)]
            route: "",
        })
    }

    /// Whether the parameter is present, with or without a value.
    pub fn has(&self, name: &str) -> bool {
        self.all(name).next().is_some()
    }

    /// Returns whether the client allows the response to wait for a change.
    pub fn is_blocking(&self) -> bool {
        self.has("hash") || self.get("index").is_some_and(|index| index != "0")
    }

    /// Returns the value of a parameter. An empty value counts as missing.
    pub fn get(&self, name: &str) -> Option<&str> {
        self.all(name).next().filter(|value| !value.is_empty())
    }

    pub fn all<'a>(&'a self, name: &str) -> impl Iterator<Item = &'a str> {
        #[cfg(debug_assertions)]
        crate::http::routing::documented::assert_parameter(self.route, name);
        self.pairs.iter().filter(move |(other, _)| other == name).map(|(_, value)| value.as_str())
    }

    /// Returns copies of all values of a parameter.
    pub fn copies(&self, name: &str) -> Vec<String> {
        self.all(name).map(String::from).collect()
    }
}

/// Returns path and query for the log. The value of `token` is hidden.
pub fn without_token(uri: &Uri) -> String {
    let Some(query) = uri.query() else { return uri.path().into() };
    let is_token = |name: &str| decode(name).is_none_or(|name| name.eq_ignore_ascii_case("token"));
    let shown = query.split(['&', ';']).map(|pair| match pair.split_once('=') {
        Some((name, _)) if is_token(name) => "token=<hidden>",
        _ => pair,
    });
    format!("{}?{}", uri.path(), shown.collect::<Vec<_>>().join("&"))
}

/// Decodes percent-encoding. Returns `None` for an invalid escape. Bytes that are not UTF-8 become U+FFFD.
pub fn decode(text: &str) -> Option<String> {
    if !text.contains('%') {
        return Some(text.into());
    }
    Some(String::from_utf8_lossy(&percent::decode(text)?).into_owned())
}

/// Works like [`decode`], but also turns `+` into a space.
fn decode_parameter(text: &str) -> Option<String> {
    if text.contains('+') { decode(&text.replace('+', " ")) } else { decode(text) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn query_strings_are_parsed() {
        let query = Query::parse("a=1&b&a=2&tag=x+y%2f&&c=%C3%A9%ff").unwrap();
        assert_eq!(
            (query.get("a"), query.get("b"), query.has("b"), query.has("d")),
            (Some("1"), None, true, false)
        );
        assert_eq!(query.all("tag").collect::<Vec<_>>(), ["x y/"]);
        assert_eq!(query.get("c"), Some("é\u{fffd}"));
        for bad in ["a=%zz", "a=%2", "a=1;b=2", "%=1"] {
            assert_eq!(Query::parse(bad), None, "{bad}");
        }
    }

    #[test]
    fn tokens_are_not_logged() {
        let shown = |uri: &'static str| without_token(&Uri::from_static(uri));
        assert_eq!(shown("/v1/kv/a"), "/v1/kv/a");
        assert_eq!(shown("/v1/kv/a?token=s3cret&index=7"), "/v1/kv/a?token=<hidden>&index=7");
        assert_eq!(shown("/v1/kv/a?raw;%74oken=s3cret"), "/v1/kv/a?raw&token=<hidden>");
    }

    #[test]
    fn paths_are_percent_encoded_and_decoded() {
        let path = "/v1/a b/é%?#";
        assert_eq!(percent::encode_path(path).to_string(), "/v1/a%20b/%C3%A9%25%3F%23");
        assert_eq!(decode(&percent::encode_path(path).to_string()).as_deref(), Some(path));
    }
}
