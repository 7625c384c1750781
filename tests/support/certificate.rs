//! Creates certificates with `lictor tls`, and describes certificates.

use rustls::pki_types::{CertificateDer, pem::PemObject};
use x509_parser::prelude::{FromDer, GeneralName, X509Certificate};

use super::{Folder, lictor_path, piped, run};

/// Creates an authority, and a certificate for each of these arguments of `lictor tls cert create`.
pub fn create(kinds: &[&str]) -> Folder {
    let folder = Folder::new();
    let tls = |words: &str| {
        run(piped(lictor_path()).arg("tls").args(words.split(' ')).current_dir(&*folder)).success()
    };
    tls("ca create");
    for kind in kinds {
        tls(&format!("cert create {kind}"));
    }
    folder
}

/// Returns the properties of a certificate in PEM, one per line.
pub fn describe_pem(pem: &[u8]) -> String {
    describe(&CertificateDer::from_pem_slice(pem).unwrap())
}

/// Returns the properties of a certificate, one per line.
pub fn describe(certificate: &CertificateDer) -> String {
    let (_, certificate) = X509Certificate::from_der(certificate).unwrap();
    let validity = certificate.validity();
    let days = (validity.not_after.timestamp() - validity.not_before.timestamp()) as f64 / 86400.0;
    let key = certificate.public_key().parsed().unwrap();
    let usage = certificate.key_usage().unwrap().unwrap().value;
    let extended = certificate.extended_key_usage().unwrap().map(|extension| extension.value);
    let extended = extended.map(|usage| (usage.server_auth, usage.client_auth));
    let names = certificate.subject_alternative_name().unwrap();
    let names: Vec<String> = names.iter().flat_map(|names| &names.value.general_names).map(name).collect();
    let constraints = certificate.name_constraints().unwrap().map(|found| {
        let permitted = found.value.permitted_subtrees.iter().flatten();
        format!("{} {:?}", found.critical, permitted.map(|tree| name(&tree.base)).collect::<Vec<_>>())
    });
    format!(
        "subject {}\nissuer {}\ndays {days}\nauthority {}\nkey {} bits\nusage {usage}\nserver, client {extended:?}\nnames {names:?}\nconstraints {constraints:?}\n",
        certificate.subject(),
        certificate.issuer(),
        certificate.is_ca(),
        key.key_size(),
    )
}

fn name(name: &GeneralName) -> String {
    match name {
        GeneralName::DNSName(name) => format!("DNS:{name}"),
        GeneralName::URI(uri) => format!("URI:{uri}"),
        GeneralName::IPAddress([a, b, c, d]) => format!("IP:{a}.{b}.{c}.{d}"),
        other => format!("{other:?}"),
    }
}
