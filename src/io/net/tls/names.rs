//! Names in certificates, and errors about certificates.

use rustls::{
    CertificateError, Error,
    client::verify_server_name,
    pki_types::{CertificateDer, ServerName},
    server::ParsedCertificate,
};

use super::unsupported::Unsupported;

/// Checks that a certificate has a DNS name. Its signature is not verified.
///
/// # Errors
/// Returns which names it has instead, as [`certificate_error`] does.
pub fn check_name(certificate: &CertificateDer, name: &str) -> Result<(), String> {
    let expected = ServerName::try_from(name).map_err(|_| format!("{name} is not a valid DNS name"))?;
    let checked = ParsedCertificate::try_from(certificate)
        .and_then(|certificate| verify_server_name(&certificate, &expected));
    checked.map_err(|error| match error {
        Error::InvalidCertificate(error) => certificate_error(&error),
        error => error.to_string(),
    })
}

/// Returns why a certificate is invalid. The texts start like Go's, because operators search for them.
pub fn certificate_error(error: &CertificateError) -> String {
    match error {
        CertificateError::NotValidForNameContext { expected, presented } => {
            let expected = expected.to_str();
            // `presented` has names in the form `DnsName("a.example")`.
            let name = |name: &String| {
                name.split(['(', ')', '"']).rfind(|part| !part.is_empty()).map(str::to_string)
            };
            match presented.iter().filter_map(name).collect::<Vec<_>>().join(", ") {
                names if names.is_empty() => {
                    format!("certificate is not valid for any names, but wanted to match {expected}")
                }
                names => format!("certificate is valid for {names}, not {expected}"),
            }
        }
        // The signature is wrong if an authority was created again with the same name.
        CertificateError::UnknownIssuer | CertificateError::BadSignature => {
            "certificate signed by unknown authority".into()
        }
        CertificateError::Expired
        | CertificateError::ExpiredContext { .. }
        | CertificateError::NotValidYet
        | CertificateError::NotValidYetContext { .. } => "certificate has expired or is not yet valid".into(),
        CertificateError::Revoked => "certificate of a host that was removed".into(),
        error => Unsupported::in_error(error).map_or_else(|| error.to_string(), Unsupported::to_string),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_name_is_reported_with_the_existing_ones() {
        let create = |names: &[&str]| {
            let names: Vec<String> = names.iter().map(|name| name.to_string()).collect();
            rcgen::generate_simple_self_signed(names).unwrap().cert
        };
        let certificate = create(&["server.dc2.consul", "localhost", "127.0.0.1"]);
        assert_eq!(check_name(certificate.der(), "server.dc2.consul"), Ok(()));
        let error = check_name(certificate.der(), "server.dc1.consul").unwrap_err();
        let expected =
            "certificate is valid for server.dc2.consul, localhost, 127.0.0.1, not server.dc1.consul";
        assert_eq!(error, expected);
        let error = check_name(create(&[]).der(), "server.dc1.consul").unwrap_err();
        assert_eq!(error, "certificate is not valid for any names, but wanted to match server.dc1.consul");
    }
}
