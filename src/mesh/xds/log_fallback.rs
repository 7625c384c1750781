//! Leaves out tracing or an access log that Envoy rejects. Only Envoy can check a tracer, and the variables and the file
//! of a log. A rejected public listener would keep newer intentions back.

use serde_json::Value;

use super::resources::{Config, TRACING_KEYS};
use lictor_catalog::{ProxySettings, Text};

/// What one stream knows about its tracing and its access log.
#[derive(Default)]
pub(super) struct LogFallback {
    /// The keys for tracing, and the type, the path and the formats of the log, in the last configuration.
    settings: ([String; 2], Option<[String; 4]>),
    /// Why Envoy has rejected listeners with these settings. Each reason leads to the next of [`LogFallback::attempts`].
    rejections: Vec<Text>,
}

/// Parts of Envoy's reasons for an address that is not available. They have nothing to do with these settings.
const ADDRESS_FAULTS: [&str; 2] = ["cannot bind", "duplicate address"];
const TRACING: &str = "tracing";
const LOG: &str = "the access log";

impl LogFallback {
    /// Records why Envoy has rejected current listeners. Returns whether something else is left out because of it.
    pub fn reject(&mut self, reasons: Vec<Text>) -> bool {
        let is_of_address = |reason: &Text| ADDRESS_FAULTS.into_iter().any(|fault| reason.contains(fault));
        let reason = reasons.into_iter().find(|reason| !is_of_address(reason));
        let Some(reason) = reason.filter(|_| self.rejections.len() < self.attempts().len()) else {
            return false;
        };
        self.rejections.push(reason);
        true
    }

    /// Turns off what Envoy has rejected with these settings, and returns a warning for each part.
    pub fn apply(&mut self, proxy: &mut ProxySettings) -> Vec<String> {
        let log = &mut proxy.access_logs;
        let texts = [&log.r#type, &log.path, &log.json_format, &log.text_format];
        let tracing = TRACING_KEYS.map(|key| Config(&proxy.config.0).get(key).text().to_string());
        let settings = (tracing, log.enabled.then(|| texts.map(String::clone)));
        if settings != self.settings {
            *self = LogFallback { settings, rejections: Vec::new() };
        }
        let Some((reason, parts)) = self.rejections.iter().zip(self.attempts()).next_back() else {
            return Vec::new();
        };
        log.enabled &= !parts.contains(&LOG);
        if let Some(members) = proxy.config.0.as_object_mut().filter(|_| parts.contains(&TRACING)) {
            members.extend(TRACING_KEYS.map(|key| (key.to_string(), Value::Null)));
        }
        let warn =
            |part| format!("{part} is left out, because Envoy has rejected a listener with it: {reason}");
        parts.iter().map(warn).collect()
    }

    /// Returns what is left out after each rejection. Envoy's reason does not say reliably which part is wrong.
    fn attempts(&self) -> &'static [&'static [&'static str]] {
        let (tracing, log) = &self.settings;
        match (tracing.iter().any(|text| !text.is_empty()), log.is_some()) {
            (false, false) => &[],
            (true, false) => &[&[TRACING]],
            (false, true) => &[&[LOG]],
            (true, true) => &[&[TRACING], &[LOG], &[TRACING, LOG]],
        }
    }
}
