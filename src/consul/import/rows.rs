//! Nodes, services and checks in the form of the HTTP API. Consul and lictor use the same form.

use std::collections::BTreeMap;

use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::Value;

use lictor_catalog::{InvalidMeta, VIRTUAL_TAG, check_meta};

/// Metadata of copied nodes and instances. Its value is the datacenter from which they were copied.
pub const MARKER: &str = lictor_cluster::node::agent_node::IMPORTED_META;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Node {
    /// Name of the node.
    #[serde(rename = "Node")]
    pub name: String,
    #[serde(rename = "ID")]
    pub id: String,
    pub address: String,
    pub tagged_addresses: CopiedJson,
    #[serde(deserialize_with = "null_as_default")]
    pub meta: BTreeMap<String, String>,
    pub locality: CopiedJson,
    #[serde(skip_serializing)]
    pub create_index: Version,
    pub modify_index: Version,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(remote = "Self", rename_all = "PascalCase", default)]
pub struct Service {
    #[serde(rename = "ID")]
    pub id: String,
    /// Name of the service.
    #[serde(rename = "Service")]
    pub name: String,
    pub kind: String,
    #[serde(deserialize_with = "null_as_default")]
    pub tags: Vec<String>,
    pub address: String,
    /// Consul accepts any number.
    pub port: i64,
    #[serde(deserialize_with = "null_as_default", skip_serializing_if = "Vec::is_empty")]
    pub ports: Vec<NamedPort>,
    pub socket_path: String,
    #[serde(deserialize_with = "without_virtual_address")]
    pub tagged_addresses: CopiedJson,
    #[serde(deserialize_with = "null_as_default")]
    pub meta: ServiceMeta,
    pub weights: CopiedJson,
    pub enable_tag_override: bool,
    #[serde(deserialize_with = "without_strict_mode")]
    pub proxy: CopiedJson,
    pub connect: CopiedJson,
    pub locality: CopiedJson,
    #[serde(skip_serializing)]
    pub create_index: Version,
    #[serde(skip_serializing)]
    pub modify_index: Version,
}

impl Service {
    /// Returns whether the instance accepts connections of the mesh.
    pub fn is_in_mesh(&self) -> bool {
        self.kind == "connect-proxy" || self.connect.0["Native"] == true
    }
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct NamedPort {
    pub name: String,
    pub port: i64,
    pub default: bool,
}

impl<'de> Deserialize<'de> for Service {
    /// Fills in a missing port as lictor does, so that an instance with only named ports equals its copy.
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Service, D::Error> {
        let service = Service::deserialize(deserializer)?;
        let default = service.ports.iter().find(|it| it.default && service.port == 0);
        Ok(Service { port: default.map_or(service.port, |it| it.port), ..service })
    }
}

impl Serialize for Service {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        Service::serialize(self, serializer)
    }
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Check {
    #[serde(rename = "CheckID")]
    pub id: String,
    pub name: String,
    pub status: String,
    pub notes: String,
    pub output: String,
    /// ID of the service. Empty for a check of the node itself.
    #[serde(rename = "ServiceID")]
    pub service_id: String,
    #[serde(rename = "Type")]
    pub kind: String,
    #[serde(skip_serializing)]
    pub definition: Definition,
}

/// How a program such as consul-esm runs a check. It is not copied, and comparisons ignore it. A restored check keeps its
/// own.
#[derive(Clone, Debug, Default, Deserialize)]
pub struct Definition(pub Value);

impl PartialEq for Definition {
    fn eq(&self, _: &Definition) -> bool {
        true
    }
}

/// An instance of a service with its node, its checks and those of the node.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Instance {
    pub node: Node,
    pub service: Service,
    #[serde(deserialize_with = "null_as_default")]
    pub checks: Vec<Check>,
}

impl Instance {
    /// Returns why lictor cannot store a copy of this instance, as far as that is known without trying it.
    pub fn fault(&self) -> Option<String> {
        let Instance { node, service, .. } = self;
        let name = format!("{} on {}", service.id, node.name);
        if u16::try_from(service.port).is_err() {
            return Some(format!("invalid ports: {name} has the port {}", service.port));
        }
        let pairs = service.meta.0.iter().filter(|(key, _)| *key != MARKER);
        let pairs: Vec<_> = pairs.map(|(key, value)| (&**key, &**value)).chain([(MARKER, "")]).collect();
        Some(match check_meta(pairs.into_iter()).err()? {
            InvalidMeta::TooMany => {
                format!(
                    "too much metadata: {name} has {} keys, and its copy needs one more",
                    service.meta.0.len()
                )
            }
            error => format!("invalid metadata: {name}: {error}"),
        })
    }
}

/// Metadata of an instance. An instance and its copy are equal, although only the copy has [`MARKER`].
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct ServiceMeta(pub BTreeMap<String, String>);

impl PartialEq for ServiceMeta {
    fn eq(&self, other: &ServiceMeta) -> bool {
        let [one, other] = [self, other].map(|meta| meta.0.iter().filter(|(key, _)| *key != MARKER));
        one.eq(other)
    }
}

/// Index at which a catalog has created or last changed an object. Comparisons ignore this value, because each catalog has its own
/// indexes.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct Version(pub u64);

impl PartialEq for Version {
    fn eq(&self, _: &Version) -> bool {
        true
    }
}

/// A JSON value that is copied unchanged. Missing and empty values are equal, because versions of Consul differ in
/// which of them they write.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct CopiedJson(Value);

impl PartialEq for CopiedJson {
    fn eq(&self, other: &CopiedJson) -> bool {
        is_equal(&self.0, &other.0)
    }
}

/// Reads tagged addresses without the virtual one, because each catalog assigns its own.
fn without_virtual_address<'de, D: Deserializer<'de>>(deserializer: D) -> Result<CopiedJson, D::Error> {
    let mut addresses = Value::deserialize(deserializer)?;
    if let Some(addresses) = addresses.as_object_mut() {
        addresses.remove(VIRTUAL_TAG);
    }
    Ok(CopiedJson(addresses))
}

/// Reads the settings of a proxy without the mode of mutual TLS that lictor always has. Consul adds it from its defaults.
fn without_strict_mode<'de, D: Deserializer<'de>>(deserializer: D) -> Result<CopiedJson, D::Error> {
    let mut proxy = Value::deserialize(deserializer)?;
    if let Some(settings) = proxy.as_object_mut() {
        settings.retain(|key, value| key != "MutualTLSMode" || *value != "strict");
    }
    Ok(CopiedJson(proxy))
}

/// Returns whether two values are equal, except for fields that are missing or empty.
pub fn is_equal(one: &Value, other: &Value) -> bool {
    match (one, other) {
        (Value::Object(one), Value::Object(other)) => {
            let is_same = |key: &String| {
                let [one, other] = [one, other].map(|map| map.get(key).unwrap_or(&Value::Null));
                is_equal(one, other)
            };
            one.keys().chain(other.keys()).all(is_same)
        }
        (Value::Array(one), Value::Array(other)) => {
            one.len() == other.len() && one.iter().zip(other).all(|(one, other)| is_equal(one, other))
        }
        _ => one == other || is_empty(one) && is_empty(other),
    }
}

pub fn is_empty(value: &Value) -> bool {
    match value {
        Value::Null => true,
        Value::Bool(flag) => !flag,
        Value::Number(number) => number.as_f64() == Some(0.0),
        Value::String(text) => text.is_empty(),
        Value::Array(items) => items.is_empty(),
        Value::Object(members) => members.values().all(is_empty),
    }
}

fn null_as_default<'de, D: Deserializer<'de>, T: Deserialize<'de> + Default>(from: D) -> Result<T, D::Error> {
    Ok(Option::deserialize(from)?.unwrap_or_default())
}
