//! The delta protocol of one stream, without I/O: compares what Envoy has with what it should have.
//!
//! ```text
//! secrets ─> clusters ─> endpoints ─(clusters accepted)─> listeners ─> routes ─(all accepted)─> removal of clusters
//! ```
//!
//! Each type has at most one response that Envoy has not answered. Later changes replace each other meanwhile, so a
//! proxy that stops reading costs no further memory. Endpoints do not wait for the clusters, because Envoy answers a
//! response with clusters only when they have their endpoints.

use std::{collections::BTreeMap, sync::Arc};

use tonic::Status;

use super::{
    resources::ResourceType::{self, Cluster, Endpoints, Listener, Route, Secret},
    wire::{Encoded, Request, Response},
};
use lictor_catalog::Text;

#[cfg(test)]
mod tests;

/// The state of the protocol on one stream.
#[derive(Default)]
pub(super) struct Delta {
    channels: [Channel; ORDER.len()],
    /// `None` before the first configuration.
    completeness: Option<Completeness>,
    /// The nonce of the last response.
    nonce: u64,
}

/// The resources that a proxy should have.
pub(super) struct Config {
    pub resources: Vec<Wanted>,
    pub completeness: Completeness,
}

/// A resource that a proxy should have.
#[derive(Clone)]
pub(super) struct Wanted {
    pub resource: Arc<Encoded>,
    /// Whether a server confirms its data. Otherwise, it does not replace what Envoy has from an earlier stream, which
    /// may be newer.
    pub is_confirmed: bool,
}

/// How much of a configuration is known, from the least to the most.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Completeness {
    /// An upstream is left out until its data arrives. A new Envoy gets nothing, and a running one loses nothing.
    Waiting,
    /// An upstream is left out because its data cannot be read. A running Envoy loses nothing.
    Partial,
    /// All data is there, but no server confirms it. Envoy keeps what it has from an earlier stream.
    Stale,
    Current,
}

/// A resource that Envoy has rejected.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Rejection {
    pub kind: ResourceType,
    pub name: Text,
    pub reason: Text,
}

/// The resources of one type.
#[derive(Default)]
struct Channel {
    /// Whether Envoy has sent a request for this type.
    is_open: bool,
    entries: BTreeMap<Text, Entry>,
    /// The response that Envoy has not answered.
    unanswered: Option<Response>,
}

#[derive(Default)]
struct Entry {
    wanted: Option<Wanted>,
    /// Whether Envoy has requested this name. It gets all clusters and listeners without that.
    is_subscribed: bool,
    held: Held,
}

/// What Envoy has of a resource.
#[derive(Default, PartialEq)]
enum Held {
    #[default]
    Nothing,
    /// A version from an earlier stream. `None` if it must count as outdated.
    Inherited(Option<u64>),
    /// A version that Envoy has accepted, or that is in the unanswered response.
    Sent(u64),
    /// Envoy has rejected a response with several resources. Each is sent alone, which shows the wrong one and lets the
    /// others take effect.
    Suspect,
    /// A version that is not sent again, and Envoy's reason.
    Rejected(u64, Text),
}

/// The types in the order in which they are sent.
const ORDER: [ResourceType; 5] = ResourceType::ALL;
/// Start of the names of the listener and the route that have the intentions.
const INBOUND: &str = "public_listener:";
/// Start of the names of the listeners for exposed paths.
const EXPOSED: &str = "exposed_path:";
/// Maximum memory for the names of one type that only Envoy knows. More of them end the stream.
const UNKNOWN_BYTES_MAX: usize = 2 << 20;
/// Envoy's reason for a rejection is cut after this many bytes.
const REASON_BYTES_MAX: usize = 1024;

impl Delta {
    /// Replaces what the proxy should have.
    pub fn configure(&mut self, Config { resources, completeness }: Config) {
        self.completeness = Some(completeness);
        let entries = self.channels.iter_mut().flat_map(|channel| channel.entries.values_mut());
        entries.for_each(|entry| entry.wanted = None);
        resources.into_iter().for_each(|wanted| self.replace(wanted));
        ORDER.into_iter().for_each(|kind| self.channel_mut(kind).tidy(kind));
    }

    /// Replaces one resource of the configuration.
    pub fn replace(&mut self, wanted: Wanted) {
        let (kind, name) = (wanted.resource.kind, wanted.resource.name.clone());
        self.channel_mut(kind).entries.entry(name).or_default().wanted = Some(wanted);
    }

    /// Processes a request. Returns the resource that it rejects, if that is known.
    ///
    /// # Errors
    /// If Envoy has named too many resources.
    pub fn receive(&mut self, request: Request) -> Result<Option<Rejection>, Status> {
        let Some(kind) = ORDER.into_iter().find(|kind| kind.url() == request.type_url) else {
            return Ok(None);
        };
        let channel = self.channel_mut(kind);
        let is_first = !std::mem::replace(&mut channel.is_open, true);
        let answered = channel.unanswered.take_if(|response| request.nonce.parse() == Ok(response.nonce));
        let rejection = answered.zip(request.error).and_then(|(response, error)| {
            let reason = String::from_utf8_lossy(&error.message[..error.message.len().min(REASON_BYTES_MAX)]);
            channel.reject(response, reason.trim().into())
        });
        if !is_first && request.subscribe.is_empty() && request.unsubscribe.is_empty() {
            return Ok(rejection);
        }
        if !is_wildcard(kind) {
            for (names, is_subscribed) in [(request.unsubscribe, false), (request.subscribe, true)] {
                for name in names {
                    let entry = channel.entries.entry(name.into()).or_default();
                    (entry.is_subscribed, entry.held) = (is_subscribed, Held::Nothing);
                }
            }
        }
        for (name, version) in request.initial_versions.into_iter().filter(|_| is_first) {
            // The earlier stream may have ended between a cluster and the endpoints for which that cluster still waits.
            let version = Encoded::parse_version(&version).filter(|_| kind != Endpoints);
            channel.entries.entry(name.into()).or_default().held = Held::Inherited(version);
        }
        channel.tidy(kind);
        let unknown = channel.entries.iter().filter(|(_, entry)| entry.wanted.is_none());
        if unknown.map(|(name, _)| name.len() + size_of::<(Text, Entry)>()).sum::<usize>() > UNKNOWN_BYTES_MAX
        {
            let text = format!("the names of unknown xDS resources need more than {UNKNOWN_BYTES_MAX} bytes");
            return Err(Status::resource_exhausted(text));
        }
        Ok(rejection)
    }

    /// Returns the next response, and records that it is sent.
    pub fn next(&mut self) -> Option<&Response> {
        let has_listeners =
            || self.channel(Listener).entries.values().any(|entry| entry.held != Held::Nothing);
        if self.completeness? == Completeness::Waiting && !has_listeners() {
            return None;
        }
        let response = ORDER.into_iter().find_map(|kind| self.changes(kind))?;
        self.nonce = response.nonce;
        // A changed cluster gets no traffic until its endpoints are sent again.
        for name in response.resources.iter().filter_map(|resource| resource.endpoints.as_ref()) {
            self.channel_mut(Endpoints).entries.entry(name.clone()).and_modify(|it| it.held = Held::Nothing);
        }
        Some(self.channel_mut(response.kind).send(response))
    }

    /// Returns whether Envoy has accepted the whole configuration.
    pub fn is_accepted(&self) -> bool {
        self.completeness.is_some() && ORDER.into_iter().all(|kind| self.channel(kind).is_accepted(kind))
    }

    pub fn completeness(&self) -> Option<Completeness> {
        self.completeness
    }

    /// Returns the resources of the configuration that Envoy has rejected.
    pub fn rejections(&self) -> Vec<Rejection> {
        let entries = self.channels.iter().flat_map(|channel| channel.entries.values());
        let rejection = |entry: &Entry| {
            let (Some(Wanted { resource, .. }), Held::Rejected(_, reason)) = (&entry.wanted, &entry.held)
            else {
                return None;
            };
            Some(Rejection { kind: resource.kind, name: resource.name.clone(), reason: reason.clone() })
        };
        entries.filter_map(rejection).collect()
    }

    /// Returns Envoy's reasons for the listeners whose current versions it has rejected.
    pub fn listener_rejections(&self) -> Vec<Text> {
        let reason = |entry: &Entry| match &entry.held {
            Held::Rejected(version, reason) if entry.version() == Some(*version) => Some(reason.clone()),
            _ => None,
        };
        self.channel(Listener).entries.values().filter_map(reason).collect()
    }

    /// Returns the response for one type. `None` if nothing may be sent now.
    fn changes(&self, kind: ResourceType) -> Option<Response> {
        let (channel, clusters) = (self.channel(kind), self.channel(Cluster));
        if !channel.is_open || channel.unanswered.is_some() {
            return None;
        }
        let waits_for_clusters = matches!(kind, Listener | Route) && clusters.unanswered.is_some();
        // A changed intention must not wait for a cluster.
        let is_urgent = |name: &str, entry: &Entry| entry.held != Held::Nothing && name.starts_with(INBOUND);
        let due =
            channel.entries.iter().filter(|(name, entry)| !waits_for_clusters || is_urgent(name, entry));
        let mut due: Vec<_> = due.filter_map(|(_, entry)| Some((entry.due(kind)?, entry))).collect();
        let may_remove = match kind {
            // A new listener may need the address of a removed one, so they are in one response.
            Listener => !waits_for_clusters,
            Cluster => {
                due.is_empty() && [Listener, Route].iter().all(|kind| self.channel(*kind).is_accepted(*kind))
            }
            Secret | Endpoints | Route => false,
        };
        let is_removed =
            |name: &str, entry: &Entry| may_remove && entry.wanted.is_none() && self.is_obsolete(name, entry);
        let removed = channel.entries.iter().filter(|(name, entry)| is_removed(name, entry));
        let removed: Vec<Text> = removed.map(|(name, _)| name.clone()).collect();
        if let Some(suspect) = due.iter().copied().find(|(_, entry)| entry.held == Held::Suspect) {
            due = Vec::from_iter(removed.is_empty().then_some(suspect));
        }
        let mut resources: Vec<_> = due.into_iter().map(|(resource, _)| resource.clone()).collect();
        if kind == Secret {
            // The roots come before the leaf, which may need a new one of them.
            resources.reverse();
        }
        let response = Response { kind, nonce: self.nonce + 1, resources, removed };
        (!response.resources.is_empty() || !response.removed.is_empty()).then_some(response)
    }

    /// Returns whether enough is known to remove a resource that the configuration lacks.
    fn is_obsolete(&self, name: &str, entry: &Entry) -> bool {
        let is_inherited = matches!(entry.held, Held::Inherited(_));
        let needed = if is_inherited { Completeness::Current } else { Completeness::Stale };
        if self.completeness >= Some(needed) {
            return true;
        }
        // A former way to the service gets no new intentions, so its removal must not wait for an upstream.
        let is_inbound = name.starts_with(INBOUND) || name.starts_with(EXPOSED);
        // Every configuration has secrets, which are confirmed together with its listeners.
        let mut secrets = self.channel(Secret).entries.values().filter_map(|it| it.wanted.as_ref());
        is_inbound && (!is_inherited || secrets.any(|it| it.is_confirmed))
    }

    fn channel(&self, kind: ResourceType) -> &Channel {
        &self.channels[kind as usize]
    }

    fn channel_mut(&mut self, kind: ResourceType) -> &mut Channel {
        &mut self.channels[kind as usize]
    }
}

impl Channel {
    /// Removes the entries that neither side has, and takes over inherited resources that are current.
    fn tidy(&mut self, kind: ResourceType) {
        self.entries.retain(|_, entry| {
            if let Some(version) = entry.version().filter(|it| entry.held == Held::Inherited(Some(*it))) {
                entry.held = Held::Sent(version);
            }
            entry.wanted.is_some() || entry.is_subscribed || is_wildcard(kind) && entry.held != Held::Nothing
        });
    }

    fn send(&mut self, response: Response) -> &Response {
        for resource in &response.resources {
            self.entries.entry(resource.name.clone()).or_default().held = Held::Sent(resource.version);
        }
        if !response.removed.is_empty() {
            response.removed.iter().for_each(|name| drop(self.entries.remove(name)));
            // A removed listener may have had the address of a rejected one.
            let rejected = self.entries.values_mut().filter(|entry| matches!(entry.held, Held::Rejected(..)));
            rejected.for_each(|entry| entry.held = Held::Suspect);
        }
        self.unanswered.insert(response)
    }

    fn reject(
        &mut self,
        Response { kind, resources, removed, .. }: Response,
        reason: Text,
    ) -> Option<Rejection> {
        match (&resources[..], removed.is_empty()) {
            ([], _) => None,
            ([only], true) => {
                self.entries.get_mut(&only.name)?.held = Held::Rejected(only.version, reason.clone());
                Some(Rejection { kind, name: only.name.clone(), reason })
            }
            _ => {
                for name in resources.iter().map(|resource| resource.name.clone()).chain(removed) {
                    self.entries.entry(name).or_default().held = Held::Suspect;
                }
                None
            }
        }
    }

    fn is_accepted(&self, kind: ResourceType) -> bool {
        let is_accepted = |entry: &Entry| match entry.version() {
            Some(version) => entry.held == Held::Sent(version),
            // Envoy ends its subscription when nothing refers to the resource any more.
            None => !is_wildcard(kind),
        };
        self.unanswered.is_none() && self.entries.values().all(is_accepted)
    }
}

impl Entry {
    fn version(&self) -> Option<u64> {
        self.wanted.as_ref().map(|wanted| wanted.resource.version)
    }

    /// Returns the resource if Envoy must get it.
    fn due(&self, kind: ResourceType) -> Option<&Arc<Encoded>> {
        let Wanted { resource, is_confirmed } = self.wanted.as_ref()?;
        let is_due = match self.held {
            _ if !self.is_subscribed && !is_wildcard(kind) => false,
            Held::Nothing | Held::Suspect => true,
            Held::Inherited(version) => *is_confirmed && version != Some(resource.version),
            Held::Sent(version) | Held::Rejected(version, _) => version != resource.version,
        };
        is_due.then_some(resource)
    }
}

/// Returns whether Envoy gets all resources of a type, without naming them.
fn is_wildcard(kind: ResourceType) -> bool {
    matches!(kind, Cluster | Listener)
}
