//! Reads the address of the agent and the token from flags, environment variables and files.

use std::{fmt::Display, fs, path::PathBuf};

use url::Url;

use crate::output::print_error;
use lictor_config::parse_bool;
use lictor_io::{net::reason, plain_text::read_small_text};

#[derive(Debug, PartialEq)]
pub enum Endpoint {
    /// A host, which may be an IPv6 address in brackets, and a port.
    Tcp(String, u16),
    /// Like `Tcp`, with TLS.
    Tls(String, u16),
    Unix(PathBuf),
}

/// Returns the access token. The order is: flag for a file, flag, environment variable for a file,
/// environment variable.
pub fn token(
    file_flag: Option<String>,
    token_flag: Option<String>,
    variable: impl Fn(&str) -> Option<String>,
) -> Result<Option<String>, String> {
    let read = |path: String| {
        let failed = |error| format!("Error loading token file {path} : open {path}: {}", reason(&error));
        let text = fs::File::open(&path).and_then(|mut file| read_small_text(&mut file));
        let token = text.map_err(failed)?.trim().to_string();
        if token.is_empty() {
            print_error(format_args!(
                "Warning: the token file {path} is empty, so this command has no token; expected one line with the SecretID of a token."
            ));
        }
        Ok(token)
    };
    match (file_flag, token_flag) {
        (Some(path), _) => read(path).map(Some),
        (None, Some(token)) => Ok(Some(token)),
        (None, None) => match variable("CONSUL_HTTP_TOKEN_FILE") {
            Some(path) => read(path).map(Some),
            None => Ok(variable("CONSUL_HTTP_TOKEN")),
        },
    }
}

/// Reads a boolean environment variable. An invalid value causes a warning and counts as unset.
pub fn boolean(name: &str, variable: impl Fn(&str) -> Option<String>) -> Option<bool> {
    let value = variable(name)?;
    let parsed = parse_bool(name, &value).ok();
    if parsed.is_none() {
        print_error(format!(
            "[WARN] client: could not parse {name}: found {value:?}; expected true or false"
        ));
    }
    parsed
}

/// Parses the address of an agent. Returns the endpoint, the value of the Host header and the prefix of all
/// paths.
pub fn parse_address(address: &str) -> Result<(Endpoint, String, String), String> {
    if let Some(path) = address.strip_prefix("unix://") {
        return Ok((Endpoint::Unix(path.into()), "localhost".into(), String::new()));
    }
    let whole = if address.contains("://") { address.to_string() } else { format!("http://{address}") };
    let invalid = |reason: &dyn Display| {
        format!(
            "address {address:?}: {reason}; expected HOST:PORT, http://HOST:PORT, https://HOST:PORT or unix:///PATH"
        )
    };
    let url = Url::parse(&whole).map_err(|error| invalid(&error))?;
    let (endpoint, default_port): (fn(String, u16) -> Endpoint, u16) = match url.scheme() {
        "http" => (Endpoint::Tcp, 80),
        "https" => (Endpoint::Tls, 443),
        other => return Err(format!("Unknown protocol scheme: {other}")),
    };
    let host = url.host_str().ok_or_else(|| invalid(&"no host"))?;
    let port = url.port().unwrap_or(default_port);
    let host_header = if url.port().is_some() { format!("{host}:{port}") } else { host.to_string() };
    Ok((endpoint(host.into(), port), host_header, url.path().trim_end_matches('/').into()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_may_omit_scheme_and_port() {
        let tcp = |host: &str, port| Endpoint::Tcp(host.into(), port);
        for (address, endpoint, host, prefix) in [
            ("127.0.0.1:8500", tcp("127.0.0.1", 8500), "127.0.0.1:8500", ""),
            ("http://a:1/x/", tcp("a", 1), "a:1", "/x"),
            ("[::1]:8500", tcp("[::1]", 8500), "[::1]:8500", ""),
            ("localhost", tcp("localhost", 80), "localhost", ""),
            ("https://a:8501", Endpoint::Tls("a".into(), 8501), "a:8501", ""),
            ("https://a", Endpoint::Tls("a".into(), 443), "a", ""),
            ("unix:///run/l.sock", Endpoint::Unix("/run/l.sock".into()), "localhost", ""),
        ] {
            assert_eq!(parse_address(address).unwrap(), (endpoint, host.into(), prefix.into()), "{address}");
        }
        assert_eq!(parse_address("tcp://a").unwrap_err(), "Unknown protocol scheme: tcp");
        assert!(parse_address("a:b").unwrap_err().starts_with("address \"a:b\": "));
    }

    #[test]
    fn flags_override_variables_and_files_override_tokens() {
        let temporary = tempfile::tempdir().unwrap();
        let file = temporary.path().join("token");
        fs::write(&file, "from file\n").unwrap();
        let path = file.display().to_string();
        let found = |flags: &[(&str, &str)], variables: &[(&str, &str)]| {
            let find = |pairs: &[(&str, &str)], name: &str| {
                pairs.iter().find(|(known, _)| *known == name).map(|(_, value)| value.to_string())
            };
            token(find(flags, "token-file"), find(flags, "token"), |name| find(variables, name))
        };
        let (value, in_file) = (("CONSUL_HTTP_TOKEN", "v"), ("CONSUL_HTTP_TOKEN_FILE", path.as_str()));
        assert_eq!(found(&[], &[]).unwrap(), None);
        assert_eq!(found(&[], &[value]).unwrap().unwrap(), "v");
        assert_eq!(found(&[], &[value, in_file]).unwrap().unwrap(), "from file");
        assert_eq!(found(&[("token", "f")], &[value, in_file]).unwrap().unwrap(), "f");
        assert_eq!(found(&[("token", "f"), ("token-file", &path)], &[]).unwrap().unwrap(), "from file");
        let expected = "Error loading token file /nope : open /nope: no such file or directory";
        assert_eq!(found(&[("token-file", "/nope")], &[]).unwrap_err(), expected);
    }
}
