//! The certificates that the service mesh trusts. In JSON, they are the body of `/v1/connect/ca/roots`.

use serde::{Deserialize, Serialize};

use crate::Text;

/// All trusted roots.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct CaRoots {
    #[serde(rename = "ActiveRootID")]
    pub active_root_id: Text,
    /// The host in the URIs of all identities: a UUID and `.consul`.
    pub trust_domain: Text,
    pub roots: Vec<CaRoot>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct CaRoot {
    /// SHA-1 of the certificate.
    #[serde(rename = "ID")]
    pub id: Text,
    pub name: Text,
    pub serial_number: u64,
    /// Identifies the key that signs leaves in this datacenter. A leaf with another authority key ID is outdated.
    #[serde(rename = "SigningKeyID")]
    pub signing_key_id: Text,
    /// The UUID in the trust domain.
    pub external_trust_domain: Text,
    /// Start and end of the validity, in seconds since 1970.
    #[serde(with = "rfc3339")]
    pub not_before: i64,
    #[serde(with = "rfc3339")]
    pub not_after: i64,
    /// The certificate as PEM.
    pub root_cert: Text,
    /// The bridge from the former root while that is trusted, and then the intermediate of a secondary datacenter.
    pub intermediate_certs: Option<Vec<Text>>,
    /// Whether new leaves belong to this root.
    pub active: bool,
    pub private_key_type: Text,
    pub private_key_bits: u16,
    pub create_index: u64,
    pub modify_index: u64,
}

impl CaRoots {
    pub fn active(&self) -> Option<&CaRoot> {
        self.root(&self.active_root_id)
    }

    pub fn root(&self, id: &str) -> Option<&CaRoot> {
        self.roots.iter().find(|root| *root.id == *id)
    }

    /// Returns the certificates that peers must trust, as PEM. It has no intermediates.
    pub fn pem(&self) -> String {
        self.roots.iter().map(|root| &*root.root_cert).collect()
    }
}

impl CaRoot {
    /// Returns the certificates that follow each leaf, as PEM. Each is signed by the next one, or by a root.
    pub fn chain(&self) -> String {
        self.intermediate_certs.iter().flatten().rev().map(|certificate| &**certificate).collect()
    }
}

/// Encodes seconds since 1970 as a time in UTC.
mod rfc3339 {
    use chrono::{DateTime, SecondsFormat};
    use serde::{Deserialize, Deserializer, Serializer, de::Error};

    pub fn serialize<S: Serializer>(secs: &i64, serializer: S) -> Result<S::Ok, S::Error> {
        let time = DateTime::from_timestamp(*secs, 0).unwrap_or_default();
        serializer.serialize_str(&time.to_rfc3339_opts(SecondsFormat::Secs, true))
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<i64, D::Error> {
        let time = DateTime::parse_from_rfc3339(&String::deserialize(deserializer)?);
        time.map(|time| time.timestamp()).map_err(D::Error::custom)
    }
}
