//! Checks of the type `xds`, whose status the leader sets by the streams of proxies.

use std::time::Duration;

use crate::{model::record::Check, syntax::parse_duration};

const KIND: &str = "xds";
const TIMEOUT_DEFAULT: Duration = Duration::from_secs(30);

impl Check {
    /// Returns how long the check passes without a stream: `Definition.Timeout` if that is positive, or else 30 s.
    /// `None` for other types of checks.
    pub fn stream_timeout(&self) -> Option<Duration> {
        let configured = || {
            let definition: serde_json::Value = serde_json::from_str(self.definition.as_ref()?).ok()?;
            let nanos = parse_duration(definition["Timeout"].as_str()?).ok()?.nanos;
            u64::try_from(nanos).ok().filter(|nanos| *nanos > 0).map(Duration::from_nanos)
        };
        self.kind.eq_ignore_ascii_case(KIND).then(|| configured().unwrap_or(TIMEOUT_DEFAULT))
    }
}
