//! `lictor version`: prints the version of lictor and the compatible version of Consul.

use crate::{
    failure::Outcome,
    output::{OutputFormat, print},
};

/// The version of Consul whose files, DNS and HTTP API lictor supports. Programs that check Consul's version
/// get this one.
const COMPATIBLE: &str = lictor_cluster::COMPATIBLE_VERSION;

pub fn version(output: OutputFormat) -> Outcome {
    let own = env!("CARGO_PKG_VERSION");
    if output.is_json() {
        let versions = serde_json::json!({ "Version": COMPATIBLE, "LictorVersion": own, "Prerelease": "" });
        return print(format_args!("{versions:#}"));
    }
    print(format_args!("lictor v{own}\nCompatible with Consul v{COMPATIBLE}: files, HTTP API and DNS"))
}
