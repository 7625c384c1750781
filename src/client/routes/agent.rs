//! The smaller responses of the routes below `/v1/agent`.

use serde::{Deserialize, Serialize};

/// The result of a test message through one status watch.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct WatchTest {
    /// The program, or the scheme, host and port of the URL.
    pub receiver: String,
    /// `None` if the message was delivered.
    pub error: Option<String>,
}
