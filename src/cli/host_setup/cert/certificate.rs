//! The files of one certificate, and the reload of its programs.
//!
//! ```text
//! NAME/cert.pem, key.pem, combined.pem    links into `current`
//! NAME/current                            link to the newest SERIAL; replacing it changes all three files at once
//! NAME/SERIAL/                            the three files, their record, and the finished steps of their reload
//! NAME/state.json                         the record of the certificate that the programs have loaded
//! NAME/settings.json                      the flags of `lictor cert issue`
//! ```

use std::{
    fs,
    os::unix::fs::symlink,
    path::{Path, PathBuf},
};

use rcgen::{KeyPair, PublicKeyData};
use serde_json::json;

use super::{
    directory::{Locked, create_public, publish, publish_json},
    owner::Owner,
    reload::{self, Steps, UnitError},
    servers,
    settings::Settings,
};
use crate::client::Client;
use lictor_admission::services::{
    ownership::check_certificate,
    records::{CertificateRecord, RECORD_FILE},
    roots::{Roots, Signed, id_of},
};
use lictor_catalog::Secret;
use lictor_client::Request;
use lictor_cluster::pki::{CertificateInfo, first_certificate, new_key, parse_certificate, request_pem};
use lictor_io::{
    atomic_file::{self, read_json, with_path},
    clock,
};

pub struct Certificate<'a> {
    directory: &'a Locked<'a>,
    pub name: String,
    path: PathBuf,
}

pub const CERTIFICATE_FILE: &str = "cert.pem";
pub const KEY_FILE: &str = "key.pem";
pub const COMBINED_FILE: &str = "combined.pem";
const FILES: [&str; 3] = [CERTIFICATE_FILE, KEY_FILE, COMBINED_FILE];
const SETTINGS_FILE: &str = "settings.json";
const RELOADED_FILE: &str = "reloaded.json";
const CURRENT: &str = "current";

impl<'a> Certificate<'a> {
    pub fn new(directory: &'a Locked<'a>, name: &str) -> Certificate<'a> {
        Certificate { directory, name: name.into(), path: directory.file(name) }
    }

    pub fn all(directory: &'a Locked<'a>) -> Vec<Certificate<'a>> {
        let entries = fs::read_dir(directory.file(".")).into_iter().flatten().flatten();
        let mut names = Vec::from_iter(entries.filter_map(|entry| entry.file_name().into_string().ok()));
        names.sort();
        names.iter().map(|name| Certificate::new(directory, name)).filter(Certificate::exists).collect()
    }

    pub fn exists(&self) -> bool {
        self.path.join(SETTINGS_FILE).exists()
    }

    /// Returns the stored settings. 0.4.0 has restarted each unit that cannot reload, so its settings get a list of those.
    pub async fn settings(&self) -> Result<Settings, String> {
        self.check_owners()?;
        let path = self.path.join(SETTINGS_FILE);
        let mut settings: Settings = read_json(&path)?.unwrap_or_default();
        if settings.restarts.is_none() && !settings.units.is_empty() {
            let mut restarts = Vec::new();
            for name in &settings.units {
                match reload::check_unit(name).await {
                    Ok(()) => {}
                    Err(UnitError::CannotReload(_) | UnitError::Missing(_)) => restarts.push(name.clone()),
                    // The renewal must go on. The next round tries again.
                    Err(UnitError::Unknown(_)) => return Ok(settings),
                }
            }
            settings.restarts = Some(restarts);
            atomic_file::write_json(&path, &settings)?;
        }
        Ok(settings)
    }

    /// Gets a certificate for other settings. They are stored only if the servers sign it.
    pub async fn change(&self, client: &Client, settings: &Settings) -> Result<(), String> {
        self.check_owners()?;
        self.renew(client, settings).await?;
        atomic_file::write_json(&self.path.join(SETTINGS_FILE), settings)
    }

    /// Renews the certificate if that is due, reloads its programs, and records the result. Returns whether it has done either.
    /// `in_rotation` limits the steps for a certificate that has a new root.
    pub async fn keep_current(
        &self,
        client: &Client,
        roots: Option<&Roots>,
        in_rotation: Steps,
    ) -> Result<bool, String> {
        self.check_owners()?;
        let loaded: CertificateRecord =
            read_json(&self.path.join(RECORD_FILE)).ok().flatten().unwrap_or_default();
        let result = self.update(client, roots, &loaded, in_rotation).await;
        let record =
            result.clone().unwrap_or_else(|error| CertificateRecord { error: Some(error), ..loaded.clone() });
        let recorded = publish_json(&self.path.join(RECORD_FILE), &record);
        result.and(recorded).map(|_| record.serial != loaded.serial)
    }

    pub fn remove(&self) -> Result<(), String> {
        fs::remove_dir_all(&self.path).map_err(with_path(&self.path))
    }

    /// Checks that root may read and write these files. Another user could add a command, or a link to any file.
    fn check_owners(&self) -> Result<(), String> {
        check_certificate(&self.path).map_err(|error| error.to_string())
    }

    /// Returns the record of the certificate that the programs have afterwards.
    async fn update(
        &self,
        client: &Client,
        roots: Option<&Roots>,
        loaded: &CertificateRecord,
        in_rotation: Steps,
    ) -> Result<CertificateRecord, String> {
        let settings = self.settings().await?;
        let root = roots.and_then(|roots| roots.roots.first()).map(id_of);
        let is_usable = |record: &CertificateRecord| {
            !record.is_due(clock::utc().timestamp()) && root.as_ref().is_none_or(|root| *root == record.root)
        };
        let current = match self.current().filter(is_usable) {
            Some(current) => current,
            None => self.renew(client, &settings).await?,
        };
        if current.serial != loaded.serial {
            let steps = if current.rotation > loaded.rotation { in_rotation } else { Steps::All };
            if !reload::run(&settings, &self.path.join(CURRENT).join(RELOADED_FILE), steps).await? {
                return Ok(CertificateRecord { is_delayed: true, error: None, ..loaded.clone() });
            }
        }
        Ok(CertificateRecord { restarts: settings.restarts.unwrap_or_default(), ..current })
    }

    /// Returns the record of the newest files. `None` if one is missing or damaged.
    fn current(&self) -> Option<CertificateRecord> {
        let record = read_json(&self.path.join(CURRENT).join(RECORD_FILE)).ok()?;
        let [chain, key, combined] = FILES.map(|name| fs::read(self.path.join(name)).ok());
        let is_whole = [key?, chain?].concat() == combined?;
        record.filter(|_| is_whole)
    }

    async fn renew(&self, client: &Client, settings: &Settings) -> Result<CertificateRecord, String> {
        let key = new_key()?;
        let body = json!({"Request": request_pem(&key, Vec::new())?});
        if let Some(Secret(token)) = &settings.token {
            client.use_token(token);
        }
        let path = format!("/v1/certificates/sign/{}", settings.services.join(","));
        let signed = servers::send(client, Request::put(path).body(body.to_string())).await;
        client.use_token("");
        client.renew_host_token();
        let signed: Signed = signed?;
        let record = describe(&signed, &key)?;
        // The checks of the agent must know the issuer before a program presents the certificate.
        self.directory.store_issuers(&signed.authority)?;
        self.install(&signed.chain, &key, &record, settings.owner)?;
        Ok(record)
    }

    fn install(
        &self,
        chain: &str,
        key: &KeyPair,
        record: &CertificateRecord,
        owner: Owner,
    ) -> Result<(), String> {
        create_public(&self.path)?;
        self.delete_unused_versions();

        // Write the new version beside the current one.
        let version = self.path.join(&record.serial);
        create_public(&version)?;
        publish(&version.join(CERTIFICATE_FILE), chain.as_bytes())?;
        publish_json(&version.join(RECORD_FILE), record)?;
        for (name, text) in [(KEY_FILE, key.serialize_pem()), (COMBINED_FILE, key.serialize_pem() + chain)] {
            atomic_file::write(&version.join(name), text.as_bytes())?;
            owner.apply(&version.join(name))?;
        }

        // Switch to it.
        set_link(&self.path.join(CURRENT), Path::new(&record.serial))?;
        for name in FILES {
            set_link(&self.path.join(name), &Path::new(CURRENT).join(name))?;
        }
        atomic_file::sync_directory(&self.path)
    }

    /// Keeps the current version, and the one that the programs have loaded.
    fn delete_unused_versions(&self) {
        let loaded: Option<CertificateRecord> = read_json(&self.path.join(RECORD_FILE)).ok().flatten();
        let kept = [fs::read_link(self.path.join(CURRENT)).ok(), loaded.map(|record| record.serial.into())];
        for entry in fs::read_dir(&self.path).into_iter().flatten().flatten() {
            let is_version = entry.file_name().as_encoded_bytes().iter().all(u8::is_ascii_hexdigit);
            if is_version && !kept.contains(&Some(entry.file_name().into())) {
                let _is_tried_again_later = fs::remove_dir_all(entry.path());
            }
        }
    }
}

/// Checks that a certificate is for this key, and that it will not be due at once.
fn describe(signed: &Signed, key: &KeyPair) -> Result<CertificateRecord, String> {
    let der = first_certificate(&signed.chain)?;
    let parsed = parse_certificate(&der)?;
    let root =
        signed.authority.roots.first().filter(|_| parsed.public_key().raw == key.subject_public_key_info());
    let root = root.ok_or("the agent has sent a certificate for another key")?;
    let info = CertificateInfo::from_der(&der)?;
    let record = CertificateRecord {
        names: info.dns_names,
        serial: info.serial.replace(':', ""),
        start_secs: info.not_before,
        end_secs: info.not_after,
        root: id_of(root),
        rotation: root.rotation,
        ..CertificateRecord::default()
    };
    if record.is_due(clock::utc().timestamp()) {
        return Err("the clocks of this host and of the leader differ by more than a day; set them".into());
    }
    Ok(record)
}

fn set_link(path: &Path, target: &Path) -> Result<(), String> {
    if fs::read_link(path).is_ok_and(|found| found == target) {
        return Ok(());
    }
    atomic_file::discard(path);
    symlink(target, path.with_added_extension("tmp")).map_err(with_path(path))?;
    atomic_file::replace(path)
}

#[cfg(test)]
mod tests {
    use super::*;
    use lictor_admission::services::authority;

    #[test]
    fn each_dropped_flag_has_a_warning() {
        let owner = Owner::parse("1").unwrap();
        let full =
            Settings { owner, units: vec!["a".into()], command: Some("b".into()), ..Settings::default() };
        assert_eq!(Settings::default().warnings(&full).len(), 3);
        assert!(full.warnings(&Settings::default()).is_empty());
    }

    #[test]
    fn certificate_for_another_key_is_refused() {
        let now = clock::utc().timestamp();
        let created = authority::create(&["consul"], 0, now).unwrap();
        let services = authority::ServiceLabel::parse_all(&["api".into()]).unwrap();
        let key = new_key().unwrap();
        let request = request_pem(&key, Vec::new()).unwrap();
        let chain = authority::sign(&created, &services, "dc1", &request, now).unwrap();
        let signed = Signed { chain, authority: Roots { roots: created.roots, ..Roots::default() } };
        assert!(describe(&signed, &key).is_ok());
        assert!(describe(&signed, &new_key().unwrap()).unwrap_err().contains("another key"));
    }

    #[test]
    fn sample_of_the_settings_is_read_whole() {
        let sample = fs::read_to_string("../../tests/formats/v10/lictor-certs/api/settings.json").unwrap();
        let settings: Settings = serde_json::from_str(&sample).unwrap();
        assert_eq!(serde_json::to_string(&settings).unwrap(), sample.trim());
    }
}
