//! The fields by which a filter selects config entries.

use super::{ConfigEntry, EntryBody};
use crate::filter::{Field, Found, Kind, Shape};

impl Shape for ConfigEntry {
    type Record = ConfigEntry;

    /// A field that the kind of an entry lacks is an empty text.
    fn field(path: &[&str]) -> Option<Field<ConfigEntry>> {
        match path {
            ["Kind"] => Field::text(|entry: &ConfigEntry| entry.kind().as_str()),
            ["Name"] => Field::text(|entry: &ConfigEntry| &entry.name),
            ["Meta"] => Field::new(Kind::Keys, |entry: &ConfigEntry, holds| {
                holds(Found::Keys {
                    is_empty: entry.meta.is_empty(),
                    has: &|key| entry.meta.contains_key(key),
                })
            }),
            ["Meta", key] => {
                let key = key.to_string();
                Field::new(Kind::Text, move |entry: &ConfigEntry, holds| {
                    holds(entry.meta.get(&*key).map_or(Found::Missing, |value| Found::Text(value)))
                })
            }
            ["Protocol"] => Field::text(|entry: &ConfigEntry| match &entry.body {
                EntryBody::ServiceDefaults(defaults) => &defaults.protocol,
                _ => "",
            }),
            ["DefaultSubset"] => Field::text(|entry: &ConfigEntry| match &entry.body {
                EntryBody::Resolver(resolver) => &resolver.default_subset,
                _ => "",
            }),
            ["Mode"] => Field::text(|entry| modes(entry)[0]),
            ["MutualTLSMode"] => Field::text(|entry| modes(entry)[1]),
            ["MeshGateway", "Mode"] => Field::text(|entry| modes(entry)[2]),
            _ => None,
        }
    }
}

/// Returns the modes of the proxy, of mutual TLS and of gateways.
fn modes(entry: &ConfigEntry) -> [&str; 3] {
    match &entry.body {
        EntryBody::ServiceDefaults(it) => [&it.mode, &it.mutual_tls_mode, &it.mesh_gateway.mode],
        EntryBody::ProxyDefaults(it) => [&it.mode, &it.mutual_tls_mode, &it.mesh_gateway.mode],
        _ => [""; 3],
    }
}
