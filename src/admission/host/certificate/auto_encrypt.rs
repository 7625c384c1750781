//! The certificates of a client agent with `auto_encrypt`. The authority of the mesh signs them.

use std::{
    net::{Ipv4Addr, Ipv6Addr},
    time::Duration,
};

use tokio::time::sleep;

use super::renewal::{Certificate, Held, Messages, Retries, Source, WRONG_CLOCK_PAUSE};
use crate::context::Context;
use lictor_cluster::{
    Identity,
    pki::{CertificateInfo, SpiffeId, create_request},
};
use lictor_io::{
    clock,
    pace::{PATIENT_RETRIES, poll},
};
use lictor_rpc::{CallError, EnrollRequest, Wait, ask_any};

/// Gets certificates from the authority of the mesh.
pub struct AutoEncrypt;

/// Least time for which a new certificate is kept, even if a server rejects it. That server may lack a new root.
const KEEP_MIN: Duration = Duration::from_secs(10);
/// Interval at which the wall clock is compared with the validity of the certificate.
const CLOCK_INTERVAL: Duration = Duration::from_secs(5);

impl Source for AutoEncrypt {
    const FILE: &'static str = "auto-encrypt.pem";
    const RETRIES: Retries = Retries { backoff: PATIENT_RETRIES, restart_after_change: true, quiet: 0 };
    const MESSAGES: Messages = Messages {
        rejected: "auto_encrypt: a server rejects the certificate of this agent; requesting a new one",
        not_signed: "auto_encrypt: no server has signed the certificate of this agent",
        not_stored: "auto_encrypt: cannot store the certificate; a restart needs a server",
        received: "auto_encrypt: received a certificate",
    };

    fn heading(context: &Context) -> String {
        let Identity { node_name, datacenter, .. } = context.cluster.identity();
        let current = context.tls.current();
        let settings = &current.settings().auto_encrypt;
        format!("# {node_name:?} {datacenter:?} {:?} {:?}\n", settings.dns_names, settings.addresses)
    }

    async fn request(context: &Context, _: Option<&CertificateInfo>) -> Result<Certificate, String> {
        let identity = context.cluster.identity();
        let settings = context.tls.current().settings().auto_encrypt.clone();
        // The server fills in its trust domain.
        let id = agent_id("unknown.consul", &identity.datacenter, &identity.node_name);
        let dns_names = [vec!["localhost".into()], settings.dns_names].concat();
        let addresses =
            [vec![Ipv4Addr::LOCALHOST.into(), Ipv6Addr::LOCALHOST.into()], settings.addresses].concat();
        let created = create_request(&id, &dns_names, &addresses)?;
        let request = EnrollRequest { csr: created.request, token: context.cluster.tokens().own() };
        let rpc = context.cluster.rpc();
        match ask_any(&rpc.addresses(), Wait::HELD, |server| request.send(rpc.connector(), server)).await {
            Ok(chain) => Certificate::parse(created.key + &chain),
            Err(error) if error.0.is_empty() => Err(CallError::NoServers.to_string()),
            Err(error) => Err(error.to_string()),
        }
    }

    fn keep_time(_: &CertificateInfo) -> Duration {
        KEEP_MIN
    }

    async fn due(_: &Context, held: &Held) {
        // A certificate that was just signed is new, whatever the clock of this host says.
        let now_secs = if held.is_new { held.info.not_before } else { clock::utc().timestamp() };
        let until_renewal = time_until_renewal(&held.info, now_secs, fastrand::f64());
        tokio::select! {
            () = sleep(until_renewal.max(held.keep_time)) => {}
            () = outdated_by_clock(&held.info) => {}
        }
    }

    fn unblocks_requests(_: Option<&CertificateInfo>) -> bool {
        true
    }
}

/// Returns the time until 60 to 90 % of a certificate's life have passed. `random` is between 0 and 1.
fn time_until_renewal(info: &CertificateInfo, now_secs: i64, random: f64) -> Duration {
    let used_secs = (info.not_after - info.not_before) as f64 * (0.6 + 0.3 * random);
    Duration::try_from_secs_f64(used_secs.round() - (now_secs - info.not_before) as f64).unwrap_or_default()
}

/// Returns when the wall clock says that a certificate is not valid yet, or that its renewal is overdue.
async fn outdated_by_clock(info: &CertificateInfo) {
    let is_outdated = || {
        let now_secs = clock::utc().timestamp();
        now_secs < info.not_before || time_until_renewal(info, now_secs, 1.0).is_zero()
    };
    if is_outdated() {
        sleep(WRONG_CLOCK_PAUSE).await;
    }
    poll(CLOCK_INTERVAL, is_outdated).await;
}

pub fn agent_id(trust_domain: &str, datacenter: &str, node: &str) -> SpiffeId {
    SpiffeId::Agent { trust_domain: trust_domain.into(), datacenter: datacenter.into(), node: node.into() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn certificate_is_renewed_between_60_and_90_percent_of_its_life() {
        let certificate = rcgen::generate_simple_self_signed([]).unwrap().cert;
        let info = CertificateInfo {
            not_before: 5000,
            not_after: 6000,
            ..CertificateInfo::from_der(certificate.der()).unwrap()
        };
        for (now_secs, random, expected) in
            [(5000, 0.0, 600), (5000, 1.0, 900), (5700, 0.5, 50), (5700, 0.0, 0), (9000, 1.0, 0)]
        {
            assert_eq!(
                time_until_renewal(&info, now_secs, random).as_secs(),
                expected,
                "{now_secs} {random}"
            );
        }
    }
}
