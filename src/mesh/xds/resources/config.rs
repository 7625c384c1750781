//! Reads the free-form `Config` of a proxy or of an upstream.

use std::time::Duration;

use serde_json::Value;

use lictor_catalog::syntax::{decode::setting, parse_duration};

/// An object or a value in a `Config`. A value of the wrong type counts as missing.
#[derive(Clone, Copy)]
pub(crate) struct Config<'a>(pub &'a Value);

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Protocol {
    Tcp,
    Http,
    Http2,
    Grpc,
}

impl<'a> Config<'a> {
    /// Returns the value of a key, however it is spelled.
    pub fn get(self, key: &str) -> Config<'a> {
        Config(setting(self.0, key))
    }

    pub fn is_set(self) -> bool {
        !self.0.is_null() && self.0 != ""
    }

    pub fn text(self) -> &'a str {
        self.0.as_str().unwrap_or_default()
    }

    /// Returns a number that is not negative. It may be written as a text.
    pub fn number(self) -> Option<u32> {
        self.float().map(|number| number as u32)
    }

    pub fn positive(self) -> Option<u32> {
        self.number().filter(|number| *number > 0)
    }

    pub fn milliseconds(self) -> Option<Duration> {
        self.number().map(|number| Duration::from_millis(number.into()))
    }

    /// Returns a positive duration, which is a number of nanoseconds or a text such as `30s`.
    pub fn duration(self) -> Option<Duration> {
        let parsed = || u64::try_from(parse_duration(self.text()).ok()?.nanos).ok();
        let nanos = self.float().map(|nanos| nanos as u64).or_else(parsed);
        nanos.filter(|nanos| *nanos > 0).map(Duration::from_nanos)
    }

    pub fn float(self) -> Option<f64> {
        self.0.as_f64().or_else(|| self.text().parse().ok()).filter(|number| *number >= 0.0)
    }
}

impl Protocol {
    /// Parses the name of a protocol. Unknown ones are passed on as TCP.
    pub fn parse(name: &str) -> Protocol {
        match &*name.to_ascii_lowercase() {
            "http" => Protocol::Http,
            "http2" => Protocol::Http2,
            "grpc" => Protocol::Grpc,
            _ => Protocol::Tcp,
        }
    }

    pub fn uses_http2(self) -> bool {
        matches!(self, Protocol::Http2 | Protocol::Grpc)
    }
}
