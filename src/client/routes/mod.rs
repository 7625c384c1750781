//! The responses of the routes that only lictor has, as far as commands read them. An agent serializes these types, and a
//! command deserializes them, so both always agree on a key. A command also reads the responses of 0.4.0, so a new field
//! needs a default.

mod agent;
mod containers;
mod history;
mod listeners;
mod names;
mod overview;
pub mod primary;
mod time;
mod typed_time;
mod undo;

pub use agent::WatchTest;
pub use containers::{ContainerInstance, ContainerLabel, ExplainedContainer};
pub use history::{
    CheckHistory, CheckList, EventList, Gap, HistoryEvent, InstanceHistory, InstanceList, Outage, Period,
    Position,
};
pub use listeners::{CertificateStatus, Listener, Listeners, Protection};
pub use names::{NameOutage, ServiceUser, ServiceUsers};
pub use overview::{Counts, FailingCheck, List, NodeSummary, Overview, ServiceSummary};
pub use time::Time;
pub use typed_time::{ParseTimeError, TypedTime};
pub use undo::{UndoFile, UndoState};
