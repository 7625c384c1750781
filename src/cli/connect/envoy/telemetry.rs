//! Adds to Envoy's start configuration where it sends metrics and traces. The tracer itself comes from the agent.

use std::{env, net::SocketAddr};

use serde_json::{Value, json};

use super::bootstrap::{bind_address, ip_address};
use lictor_catalog::syntax::{decode::setting, parse_duration};

/// Changes a configuration according to the text of one key, or returns what is wrong with the text.
type Apply = fn(&mut Value, &str) -> Result<(), String>;

const KEYS: [(&str, Apply); 6] = [
    ("envoy_statsd_url", |json, url| add_sink(json, "statsd", "StatsdSink", url)),
    ("envoy_dogstatsd_url", |json, url| add_sink(json, "dog_statsd", "DogStatsdSink", url)),
    ("envoy_extra_stats_sinks_json", |json, text| {
        objects(text).map(|all| append(&mut json["stats_sinks"], all))
    }),
    ("envoy_stats_flush_interval", set_flush_interval),
    ("envoy_stats_config_json", set_stats_config),
    ("envoy_extra_static_clusters_json", |json, text| {
        objects(text).map(|all| append(&mut json["static_resources"]["clusters"], all))
    }),
];

/// Applies the keys of a proxy's `Config`. Returns those that had an effect, and a warning for each invalid one.
pub(super) fn add(json: &mut Value, config: &Value) -> (Vec<&'static str>, Vec<String>) {
    let (mut applied, mut warnings) = (Vec::new(), Vec::new());
    for (key, apply) in KEYS {
        let result = match setting(config, key) {
            Value::Null => continue,
            Value::String(text) if text.trim().is_empty() => continue,
            Value::String(text) => apply(json, text.trim()),
            other => Err(format!("found {other}; expected a string")),
        };
        match result {
            Ok(()) => applied.push(key),
            Err(reason) => warnings.push(format!("{key} is ignored: {reason}")),
        }
    }
    (applied, warnings)
}

fn add_sink(json: &mut Value, name: &str, message: &str, url: &str) -> Result<(), String> {
    let address = match expand(url, |name| env::var(name).ok())?.split_once("://") {
        Some(("udp", address)) => bind_address("", address).ok().filter(has_port).map(ip_address),
        Some(("unix", path)) if !path.is_empty() => Some(json!({ "pipe": { "path": path } })),
        _ => None,
    };
    let address = address.ok_or_else(|| format!("found {url:?}; expected udp://IP:PORT or unix:///PATH"))?;
    let config = json!({ "@type": format!("type.googleapis.com/envoy.config.metrics.v3.{message}"), "address": address });
    let sink = json!({ "name": format!("envoy.stat_sinks.{name}"), "typed_config": config });
    append(&mut json["stats_sinks"], vec![sink]);
    Ok(())
}

fn has_port(address: &SocketAddr) -> bool {
    address.port() != 0
}

/// Replaces a whole text `$NAME`, or one `${NAME}` in it, by the value of that variable.
fn expand(url: &str, variable: impl Fn(&str) -> Option<String>) -> Result<String, String> {
    let in_braces = || {
        let (before, rest) = url.split_once("${")?;
        rest.split_once('}').map(|(name, after)| (before, name, after))
    };
    let Some((before, name, after)) = in_braces().or_else(|| Some(("", url.strip_prefix('$')?, ""))) else {
        return Ok(url.into());
    };
    let value = variable(name).ok_or_else(|| format!("the environment variable {name:?} is not set"))?;
    Ok(format!("{before}{value}{after}"))
}

fn set_flush_interval(json: &mut Value, text: &str) -> Result<(), String> {
    let millis = parse_duration(text).ok().map(|duration| duration.nanos / 1_000_000);
    // Envoy accepts no other intervals.
    let millis = millis.filter(|millis| (1..300_000).contains(millis));
    let millis =
        millis.ok_or_else(|| format!("found {text:?}; expected a duration of at least 1ms and below 5m"))?;
    json["stats_flush_interval"] = json!(format!("{}.{:03}s", millis / 1000, millis % 1000));
    Ok(())
}

fn set_stats_config(json: &mut Value, text: &str) -> Result<(), String> {
    let [config] = <[Value; 1]>::try_from(objects(text)?).map_err(|_| "expected one JSON object")?;
    json["stats_config"] = config;
    Ok(())
}

/// Parses objects in JSON that are separated by commas.
fn objects(text: &str) -> Result<Vec<Value>, String> {
    let parsed =
        serde_json::from_str::<Vec<serde_json::Map<_, _>>>(&format!("[{}]", text.trim_end_matches(',')));
    let parsed =
        parsed.map_err(|error| format!("{error}; expected JSON objects with commas between them"))?;
    Ok(parsed.into_iter().map(Value::Object).collect())
}

fn append(list: &mut Value, items: Vec<Value>) {
    *list = list.as_array().into_iter().flatten().cloned().chain(items).collect();
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn variables_are_replaced_in_urls() {
        let expand = |url| expand(url, |name| (name == "HOST_IP").then(|| "10.0.0.1".into()));
        assert_eq!(expand("udp://${HOST_IP}:8125").unwrap(), "udp://10.0.0.1:8125");
        assert_eq!(expand("$HOST_IP").unwrap(), "10.0.0.1");
        assert_eq!(expand("unix:///run/a$b").unwrap(), "unix:///run/a$b");
        assert_eq!(expand("$URL").unwrap_err(), "the environment variable \"URL\" is not set");
    }
}
