//! What an agent reports about its listeners and its certificates.

use serde::{Deserialize, Serialize};

/// The response of `/v1/agent/listeners`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Listeners {
    pub listeners: Vec<Listener>,
    /// Whether connections to servers use TLS.
    pub verifies_servers: bool,
    /// Whether these connections also require that the certificate has the name of a server.
    pub verifies_server_names: bool,
    pub certificates: Vec<CertificateStatus>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Listener {
    /// Name for people, such as `DNS over TLS`.
    pub protocol: String,
    pub address: String,
    pub protection: Protection,
}

/// How the traffic of a listener is secured.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Protection {
    None,
    /// The listener accepts connections with and without TLS.
    OptionalTls,
    Tls,
    /// Clients need a certificate.
    MutualTls,
    GossipKey,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct CertificateStatus {
    /// The connections that use the certificate: `HTTPS`, `gRPC` or `RPC`.
    pub used_for: Vec<String>,
    /// Whether this is the certificate of a trusted authority, and not one of this agent.
    pub is_authority: bool,
    /// File or directory. `None` if the agent gets the certificate from the servers.
    pub file: Option<String>,
    /// End of the lifetime in the format of RFC 3339. `None` if the certificate is missing or cannot be read.
    pub expires: Option<String>,
    /// Remaining lifetime by the clock of this agent. It is negative after the end.
    pub seconds_left: Option<i64>,
    /// Why the certificate cannot be read or renewed.
    pub error: Option<String>,
}
