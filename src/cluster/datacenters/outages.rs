//! Records since when a server has had no contact with other datacenters. It does no I/O.

use std::{collections::BTreeMap, time::Duration};

use chrono::{DateTime, Utc};
use tokio::time::Instant;

use lictor_catalog::Text;
use lictor_io::supervisor::GRACE;

/// The contact with each other datacenter, by its name.
#[derive(Default)]
pub(super) struct Outages(BTreeMap<Text, Contact>);

/// A loss of contact that has lasted long enough to be a problem.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Outage {
    pub since: DateTime<Utc>,
    pub cause: ProbeError,
}

/// Why a datacenter has failed a probe.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub(super) enum ProbeError {
    #[error("gossip knows none of its servers")]
    NoServers,
    #[error("gossip reaches none of its servers")]
    Failed,
    #[error("{0}")]
    NoResponse(String),
    #[error("its servers have no leader")]
    NoLeader,
}

/// The start of each outage in seconds since 1970, by the name of its datacenter.
pub(super) type Starts = BTreeMap<Text, i64>;

struct Contact {
    /// Time of the last successful probe, or else of the first probe.
    since: DateTime<Utc>,
    /// Time from which a failed probe is an outage.
    due: Instant,
    /// The error of the last probe.
    error: Option<ProbeError>,
    /// Time at which the last outage has ended.
    returned: Option<Instant>,
}

/// Time after an outage in which all work that depends on the datacenter is retried.
const CATCH_UP_TIME: Duration = Duration::from_secs(60);

impl Outages {
    /// Returns the outages from before a restart. They last until a probe succeeds.
    pub fn restore(starts: &Starts, now: Instant) -> Outages {
        let contact = |(name, secs): (&Text, &i64)| {
            let since = DateTime::from_timestamp(*secs, 0)?;
            Some((
                name.clone(),
                Contact { since, due: now, error: Some(ProbeError::NoServers), returned: None },
            ))
        };
        Outages(starts.iter().filter_map(contact).collect())
    }

    /// Records the result of a probe. The grace period counts from the last success, so that an outage is a problem
    /// before its consequences are.
    pub fn record(&mut self, name: &Text, result: Result<(), ProbeError>, now: Instant, date: DateTime<Utc>) {
        let had_outage = self.get(name, now).is_some();
        let current = || Contact { since: date, due: now + GRACE, error: None, returned: None };
        let contact = self.0.entry(name.clone()).or_insert_with(current);
        match result {
            Ok(()) => {
                *contact = Contact { returned: had_outage.then_some(now).or(contact.returned), ..current() }
            }
            Err(error) => contact.error = Some(error),
        }
    }

    /// Forgets all datacenters but these.
    pub fn retain(&mut self, names: &[Text]) {
        self.0.retain(|name, _| names.contains(name));
    }

    pub fn get(&self, name: &str, now: Instant) -> Option<Outage> {
        let contact = self.0.get(name).filter(|contact| contact.due <= now)?;
        Some(Outage { since: contact.since, cause: contact.error.clone()? })
    }

    /// Returns whether the last probe has failed, even if that is not an outage yet.
    pub fn has_failed(&self, name: &str) -> bool {
        self.0.get(name).is_some_and(|contact| contact.error.is_some())
    }

    /// Returns whether an outage has ended less than [`CATCH_UP_TIME`] ago.
    pub fn has_just_returned(&self, name: &str, now: Instant) -> bool {
        let returned = self.0.get(name).and_then(|contact| contact.returned);
        returned.is_some_and(|returned| now < returned + CATCH_UP_TIME)
    }

    pub fn starts(&self, now: Instant) -> Starts {
        let start = |name: &Text| Some((name.clone(), self.get(name, now)?.since.timestamp()));
        self.0.keys().filter_map(start).collect()
    }
}
