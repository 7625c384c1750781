//! Tests of identities, requests and the signing of certificates for the service mesh.

use rcgen::SanType;

use super::{
    key::new_key,
    request::request_pem,
    x509::{first_certificate, parse},
    *,
};
use lictor_catalog::KeyKind;

const DOMAIN: &str = "11111111-2222-3333-4444-555555555555.consul";
const NOW: i64 = 1_800_000_000;

fn uri(path: &str) -> SanType {
    SanType::URI(format!("spiffe://{DOMAIN}/{path}").try_into().unwrap())
}

/// Returns what the authority of the datacenter `north` in the domain `example.` says to a request with these names.
fn admit(names: Vec<SanType>) -> Result<LeafRequest, String> {
    let mut request = LeafRequest::parse(&request_pem(&new_key()?, names)?)?;
    request.admit(DOMAIN, "north", "Example.").map(|()| request)
}

fn root(kind: KeyKind) -> Signer {
    Signer::create_root(&create_key(kind).unwrap(), DOMAIN, NOW, NOW + 1000).unwrap()
}

#[test]
fn identities_are_encoded_and_decoded() {
    let id: SpiffeId = "spiffe://A.consul/ap/default/ns/default/dc/north/svc/a%2fb%20%C3%A4".parse().unwrap();
    assert!(matches!(&id, SpiffeId::Service { name, .. } if name == "a/b ä"));
    assert_eq!(id.to_string(), "spiffe://a.consul/ns/default/dc/north/svc/a%2Fb%20%C3%A4");
    for invalid in [
        "https://a.consul/ns/default/dc/north/svc/web",
        "spiffe://a.consul",
        "spiffe://user@a.consul/ns/default/dc/north/svc/web",
        "spiffe://a.consul/ns/team/dc/north/svc/web",
        "spiffe://a.consul/ns/default/dc/north/svc/",
        "spiffe://a.consul/ns/default/dc/north/svc/web/more",
        "spiffe://a.consul/ns/default/dc/north/svc/web?a",
        "spiffe://a.consul/ns/default/dc/north/svc/%f",
        "spiffe://a.consul/agent/server/dc/north",
    ] {
        assert!(invalid.parse::<SpiffeId>().is_err(), "{invalid}");
    }
}

#[test]
fn requests_with_other_names_than_one_own_identity_are_rejected() {
    let web = || uri("ns/default/dc/north/svc/web");
    let foreign = SanType::URI("spiffe://1.consul/ns/default/dc/north/svc/web".try_into().unwrap());
    for (names, error) in [
        (vec![], "CSR SAN contains an invalid number of URIs: 0"),
        (vec![web(), web()], "CSR SAN contains an invalid number of URIs: 2"),
        (
            vec![web(), SanType::Rfc822Name("a@b".try_into().unwrap())],
            "CSR SAN does not allow specifying email",
        ),
        (
            vec![web(), SanType::DnsName("web".try_into().unwrap())],
            "the certificate of a service cannot have DNS",
        ),
        (
            vec![web(), SanType::IpAddress([10, 0, 0, 1].into())],
            "the certificate of a service cannot have DNS",
        ),
        (
            vec![uri("ns/default/dc/dc9/svc/web")],
            "SPIFFE ID in CSR from a different datacenter: dc9, we are north",
        ),
        (vec![uri("agent/client/dc/dc9/id/oak")], "SPIFFE ID in CSR from a different datacenter"),
        (vec![foreign], "SPIFFE ID in CSR from a different trust domain: 1.consul, we are 1111"),
        (vec![uri("ns/default/dc/north/svc/%2A")], "\"*\" is not the name of a service"),
        (vec![uri("ns/default/dc/north/svc/admin;x")], "the service \"admin;x\" cannot have a certificate"),
        (vec![uri("ns/default/dc/north/svc/admin%2Cx")], "the service \"admin,x\" cannot have a certificate"),
        (vec![uri("ns/default/dc/north/svc/admin=x")], "the service \"admin=x\" cannot have a certificate"),
        (vec![uri("agent/server/dc/north")], "SPIFFE ID is not in the expected format"),
    ] {
        let found = admit(names).err().unwrap_or_default();
        assert!(found.starts_with(error), "{found:?} instead of {error:?}");
    }
}

#[test]
fn agents_get_no_name_of_a_server_or_a_service() {
    let admit = |name: &str| {
        let unknown = SanType::URI("spiffe://unknown/agent/client/dc/north/id/oak".try_into().unwrap());
        admit(vec![unknown, SanType::DnsName(name.try_into().unwrap())])
    };
    for name in
        ["localhost", "oak.node.consul", "*.a.b.example", "server.example", "server.north.example.com"]
    {
        assert_eq!(admit(name).unwrap().id.trust_domain(), DOMAIN, "{name}");
    }
    for name in [
        "server.north.example",
        "SERVER.South.EXAMPLE",
        "server.north.example.",
        "server.north.consul",
        "*.north.example",
        "s*.north.example",
        "server.*.example",
        "*",
        "",
        "oak.server.north.example",
        "server.north.example\0.com",
        &format!("web.default.north.internal.{DOMAIN}"),
    ] {
        assert!(admit(name).is_err(), "{name}");
    }
}

#[test]
fn request_needs_the_signature_of_its_key() {
    use rustls::pki_types::{CertificateSigningRequestDer, pem::PemObject};
    let request = request_pem(&new_key().unwrap(), vec![uri("ns/default/dc/north/svc/web")]).unwrap();
    let mut der = CertificateSigningRequestDer::from_pem_slice(request.as_bytes()).unwrap().to_vec();
    let at = der.windows(7).position(|bytes| bytes == b"svc/web").unwrap();
    der[at + 4] = b'd';
    let error = LeafRequest::parse(&key::pem("CERTIFICATE REQUEST", &der)).err().unwrap();
    assert!(error.starts_with("the signature of the CSR is invalid"), "{error}");
}

#[test]
fn leaf_has_only_its_identity_and_ends_with_its_authority() {
    for kind in [KeyKind::Ec(256), KeyKind::Ec(384), KeyKind::Rsa(2048)] {
        let (root, request) = (root(kind), admit(vec![uri("ns/default/dc/north/svc/web")]).unwrap());
        assert_eq!((root.key_kind, &root.info.authority_key_id), (kind, &root.key_id()));
        let leaf = root.sign_leaf(&request, NOW, 600).unwrap();
        verify_chain(&leaf, &root.certificate, NOW).unwrap();
        let info = CertificateInfo::parse(&leaf).unwrap();
        assert_eq!((info.not_before, info.not_after), (NOW - 60, NOW + 540));
        assert_eq!((info.id.as_ref(), info.authority_key_id), (Some(&request.id), root.key_id()));
        let der = first_certificate(&leaf).unwrap();
        let parsed = parse(&der).unwrap();
        let names = parsed.subject_alternative_name().unwrap().unwrap();
        assert!(names.critical && names.value.general_names.len() == 1);
        assert!(!parsed.is_ca() && parsed.subject().iter().count() == 0);

        let late = root.sign_leaf(&request, NOW + 900, 600).unwrap();
        assert_eq!(CertificateInfo::parse(&late).unwrap().not_after, NOW + 1000);
        let error = root.sign_leaf(&request, NOW + 1000, 600).unwrap_err();
        assert!(error.starts_with("the certificate of the authority expired on "), "{error}");
    }
}

#[test]
fn leaf_is_not_accepted_as_an_authority() {
    let id = format!("spiffe://{DOMAIN}/ns/default/dc/north/svc/web").parse().unwrap();
    let created = create_request(&id, &[], &[]).unwrap();
    let leaf =
        root(KeyKind::Ec(256)).sign_leaf(&LeafRequest::parse(&created.request).unwrap(), NOW, 600).unwrap();
    let error = Signer::parse(&leaf, &created.key).err().unwrap();
    assert!(error.starts_with("the certificate is not that of an authority"), "{error}");
}
