//! Formats the service identities and node identities of tokens and roles.

use serde_json::Value;

use crate::output::value_text;

pub fn service_identity(identity: &Value) -> String {
    let datacenters = names(&identity["Datacenters"]);
    let datacenters = if datacenters.is_empty() { "all" } else { &datacenters };
    format!("{} (Datacenters: {datacenters})", value_text(&identity["ServiceName"]))
}

pub fn node_identity(identity: &Value) -> String {
    format!("{} (Datacenter: {})", value_text(&identity["NodeName"]), value_text(&identity["Datacenter"]))
}

pub fn names(list: &Value) -> String {
    list.as_array().into_iter().flatten().map(value_text).collect::<Vec<_>>().join(", ")
}
