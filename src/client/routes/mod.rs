//! The responses of the routes that only lictor has, as far as commands read them. An agent serializes these types, and a
//! command deserializes them, so both always agree on a key. A command also reads the responses of 0.4.0, so a new field
//! needs a default.

mod agent;
mod containers;
mod definitions;
mod events;
mod history;
mod hosts;
mod listeners;
mod mesh;
mod names;
mod operator;
mod overview;
pub mod primary;
mod time;
mod typed_time;
mod undo;

pub use agent::{
    AgentOverview, Flushed, Freshness, Reloaded, ScrapeLabels, ScrapeTarget, SignInCode, WatchTest,
};
pub use containers::{ContainerInstance, ContainerLabel, ExplainedContainer, OfContainer};
pub use definitions::{DefinedInstance, Definitions, Origin};
pub use events::Event;
pub use history::{
    CheckHistory, CheckList, EventList, Gap, HistoryEvent, InstanceHistory, InstanceList, Outage, Period,
    Position,
};
pub use hosts::{Host, Invitation, Revoked, Role};
pub use listeners::{CertificateStatus, Listener, Listeners, Protection};
pub use mesh::{ExportedRoot, ProxyList};
pub use names::{NameOutage, ServiceUser, ServiceUsers};
pub use operator::{Confirmed, ExternalNetworks, RestoreResult};
pub use overview::{
    Counts, FailingCheck, HealthNumbers, InstanceSummary, List, Maintenance, NodeSummary, Overview,
    ServiceInMaintenance, ServiceSummary,
};
pub use time::Time;
pub use typed_time::{ParseTimeError, TypedTime};
pub use undo::{UndoFile, UndoState};
