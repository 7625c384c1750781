//! Writes the `Proxy` object of a registration in the form in which it is stored and returned.

use std::sync::Arc;

use serde_json::Value;

use super::{Json, encode::NO_PROXY};
use lictor_catalog::{Proxy, ProxySettings, Text, syntax::decode::Settings};

/// A key of the `Proxy` object and its value. The key is written `Name|alias`, where the alias is its name in files.
/// Keys without an alias have the same name in files.
pub type Key = (&'static str, Shape);

/// The type of a value, and when it is returned. Values that are 0, false or empty are not returned, unless stated
/// otherwise.
pub enum Shape {
    Text,
    /// A text that is also returned if it is empty.
    TextAlways,
    /// A text with the default value that agents fill in. It is also returned if it is empty.
    TextOr(&'static str),
    /// The name of a namespace or partition. Only `default` is accepted, and it is not returned.
    TextDefault,
    Flag,
    Port,
    Object(&'static [Key]),
    /// An object that is also returned if it is empty.
    ObjectAlways(&'static [Key]),
    Objects(&'static [Key]),
    /// An object with any keys, such as settings for Envoy. It is returned as it was given.
    Settings,
}

/// The keys in the order of responses. The fields of `ProxySettings` have the names that the keys have in files.
pub const PROXY: &[Key] = &[
    ("EnvoyExtensions|envoy_extensions", Shape::Objects(ENVOY_EXTENSION)),
    ("DestinationServiceName|destination_service_name", Shape::Text),
    ("DestinationServiceID|destination_service_id", Shape::Text),
    ("LocalServiceAddress|local_service_address", Shape::Text),
    ("LocalServicePort|local_service_port", Shape::Port),
    ("LocalServiceSocketPath|local_service_socket_path", Shape::Text),
    ("Mode", Shape::TextAlways),
    ("Config", Shape::Settings),
    ("Upstreams", Shape::Objects(UPSTREAM)),
    ("MeshGateway|mesh_gateway", Shape::ObjectAlways(MESH_GATEWAY)),
    ("Expose", Shape::ObjectAlways(EXPOSE)),
    ("TransparentProxy|transparent_proxy", Shape::Object(TRANSPARENT_PROXY)),
    ("AccessLogs|access_logs", Shape::Object(ACCESS_LOGS)),
];

const ENVOY_EXTENSION: &[Key] = &[
    ("Name", Shape::Text),
    ("Required", Shape::Flag),
    ("Arguments", Shape::Settings),
    ("ConsulVersion|consul_version", Shape::Text),
    ("EnvoyVersion|envoy_version", Shape::Text),
];

/// Default type of an upstream.
const DESTINATION_TYPE: &str = "service";

const UPSTREAM: &[Key] = &[
    ("DestinationType|destination_type", Shape::TextOr(DESTINATION_TYPE)),
    ("DestinationName|destination_name", Shape::TextAlways),
    ("DestinationNamespace|destination_namespace", Shape::TextDefault),
    ("DestinationPartition|destination_partition", Shape::TextDefault),
    ("DestinationPeer|destination_peer", Shape::Text),
    ("Datacenter", Shape::TextAlways),
    ("LocalBindAddress|local_bind_address", Shape::Text),
    ("LocalBindPort|local_bind_port", Shape::Port),
    ("LocalBindSocketPath|local_bind_socket_path", Shape::Text),
    ("LocalBindSocketMode|local_bind_socket_mode", Shape::Text),
    ("Config", Shape::Settings),
    ("MeshGateway|mesh_gateway", Shape::ObjectAlways(MESH_GATEWAY)),
];

const MESH_GATEWAY: &[Key] = &[("Mode", Shape::Text)];

const EXPOSE: &[Key] = &[("Checks", Shape::Flag), ("Paths", Shape::Objects(EXPOSED_PATH))];

const EXPOSED_PATH: &[Key] = &[
    ("ListenerPort|listener_port", Shape::Port),
    ("Path", Shape::Text),
    ("LocalPathPort|local_path_port", Shape::Port),
    ("Protocol", Shape::Text),
    ("ParsedFromCheck|parsed_from_check", Shape::Flag),
];

const TRANSPARENT_PROXY: &[Key] = &[
    ("OutboundListenerPort|outbound_listener_port", Shape::Port),
    ("DialedDirectly|dialed_directly", Shape::Flag),
];

const ACCESS_LOGS: &[Key] = &[
    ("Enabled", Shape::Flag),
    ("DisableListenerLogs|disable_listener_logs", Shape::Flag),
    ("Type", Shape::Text),
    ("Path", Shape::Text),
    ("JSONFormat|json_format", Shape::Text),
    ("TextFormat|text_format", Shape::Text),
];

/// Returns the stored form of a proxy that is registered with an agent, or `None` if it has default values only.
pub fn stored_proxy(mut settings: ProxySettings) -> Option<Arc<Proxy>> {
    let without_type = settings.upstreams.iter_mut().filter(|upstream| upstream.destination_type.is_empty());
    without_type.for_each(|upstream| upstream.destination_type = DESTINATION_TYPE.into());
    catalog_proxy(settings)
}

/// Returns the stored form of a proxy that is written to the catalog directly. It gets no default values.
pub(crate) fn catalog_proxy(settings: ProxySettings) -> Option<Arc<Proxy>> {
    let fields = serde_json::to_value(&settings).expect("all keys of maps are texts");
    let mut json = Json::default();
    write_object(&mut json, &fields, PROXY);
    let proxy = Proxy { destination: settings.destination_service_name.into(), json: json.into_text() };
    (*proxy.json != *NO_PROXY).then(|| Arc::new(proxy))
}

/// Returns settings as JSON with sorted keys, so that equal settings have equal text.
pub(crate) fn settings_text(Settings(settings): &Settings) -> Text {
    let mut json = Json::default();
    if settings.is_null() {
        json.raw("{}")
    } else {
        write(&mut json, settings)
    }
    json.into_text()
}

/// Writes the fields of a struct in the order and spelling of `keys`, without those that are empty.
fn write_object(json: &mut Json, fields: &Value, keys: &[Key]) {
    json.object(|json| {
        for (key, shape) in keys {
            let (name, in_files) = key.split_once('|').unwrap_or((key, key));
            let value = &fields[in_files.to_lowercase()];
            match (shape, value) {
                (Shape::TextDefault, _) => {}
                (Shape::TextAlways | Shape::TextOr(_), _) => write(json.key(name), value),
                (Shape::Object(_), Value::Object(fields)) if fields.values().all(is_empty) => {}
                (Shape::Object(keys) | Shape::ObjectAlways(keys), _) => {
                    write_object(json.key(name), value, keys)
                }
                _ if is_empty(value) => {}
                (Shape::Objects(keys), Value::Array(items)) => {
                    json.key(name).list(|json| items.iter().for_each(|item| write_object(json, item, keys)));
                }
                _ => write(json.key(name), value),
            }
        }
    });
}

fn is_empty(value: &Value) -> bool {
    match value {
        Value::Array(items) => items.is_empty(),
        Value::Object(members) => members.is_empty(),
        other => other.is_null() || other == false || other == 0 || other == "",
    }
}

/// Writes a value in the form of API responses. The keys of objects are sorted.
fn write(json: &mut Json, value: &Value) {
    match value {
        Value::Null => json.null(),
        Value::Bool(flag) => json.flag(*flag),
        Value::Number(number) => match number.as_i128() {
            Some(number) => json.number(number),
            None => json.float(number.as_f64().unwrap_or_default()),
        },
        Value::String(text) => json.text(text),
        Value::Array(items) => json.list(|json| items.iter().for_each(|item| write(json, item))),
        Value::Object(members) => {
            json.object(|json| members.iter().for_each(|(key, value)| write(json.key(key), value)));
        }
    }
}
