//! Translates the `AccessLogs` of a proxy.

use envoy_types::pb::{
    envoy::config::{
        accesslog::v3::{
            AccessLog, AccessLogFilter, ResponseFlagFilter, access_log::ConfigType,
            access_log_filter::FilterSpecifier,
        },
        core::v3::{SubstitutionFormatString, substitution_format_string::Format},
    },
    google::protobuf::{self, value::Kind},
};
use prost::Message;
use serde_json::{Map, Value, json};

use super::proto::{extension, field, inline, map_entry};
use lictor_catalog::ProxySettings;
use lictor_io::message;

/// Numbers of fields in the messages of Envoy and of Protocol Buffers.
const FILE_PATH: u32 = 1;
const FILE_FORMAT: u32 = 5;
const STREAM_FORMAT: u32 = 1;
const FORMAT_JSON: u32 = 2;
const STRUCT_FIELDS: u32 = 1;
const LIST_VALUES: u32 = 1;
const VALUE_STRUCT: u32 = 5;
const VALUE_LIST: u32 = 6;

/// Returns the log of requests and TCP connections, if it is enabled.
pub(super) fn of_traffic(proxy: &ProxySettings) -> Option<AccessLog> {
    let settings = Some(&proxy.access_logs).filter(|settings| settings.enabled)?;
    let format = match serde_json::from_str(&settings.json_format) {
        Ok(Value::Object(members)) => field(FORMAT_JSON, &object(&members)),
        _ if settings.text_format.is_empty() => field(FORMAT_JSON, &object(default_format().as_object()?)),
        _ => {
            let line = inline(&format!("{}\n", settings.text_format.trim_end_matches('\n')));
            message!(SubstitutionFormatString { format: Some(Format::TextFormatSource(line)) })
                .encode_to_vec()
        }
    };
    let (name, config) = match &*settings.r#type {
        "file" if !settings.path.is_empty() => (
            "file.v3.FileAccessLog",
            [field(FILE_PATH, settings.path.as_bytes()), field(FILE_FORMAT, &format)].concat(),
        ),
        "stderr" => ("stream.v3.StderrAccessLog", field(STREAM_FORMAT, &format)),
        _ => ("stream.v3.StdoutAccessLog", field(STREAM_FORMAT, &format)),
    };
    let config = ConfigType::TypedConfig(extension(&format!("access_loggers.{name}"), config));
    Some(message!(AccessLog { name: "access_log".into(), filter: None, config_type: Some(config) }))
}

/// Returns the log of the connections that a listener closes before a filter gets them, if it is enabled.
pub(super) fn of_listener(proxy: &ProxySettings) -> Option<AccessLog> {
    let log = of_traffic(proxy).filter(|_| !proxy.access_logs.disable_listener_logs)?;
    let without_route =
        FilterSpecifier::ResponseFlagFilter(message!(ResponseFlagFilter { flags: vec!["NR".into()] }));
    Some(message!(AccessLog {
        filter: Some(message!(AccessLogFilter { filter_specifier: Some(without_route) })),
        ..log
    }))
}

fn default_format() -> Value {
    json!({
        "start_time": "%START_TIME%",
        "duration": "%DURATION%",
        "downstream_remote_address": "%DOWNSTREAM_REMOTE_ADDRESS%",
        "downstream_peer_uri_san": "%DOWNSTREAM_PEER_URI_SAN%",
        "protocol": "%PROTOCOL%",
        "method": "%REQ(:METHOD)%",
        "authority": "%REQ(:AUTHORITY)%",
        "path": "%REQ(X-ENVOY-ORIGINAL-PATH?:PATH)%",
        "request_id": "%REQ(X-REQUEST-ID)%",
        "response_code": "%RESPONSE_CODE%",
        "response_code_details": "%RESPONSE_CODE_DETAILS%",
        "response_flags": "%RESPONSE_FLAGS%",
        "bytes_received": "%BYTES_RECEIVED%",
        "bytes_sent": "%BYTES_SENT%",
        "upstream_cluster": "%UPSTREAM_CLUSTER%",
        "upstream_host": "%UPSTREAM_HOST%",
        "upstream_transport_failure_reason": "%UPSTREAM_TRANSPORT_FAILURE_REASON%",
    })
}

/// Encodes a `google.protobuf.Struct`.
pub(super) fn object(members: &Map<String, Value>) -> Vec<u8> {
    members.iter().flat_map(|(key, member)| map_entry(STRUCT_FIELDS, key, &value(member))).collect()
}

/// Encodes a `google.protobuf.Value`. The JSON parser limits the depth.
fn value(json: &Value) -> Vec<u8> {
    let kind = match json {
        Value::Object(members) => return field(VALUE_STRUCT, &object(members)),
        Value::Array(items) => {
            let list: Vec<u8> = items.iter().flat_map(|item| field(LIST_VALUES, &value(item))).collect();
            return field(VALUE_LIST, &list);
        }
        Value::String(text) => Kind::StringValue(text.clone()),
        Value::Number(number) => Kind::NumberValue(number.as_f64().unwrap_or_default()),
        Value::Bool(flag) => Kind::BoolValue(*flag),
        Value::Null => Kind::StringValue(String::new()),
    };
    message!(protobuf::Value { kind: Some(kind) }).encode_to_vec()
}
