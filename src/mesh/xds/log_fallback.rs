//! Leaves out an access log that Envoy rejects. Only Envoy can check its variables and its file, and a rejected public
//! listener would keep newer intentions back.

use lictor_catalog::{ProxySettings, Text};

/// What one stream knows about its access log.
#[derive(Default)]
pub(super) struct LogFallback {
    /// The type, the path and the formats in the last configuration. `None` if the log is off.
    settings: Option<[String; 4]>,
    /// Why Envoy has rejected the public listener with these settings.
    rejection: Option<Text>,
}

/// Parts of Envoy's reasons for an address that is not available. They have nothing to do with the log.
const ADDRESS_FAULTS: [&str; 2] = ["cannot bind", "duplicate address"];

impl LogFallback {
    /// Records that Envoy has rejected the current public listener. Returns whether the log is left out because of it.
    pub fn reject(&mut self, reason: Text) -> bool {
        let is_of_address = ADDRESS_FAULTS.into_iter().any(|fault| reason.contains(fault));
        if is_of_address || self.settings.is_none() || self.rejection.is_some() {
            return false;
        }
        self.rejection = Some(reason);
        true
    }

    /// Turns the log off if Envoy has rejected these settings, and then returns a warning.
    pub fn apply(&mut self, proxy: &mut ProxySettings) -> Option<String> {
        let log = &mut proxy.access_logs;
        let texts = [&log.r#type, &log.path, &log.json_format, &log.text_format];
        let settings = log.enabled.then(|| texts.map(String::clone));
        if settings != self.settings {
            *self = LogFallback { settings, rejection: None };
        }
        let reason = self.rejection.as_ref()?;
        log.enabled = false;
        Some(format!("the access log is left out, because Envoy has rejected a listener with it: {reason}"))
    }
}
