//! The keys of the invited hosts that this agent knows. Their certificates count whatever the date is, so that neither a
//! wrong clock nor a lost authority cuts a host off. The signature, the name and the removal of a host are still checked.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use arc_swap::ArcSwap;
use rustls::pki_types::{CertificateDer, UnixTime};
use uuid::Uuid;
use x509_parser::prelude::{FromDer, X509Certificate};

use super::trust::host_key_id;

/// The [IDs](host_key_id) of these keys. Clones share them, so a change needs no new configuration of TLS.
#[derive(Clone, Debug, Default)]
pub struct KnownKeys {
    pub servers: Arc<ArcSwap<BTreeSet<Uuid>>>,
    /// The keys of all hosts in the catalog. A client agent has none.
    pub hosts: Arc<ArcSwap<BTreeSet<Uuid>>>,
}

impl KnownKeys {
    /// Returns the time as of which the certificate of a server is verified.
    pub(super) fn time_for_server(&self, certificate: &CertificateDer, now: UnixTime) -> UnixTime {
        start_if(certificate, |key| self.servers.load().contains(key)).unwrap_or(now)
    }

    /// Does the same for an agent that connects to this server.
    pub(super) fn time_for_caller(&self, certificate: &CertificateDer, now: UnixTime) -> UnixTime {
        start_if(certificate, |key| self.servers.load().contains(key) || self.hosts.load().contains(key))
            .unwrap_or(now)
    }
}

fn start_if(certificate: &CertificateDer, is_known: impl Fn(&Uuid) -> bool) -> Option<UnixTime> {
    let (_, parsed) = X509Certificate::from_der(certificate).ok()?;
    let start_secs = u64::try_from(parsed.validity().not_before.timestamp()).ok()?;
    let key = host_key_id(&parsed.public_key().subject_public_key.data);
    is_known(&key).then(|| UnixTime::since_unix_epoch(Duration::from_secs(start_secs)))
}

/// Returns the end of a certificate, in seconds since 1970.
pub(super) fn end_secs(certificate: &CertificateDer) -> Option<i64> {
    let (_, parsed) = X509Certificate::from_der(certificate).ok()?;
    Some(parsed.validity().not_after.timestamp())
}
