//! `lictor connect ca`: reads and replaces the settings of the certificate authority, and exports its root.

use std::{fs::File, io::Read};

use clap::Args;
use serde_json::Value;

use crate::{
    client::Client,
    failure::{Failure, Outcome, ResultExt},
    output::{print, print_bytes, print_exact, reformat},
};
use lictor_client::{Request, routes::ExportedRoot};

#[derive(Args)]
pub struct SetConfig {
    /// JSON file with the settings, as get-config prints them; missing keys get their defaults
    #[arg(long, value_name = "FILE")]
    config_file: Option<String>,
    /// do not sign a new root with the former one; peers reject new certificates until they have the new root
    #[arg(long)]
    force_without_cross_signing: bool,
}

const PATH: &str = "/v1/connect/ca/configuration";
/// Maximum size of a file with settings. A longer one is cut off, and therefore invalid.
const FILE_BYTES_MAX: u64 = 1 << 20;

pub async fn get_config(client: Client, (): ()) -> Outcome {
    let response = client.ok(Request::get(PATH)).await.context("Error querying CA configuration")?;
    print_exact(reformat(&response.text(), Some("\t")).trim_end())
}

pub async fn set_config(client: Client, arguments: SetConfig) -> Outcome {
    let path = arguments.config_file.filter(|path| !path.is_empty());
    let path = path.ok_or_else(|| Failure::new("The -config-file flag is required"))?;
    let mut text = Vec::new();
    let read = File::open(&path).and_then(|file| file.take(FILE_BYTES_MAX).read_to_end(&mut text));
    read.map_err(|error| Failure::new(format!("Error reading config file {path}: {error}")))?;
    // An error about the type of the whole value would print that value, which may be a private key.
    let invalid = |reason: String| Failure::new(format!("Error parsing config file {path}: {reason}"));
    let parsed = serde_json::from_slice(&text).map_err(|error| invalid(error.to_string()))?;
    let Value::Object(mut config) = parsed else { return Err(invalid("expected a JSON object".into())) };
    if arguments.force_without_cross_signing {
        config.retain(|key, _| !key.replace('_', "").eq_ignore_ascii_case("ForceWithoutCrossSigning"));
        config.insert("ForceWithoutCrossSigning".into(), true.into());
    }
    let request = Request::put(PATH).body(Value::Object(config).to_string());
    client.ok(request).await.context("Error setting CA configuration")?;
    print("Configuration updated!")
}

pub async fn export(client: Client, (): ()) -> Outcome {
    let root: ExportedRoot =
        client.read(Request::post("/v1/connect/ca/export")).await.context("Error exporting the root")?;
    print_bytes((root.root_cert + &root.private_key).as_bytes())
}
