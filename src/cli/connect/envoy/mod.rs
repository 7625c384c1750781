//! `lictor connect envoy`: writes the configuration with which Envoy finds its agent, and starts Envoy with it.

mod bootstrap;
pub mod flags;
pub mod grpc;
mod registration;
mod telemetry;

use std::{env, fs::File, io, os::unix::process::CommandExt, process::Command, time::Duration};

use serde_json::Value;
use tokio::time::timeout;

pub use self::flags::Envoy;
use self::{
    bootstrap::{Admin, Bootstrap},
    grpc::Grpc,
};
use crate::{
    agent::raise_open_files_limit,
    client::{Client, TlsFlags},
    failure::{Failure, Outcome, ResultExt},
    output::{print_error, print_exact},
};
use lictor_io::net::reason;
use lictor_mesh::xds;

/// Options of Envoy that show that the user wants its hot restart. Otherwise that is turned off, so that several Envoys
/// can run on a host.
const HOT_RESTART_OPTIONS: [&str; 5] = [
    "--base-id",
    "--disable-hot-restart",
    "--parent-shutdown-time-s",
    "--restart-epoch",
    "--use-dynamic-base-id",
];

/// Time limit for Envoy's check of a configuration. After it, Envoy is started with that configuration.
const VALIDATION_LIMIT: Duration = Duration::from_secs(20);

pub async fn envoy(client: Client, flags: Envoy, tls: TlsFlags) -> Outcome {
    let lookup = flags.lookup().map_err(Failure::new)?;
    let admin = admin_address(&flags).map_err(Failure::new)?;
    let proxy = registration::find(&client, &lookup, &flags).await?;
    let grpc = Grpc::new(&client, &flags, tls).await.map_err(Failure::new)?;
    let bootstrap = Bootstrap { proxy: &proxy, grpc: &grpc, admin, token: client.token(), flags: &flags };
    let plain = bootstrap.json().map_err(Failure::new)?;
    let mut json = plain.clone();
    let (keys, invalid) = telemetry::add(&mut json, &proxy.settings.config.0);
    for warning in xds::unsupported(&proxy.settings).into_iter().chain(bootstrap.unsupported()).chain(invalid)
    {
        print_error(format!("Warning: {warning}"));
    }
    if let Admin::Port(address) = bootstrap.admin {
        print_error(format!(
            "Warning: -admin-bind shows the token to every user who can connect to {address}."
        ));
    }
    if flags.bootstrap {
        return print_exact(format!("{json:#}"));
    }
    // A mistake in central settings for telemetry must not stop all proxies at their next start.
    if !keys.is_empty()
        && let Some(reason) = rejection(&flags, json.clone()).await
    {
        print_error(format!(
            "Warning: Envoy starts without {}, because of this error: {reason}",
            keys.join(", ")
        ));
        json = plain;
    }
    let mut command = Command::new(&flags.envoy_binary);
    // The configuration has the token, so it must be neither in an argument nor on a disk.
    command.stdin(memory_file(&format!("{json:#}")).context("Error passing the configuration to Envoy")?);
    command.args(["--config-path", "/dev/fd/0"]).args(&flags.envoy_options);
    if !flags.envoy_options.iter().any(|option| HOT_RESTART_OPTIONS.iter().any(|it| option.starts_with(it))) {
        command.arg("--disable-hot-restart");
    }
    raise_open_files_limit();
    let error = reason(&command.exec());
    Err(Failure::new(format!(
        "Cannot start {:?}: {error}; install Envoy, or name its file with -envoy-binary",
        flags.envoy_binary
    )))
}

fn admin_address(flags: &Envoy) -> Result<Admin, String> {
    if let Some(text) = flags.admin_bind.as_deref().filter(|text| !text.is_empty()) {
        return bootstrap::bind_address("-admin-bind", text).map(Admin::Port);
    }
    // The name is random, so that another user cannot create the file first.
    let name = format!("lictor-envoy-{:016x}.sock", fastrand::u64(..));
    Ok(Admin::PrivateSocket(env::temp_dir().join(name)))
}

/// Lets Envoy check a configuration, and returns why it rejects it.
async fn rejection(flags: &Envoy, mut json: Value) -> Option<String> {
    // Envoy may print the whole configuration, so it does not get the part with the token.
    json.as_object_mut()?.remove("dynamic_resources");
    let mut command = tokio::process::Command::new(&flags.envoy_binary);
    command.stdin(memory_file(&json.to_string()).ok()?).kill_on_drop(true);
    command.args([
        "--mode",
        "validate",
        "--config-path",
        "/dev/fd/0",
        "--log-level",
        "critical",
        "--log-format",
        "%v",
    ]);
    let output = timeout(VALIDATION_LIMIT, command.output()).await.ok()?.ok()?;
    let errors = String::from_utf8_lossy(&output.stderr);
    let reason = errors.lines().rfind(|line| !line.trim().is_empty()).unwrap_or_default();
    (!output.status.success()).then(|| reason.into())
}

#[cfg(target_os = "linux")]
fn memory_file(text: &str) -> io::Result<File> {
    use nix::sys::memfd::{MFdFlags, memfd_create};
    let mut file = File::from(memfd_create("envoy-bootstrap", MFdFlags::MFD_CLOEXEC)?);
    io::Write::write_all(&mut file, text.as_bytes())?;
    Ok(file)
}

#[cfg(not(target_os = "linux"))]
fn memory_file(_: &str) -> io::Result<File> {
    Err(io::Error::other("this works only on Linux; use -bootstrap, and start Envoy with its output"))
}
