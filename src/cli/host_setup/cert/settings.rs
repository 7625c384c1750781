//! The stored flags of `lictor cert issue`.

use serde::{Deserialize, Serialize};

use super::owner::Owner;
use lictor_catalog::Secret;

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Settings {
    pub services: Vec<String>,
    pub owner: Owner,
    /// The units of systemd that are reloaded after a renewal.
    pub units: Vec<String>,
    /// Those of the units that are restarted instead. Only settings from 0.4.0 have any, and are `None` until they are migrated.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub restarts: Option<Vec<String>>,
    /// A line for the shell, which runs after that.
    pub command: Option<String>,
    /// `None` for the token of the host.
    pub token: Option<Secret>,
}

impl Settings {
    /// Returns warnings about what these settings store, and about what they drop from the former ones.
    pub fn warnings(&self, former: &Settings) -> Vec<String> {
        let dropped = [
            ("-owner", self.owner == Owner::default() && former.owner != self.owner),
            ("-reload", former.units.iter().any(|unit| !self.units.contains(unit))),
            ("-command", self.command.is_none() && former.command.is_some()),
        ];
        let dropped = dropped.into_iter().filter(|(_, is_dropped)| *is_dropped);
        let mut warnings = Vec::from_iter(
            dropped.map(|(flag, _)| format!("The former {flag} no longer applies. To keep it, repeat it.")),
        );
        if self.token.is_some() && self.token != former.token {
            warnings.push(
                "The token is stored for the renewals. Give it only service:write, because `lictor rotate` revokes those of administrators.".into(),
            );
        }
        warnings
    }
}
