//! What an agent says about the containers of its host, in the JSON format of `GET /v1/agent/explain`.

use serde::{Deserialize, Serialize};

/// The key that follows those of the explanation if the name is that of a container.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct OfContainer {
    pub container: Option<ExplainedContainer>,
}

/// A container, and what became of its labels.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct ExplainedContainer {
    #[serde(rename = "ID")]
    pub id: String,
    pub name: String,
    pub node: String,
    /// Why the container is healthy, or why it is not.
    pub state: String,
    /// The services that its labels or Compose name, also those that are not registered.
    pub services: Vec<String>,
    /// Why it has no instance, if no note says so. Otherwise empty.
    pub reason: String,
    pub instances: Vec<ContainerInstance>,
    pub labels: Vec<ContainerLabel>,
    /// Its faults, and then its notes.
    pub notes: Vec<String>,
    /// Whether a problem of an agent affects the explained name.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub name_has_problem: bool,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct ContainerInstance {
    #[serde(rename = "ID")]
    pub id: String,
    pub service: String,
    pub address: String,
    pub port: u16,
    pub tags: Vec<String>,
    /// `passing`, or why the instance is not.
    pub health: String,
}

/// A label or an environment variable, without its value.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct ContainerLabel {
    pub key: String,
    pub is_variable: bool,
    pub result: String,
}
