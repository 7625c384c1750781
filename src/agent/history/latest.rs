//! The list of the latest events.

use std::{collections::VecDeque, sync::Arc};

use chrono::{DateTime, SecondsFormat, Utc};
use tokio::sync::watch;

use lictor_api::http::AgentEvent;
use lictor_io::clock;

/// A list of the latest events. Clones share it.
#[derive(Clone)]
pub struct History(Arc<watch::Sender<Latest>>);

/// The latest events, oldest first.
#[derive(Default)]
struct Latest {
    events: VecDeque<Arc<AgentEvent>>,
    /// Size of the texts and names in `events`.
    bytes: usize,
    /// Index of the latest event.
    index: u64,
}

const EVENTS_MAX: usize = 1000;
/// Maximum size of the texts and names of all events. Beyond it, the oldest events are removed.
const BYTES_MAX: usize = 4 << 20;

impl History {
    /// Creates the list. Its first event says that this agent was started.
    pub fn new() -> History {
        let history = History(Arc::new(watch::Sender::new(Latest::default())));
        let version = env!("CARGO_PKG_VERSION");
        history.add([AgentEvent::new("agent", format!("this agent was started (lictor {version})"))]);
        history
    }

    pub fn add(&self, events: impl IntoIterator<Item = AgentEvent>) {
        let (now, mut events) = (clock::utc(), events.into_iter().peekable());
        if events.peek().is_some() {
            self.0.send_modify(|latest| events.for_each(|event| latest.add(event, now)));
        }
    }

    /// Returns the latest events, oldest first.
    pub fn events(&self) -> Vec<Arc<AgentEvent>> {
        self.0.borrow().events.iter().cloned().collect()
    }

    /// Returns once there is an event after this call.
    pub fn changed(&self) -> impl Future<Output = ()> + use<> {
        let mut latest = self.0.subscribe();
        async move {
            // This fails only when the agent has stopped.
            let _gone = latest.changed().await;
        }
    }
}

impl Latest {
    fn add(&mut self, event: AgentEvent, now: DateTime<Utc>) {
        self.index += 1;
        let bytes_of = |it: &AgentEvent| it.text.len() + it.service.len() + it.node.len() + it.instance.len();
        self.bytes += bytes_of(&event);
        while (self.events.len() == EVENTS_MAX || self.bytes > BYTES_MAX)
            && let Some(oldest) = self.events.pop_front()
        {
            self.bytes -= bytes_of(&oldest);
        }
        let time = now.to_rfc3339_opts(SecondsFormat::Millis, true);
        self.events.push_back(Arc::new(AgentEvent { index: self.index, time, ..event }));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fewer_events_are_kept_if_they_are_long() {
        let history = History::new();
        history.add((0..9).map(|_| AgentEvent::new("instance", "a".repeat(BYTES_MAX / 4))));
        assert_eq!(history.events().iter().map(|event| event.index).collect::<Vec<_>>(), [7, 8, 9, 10]);
    }

    #[test]
    fn latest_events_are_numbered_and_kept() {
        let history = History::new();
        history.add((0..EVENTS_MAX).map(|number| AgentEvent::new("reload", number.to_string())));
        let events = history.events();
        assert_eq!(events.len(), EVENTS_MAX);
        let ends = [&events[0], &events[EVENTS_MAX - 1]].map(|event| (event.index, &*event.text));
        assert_eq!(ends, [(2, "0"), (EVENTS_MAX as u64 + 1, "999")]);
    }
}
