//! The settings of the agent that a client has asked, for a server that explains the response of that agent.

use serde::{Deserialize, Serialize};

use crate::{select::Level, settings::Settings};
use lictor_catalog::{Locality, fold};

/// Where an agent is, and which instances of one service it prefers.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Viewpoint {
    datacenter: String,
    node: String,
    locality: Locality,
    /// `None` if the request has no viewpoint.
    level: Option<Level>,
    /// Its `lictor.dns.failover`.
    failover: Option<Vec<String>>,
}

impl Viewpoint {
    pub(crate) fn new(settings: &Settings, service: &str) -> Viewpoint {
        Viewpoint {
            datacenter: settings.datacenter.clone(),
            node: settings.node.clone(),
            locality: settings.locality.clone(),
            level: Some(settings.prefer.for_service(&fold(service))),
            failover: Some(settings.failover.clone()),
        }
    }

    /// Returns the settings of this server, with the place and the preference of the other agent.
    pub(crate) fn apply(self, own: &Settings) -> Settings {
        let node = if self.datacenter == own.datacenter { self.node } else { String::new() };
        let prefer = self.level.map(|level| ("*".to_string(), level)).into_iter().collect();
        let failover = self.failover.unwrap_or_else(|| own.failover.clone());
        Settings { node, locality: self.locality, prefer, failover, ..own.clone() }
    }
}
