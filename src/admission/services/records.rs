//! What `lictor cert` records about the certificates and the trust store of a host, and which problems follow from that.
//! Every user may read these files. The agent judges them, so it also notices a renewal that no longer runs.

use std::{collections::BTreeMap, fs, path::Path, time::Duration};

use serde::{Deserialize, Serialize};

use super::{
    authority::{DAY_SECS, LEAF_SECS},
    ownership::{check_certificate, check_trust},
};
use lictor_catalog::{Rotation, RotationStep};
use lictor_io::{atomic_file::read_json, supervisor::Cause};

#[derive(Default)]
pub struct Records {
    /// The certificates that programs have loaded, by the names of their directories.
    pub certificates: BTreeMap<String, CertificateRecord>,
    /// `None` unless root has run `lictor cert trust`.
    pub trust: Option<TrustRecord>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct CertificateRecord {
    pub names: Vec<String>,
    /// The serial number in hexadecimal digits.
    pub serial: String,
    /// The validity, in seconds since 1970.
    pub start_secs: i64,
    pub end_secs: i64,
    /// The ID of its root, and the rotation that has created that.
    pub root: String,
    pub rotation: u64,
    /// The units that are restarted at each renewal.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub restarts: Vec<String>,
    /// Whether a rotation has brought newer files, and their restart or command waits for its turn.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_delayed: bool,
    /// Why the last renewal or reload has failed.
    pub error: Option<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct TrustRecord {
    /// The IDs of the trusted roots.
    pub roots: Vec<String>,
    /// The rotation that has created the oldest of them.
    pub rotation: u64,
    /// Why the last update has failed.
    pub error: Option<String>,
}

/// Name of the [`CertificateRecord`] in the directory of a certificate.
pub const RECORD_FILE: &str = "state.json";
pub const TRUST_FILE: &str = "trust.json";
/// Maximum number of certificates from `lictor cert issue` on a host. Further ones are rejected.
pub const CERTIFICATES_MAX: usize = 256;
/// Time after which a rotation goes on, although a program still has a certificate of the old root.
pub const ROTATION_WAIT: Duration = Duration::from_secs(110);
/// Time over which the renewals of simultaneous certificates are spread, so that their programs do not reload together.
const SPREAD_SECS: i64 = 60 * 60;

impl Records {
    /// Reads the records in a directory. A missing or damaged one is left out. If another user can change one, the result
    /// has that as its error, because `lictor cert` cannot safely write the error there.
    pub fn read(directory: &Path) -> Records {
        let entries = fs::read_dir(directory).into_iter().flatten().flatten();
        let certificates = entries.filter(|entry| entry.path().is_dir()).filter_map(|entry| {
            let record = match check_certificate(&entry.path()) {
                Ok(()) => read_json(&entry.path().join(RECORD_FILE)).ok()??,
                Err(error) => {
                    CertificateRecord { error: Some(error.to_string()), ..CertificateRecord::default() }
                }
            };
            Some((entry.file_name().into_string().ok()?, record))
        });
        let trust_path = directory.join(TRUST_FILE);
        let trust = match check_trust(&trust_path) {
            Ok(()) => read_json(&trust_path).ok().flatten(),
            Err(error) => Some(TrustRecord { error: Some(error.to_string()), ..TrustRecord::default() }),
        };
        Records { certificates: certificates.take(CERTIFICATES_MAX).collect(), trust }
    }

    pub fn is_empty(&self) -> bool {
        self.certificates.is_empty() && self.trust.is_none()
    }

    /// Returns whether a program still has a certificate of the root that this rotation replaces.
    pub fn has_former_leaf(&self, rotation: &Rotation) -> bool {
        self.certificates.values().any(|certificate| certificate.is_replaced_by(rotation))
    }

    /// Returns what is wrong with each certificate.
    pub fn failures(&self, rotation: &Rotation, now_secs: i64) -> BTreeMap<String, Cause> {
        let failures = self.certificates.iter().filter_map(|(name, certificate)| {
            let reason = match &certificate.error {
                Some(error) => error,
                None if certificate.is_delayed && rotation.step == RotationStep::Replace => return None,
                None if certificate.is_replaced_by(rotation) => "it is from before the last rotation",
                None if certificate.is_due(now_secs - DAY_SECS) && certificate.is_due(now_secs) => {
                    "its renewal is overdue"
                }
                None => return None,
            };
            let validity = match (certificate.end_secs - now_secs).div_euclid(DAY_SECS) {
                _ if certificate.serial.is_empty() => String::new(),
                ..0 => "; it has expired".into(),
                days => format!("; it expires in {days} days"),
            };
            Some((name.clone(), Cause { service: name.clone(), ..Cause::new(format!("{reason}{validity}")) }))
        });
        failures.collect()
    }

    /// Returns what is wrong with the trust store.
    pub fn trust_failure(&self, rotation: &Rotation) -> Option<&str> {
        let trust = self.trust.as_ref()?;
        let has_old_root = trust.rotation < rotation.number && rotation.step >= RotationStep::Drop;
        trust.error.as_deref().or(has_old_root.then_some("it has the root from before the last rotation"))
    }
}

impl CertificateRecord {
    /// Returns whether a third of its time has passed, or the clock has gone back to before its start.
    pub fn is_due(&self, now_secs: i64) -> bool {
        let delay = self.serial.bytes().fold(0, |sum, digit| (sum * 31 + i64::from(digit)) % SPREAD_SECS);
        now_secs < self.start_secs || now_secs >= self.end_secs - LEAF_SECS * 2 / 3 + delay
    }

    fn is_replaced_by(&self, rotation: &Rotation) -> bool {
        self.rotation < rotation.number && rotation.step >= RotationStep::Replace
    }
}
