//! Reads certificates and private keys from files. Errors contain the path, and never the content, because it may be a
//! private key.

use std::{
    fs, io,
    path::{Path, PathBuf},
    sync::Arc,
};

use rustls::{
    Error, RootCertStore,
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject},
    sign::CertifiedKey,
};

use super::{
    provider,
    settings::{AuthorityFiles, IdentityFiles, Settings},
    store::checked_trust_store,
    unsupported::Unsupported,
};
use crate::{
    file_watch::{FileStates, file_states},
    net::reason,
    plain_text::{normalize, read_small},
};

impl AuthorityFiles {
    /// Reads the certificates of all authorities.
    pub fn read(&self) -> Result<RootCertStore, String> {
        let mut authorities = RootCertStore::empty();
        for path in self.files()? {
            let file = path.display();
            let pem = read_pem(&path)
                .map_err(|error| format!("Error loading from {file}: open {file}: {}", reason(&error)))?;
            let certificates: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&pem).collect();
            let invalid = |text: &str| format!("failed to parse PEM in {file}: {text}");
            let certificates = certificates.map_err(|_| invalid("the PEM data is invalid"))?;
            if certificates.is_empty() {
                return Err(invalid("found no certificate; expected that of a certificate authority"));
            }
            let store = checked_trust_store(certificates).map_err(|error| invalid(&error.to_string()))?;
            authorities.extend(store.roots);
        }
        Ok(authorities)
    }

    /// Returns the certificates in the files as DER, sorted and each once.
    pub fn certificates(&self) -> Result<Vec<Vec<u8>>, String> {
        let mut all = std::collections::BTreeSet::new();
        for path in self.files()? {
            let pem = read_pem(&path).map_err(|error| format!("{}: {}", path.display(), reason(&error)))?;
            all.extend(CertificateDer::pem_slice_iter(&pem).flatten().map(|der| der.to_vec()));
        }
        Ok(all.into_iter().collect())
    }

    fn files(&self) -> Result<Vec<PathBuf>, String> {
        match self {
            AuthorityFiles::File(file) => Ok(vec![file.clone()]),
            AuthorityFiles::Directory(directory) => {
                let mut files = Vec::new();
                collect_files(directory, &mut files)
                    .map_err(|(path, error)| format!("lstat {}: {}", path.display(), reason(&error)))?;
                if files.is_empty() {
                    return Err(format!(
                        "Error loading from CAPath: no CAs found in {}",
                        directory.display()
                    ));
                }
                Ok(files)
            }
        }
    }
}

/// Reads a PEM file. The text around its blocks is ignored, so that need not be UTF-8.
fn read_pem(path: &Path) -> io::Result<Vec<u8>> {
    Ok(normalize(&read_small(path)?))
}

/// Adds all files in a directory and its subdirectories.
fn collect_files(path: &Path, files: &mut Vec<PathBuf>) -> Result<(), (PathBuf, io::Error)> {
    let with_path = |error| (path.to_path_buf(), error);
    if !fs::metadata(path).map_err(with_path)?.is_dir() {
        files.push(path.to_path_buf());
        return Ok(());
    }
    for entry in fs::read_dir(path).map_err(with_path)? {
        collect_files(&entry.map_err(with_path)?.path(), files)?;
    }
    files.sort();
    Ok(())
}

impl IdentityFiles {
    /// Reads the certificate, the certificates that follow it, and the private key.
    pub fn read(&self) -> Result<Arc<CertifiedKey>, String> {
        let invalid = |reason: String| format!("Failed to load cert/key pair: {reason}");
        let (certificate, key) = (self.certificate.display(), self.key.display());
        let read = |file: &Path| {
            read_pem(file).map_err(|error| invalid(format!("open {}: {}", file.display(), reason(&error))))
        };
        let chain: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&read(&self.certificate)?).collect();
        let chain = chain.map_err(|_| invalid(format!("{certificate}: the PEM data is invalid")))?;
        if chain.is_empty() {
            let text = "tls: failed to find any PEM data in certificate input";
            return Err(invalid(format!("{text}: {certificate}")));
        }
        let private_key = PrivateKeyDer::from_pem_slice(&read(&self.key)?)
            .map_err(|_| invalid(format!("tls: failed to find any PEM data in key input: {key}")))?;
        let unsupported = Unsupported::in_content(&chain[0]);
        let loaded = CertifiedKey::from_der(chain, private_key, &provider()).map_err(|error| match error {
            Error::InconsistentKeys(_) => {
                invalid(format!("tls: private key does not match public key: {key}, {certificate}"))
            }
            error => invalid(match (unsupported, error) {
                (Some(unsupported), _) => format!("{certificate}: {unsupported}"),
                (None, Error::General(_)) => format!(
                    "{key}: the private key is not supported; expected RSA with 2048 to 4096 bits, P-256, P-384 or Ed25519"
                ),
                (None, error) => format!("{certificate}, {key}: {error}"),
            }),
        });
        loaded.map(Arc::new)
    }
}

/// Returns the current state of all files that the settings name. It changes when one of them is replaced.
pub fn states(settings: &Settings) -> FileStates {
    let mut files = Vec::new();
    if let Some(authorities) = &settings.recursor_authorities {
        files.extend(authorities.files().unwrap_or_default());
    }
    for connections in [&settings.https, &settings.grpc, &settings.internal_rpc] {
        if let Some(authorities) = &connections.authorities {
            files.extend(authorities.files().unwrap_or_default());
        }
        if let Some(IdentityFiles { certificate, key }) = &connections.identity {
            files.extend([certificate.clone(), key.clone()]);
        }
    }
    file_states(files)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_around_a_certificate_need_not_be_utf8() {
        let certificate = rcgen::generate_simple_self_signed(["oak".into()]).unwrap().cert;
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(file.path(), [b"friendlyName: M\xfcller\n", certificate.pem().as_bytes()].concat())
            .unwrap();
        assert_eq!(AuthorityFiles::File(file.path().into()).read().unwrap().len(), 1);
    }
}
