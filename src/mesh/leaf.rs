//! The certificate of a service with its private key, and how it is obtained.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::{error::MeshError, subject::Subject};
use lictor_catalog::{Secret, Text};
use lictor_cluster::{
    Cluster, SignError,
    pki::{self, CertificateInfo, SpiffeId},
};
use lictor_rpc::ErrorKind;

/// A certificate of a service. Its debug format hides the key.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Leaf {
    /// Hexadecimal bytes with colons between them.
    pub serial: String,
    /// The certificate and its intermediates as PEM.
    pub chain: String,
    /// The private key as PEM.
    pub key: String,
    pub uri: String,
    /// Start of the validity, in seconds since 1970.
    pub not_before_secs: i64,
    /// End of the validity, in seconds since 1970.
    pub not_after_secs: i64,
    /// ID of the key that has signed the certificate.
    pub authority_key_id: String,
}

impl Leaf {
    /// Creates a key, and has a server sign a certificate for it. The key does not leave this agent.
    pub async fn request(
        cluster: &Cluster,
        subject: &Subject,
        token: &Secret,
        trust_domain: &str,
    ) -> Result<Leaf, MeshError> {
        let own = &cluster.identity().datacenter;
        let datacenter = if subject.datacenter.is_empty() { own } else { &subject.datacenter };
        let id = service_id(trust_domain, datacenter, &subject.name);
        let created = pki::create_request(&id, &[], &[]).map_err(MeshError::Unavailable)?;
        let signed = cluster.sign(&created.request, token, &subject.datacenter).await;
        let signed = signed.map_err(|error| match error {
            // A server has accepted the token for the roots of this leaf just before.
            SignError::Forbidden(text) => MeshError::Forbidden(ErrorKind::Denied, text),
            SignError::RateLimited => MeshError::RateLimited,
            other => MeshError::Unavailable(other.to_string()),
        })?;
        let info = CertificateInfo::parse(&signed.chain).map_err(MeshError::Unavailable)?;
        Ok(Leaf {
            serial: info.serial,
            chain: signed.chain,
            key: created.key,
            uri: id.to_string(),
            not_before_secs: info.not_before,
            not_after_secs: info.not_after,
            authority_key_id: info.authority_key_id,
        })
    }

    /// Returns a time between 60 and 90 % of the validity, in seconds since 1970. `random` is between 0 and 1.
    pub(super) fn renewal_secs(&self, random: f64) -> i64 {
        let life_secs = self.not_after_secs.saturating_sub(self.not_before_secs);
        self.not_before_secs.saturating_add((life_secs as f64 * (0.6 + 0.3 * random)) as i64)
    }
}

impl fmt::Debug for Leaf {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Leaf").field("serial", &self.serial).field("uri", &self.uri).finish_non_exhaustive()
    }
}

/// Returns the identity of a service.
pub(super) fn service_id(trust_domain: &str, datacenter: &Text, name: &Text) -> SpiffeId {
    let (trust_domain, datacenter, name) = (trust_domain.into(), datacenter.to_string(), name.to_string());
    SpiffeId::Service { trust_domain, datacenter, name }
}
