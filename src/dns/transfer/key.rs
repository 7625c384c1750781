//! Parses the keys for TSIG from a file in the format of BIND's `tsig-keygen`.
//!
//! Errors never quote the file, because any part of it may be a secret.

use std::fmt;

use base64::{Engine, prelude::BASE64_STANDARD};
use hickory_proto::rr::{Name, TSigner, rdata::tsig::TsigAlgorithm};

use crate::respond::address::is_host_name;

/// A named secret that this agent shares with secondary DNS servers.
#[derive(Clone)]
pub struct TsigKey(pub(super) TSigner);

/// Seconds by which the clocks of two hosts may differ, as RFC 8945 §10 recommends.
pub(super) const FUDGE_SECS: u16 = 300;
/// Maximum number of keys in a file. Further ones are an error.
const KEYS_MAX: usize = 64;
const SECRET_BYTES_MIN: usize = 16;

impl TsigKey {
    /// Parses statements such as `key "name" { algorithm hmac-sha256; secret "BASE64"; };`.
    ///
    /// # Errors
    /// Returns the line of the first error, and what is expected there.
    pub fn parse_file(text: &str) -> Result<Vec<TsigKey>, String> {
        let (mut tokens, mut keys) = (Tokens { text, at: 0 }, Vec::<TsigKey>::new());
        loop {
            match tokens.next() {
                None if !keys.is_empty() => return Ok(keys),
                Some("key") if keys.len() < KEYS_MAX => {}
                Some("key") => return Err(tokens.error(&format!("at most {KEYS_MAX} keys"))),
                _ => return Err(tokens.error("the word `key`, as in the output of `tsig-keygen NAME`")),
            }
            let is_host = |name: &&str| is_host_name(name.strip_suffix('.').unwrap_or(name));
            let labels = tokens.next().filter(is_host).map(|name| name.split_terminator('.'));
            let name = labels.and_then(|labels| Name::from_labels(labels.map(str::as_bytes)).ok());
            let name = name.ok_or_else(|| tokens.error("the name of the key, in the form of a host name"))?;
            if keys.iter().any(|key| *key.0.signer_name() == name) {
                return Err(tokens.error("another name than that of an earlier key"));
            }
            keys.push(tokens.key(name.to_lowercase())?);
        }
    }
}

impl PartialEq for TsigKey {
    fn eq(&self, TsigKey(other): &TsigKey) -> bool {
        let own = &self.0;
        (own.signer_name(), own.algorithm(), own.key())
            == (other.signer_name(), other.algorithm(), other.key())
    }
}

/// Writes the name, and not the secret.
impl fmt::Debug for TsigKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "TsigKey({})", self.0.signer_name())
    }
}

/// Splits a text into words, quoted texts and punctuation, and skips comments.
struct Tokens<'a> {
    text: &'a str,
    /// Position after the last token.
    at: usize,
}

impl<'a> Tokens<'a> {
    /// Reads the block of a key.
    fn key(&mut self, name: Name) -> Result<TsigKey, String> {
        self.expect("{")?;
        let (mut algorithm, mut secret) = (None, None);
        loop {
            match self.next() {
                Some("algorithm") => algorithm = Some(self.algorithm()?),
                Some("secret") => secret = Some(self.secret()?),
                Some("}") => break,
                _ => return Err(self.error("`algorithm`, `secret` or `}`")),
            }
            self.expect(";")?;
        }
        self.expect(";")?;
        let signer =
            secret.zip(algorithm).and_then(|(it, kind)| TSigner::new(it, kind, name, FUDGE_SECS).ok());
        signer.map(TsigKey).ok_or_else(|| self.error("both `algorithm` and `secret` in the key"))
    }

    fn algorithm(&mut self) -> Result<TsigAlgorithm, String> {
        match self.next().map(str::to_ascii_lowercase).as_deref() {
            Some("hmac-sha256") => Ok(TsigAlgorithm::HmacSha256),
            Some("hmac-sha384") => Ok(TsigAlgorithm::HmacSha384),
            Some("hmac-sha512") => Ok(TsigAlgorithm::HmacSha512),
            _ => Err(self.error("one of the algorithms hmac-sha256, hmac-sha384 and hmac-sha512")),
        }
    }

    fn secret(&mut self) -> Result<Vec<u8>, String> {
        let text: String = self.next().unwrap_or_default().split_ascii_whitespace().collect();
        let secret = BASE64_STANDARD.decode(text).ok().filter(|secret| secret.len() >= SECRET_BYTES_MIN);
        secret.ok_or_else(|| self.error(&format!("a secret of at least {SECRET_BYTES_MIN} bytes in base64")))
    }

    fn expect(&mut self, token: &str) -> Result<(), String> {
        if self.next() == Some(token) { Ok(()) } else { Err(self.error(&format!("`{token}`"))) }
    }

    fn next(&mut self) -> Option<&'a str> {
        let mut rest = self.text[self.at..].trim_start();
        loop {
            let end = match rest.as_bytes() {
                [b'#', ..] | [b'/', b'/', ..] => "\n",
                [b'/', b'*', ..] => "*/",
                _ => break,
            };
            rest = rest.split_once(end)?.1.trim_start();
        }
        let (token, after) = match rest.chars().next()? {
            '"' => rest[1..].split_once('"')?,
            '{' | '}' | ';' => rest.split_at(1),
            _ => rest.split_at(
                rest.find(|c: char| c.is_whitespace() || "{};\"".contains(c)).unwrap_or(rest.len()),
            ),
        };
        self.at = self.text.len() - after.len();
        Some(token)
    }

    fn error(&self, expected: &str) -> String {
        format!("line {}: expected {expected}", 1 + self.text[..self.at].matches('\n').count())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECRET: &str = "c2l4dGVlbiBieXRlcyBvciBtb3Jl";

    #[test]
    fn file_may_have_comments_and_several_keys() {
        let text = format!(
            "# old\nkey \"Xfr.Corp.\" {{\n\talgorithm hmac-sha256;\n\tsecret \"{SECRET}\";\n}};\n\
             /* new */ key b {{ secret {SECRET}; algorithm HMAC-SHA512; }}; // end"
        );
        let keys = TsigKey::parse_file(&text).unwrap();
        assert_eq!(format!("{keys:?}"), "[TsigKey(xfr.corp.), TsigKey(b.)]");
        assert_eq!(keys[1].0.key(), b"sixteen bytes or more");
    }

    #[test]
    fn errors_have_the_line_and_not_the_secret() {
        let key = |name: &str, body: &str| format!("key {name} {{\n{body}\n}};\n");
        let valid = format!("algorithm hmac-sha256; secret \"{SECRET}\";");
        for (text, expected) in [
            (String::new(), "line 1: expected the word `key`"),
            (SECRET.into(), "line 1: expected the word `key`"),
            (key("\"a b\"", &valid), "line 1: expected the name of the key"),
            (key("a", "algorithm hmac-md5;"), "line 2: expected one of the algorithms"),
            (key("a", "secret \"c2hvcnQ=\";"), "line 2: expected a secret of at least 16 bytes"),
            (key("a", &format!("secret \"{SECRET}\";")), "line 3: expected both"),
            (key("a", &format!("secret \"{SECRET}\"")), "line 3: expected `;`"),
            (key("a", &format!("secret \"{SECRET};")), "line 2: expected a secret"),
            (key("a", &valid) + &key("A.", &valid), "line 4: expected another name"),
            (
                (0..65).map(|at| key(&format!("k{at}"), &valid)).collect(),
                "line 193: expected at most 64 keys",
            ),
        ] {
            let error = TsigKey::parse_file(&text).unwrap_err();
            assert!(error.starts_with(expected) && !error.contains(SECRET), "{text}: {error}");
        }
    }
}
