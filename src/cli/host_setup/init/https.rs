//! `lictor init -https`: opens the port for HTTPS on a host that is set up.

use super::{
    layout::{HTTPS, Layout},
    permissions::set_mode,
    render::HTTPS_FILE,
    unit,
};
use crate::{client::Client, output::report};
use lictor_client::{
    Request,
    routes::{CertificateStatus, Listeners},
};
use lictor_io::atomic_file;

/// Adds the file with the setting, and restarts the unit. Returns `false` if the host had the setting.
///
/// # Errors
/// If another setting prevents it. Nothing has changed then.
pub async fn turn_on(layout: &Layout, has_unit: bool) -> Result<bool, String> {
    let is_on = || layout.load().map(|config| config.agent.reloadable.tls.auto_encrypt.is_for_https);
    if is_on()? {
        return Ok(false);
    }
    let path = layout.file(HTTPS);
    if path.exists() {
        return Err(format!(
            "{} exists, and does not turn HTTPS on; set lictor {{ https = true }} in it",
            path.display()
        ));
    }
    atomic_file::write(&path, HTTPS_FILE.as_bytes())?;
    set_mode(&path, 0o644)?;
    let result = is_on();
    if result != Ok(true) {
        atomic_file::remove(&path)?;
        let other = "another setting prevents -https: lictor { https = false }, ports { https = -1 }, or a cert_file for HTTPS";
        return Err(result.err().unwrap_or(other.into()));
    }
    report(format!("Wrote {}.", path.display()));
    if !has_unit {
        report("Restart the agent, so that it opens the port.");
    } else if let Err(error) = unit::restart().await {
        return Err(take_back(layout, has_unit, error).await);
    }
    Ok(true)
}

/// Undoes [`turn_on`] after an error, and returns that error with the result.
pub async fn take_back(layout: &Layout, has_unit: bool, error: String) -> String {
    let mut result = atomic_file::remove(&layout.file(HTTPS));
    if has_unit && result.is_ok() {
        result = unit::restart().await;
    }
    format!("{error}\n{}", result.err().unwrap_or("HTTPS stays off.".into()))
}

/// Checks that the agent has its certificate, if it serves HTTPS.
pub async fn check_certificate(client: &Client) -> Result<(), String> {
    let listeners: Listeners = client.read(Request::get("/v1/agent/listeners")).await.unwrap_or_default();
    let is_awaited = |certificate: &CertificateStatus| {
        let is_for_https = certificate.used_for.first().is_some_and(|used_for| used_for == "HTTPS");
        is_for_https && certificate.file.is_none() && certificate.expires.is_none()
    };
    if listeners.certificates.iter().any(is_awaited) {
        Err("it has no certificate for HTTPS yet".into())
    } else {
        Ok(())
    }
}
