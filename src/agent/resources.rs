//! What the process gives to an agent at its start, beside the settings.

use std::sync::Arc;

use super::sockets::activation::Activation;
use lictor_api::http::Pending;
use lictor_client::routes::WatchTest;
use lictor_cluster::node::data_dir::DataDir;
use lictor_config::agent::Reloadable;
use lictor_io::{net::tls::Tls, telemetry};

/// Resources of the process that an agent uses.
pub struct Resources {
    /// The data directory. `None` if nothing is stored on disk.
    pub data_dir: Option<DataDir>,
    pub activation: Activation,
    /// Certificates for TLS, loaded with `Reloadable::tls`.
    pub tls: Arc<Tls>,
    /// Source of log lines for clients that follow the log.
    pub monitor: telemetry::Monitor,
}

/// Reads the configuration again for a reload. The error message lists every error in the configuration.
pub type ReadConfig = Box<dyn Fn() -> Result<(Reloadable, ApplyProcessSettings), String> + Send + Sync>;

/// Applies the settings of the process outside the agent, such as the log level.
pub type ApplyProcessSettings = Box<dyn FnOnce() -> Result<(), String> + Send>;

/// Sends a test message through each status watch. It fails while another test runs.
pub type TestWatches = Box<dyn Fn() -> Pending<'static, Result<Vec<WatchTest>, String>> + Send + Sync>;
