//! Reports programs that still serve an old certificate of `lictor cert`, whatever their reload has claimed.

use std::{
    collections::BTreeMap,
    net::{IpAddr, SocketAddr},
    path::PathBuf,
    sync::Arc,
    time::{Duration, Instant},
};

use futures_util::{StreamExt, stream};
use rustls::pki_types::{CertificateDer, pem::PemObject};

use super::{
    authority::DAY_SECS,
    handshake::{Served, Target},
    records::Records,
    watch::IDLE_INTERVAL,
};
use lictor_catalog::Service;
use lictor_cluster::{Cluster, pki::parse_certificate, problems::Code};
use lictor_io::{
    atomic_file,
    clock::{self, next_round},
    net::tls::{SERVICE_ISSUERS, is_issued_by},
    pace::SLOW,
    supervisor::Cause,
    task::spawn_blocking,
};

/// Time between two handshakes with the port of a service. While its certificate is a problem, there is one every 10 s.
const HANDSHAKE_INTERVAL: Duration = Duration::from_secs(60 * 60);
/// Time after which a port is tried again that has accepted no connection.
const CLOSED_INTERVAL: Duration = Duration::from_secs(60);
/// Time before its end from which a served certificate is a problem. It should have been replaced ten days earlier.
const REMAINING_MIN_SECS: i64 = 10 * 24 * 60 * 60;
/// Maximum number of simultaneous handshakes. Further ones wait.
const HANDSHAKES_MAX: usize = 16;

/// Watches the ports of the `services` for which `directory` has a certificate. Never returns.
pub async fn watch(directory: PathBuf, cluster: Arc<Cluster>, services: impl Fn() -> Vec<Arc<Service>>) {
    let job = cluster.supervisor().job(Code::ServedCertificateOutdated);
    let mut results: BTreeMap<Target, (Instant, Served)> = BTreeMap::new();
    loop {
        let path = directory.clone();
        let read =
            move || (Records::read(&path), atomic_file::read(&path.join(SERVICE_ISSUERS)).ok().flatten());
        let (records, pem) = spawn_blocking(read).await.unwrap_or_default();
        let issuers = Vec::from_iter(CertificateDer::pem_slice_iter(&pem.unwrap_or_default()).flatten());
        let fault = |served: &Served| match served {
            Served::Certificate(leaf) => judge(leaf, &issuers, clock::utc().timestamp()),
            _ => None,
        };

        // Repeat the handshakes that are due. An old result that looks bad may be from before a reload.
        let mut targets = targets(&records, &services(), cluster.identity().advertise);
        results.retain(|target, _| targets.binary_search(target).is_ok());
        targets.retain(|target| match results.get(target) {
            None => true,
            Some((_, Served::PlainWithoutLoopback)) => false,
            Some((time, Served::Closed)) => clock::now() >= *time + CLOSED_INTERVAL,
            Some((time, served)) => clock::now() >= *time + HANDSHAKE_INTERVAL || fault(served).is_some(),
        });
        let fetch = |target: Target| async move {
            let served = target.fetch().await;
            (target, (clock::now(), served))
        };
        results.extend(
            stream::iter(targets).map(fetch).buffer_unordered(HANDSHAKES_MAX).collect::<Vec<_>>().await,
        );

        let failures = results.iter().filter_map(|(Target { service, address, .. }, (_, served))| {
            let text = format!("{service} at {address} serves a certificate that {}", fault(served)?);
            Some((format!("{service} {address}"), Cause { service: service.clone(), ..Cause::new(text) }))
        });
        job.set(failures.collect());
        next_round(if records.certificates.is_empty() { IDLE_INTERVAL } else { SLOW }).await;
    }
}

/// Returns the sorted ports of the instances whose names are in a certificate.
fn targets(records: &Records, services: &[Arc<Service>], of_node: IpAddr) -> Vec<Target> {
    let names = records.certificates.values().flat_map(|certificate| &certificate.names);
    // The shortest name of a service comes first, so it is inserted last.
    let by_service =
        BTreeMap::from_iter(names.rev().filter_map(|name| Some((name.split_once(".service.")?.0, name))));
    let mut targets = Vec::new();
    for service in services {
        let Some(server_name) = by_service.get(&*service.name.to_lowercase()) else { continue };
        let own_address = service.address.parse::<IpAddr>().ok();
        let ports = service.ports.iter().map(|named| named.port).chain([service.port]);
        targets.extend(ports.filter(|port| *port != 0).map(|port| Target {
            service: service.name.to_string(),
            server_name: server_name.to_string(),
            address: SocketAddr::new(own_address.unwrap_or(of_node), port),
            has_own_address: own_address.is_some(),
        }));
    }
    targets.sort();
    targets.dedup();
    targets
}

/// Returns what is wrong with a certificate of these authorities or of their predecessors, which all have one subject.
fn judge(leaf: &CertificateDer, issuers: &[CertificateDer], now_secs: i64) -> Option<String> {
    let parsed = parse_certificate(leaf).ok()?;
    if parsed.issuer().as_raw() != parse_certificate(issuers.first()?).ok()?.subject().as_raw() {
        return None;
    }
    if !issuers.iter().any(|issuer| is_issued_by(leaf, issuer)) {
        return Some("is from a replaced root".into());
    }
    match parsed.validity().not_after.timestamp() - now_secs {
        ..0 => Some("has expired".into()),
        left @ ..REMAINING_MIN_SECS => Some(format!("expires in {} days", left / DAY_SECS)),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::services::authority::{self, ServiceLabel};
    use lictor_catalog::ServicesAuthority;
    use lictor_cluster::pki::{first_certificate, new_key, request_pem};

    #[test]
    fn only_an_old_certificate_of_this_authority_is_a_problem() {
        const START: i64 = 1_800_000_000;
        let first = authority::create(&["consul"], 0, START).unwrap();
        let second = authority::replace(&first, 1, START).unwrap();
        let foreign = authority::create(&["consul"], 0, START).unwrap();
        let issuer =
            |authority: &&ServicesAuthority| first_certificate(&authority.roots[0].intermediate).unwrap();
        for (signer, trusted, day, expected) in [
            (&first, &[&first][..], 20, None),
            (&first, &[&first], 21, Some("expires in 9 days")),
            (&first, &[&first], 31, Some("has expired")),
            (&first, &[&second, &first], 0, None),
            (&first, &[&second], 0, Some("is from a replaced root")),
            (&foreign, &[&first], 31, None),
            (&first, &[], 31, None),
        ] {
            let request = request_pem(&new_key().unwrap(), Vec::new()).unwrap();
            let services = ServiceLabel::parse_all(&["api".into()]).unwrap();
            let leaf =
                first_certificate(&authority::sign(signer, &services, "dc1", &request, START).unwrap())
                    .unwrap();
            let found = judge(&leaf, &Vec::from_iter(trusted.iter().map(issuer)), START + day * DAY_SECS);
            assert_eq!(found.as_deref(), expected, "day {day}");
        }
    }
}
