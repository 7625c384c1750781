//! Decides when a client agent has lost all servers, and when one responds again. It does no I/O.

use std::time::Duration;

use tokio::time::Instant;

use lictor_api::http::AgentEvent;

/// State of the connection between this client agent and the servers.
#[derive(Default)]
pub struct ServerContact {
    /// When the contact ended. `None` while there is one.
    lost: Option<Instant>,
    /// Whether an event says that no server responds.
    is_reported: bool,
}

/// Minimum time without a server before an event reports it. The agent usually finds another server sooner.
const LOSS_MIN: Duration = Duration::from_secs(3);

impl ServerContact {
    /// Returns an event if the state has changed, and when this function must be called again. `connected_until` is the
    /// time until which this agent counts as connected.
    pub fn update(
        &mut self,
        connected_until: Option<Instant>,
        now: Instant,
    ) -> (Option<AgentEvent>, Option<Instant>) {
        if let Some(until) = connected_until.filter(|until| *until > now) {
            self.lost = None;
            let found = std::mem::take(&mut self.is_reported);
            let event =
                || AgentEvent { status: "passing", ..AgentEvent::new("agent", "a server responds again") };
            return (found.then(event), Some(until));
        }
        let report_time = *self.lost.get_or_insert(now) + LOSS_MIN;
        if self.is_reported || now < report_time {
            return (None, (!self.is_reported).then_some(report_time));
        }
        self.is_reported = true;
        let text = "no server responds, or there is no leader, so DNS responses may be outdated; check the servers and port 8300";
        (Some(AgentEvent { status: "critical", ..AgentEvent::new("agent", text) }), None)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn loss_is_reported_after_a_while_and_only_once() {
        let start = Instant::now();
        let at = |secs: u64| start + Duration::from_secs(secs);
        let mut contact = ServerContact::default();
        let mut update = |until: Option<u64>, now: u64| {
            let (event, next) = contact.update(until.map(at), at(now));
            (event.map_or("", |event| event.status), next.map(|next| (next - start).as_secs()))
        };
        assert_eq!(update(Some(25), 0), ("", Some(25)));
        assert_eq!(update(None, 10), ("", Some(13)));
        assert_eq!(update(Some(36), 11), ("", Some(36)), "another server was found at once");
        assert_eq!(update(Some(36), 36), ("", Some(39)), "the server has sent nothing for too long");
        assert_eq!(update(None, 39), ("critical", None));
        assert_eq!(update(None, 50), ("", None));
        assert_eq!(update(Some(85), 60), ("passing", Some(85)));
    }
}
