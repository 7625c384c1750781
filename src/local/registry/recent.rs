//! What the checks of a permanent host keep across a restart of its agent, and what its shutdown takes out.

use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, Instant},
};

use ring::digest::{SHA256, digest};
use serde::{Deserialize, Serialize};

use super::{Local, LocalCheck, Source};
use lictor_catalog::{Check, HOST_SHUTDOWN, Key, Status, fold};
use lictor_check::{Definition, Kind, Resumption};

/// What a starting agent knows about the earlier results of its checks.
#[derive(Clone, Debug)]
pub enum Past {
    /// Nothing was saved, as before an upgrade from 0.2.0. The catalog has the results, unless the host has failed.
    Unknown,
    /// The programs of this host have stopped since then.
    OtherBoot,
    SameBoot {
        checks: BTreeMap<Key, Remembered>,
        age: Duration,
    },
}

/// The saved state of a check.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Remembered {
    /// Digest of its definition.
    definition: u64,
    status: Status,
    /// The rest of its TTL, in milliseconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    ttl_left: Option<u64>,
}

/// Maximum age of the saved status with which a check continues after a restart. With an older one, it starts as critical.
const AGE_MAX: Duration = Duration::from_secs(60);

impl Local {
    /// Makes this the registry of a permanent host. Call it before the saved registrations are restored.
    pub fn set_past(&mut self, past: Past) {
        self.past = Some(Arc::new(past));
    }

    pub fn has_booted(&self) -> bool {
        matches!(self.past.as_deref(), Some(Past::OtherBoot))
    }

    pub fn has_result(&self, id: &str) -> bool {
        self.checks.get(&*fold(id)).is_some_and(|check| check.has_result)
    }

    /// Returns the state of all checks, except those that are critical because they have not run yet.
    pub fn remember(&self, ttl_left: impl Fn(&str) -> Option<Duration>) -> BTreeMap<Key, Remembered> {
        let remember = |(id, own): (&Key, &LocalCheck)| {
            let is_known = own.has_result || own.record.status != Status::Critical;
            let definition = digest_of(own.definition.as_deref().filter(|_| is_known)?);
            let ttl_left = ttl_left(id).map(|left| left.as_millis() as u64);
            Some((id.clone(), Remembered { definition, status: own.record.status.clone(), ttl_left }))
        };
        self.checks.iter().filter_map(remember).collect()
    }

    /// Gives the unchanged checks their earlier status, and returns how each continues. `reported` returns the rest of
    /// the TTL for a check whose last report is restored already. That report may be newer than the remembered status.
    pub fn resume_checks(
        &mut self,
        reported: impl Fn(&Key) -> Option<Duration>,
        now: Instant,
    ) -> BTreeMap<Key, Resumption> {
        let past = self.past.clone();
        let Some(Past::SameBoot { checks, age }) = past.as_deref() else { return BTreeMap::new() };
        let mut resumed = BTreeMap::new();
        for (id, remembered) in checks {
            let is_unchanged = |definition: &&Definition| digest_of(definition) == remembered.definition;
            let Some(definition) = self.definition(id).filter(is_unchanged) else { continue };
            let (status, resumption) = if let Kind::Ttl(_) = definition.kind {
                let left = Duration::from_millis(remembered.ttl_left.unwrap_or(0)).saturating_sub(*age);
                if let Some(of_report) = reported(id) {
                    resumed.insert(id.clone(), Resumption::Ttl(left.max(of_report)));
                    continue;
                }
                let status = if left.is_zero() { Status::Critical } else { remembered.status.clone() };
                (status, Resumption::Ttl(left))
            } else if *age <= AGE_MAX {
                (remembered.status.clone(), Resumption::Probe(remembered.status.clone()))
            } else {
                continue;
            };
            self.restore_state(id, status, "".into(), now);
            self.checks[id].lacks_output = true;
            resumed.insert(id.clone(), resumption);
        }
        resumed
    }

    /// Records that the host shuts down, and takes all its instances out of DNS.
    pub fn begin_shutdown(&mut self) {
        self.is_shutting_down = true;
        self.withdraw_all();
    }

    /// Adds the check that takes all instances out of DNS. It is not saved, so it ends with this agent.
    pub fn withdraw_all(&mut self) {
        let check = Check {
            id: HOST_SHUTDOWN.into(),
            name: "Host Shutdown".into(),
            kind: "maintenance".into(),
            status: Status::Critical,
            notes: "The host has shut down, or has started without its address. Its instances return when its agent runs with its address.".into(),
            ..Check::default()
        };
        self.put_record(check, None, Source::Shutdown);
    }

    pub fn is_shutting_down(&self) -> bool {
        self.is_shutting_down
    }
}

/// Returns a digest of the keys that are set, so that a version with further keys computes the same one.
fn digest_of(definition: &Definition) -> u64 {
    let written = serde_json::to_value(&*definition.written).unwrap_or_default();
    let keys = written.as_object().into_iter().flatten().filter(|(_, value)| !value.is_null());
    let bytes = serde_json::to_vec(&BTreeMap::from_iter(keys)).unwrap_or_default();
    digest(&SHA256, &bytes).as_ref().first_chunk().map_or(0, |start| u64::from_be_bytes(*start))
}
