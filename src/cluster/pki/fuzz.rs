//! Fuzz target for what the authority of the service mesh and its users read: identities, requests and certificates.

use super::{
    key::{create_key, pem},
    request::{IntermediateRequest, LeafRequest, create_request},
    signer::Signer,
    spiffe::SpiffeId,
    x509::{CertificateInfo, first_certificate},
};
use lictor_catalog::KeyKind;

/// Reads the input as a URI, and as a request and a certificate in DER.
pub fn certificate(input: &[u8]) -> bool {
    let id = String::from_utf8_lossy(input).parse::<SpiffeId>();
    // Percent-encoding can make a URI longer than its limit.
    if let Ok(id) = &id
        && input.len() < 600
    {
        assert_eq!(id.to_string().parse().as_ref(), Ok(id), "an identity is displayed as it is parsed");
    }
    let request = pem("CERTIFICATE REQUEST", input);
    let leaf = LeafRequest::parse(&request).and_then(|mut leaf| leaf.admit("1.consul", "north", "consul."));
    let is_request = IntermediateRequest::parse(&request).is_ok();
    assert!(is_request || leaf.is_err(), "the signature of each request is verified");
    id.is_ok() | is_request | CertificateInfo::from_der(input).is_ok()
}

/// Returns valid inputs.
pub fn seeds() -> Vec<Vec<u8>> {
    use rustls::pki_types::{CertificateSigningRequestDer, pem::PemObject};
    let (agent, service) =
        ("spiffe://1.consul/agent/client/dc/north/id/oak", "spiffe://1.consul/ns/default/dc/a/svc/b%20c");
    let request =
        create_request(&agent.parse().unwrap(), &["*.example.com".into()], &[[127, 0, 0, 1].into()]);
    let request = CertificateSigningRequestDer::from_pem_slice(request.unwrap().request.as_bytes()).unwrap();
    let root = Signer::create_root(&create_key(KeyKind::Ec(256)).unwrap(), "1.consul", 100, 200).unwrap();
    vec![
        agent.into(),
        service.into(),
        request.to_vec(),
        first_certificate(&root.certificate).unwrap().to_vec(),
    ]
}
