//! Loads changed certificates, and warns before a certificate of this agent expires.

use std::{collections::HashMap, path::PathBuf, sync::Arc, time::Duration};

use lictor_cluster::problems::Code;
use lictor_io::{
    clock::{self, next_round},
    file_watch::FileWatch,
    net::tls::{Certificate, Tls},
    supervisor::Supervisor,
    task::spawn_blocking,
    telemetry::Metric,
};
use lictor_rpc::AgentTls;

/// Interval at which the files are checked.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Interval without any files. A reload can add some.
const IDLE_INTERVAL: Duration = Duration::from_secs(60);
const DAY_SECS: i64 = 24 * 60 * 60;
/// Days before the end of a certificate at which a warning is logged, and 0 for an expired certificate.
const WARNING_DAYS: [i64; 4] = [0, 1, 7, 30];

/// Loads changed certificates, and logs warnings about their end. A server passes `agent_tls`, so that
/// its own certificate is checked.
pub async fn watch(tls: Arc<Tls>, agent_tls: Option<AgentTls>, supervisor: Supervisor) {
    let loads = supervisor.job(Code::CertificatesNotLoaded);
    let mut in_use = tls.current();
    let (mut files, mut warnings) = (FileWatch::default(), ExpiryWarnings::default());
    let mut invalid = None;
    loop {
        let found = agent_tls.as_ref().and_then(|tls| tls.check_own_certificate().err());
        if let Some(reason) = found.as_ref().filter(|_| found != invalid) {
            tracing::warn!(
                "other servers do not accept the certificate of this server over TLS: {reason}; create one with `lictor tls cert create -server`"
            );
        }
        invalid = found;
        for warning in warnings.due(&tls.current().certificates(), now_secs()) {
            tracing::warn!("{warning}");
        }
        let interval = if tls.current().has_files() { CHECK_INTERVAL } else { IDLE_INTERVAL };
        next_round(interval).await;
        let checked = tls.clone();
        let check = spawn_blocking(move || {
            let loaded = checked.reload_changed(&mut files);
            (loaded, files)
        });
        let loaded = match check.await {
            Ok((loaded, checked_files)) => {
                files = checked_files;
                loaded
            }
            Err(panicked) => {
                files = FileWatch::default();
                Err(panicked.to_string())
            }
        };
        // A reload can also bring other files.
        if !Arc::ptr_eq(&std::mem::replace(&mut in_use, tls.current()), &in_use) {
            loads.succeeded();
        }
        match loaded {
            Ok(true) => {
                tracing::info!("the certificates for TLS have changed and are used for new connections")
            }
            Ok(false) => {}
            Err(error) => {
                loads.failed(&error);
                tracing::error!(
                    error,
                    "the changed certificates for TLS cannot be used; the old ones stay in use"
                );
            }
        }
    }
}

/// Returns the time until the first certificate expires. There is no metric without certificates.
pub fn metrics(tls: &Tls) -> Option<Metric> {
    let current = tls.current();
    let first = current.certificates().into_iter().map(|certificate| certificate.expires_secs).min()?;
    let help = "Time until the first TLS certificate of this agent expires, in seconds.";
    Some(Metric::gauge("consul.agent.tls.cert.expiry", help, (first - now_secs()) as f64))
}

/// Returns the time until the certificate for HTTPS from `lictor init` ends.
pub(crate) fn https_metric(tls: &Tls) -> Option<Metric> {
    let help = "Time until the automatic certificate for HTTPS expires, in seconds.";
    Some(Metric::gauge(
        "lictor.https.cert.expiry",
        help,
        (tls.automatic().https_end_secs()? - now_secs()) as f64,
    ))
}

fn now_secs() -> i64 {
    i64::try_from(clock::since_1970().as_secs()).unwrap_or(i64::MAX)
}

/// Remembers which warnings were logged.
#[derive(Default)]
struct ExpiryWarnings(HashMap<PathBuf, i64>);

impl ExpiryWarnings {
    /// Returns the warnings that are due. There is one for each certificate and each of [`WARNING_DAYS`].
    fn due(&mut self, certificates: &[&Certificate], now_secs: i64) -> Vec<String> {
        let mut due = Vec::new();
        for Certificate { file, expires_secs } in certificates {
            let left_secs = expires_secs - now_secs;
            let reached = WARNING_DAYS.into_iter().find(|days| left_secs <= days * DAY_SECS);
            let Some(days) = reached else {
                self.0.remove(file);
                continue;
            };
            if self.0.insert(file.clone(), days) == Some(days) {
                continue;
            }
            let file = file.display();
            let advice = format!("renew it with `lictor tls cert renew {file}`");
            due.push(match left_secs / DAY_SECS {
                _ if left_secs <= 0 => {
                    format!("the certificate {file} has expired, and others reject it; {advice}")
                }
                0 => format!("the certificate {file} expires in less than a day; {advice}"),
                left => format!("the certificate {file} expires in {left} days; {advice}"),
            });
        }
        due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_warning_is_logged_once() {
        let mut warnings = ExpiryWarnings::default();
        let mut due = |days_left: f64, expires_secs: i64| {
            let certificate = Certificate { file: "a.pem".into(), expires_secs };
            let now_secs = expires_secs - (days_left * DAY_SECS as f64) as i64;
            let due = warnings.due(&[&certificate], now_secs);
            due.iter()
                .map(|text| text.split(" a.pem ").nth(1).unwrap().split([';', ',']).next().unwrap().into())
                .collect::<Vec<String>>()
        };
        let end = 2_000_000_000;
        for (days_left, expected) in [
            (31.0, vec![]),
            (30.0, vec!["expires in 30 days"]),
            (29.0, vec![]),
            (6.5, vec!["expires in 6 days"]),
            (1.5, vec![]),
            (0.9, vec!["expires in less than a day"]),
            (-0.1, vec!["has expired"]),
            (-5.0, vec![]),
        ] {
            assert_eq!(due(days_left, end), expected, "{days_left}");
        }
        assert!(due(365.0, end * 2).is_empty(), "the renewed certificate is valid for long");
        assert_eq!(due(7.0, end * 2), ["expires in 7 days"]);
    }
}
