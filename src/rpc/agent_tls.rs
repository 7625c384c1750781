//! Certificates for the connections between agents, and the name that those of servers must have.

use std::{collections::BTreeSet, fmt, sync::Arc, time::Duration};

use rustls::{ClientConfig, ServerConfig, pki_types::CertificateDer};
use tokio::time::timeout;
use uuid::Uuid;

use lictor_catalog::Text;
use lictor_io::{
    clock,
    net::tls::{Tls, check_name, invited_host, mesh_identity},
};

/// TLS settings of the connections to the servers of one datacenter.
#[derive(Clone)]
pub struct AgentTls {
    certificates: Arc<Tls>,
    /// Domain of the catalog, without the final dot.
    domain: Text,
    datacenter: Text,
}

/// A name in the certificates of all invited servers.
pub const ANY_SERVER: &str = "server.lictor.invalid";

/// How long a new connection waits for the first automatic certificate. It is shorter than any time limit for
/// connecting, so that the caller learns the reason.
const CERTIFICATE_WAIT: Duration = Duration::from_millis(800);

/// Why an agent with a valid certificate is refused.
#[derive(Clone, Copy, Debug, thiserror::Error)]
pub(super) enum Refusal {
    #[error("was removed")]
    Removed,
    #[error("has an unknown key, and an authority that `lictor rotate` replaces")]
    ReplacedAuthority,
}

impl AgentTls {
    pub fn new(certificates: Arc<Tls>, domain: &str, datacenter: &Text) -> AgentTls {
        let domain = domain.trim_end_matches('.').into();
        AgentTls { certificates, domain, datacenter: datacenter.clone() }
    }

    /// Returns the settings for another datacenter.
    pub fn of_datacenter(&self, datacenter: &Text) -> AgentTls {
        AgentTls { datacenter: datacenter.clone(), ..self.clone() }
    }

    /// Returns the name that a certificate must have to identify a server of the datacenter, such as
    /// `server.dc1.consul`.
    pub fn server_name(&self) -> String {
        format!("server.{}.{}", self.datacenter, self.domain)
    }

    /// Returns whether a certificate of this agent has expired, also one for HTTPS or gRPC.
    pub fn has_expired_certificate(&self) -> bool {
        let (current, now_secs) = (self.certificates.current(), clock::utc().timestamp());
        current.certificates().iter().any(|certificate| certificate.expires_secs <= now_secs)
    }

    /// Returns whether this agent accepts connections without TLS.
    pub fn accepts_plain(&self) -> bool {
        !self.certificates.current().settings().internal_rpc.verify_incoming
    }

    /// Returns once this agent accepts only connections with TLS.
    pub(super) async fn rejects_plain(&self) {
        loop {
            let replaced = self.certificates.replaced();
            if !self.accepts_plain() {
                return;
            }
            replaced.await;
        }
    }

    /// Returns whether this agent can verify the certificates of others.
    pub fn has_authorities(&self) -> bool {
        self.certificates.current().internal_rpc.authorities.is_some()
    }

    /// Returns the configuration for accepted connections. `None` without a certificate.
    pub(super) fn incoming(&self) -> Option<Arc<ServerConfig>> {
        self.certificates.current().internal_rpc.server.clone()
    }

    /// Returns the configuration for connections to servers. `None` if they do not use TLS.
    pub(super) fn outgoing(&self) -> Option<Arc<ClientConfig>> {
        self.certificates.current().internal_rpc.client.clone()
    }

    /// Returns the configuration for a connection to a server without the certificate of this agent.
    pub(super) fn anonymous(&self) -> Option<Arc<ClientConfig>> {
        self.certificates.current().anonymous_client()
    }

    pub(super) fn for_known_servers(&self, keys: BTreeSet<Uuid>) -> Option<Arc<ClientConfig>> {
        self.certificates.current().client_for_known_servers(keys)
    }

    /// Returns whether this server signs the certificates of client agents.
    pub(super) fn signs_certificates(&self) -> bool {
        self.certificates.current().settings().auto_encrypt.allows
    }

    /// Returns whether this agent gets its certificate with the token of its host.
    pub fn is_invited(&self) -> bool {
        self.certificates.current().settings().auto_encrypt.is_invited
    }

    /// Returns whether this server answers invited hosts.
    pub(super) fn accepts_invitations(&self) -> bool {
        self.is_invited() || self.certificates.automatic().hosts.has_authority()
    }

    /// Returns the certificates of the authorities that sign for servers, as DER. This reads files.
    pub fn authorities(&self) -> Result<Vec<Vec<u8>>, String> {
        if let Some(trust) = self.certificates.automatic().trust {
            return Ok(trust.authorities.iter().map(|certificate| certificate.to_vec()).collect());
        }
        let files = self.certificates.current().settings().internal_rpc.authorities.clone();
        files.ok_or("tls.internal_rpc has no ca_file")?.certificates()
    }

    /// Returns whether a verified certificate is that of an invited server in any datacenter, or of any server in this one.
    pub(super) fn is_of_any_server(&self, certificate: &CertificateDer) -> bool {
        self.check_server(Some(certificate)).is_ok()
            || invited_host(certificate).is_some()
                && check_not_of_mesh(certificate).is_ok()
                && check_name(certificate, ANY_SERVER).is_ok()
    }

    /// Returns why a certificate does not count, although it has passed a handshake.
    pub(super) fn refusal(&self, certificate: &CertificateDer) -> Option<Refusal> {
        let automatic = self.certificates.automatic();
        if invited_host(certificate).is_some_and(|host| automatic.hosts.is_removed(host)) {
            return Some(Refusal::Removed);
        }
        let is_excluded = automatic.trust.is_some_and(|trust| !trust.accepts(certificate));
        is_excluded.then_some(Refusal::ReplacedAuthority)
    }

    /// Returns once a certificate is refused.
    pub(super) async fn removal(&self, certificate: &CertificateDer<'_>) {
        loop {
            let replaced = self.certificates.replaced();
            if self.refusal(certificate).is_some() {
                return;
            }
            replaced.await;
        }
    }

    /// Returns why the last request for the automatic certificate of this agent failed. `None` if it did not.
    pub fn enrollment_problem(&self) -> Option<String> {
        self.certificates.automatic().problem
    }

    /// Returns whether the certificate of this invited agent seems to have twice its life left.
    pub fn is_clock_behind(&self) -> bool {
        let latest_secs = clock::utc().timestamp() + 180 * 24 * 60 * 60;
        self.is_invited() && self.certificates.automatic().end_secs() > Some(latest_secs)
    }

    /// Returns the end of the automatic certificate for HTTPS, in seconds since 1970.
    pub fn https_end_secs(&self) -> Option<i64> {
        self.certificates.automatic().https_end_secs()
    }

    /// Works like [`AgentTls::enrollment_problem`], for the certificate for HTTPS.
    pub fn https_problem(&self) -> Option<String> {
        self.certificates.automatic().https_problem
    }

    /// Waits a moment if this agent requests its certificate, and has none yet.
    ///
    /// # Errors
    /// Returns why it still has none.
    pub(super) async fn wait_for_certificate(&self) -> Result<(), String> {
        let received = async {
            loop {
                let (replaced, current) = (self.certificates.replaced(), self.certificates.current());
                let is_automatic = current.settings().auto_encrypt.requests || self.is_invited();
                if !is_automatic || current.internal_rpc.key.is_some() {
                    return;
                }
                replaced.await;
            }
        };
        timeout(CERTIFICATE_WAIT, received).await.map_err(|_| {
            let reason = self.enrollment_problem().unwrap_or_else(|| "no server has responded".into());
            let feature = if self.is_invited() { "" } else { "auto_encrypt: " };
            format!("{feature}this agent has no certificate yet: {reason}")
        })
    }

    /// Notes that a server has rejected the certificate of this agent, so that an automatic one is replaced.
    pub(super) fn report_rejection(&self) {
        self.certificates.rejected.notify_waiters();
    }

    /// Checks that a verified certificate identifies a server of the datacenter.
    ///
    /// # Errors
    /// Returns what is missing.
    pub(super) fn check_server(&self, certificate: Option<&CertificateDer>) -> Result<(), String> {
        match certificate {
            Some(certificate) => {
                check_not_of_mesh(certificate).and_then(|()| check_name(certificate, &self.server_name()))
            }
            None if !self.has_authorities() => {
                Err("this server cannot verify certificates without ca_file in tls.internal_rpc".into())
            }
            None => Err(format!("no certificate for {} was sent", self.server_name())),
        }
    }

    /// Checks that the own certificate identifies this agent as a server.
    ///
    /// # Errors
    /// Returns the file of the certificate, and what is missing.
    pub fn check_own_certificate(&self) -> Result<(), String> {
        let current = self.certificates.current();
        let (Some(key), Some(certificate)) = (&current.internal_rpc.key, &current.internal_rpc.certificate)
        else {
            return Ok(());
        };
        let checked = self.check_server(key.end_entity_cert().ok());
        checked.map_err(|reason| format!("{}: {reason}", certificate.file.display()))
    }
}

/// Checks that a certificate is not one of the mesh. Services and client agents can obtain those, so they never identify
/// a server, even if `ca_file` has their root.
pub(super) fn check_not_of_mesh(certificate: &CertificateDer) -> Result<(), String> {
    mesh_identity(certificate).map_or(Ok(()), |identity| {
        Err(format!("the certificate is that of {identity:?} in the mesh, and identifies no server"))
    })
}

impl fmt::Debug for AgentTls {
    /// Leaves out the certificates, because they contain private keys.
    fn fmt(&self, formatter: &mut fmt::Formatter) -> fmt::Result {
        formatter.debug_tuple("AgentTls").field(&self.server_name()).finish()
    }
}
