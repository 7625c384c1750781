//! Translates the settings for tracing, which are Envoy's messages in JSON.
//!
//! The configuration of the tracer is passed on as JSON, so every tracer of Envoy works.

use envoy_types::pb::{
    envoy::{
        config::trace::v3::tracing::{Http, http::ConfigType},
        extensions::filters::network::http_connection_manager::v3::http_connection_manager::Tracing,
        r#type::{
            tracing::v3::{
                CustomTag,
                custom_tag::{Environment, Header, Literal, Type},
            },
            v3::Percent,
        },
    },
    google::protobuf::Any,
};
use serde_json::Value;

use super::{
    access_log::object,
    config::Config,
    output::Output,
    proto::{count, field, flag},
};
use lictor_catalog::ProxySettings;
use lictor_io::message;

/// The keys of `Config` for the tracer, and for all settings of a listener. The second one replaces the first.
pub(crate) const TRACING_KEYS: [&str; 2] = ["envoy_tracing_json", "envoy_listener_tracing_json"];
/// Numbers of the fields of `xds.type.v3.TypedStruct`.
const STRUCT_TYPE: u32 = 1;
const STRUCT_VALUE: u32 = 2;

/// Returns the settings for a listener, if tracing is configured. A key that cannot be used causes a warning.
pub(super) fn settings(proxy: &ProxySettings, output: &mut Output) -> Option<Tracing> {
    let mut read = |key: &str, translate: fn(Config) -> Result<Tracing, String>| {
        let text = Some(Config(&proxy.config.0).get(key)).filter(|it| it.is_set())?.text();
        let json = serde_json::from_str::<Value>(text).map_err(|error| format!("it is no JSON: {error}"));
        let result = json.and_then(|json| translate(Config(&json)));
        result.map_err(|reason| output.warn(format!("{key} is ignored, because {reason}"))).ok()
    };
    match (read(TRACING_KEYS[0], of_tracer), read(TRACING_KEYS[1], of_listener)) {
        (tracer, Some(own)) => {
            let provider = own.provider.clone().or(tracer.and_then(|it| it.provider));
            Some(message!(Tracing { provider, ..own }))
        }
        (tracer, None) => tracer,
    }
}

/// Returns settings with which Envoy starts no trace itself, and continues those that a service has started.
fn of_tracer(json: Config) -> Result<Tracing, String> {
    let (provider, random_sampling) =
        (Some(provider(json.get("http"))?), Some(message!(Percent { value: 0.0 })));
    Ok(message!(Tracing { provider, random_sampling }))
}

fn of_listener(json: Config) -> Result<Tracing, String> {
    let mut tracing = Tracing::default();
    for (key, value) in json.0.as_object().ok_or("it is no object")? {
        let (value, invalid) = (Config(value), |expected| format!("{key} is not {expected}"));
        let boolean = || value.0.as_bool().ok_or_else(|| invalid("true or false"));
        let percent =
            || percent(value).map(Some).ok_or_else(|| invalid("an object with a value from 0 to 100"));
        match &*key.replace('_', "").to_ascii_lowercase() {
            "@type" => {}
            "provider" => tracing.provider = Some(provider(value)?),
            "clientsampling" => tracing.client_sampling = percent()?,
            "randomsampling" => tracing.random_sampling = percent()?,
            "overallsampling" => tracing.overall_sampling = percent()?,
            "verbose" => tracing.verbose = boolean()?,
            "spawnupstreamspan" => tracing.spawn_upstream_span = flag(boolean()?),
            "maxpathtaglength" => {
                tracing.max_path_tag_length = Some(count(value.number().ok_or_else(|| invalid("a number"))?));
            }
            "customtags" => {
                let tags =
                    value.0.as_array().and_then(|tags| tags.iter().map(|it| tag(Config(it))).collect());
                tracing.custom_tags = tags
                    .ok_or_else(|| invalid("a list of tags with literal, environment or request_header"))?;
            }
            _ => return Err(format!("its key {key:?} is not supported")),
        }
    }
    Ok(tracing)
}

fn provider(json: Config) -> Result<Http, String> {
    let mut members = json.get("typed_config").0.as_object().cloned().unwrap_or_default();
    let name = json.get("name").text();
    let Some(Value::String(url)) = members.remove("@type").filter(|_| !name.is_empty()) else {
        return Err("its tracer lacks a name, or a typed_config with an @type".into());
    };
    let value = [field(STRUCT_TYPE, url.as_bytes()), field(STRUCT_VALUE, &object(&members))].concat();
    let config = message!(Any { type_url: "type.googleapis.com/xds.type.v3.TypedStruct".into(), value });
    Ok(message!(Http { name: name.into(), config_type: Some(ConfigType::TypedConfig(config)) }))
}

fn percent(json: Config) -> Option<Percent> {
    let value = if json.0.as_object()?.is_empty() { 0.0 } else { json.get("value").float()? };
    (value <= 100.0).then_some(message!(Percent { value }))
}

fn tag(json: Config) -> Option<CustomTag> {
    let text = |kind: &str, key: &str| json.get(kind).get(key).text().to_string();
    let kind =
        ["literal", "environment", "request_header"].into_iter().find(|kind| json.get(kind).is_set())?;
    let (name, default_value) = (text(kind, "name"), text(kind, "default_value"));
    let source = match kind {
        "literal" => Type::Literal(message!(Literal { value: text(kind, "value") })),
        "environment" => Type::Environment(message!(Environment { name, default_value })),
        _ => Type::RequestHeader(message!(Header { name, default_value })),
    };
    Some(message!(CustomTag { tag: json.get("tag").text().into(), r#type: Some(source) }))
}
