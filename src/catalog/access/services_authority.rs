//! The certificate authority of `lictor cert`, which signs the DNS names of services. It is a part of
//! [`AgentsAuthority`](super::AgentsAuthority), so linked datacenters copy it, and a restore leaves it alone.

use serde::{Deserialize, Serialize};

use super::{RotationStep, Secret};
use crate::{Catalog, Text, command::write::Write};

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct ServicesAuthority {
    /// The domains for which it may sign, without a final dot.
    pub domains: Vec<Text>,
    /// The private key of the first root's intermediate, as PEM. The keys of the roots are not stored.
    pub key: Secret,
    /// The current root, and then some that rotations have replaced.
    pub roots: Vec<ServicesRoot>,
}

/// A root with its only intermediate. All certificates are PEM.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct ServicesRoot {
    pub certificate: Text,
    pub intermediate: Text,
    /// The key of this root, signed by the previous intermediate. Empty for the first root.
    pub bridge: Text,
    /// Number of the latest rotation at its creation.
    pub rotation: u64,
    /// Seconds since 1970.
    pub created_secs: i64,
}

/// The command version that introduced this authority.
pub(super) const VERSION: u32 = 10;

impl Catalog {
    pub fn services_authority(&self) -> Option<&ServicesAuthority> {
        self.agents_authority()?.services.as_deref()
    }
}

impl Write<'_> {
    /// Stores the authority, unless there is one.
    pub(super) fn create_services_authority(
        &mut self,
        created: Box<ServicesAuthority>,
    ) -> Result<(), String> {
        let agents = self.catalog.agents_authority().ok_or("there is no authority")?;
        if agents.services.is_some() {
            return Ok(());
        }
        // Until then, the holders of the old secrets could read the key.
        if agents.shared.rotation.step < RotationStep::Replace {
            return Err("a rotation is running; try again when it has ended".into());
        }
        self.change_authority(|agents| agents.services = Some(created));
        Ok(())
    }
}
