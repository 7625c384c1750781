//! TLS settings, as the configuration provides them.

use std::path::PathBuf;

use rustls::CipherSuite;

use super::{AutoEncrypt, provider};

/// TLS settings of an agent. A reload can change them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Settings {
    pub https: ConnectionSettings,
    pub grpc: ConnectionSettings,
    /// Requests between agents, Raft, and health checks if `checks` is true.
    pub internal_rpc: ConnectionSettings,
    /// Authorities that may sign the certificates of recursors, in addition to those that the operating system trusts.
    pub recursor_authorities: Option<AuthorityFiles>,
    /// Whether health checks use the authorities and the certificate of `internal_rpc`.
    pub checks: bool,
    /// Name that the certificates of checked servers must have if `checks` is true and a check does not set its own.
    pub server_name: String,
    pub auto_encrypt: AutoEncrypt,
    /// The directory of `lictor cert`, which may be missing. `None` unless the agent was invited.
    pub service_certificates: Option<PathBuf>,
}

impl Settings {
    /// Returns whether HTTPS and DNS over TLS have a certificate, or will receive one.
    pub fn has_https_certificate(&self) -> bool {
        self.https.identity.is_some() || self.auto_encrypt.requests
    }
}

/// Settings of the connections of one kind.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ConnectionSettings {
    /// Files with the certificates of the trusted authorities.
    pub authorities: Option<AuthorityFiles>,
    /// Certificate of this agent.
    pub identity: Option<IdentityFiles>,
    /// Whether clients must present a certificate of a trusted authority.
    pub verify_incoming: bool,
    /// Whether outgoing connections use TLS and verify the certificate's authority.
    pub verify_outgoing: bool,
    /// Whether outgoing connections also verify the server's name.
    pub verify_server_hostname: bool,
    pub version_min: Version,
    /// Allowed cipher suites of TLS 1.2. `None` allows all. Those of TLS 1.3 are always allowed.
    pub cipher_suites: Option<Vec<CipherSuite>>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AuthorityFiles {
    File(PathBuf),
    /// All files in this directory and its subdirectories.
    Directory(PathBuf),
}

/// Files with a certificate and its private key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IdentityFiles {
    pub certificate: PathBuf,
    pub key: PathBuf,
}

/// A protocol version.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Version {
    #[default]
    Tls12,
    Tls13,
}

/// What the settings of a connection need. The texts are Consul's.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Missing {
    #[error("VerifyIncoming set but no CA certificates were provided")]
    AuthorityForIncoming,
    #[error("VerifyOutgoing set but no CA certificates were provided")]
    AuthorityForOutgoing,
    #[error(
        "VerifyIncoming requires either a Cert and Key pair in the configuration file, or auto_encrypt/auto_config be enabled"
    )]
    Certificate,
}

/// Why a name of a cipher suite cannot be used.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CipherSuiteError {
    /// Consul supports this suite. It is unsafe, and lictor does not support it.
    Unsupported,
    Unknown,
}

impl ConnectionSettings {
    /// Checks the settings together.
    ///
    /// # Errors
    /// Returns what is missing.
    pub fn check(&self) -> Result<(), Missing> {
        match self {
            ConnectionSettings { verify_incoming: true, authorities: None, .. } => {
                Err(Missing::AuthorityForIncoming)
            }
            ConnectionSettings { verify_outgoing: true, authorities: None, .. } => {
                Err(Missing::AuthorityForOutgoing)
            }
            ConnectionSettings { verify_incoming: true, identity: None, .. } => Err(Missing::Certificate),
            _ => Ok(()),
        }
    }
}

/// Parses the name of a cipher suite of TLS 1.2, such as `TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256`.
pub fn parse_cipher_suite(name: &str) -> Result<CipherSuite, CipherSuiteError> {
    let provider = provider();
    let mut suites = provider.cipher_suites.iter().filter(|suite| suite.tls13().is_none());
    if let Some(suite) = suites.find(|suite| suite.suite().as_str() == Some(name)) {
        return Ok(suite.suite());
    }
    let authentication = name.strip_prefix("TLS_ECDHE_").and_then(|name| name.split_once("_WITH_"));
    Err(match authentication {
        Some(("ECDSA" | "RSA", "AES_128_CBC_SHA" | "AES_256_CBC_SHA")) => CipherSuiteError::Unsupported,
        _ => CipherSuiteError::Unknown,
    })
}
