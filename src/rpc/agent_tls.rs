//! Certificates for the connections between agents, and the name that those of servers must have.

use std::{fmt, sync::Arc};

use rustls::{ClientConfig, ServerConfig, pki_types::CertificateDer};

use crate::{
    catalog::Text,
    net::tls::{Tls, check_name},
};

/// TLS settings of the connections to the servers of one datacenter.
#[derive(Clone)]
pub struct AgentTls {
    certificates: Arc<Tls>,
    /// Domain of the catalog, without the final dot.
    domain: Text,
    datacenter: Text,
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
    pub(crate) fn has_expired_certificate(&self) -> bool {
        let (current, now_secs) = (self.certificates.current(), chrono::Utc::now().timestamp());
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

    /// Checks that a verified certificate identifies a server of the datacenter.
    ///
    /// # Errors
    /// Returns what is missing.
    pub(super) fn check_server(&self, certificate: Option<&CertificateDer>) -> Result<(), String> {
        match certificate {
            Some(certificate) => check_name(certificate, &self.server_name()),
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

impl fmt::Debug for AgentTls {
    /// Leaves out the certificates, because they contain private keys.
    fn fmt(&self, formatter: &mut fmt::Formatter) -> fmt::Result {
        formatter.debug_tuple("AgentTls").field(&self.server_name()).finish()
    }
}
