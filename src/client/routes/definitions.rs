//! The response of `/v1/agent/definitions`.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use lictor_local::InstanceState;

/// The instances of an agent, and where they are defined.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Definitions {
    /// The directories with the configuration of the agent.
    pub directories: Vec<PathBuf>,
    pub instances: Vec<DefinedInstance>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct DefinedInstance {
    #[serde(rename = "ID")]
    pub id: String,
    pub service: String,
    pub port: u16,
    pub tags: Vec<String>,
    pub health: InstanceState,
    /// Why the servers refuse its registration. `None` if they do not.
    pub refusal: Option<String>,
    pub source: Origin,
    /// The files that define its ID. The last one counts, unless a request has replaced it.
    pub files: Vec<PathBuf>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Origin {
    File,
    Api,
    Container,
}
