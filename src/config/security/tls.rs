//! Reads the configuration keys for TLS: the block `tls`, and the older keys at the top level.

use rustls::CipherSuite;

use super::auto_encrypt;
use crate::input::reader::{DEFAULT_APPLIES, Diagnostics, Fields};
use lictor_catalog::syntax::SourceLocation;
use lictor_io::net::tls::{
    AuthorityFiles, AutoEncrypt, CipherSuiteError, ConnectionSettings, IdentityFiles, Missing, Settings,
    Version, parse_cipher_suite,
};

/// The keys for TLS of one source, or of all sources. Their rules are not checked yet.
#[derive(Default)]
pub struct Keys {
    defaults: Block,
    https: Block,
    grpc: Block,
    internal_rpc: Block,
    server_name: Option<String>,
    checks: bool,
    auto_encrypt: AutoEncrypt,
}

/// The keys of one block in `tls`.
#[derive(Clone, Default)]
struct Block {
    ca_file: Option<Located<String>>,
    ca_path: Option<Located<String>>,
    cert_file: Option<Located<String>>,
    key_file: Option<Located<String>>,
    verify_incoming: Option<Located<bool>>,
    verify_outgoing: Option<Located<bool>>,
    verify_server_hostname: Option<Located<bool>>,
    version_min: Option<Located<Version>>,
    cipher_suites: Option<Located<Vec<CipherSuite>>>,
}

/// A value with the key that sets it.
#[derive(Clone)]
struct Located<T> {
    value: T,
    path: String,
    location: SourceLocation,
}

/// Reads all keys for TLS, and reports invalid values.
pub fn read(top: &mut Fields) -> Keys {
    let mut keys = Keys { auto_encrypt: auto_encrypt::read(top), ..Keys::default() };
    if let Some(mut tls) = top.block("tls") {
        for (name, block) in [
            ("defaults", &mut keys.defaults),
            ("https", &mut keys.https),
            ("grpc", &mut keys.grpc),
            ("internal_rpc", &mut keys.internal_rpc),
        ] {
            if let Some(mut fields) = tls.block(name) {
                *block = read_block(&mut fields, name);
                keys.auto_encrypt.is_for_grpc |= fields.bool("use_auto_cert") == Some(true);
                fields.finish();
            }
        }
        tls.finish();
    }
    read_old_keys(top, &mut keys);
    keys.server_name = top.non_empty_text("server_name");
    keys.checks = top.bool("enable_agent_tls_for_checks").unwrap_or(false);
    keys
}

fn read_block(fields: &mut Fields, name: &str) -> Block {
    if name == "grpc" && fields.peek("verify_outgoing").is_some() {
        fields.error("verify_outgoing", "verify_outgoing is not valid in the tls.grpc stanza");
    }
    if !["defaults", "internal_rpc"].contains(&name) && fields.peek("verify_server_hostname").is_some() {
        let text = "verify_server_hostname is only valid in the tls.defaults and tls.internal_rpc stanzas";
        fields.error("verify_server_hostname", text);
    }
    if name != "grpc" && fields.peek("use_auto_cert").is_some() {
        fields.error("use_auto_cert", "use_auto_cert is only valid in the tls.grpc stanza");
    }
    let mut block = read_common(fields);
    block.cipher_suites = located(fields, "tls_cipher_suites", read_cipher_suites);
    block.verify_server_hostname = located(fields, "verify_server_hostname", Fields::bool);
    block.version_min = located(fields, "tls_min_version", |fields, key| {
        let text = fields.text(key)?;
        parse_version(fields, key, &text)
    });
    block
}

/// Reads the keys that have the same name in a block and at the top level.
fn read_common(fields: &mut Fields) -> Block {
    Block {
        ca_file: located(fields, "ca_file", Fields::text),
        ca_path: located(fields, "ca_path", Fields::text),
        cert_file: located(fields, "cert_file", Fields::text),
        key_file: located(fields, "key_file", Fields::text),
        verify_incoming: located(fields, "verify_incoming", Fields::bool),
        verify_outgoing: located(fields, "verify_outgoing", Fields::bool),
        ..Block::default()
    }
}

/// Reads the older keys at the top level. A key in the block `tls` overrides them.
fn read_old_keys(top: &mut Fields, keys: &mut Keys) {
    for (old, new) in [
        ("ca_file", "tls.defaults.ca_file"),
        ("ca_path", "tls.defaults.ca_path"),
        ("cert_file", "tls.defaults.cert_file"),
        ("key_file", "tls.defaults.key_file"),
        ("tls_cipher_suites", "tls.defaults.tls_cipher_suites"),
        ("tls_min_version", "tls.defaults.tls_min_version"),
        ("verify_incoming", "tls.defaults.verify_incoming"),
        ("verify_incoming_https", "tls.https.verify_incoming"),
        ("verify_incoming_rpc", "tls.internal_rpc.verify_incoming"),
        ("verify_outgoing", "tls.defaults.verify_outgoing"),
        ("verify_server_hostname", "tls.internal_rpc.verify_server_hostname"),
    ] {
        if top.peek(old).is_some() {
            top.warn(old, format!("The '{old}' field is deprecated. Use the '{new}' field instead."));
        }
    }
    if top.bool("tls_prefer_server_cipher_suites").is_some() {
        let key = "tls_prefer_server_cipher_suites";
        top.warn(key, format!("The '{key}' field is deprecated and will be ignored."));
    }
    let mut old = read_common(top);
    old.cipher_suites =
        top.tolerantly(DEFAULT_APPLIES, |top| located(top, "tls_cipher_suites", read_cipher_suites));
    old.version_min = located(top, "tls_min_version", |top, key| {
        let text = top.text(key)?;
        let new = match text.as_str() {
            "tls10" => "TLSv1_0",
            "tls11" => "TLSv1_1",
            "tls12" => "TLSv1_2",
            "tls13" => "TLSv1_3",
            _ => return top.tolerantly(DEFAULT_APPLIES, |top| parse_version(top, key, &text)),
        };
        let advice = format!("please specify '{new}' instead");
        top.warn(key, format!("'tls_min_version' value '{text}' is deprecated, {advice}"));
        parse_version(top, key, new)
    });
    // Before the block `tls` existed, this key did not apply to gRPC.
    if let Some(verify) = &old.verify_incoming {
        keys.grpc.verify_incoming.get_or_insert_with(|| Located { value: false, ..verify.clone() });
    }
    let or = |own: &mut Option<_>, old| *own = own.take().or(old);
    or(&mut keys.https.verify_incoming, located(top, "verify_incoming_https", Fields::bool));
    or(&mut keys.internal_rpc.verify_incoming, located(top, "verify_incoming_rpc", Fields::bool));
    old.verify_server_hostname = located(top, "verify_server_hostname", Fields::bool);
    keys.defaults = keys.defaults.or(&old);
}

fn located<'a, T>(
    fields: &mut Fields<'a>,
    key: &str,
    read: impl FnOnce(&mut Fields<'a>, &str) -> Option<T>,
) -> Option<Located<T>> {
    let value = read(fields, key)?;
    Some(Located { value, path: fields.path(key), location: fields.location_of(key) })
}

fn parse_version(fields: &Fields, key: &str, text: &str) -> Option<Version> {
    let path = fields.path(key);
    match text {
        "" | "TLS_AUTO" | "TLSv1_2" => Some(Version::Tls12),
        "TLSv1_3" => Some(Version::Tls13),
        "TLSv1_0" | "TLSv1_1" => {
            let text = format!("{path}: lictor does not support {text}, because it is unsafe; TLSv1_2 applies");
            fields.warn(key, text);
            Some(Version::Tls12)
        }
        _ => fields.invalid(
            key,
            format!(
                "{path}: invalid TLS version: no matching TLS version found for {text}, please specify one of [TLS_AUTO, TLSv1_0, TLSv1_1, TLSv1_2, TLSv1_3]"
            ),
        ),
    }
}

fn read_cipher_suites(fields: &mut Fields, key: &str) -> Option<Vec<CipherSuite>> {
    let text = fields.non_empty_text(key)?;
    let (mut suites, mut unknown, mut unsupported) = (Vec::new(), Vec::new(), Vec::new());
    for name in text.split(',').map(str::trim) {
        match parse_cipher_suite(name) {
            Ok(suite) => suites.push(suite),
            Err(CipherSuiteError::Unknown) => unknown.push(name),
            Err(CipherSuiteError::Unsupported) => unsupported.push(name),
        }
    }
    let path = fields.path(key);
    if !unknown.is_empty() {
        let reason = "no matching Consul Agent TLS cipher suite found for";
        let text = format!("{path}: invalid TLS cipher suites: {reason} {}", unknown.join(","));
        return fields.invalid(key, text);
    }
    if !unsupported.is_empty() {
        let reason = "because cipher suites with CBC are unsafe";
        let used = if suites.is_empty() { "the default ones apply" } else { "the other ones apply" };
        fields.warn(
            key,
            format!("{path}: lictor does not support {}, {reason}; {used}", unsupported.join(",")),
        );
    }
    Some(suites).filter(|suites| !suites.is_empty())
}

impl Keys {
    /// Returns whether HTTPS gets its certificate from the servers. A certificate in a file replaces that.
    pub fn has_automatic_https(&self) -> bool {
        self.auto_encrypt.is_for_https && self.https.inherit(&self.defaults).cert_file.is_none()
    }

    /// Checks the rules that involve several keys, and returns the settings.
    pub fn settings(mut self, node_name: &str, diagnostics: &Diagnostics) -> Settings {
        self.auto_encrypt.is_for_https = self.has_automatic_https();
        self.defaults.check_cipher_suites(diagnostics);
        let [https, grpc, internal_rpc] =
            [&self.https, &self.grpc, &self.internal_rpc].map(|block| block.inherit(&self.defaults));
        let (is_automatic, is_invited) = (self.auto_encrypt.requests, self.auto_encrypt.is_invited);
        let internal_rpc = internal_rpc.settings(is_automatic || is_invited, diagnostics);
        Settings {
            service_certificates: None,
            https: https.for_listener().settings(is_automatic, diagnostics),
            grpc: grpc.for_listener().settings(is_automatic, diagnostics),
            internal_rpc: ConnectionSettings {
                verify_outgoing: internal_rpc.verify_outgoing || is_automatic || is_invited,
                ..internal_rpc
            },
            recursor_authorities: None,
            checks: self.checks,
            server_name: self.server_name.unwrap_or_else(|| node_name.into()),
            auto_encrypt: self.auto_encrypt,
        }
    }
}

impl Block {
    /// Returns this block with the values of `other` for its unset keys.
    fn or(&self, other: &Block) -> Block {
        fn first<T: Clone>(own: &Option<T>, other: &Option<T>) -> Option<T> {
            own.as_ref().or(other.as_ref()).cloned()
        }
        Block {
            ca_file: first(&self.ca_file, &other.ca_file),
            ca_path: first(&self.ca_path, &other.ca_path),
            cert_file: first(&self.cert_file, &other.cert_file),
            key_file: first(&self.key_file, &other.key_file),
            verify_incoming: first(&self.verify_incoming, &other.verify_incoming),
            verify_outgoing: first(&self.verify_outgoing, &other.verify_outgoing),
            verify_server_hostname: first(&self.verify_server_hostname, &other.verify_server_hostname),
            version_min: first(&self.version_min, &other.version_min),
            cipher_suites: first(&self.cipher_suites, &other.cipher_suites),
        }
    }

    /// Like [`or`](Self::or), for `tls.defaults`. Its cipher suites are only for blocks that allow TLS 1.2.
    fn inherit(&self, defaults: &Block) -> Block {
        let mut block = self.or(defaults);
        if block.is_tls13_only() {
            block.cipher_suites = self.cipher_suites.clone();
        }
        block
    }

    /// Returns this block without the keys for outgoing connections, which HTTPS and gRPC do not have.
    fn for_listener(self) -> Block {
        Block { verify_outgoing: None, verify_server_hostname: None, ..self }
    }

    fn is_tls13_only(&self) -> bool {
        self.version_min.as_ref().is_some_and(|version| version.value == Version::Tls13)
    }

    fn check_cipher_suites(&self, diagnostics: &Diagnostics) {
        if let Some(suites) = self.cipher_suites.as_ref().filter(|_| self.is_tls13_only()) {
            let text =
                format!("{}: TLS 1.3 cipher suites are not configurable; the key is ignored", suites.path);
            diagnostics.warn(suites.location.clone(), text);
        }
    }

    /// `is_automatic` says whether the agent gets a certificate from the servers.
    fn settings(&self, is_automatic: bool, diagnostics: &Diagnostics) -> ConnectionSettings {
        self.check_cipher_suites(diagnostics);
        let path = |key: &Option<Located<String>>| {
            key.as_ref().map(|key| &key.value).filter(|path| !path.is_empty()).map(Into::into)
        };
        let is_on = |key: &Option<Located<bool>>| key.as_ref().is_some_and(|key| key.value);
        let identity = match (path(&self.cert_file), path(&self.key_file)) {
            (Some(certificate), Some(key)) => Some(IdentityFiles { certificate, key }),
            (None, None) => None,
            (certificate, _) => {
                let (set, missing) = match certificate {
                    Some(_) => (&self.cert_file, "key_file"),
                    None => (&self.key_file, "cert_file"),
                };
                if let Some(Located { path, location, .. }) = set {
                    let expected = "expected both a certificate and its private key";
                    diagnostics
                        .error(location.clone(), format!("{path} is set without {missing}; {expected}"));
                }
                return ConnectionSettings::default();
            }
        };
        let settings = ConnectionSettings {
            authorities: path(&self.ca_file)
                .map(AuthorityFiles::File)
                .or_else(|| path(&self.ca_path).map(AuthorityFiles::Directory)),
            identity,
            verify_incoming: is_on(&self.verify_incoming),
            verify_outgoing: is_on(&self.verify_outgoing) || is_on(&self.verify_server_hostname),
            verify_server_hostname: is_on(&self.verify_server_hostname),
            version_min: self.version_min.as_ref().map(|version| version.value).unwrap_or_default(),
            cipher_suites: self.cipher_suites.as_ref().map(|suites| suites.value.clone()),
        };
        if let Err(missing) = settings.check()
            && !(is_automatic && missing == Missing::Certificate)
        {
            let key = match missing {
                Missing::AuthorityForOutgoing => {
                    self.verify_server_hostname.as_ref().or(self.verify_outgoing.as_ref())
                }
                Missing::AuthorityForIncoming | Missing::Certificate => self.verify_incoming.as_ref(),
            };
            let location = key.map(|key| key.location.clone()).unwrap_or_default();
            diagnostics.error(location, missing.to_string());
        }
        settings
    }
}
