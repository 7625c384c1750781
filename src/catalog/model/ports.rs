//! The named ports of a service.

use std::{ops::Deref, sync::Arc};

use serde::{Deserialize, Serialize};

use super::text::Text;

/// Most named ports of one instance.
pub const PORTS_MAX: usize = 64;

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default)]
pub struct NamedPort {
    pub name: Text,
    pub port: u16,
    /// Whether this port is also the `port` of the service.
    pub default: bool,
}

/// A list of named ports. Most services have none, so it needs only one word.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ports(Option<Arc<Vec<NamedPort>>>);

impl Ports {
    pub fn is_empty(&self) -> bool {
        self.0.is_none()
    }
}

impl From<Vec<NamedPort>> for Ports {
    fn from(ports: Vec<NamedPort>) -> Self {
        Ports((!ports.is_empty()).then(|| Arc::new(ports)))
    }
}

impl Deref for Ports {
    type Target = [NamedPort];

    fn deref(&self) -> &[NamedPort] {
        self.0.as_deref().map_or(&[], Vec::as_slice)
    }
}
