//! Formats log lines in Consul's two formats: plain text, or one JSON object per line.

use std::{collections::BTreeMap, fmt};

use serde_json::Value;
use tracing::{
    Event, Level, Metadata,
    field::{Field, Visit},
    level_filters::LevelFilter,
};

use super::escape::{escape_controls, is_control};
use super::level::part_of;
use crate::clock;

/// One line of the log. Control characters in its texts are escaped in each format.
pub struct Line {
    now: chrono::DateTime<chrono::Utc>,
    level: Level,
    module: String,
    content: Content,
}

/// The message and its fields, sorted by name.
#[derive(Default)]
struct Content {
    message: String,
    fields: BTreeMap<&'static str, Value>,
}

/// Returns whether a client that follows the log at this level receives an event. Events of libraries are
/// never sent.
pub fn is_followed(level: LevelFilter, metadata: &Metadata) -> bool {
    metadata.target().starts_with("lictor") && *metadata.level() <= level
}

impl Line {
    /// Creates a line for an event, with the current time.
    pub fn new(event: &Event) -> Self {
        let mut content = Content::default();
        event.record(&mut content);
        let (level, module) = (*event.metadata().level(), module(event.metadata().target()));
        Line { now: clock::utc(), level, module, content }
    }

    #[cfg(test)]
    pub fn at(now: chrono::DateTime<chrono::Utc>, message: &str) -> Self {
        Line { now, ..Line::warning(message.into()) }
    }

    /// Creates a warning of the agent itself.
    pub fn warning(message: String) -> Self {
        let content = Content { message, ..Content::default() };
        Line { now: clock::utc(), level: Level::WARN, module: "agent".into(), content }
    }

    pub fn time(&self) -> chrono::DateTime<chrono::Utc> {
        self.now
    }

    pub fn level(&self) -> Level {
        self.level
    }

    /// Formats the line as JSON or as plain text, without a line break.
    pub fn format(&self, json: bool) -> String {
        if json { self.json() } else { self.text() }
    }

    /// Formats the line as plain text, without a line break.
    pub fn text(&self) -> String {
        let stamp = self.now.to_rfc3339_opts(chrono::SecondsFormat::Millis, true);
        let level = match self.level {
            Level::ERROR => "[ERROR]",
            Level::WARN => "[WARN] ",
            Level::INFO => "[INFO] ",
            Level::DEBUG => "[DEBUG]",
            Level::TRACE => "[TRACE]",
        };
        format!("{stamp} {level} {}", self.message())
    }

    /// Formats the module, the message and its fields, without the time and the level.
    pub fn message(&self) -> String {
        let mut line = format!("{}: {}", self.module, escape_controls(&self.content.message));
        for (at, (key, value)) in self.content.fields.iter().enumerate() {
            let text = value.as_str().map_or_else(|| value.to_string(), str::to_string);
            let plain = !text.is_empty() && !text.contains([' ', '"', '=']) && !text.contains(is_control);
            let text = if plain { text } else { format!("{text:?}") };
            line.push_str(&format!("{} {key}={text}", if at == 0 { ":" } else { "" }));
        }
        line
    }

    /// Formats the line as a JSON object, without a line break.
    pub fn json(&self) -> String {
        let stamp = self.now.to_rfc3339_opts(chrono::SecondsFormat::Micros, true);
        let own: [(&str, Value); 4] = [
            ("@level", self.level.as_str().to_lowercase().into()),
            ("@message", self.content.message.as_str().into()),
            ("@module", self.module.as_str().into()),
            ("@timestamp", stamp.into()),
        ];
        let fields = self.content.fields.iter().map(|(key, value)| (*key, value.clone()));
        let object: serde_json::Map<String, Value> =
            own.into_iter().chain(fields).map(|(key, value)| (key.to_string(), value)).collect();
        escape_controls(&Value::Object(object).to_string()).into_owned()
    }
}

/// Maps a Rust module to the name that Consul uses in its log. For example, `lictor_dns::server::tcp` becomes
/// `agent.dns`.
fn module(target: &str) -> String {
    match part_of(target) {
        name @ ("dns" | "http" | "raft" | "check") => format!("agent.{name}"),
        "cluster" => "agent.server".to_string(),
        "agent" | "cli" | "config" | "local" | "telemetry" => "agent".to_string(),
        other => other.to_string(),
    }
}

impl Visit for Content {
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        self.put(field, format!("{value:?}").into());
    }

    fn record_str(&mut self, field: &Field, value: &str) {
        self.put(field, value.into());
    }

    fn record_u64(&mut self, field: &Field, value: u64) {
        self.put(field, value.into());
    }

    fn record_i64(&mut self, field: &Field, value: i64) {
        self.put(field, value.into());
    }

    fn record_bool(&mut self, field: &Field, value: bool) {
        self.put(field, value.into());
    }
}

impl Content {
    fn put(&mut self, field: &Field, value: Value) {
        if field.name() == "message" {
            self.message = value.as_str().unwrap_or_default().to_string();
        } else {
            self.fields.insert(field.name(), value);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_have_consuls_formats() {
        let fields = [("service", "z".into()), ("error", "no such host".into()), ("count", 3.into())];
        let line = |level| Line {
            now: chrono::DateTime::from_timestamp_micros(1_714_979_289_123_456).unwrap(),
            level,
            module: "agent".into(),
            content: Content {
                message: "Deregistered service".into(),
                fields: fields.clone().into_iter().collect(),
            },
        };
        assert_eq!(
            line(Level::INFO).text(),
            "2024-05-06T07:08:09.123Z [INFO]  agent: Deregistered service: count=3 error=\"no such host\" service=z"
        );
        assert_eq!(
            line(Level::WARN).json(),
            r#"{"@level":"warn","@message":"Deregistered service","@module":"agent","@timestamp":"2024-05-06T07:08:09.123456Z","count":3,"error":"no such host","service":"z"}"#
        );
    }

    #[test]
    fn modules_have_the_same_name_in_every_crate() {
        for (target, name) in [
            ("lictor_dns::server::tcp", "agent.dns"),
            ("lictor_api::http::routing::router", "agent.http"),
            ("lictor_api::grpc::listen", "agent.http"),
            ("lictor_raft", "agent.raft"),
            ("lictor_rpc::listen", "rpc"),
            ("lictor_cluster::leader", "agent.server"),
            ("lictor_local::sync_loop", "agent"),
            ("lictor_mesh::feed", "mesh"),
            ("lictor_mesh::xds::stream", "xds"),
            ("lictor_io::net::listen", "net"),
            ("lictor_gossip::driver", "gossip"),
            ("lictor_cli::agent", "agent"),
            ("lictor_admission::admit", "agent"),
            ("openraft::core", "openraft"),
        ] {
            assert_eq!(module(target), name, "{target}");
        }
    }

    #[test]
    fn control_characters_are_escaped_in_both_formats() {
        let text = "é\r\n\u{1b}[2J\u{9b}\u{202e}";
        let mut line = Line::warning(text.into());
        line.content.fields.insert("id", text.replace('\n', "").into());
        let expected = r#"agent: é\r\n\u001b[2J\u009b\u202e: id="é\r\u{1b}[2J\u{9b}\u{202e}""#;
        assert_eq!(line.message(), expected);
        assert!(!line.json().contains(is_control));
        assert_eq!(serde_json::from_str::<Value>(&line.json()).unwrap()["@message"], text);
    }
}
