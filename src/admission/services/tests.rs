//! Tests the names and chains of the authority, and what a host accepts and reports.

use std::{fs, path::Path};

use rustls::pki_types::{CertificateDer, pem::PemObject};
use serde_json::to_string;

use super::{
    authority::{DAY_SECS, LEAF_SECS, NameError, ServiceLabel, create, replace, sign},
    records::{CertificateRecord, Records, TrustRecord},
    roots::{Roots, TrustError, id_of},
};
use crate::authority::create_agents_authority;
use lictor_catalog::{
    AgentsAuthority, Catalog, Command, HostWrite, Rotation, RotationStep, ServicesAuthority,
};
use lictor_cluster::pki::{CertificateInfo, new_key, request_pem};
use lictor_raft::{ArchiveHead, read_archive, write_archive};

const NOW: i64 = 1_800_000_000;

fn labels(names: &[&str]) -> Result<Vec<ServiceLabel>, NameError> {
    ServiceLabel::parse_all(&Vec::from_iter(names.iter().map(ToString::to_string)))
}

/// Returns the authority after each of a number of rotations, which are 100 days apart.
fn generations(rotations: u64) -> Vec<ServicesAuthority> {
    let mut all = vec![create(&["Consul."], 0, NOW).unwrap()];
    for rotation in 1..=rotations {
        all.push(replace(all.last().unwrap(), rotation, NOW + 100 * DAY_SECS * rotation as i64).unwrap());
    }
    all
}

fn chain(authority: &ServicesAuthority, services: &[&str], now_secs: i64) -> String {
    let wanted = rcgen::SanType::DnsName("server.dc1.consul".try_into().unwrap());
    let request = request_pem(&new_key().unwrap(), vec![wanted]).unwrap();
    sign(authority, &labels(services).unwrap(), "dc1", &request, now_secs).unwrap()
}

fn published(authority: &ServicesAuthority, trusted: usize) -> Roots {
    Roots { domains: authority.domains.clone(), roots: authority.roots.clone(), trusted }
}

#[test]
fn name_of_a_service_is_one_plain_label() {
    let long = "a".repeat(64);
    for name in [
        "", "*", "*.api", "v1.api", "api.", "_tcp", "api-", "a b", "a/b", "..", "ä", "consul", "Consul",
        &long,
    ] {
        assert!(labels(&["web", name]).is_err(), "{name}");
    }
    assert_eq!(labels(&["My_api-2", "my_API-2"]), labels(&["my_api-2"]));
    assert_eq!([labels(&[]), labels(&["a"; 33])], [Err(NameError::Count(0)), Err(NameError::Count(33))]);
}

#[test]
fn servers_choose_the_names_and_the_validity() {
    let authority = create(&["consul.", "corp.example."], 0, NOW).unwrap();
    let leaf = CertificateInfo::parse(&chain(&authority, &["api"], NOW)).unwrap();
    assert_eq!(
        leaf.dns_names.join(" "),
        "api.service.consul *.api.service.consul api.service.dc1.consul *.api.service.dc1.consul \
         api.service.corp.example *.api.service.corp.example api.service.dc1.corp.example *.api.service.dc1.corp.example"
    );
    assert_eq!([leaf.not_before, leaf.not_after], [NOW - DAY_SECS, NOW + 30 * DAY_SECS]);
}

#[test]
fn chain_leads_to_the_roots_of_the_last_year() {
    let all = generations(5);
    // The number of rotations, the day, and the number of certificates.
    for (rotations, day, expected) in
        [(0, 0, 2), (1, 464, 4), (1, 465, 2), (2, 464, 6), (2, 465, 4), (5, 500, 8)]
    {
        let chain = chain(&all[rotations], &["api"], NOW + day * DAY_SECS);
        assert_eq!(
            CertificateDer::pem_slice_iter(chain.as_bytes()).count(),
            expected,
            "{rotations} at {day}"
        );
    }
}

#[test]
fn host_accepts_only_limited_successors_of_its_root() {
    let all = generations(2);
    let [first, second] = [0, 1].map(|at| vec![id_of(&all[at].roots[0])]);
    let accepted =
        |roots: &Roots, known: &[String]| roots.check(known).map(|certificates| certificates.len());
    assert_eq!(accepted(&published(&all[1], 2), &[]), Ok(2));
    assert_eq!(accepted(&published(&all[1], 2), &first), Ok(2));
    assert_eq!(accepted(&published(&all[2], 1), &first), Ok(1), "the host has missed a rotation");
    assert_eq!(accepted(&published(&all[1], 2), &second), Ok(1), "a dropped root does not return");
    assert_eq!(accepted(&published(&all[0], 1), &second), Err(TrustError::Unrelated));
    assert_eq!(accepted(&Roots::default(), &first), Err(TrustError::Missing));

    // An agent offers a root of its own, with each kind of bridge that it can get.
    let foreign = generations(1).remove(1);
    let request =
        request_pem(&lictor_cluster::pki::AuthorityKey::parse(&foreign.key.0).unwrap(), Vec::new()).unwrap();
    let leaf = sign(&all[0], &labels(&["api"]).unwrap(), "dc1", &request, NOW).unwrap();
    let own = &foreign.roots[0];
    for (certificate, bridge, intermediate) in [
        (&own.certificate, &own.bridge, &all[0].roots[0].intermediate),
        (&own.certificate, &own.bridge, &foreign.roots[1].intermediate),
        (&own.certificate, &all[1].roots[0].bridge, &all[0].roots[0].intermediate),
        (&own.intermediate, &leaf.into(), &all[0].roots[0].intermediate),
    ] {
        let mut roots = published(&all[1], 1);
        roots.roots[0].certificate = certificate.clone();
        roots.roots[0].bridge = bridge.clone();
        roots.roots[1].intermediate = intermediate.clone();
        assert_eq!(accepted(&roots, &first), Err(TrustError::Unrelated));
    }

    // The holder of a leaked key signs a root for more names.
    let wider =
        replace(&ServicesAuthority { domains: vec!["com".into()], ..all[0].clone() }, 1, NOW).unwrap();
    assert_eq!(accepted(&published(&wider, 1), &first), Err(TrustError::Unconstrained));
    let mut without_old = published(&wider, 1);
    without_old.roots[1].certificate = create_agents_authority().unwrap().certificate;
    assert_eq!(accepted(&without_old, &[]), Err(TrustError::Unconstrained));
}

#[test]
fn agent_reports_what_is_overdue_even_without_an_error() {
    let certificate = CertificateRecord {
        serial: "0".into(),
        start_secs: -DAY_SECS,
        end_secs: LEAF_SECS,
        ..Default::default()
    };
    let records =
        Records { certificates: [("api".into(), certificate)].into(), trust: Some(TrustRecord::default()) };
    // The rotation, its step, the day, the failure of the certificate, and whether the trust store is outdated.
    for (number, step, day, expected, is_outdated) in [
        (0, RotationStep::Done, 10, "", false),
        (0, RotationStep::Done, 12, "its renewal is overdue; it expires in 18 days", false),
        (0, RotationStep::Done, 31, "its renewal is overdue; it has expired", false),
        (1, RotationStep::LockOut, 0, "", false),
        (1, RotationStep::Replace, 0, "it is from before the last rotation; it expires in 30 days", false),
        (1, RotationStep::Drop, 0, "it is from before the last rotation; it expires in 30 days", true),
    ] {
        let rotation = Rotation { number, step, ..Rotation::default() };
        let failure = records.failures(&rotation, day * DAY_SECS).remove("api").unwrap_or_default();
        assert_eq!(
            (&*failure.text, records.trust_failure(&rotation).is_some()),
            (expected, is_outdated),
            "{step:?} {day}"
        );
    }
}

#[test]
fn delayed_restart_is_a_problem_only_once_the_old_root_is_dropped() {
    let certificate = CertificateRecord { is_delayed: true, end_secs: LEAF_SECS, ..Default::default() };
    let records = Records { certificates: [("api".into(), certificate)].into(), trust: None };
    let count = |step| records.failures(&Rotation { number: 1, step, ..Rotation::default() }, 0).len();
    assert_eq!([RotationStep::Replace, RotationStep::Drop].map(count), [0, 1]);
}

/// If the files are missing, this test writes them and fails.
#[test]
fn samples_of_the_formats_are_read_whole() {
    let samples = Path::new("../../tests/formats/v10/lictor-certs");
    let snapshot = samples.join("rotated.snap");
    if !snapshot.exists() {
        let services = Some(generations(1).remove(1).into());
        let mut catalog = Catalog::default();
        catalog
            .apply(Command::Host(
                HostWrite::CreateAuthority(AgentsAuthority { services, ..Default::default() }).into(),
            ))
            .0
            .unwrap();
        write_archive(&mut fs::File::create(&snapshot).unwrap(), &ArchiveHead::default(), &catalog).unwrap();
        panic!("{} was missing and has been written; check it and commit it", snapshot.display());
    }
    let (_, catalog) = read_archive(&fs::read(snapshot).unwrap()[..], u64::MAX).unwrap();
    let authority = catalog.services_authority().unwrap();
    assert_eq!((catalog.version(), chain(authority, &["api"], NOW).matches("BEGIN").count()), (10, 4));
    assert!(Roots::of(&catalog).check(&[id_of(&authority.roots[1])]).is_ok());

    let Records { certificates, trust } = Records::read(samples);
    for (file, text) in
        [("api/state.json", to_string(&certificates["api"])), ("trust.json", to_string(&trust))]
    {
        assert_eq!(text.unwrap(), fs::read_to_string(samples.join(file)).unwrap().trim());
    }
}
